//! Prepares the ledgers from a backup so that the cluster can safely resume from them. Each restore
//! starts a new era.
//!
//! The backup of each partition ends at a different moment, and later events are unknown. Since the
//! backup, an approval may have been used, a request decided, a reservation spent, a lease granted
//! or a hash slot moved to another partition. The functions in this module assume the worst in each
//! case. They run once, while no node is running, and their result becomes the first snapshot of
//! the new era.

use std::collections::{BTreeMap, BTreeSet};

use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::ids::{GroupId, KeyedId, Slot};
use nethical_protocol::limits::SLOTS;
use nethical_protocol::settings::quarantine::HoldEffect;
use nethical_protocol::sometimes;

use super::Ledger;
use crate::agent::AgentHold;
use crate::command::{CountersV1, HoldCommandV1, LeaseKey, RequestKey};
use crate::dedup::Dedup;
use crate::hold::verdict_of;
use crate::offenders::DISCARDED_LEAF_INDEX_MIN;
use crate::ownership::Ownership;
use crate::targets::Targets;

/// Counts of the approvals and reservations that a restore from backup has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EraOpened {
    /// Number of approvals that were pending, or were approved but unused.
    pub approvals: usize,
    /// Number of reservations that had not been settled.
    pub reservations: usize,
}

impl Ledger {
    /// Starts a new era. The era starts at `now_ns`, or just after the current log time if that is
    /// later. Approvals that are pending or granted expire, reservations are charged in full, and
    /// all request ids issued up to that time are refused as too old. All approved targets are
    /// removed, because their revocations may have been lost.
    ///
    /// The caller must write the next audit leaf, which records the start of the era, followed by
    /// the leaves for the items returned by [`Ledger::take_expired`].
    pub fn open_era(&mut self, now_ns: u64) -> EraOpened {
        let now_ns = now_ns.max(self.now_ns + 1);
        // This index is for the leaf that records the start of the era.
        self.next_leaf += 1;
        let approvals = self.approvals.expire_open_at(now_ns);
        sometimes!(approvals > 0, "a restore expired an open approval");

        let live: Vec<_> =
            self.reservations.iter().filter(|(_, reservation)| !reservation.is_overdue).map(|(key, _)| *key).collect();
        for key in &live {
            let Some(mut reservation) = self.reservations.take(key) else { continue };
            reservation.until_ns = now_ns;
            reservation.billing.is_charged_in_full = true;
            self.reservations.insert(*key, reservation);
        }
        self.targets = Targets::default();
        self.rebuild_timers();
        self.advance(now_ns);

        // Any earlier request may have been executed after the backup.
        let low_water_ms = self.now_ms();
        for dedup in [&mut self.dedup, &mut self.hold_dedup] {
            *dedup = Dedup::new(dedup.bounds);
            dedup.low_water_ms = low_water_ms;
        }
        EraOpened { approvals, reservations: live.len() }
    }

    /// Applies the erasures and expiries that happened between this ledger's restore point and
    /// `newest`, the same partition's latest state. The keys of `newest` replace this ledger's
    /// keys, which an erasure may have made undecryptable. They decrypt every older body that has
    /// not been erased.
    pub fn adopt_erasures(&mut self, newest: &Self) {
        for erased in self.subjects.adopt(&newest.subjects, self.control_rev) {
            self.delete_subject_state(erased.tenant, erased.subject);
        }
        self.retention.adopt(&newest.retention, newest.now_ns, self.now_ns);
    }

