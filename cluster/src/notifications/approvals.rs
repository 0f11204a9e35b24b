//! Compares approval events with the current state of their approvals before they are sent to
//! people. After an outage, a channel's backlog may be hours old, and its recipients must not be
//! asked to review a request that has already ended. Webhooks receive every event unchanged.

use std::collections::BTreeSet;

use nethical_ledger::approval::{Approval, ApprovalKey};
use nethical_ledger::outcome::ApprovalState;
use nethical_protocol::api::EventType;

use crate::notifications::feed::{Found, Topic};

/// The state of an approval, as far as it matters to the recipient of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The approval can still be approved.
    Waiting,
    /// The approval expired without an answer.
    Unanswered,
    /// The approval was answered or is no longer stored.
    Ended,
}

impl Status {
    /// Returns the status of a stored approval at `now_ns`. An approval
    /// counts as expired as soon as its time has passed, even if the expiry is not recorded yet.
    pub fn of(approval: &Approval, now_ns: u64) -> Self {
        match approval.state {
            ApprovalState::Pending if approval.until_ns <= now_ns => Self::Unanswered,
            ApprovalState::Pending => Self::Waiting,
            ApprovalState::Expired if approval.word_leaf == 0 => Self::Unanswered,
            _ => Self::Ended,
        }
    }
}

/// Returns `events` without the requests for review that are out of date, and without reminders
/// that would arrive together with their requests.
///
/// `takes_expiries` is `true` if the channel subscribes to `approval.expired`. Otherwise, a request
/// that expired unanswered becomes such an event, so that its recipients still learn of it.
pub fn current(events: Vec<Found>, takes_expiries: bool, status_of: impl Fn(&ApprovalKey) -> Status) -> Vec<Found> {
    let mut seen = BTreeSet::new();
    let update = |mut found: Found| {
        let (Topic::Event(kind, _), Some(key)) = (&mut found.topic, found.approval) else { return Some(found) };
        if matches!(*kind, EventType::ApprovalOpened | EventType::ApprovalExpiring) {
            match status_of(&key) {
                Status::Waiting if seen.insert(key) => {}
                Status::Unanswered if !takes_expiries && seen.insert(key) => *kind = EventType::ApprovalExpired,
                _ => return None,
            }
        }
        found.is_unanswered = *kind == EventType::ApprovalExpired && status_of(&key) == Status::Unanswered;
        Some(found)
    };
    events.into_iter().filter_map(update).collect()
}

#[cfg(test)]
mod tests {
    use EventType::{AgentQuarantined, ApprovalDecided, ApprovalExpired, ApprovalExpiring, ApprovalOpened};

    use super::*;

    fn sent(kinds: &[EventType], takes_expiries: bool, status: Status) -> Vec<EventType> {
        let events = kinds.iter().copied().map(Found::sample).collect();
        current(events, takes_expiries, |_| status).iter().filter_map(Found::kind).collect()
    }

    #[test]
    fn a_waiting_approval_is_requested_once() {
        assert_eq!(sent(&[ApprovalOpened, ApprovalExpiring], true, Status::Waiting), [ApprovalOpened]);
        assert_eq!(sent(&[ApprovalExpiring], true, Status::Waiting), [ApprovalExpiring]);
    }

    #[test]
    fn an_expired_approval_is_reported_once_and_never_requested() {
        let backlog = [ApprovalOpened, ApprovalExpiring, ApprovalExpired];
        assert_eq!(sent(&backlog, true, Status::Unanswered), [ApprovalExpired]);
        assert_eq!(sent(&backlog[..2], false, Status::Unanswered), [ApprovalExpired]);
    }

    #[test]
    fn only_the_request_of_an_answered_approval_is_skipped() {
        let backlog = [ApprovalOpened, AgentQuarantined, ApprovalDecided];
        assert_eq!(sent(&backlog, false, Status::Ended), [AgentQuarantined, ApprovalDecided]);
    }
}
