//! The faults and planned changes of a plan.

use serde::{Deserialize, Serialize};

use crate::link::Direction;

/// One fault or planned change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// Earliest start in the round, in seconds.
    pub at_s: u64,
    /// The fault or change.
    #[serde(rename = "do")]
    pub deed: StepKind,
    /// Node that it is done to. If absent: for `leave` and `replace` the newest node, else the one
    /// that leads most groups.
    pub node: Option<u64>,
    /// Length of a fault, in seconds. Other steps take as long as they need.
    #[serde(default = "five")]
    pub for_s: u64,
    /// Direction of a cut: `to-target` keeps others' calls from the node, `from-target` its answers
    /// to them.
    pub way: Option<Direction>,
    /// Additional delay of a slow link in each direction, in milliseconds.
    pub delay_ms: Option<u64>,
    /// Time by which a moved clock is ahead, in seconds.
    pub ahead_s: Option<u64>,
    /// Of a join, leave or replacement: the node that is killed in the middle of it. It is started
    /// again after `for_s`.
    pub kill: Option<Part>,
    /// The step of a move in which that node is killed. A random moment if absent.
    pub during: Option<Stage>,
}

/// A step of a move, as `nethical node list` names it. The change of voters takes milliseconds, too
/// few to be aimed at from outside. The simulator cuts the power there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The new node fetches log, audit trail and keys.
    Copy,
    /// A quorum of the new voters confirms the change.
    Confirm,
    /// The former node deletes its data.
    Delete,
}

/// The part of a node in a move of groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// It gives a group away.
    Source,
    /// It gets a group.
    Target,
    /// It leads a group that is on its way.
    Leader,
    /// It leads the control group, which plans all moves.
    Control,
}

/// The kinds of steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepKind {
    /// Drain the node, stop it, start it again and undrain it.
    Restart,
    /// Invite a new node and let it join.
    Join,
    /// Let the node leave for ever.
    Leave,
    /// Let a new node join in the zone of the node, and take its place.
    Replace,
    /// Kill the process (`kill -9`), and start it again afterwards.
    Kill,
    /// The same to all nodes in the region of the node at once.
    KillRegion,
    /// The same to all nodes in its zone.
    KillZone,
    /// Stop all nodes, and start them under other addresses. Their names and files stay the same.
    NewAddresses,
    /// Stop the process (SIGSTOP), and let it continue afterwards.
    Freeze,
    /// Drop what passes to or from the node's endpoint for other nodes.
    Cut,
    /// Delay what passes to and from that endpoint.
    Slow,
    /// Let all writes of the node fail.
    FullDisk,
    /// Kill the node, flip a bit in its write-ahead log and one in an audit segment, and start it.
    Damage,
    /// The same to all nodes at once, at different places.
    DamageAll,
    /// Set the wall clock of the running node ahead, and right again afterwards.
    ClockJump,
    /// Kill all nodes, and start them with clocks that are ahead. Set those right afterwards.
    StartAhead,
    /// Make the backup's store unreachable.
    StoreAway,
    /// Kill a leader while it writes the backup, and start it again afterwards.
    KillInBackup,
    /// Delete all disks `for_s` after the backup has confirmed all orders, and restore the cluster.
    Restore,
    /// The same, but kill the restore in each of its phases, and the new nodes while they load.
    KillsInRestore,
}

fn five() -> u64 {
    5
}

impl StepKind {
    /// Returns the name in plans and reports.
    pub fn as_str(self) -> &'static str {
        match self {
            StepKind::Restart => "restart",
            StepKind::Join => "join",
            StepKind::Leave => "leave",
            StepKind::Replace => "replace",
            StepKind::Kill => "kill",
            StepKind::KillRegion => "kill-region",
            StepKind::KillZone => "kill-zone",
            StepKind::NewAddresses => "new-addresses",
            StepKind::Freeze => "freeze",
            StepKind::Cut => "cut",
            StepKind::Slow => "slow",
            StepKind::FullDisk => "full-disk",
            StepKind::Damage => "damage",
            StepKind::DamageAll => "damage-all",
            StepKind::ClockJump => "clock-jump",
            StepKind::StartAhead => "start-ahead",
            StepKind::StoreAway => "store-away",
            StepKind::KillInBackup => "kill-in-backup",
            StepKind::Restore => "restore",
            StepKind::KillsInRestore => "kills-in-restore",
        }
    }

    /// Returns true if the step is aimed at one node that is there already.
    pub fn has_node(self) -> bool {
        !matches!(self, StepKind::Join | StepKind::NewAddresses) && !self.is_outage() && !self.needs_backup()
    }

    /// Returns true if no cluster could decide during the step, so that requests may fail.
    pub fn is_outage(self) -> bool {
        matches!(self, StepKind::DamageAll | StepKind::StartAhead) || self.restores()
    }

    /// Returns true if the step moves groups.
    pub fn moves_groups(self) -> bool {
        matches!(self, StepKind::Join | StepKind::Leave | StepKind::Replace)
    }

    /// Returns true if the step moves clocks.
    pub fn moves_clocks(self) -> bool {
        matches!(self, StepKind::ClockJump | StepKind::StartAhead)
    }

    /// Returns true if the step needs a cluster with a backup.
    pub fn needs_backup(self) -> bool {
        matches!(self, StepKind::StoreAway | StepKind::KillInBackup) || self.restores()
    }

    /// Returns true if the step deletes all disks and restores the cluster.
    pub fn restores(self) -> bool {
        matches!(self, StepKind::Restore | StepKind::KillsInRestore)
    }

    /// Returns true if the step needs a relay in front of the node.
    pub fn is_on_link(self) -> bool {
        matches!(self, StepKind::Cut | StepKind::Slow)
    }
}

impl Step {
    /// Returns the end of the fault in the round, in seconds.
    pub fn end_s(&self) -> u64 {
        self.at_s.saturating_add(self.for_s)
    }

    /// Returns the reason why the step makes no sense.
    pub fn check(&self) -> Result<(), &'static str> {
        match self.deed {
            StepKind::Join if self.node.is_some() => Err("the cluster chooses the id of a node that joins"),
            _ if self.during.is_some() && self.kill.is_none() => Err("during says when to kill: add kill"),
            deed if deed.moves_groups() => Ok(()),
            _ if self.kill.is_some() => Err("only join, leave and replace have nodes with parts to kill"),
            StepKind::Cut if self.way.is_none() => Err("a cut needs a way: to-target or from-target"),
            StepKind::Slow if !self.delay_ms.is_some_and(|delay| (1..=10_000).contains(&delay)) => {
                Err("a slow link needs a delay_ms from 1 to 10000")
            }
            deed if deed.moves_clocks() && !self.ahead_s.is_some_and(|ahead| (60..=1_000_000_000).contains(&ahead)) => {
                Err("a moved clock needs an ahead_s from 60 to 1000000000")
            }
            _ => Ok(()),
        }
    }
}