    /// Returns the commands that stop those of this ledger's agents that are held or terminated in
    /// `newest`, the latest state of any partition. A termination becomes a permanent hold with the
    /// same approvers. The commands have no body, and `body_commitment` must commit to that.
    pub fn missing_holds(&self, newest: &Self, body_commitment: [u8; 32]) -> Vec<HoldCommandV1> {
        let mut commands = Vec::new();
        for (key, agent) in newest.agents.iter() {
            if agent.status == AgentStatus::Active || !self.owns(key.slot) || !self.tenants.contains_key(&key.tenant) {
                continue;
            }
            let until_ns = agent.hold.map_or(0, |hold| hold.until_ns);
            let restored = self.agents.get(key).copied().unwrap_or_default();
            let is_covered = match (restored.status, agent.status) {
                (AgentStatus::Terminated, _) | (AgentStatus::Quarantined, AgentStatus::Restricted) => true,
                _ => restored.status == agent.status && restored.hold.is_some_and(|hold| hold.until_ns == until_ns),
            };
            let is_expired = until_ns != 0 && until_ns <= self.now_ns;
            if is_covered || is_expired {
                continue;
            }

            let release = newest.releases.get(key).cloned().unwrap_or_default();
            commands.push(HoldCommandV1 {
                request: RequestKey { id: KeyedId::NONE, content: [0; 8], issued_at_ms: 0, client_chosen: false },
                actor: *key,
                effect: agent.hold.map_or(HoldEffect::Block, |hold| hold.effect),
                ttl_ns: until_ns.saturating_sub(self.now_ns),
                body_commitment,
                approvers: release.needed,
                approver_names: release.names,
                approver: KeyedId::NONE,
                authority: HoldAuthority { is_cluster_wide: release.is_cluster_wide, ..HoldAuthority::default() },
                control_rev: self.control_rev,
                encryption: None,
            });
        }

        commands
    }

    /// Places the automatic holds on users and sessions that are active in `newest`, the latest state
    /// of any partition, and that this ledger's agents lack. Risk scores are not copied. As in a
    /// handoff, the holds are stored even if the table is full.
    pub fn adopt_offender_holds(&mut self, newest: &Self) {
        let now_ns = self.now_ns;
        // The audit records of these holds are discarded, so each gets an unused placeholder index.
        let used_indexes = self.offenders().filter_map(|(_, offender)| offender.hold).map(|hold| hold.leaf_index);
        let mut leaf_index = used_indexes.fold(DISCARDED_LEAF_INDEX_MIN, u64::max);

        for (requester, latest) in newest.offenders() {
            let Some(hold) = latest.hold_at(now_ns) else { continue };
            let mut offender = self.offenders.entries.get(requester).copied().unwrap_or_default();
            let is_covered = offender.hold.is_some_and(|existing| {
                verdict_of(existing.effect) >= verdict_of(hold.effect) && expiry_ns(existing) >= expiry_ns(hold)
            });
            if is_covered || !self.owns(requester.agent.slot) || !self.tenants.contains_key(&requester.agent.tenant) {
                continue;
            }

            leaf_index += 1;
            offender.set_hold(Some(AgentHold { leaf_index, group: None, ..hold }));
            offender.is_user = latest.is_user;
            offender.last_action_ns = latest.last_action_ns.min(now_ns);
            self.offenders.entries.insert(*requester, offender);
        }
    }
}

/// Returns the time at which a hold expires, or `u64::MAX` if it is permanent.
fn expiry_ns(hold: AgentHold) -> u64 {
    if hold.until_ns == 0 { u64::MAX } else { hold.until_ns }
}

/// Closes all leases, and adds their spending to the counters of their parents.
///
/// If the parent and a child disagree about how much the child has spent, the higher figure is
/// recorded. All ledgers must be at the same control revision.
pub fn reconcile_leases(
    ledgers: &mut BTreeMap<GroupId, &mut Ledger>,
    parent_of: impl Fn(&LeaseKey) -> Option<GroupId>,
) {
    let mut reports: BTreeMap<(LeaseKey, u32), CountersV1> = BTreeMap::new();
    for ledger in ledgers.values_mut() {
        for (lease, share) in std::mem::take(&mut ledger.quota.leases.shares).iter() {
            if ledger.non_refilling_meter(lease).is_some() {
                reports.insert((*lease, ledger.group), share.counters);
            } else {
                // A refilling limit needs no reconciliation, because the parent's record of the lease
                // expires within seconds.
                let discarded_ns = &mut ledger.quota.leases.discarded_lifetime_ns;
                *discarded_ns = share.counters.lifetime_start_ns.max(*discarded_ns);
            }
        }
        for account_key in ledger.quota.leases.accounts.keys() {
            if ledger.non_refilling_meter(&account_key.0).is_some() {
                reports.entry(*account_key).or_default();
            }
        }
    }

    for ((lease, child), reported) in reports {
        let Some(parent) = parent_of(&lease).and_then(|parent| ledgers.get_mut(&parent)) else { continue };
        let mut spent = parent.quota.leases.unmerged_spending(&lease, child, &reported);
        if let Some(account) = parent.quota.leases.accounts.remove(&(lease, child)) {
            // The child's backup may be so recent that it has closed and forgotten the account's lifetime.
            let oldest_ns = reported.closed.map_or(reported.lifetime_start_ns, |closed| closed.start_ns);
            let is_forgotten = account.lifetime_start_ns < oldest_ns;
            spent = if is_forgotten { spent + i128::from(account.used) } else { spent.max(account.used.into()) };
        }
        // The counter has room for one window only, which must not be one that has yet to start.
        if lease.window_ns <= parent.now_ns {
            parent.quota.add_closed_spending(&lease, spent.max(0), parent.now_ns);
        }
    }
}

