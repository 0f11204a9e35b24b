//! Kills a node in the middle of a partition move, and restarts it later.
#![allow(clippy::disallowed_methods, reason = "real faults need real time")]

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{faults, leader};
use crate::fleet::{COMMAND_WAIT, Fleet};
use crate::observe::{self, Symptom};
use crate::plan::{Part, Stage};

/// Maximum random delay between observing the first partition move and killing the node. One move
/// takes about this long, so the kill can hit any stage of a move. The delay is also short enough
/// that a small cluster has not finished rebalancing yet.
const LATEST: Duration = Duration::from_secs(3);
/// Id of the control group, the Raft group that stores the cluster's configuration.
const CONTROL: u64 = 1;

/// A state machine that kills one node during a partition move and then restarts it.
pub struct TimedKill {
    part: Part,
    during: Option<Stage>,
    /// The first and the most recent output of `nethical status`. Each lists the leader and the
    /// voters of every Raft group.
    statuses: Option<(Value, Value)>,
    lasts: Duration,
    state: State,
}

enum State {
    /// Waiting until this time to kill the node. The time is `None` until a move has been observed.
    Waits(Option<Instant>),
    /// The node with this id is down until the given time.
    Down(u64, Instant),
    /// The node with this id was restarted at the given time.
    Back(u64, Instant),
}

impl TimedKill {
    /// Schedules a kill of the node that has the role `part` in a move. The node stays down for
    /// `lasts`. It is killed as soon as a move reaches the stage `during`, or at a random moment if
    /// `during` is `None`.
    pub fn new(part: Part, during: Option<Stage>, lasts: Duration) -> Self {
        Self { part, during, statuses: None, lasts, state: State::Waits(during.map(|_| Instant::now())) }
    }

    /// Advances the state machine, killing or restarting the node when that is due. `found` is the
    /// current output of `node list`.
    pub async fn poll(&mut self, fleet: &mut Fleet, via_node: u64, found: &Value) -> anyhow::Result<()> {
        let begun = found["moves"].as_array().into_iter().flatten().filter(|one| one["step"] != "planned");
        let fitting = begun.filter(|one| self.during.is_none_or(|during| one["step"] == json!(during)));
        let now = Instant::now();
        let moves = fitting.collect::<Vec<_>>();
        match self.state {
            State::Waits(None) if !moves.is_empty() => self.state = State::Waits(Some(now + any_below(LATEST))),
            State::Waits(Some(at)) if now >= at && !moves.is_empty() => {
                // The target of a move is the node that was not a Raft voter before the move. The
                // latest status may already list the target as a voter, so use the first status to
                // find it.
                let status =
                    self.statuses.as_ref().map(|both| if self.part == Part::Target { &both.0 } else { &both.1 });
                let chosen = moves.iter().find_map(|one| victim(self.part, one, status?));
                let Some(id) = chosen else { return self.survey(fleet, via_node).await };
                fleet.process(id)?.signal(Signal::KILL)?;
                faults::wait_for_exit(fleet, id).await?;
                observe::fault(fleet, symptom(found, id), &[id], Duration::ZERO).await;
                self.state = State::Down(id, now + self.lasts);
            }
            State::Waits(_) => self.survey(fleet, via_node).await?,
            State::Down(id, until) if now >= until => {
                fleet.start(id)?;
                self.state = State::Back(id, now);
            }
            _ => {}
        }
        Ok(())
    }

    async fn survey(&mut self, fleet: &Fleet, via_node: u64) -> anyhow::Result<()> {
        let status = fleet.run_command(via_node, &["status"], COMMAND_WAIT).await?.value;
        let first = self.statuses.take().map_or_else(|| status.clone(), |(first, _)| first);
        self.statuses = Some((first, status));
        Ok(())
    }

    /// Returns `true` while waiting for the stage of a partition move in which the node is to be
    /// killed.
    pub fn is_aiming(&self) -> bool {
        self.during.is_some() && matches!(self.state, State::Waits(_))
    }

    /// Returns `true` while the node is down.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Down(..))
    }

    /// Returns a description of the kill and the seconds since the node was restarted. Returns
    /// `None` if the node has not been killed and restarted yet.
    pub fn outcome(&self) -> Option<(String, f64)> {
        let State::Back(id, at) = self.state else { return None };
        let recovery_s = at.elapsed().as_secs_f64();
        Some((
            format!(
                "node {id} was killed during a partition move; the moves finished {recovery_s:.1} s after its restart"
            ),
            recovery_s,
        ))
    }
}

/// Returns the node that has the role `part` in the move `one`.
fn victim(part: Part, one: &Value, status: &Value) -> Option<u64> {
    let group = one["partition"].as_u64()?;
    match part {
        Part::Source => one["from"][0].as_u64(),
        Part::Leader => leader(status, group),
        Part::Control => leader(status, CONTROL),
        Part::Target => {
            let groups = status["partitions"].as_array()?;
            let votes = groups.iter().find(|found| found["id"] == group)?["replicas"].as_array()?;
            one["to"].as_array()?.iter().find(|node| !votes.contains(node))?.as_u64()
        }
    }
}

/// Returns how the status must report that node `id` is down. `found` is the output of `node list`.
fn symptom(found: &Value, id: u64) -> Symptom {
    let mut members = found["members"].as_array().into_iter().flatten();
    let is_leaving = members.any(|member| member["node"] == id && member["state"] == "leaving");
    if is_leaving { Symptom::DownWhileLeaving } else { Symptom::Down }
}

/// Returns a random duration of up to `limit`.
fn any_below(limit: Duration) -> Duration {
    limit.mul_f64(RandomState::new().hash_one(0) as f64 / u64::MAX as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_for_each_role_in_a_move_is_found() {
        let one = json!({ "partition": 4, "from": [2], "to": [1, 5, 3] });
        let group = |id, leader, replicas: [u64; 3]| json!({ "id": id, "leader": leader, "replicas": replicas });
        let status = json!({ "partitions": [group(1, 3, [1, 2, 3]), group(4, 1, [1, 2, 3])] });
        for (part, node) in [(Part::Source, 2), (Part::Target, 5), (Part::Leader, 1), (Part::Control, 3)] {
            assert_eq!(victim(part, &one, &status), Some(node), "{part:?}");
        }
        assert_eq!(victim(Part::Target, &json!({ "partition": 4, "from": [9], "to": [1, 2, 3] }), &status), None);
    }
}
