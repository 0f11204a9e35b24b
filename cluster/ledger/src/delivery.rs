//! What a partition remembers for notifications: how far each channel has been served, and which
//! notices were recorded.
//!
//! The audit log is the queue, so a channel needs only a [`CursorV1`]. The leader delivers first and
//! moves the cursor afterwards, which makes delivery at least once. A *notice* is an event that no
//! other leaf records, such as a budget at 80 %. Several leaders and nodes may propose the same one,
//! and its mark lets only the first become a leaf.

use std::collections::BTreeMap;

use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};

use crate::share::{FairMap, TenantOwned};

/// Id of the cursor with which the leader watches limits. No channel has it.
pub const WATCHER: ControlRevision = ControlRevision(0);
/// Most marks of a partition. Tenants share them.
const MARKS_MAX: usize = 65_536;
/// Marks that each new one examines, to remove those that have ended.
const SWEPT_PER_NOTICE: usize = 4;

/// How far a channel has been served from one log.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CursorV1 {
    /// Index of the first leaf that was not dealt with.
    pub next: u64,
    /// Earlier leaves whose delivery is tried again, each with its log time.
    pub pending: Vec<(u64, u64)>,
    /// Events delivered.
    pub delivered: u64,
    /// Events given up.
    pub failed: u64,
    /// The newest of them.
    pub failures: Vec<FailureV1>,
    /// Events that are known to wait.
    pub waiting: u64,
    /// Why the last attempt failed; empty after a success.
    pub error: String,
    /// Version of the channel whose receiver has said that it is gone for good.
    pub gone: Option<ControlRevision>,
}

/// A delivery that was given up.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct FailureV1 {
    /// Index of the event's leaf.
    pub leaf_index: u64,
    /// Log time of that leaf.
    pub at_ns: u64,
    /// Why the last attempt failed.
    pub why: String,
}

/// Kinds of notices. The number is that in leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[repr(u8)]
pub enum NoticeKind {
    /// A pending approval has little time left.
    ApprovalExpiring = 0,
    /// 80 % of a budget are spent.
    Limit80 = 1,
    /// 95 % of it are spent.
    Limit95 = 2,
    /// It has ended.
    LimitExhausted = 3,
    /// An alarm was raised.
    Alarm = 4,
    /// A person has seen a decision without masks. Only this kind has a body.
    Revealed = 5,
}

impl NoticeKind {
    /// All kinds, by their numbers.
    pub const ALL: [Self; 6] =
        [Self::ApprovalExpiring, Self::Limit80, Self::Limit95, Self::LimitExhausted, Self::Alarm, Self::Revealed];

    /// The JSON word.
    pub fn as_str(self) -> &'static str {
        ["approval-expiring", "limit-80", "limit-95", "limit-exhausted", "alarm", "revealed"][self as usize]
    }
}

/// Command to record a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct NoticeV1 {
    /// Equal for all notices that mean the same.
    pub mark: KeyedId,
    /// Log time until which no other notice with this mark is recorded, nor this one afterwards.
    pub until_ns: u64,
    /// Its kind.
    pub kind: NoticeKind,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent that it is about, with its slot; none for an alarm about several.
    pub agent: (Slot, KeyedId),
    /// Partition and leaf index of the decision that it is about; zeros for none.
    pub decision: (u32, u64),
    /// The number of the limit, or the position of the alarm's pattern.
    pub number: u32,
    /// Units spent and the cap; for an alarm, the agents counted and their usual number.
    pub amounts: (u64, u64),
}

/// The end of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Mark {
    tenant: KeyedId,
    until_ns: u64,
}

impl TenantOwned<Mark> for (KeyedId,) {
    fn tenant(&self, mark: &Mark) -> KeyedId {
        mark.tenant
    }
}

/// Cursors and marks of a partition.
#[derive(Debug, Clone, Default)]
pub struct Deliveries {
    /// Cursors by the revision that created their channel.
    cursors: BTreeMap<ControlRevision, CursorV1>,
    marks: FairMap<(KeyedId,), Mark>,
    swept_to: Option<(KeyedId,)>,
}

/// [`Deliveries`] as flat lists, for snapshots and digests.
#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DeliveriesV1 {
    cursors: Vec<(ControlRevision, CursorV1)>,
    marks: Vec<(KeyedId, Mark)>,
    swept_to: Option<KeyedId>,
}

impl Deliveries {
    /// The cursor of a channel. A partition that is younger than the channel has none at first.
    pub fn cursor(&self, channel: ControlRevision) -> Option<&CursorV1> {
        self.cursors.get(&channel)
    }

    /// True if a notice with this mark would not be recorded.
    pub fn has_mark(&self, mark: KeyedId, now_ns: u64) -> bool {
        self.marks.get(&(mark,)).is_some_and(|mark| mark.until_ns > now_ns)
    }

    /// Begins a new channel at a leaf. Limits are watched from the first channel on.
    pub(crate) fn open(&mut self, channel: ControlRevision, next: u64) {
        if self.cursors.keys().all(|id| *id == WATCHER) {
            self.cursors.insert(WATCHER, CursorV1 { next, ..CursorV1::default() });
        }
        self.cursors.entry(channel).or_insert(CursorV1 { next, ..CursorV1::default() });
    }

    /// Moves a cursor, or removes it.
    pub(crate) fn set(&mut self, channel: ControlRevision, cursor: Option<&CursorV1>) {
        match cursor {
            Some(cursor) => self.cursors.insert(channel, cursor.clone()),
            None => self.cursors.remove(&channel),
        };
    }

    /// Notes the mark of a notice. False if the notice must not be recorded.
    pub(crate) fn admit(&mut self, notice: &NoticeV1, now_ns: u64) -> bool {
        self.swept_to = self.marks.sweep(self.swept_to, SWEPT_PER_NOTICE, |_, mark, _| mark.until_ns <= now_ns);
        let is_new = notice.until_ns > now_ns
            && !self.has_mark(notice.mark, now_ns)
            && self.marks.tenants().admits(notice.tenant, MARKS_MAX);
        if is_new {
            self.marks.insert((notice.mark,), Mark { tenant: notice.tenant, until_ns: notice.until_ns });
        }
        is_new
    }

    pub(crate) fn to_record(&self) -> DeliveriesV1 {
        DeliveriesV1 {
            cursors: self.cursors.iter().map(|(id, cursor)| (*id, cursor.clone())).collect(),
            marks: self.marks.iter().map(|((id,), mark)| (*id, *mark)).collect(),
            swept_to: self.swept_to.map(|(id,)| id),
        }
    }

    pub(crate) fn from_record(record: DeliveriesV1) -> Self {
        Self {
            cursors: record.cursors.into_iter().collect(),
            marks: record.marks.into_iter().map(|(id, mark)| ((id,), mark)).collect(),
            swept_to: record.swept_to.map(|id| (id,)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_recorded_once_while_its_mark_lasts_also_after_a_snapshot() {
        let (tenant, agent, decision, number, amounts) = Default::default();
        let mark = KeyedId([1; 16]);
        let kind = NoticeKind::Limit80;
        let notice = NoticeV1 { mark, until_ns: 10, kind, tenant, agent, decision, number, amounts };
        let mut deliveries = Deliveries::default();
        assert!(deliveries.admit(&notice, 1));
        let mut deliveries = Deliveries::from_record(deliveries.to_record());
        assert!(!deliveries.admit(&notice, 9) && !deliveries.admit(&notice, 10));
        assert!(deliveries.admit(&NoticeV1 { until_ns: 20, ..notice }, 10));
    }
}
