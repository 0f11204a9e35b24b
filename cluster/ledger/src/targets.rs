//! Storage for approved targets, and for the targets that observe mode proposes.
//!
//! A *target* is one cause of an escalation, such as a payee that the user did not write. It is
//! stored under a keyed digest that the agent's actor computes, and which also covers the agent, the
//! user and the workspace. The readable text is in the audit record of the escalated decision.
//!
//! Losing an entry only causes another approval request, so a full table evicts entries. Proposals
//! have their own table, because any action can create one, and must not evict an approved target.

use imbl::OrdSet;

use nethical_protocol::ids::KeyedId;
use nethical_protocol::tables::Table;

use crate::agent::AgentKey;
use crate::command::{RecordPosition, TargetAuthor};
use crate::share::{FairMap, TenantOwned};

/// Whether a target is approved or only proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum TargetStatus {
    /// An approver has approved the target.
    Approved {
        /// The audit record with the approver's name and reason.
        record: RecordPosition,
        /// The approver's credential.
        author: TargetAuthor,
    },
    /// Actions would have needed approval because of the target, but for observe mode.
    Proposed {
        /// The number of those actions.
        count: u32,
    },
}

/// An approved or proposed target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TargetEntry {
    /// The agent that may use the target.
    pub agent: AgentKey,
    /// Keyed id of the user, verified or not, or [`KeyedId::NONE`].
    pub named_user: KeyedId,
    /// See [`TargetsV1::people`](crate::command::TargetsV1::people).
    pub people: [KeyedId; 2],
    /// The escalated decision, whose audit record describes the target.
    pub decision: RecordPosition,
    /// Log time at which the entry expires, in nanoseconds (exclusive).
    pub until_ns: u64,
    /// Whether the target is approved.
    pub status: TargetStatus,
}

impl TargetEntry {
    /// Returns the hashes of the credential that approved the target and of its issuer, or nothing for
    /// a proposal.
    pub fn authors(&self) -> impl Iterator<Item = KeyedId> {
        let hashes = match self.status {
            TargetStatus::Approved { author, .. } => Some([author.credential, author.issuer]),
            TargetStatus::Proposed { .. } => None,
        };
        hashes.into_iter().flatten()
    }

    /// Returns the agent and the people whose erasure removes the target. A person may be repeated.
    fn subjects(self) -> impl Iterator<Item = KeyedId> {
        self.people.into_iter().filter(|person| !person.is_none()).chain([self.agent.agent])
    }
}

impl TenantOwned<TargetEntry> for KeyedId {
    fn tenant(&self, entry: &TargetEntry) -> KeyedId {
        entry.agent.tenant
    }
}

/// A bounded table of targets by digest. Clones share their entries copy-on-write.
#[derive(Debug, Clone)]
pub struct TargetTable {
    capacity: usize,
    pub(crate) entries: FairMap<KeyedId, TargetEntry>,
    /// The tenant, expiry time and digest of each entry.
    by_expiry: OrdSet<(KeyedId, u64, KeyedId)>,
    /// Each data subject with the digests of its entries. One command can contain a thousand erasures,
    /// so an erasure must not scan the table.
    by_subject: OrdSet<(KeyedId, KeyedId)>,
    /// The last digest that [`TargetTable::sweep`] visited.
    pub(crate) swept_to: Option<KeyedId>,
}

impl TargetTable {
    fn new(capacity: usize) -> Self {
        Self {
            capacity,
            entries: FairMap::default(),
            by_expiry: OrdSet::new(),
            by_subject: OrdSet::new(),
            swept_to: None,
        }
    }

    /// Returns the target with this digest, unless it has expired at `now_ns`.
    pub fn get(&self, id: KeyedId, now_ns: u64) -> Option<&TargetEntry> {
        self.entries.get(&id).filter(|entry| now_ns < entry.until_ns)
    }

    /// Iterates in order over the targets with a digest above `after` that have not expired at
    /// `now_ns`. Pass [`KeyedId::NONE`] to start at the beginning.
    pub fn iter_after(&self, after: KeyedId, now_ns: u64) -> impl Iterator<Item = (KeyedId, TargetEntry)> {
        let later = self.entries.range::<_, KeyedId>(after..).map(|(id, entry)| (*id, *entry));
        later.filter(move |(id, entry)| *id != after && now_ns < entry.until_ns)
    }

