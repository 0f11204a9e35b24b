//! Tracks this node's contact with the control group. A contact is a response from the control
//! group that a quorum has confirmed.
//!
//! A partition leader refuses to decide actions once it has had no contact for longer than the
//! revocation bound. A hold can therefore be acknowledged even if a leader is unreachable, because
//! that leader stops deciding on its own.
//!
//! An operator can extend the bound. A node uses an extension only after the control group has
//! recorded it in the topology, so the group's leader always waits at least as long as the node
//! decides. Each contact keeps the extension that applied when its request was sent.
//!
//! Each response reports a control revision. A contact is valid for the node only after the node
//! has applied that revision. Otherwise, a node that reconnects could accept a credential that was
//! revoked while the node was disconnected.
//!
//! Contact is also tracked for each Raft group that this node leads. A contact is valid for such a
//! group only if the node's request listed the group, and the group has applied the reported
//! revision. Otherwise, a new or reconnecting leader could decide actions with outdated
//! configuration after a change had been acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::limits::REVOCATION_BOUND_MS;
use nethical_protocol::{probe, sometimes};

/// Maximum number of entries in `ContactHistory::pending`.
const PENDING_CONTACTS_MAX: usize = 64;
/// How long a node keeps accepting callers after it has lost contact with the control group. If a
/// node is unreachable, a credential revocation is acknowledged only after this time has passed.
/// The value keeps a revocation under 10 s, even including a leader election.
const ADMISSION_BOUND_MAX: Duration = Duration::from_millis(6_500);

/// The last contact with the control group, tracked for this node and for each Raft group that it
/// leads.
#[derive(Default)]
pub struct ControlContact {
    /// Time of the last contact.
    last_contact: Mutex<Option<Duration>>,
    node: Mutex<ContactHistory>,
    groups: Mutex<BTreeMap<GroupId, ContactHistory>>,
    /// Notified when this node becomes the leader of a Raft group, so that the node contacts the
    /// control group immediately.
    pub contact_requested: Notify,
}

/// The control group's recent responses, tracked for this node or for one Raft group.
#[derive(Default)]
struct ContactHistory {
    /// The responses that report a revision that has not been applied yet. Each entry contains the
    /// send time of the request and the reported revision. Entries are ordered by time, and
    /// revisions never decrease.
    pending: VecDeque<(Duration, ControlRevision)>,
    /// Time of the last valid contact, measured when its request was sent, plus the extension of the
    /// bound. A contact is valid once the node or group has applied the revision in the response.
    last_valid_contact: Option<Duration>,
}

impl ContactHistory {
    /// Records a contact that becomes valid once `revision` has been applied.
    fn add(&mut self, sent_at: Duration, revision: ControlRevision) {
        let newest = self.pending.back().map_or(revision, |(_, newest)| *newest);
        // If two responses report the same revision, keep the later response, which proves more
        // recent contact.
        let supersedes_newest = newest >= revision && !self.pending.is_empty();
        if supersedes_newest || self.pending.len() >= PENDING_CONTACTS_MAX {
            self.pending.pop_back();
        }
        self.pending.push_back((sent_at, revision.max(newest)));
    }

    /// Marks the pending contacts up to revision `applied` as valid.
    fn catch_up(&mut self, applied: ControlRevision) {
        while let Some((sent_at, _)) = self.pending.front().copied().filter(|(_, revision)| *revision <= applied) {
            self.last_valid_contact = self.last_valid_contact.max(Some(sent_at));
            self.pending.pop_front();
        }
    }
}

impl ControlContact {
    /// Records a quorum-confirmed response from the control group. `sent_at` is the monotonic time at
    /// which the request was sent, and `revision` is the control revision that the response
    /// reported. `groups` are the Raft groups that this node claimed to lead in the request. The
    /// contact is valid for `extension` longer than the default bounds.
    pub fn record_contact(
        &self,
        sent_at: Duration,
        extension: Duration,
        revision: ControlRevision,
        groups: impl Iterator<Item = GroupId>,
    ) {
        let mut last = self.last_contact.lock();
        *last = (*last).max(Some(sent_at));
        drop(last);
        self.node.lock().add(sent_at + extension, revision);
        let mut histories = self.groups.lock();
        groups.for_each(|group| histories.entry(group).or_default().add(sent_at + extension, revision));
    }

