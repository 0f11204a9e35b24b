//! The slots that a partition decides, and its part in handoffs (`ledger::handoff`).

use nethical_protocol::control::ControlFact;
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, Slot};

/// Ownership of slots, as one ledger knows it.
///
/// A partition from the bootstrap begins without foreign slots. No topology ever names it for a
/// slot that it has neither begun with nor adopted, so it need only refuse those that it released.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Ownership {
    /// Slots that are refused here, in order.
    pub(crate) foreign: Vec<Slot>,
    /// Lowest id of a handoff that may still begin here. Ids rise, so none begins twice.
    pub(crate) next_id: u64,
    /// Id of the last handoff in which slots left.
    pub last_release: Option<u64>,
    /// State that was released, until its handoff has ended.
    pub released: Option<Released>,
    /// The handoff whose state is awaited.
    pub expected: Option<IncomingHandoff>,
    /// Id and slots of the last handoff whose state was adopted.
    pub adopted: Option<(u64, Vec<Slot>)>,
    /// Log times at which slots arrived, in nanoseconds since 1970 and in order. Slots move only
    /// while a home grows, so there are few.
    pub arrivals_ns: Vec<u64>,
    /// Other partitions whose logs may have earlier records of the agents here, in order.
    pub predecessors: Vec<GroupId>,
}

/// The frozen state of released slots.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Released {
    /// Id of the handoff.
    pub id: u64,
    /// Log time of the release, nanoseconds since 1970.
    pub at_ns: u64,
    /// Control revision at the release.
    pub control_rev: ControlRevision,
    /// Snapshot of a ledger with only that state.
    pub copy: Vec<u8>,
}

/// A handoff whose state has not arrived yet.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct IncomingHandoff {
    /// Id of the handoff.
    pub id: u64,
    /// Control revision at which the wait began.
    pub since: ControlRevision,
    /// Erasures since then, which the state may have missed: revision, tenant, and subject or none
    /// for the whole tenant. Bounded by the cluster's erasures and tenants.
    pub(crate) erased: Vec<(ControlRevision, KeyedId, Option<KeyedId>)>,
}

impl Ownership {
    /// Notes a control fact that removes state of agents, if some is on its way here.
    pub(crate) fn note(&mut self, revision: ControlRevision, fact: &ControlFact) {
        let Some(expected) = &mut self.expected else { return };
        let (tenant, subject) = match fact {
            ControlFact::Erase { tenant, subject } => (*tenant, Some(*subject)),
            ControlFact::TenantEnded(tenant) | ControlFact::TenantErased { tenant, .. } => (*tenant, None),
            _ => return,
        };
        expected.erased.retain(|(_, of, whom)| (*of, *whom) != (tenant, subject));
        expected.erased.push((revision, tenant, subject));
    }
}