    /// Adds or replaces the targets of one action. To make room, the tenants with the most entries
    /// lose those that expire first.
    pub(crate) fn put(&mut self, targets: &[(KeyedId, TargetEntry)]) {
        let Some((_, first)) = targets.first() else { return };
        targets.iter().for_each(|(id, _)| self.remove(*id));
        while self.entries.len() + targets.len() > self.capacity {
            let victim = self.entries.tenants().eviction_victim(first.agent.tenant);
            let mut index_entries = self.by_expiry.range((victim, 0, KeyedId::NONE)..);
            let Some(&(_, _, evicted)) = index_entries.next() else { break };
            self.remove(evicted);
        }
        targets.iter().for_each(|(id, entry)| self.insert(*id, *entry));
    }

    /// Adds or replaces a target, even if the table is full.
    pub(crate) fn insert(&mut self, id: KeyedId, entry: TargetEntry) {
        self.remove(id);
        self.entries.insert(id, entry);
        self.by_expiry.insert((entry.agent.tenant, entry.until_ns, id));
        for subject in entry.subjects() {
            self.by_subject.insert((subject, id));
        }
    }

    pub(crate) fn remove(&mut self, id: KeyedId) {
        if let Some(entry) = self.entries.remove(&id) {
            self.by_expiry.remove(&(entry.agent.tenant, entry.until_ns, id));
            for subject in entry.subjects() {
                self.by_subject.remove(&(subject, id));
            }
        }
    }

    fn delete_subject(&mut self, tenant: KeyedId, subject: KeyedId) {
        let index_entries = self.by_subject.range((subject, KeyedId::NONE)..=(subject, KeyedId([u8::MAX; 16])));
        let ids: Vec<KeyedId> = index_entries.map(|(_, id)| *id).collect();
        for id in ids {
            if self.entries.get(&id).is_some_and(|entry| entry.agent.tenant == tenant) {
                self.remove(id);
            }
        }
    }

    fn delete_tenant(&mut self, tenant: KeyedId) {
        let index_entries =
            self.by_expiry.range((tenant, 0, KeyedId::NONE)..=(tenant, u64::MAX, KeyedId([u8::MAX; 16])));
        let ids: Vec<KeyedId> = index_entries.map(|(_, _, id)| *id).collect();
        for id in ids {
            self.remove(id);
        }
    }

    /// Visits the next `count` targets in round-robin order, and deletes those that have expired.
    fn sweep(&mut self, now_ns: u64, count: usize) {
        if self.entries.is_empty() {
            return;
        }
        let after = self.swept_to.take().unwrap_or_default();
        // A time of 0 includes the expired targets.
        let visited: Vec<(KeyedId, TargetEntry)> = self.iter_after(after, 0).take(count).collect();
        self.swept_to = visited.last().filter(|_| visited.len() == count).map(|(id, _)| *id);
        for (id, _) in visited.iter().filter(|(_, entry)| entry.until_ns <= now_ns) {
            self.remove(*id);
        }
    }

    fn split_off(&mut self, is_taken: impl Fn(&TargetEntry) -> bool) -> Self {
        let mut part = Self::new(self.capacity);
        for (id, entry) in self.entries.iter().filter(|(_, entry)| is_taken(entry)) {
            part.insert(*id, *entry);
        }
        part.entries.keys().for_each(|id| self.remove(*id));
        part
    }
}

/// All targets of a partition.
#[derive(Debug, Clone)]
pub struct Targets {
    /// The approved targets.
    pub approved: TargetTable,
    /// The proposed targets, none of which is approved.
    pub proposed: TargetTable,
}

impl Default for Targets {
    fn default() -> Self {
        Self {
            approved: TargetTable::new(Table::ApprovedTargets.capacity()),
            proposed: TargetTable::new(Table::ProposedTargets.capacity()),
        }
    }
}

impl Targets {
    /// Returns the approved or proposed target with this digest, unless it has expired at `now_ns`.
    pub fn get(&self, id: KeyedId, now_ns: u64) -> Option<&TargetEntry> {
        self.approved.get(id, now_ns).or(self.proposed.get(id, now_ns))
    }

    /// Visits the next `count` entries of each table, and deletes those that have expired.
    pub(crate) fn sweep(&mut self, now_ns: u64, count: usize) {
        self.approved.sweep(now_ns, count);
        self.proposed.sweep(now_ns, count);
    }

    /// Revokes those of the targets `ids` that were approved from the audit record `decision`.
    pub(crate) fn revoke_approved_from(&mut self, ids: &[KeyedId], decision: RecordPosition, now_ns: u64) {
        for id in ids {
            if self.approved.get(*id, now_ns).is_some_and(|entry| entry.decision == decision) {
                self.approved.remove(*id);
            }
        }
    }

