//! Tracks when this node last reached the control group, confirmed by a quorum (ARCHITECTURE 2). A
//! leader without contact for the length of the revocation bound refuses decisions. A hold
//! can therefore be acknowledged although a leader is silent.
//!
//! Contact counts only once everything that the control group had at that time is known here.
//! Otherwise a node that returns could admit a caller whose credential was revoked meanwhile.
//!
//! Contact counts for a group only under two conditions. The request must have named the group as
//! led by this node. The group must have applied everything that the control group had at that
//! time. Otherwise a new or returning leader could decide by rules that an order acknowledged
//! meanwhile has changed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId};
use nethical_protocol::limits::REVOCATION_BOUND_MS;
use nethical_protocol::{probe, sometimes};

/// Maximum number of answers that a group may still have to catch up with.
const ANSWERS_MAX: usize = 64;
/// A revocation waits this long for a silent node. With an election before, that is under 10 s.
const ADMISSION_MAX: Duration = Duration::from_millis(6_500);

/// Last contact to the control group, for this node and for each group that it leads.
#[derive(Default)]
pub struct ControlContact {
    /// Time of the last contact.
    last: Mutex<Option<Duration>>,
    node: Mutex<Answers>,
    groups: Mutex<BTreeMap<GroupId, Answers>>,
    /// Notified when this node begins to lead a group, so that contact is made at once.
    pub wanted: Notify,
}

/// Answers of the control group for this node, or for one group.
#[derive(Default)]
struct Answers {
    /// Time of each request and the revision in its answer, in order of time. Revisions never
    /// decrease.
    ahead: VecDeque<(Duration, ControlRevision)>,
    /// Time of the latest request whose answer the node or group has caught up with.
    caught_up: Option<Duration>,
}

impl Answers {
    fn add(&mut self, sent: Duration, revision: ControlRevision) {
        let known = self.ahead.back().map_or(revision, |(_, known)| *known);
        // Of two answers with the same revision, the later one is more useful.
        if (known >= revision && !self.ahead.is_empty()) || self.ahead.len() >= ANSWERS_MAX {
            self.ahead.pop_back();
        }
        self.ahead.push_back((sent, revision.max(known)));
    }

    fn catch_up(&mut self, applied: ControlRevision) {
        while let Some((sent, _)) = self.ahead.front().copied().filter(|(_, revision)| *revision <= applied) {
            self.caught_up = self.caught_up.max(Some(sent));
            self.ahead.pop_front();
        }
    }
}

impl ControlContact {
    /// Records a confirmed answer. The request was *sent* at this monotonic time and named the
    /// groups that this node leads. `revision` is the control group's revision in the answer.
    pub fn confirmed(&self, sent: Duration, revision: ControlRevision, groups: impl Iterator<Item = GroupId>) {
        let mut last = self.last.lock();
        *last = (*last).max(Some(sent));
        drop(last);
        self.node.lock().add(sent, revision);
        let mut held = self.groups.lock();
        groups.for_each(|group| held.entry(group).or_default().add(sent, revision));
    }

    /// Time since this node last reached the control group. `None` if it never has.
    pub fn silent_for(&self, now: Duration) -> Option<Duration> {
        self.last.lock().map(|sent| now.saturating_sub(sent))
    }

    /// Fails if this node was not up to date within the revocation bound. `known` is the control
    /// revision that it knows.
    pub fn check(&self, known: ControlRevision, now: Duration) -> Result<(), Problem> {
        within(revocation_bound(), self.up_to_date_at(known), now)
    }

    /// Fails like [`ControlContact::check`], but after the shorter [`admission_bound`].
    pub fn check_admission(&self, known: ControlRevision, now: Duration) -> Result<(), Problem> {
        within(admission_bound(), self.up_to_date_at(known), now)
    }

    fn up_to_date_at(&self, known: ControlRevision) -> Option<Duration> {
        if probe::planted("contact-before-rules") {
            return *self.last.lock();
        }
        let mut node = self.node.lock();
        node.catch_up(known);
        node.caught_up
    }

    /// Fails if a group led by this node was not up to date within the revocation bound. `applied`
    /// is the control revision that the group has applied.
    pub fn check_group(&self, group: GroupId, applied: ControlRevision, now: Duration) -> Result<(), Problem> {
        if probe::planted("contact-of-the-node-counts") {
            return within(revocation_bound(), *self.last.lock(), now);
        }
        let mut held = self.groups.lock();
        let answers = held.entry(group).or_default();
        answers.catch_up(applied);
        within(revocation_bound(), answers.caught_up, now)
    }
}

/// Maximum time for which a leader may decide after its last valid contact.
pub fn revocation_bound() -> Duration {
    Duration::from_millis(probe::knob("control.revocation-ms", REVOCATION_BOUND_MS))
}

/// Maximum time for which a node may admit callers after its last valid contact.
pub fn admission_bound() -> Duration {
    revocation_bound().min(ADMISSION_MAX)
}

fn within(bound: Duration, contact: Option<Duration>, now: Duration) -> Result<(), Problem> {
    let stale = |detail: &str| Problem::new(Code::ControlGroupUnreachable, detail);
    match contact {
        Some(sent) if now.saturating_sub(sent) < bound => Ok(()),
        Some(_) => {
            sometimes!(true, "a node had not reached the control group for too long");
            Err(stale("the control group has not been reached for too long").retry_after_ms(1_000))
        }
        None => Err(stale("the control group has not been reached yet").retry_after_ms(200)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(4);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn contact_of_the_node_is_none_of_a_group_that_it_did_not_speak_for() {
        let contact = ControlContact::default();
        assert_eq!(contact.silent_for(at(1)), None);
        contact.confirmed(at(1), ControlRevision(5), std::iter::empty());
        assert_eq!(contact.silent_for(at(4)), Some(at(3)));
        assert!(contact.check(ControlRevision(4), at(2)).is_err(), "a change is still on its way");
        assert!(contact.check(ControlRevision(5), at(2)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(5), at(2)).is_err());
        contact.confirmed(at(3), ControlRevision(5), std::iter::once(GROUP));
        assert!(contact.check_group(GROUP, ControlRevision(5), at(4)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(5), at(13)).is_err(), "the bound is over");
    }

    #[test]
    fn a_node_out_of_touch_stops_admitting_callers_before_it_stops_deciding() {
        let contact = ControlContact::default();
        let known = ControlRevision(5);
        contact.confirmed(at(1), known, std::iter::empty());
        assert!(contact.check_admission(known, at(7)).is_ok());
        assert!(contact.check_admission(known, at(8)).is_err() && contact.check(known, at(8)).is_ok());
    }

    #[test]
    fn a_group_that_lags_lives_on_the_last_answer_that_it_has_caught_up_with() {
        let contact = ControlContact::default();
        contact.confirmed(at(1), ControlRevision(5), std::iter::once(GROUP));
        for (sent, revision) in [(2, 6), (3, 6), (4, 7)] {
            contact.confirmed(at(sent), ControlRevision(revision), std::iter::once(GROUP));
        }
        assert!(contact.check_group(GROUP, ControlRevision(5), at(10)).is_ok());
        assert!(contact.check_group(GROUP, ControlRevision(5), at(11)).is_err());
        assert!(contact.check_group(GROUP, ControlRevision(6), at(12)).is_ok(), "asked at 3 s");
        assert!(contact.check_group(GROUP, ControlRevision(6), at(13)).is_err());
        assert!(contact.check_group(GROUP, ControlRevision(7), at(13)).is_ok(), "asked at 4 s");
    }
}
