//! The lifecycle of one replica on one node, as a state machine without I/O.
//!
//! [`State::next`] receives the [`Outcome`] of the last [`Effect`], and returns the next state and
//! its effect. The replica's actor in `start::actor` performs the effects. The state is not
//! persistent: after a crash, it is derived again from the disk and from the peers.
//!
//! ```text
//!                ┌─ corrupt ─▶ Repairing ── repaired ─▶ (Inspecting)
//!                │                 │ abandoned
//! Inspecting ────┴─▶ Surveying ◀───┘
//!     ▲                  ├─ intact ───────────────────────────────────────────▶ Starting
//!  Syncing               ├─ unknown ─▶ Discovering ─ new ─▶ Resetting ─▶ Registering ─▶ │
//!     ▲                  │                 ▼ exists             ▲                       ▼
//!  Stopping              └─ lost ──────▶ Replacing ─▶ Retiring ─┘    AwaitingBootstrap or Joining
//!     ▲                                                                                 ▼
//!     └──── any failure                 not assigned any more ─▶ Removing            Running
//! ```
//!
//! The diagram omits the `Confirming` phases, in which the replica checks a conclusion with the
//! control group before it acts on it.
//!
//! An *incarnation* is one lifetime of a replica, and has its own replica id. The model checker in
//! `model_tests` verifies three invariants:
//!
//! - An incarnation that has lost its log never runs again.
//! - A group that has served requests is never bootstrapped again.
//! - Local data is deleted only after a quorum of other replicas has been confirmed.

use std::fmt;
use std::time::Duration;

use nethical_protocol::ids::NodeId;

mod blocked;
mod input;
#[cfg(test)]
mod model_tests;

pub use blocked::Blocked;
pub use input::{Assignment, Core, Local, Origin, Outcome, Survey, View};

/// The state of a replica's lifecycle. Its `Display` completes the sentence "partition 2 ...".
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The step that is in progress.
    pub phase: Phase,
    /// Why the previous attempt made no progress, if it did not.
    pub blocked: Option<Blocked>,
    /// Whether the log has been compared with the peers' acknowledgements since the process
    /// started. Only a crash can lose the end of the log, so one comparison is enough.
    is_verified: bool,
}

/// A step of the lifecycle. `floor` is the highest incarnation number that other nodes may know.
/// `is_restoring` is `true` if the group's initial state has been fetched from a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    /// No step has been taken yet.
    #[default]
    New,
    /// The replica should not run on this node.
    Absent,
    /// Stops the Raft core after a failure, because two cores must never write to the same log.
    Stopping,
    /// Makes the files durable. A new core assumes that they are, but a sync may have failed.
    Syncing,
    /// Reads the identity, the log and the snapshot.
    Inspecting,
    /// Copies the log to a salvage file, because the snapshot must be repaired.
    Salvaging,
    /// Fetches the damaged records from the peers.
    Repairing,
    /// Checks whether the group has a quorum without this replica, so that a repair that keeps
    /// failing can be abandoned.
    ReviewingRepair,
    /// Removes the salvage file after a repair.
    FinishingRepair,
    /// Asks all peers what they know about this replica.
    Surveying(Local),
    /// Waits until it is clear whether a group without a local replica is new.
    Discovering,
    /// Asks the control group whether a partition that `peers` do not have is new.
    ConfirmingNew { peers: Vec<NodeId> },
    /// Waits for a leader with a quorum. Only such a leader knows all ids that this node has used,
    /// and its quorum proves that the local data is not needed.
    Replacing { local: Local, floor: u16 },
    /// Asks the control group whether this node's topology is the latest. Peers forget the ids of a
    /// node that they have removed, so an id above `floor` is unused only if the latest topology
    /// assigns the group to this node.
    ConfirmingAssignment { floor: u16 },
    /// Records the end of the incarnation, before its log is deleted.
    Retiring { floor: u16 },
    /// Replaces the log with the next incarnation's initial vote. Because this comes before the
    /// incarnation is saved, a saved incarnation without a vote has always lost its log.
    Resetting { floor: u16 },
    /// Saves the next incarnation.
    Registering { floor: u16 },
    /// Waits until it is clear whether a restored group's state comes from a peer or the backup.
    Locating,
    /// Fetches the initial state from the backup.
    Fetching,
    /// Starts the Raft core and the replica's tasks.
    Starting { is_restoring: bool },
    /// Waits until all initial members are ready, or one of them has bootstrapped the group.
    AwaitingBootstrap { is_restoring: bool },
    /// Asks the control group once more, now that all `peers` are ready and empty.
    ConfirmingBootstrap { peers: Vec<NodeId>, is_restoring: bool },
    /// Writes the initial membership.
    Bootstrapping { is_restoring: bool },
    /// Asks the leader to add the replica, until it is a voter.
    Joining { is_ready: bool },
    /// The replica takes part in its group.
    Running,
    /// Deletes a replica that is no longer assigned to this node.
    Removing(Removal),
    /// The replica's data has been deleted.
    Removed,
}