    /// Deletes the targets of an agent or person that is being erased.
    pub(crate) fn delete_subject(&mut self, tenant: KeyedId, subject: KeyedId) {
        self.approved.delete_subject(tenant, subject);
        self.proposed.delete_subject(tenant, subject);
    }

    /// Deletes the targets of a tenant that is being deleted.
    pub(crate) fn delete_tenant(&mut self, tenant: KeyedId) {
        self.approved.delete_tenant(tenant);
        self.proposed.delete_tenant(tenant);
    }

    /// Removes and returns the targets of the agents that `is_moved` selects.
    pub(crate) fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool) -> Self {
        Self {
            approved: self.approved.split_off(|entry| is_moved(&entry.agent)),
            proposed: self.proposed.split_off(|entry| is_moved(&entry.agent)),
        }
    }

    /// Adds the targets of agents that have moved to this partition.
    pub(crate) fn absorb(&mut self, part: &Self) {
        for (table, moved) in [(&mut self.approved, &part.approved), (&mut self.proposed, &part.proposed)] {
            moved.entries.iter().for_each(|(id, entry)| table.insert(*id, *entry));
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::{GroupId, Slot};

    use super::*;
    use crate::command::credential_hash;

    /// Returns the target with this number, which is also its expiry time.
    fn target(tenant: u8, number: u8) -> (KeyedId, TargetEntry) {
        let entry = TargetEntry {
            agent: AgentKey { slot: Slot(1), tenant: KeyedId([tenant; 16]), agent: KeyedId([1; 16]) },
            named_user: KeyedId::NONE,
            people: [KeyedId::NONE; 2],
            decision: RecordPosition { group: GroupId(2), leaf_index: 1 },
            until_ns: number.into(),
            status: TargetStatus::Proposed { count: 1 },
        };
        (KeyedId([number; 16]), entry)
    }

    fn numbers(table: &TargetTable) -> Vec<u64> {
        assert_eq!(table.by_expiry.len(), table.entries.len());
        table.iter_after(KeyedId::NONE, 0).map(|(_, entry)| entry.until_ns).collect()
    }

    #[test]
    fn a_full_table_evicts_the_largest_tenants_targets_that_expire_first() {
        let mut table = TargetTable::new(6);
        table.put(&[target(1, 10)]);
        (20..30).for_each(|number| table.put(&[target(2, number)]));
        assert_eq!(numbers(&table), [10, 25, 26, 27, 28, 29]);

        table.put(&[target(2, 29)]);
        assert_eq!(numbers(&table), [10, 25, 26, 27, 28, 29], "a renewal needs no room");
        table.put(&[target(2, 1), target(2, 2)]);
        assert_eq!(numbers(&table), [1, 2, 10, 27, 28, 29], "an action's targets do not evict each other");
        table.put(&[target(3, 30)]);
        assert_eq!(numbers(&table), [2, 10, 27, 28, 29, 30]);
    }

    #[test]
    fn an_erasure_finds_the_current_targets_of_its_subject_in_the_index() {
        let [tenant, ann, ben] = [1, 7, 8].map(|byte| KeyedId([byte; 16]));
        let about = |number, people| {
            let (id, entry) = target(1, number);
            (id, TargetEntry { people, ..entry })
        };
        let mut table = TargetTable::new(8);
        table.put(&[about(10, [ann, ann]), about(11, [ben, ann]), about(12, [ann, ben]), target(2, 13)]);
        table.put(&[about(12, [ben, ben])]);

        table.delete_subject(tenant, ann);
        assert_eq!(numbers(&table), [12, 13]);
        table.delete_tenant(tenant);
        assert_eq!(numbers(&table), [13]);
        assert_eq!(table.by_subject.len(), 1);
    }

    #[test]
    fn sweeping_deletes_only_expired_targets() {
        let mut table = TargetTable::new(8);
        (1..=5).for_each(|number| table.put(&[target(1, number)]));
        (0..3).for_each(|_| table.sweep(1, 2));
        (0..3).for_each(|_| table.sweep(4, 2));
        assert_eq!(numbers(&table), [5]);
    }

    #[test]
    fn the_author_of_a_token_includes_its_issuer() {
        assert_eq!(TargetAuthor::from_credential("corp:ann").issuer, credential_hash("corp:"));
        assert_ne!(
            TargetAuthor::from_credential("corp:ann").credential,
            TargetAuthor::from_credential("corp:ben").credential
        );
    }
}
