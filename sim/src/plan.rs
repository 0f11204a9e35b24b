//! A run as data: the machines, the work, and all faults with their times. Plans are drawn from a
//! seed, stored as JSON, shrunk and replayed.
//!
//! Each fault is an interval with its own end and its own random numbers. Any fault can therefore
//! be removed without changing the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use serde::{Deserialize, Serialize};

use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::home::HomeSpec;

use crate::engine::runtimes::Runtime;
use crate::plan::fault::Entry;

pub mod fault;
mod fleet;
pub mod homes;
mod limits;
pub mod shrink;
pub mod swarm;
pub mod tenants;

pub use homes::TenantHomes;
pub use limits::{HouseSpec, SharedSpec};

/// The first field of every plan. Plans of other versions are refused, because their faults have
/// other meanings.
pub const FORMAT: &str = "nethical-sim-plan/1";
/// Time at the end of a run in which nothing fails.
pub const CALM: Duration = Duration::from_secs(8);
/// Minimum length of a run, in seconds.
pub const SECONDS_MIN: u64 = 30;
/// Maximum length of a run, in seconds: a day.
pub const SECONDS_MAX: u64 = 86_400;
/// Maximum number of faults of a plan.
pub const FAULTS_MAX: usize = 10_000;

/// The transport of calls between nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Net {
    /// Complete messages without encryption: fast.
    #[default]
    Message,
    /// quinn and rustls over simulated datagrams.
    Quic,
}

impl Net {
    /// Returns the name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Quic => "quic",
        }
    }
}

/// The plan of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The plan's format, [`FORMAT`].
    pub format: String,
    /// Seed of all random numbers that are not in the plan.
    pub seed: u64,
    /// Transport of calls.
    #[serde(default)]
    pub net: Net,
    /// Runtimes of the nodes.
    #[serde(default, skip_serializing_if = "Runtime::is_one")]
    pub runtime: Runtime,
    /// Length of the run without its convergence, in milliseconds.
    pub length_ms: u64,
    /// Seconds for which a swarm drew the plan, if it then had to make the run longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drawn_for_s: Option<u64>,
    /// The machines.
    pub fleet: FleetSpec,
    /// The clients.
    pub work: WorkSpec,
    /// Constants of the code that this run changes, by name.
    #[serde(default)]
    pub knobs: BTreeMap<String, u64>,
    /// The active planted bug, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<String>,
    /// Faults in the order of time.
    pub faults: Vec<Entry>,
    /// The disaster that follows all other checks. A cluster has a backup if it awaits one, or if
    /// the knob `cold.after-ms` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disaster: Option<Disaster>,
}

/// The kinds of disasters. A restore follows each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disaster {
    /// All disks are lost.
    DisksLost,
    /// All machines lose their power, and some disks can be saved.
    Survivors,
    /// All disks are put back from a copy.
    Rollback,
    /// All machines lose their power, and return after the restore.
    DeadReturn,
}

/// The machines of a run, and their network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FleetSpec {
    /// Region of each node. Node ids start at 1.
    pub regions: Vec<String>,
    /// Availability zone of each node. Empty if zones are unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// The home of each region, named after it. Without any, the fleet has one home that has no
    /// region, and whose leaders are on all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<HomeSpec>,
    /// Seconds of silence after which other nodes take a member's replicas. Absent for never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_after_s: Option<u64>,
    /// Number of nodes that are not there at bootstrap, the last ones. Orders invite them.
    #[serde(default, skip_serializing_if = "fleet::is_zero")]
    pub spares: usize,
    /// Number of partitions at bootstrap, over all homes.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replicas: usize,
    /// Interval between heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// Minimum and maximum election timeout, in milliseconds.
    pub election_ms: (u64, u64),
    /// One-way latency from a node (row) to a node (column), in milliseconds.
    pub latency_ms: Vec<Vec<u64>>,
    /// Minimum and maximum duration of a sync, in milliseconds.
    pub sync_ms: (u64, u64),
    /// Initial error of each node's wall clock, in milliseconds.
    pub wall_off_ms: Vec<i64>,
}

