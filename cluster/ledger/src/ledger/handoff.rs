//! Handoff of hash slots, together with the state of their agents, from one partition (the
//! *source*) to another (the *receiver*). The source takes a snapshot of the slots' state, called
//! the *frozen state*, and the receiver installs that snapshot.
//!
//! ```text
//! receiver: Expect   starts recording erasures of agents' data
//! source:   Release  stops serving the slots and freezes their state
//! receiver: Page     stores the frozen state
//!
//! If the control group commits the handoff:
//! receiver: Adopt    installs the frozen state and starts serving the slots
//! source:   Forget   discards the frozen state and continues to refuse requests for the slots
//!
//! If the control group aborts the handoff:
//! source:   Reclaim  installs the frozen state and serves the slots again
//! receiver: Forget   discards the frozen state
//! ```
//!
//! - Only one partition serves a slot at any time, even if routing information is stale. The
//!   receiver can adopt slots only after the source has committed its `Release` step. Leaders
//!   propose `Adopt` and `Reclaim` only after the control group's decision, which never changes.
//! - For a moved agent, neither log time nor the control revision goes backwards. The receiver
//!   adopts the state only after its log time has passed the time of the `Release` step. It must
//!   also have caught up with the source's control revision.
//! - No data erasure is missed. Suppose that the receiver applies `Expect` at control revision R.
//!   It then records every erasure after R. The source releases the slots only after it has applied
//!   every revision up to R. Every erasure is therefore either reflected in the frozen state or
//!   recorded by the receiver. The source records every erasure after `Release`, for `Reclaim`.
//! - No hold is missed. Holds on a tenant or the cluster are not part of the frozen state, and a
//!   hold on a frozen agent is refused, so that it is retried at the slot's next owner. So is the
//!   revocation of an approved target.
//! - Agents and counters are adopted even if they exceed the receiver's capacity, in which case the
//!   receiver admits no new ones. Request ids and sessions are evicted as usual when their tables
//!   are full.
//! - A slot does not move while it has a live reservation, or an approval that is pending or
//!   granted. Their ids are positions in the source's audit log, which would mean nothing to the
//!   receiver. An overdue reservation does not prevent the move, and its charge becomes final.
//! - The counters of shared limits have slots of their own. They move together with the accounts of
//!   the leases that were granted from them, so the receiver becomes their parent.
//! - Some state always stays with the source: the leases that it has received, the encryption keys of
//!   audit bodies, and finished reservations and approvals.

use std::collections::BTreeSet;

use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, LimitNumber, Slot};
use nethical_protocol::sometimes;

use super::Ledger;
use super::encryption::subject_id;
use super::expire::Timer;
use crate::agent::AgentKey;
use crate::command::LeaseKey;
use crate::ownership::{IncomingHandoff, OutgoingHandoff, Ownership};
use crate::quota::BucketKey;

impl Ledger {
    /// Returns `true` if this partition owns the hash slot, and therefore decides the actions of
    /// the slot's agents. The ledger has no state for agents in slots that it does not own.
    pub fn owns(&self, slot: Slot) -> bool {
        self.ownership.foreign_slots.binary_search(&slot).is_err()
    }

    /// Returns this partition's slot ownership and handoff state.
    pub fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// Returns the hash slots in `offered` that could be handed to another partition now, in
    /// ascending order.
    pub fn movable_slots(&self, offered: &[Slot]) -> Vec<Slot> {
        let mut movable: BTreeSet<Slot> = offered.iter().copied().filter(|slot| self.owns(*slot)).collect();
        let open = self.approvals.iter().filter(|(_, approval)| approval.has_leaf_due()).map(|(key, _)| key.slot);
        let live = self.reservations.iter().filter(|(_, reservation)| !reservation.is_overdue).map(|(key, _)| key.slot);
        for slot in live.chain(open) {
            movable.remove(&slot);
        }
        movable.into_iter().collect()
    }

    /// Applies the `Expect` step on the receiver. Returns `false` if the handoff's id is outdated.
    pub(super) fn expect_slots(&mut self, id: u64) -> bool {
        if id < self.ownership.next_handoff_id {
            return false;
        }
        self.ownership.next_handoff_id = id.saturating_add(1);
        self.ownership.expected = Some(IncomingHandoff { id, since_rev: self.control_rev, erasures: Vec::new() });
        true
    }