/// The steps that delete a replica, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Removal {
    Stop,
    /// If the group moves back, the replica then gets a new id, even after a crash in `Delete`.
    MarkLost,
    Delete,
    Report,
}

/// An operation that the replica's actor performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Does nothing until the topology changes or the Raft core stops.
    Wait,
    /// Stops the Raft core and the replica's tasks.
    Stop,
    /// Syncs the write-ahead log and the directories.
    Sync,
    /// Results in [`Outcome::Inspected`].
    Inspect,
    /// Writes the salvage file.
    Salvage,
    /// Makes one repair attempt. Results in [`Outcome::Unrepaired`] if it fails.
    Repair,
    /// Removes the salvage file.
    RemoveSalvage,
    /// Results in [`Outcome::Surveyed`]. A patient survey retries silent peers for two seconds.
    Survey { is_patient: bool },
    /// Results in [`Outcome::Recorded`].
    ReadRecord,
    /// Results in [`Outcome::Epoch`].
    ReadEpoch,
    /// Records in the identity file that the incarnation has ended.
    MarkLost,
    /// Deletes the log and the snapshot, and writes the initial vote of the next incarnation.
    ResetLog { floor: u16 },
    /// Saves an incarnation number that is higher than `floor` and than the saved one.
    SaveIncarnation { floor: u16 },
    /// Downloads the initial state of a restored group.
    FetchBackup,
    /// Results in [`Outcome::Started`].
    Start,
    /// Initializes the Raft group, from the downloaded state if `is_restoring` is set.
    Bootstrap { is_restoring: bool },
    /// Results in [`Outcome::Requested`].
    Join,
    /// Deletes all data and keys of the group.
    Delete,
    /// Reports the deletion to the control group.
    Report,
}

/// The result of [`State::next`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    pub state: State,
    /// Time to wait before the effect.
    pub delay: Duration,
    pub effect: Effect,
}

impl Phase {
    /// Returns the effect that is performed on entering this phase.
    fn effect(&self) -> Effect {
        match *self {
            Self::New | Self::Absent | Self::Running | Self::Removed => Effect::Wait,
            Self::Stopping | Self::Removing(Removal::Stop) => Effect::Stop,
            Self::Syncing => Effect::Sync,
            Self::Inspecting => Effect::Inspect,
            Self::Salvaging => Effect::Salvage,
            Self::Repairing => Effect::Repair,
            Self::FinishingRepair => Effect::RemoveSalvage,
            Self::Surveying(_) => Effect::Survey { is_patient: true },
            Self::ReviewingRepair
            | Self::Discovering
            | Self::Replacing { .. }
            | Self::Locating
            | Self::AwaitingBootstrap { .. } => Effect::Survey { is_patient: false },
            Self::ConfirmingNew { .. } | Self::ConfirmingBootstrap { .. } => Effect::ReadRecord,
            Self::ConfirmingAssignment { .. } => Effect::ReadEpoch,
            Self::Retiring { .. } | Self::Removing(Removal::MarkLost) => Effect::MarkLost,
            Self::Resetting { floor } => Effect::ResetLog { floor },
            Self::Registering { floor } => Effect::SaveIncarnation { floor },
            Self::Fetching => Effect::FetchBackup,
            Self::Starting { .. } => Effect::Start,
            Self::Bootstrapping { is_restoring } => Effect::Bootstrap { is_restoring },
            Self::Joining { .. } => Effect::Join,
            Self::Removing(Removal::Delete) => Effect::Delete,
            Self::Removing(Removal::Report) => Effect::Report,
        }
    }