/// The clients of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkSpec {
    /// Number of concurrent clients.
    pub clients: u32,
    /// Minimum and maximum pause between two requests of a client, in milliseconds.
    pub pause_ms: (u64, u64),
    /// Maximum number of actions in one call.
    pub batch_max: u32,
    /// Number of agents of the tenant that is spread over all partitions.
    pub spread_agents: u32,
    /// Number of agents of the tenant that is in a single partition.
    pub single_agents: u32,
    /// Rate (requests per second) and burst of each agent of the spread tenant.
    pub pace: (u64, u64),
    /// Credits that all agents of the single tenant together may spend in a day.
    pub purse: u64,
    /// Requests that all agents of the spread tenant together may make in each window, and the
    /// window's length in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<(u64, u64)>,
    /// Further limits that the spread tenant's agents share.
    #[serde(default, skip_serializing_if = "SharedSpec::is_nothing")]
    pub shared: SharedSpec,
    /// Further limits of the single tenant.
    #[serde(default, skip_serializing_if = "HouseSpec::is_nothing")]
    pub house: HouseSpec,
    /// Requests of a thousand that are repeated after their answer.
    pub again_permille: u32,
    /// Requests of a thousand that contain something for the detectors.
    pub suspicious_permille: u32,
    /// Requests of a thousand that contain some kilobytes of data.
    #[serde(default)]
    pub large_permille: u32,
    /// Number of concurrent agents whose actions need approval. Two people decide on them.
    #[serde(default, skip_serializing_if = "WorkSpec::asks_nobody")]
    pub approvals: u32,
    /// True if the cluster has a webhook that gets all events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub channel: bool,
    /// Homes of the tenants and of their agents, if the fleet has homes.
    #[serde(default, skip_serializing_if = "TenantHomes::is_nothing")]
    pub homes: TenantHomes,
    /// Orders of administrators.
    pub orders: Vec<AdminOp>,
}

/// An administrator's order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdminOp {
    /// Time of the order, in milliseconds.
    pub at_ms: u64,
    /// The order.
    pub order: AdminOpKind,
}

impl AdminOp {
    /// Draws rules for automatic quarantine, at some time.
    pub fn any_rules(rng: &mut ChaCha12Rng, at_ms: std::ops::Range<u64>) -> Self {
        let count = rng.random_range(1..4);
        let within_s = rng.random_range(5..40);
        let order = AdminOpKind::Rules { count, within_s, ttl_s: rng.random_range(1..8) };
        Self { at_ms: rng.random_range(at_ms), order }
    }
}