    /// Applies the `Release` step on the source, which freezes the movable slots among `offered`.
    ///
    /// Returns `false` if the handoff's id is outdated, if this partition has not reached
    /// `since_rev` yet, or if the frozen state cannot be encoded.
    pub(super) fn release_slots(&mut self, id: u64, offered: &[Slot], since_rev: ControlRevision) -> bool {
        if id < self.ownership.next_handoff_id || self.control_rev < since_rev {
            return false;
        }

        let slots = self.movable_slots(offered);
        let part = self.split_off(id, &slots);
        let Ok(frozen_state) = part.to_bytes() else {
            self.absorb(part);
            return false;
        };

        let ownership = &mut self.ownership;
        ownership.next_handoff_id = id.saturating_add(1);
        ownership.released = Some(OutgoingHandoff {
            id,
            at_ns: self.now_ns,
            control_rev: self.control_rev,
            frozen_state,
            erasures: Vec::new(),
        });
        if !slots.is_empty() {
            ownership.last_release = Some(id);
            ownership.foreign_slots.extend(slots);
            ownership.foreign_slots.sort_unstable();
        }
        true
    }

    /// Applies the `Adopt` step on the receiver, which installs the staged state and serves its
    /// slots.
    ///
    /// Returns `false`, without any change, if the expected handoff is not completely staged, or if
    /// this partition has not caught up with the source yet.
    pub(super) fn adopt_slots(&mut self) -> bool {
        let Some(expected) = self.ownership.expected.clone() else { return false };
        let Ok(mut part) = Self::from_bytes(&self.staged) else { return false };
        let Some((id, slots)) = part.ownership.adopted.take() else { return false };
        // Neither log time nor the control revision may go backwards for a moved agent.
        let is_behind_source = self.now_ns <= part.now_ns || self.control_rev < part.control_rev;
        if id != expected.id || is_behind_source {
            return false;
        }

        for (revision, tenant, subject) in expected.erasures {
            if revision > part.control_rev {
                part.apply_missed_erasure(revision, tenant, subject);
            }
        }
        sometimes!(!part.agents.is_empty(), "agents were handed off to another partition");

        let own_group = GroupId(self.group);
        let ownership = &mut self.ownership;
        ownership.predecessors.extend(part.ownership.predecessors.iter().filter(|group| **group != own_group));
        ownership.predecessors.sort_unstable();
        ownership.predecessors.dedup();
        ownership.foreign_slots.retain(|slot| slots.binary_search(slot).is_err());
        if !slots.is_empty() {
            ownership.arrivals_ns.push(self.now_ns);
        }
        ownership.expected = None;
        ownership.adopted = Some((id, slots));
        self.staged = Vec::new();
        self.absorb(part);
        true
    }

    /// Applies the `Reclaim` step on the source. Returns `false` if the frozen state is unreadable.
    pub(super) fn reclaim_slots(&mut self, id: u64) -> bool {
        let is_released = self.ownership.released.as_ref().is_some_and(|released| released.id == id);
        if is_released && !self.absorb_released() {
            return false;
        }
        // The handoff's `Release` step may still be in flight, and must then be refused.
        self.ownership.next_handoff_id = self.ownership.next_handoff_id.max(id.saturating_add(1));
        true
    }

    /// Installs the frozen state that this partition released, and serves its slots again. Returns
    /// `false`, without any change, if there is no readable frozen state.
    pub(super) fn absorb_released(&mut self) -> bool {
        let Some(released) = &self.ownership.released else { return false };
        let Ok(mut part) = Self::from_bytes(&released.frozen_state) else { return false };
        for (revision, tenant, subject) in &released.erasures {
            part.apply_missed_erasure(*revision, *tenant, *subject);
        }
        sometimes!(!part.agents.is_empty(), "a partition took back the agents of an unfinished handoff");

        let (_, slots) = part.ownership.adopted.take().unwrap_or_default();
        self.ownership.foreign_slots.retain(|slot| slots.binary_search(slot).is_err());
        self.ownership.released = None;
        self.absorb(part);
        true
    }

    /// Applies the `Forget` step, which discards the staged or frozen state of a handoff. Returns
    /// `false` if this partition has no state for that handoff.
    pub(super) fn forget_handoff(&mut self, id: u64) -> bool {
        if self.ownership.expected.take_if(|expected| expected.id == id).is_some() {
            self.staged = Vec::new();
            return true;
        }
        self.ownership.released.take_if(|released| released.id == id).is_some()
    }