/// Makes the ledgers of one home agree with `table`, which maps each hash slot to its owner. Also
/// ends all handoffs of slots between those partitions.
///
/// `table` already reflects the handoffs with ids below `handoffs_finished_below`. If a partition
/// has adopted slots in a later handoff, the table is updated to make that partition their owner.
/// Every other unfinished handoff is rolled back, and the source partition gets the slots' state
/// back.
///
/// The table may assign a slot to a partition whose backup was taken before the slot arrived. The
/// agents in such a slot get the most recent state that another ledger still has, if any. Returns
/// the number of such slots.
pub fn reconcile_slots(
    ledgers: &mut BTreeMap<GroupId, &mut Ledger>,
    table: &mut [GroupId],
    handoffs_finished_below: u64,
) -> usize {
    // Complete or roll back the handoffs that were in progress.
    for (group, ledger) in ledgers.iter_mut() {
        if let Some((_, slots)) = ledger.ownership.adopted.as_ref().filter(|(id, _)| *id >= handoffs_finished_below) {
            for slot in slots {
                table[usize::from(slot.0)] = *group;
            }
        }
        ledger.absorb_released();
        // The frozen state has missed the removal of all targets at the start of the era.
        ledger.targets = Targets::default();
    }

    // Give each owner the state of its assigned slots that other ledgers still have.
    let slots_where = |is_selected: &dyn Fn(Slot, GroupId) -> bool| -> Vec<Slot> {
        (0..SLOTS)
            .map(Slot)
            .zip(table.iter())
            .filter(|(slot, assigned_group)| is_selected(*slot, **assigned_group))
            .map(|(slot, _)| slot)
            .collect()
    };
    let groups = ledgers.keys().copied().collect::<BTreeSet<_>>();
    let mut unadopted = 0;
    for owner in &groups {
        let missing_slots = slots_where(&|slot, assigned_group| assigned_group == *owner && !ledgers[owner].owns(slot));
        unadopted += missing_slots.len();
        for other in groups.iter().filter(|other| *other != owner && !missing_slots.is_empty()) {
            let Some(part) = ledgers.get_mut(other).map(|other| other.split_off(0, &missing_slots)) else { continue };
            let Some(ledger) = ledgers.get_mut(owner) else { continue };
            let predecessors = &mut ledger.ownership.predecessors;
            predecessors.extend(part.ownership.predecessors.iter().filter(|group| *group != owner));
            predecessors.sort_unstable();
            predecessors.dedup();
            // The owner's backup may be older than the part. It has not merged the leases that it opened since.
            let merged_lifetime_ns = ledger.quota.leases.merged_lifetime_ns;
            ledger.absorb(part);
            ledger.quota.leases.merged_lifetime_ns = merged_lifetime_ns;
        }
    }

    // Discard the state of slots that belong elsewhere, and forget all handoffs.
    for (group, ledger) in ledgers {
        let foreign_slots = slots_where(&|_, assigned_group| assigned_group != *group);
        ledger.split_off(0, &foreign_slots);
        let Ownership { arrivals_ns, predecessors, .. } = std::mem::take(&mut ledger.ownership);
        ledger.ownership = Ownership { foreign_slots, arrivals_ns, predecessors, ..Ownership::default() };
        ledger.staged = Vec::new();
    }
    unadopted
}