/// The kinds of administrators' orders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum AdminOpKind {
    /// Block an agent of the spread tenant for some time.
    Quarantine {
        /// Number of the agent.
        agent: u32,
        /// Time until the release, in milliseconds.
        for_ms: u64,
    },
    /// Block the whole spread tenant for some time.
    Stop {
        /// Time until the release, in milliseconds. Rounded up to seconds if the hold ends by
        /// itself.
        for_ms: u64,
        /// True if the hold ends by itself, and nobody releases it.
        lapses: bool,
    },
    /// Change the rate of the spread tenant's agents, never above that of the [`WorkSpec`].
    Pace {
        /// Requests per second.
        rate: u64,
        /// Requests at once.
        burst: u64,
    },
    /// Change the budget of the single tenant, never above that of the [`WorkSpec`].
    Purse {
        /// Credits a day.
        cap: u64,
    },
    /// Activate another policy: the first one, or a stricter one.
    Policy {
        /// True for the stricter one.
        strict: bool,
    },
    /// Activate a bundle of the spread tenant's own.
    TenantPolicy {
        /// True for one that blocks access to data.
        strict: bool,
    },
    /// Start a canary of the stricter policy, or end it.
    Canary {
        /// Percentage of agents; 0 ends the canary.
        percent: u8,
    },
    /// Show an agent of the spread tenant an address, to which it then tries to send mail.
    Hijack {
        /// Number of the agent.
        agent: u32,
        /// For how long it tries.
        for_ms: u64,
    },
    /// Block an agent of the spread tenant, whose release needs two people.
    Guarded {
        /// Number of the agent.
        agent: u32,
        /// Time until the first person asks for the release, in milliseconds.
        for_ms: u64,
    },
    /// Block the session of the agents that ask for approvals.
    HoldSession {
        /// Time until somebody asks for the release, in milliseconds.
        for_ms: u64,
        /// Number of required approvers: 0 for anybody, or 2.
        approvers: u8,
    },
    /// Block the region of the agents that ask for approvals, for all tenants.
    HoldRegion {
        /// Time until somebody asks for the release, in milliseconds.
        for_ms: u64,
        /// Number of required approvers: 0 for anybody, or 2.
        approvers: u8,
    },
    /// Quarantine agents of all tenants after some blocked actions within some time.
    Rules {
        /// Number of violations; 0 ends the rules.
        count: u8,
        /// Length of that time, in seconds.
        within_s: u64,
        /// Duration of a quarantine in seconds; 0 for no end.
        ttl_s: u64,
    },
    /// Give a program a key, and revoke it later.
    Key {
        /// Time until the revocation, in milliseconds.
        for_ms: u64,
    },
    /// Invite the next spare node.
    Join,
    /// Let a node leave for ever.
    Leave {
        /// The node.
        node: u64,
    },
    /// Declare a node lost that may still run.
    Forget {
        /// The node.
        node: u64,
    },
    /// Let a node begin to leave, and call that off.
    Waver {
        /// The node.
        node: u64,
        /// Time until it takes part again, in milliseconds.
        for_ms: u64,
    },
    /// Drain a node for some time.
    Drain {
        /// The node.
        node: u64,
        /// Time until it takes part again, in milliseconds.
        for_ms: u64,
    },
    /// Let a node leave, and give its replicas to another one.
    Replace {
        /// The node.
        node: u64,
        /// The other one.
        with: u64,
    },
    /// Move a replica of a group to a node.
    Move {
        /// The group.
        group: u32,
        /// The node.
        to: u64,
    },
    /// Create a home. One in which a tenant has agents is created before the tenant already.
    CreateHome(HomeSpec),
    /// Add a region to the residency of a home.
    Widen {
        /// Name of the home.
        home: String,
        /// The region.
        region: String,
    },
    /// Erase an agent of the spread tenant, and wait until all of its keys are destroyed.
    Erase {
        /// Number of the agent.
        agent: u32,
    },
    /// Read the oldest entries with their bodies, again and again.
    Read {
        /// Duration, in milliseconds.
        for_ms: u64,
    },
    /// Change the retention times of the spread tenant's bodies.
    Keep {
        /// Retention time of routine actions, in seconds.
        routine_s: u64,
        /// Retention time of all other actions, in seconds.
        notable_s: u64,
    },
    /// Set a legal hold on an agent of the spread tenant, and lift it later.
    LegalHold {
        /// Number of the agent.
        agent: u32,
        /// Time until the hold is lifted, in milliseconds.
        for_ms: u64,
    },
    /// Rotate signing keys, and watch the published checkpoints meanwhile.
    RotateKeys {
        /// Time in which the cluster's old key signs beside the new one, in seconds.
        overlap_s: u64,
        /// Node whose own key is rotated; 0 for the cluster's key.
        node: u64,
    },
}