    /// Moves the state of `slots`, which must be sorted, into a separate ledger. The returned
    /// ledger lists the slots in `ownership.adopted`.
    pub(super) fn split_off(&mut self, id: u64, slots: &[Slot]) -> Self {
        self.discard_overdue_reservations(slots);

        let own_group = GroupId(self.group);
        let is_moved = |slot: Slot| slots.binary_search(&slot).is_ok();
        let mut part = Self::with_bounds(self.group, self.dedup.bounds);
        part.now_ns = self.now_ns;
        part.control_rev = self.control_rev;
        part.ownership.adopted = Some((id, slots.to_vec()));
        part.ownership.predecessors = self.ownership.predecessors.iter().copied().chain([own_group]).collect();

        let none = KeyedId::NONE;
        for slot in slots.iter().copied() {
            let first_key = AgentKey { slot, tenant: none, agent: none };
            for (key, mut agent) in self.agents.take_from(first_key, |key| key.slot == slot) {
                if let Some(hold) = &mut agent.hold {
                    hold.group.get_or_insert(own_group);
                    self.cancel_timer(hold.until_ns, Timer::Agent(key));
                }
                part.agents.insert(key, agent);
                part.releases.extend(self.releases.remove_entry(&key));
            }

            let limit = LimitNumber(0);
            let created_rev = ControlRevision(0);
            let first_key = BucketKey { slot, limit, created_rev, key: none, tenant: none, agent: none, session: none };
            for (key, bucket) in self.quota.buckets.take_from(first_key, |key| key.slot == slot) {
                part.quota.buckets.insert(key, bucket);
            }
            for (key, denial) in self.quota.denials.take_from(first_key, |key| key.slot == slot) {
                part.quota.denials.insert(key, denial);
            }
            let first_key = (LeaseKey::for_counter(first_key, 0), 0);
            for (key, account) in self.quota.leases.accounts.take_from(first_key, |(lease, _)| lease.slot == slot) {
                part.quota.leases.accounts.insert(key, account);
            }
        }

        part.quota.leases.merged_lifetime_ns = self.quota.leases.merged_lifetime_ns;
        part.dedup = self.dedup.split_off(is_moved, own_group);
        part.hold_dedup = self.hold_dedup.split_off(is_moved, own_group);
        part.sessions = self.sessions.split_off(|agent| is_moved(agent.slot));
        part.offenders = self.offenders.split_off(|agent| is_moved(agent.slot), own_group);
        part.targets = self.targets.split_off(|agent| is_moved(agent.slot));
        part
    }

    /// Applies a data erasure to the frozen state of a handoff. The state missed the erasure
    /// because the source partition had already taken its snapshot.
    fn apply_missed_erasure(&mut self, revision: ControlRevision, tenant: KeyedId, subject: Option<KeyedId>) {
        match subject {
            Some(subject) => self.delete_subject_state(tenant, subject),
            None => self.delete_tenant(revision, tenant),
        }
    }

    /// Merges in the state that [`Ledger::split_off`] returned, even if the tables are full. The
    /// caller updates the ownership of the slots.
    pub(super) fn absorb(&mut self, part: Self) {
        for (key, agent) in part.agents.iter() {
            sometimes!(agent.hold.is_some(), "a hold was handed off with its agent");
            if let Some(hold) = agent.hold {
                self.set_timer(hold.until_ns, Timer::Agent(*key));
            }
            self.agents.insert(*key, *agent);
            // This partition stores the agent's name in encrypted form, using its own key for the
            // agent. Mark that key as used. Otherwise, erasing the agent would not destroy the key.
            self.subjects.record_derived_key_use(&subject_id(key));
        }
        for (key, bucket) in part.quota.buckets.iter() {
            self.quota.buckets.insert(*key, bucket.clone());
        }
        for (key, denial) in part.quota.denials.iter() {
            self.quota.denials.insert(*key, *denial);
        }
        let leases = &mut self.quota.leases;
        for (key, account) in part.quota.leases.accounts.iter() {
            sometimes!(true, "a granted lease was handed off with its counter");
            leases.accounts.insert(*key, *account);
        }
        leases.merged_lifetime_ns = leases.merged_lifetime_ns.max(part.quota.leases.merged_lifetime_ns);
        self.releases.extend(part.releases);
        self.dedup.absorb(part.dedup);
        self.hold_dedup.absorb(part.hold_dedup);
        self.sessions.absorb(part.sessions);
        self.targets.absorb(&part.targets);
        for (requester, offender) in part.offenders.entries.iter() {
            self.offenders.entries.insert(*requester, *offender);
        }
    }
}