    /// Returns `true` if the replica has a Raft core that is not yet known to be a voter.
    fn awaits_membership(&self) -> bool {
        matches!(
            self,
            Self::AwaitingBootstrap { .. }
                | Self::ConfirmingBootstrap { .. }
                | Self::Bootstrapping { .. }
                | Self::Joining { .. }
        )
    }
}

impl State {
    /// Returns `true` if the replica should be running, but is not yet a full member of its group.
    pub fn is_starting(&self) -> bool {
        !matches!(self.phase, Phase::Absent | Phase::Running | Phase::Removing(_) | Phase::Removed)
    }

    /// Returns `true` if the peers need not wait for this replica before they bootstrap the group.
    /// A lost replica waits for a leader, so it must not prevent the first election.
    pub fn is_bootstrap_ready(&self) -> bool {
        self.phase.awaits_membership()
            || matches!(self.phase, Phase::Running | Phase::Replacing { local: Local::Lost, .. })
    }

    /// The transition function. `outcome` is the result of this state's effect, and `view` must be
    /// taken after that effect.
    pub fn next(&self, outcome: Outcome, view: &View) -> Transition {
        use Assignment::{Dropped, Leaving, Released, Stray, Wanted};

        match (&self.phase, outcome) {
            (Phase::Removing(step), outcome) => self.remove(*step, outcome, view),
            (Phase::Removed, _) => match view.assignment {
                Wanted => self.enter(Phase::Inspecting),
                Released => self.enter(Phase::Removing(Removal::Report)),
                _ => self.enter(Phase::Removed),
            },
            (Phase::New | Phase::Absent, _) => match view.assignment {
                Wanted | Leaving => self.enter(Phase::Inspecting),
                Released | Dropped => self.enter(Phase::Removing(Removal::Stop)),
                _ => self.enter(Phase::Absent),
            },
            _ if matches!(view.assignment, Released | Dropped | Stray) => self.enter(Phase::Removing(Removal::Stop)),

            (Phase::Stopping, Outcome::Failed(why)) => self.block(Phase::Stopping, Blocked::Failed(why)),
            (_, Outcome::Failed(why)) => self.fail(why),
            (Phase::Stopping, _) => self.retry(Phase::Syncing),
            (Phase::Syncing, _) => self.carry_on(Phase::Inspecting),
            (Phase::Inspecting, Outcome::Inspected { local, has_data }) => self.classify(local, has_data, view),

            (Phase::Salvaging, _) => self.enter(Phase::Repairing),
            (Phase::Repairing, Outcome::Unrepaired { why, is_late }) => {
                let phase = if is_late { Phase::ReviewingRepair } else { Phase::Repairing };
                self.block(phase, Blocked::Unrepaired(why))
            }
            (Phase::Repairing, _) => self.enter(Phase::FinishingRepair),
            (Phase::ReviewingRepair, Outcome::Surveyed(survey)) if survey.is_confirmed => {
                self.enter(Phase::Surveying(Local::Lost))
            }
            (Phase::ReviewingRepair, _) => self.carry_on(Phase::Repairing),
            (Phase::FinishingRepair, _) => self.enter(Phase::Inspecting),

            (Phase::Surveying(local), Outcome::Surveyed(survey)) => match *local {
                Local::Intact { last_index, is_empty } if survey.acknowledged <= last_index => {
                    self.start(is_empty, view)
                }
                Local::Intact { .. } => self.replace(Local::Lost, 0, &survey, view),
                Local::Unknown => self.discover(&survey, view),
                local => self.replace(local, 0, &survey, view),
            },
            (Phase::Discovering, Outcome::Surveyed(survey)) => self.discover(&survey, view),
            (Phase::ConfirmingNew { peers }, Outcome::Recorded(recorded)) => match recorded {
                Some(true) => self.enter(Phase::Replacing { local: Local::Unknown, floor: 0 }),
                Some(false) if *peers == view.peers => self.enter(Phase::Resetting { floor: view.incarnations_before }),
                Some(false) => self.enter(Phase::Discovering),
                None => self.block(Phase::Discovering, Blocked::NoControlLeader),
            },
            (Phase::Replacing { local, floor }, Outcome::Surveyed(survey)) => {
                self.replace(*local, *floor, &survey, view)
            }
            (&Phase::ConfirmingAssignment { floor }, Outcome::Epoch(epoch)) => {
                if epoch.is_none_or(|epoch| view.epoch < epoch) {
                    self.block(Phase::Replacing { local: Local::Unknown, floor }, Blocked::TopologyOutdated)
                } else if view.assignment == Wanted {
                    self.enter(Phase::Resetting { floor: floor.max(view.incarnations_before) })
                } else {
                    self.enter(Phase::Absent)
                }
            }
            (Phase::Retiring { floor }, _) => self.enter(Phase::Resetting { floor: *floor }),
            (Phase::Resetting { floor }, _) => self.enter(Phase::Registering { floor: *floor }),
            (Phase::Registering { .. }, _) => self.start(true, view),

            (Phase::Locating, Outcome::Surveyed(survey)) if survey.is_bootstrapped => {
                self.enter(Phase::Starting { is_restoring: false })
            }
            (Phase::Locating, Outcome::Surveyed(survey)) if survey.silent.is_empty() => self.enter(Phase::Fetching),
            (Phase::Locating, Outcome::Surveyed(survey)) => self.block(Phase::Locating, obstacle(false, &survey, view)),
            (Phase::Fetching, _) => self.enter(Phase::Starting { is_restoring: true }),

            (Phase::Running, _) if view.core == Core::Stopped => self.enter(Phase::Stopping),
            (Phase::Running, _) => self.enter(Phase::Running),
            (phase, outcome) if phase.awaits_membership() || matches!(phase, Phase::Starting { .. }) => {
                self.become_member(outcome, view)
            }
            (phase, outcome) => self.fail(format!("unexpected {outcome:?} while {phase:?}")),
        }
    }