impl AdminOpKind {
    /// Returns a change of policy for all agents, or a canary. The time decides between the two, so
    /// that the seed's other random numbers are the same as before canaries existed.
    pub fn of_policy(strict: bool, at_ms: u64) -> Self {
        match at_ms % 2 {
            0 => Self::Policy { strict },
            _ => Self::Canary { percent: if strict { (at_ms % 100) as u8 + 1 } else { 0 } },
        }
    }
}

impl Plan {
    /// Returns the ids of all nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        (1..=self.fleet.regions.len() as u64).map(NodeId).collect()
    }

    /// Returns the run's length without its convergence.
    pub fn length(&self) -> Duration {
        Duration::from_millis(self.length_ms)
    }

    /// Returns the end of the last fault.
    pub fn healed_at(&self) -> Duration {
        Duration::from_millis(self.faults.iter().map(Entry::until_ms).max().unwrap_or(0))
    }

    /// Returns the same plan with other faults.
    pub fn with_faults(&self, faults: Vec<Entry>) -> Self {
        Self { faults, ..self.clone() }
    }

    /// Formats the plan as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("a plan is plain data") + "\n"
    }

    /// Parses a plan. Refuses invalid ones.
    pub fn from_json(text: &str) -> anyhow::Result<Self> {
        let value: serde_json::Value = serde_json::from_str(text).context("it is not JSON")?;
        match value.get("format").and_then(serde_json::Value::as_str) {
            Some(FORMAT) => {}
            Some(other) => bail!("it is a plan of format {other:?}; this simulator reads {FORMAT:?}"),
            None => bail!("it has no \"format\"; plans begin with {FORMAT:?}"),
        }
        let plan: Self = serde_json::from_value(value).context("it is not a plan")?;
        plan.check()?;
        Ok(plan)
    }

    /// Reads a plan from a file.
    #[allow(clippy::disallowed_methods, reason = "plans are files that a person names")]
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        Self::from_json(&text).with_context(|| format!("{} is not a plan that can be run", path.display()))
    }

    /// Checks that the plan can be run.
    pub fn check(&self) -> anyhow::Result<()> {
        let length = SECONDS_MIN * 1_000..=SECONDS_MAX * 1_000;
        ensure!(length.contains(&self.length_ms), "length_ms is {}; {length:?} is possible", self.length_ms);
        self.fleet.check()?;
        self.work.check(self.length_ms)?;
        homes::check(self)?;
        ensure!(self.faults.len() <= FAULTS_MAX, "{} faults; {FAULTS_MAX} are allowed", self.faults.len());
        let mut ids = BTreeSet::new();
        for entry in &self.faults {
            ensure!(ids.insert(entry.id), "two faults have the id {}", entry.id);
            entry.check(self).with_context(|| format!("fault {}", entry.id))?;
        }
        if let Some(bug) = &self.planted {
            let known = crate::catalog::PLANTED.iter().any(|(name, _)| name == bug);
            ensure!(known, "no planted bug is called {bug:?}; `nethical-sim mutants --list` names them");
        }
        Ok(())
    }
}

impl WorkSpec {
    fn asks_nobody(askers: &u32) -> bool {
        *askers == 0
    }

