//! Tracks which hash slots a partition owns, and the progress of its handoffs (see
//! `ledger::handoff`). In a *handoff*, a source partition *releases* slots, and a receiving
//! partition *adopts* them together with the state of their agents.

use nethical_protocol::control::ControlUpdate;
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, Slot};

/// One partition's view of which hash slots it owns.
///
/// Requests for a slot are only ever routed to a partition that owns the slot or owned it earlier.
/// A partition therefore only has to refuse the slots that it has handed to another partition. A
/// partition that is created at bootstrap has handed over no slots, so its `foreign_slots` list
/// starts empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Ownership {
    /// The hash slots for which this partition refuses requests, in ascending order.
    pub(crate) foreign_slots: Vec<Slot>,
    /// Lowest handoff id that this partition still accepts. Ids increase, so no handoff can start
    /// twice.
    pub(crate) next_handoff_id: u64,
    /// Id of the last handoff in which this partition gave up slots.
    pub last_release: Option<u64>,
    /// A snapshot of the slots that this partition is handing to another partition. It is kept
    /// until the handoff has finished.
    pub released: Option<OutgoingHandoff>,
    /// The incoming handoff whose state this partition is waiting for.
    pub expected: Option<IncomingHandoff>,
    /// Id and slots of the last handoff that this partition received.
    pub adopted: Option<(u64, Vec<Slot>)>,
    /// Log times at which this partition received slots, in nanoseconds since the Unix epoch and in
    /// ascending order. The list is short, because slots move only when partitions are added to a
    /// home.
    pub arrivals_ns: Vec<u64>,
    /// Sorted ids of the other partitions whose audit logs may contain earlier records of this
    /// partition's agents.
    pub predecessors: Vec<GroupId>,
}

/// The state of hash slots at the moment when this partition gave them up in a handoff.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct OutgoingHandoff {
    /// Id of the handoff.
    pub id: u64,
    /// Log time at which the slots were given up, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
    /// Control revision of the source partition when it gave up the slots.
    pub control_rev: ControlRevision,
    /// Snapshot of a ledger that contains only the state of these slots.
    pub frozen_state: Vec<u8>,
    /// Data erasures after `control_rev`, which `frozen_state` has missed.
    pub(crate) erasures: Vec<Erasure>,
}

/// A handoff whose state has not arrived yet.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct IncomingHandoff {
    /// Id of the handoff.
    pub id: u64,
    /// Control revision at which this partition started waiting for the state.
    pub since_rev: ControlRevision,
    /// Data erasures after `since_rev`, which the incoming state may have missed.
    pub(crate) erasures: Vec<Erasure>,
}

/// The revision of an erasure, its tenant and the erased agent or person, where `None` means the
/// whole tenant. A list has one entry per tenant and subject, so its length is bounded by the
/// number of erasures and tenants in the cluster.
pub(crate) type Erasure = (ControlRevision, KeyedId, Option<KeyedId>);

impl Ownership {
    /// During a handoff, records each control update that erases agent state, so that the erasure
    /// can be applied to the frozen state by whichever partition installs it.
    pub(crate) fn record_erasure(&mut self, revision: ControlRevision, update: &ControlUpdate) {
        let (tenant, subject) = match update {
            ControlUpdate::Erase { tenant, subject } => (*tenant, Some(*subject)),
            ControlUpdate::TenantDeleted(tenant) => (*tenant, None),
            _ => return,
        };

        let incoming = self.expected.as_mut().map(|expected| &mut expected.erasures);
        let outgoing = self.released.as_mut().map(|released| &mut released.erasures);
        for erasures in incoming.into_iter().chain(outgoing) {
            erasures
                .retain(|(_, erased_tenant, erased_subject)| (*erased_tenant, *erased_subject) != (tenant, subject));
            erasures.push((revision, tenant, subject));
        }
    }
}