    /// Returns the time since this node last reached the control group, or `None` if it never has.
    pub fn time_since_contact(&self, now: Duration) -> Option<Duration> {
        self.last_contact.lock().map(|sent_at| now.saturating_sub(sent_at))
    }

    /// Fails if this node's last valid contact with the control group is older than
    /// [`revocation_bound`], or if there was none. `applied` is the control revision that the node
    /// has applied.
    pub fn check(&self, applied: ControlRevision, now: Duration) -> Result<(), Problem> {
        check_contact_age(revocation_bound(), self.last_valid_contact(applied), now)
    }

    /// Like [`ControlContact::check`], but uses the shorter [`admission_bound`].
    pub fn check_admission(&self, applied: ControlRevision, now: Duration) -> Result<(), Problem> {
        let result = check_contact_age(admission_bound(), self.last_valid_contact(applied), now);
        sometimes!(
            result.is_err() && !self.node.lock().pending.is_empty(),
            "a node refused a caller while it caught up"
        );
        result
    }

    fn last_valid_contact(&self, applied: ControlRevision) -> Option<Duration> {
        let mut node = self.node.lock();
        node.catch_up(applied);
        node.last_valid_contact
    }

    /// Like [`ControlContact::check`], but checks the last contact that is valid for a Raft group
    /// that this node leads. `applied` is the control revision that the group has applied.
    pub fn check_group(&self, group: GroupId, applied: ControlRevision, now: Duration) -> Result<(), Problem> {
        let mut histories = self.groups.lock();
        let history = histories.entry(group).or_default();
        history.catch_up(applied);
        // A new leader is about to have its first contact, unless the whole node has lost contact.
        if history.last_valid_contact.is_none()
            && self.time_since_contact(now).is_some_and(|elapsed| elapsed >= revocation_bound())
        {
            return Err(lost_contact_error());
        }

        let result = check_contact_age(revocation_bound(), history.last_valid_contact, now);
        sometimes!(
            result.is_err() && !history.pending.is_empty(),
            "a leader had to apply control changes before deciding"
        );
        sometimes!(
            result.is_ok() && self.time_since_contact(now).is_some_and(|elapsed| elapsed >= revocation_bound()),
            "a leader decided beyond the default revocation bound"
        );
        result
    }
}

/// Returns how long a leader may keep deciding actions after its last valid contact with the
/// control group, without any extension.
pub fn revocation_bound() -> Duration {
    Duration::from_millis(probe::knob("control.revocation-ms", REVOCATION_BOUND_MS))
}

/// Returns how long a node may keep accepting callers after its last valid contact with the control
/// group, without any extension.
pub fn admission_bound() -> Duration {
    revocation_bound().min(ADMISSION_BOUND_MAX)
}

/// Fails with `not-ready` if there has been no `contact`, and with `control-group-unreachable` unless it
/// was less than `bound` before `now`.
fn check_contact_age(bound: Duration, contact: Option<Duration>, now: Duration) -> Result<(), Problem> {
    let Some(sent_at) = contact else {
        let detail = "this node has not yet synchronized with the control group, which stores the cluster's \
            configuration; if this lasts, run `nethical status`";
        return Err(Problem::new(Code::NotReady, detail).retry_after_ms(200));
    };
    if now.saturating_sub(sent_at) >= bound {
        sometimes!(true, "a node had not reached the control group for too long");
        return Err(lost_contact_error());
    }
    Ok(())
}