    fn check(&self, length_ms: u64) -> anyhow::Result<()> {
        ensure!((1..=200).contains(&self.clients), "{} clients; 1 to 200 are possible", self.clients);
        ensure!(self.approvals <= 50, "{} agents ask for approvals; 50 are possible", self.approvals);
        ensure!((1..=100).contains(&self.batch_max), "batch_max is {}; 1 to 100 are possible", self.batch_max);
        ensure!(
            self.pause_ms.0 <= self.pause_ms.1,
            "pause_ms goes from {} down to {}",
            self.pause_ms.0,
            self.pause_ms.1
        );
        ensure!(self.spread_agents > 0 && self.single_agents > 0, "both tenants need an agent");
        ensure!(self.pace.0 > 0 && self.pace.1 > 0 && self.purse > 0, "pace and purse must be positive");
        let fleet = self.fleet.unwrap_or((1, 1));
        ensure!(fleet.0 > 0 && fleet.1 > 0, "the fleet's budget and its window must be positive");
        for AdminOp { at_ms, order } in &self.orders {
            ensure!(*at_ms < length_ms, "an order at {at_ms} ms is after the end of the run");
            match order {
                AdminOpKind::Quarantine { agent, .. }
                | AdminOpKind::Guarded { agent, .. }
                | AdminOpKind::Hijack { agent, .. }
                | AdminOpKind::Erase { agent }
                | AdminOpKind::LegalHold { agent, .. } => {
                    ensure!(*agent < self.spread_agents, "there is no agent {agent}");
                }
                AdminOpKind::Pace { rate, burst } => {
                    let within = (1..=self.pace.0).contains(rate) && (1..=self.pace.1).contains(burst);
                    ensure!(within, "an order sets a pace of {rate} and {burst} above {:?}", self.pace);
                }
                AdminOpKind::Purse { cap } => {
                    ensure!((1..=self.purse).contains(cap), "an order sets a purse of {cap} above {}", self.purse);
                }
                AdminOpKind::Canary { percent } => {
                    ensure!(*percent <= 100, "an order sets a canary of {percent} percent");
                }
                AdminOpKind::HoldSession { approvers, .. } | AdminOpKind::HoldRegion { approvers, .. } => {
                    ensure!([0, 2].contains(approvers), "{approvers} people release; 0 and 2 are possible");
                }
                AdminOpKind::Rules { count, within_s, .. } => {
                    ensure!(*count <= 10 && *within_s > 0, "an order counts {count} violations within {within_s} s");
                }
                AdminOpKind::Keep { routine_s, notable_s } => {
                    ensure!(*routine_s > 0 && *notable_s > 0, "an order keeps bodies for no time");
                }
                AdminOpKind::RotateKeys { overlap_s, .. } => {
                    ensure!(*overlap_s <= 600, "an order has two keys overlap for {overlap_s} s");
                }
                AdminOpKind::Read { for_ms } => ensure!(*for_ms < length_ms, "an order reads for {for_ms} ms"),
                AdminOpKind::Policy { .. }
                | AdminOpKind::TenantPolicy { .. }
                | AdminOpKind::Stop { .. }
                | AdminOpKind::Key { .. }
                | AdminOpKind::Join
                | AdminOpKind::Leave { .. }
                | AdminOpKind::Forget { .. }
                | AdminOpKind::Waver { .. }
                | AdminOpKind::Drain { .. }
                | AdminOpKind::Replace { .. }
                | AdminOpKind::Move { .. }
                | AdminOpKind::CreateHome(_)
                | AdminOpKind::Widen { .. } => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm;

    #[test]
    fn a_plan_survives_its_file() {
        for seed in 0..200 {
            let plan = swarm::draw(seed, 60);
            plan.check().unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
            assert_eq!(Plan::from_json(&plan.to_json()).expect("a written plan reads"), plan);
        }
    }

    #[test]
    fn what_no_run_can_be_made_of_is_refused_with_the_reason() {
        let text = Plan { length_ms: 60_000, ..swarm::draw(1, 60) }.to_json();
        let refused = |from: &str, to: &str| {
            assert!(text.contains(from), "{from} is not in the plan");
            format!("{:#}", Plan::from_json(&text.replacen(from, to, 1)).expect_err("it must be refused"))
        };
        assert!(refused("plan/1", "plan/7").contains("nethical-sim-plan/7"));
        assert!(refused("\"clients\"", "\"customers\"").contains("unknown field `customers`"));
        assert!(refused("\"length_ms\": 60000", "\"length_ms\": 5").contains("length_ms is 5"));
        assert!(format!("{:#}", Plan::from_json("{]").expect_err("not JSON")).contains("not JSON"));
        assert!(format!("{:#}", Plan::from_json("{}").expect_err("no format")).contains("has no \"format\""));
    }
}
