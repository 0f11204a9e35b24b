//! Copies of state between partitions, and the first rules of a partition that was added.
//!
//! A copy is the snapshot of a ledger that has only the copied part. It passes through the
//! receiver's log in pages, which are staged, and one command installs all of it. The snapshot's
//! length and checksum show whether the pages are complete and belong together.
//!
//! A new partition cannot replay the control history, because that is compacted. It copies what an
//! open partition has made of it. Limits thus keep the revisions by which all partitions name their
//! counters, and the new log's first control leaf begins at the copy's revision.

use nethical_protocol::ids::Slot;
use nethical_protocol::limits::{SLOTS, SNAPSHOT_BYTES_MAX};
use nethical_protocol::probe;

use super::Ledger;
use crate::command::TransferV1;
use crate::outcome::OutcomeV1;

impl Ledger {
    /// A ledger with only what follows from control facts. It has keyed ids, and nothing about the
    /// actions of agents.
    pub fn rules(&self) -> Self {
        let mut rules = Self::with_bounds(self.group, self.dedup.bounds);
        rules.set_rules(self);
        rules
    }

    /// True once a control revision is in force here.
    pub fn has_rules(&self) -> bool {
        self.control_rev.0 > 0
    }

    pub(super) fn transfer(&mut self, step: &TransferV1) -> OutcomeV1 {
        let has_effect = match step {
            TransferV1::Page { offset, bytes } => self.stage(*offset, bytes),
            TransferV1::LoadRules { owns_slots } => self.load_rules(*owns_slots),
            TransferV1::Expect(id) => self.expect_slots(*id),
            TransferV1::Release { id, slots, since } => self.release_slots(*id, slots, *since),
            TransferV1::Adopt => self.adopt_slots(),
            TransferV1::Forget(id) => self.ownership.released.take_if(|released| released.id == *id).is_some(),
        };
        if has_effect { OutcomeV1::Transferred } else { OutcomeV1::NoEffect }
    }

    fn stage(&mut self, offset: u64, bytes: &[u8]) -> bool {
        if self.has_rules() && self.ownership.expected.is_none() {
            return false;
        }
        if offset == 0 {
            self.staged.clear();
        }
        let is_next = offset == self.staged.len() as u64 && self.staged.len() + bytes.len() <= SNAPSHOT_BYTES_MAX;
        if is_next {
            self.staged.extend_from_slice(bytes);
        }
        is_next
    }

    fn load_rules(&mut self, owns_slots: bool) -> bool {
        if self.has_rules() {
            return false;
        }
        let Ok(mut rules) = Self::from_bytes(&std::mem::take(&mut self.staged)) else { return false };
        if probe::planted("partition-opens-without-rules") {
            (rules.quota, rules.holds) = Default::default();
        }
        self.copy_rules(&rules);
        if !owns_slots {
            self.ownership.foreign = (0..SLOTS).map(Slot).collect();
        }
        true
    }

    /// Begins a ledger that has no rules yet with those of another one.
    pub fn copy_rules(&mut self, from: &Self) {
        self.set_rules(from);
        self.rearm_all();
    }

    fn set_rules(&mut self, from: &Self) {
        self.control_rev = from.control_rev;
        self.patterns_rev = from.patterns_rev;
        self.policy = from.policy;
        self.tenants.clone_from(&from.tenants);
        self.quota.limits.clone_from(&from.quota.limits);
        self.holds.clone_from(&from.holds);
        self.quarantine.clone_from(&from.quarantine);
        self.retention.clone_from(&from.retention);
    }
}