    /// Chooses between running, repairing and replacing the replica.
    fn classify(&self, local: Local, has_data: bool, view: &View) -> Transition {
        match local {
            // A node that has deleted the data of a departing group is no longer one of its voters.
            _ if view.assignment != Assignment::Wanted && !has_data => self.enter(Phase::Absent),
            Local::Diverged => self.block(Phase::Inspecting, Blocked::Diverged),
            Local::Salvaged => self.enter(Phase::Repairing),
            // An operator may put the snapshot back, and a salvage file would take precedence.
            Local::SnapshotMissing if view.peers.is_empty() => self.block(Phase::Syncing, Blocked::SnapshotMissing),
            Local::SnapshotMissing | Local::SnapshotCorrupt => self.enter(Phase::Salvaging),
            Local::Intact { is_empty, .. } if self.is_verified => self.start(is_empty, view),
            _ => self.enter(Phase::Surveying(local)),
        }
    }

    /// Determines whether a group of which this node has no record is new.
    fn discover(&self, survey: &Survey, view: &View) -> Transition {
        if survey.is_bootstrapped {
            self.replace(Local::Unknown, 0, survey, view)
        } else if !view.is_covered_by(survey) {
            self.block(Phase::Discovering, obstacle(false, survey, view))
        } else if view.needs_record() {
            self.carry_on(Phase::ConfirmingNew { peers: view.peers.clone() })
        } else {
            self.enter(Phase::Resetting { floor: view.incarnations_before })
        }
    }