fn lost_contact_error() -> Problem {
    let detail = "this node has lost contact with the control group, so its policies and holds may be out of date; run \
        `nethical status`";
    Problem::new(Code::ControlGroupUnreachable, detail).retry_after_ms(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(4);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_contact_is_valid_only_for_the_groups_listed_in_the_request() {
        let contact = ControlContact::default();
        assert_eq!(contact.time_since_contact(at(1)), None);
        contact.record_contact(at(1), Duration::ZERO, ControlRevision(5), std::iter::empty());
        assert_eq!(contact.time_since_contact(at(4)), Some(at(3)));
        assert!(contact.check(ControlRevision(4), at(2)).is_err(), "a change is still on its way");
        assert!(contact.check(ControlRevision(5), at(2)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(5), at(2)).is_err());
        contact.record_contact(at(3), Duration::ZERO, ControlRevision(5), std::iter::once(GROUP));
        assert!(contact.check_group(GROUP, ControlRevision(5), at(4)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(5), at(13)).is_err(), "the bound is over");
    }

    #[test]
    fn every_check_fails_with_not_ready_at_each_step_of_a_start() {
        let contact = ControlContact::default();
        let codes = |applied: u64, now: Duration| {
            let applied = ControlRevision(applied);
            let results = [
                contact.check(applied, now),
                contact.check_admission(applied, now),
                contact.check_group(GROUP, applied, now),
            ];
            results.map(|result| result.err().map(|problem| problem.code))
        };
        assert_eq!(codes(0, at(1)), [Some(Code::NotReady); 3], "before the first response");
        contact.record_contact(at(1), Duration::ZERO, ControlRevision(5), std::iter::empty());
        assert_eq!(codes(3, at(2)), [Some(Code::NotReady); 3], "while the node applies the response");
        assert_eq!(codes(5, at(2)), [None, None, Some(Code::NotReady)], "after an election");
        assert_eq!(codes(5, at(20)), [Some(Code::ControlGroupUnreachable); 3], "in a later outage");
    }

    #[test]
    fn a_disconnected_node_stops_accepting_callers_before_it_stops_deciding() {
        let contact = ControlContact::default();
        let known = ControlRevision(5);
        contact.record_contact(at(1), Duration::ZERO, known, std::iter::empty());
        assert!(contact.check_admission(known, at(7)).is_ok());
        assert!(contact.check_admission(known, at(8)).is_err() && contact.check(known, at(8)).is_ok());
    }

    #[test]
    fn an_extension_applies_only_to_the_contacts_that_were_made_with_it() {
        let contact = ControlContact::default();
        contact.record_contact(at(1), Duration::ZERO, ControlRevision(5), std::iter::once(GROUP));
        contact.record_contact(at(20), at(100), ControlRevision(6), std::iter::once(GROUP));
        assert!(contact.check_group(GROUP, ControlRevision(5), at(21)).is_err(), "revision 6 may be a hold");
        assert!(contact.check_group(GROUP, ControlRevision(6), at(129)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(6), at(130)).is_err());
        assert!(contact.check_admission(ControlRevision(6), at(126)).is_ok());
    }

    #[test]
    fn a_lagging_group_relies_on_the_last_response_whose_revision_it_has_applied() {
        let contact = ControlContact::default();
        contact.record_contact(at(1), Duration::ZERO, ControlRevision(5), std::iter::once(GROUP));
        for (sent_at, revision) in [(2, 6), (3, 6), (4, 7)] {
            contact.record_contact(at(sent_at), Duration::ZERO, ControlRevision(revision), std::iter::once(GROUP));
        }
        assert!(contact.check_group(GROUP, ControlRevision(5), at(10)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(5), at(11)).is_err());
        assert!(contact.check_group(GROUP, ControlRevision(6), at(12)).is_ok(), "asked at 3 s");
        assert!(contact.check_group(GROUP, ControlRevision(6), at(13)).is_err());
        assert!(contact.check_group(GROUP, ControlRevision(7), at(13)).is_ok(), "asked at 4 s");
    }
}
