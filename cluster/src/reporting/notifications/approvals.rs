//! Compares approval events with the current state of their approvals before they are sent to
//! people. After an outage, a channel's backlog may be hours old, and its recipients must not be
//! asked to review a request that has already ended. Webhooks receive every event unchanged.

use std::collections::BTreeSet;

use nethical_ledger::approval::{Approval, ApprovalKey};
use nethical_protocol::api::EventType;
use nethical_protocol::decision::ApprovalState;

use crate::reporting::notifications::feed::{FeedItem, Topic};

/// The state of an approval, as far as it matters to the recipient of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApprovalStatus {
    /// The approval can still be approved.
    Pending,
    /// The approval expired without an answer.
    Unanswered,
    /// The approval was answered or is no longer stored.
    Resolved,
}

impl ApprovalStatus {
    /// Returns the status of a stored approval at `now_ns`. An approval
    /// counts as expired as soon as its time has passed, even if the expiry is not recorded yet.
    pub fn of(approval: &Approval, now_ns: u64) -> Self {
        match approval.state {
            ApprovalState::Pending if approval.until_ns <= now_ns => Self::Unanswered,
            ApprovalState::Pending => Self::Pending,
            ApprovalState::Expired if !approval.is_complete() => Self::Unanswered,
            _ => Self::Resolved,
        }
    }
}

/// Returns `events` without the requests for review that are out of date, and without reminders
/// that would arrive together with their requests.
///
/// `subscribes_to_expiries` is `true` if the channel subscribes to `approval.expired`. Otherwise, a
/// request that expired unanswered becomes such an event, so that its recipients still learn of it.
pub fn drop_outdated(
    events: Vec<FeedItem>,
    subscribes_to_expiries: bool,
    status_of: impl Fn(&ApprovalKey) -> ApprovalStatus,
) -> Vec<FeedItem> {
    // Only the first request or reminder of each approval is kept.
    let mut seen = BTreeSet::new();
    let update = |mut item: FeedItem| {
        let (Topic::Event(kind, _), Some(key)) = (&mut item.topic, item.approval) else { return Some(item) };
        if matches!(*kind, EventType::ApprovalOpened | EventType::ApprovalExpiring) {
            match status_of(&key) {
                ApprovalStatus::Pending if seen.insert(key) => {}
                ApprovalStatus::Unanswered if !subscribes_to_expiries && seen.insert(key) => {
                    *kind = EventType::ApprovalExpired
                }
                _ => return None,
            }
        }
        item.is_unanswered = *kind == EventType::ApprovalExpired && status_of(&key) == ApprovalStatus::Unanswered;
        Some(item)
    };
    events.into_iter().filter_map(update).collect()
}

#[cfg(test)]
mod tests {
    use EventType::{AgentQuarantined, ApprovalDecided, ApprovalExpired, ApprovalExpiring, ApprovalOpened};

    use super::*;

    fn sent(kinds: &[EventType], subscribes_to_expiries: bool, status: ApprovalStatus) -> Vec<EventType> {
        let events = kinds.iter().copied().map(FeedItem::sample).collect();
        drop_outdated(events, subscribes_to_expiries, |_| status).iter().filter_map(FeedItem::kind).collect()
    }

    #[test]
    fn a_waiting_approval_is_requested_once() {
        assert_eq!(sent(&[ApprovalOpened, ApprovalExpiring], true, ApprovalStatus::Pending), [ApprovalOpened]);
        assert_eq!(sent(&[ApprovalExpiring], true, ApprovalStatus::Pending), [ApprovalExpiring]);
    }

    #[test]
    fn an_expired_approval_is_reported_once_and_never_requested() {
        let backlog = [ApprovalOpened, ApprovalExpiring, ApprovalExpired];
        assert_eq!(sent(&backlog, true, ApprovalStatus::Unanswered), [ApprovalExpired]);
        assert_eq!(sent(&backlog[..2], false, ApprovalStatus::Unanswered), [ApprovalExpired]);
    }

    #[test]
    fn only_the_request_of_an_answered_approval_is_skipped() {
        let backlog = [ApprovalOpened, AgentQuarantined, ApprovalDecided];
        assert_eq!(sent(&backlog, false, ApprovalStatus::Resolved), [AgentQuarantined, ApprovalDecided]);
    }
}
