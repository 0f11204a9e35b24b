//! A partition's notification state: the delivery progress of each channel, and the notices that
//! have already been recorded.
//!
//! The audit log serves as the notification queue, so each channel needs only a position in that
//! log ([`CursorV1`]). The leader advances the cursor after it has delivered an event, which gives
//! at-least-once delivery.
//!
//! A notice records an event that would otherwise not be in the log, such as a budget reaching 80
//! %. Several leaders and nodes may propose the same notice. Each notice has a deduplication
//! marker, so only the first proposal is recorded.

use std::collections::BTreeMap;

use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};
use nethical_protocol::tables::Table;

use crate::share::{FairMap, TenantOwned, TenantShares};

/// Id of a special cursor with which the leader follows the audit log to monitor the usage of
/// limits. No notification channel has this id.
pub const LIMIT_MONITOR: ControlRevision = ControlRevision(0);
/// Number of markers that are checked for expiry each time a notice is proposed.
const SWEPT_PER_NOTICE: usize = 4;

/// The progress of delivering one partition's audit log to one channel.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CursorV1 {
    /// Index of the first leaf that has not been processed yet.
    pub next_leaf_index: u64,
    /// Index and log time of each earlier leaf whose delivery is being retried.
    pub pending: Vec<(u64, u64)>,
    /// Number of events delivered.
    pub delivered: u64,
    /// Number of events whose delivery was abandoned.
    pub failed: u64,
    /// Number of events that were not sent because of data residency.
    pub withheld: u64,
    /// The most recent abandoned deliveries.
    pub failures: Vec<FailureV1>,
    /// Number of events known to be waiting for delivery.
    pub waiting: u64,
    /// Error message of the last attempt, or an empty string if that attempt succeeded.
    pub error: String,
    /// Set when the receiver reports that it no longer accepts messages. The value is the channel's
    /// configuration version at that time. Delivery stays disabled until the version changes.
    pub disabled_at_rev: Option<ControlRevision>,
}

/// A delivery that was abandoned.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct FailureV1 {
    /// Index of the event's leaf.
    pub leaf_index: u64,
    /// Log time of that leaf.
    pub at_ns: u64,
    /// Error message of the last attempt.
    pub error: String,
}

/// The kinds of notices. Audit leaves encode a kind as its discriminant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[repr(u8)]
pub enum NoticeKind {
    /// A pending approval will expire soon.
    ApprovalExpiring = 0,
    /// A budget is 80 % spent.
    Limit80 = 1,
    /// A budget is 95 % spent.
    Limit95 = 2,
    /// A budget is exhausted.
    LimitExhausted = 3,
    /// An alarm was raised.
    Alarm = 4,
    /// A person has viewed a decision with its sensitive values unmasked. This is the only kind of
    /// notice that has a body.
    Revealed = 5,
    /// A budget that is not exhausted has denied an action.
    LimitDenied = 6,
}

impl NoticeKind {
    /// All variants, ordered by discriminant.
    pub const ALL: [Self; 7] = [
        Self::ApprovalExpiring,
        Self::Limit80,
        Self::Limit95,
        Self::LimitExhausted,
        Self::Alarm,
        Self::Revealed,
        Self::LimitDenied,
    ];

    /// Returns the name used in JSON.
    pub fn as_str(self) -> &'static str {
        ["approval-expiring", "limit-80", "limit-95", "limit-exhausted", "alarm", "revealed", "limit-denied"]
            [self as usize]
    }
}

/// Command to record a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct NoticeV1 {
    /// Deduplication marker. All notices about the same event have the same marker.
    pub marker: KeyedId,
    /// Log time until which further notices with the same marker are suppressed. This notice itself
    /// is dropped if it is applied at or after that time.
    pub until_ns: u64,
    /// Kind of the notice.
    pub kind: NoticeKind,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Hash slot and keyed id of the agent that the notice concerns. The id is [`KeyedId::NONE`]
    /// for an alarm that involves several agents.
    pub agent: (Slot, KeyedId),
    /// Partition and leaf index of the decision that the notice concerns, or `(0, 0)` if there is
    /// none.
    pub decision: (u32, u64),
    /// For a budget notice, the number that identifies the limit. For an alarm, the index of its
    /// pattern in `Pattern::ALL`.
    pub number: u32,
    /// For a budget notice, the units spent and the cap. For an alarm, the observed and the
    /// baseline number of agents.
    pub amounts: (u64, u64),
}

/// The tenant and expiry time of a notice's deduplication marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct NoticeMarker {
    tenant: KeyedId,
    until_ns: u64,
}

impl TenantOwned<NoticeMarker> for (KeyedId,) {
    fn tenant(&self, marker: &NoticeMarker) -> KeyedId {
        marker.tenant
    }
}