    /// Begins a new incarnation in an existing group, as soon as that is safe.
    fn replace(&self, local: Local, floor: u16, survey: &Survey, view: &View) -> Transition {
        let floor = floor.max(survey.incarnation).max(view.incarnations_before);
        let waiting = Phase::Replacing { local, floor };
        match local {
            Local::LogMissing if !survey.is_confirmed => self.block(waiting, Blocked::LogMissing),
            _ if !survey.is_confirmed => self.block(waiting, obstacle(true, survey, view)),
            Local::Unknown if !view.is_current => self.block(waiting, Blocked::TopologyOutdated),
            Local::Unknown => self.carry_on(Phase::ConfirmingAssignment { floor }),
            _ => self.enter(Phase::Retiring { floor }),
        }
    }

    /// Starts a replica whose log is complete.
    fn start(&self, is_empty: bool, view: &View) -> Transition {
        let verified = Self { is_verified: true, ..self.clone() };
        if view.assignment == Assignment::Unlisted {
            verified.enter(Phase::Absent)
        } else if is_empty && view.is_restored {
            verified.enter(Phase::Locating)
        } else {
            verified.enter(Phase::Starting { is_restoring: false })
        }
    }

    /// Bootstraps or joins the group, once the Raft core has started.
    fn become_member(&self, outcome: Outcome, view: &View) -> Transition {
        // Only the replica's own membership counts. A peer's response could be outdated, because
        // the group may have removed the replica since.
        match view.core {
            Core::Stopped => return self.fail("the Raft core has stopped".to_owned()),
            Core::Voter => return self.enter(Phase::Running),
            Core::Learner => {}
        }

        let joining = Phase::Joining { is_ready: false };
        match (&self.phase, outcome) {
            _ if view.assignment != Assignment::Wanted => self.enter(Phase::Running),
            (&Phase::Starting { is_restoring }, Outcome::Started { is_initial_member: true }) => {
                self.enter(Phase::AwaitingBootstrap { is_restoring })
            }
            (&Phase::AwaitingBootstrap { is_restoring }, Outcome::Surveyed(survey)) => {
                self.bootstrap_or_join(is_restoring, &survey, view)
            }
            (Phase::ConfirmingBootstrap { peers, is_restoring }, Outcome::Recorded(recorded)) => {
                let is_restoring = *is_restoring;
                match recorded {
                    Some(true) if view.is_only_copy => {
                        self.block(Phase::AwaitingBootstrap { is_restoring }, Blocked::OnlyCopyLost)
                    }
                    Some(true) => self.enter(joining),
                    Some(false) if *peers == view.peers => self.enter(Phase::Bootstrapping { is_restoring }),
                    Some(false) => self.enter(Phase::AwaitingBootstrap { is_restoring }),
                    None => self.block(Phase::AwaitingBootstrap { is_restoring }, Blocked::NoControlLeader),
                }
            }
            (Phase::Bootstrapping { .. }, _) => self.enter(Phase::Running),
            (_, Outcome::Requested { is_ready }) => self.enter(Phase::Joining { is_ready }),
            _ => self.enter(joining),
        }
    }

    /// Determines whether an initial member bootstraps its group or joins it.
    fn bootstrap_or_join(&self, is_restoring: bool, survey: &Survey, view: &View) -> Transition {
        let are_all_ready = view.is_covered_by(survey) && survey.ready == view.peers.len();
        if survey.is_bootstrapped && !is_restoring {
            self.enter(Phase::Joining { is_ready: false })
        } else if survey.is_bootstrapped {
            // Every initial member of a restored group installs the same state.
            self.enter(Phase::Bootstrapping { is_restoring })
        } else if !are_all_ready || !view.may_bootstrap() {
            self.block(Phase::AwaitingBootstrap { is_restoring }, obstacle(false, survey, view))
        } else if view.is_restored && !is_restoring {
            self.fail("no peer has the restored state any more".to_owned())
        } else if view.needs_record() {
            // The control group is asked after the peers. In the other order, the peers could run
            // the group and lose their data between the two queries.
            self.carry_on(Phase::ConfirmingBootstrap { peers: view.peers.clone(), is_restoring })
        } else {
            self.enter(Phase::Bootstrapping { is_restoring })
        }
    }

    /// Takes the next step of a removal. A deletion that has begun is completed even if the group
    /// moves back to this node.
    fn remove(&self, step: Removal, outcome: Outcome, view: &View) -> Transition {
        let must_report = view.assignment == Assignment::Released;
        match (step, outcome) {
            (Removal::Report, _) if !must_report => self.removed(view),
            (_, Outcome::Failed(why)) => self.block(Phase::Removing(step), Blocked::Failed(why)),
            (Removal::Stop, _) => self.enter(Phase::Removing(Removal::MarkLost)),
            (Removal::MarkLost, _) => self.enter(Phase::Removing(Removal::Delete)),
            (Removal::Delete, _) if must_report => self.enter(Phase::Removing(Removal::Report)),
            (Removal::Delete | Removal::Report, _) => self.removed(view),
        }
    }

    fn removed(&self, view: &View) -> Transition {
        self.enter(if view.assignment == Assignment::Wanted { Phase::Inspecting } else { Phase::Removed })
    }

    /// Stops the replica at once. It starts again from its disk after a delay.
    fn fail(&self, why: String) -> Transition {
        self.with(Phase::Stopping, Some(Blocked::Failed(why)), Duration::ZERO)
    }

    /// Enters a phase after progress.
    fn enter(&self, phase: Phase) -> Transition {
        self.with(phase, None, Duration::ZERO)
    }

    /// Enters a phase that is part of the same attempt, so the replica may still be blocked.
    fn carry_on(&self, phase: Phase) -> Transition {
        self.with(phase, self.blocked.clone(), Duration::ZERO)
    }

    /// Like [`Self::carry_on`], but waits first if the replica is blocked.
    fn retry(&self, phase: Phase) -> Transition {
        self.with(phase, self.blocked.clone(), self.blocked.as_ref().map_or(Duration::ZERO, Blocked::retry_after))
    }

    /// Enters a phase after a delay, because an attempt made no progress.
    fn block(&self, phase: Phase, reason: Blocked) -> Transition {
        let delay = reason.retry_after();
        self.with(phase, Some(reason), delay)
    }

    fn with(&self, phase: Phase, blocked: Option<Blocked>, delay: Duration) -> Transition {
        let effect = phase.effect();
        Transition { state: Self { phase, blocked, is_verified: self.is_verified }, delay, effect }
    }
}

/// Explains why a survey allowed no progress. `exists` is `true` if the group is known to have run.
fn obstacle(exists: bool, survey: &Survey, view: &View) -> Blocked {
    if !survey.silent.is_empty() {
        Blocked::PeersUnreachable(survey.silent.clone())
    } else if exists && !view.peers.is_empty() {
        Blocked::NoLeader
    } else if !exists && view.may_bootstrap() {
        Blocked::PeersNotReady
    } else if !view.is_current {
        Blocked::TopologyOutdated
    } else if view.is_only_copy {
        Blocked::OnlyCopyLost
    } else {
        Blocked::NoLeader
    }
}

impl fmt::Display for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(reason) = &self.blocked {
            return write!(formatter, "{reason}");
        }
        formatter.write_str(match self.phase {
            Phase::Absent | Phase::Removed => "has no replica on this node",
            Phase::Stopping | Phase::Syncing => "is restarting",
            Phase::Salvaging | Phase::Repairing | Phase::ReviewingRepair | Phase::FinishingRepair => {
                "is being repaired"
            }
            Phase::Fetching => "is loading its state from the backup",
            Phase::Joining { is_ready: false } => "is fetching its data from other nodes",
            Phase::Joining { is_ready: true } => "is waiting for promotion to a voting replica",
            Phase::Running => "is running",
            Phase::Removing(_) => "is being deleted from this node",
            _ => "is starting",
        })
    }
}