/// A partition's delivery cursors and notice deduplication markers.
#[derive(Debug, Clone, Default)]
pub struct Deliveries {
    /// The cursor of each channel, by channel id. A channel's id is the revision number of the
    /// configuration change that created the channel.
    cursors: BTreeMap<ControlRevision, CursorV1>,
    markers: FairMap<(KeyedId,), NoticeMarker>,
    swept_to: Option<(KeyedId,)>,
}

/// The contents of [`Deliveries`] as flat lists, which are written to snapshots and hashed into
/// digests of the state.
#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DeliveriesV1 {
    cursors: Vec<(ControlRevision, CursorV1)>,
    markers: Vec<(KeyedId, NoticeMarker)>,
    swept_to: Option<KeyedId>,
}

impl Deliveries {
    /// Returns the cursor of a channel. A channel that was created before this partition initially
    /// has no cursor.
    pub fn cursor(&self, channel: ControlRevision) -> Option<&CursorV1> {
        self.cursors.get(&channel)
    }

    /// Returns `true` if this deduplication marker is still active, so that a notice with the same
    /// marker would be suppressed.
    pub fn has_marker(&self, marker: KeyedId, now_ns: u64) -> bool {
        self.markers.get(&(marker,)).is_some_and(|marker| marker.until_ns > now_ns)
    }

    /// Creates the cursor of a new channel at the leaf index `next_leaf_index`. Creating the first
    /// channel also starts the cursor that monitors limit usage.
    pub(crate) fn create_cursor(&mut self, channel: ControlRevision, next_leaf_index: u64) {
        if self.cursors.keys().all(|id| *id == LIMIT_MONITOR) {
            self.cursors.insert(LIMIT_MONITOR, CursorV1 { next_leaf_index, ..CursorV1::default() });
        }
        self.cursors.entry(channel).or_insert(CursorV1 { next_leaf_index, ..CursorV1::default() });
    }

    /// Stores a channel's cursor, or removes it if `cursor` is `None`.
    pub(crate) fn set_cursor(&mut self, channel: ControlRevision, cursor: Option<&CursorV1>) {
        match cursor {
            Some(cursor) => self.cursors.insert(channel, cursor.clone()),
            None => self.cursors.remove(&channel),
        };
    }

    /// Stores the deduplication marker of a notice. Returns `false` if the notice must not be
    /// recorded, because it is a duplicate or has expired.
    ///
    /// A full table evicts a marker, so a notice may be repeated but is never dropped. Markers are hashes,
    /// so evicting the next one in their order takes from each tenant in proportion to its share.
    pub(crate) fn admit_notice(&mut self, notice: &NoticeV1, now_ns: u64) -> bool {
        self.swept_to = self.markers.sweep(self.swept_to, SWEPT_PER_NOTICE, |_, marker, _| marker.until_ns <= now_ns);
        if notice.until_ns <= now_ns || self.has_marker(notice.marker, now_ns) {
            return false;
        }

        let key = (notice.marker,);
        if self.markers.len() >= Table::Notices.capacity()
            && let Some((&evicted, _)) = self.markers.get_next(&key).or(self.markers.iter().next())
        {
            self.markers.remove(&evicted);
        }
        self.markers.insert(key, NoticeMarker { tenant: notice.tenant, until_ns: notice.until_ns });
        true
    }

    /// Returns the number of deduplication markers that each tenant has.
    pub(crate) fn marker_shares(&self) -> &TenantShares {
        self.markers.tenants()
    }

    pub(crate) fn to_record(&self) -> DeliveriesV1 {
        DeliveriesV1 {
            cursors: self.cursors.iter().map(|(id, cursor)| (*id, cursor.clone())).collect(),
            markers: self.markers.iter().map(|((id,), marker)| (*id, *marker)).collect(),
            swept_to: self.swept_to.map(|(id,)| id),
        }
    }

    pub(crate) fn from_record(record: DeliveriesV1) -> Self {
        Self {
            cursors: record.cursors.into_iter().collect(),
            markers: record.markers.into_iter().map(|(id, marker)| ((id,), marker)).collect(),
            swept_to: record.swept_to.map(|id| (id,)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_suppressed_until_its_marker_expires_even_across_a_snapshot() {
        let (tenant, agent, decision, number, amounts) = Default::default();
        let marker = KeyedId([1; 16]);
        let kind = NoticeKind::Limit80;
        let notice = NoticeV1 { marker, until_ns: 10, kind, tenant, agent, decision, number, amounts };
        let mut deliveries = Deliveries::default();
        assert!(deliveries.admit_notice(&notice, 1));
        let mut deliveries = Deliveries::from_record(deliveries.to_record());
        assert!(!deliveries.admit_notice(&notice, 9) && !deliveries.admit_notice(&notice, 10));
        assert!(deliveries.admit_notice(&NoticeV1 { until_ns: 20, ..notice }, 10));
    }
}
