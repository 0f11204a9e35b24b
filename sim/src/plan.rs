//! A plan describes a run as data: its machines, its workload, and every fault with its timing.
//! Plans are generated from a seed and can be stored as JSON and replayed. A failing plan can be
//! shrunk to the fewest faults that still make it fail.
//!
//! Each fault has its own start, duration and random number generator. Any fault can therefore be
//! removed without affecting the others.
//!
//! Every run has two tenants. The agents of the multi-partition tenant are spread over all
//! partitions, and the agents of the single-partition tenant share one partition.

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
use crate::plan::fault::ScheduledFault;

pub mod fault;
mod fleet;
pub(crate) mod homes;
mod limits;
pub mod shrink;
pub mod swarm;
pub mod tenants;

pub use homes::TenantHomes;
pub use limits::{ExtraLimitsSpec, SharedLimitsSpec};

/// Value of the `format` field, which comes first in every plan. Plans of other versions are
/// rejected, because their faults have different meanings.
pub const FORMAT: &str = "nethical-sim-plan/1";
/// Length of the fault-free period at the end of a run.
pub const FAULT_FREE_PERIOD: Duration = Duration::from_secs(8);
/// Time within which all agents must be served again after a link, disk or clock has failed, in
/// milliseconds.
pub const RECOVERY_MS: u64 = 15_000;
/// Duration from which a fault counts as permanent, in milliseconds. It leaves eight seconds in
/// which to probe the recovered cluster.
pub const PERMANENT_MS: u64 = RECOVERY_MS + 8_000;
/// Minimum length of a run, in seconds.
pub const SECONDS_MIN: u64 = 30;
/// Maximum length of a run, in seconds (one day).
pub const SECONDS_MAX: u64 = 86_400;
/// Maximum number of faults in a plan.
pub const FAULTS_MAX: usize = 10_000;

/// The transport used for calls between nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Net {
    /// Deliver whole messages without encryption. This is the faster option.
    #[default]
    Message,
    /// Use real QUIC (quinn and rustls) over simulated datagrams.
    Quic,
}

impl Net {
    /// Returns the value used on the command line.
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
    /// Seed for all random choices that the plan does not specify.
    pub seed: u64,
    /// Transport used for calls between nodes.
    #[serde(default)]
    pub net: Net,
    /// Whether the nodes share one runtime.
    #[serde(default, skip_serializing_if = "Runtime::is_one")]
    pub runtime: Runtime,
    /// Length of the run in milliseconds, excluding the time that the cluster needs to converge
    /// afterwards.
    pub length_ms: u64,
    /// The length in seconds that the plan generator was asked for. It is set only if the generator
    /// had to make the run longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_length_s: Option<u64>,
    /// The machines.
    pub fleet: FleetSpec,
    /// The workload of clients and administrators.
    pub workload: WorkloadSpec,
    /// Overrides for tunable constants in production code (knobs), keyed by the knob's name.
    #[serde(default)]
    pub knobs: BTreeMap<String, u64>,
    /// Name of the injected bug to enable, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<String>,
    /// The faults to inject, sorted by start time.
    pub faults: Vec<ScheduledFault>,
    /// The disaster to simulate after all other checks. The cluster has a backup if this field or
    /// the knob `cold.after-ms` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disaster: Option<Disaster>,
}

/// The kinds of disaster. Each is followed by a restore from backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disaster {
    /// All disks are lost.
    DisksLost,
    /// All machines lose power, but the data on some disks can be recovered.
    SomeDisksSurvive,
    /// All disks are rolled back to an earlier copy.
    Rollback,
    /// All machines lose power. After the cluster has been restored, they start again with their
    /// old data.
    OldNodesReturn,
    /// All disks are lost. After the cluster has been restored, a replica of the first partition
    /// moves to another node. Only scenarios use this kind.
    DisksLostThenMove,
    /// All disks are lost. Before the restore, a drill restores the same backup into another store.
    /// Only scenarios use this kind.
    DisksLostAfterDrill,
    /// Like [`Self::Rollback`], but only clients run after the copy is made, and only briefly. The
    /// backups of idle partitions are then no newer than the copy. Only scenarios use this kind.
    QuietRollback,
    /// All disks are lost, and the cluster is restored to an earlier point. Only scenarios use this
    /// kind.
    RestorePoint {
        /// The restore uses the last restore point before this time.
        at_ms: u64,
    },
}

/// The machines of a run and the network between them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FleetSpec {
    /// Region of each node. Node ids start at 1.
    pub regions: Vec<String>,
    /// Availability zone of each node. Empty if zones are unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// The homes. There is one per region, named after the region. If the list is empty, the
    /// cluster has a single home without a region, and its partitions' leaders are spread over all
    /// nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<HomeSpec>,
    /// Seconds for which a member must be unreachable before its replicas move to other nodes. If
    /// absent, members are never replaced automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_after_s: Option<u64>,
    /// Seconds by which `cluster.revocation_bound_s` exceeds the default.
    #[serde(default)]
    pub revocation_extension_s: u64,
    /// Number of spare nodes, which have the highest ids. They are not part of the cluster at
    /// bootstrap and join later through `Join` operations.
    #[serde(default, skip_serializing_if = "fleet::is_zero")]
    pub spares: usize,
    /// Total number of partitions in all homes at bootstrap.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replicas: usize,
    /// Interval between heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// Minimum and maximum election timeout, in milliseconds.
    pub election_ms: (u64, u64),
    /// One-way latency from a node (row) to a node (column), in milliseconds.
    pub latency_ms: Vec<Vec<u64>>,
    /// Minimum and maximum duration of a disk sync, in milliseconds.
    pub sync_ms: (u64, u64),
    /// Initial error of each node's wall clock, in milliseconds.
    pub wall_offset_ms: Vec<i64>,
}

/// The workload of a run: its clients, limits and administrative operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadSpec {
    /// Number of concurrent clients.
    pub clients: u32,
    /// Minimum and maximum pause between two requests of a client, in milliseconds.
    pub pause_ms: (u64, u64),
    /// Maximum number of actions in one call.
    pub batch_max: u32,
    /// Number of agents of the multi-partition tenant.
    pub spread_agents: u32,
    /// Number of agents of the single-partition tenant.
    pub single_agents: u32,
    /// Rate (requests per second) and burst for each agent of the multi-partition tenant.
    pub agent_rate: (u64, u64),
    /// Daily budget of the single-partition tenant, in credits, shared by all of its agents.
    pub daily_budget: u64,
    /// Shared budget of the multi-partition tenant: the number of requests per window, and the
    /// window's length in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_budget: Option<(u64, u64)>,
    /// Additional limits that the agents of the multi-partition tenant share.
    #[serde(default, skip_serializing_if = "SharedLimitsSpec::is_default")]
    pub shared_limits: SharedLimitsSpec,
    /// Additional limits of the single-partition tenant.
    #[serde(default, skip_serializing_if = "ExtraLimitsSpec::is_default")]
    pub extra_limits: ExtraLimitsSpec,
    /// Fraction of requests that a client sends again after it has received the response, in
    /// thousandths.
    pub repeat_permille: u32,
    /// Fraction of requests with content that triggers the detectors, in thousandths.
    pub suspicious_permille: u32,
    /// Fraction of requests that carry several kilobytes of data, in thousandths.
    #[serde(default)]
    pub large_permille: u32,
    /// Number of concurrent agents whose actions require approval. Two simulated approvers review
    /// the actions.
    #[serde(default, skip_serializing_if = "WorkloadSpec::has_no_approvals")]
    pub approval_clients: u32,
    /// Whether the cluster has a webhook channel that receives all events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_webhook: bool,
    /// Homes of the tenants and of their agents, if the fleet has homes.
    #[serde(default, skip_serializing_if = "TenantHomes::is_default")]
    pub homes: TenantHomes,
    /// Administrative operations to perform during the run.
    pub admin_ops: Vec<AdminOp>,
}

/// An administrative operation and the time at which to perform it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdminOp {
    /// Start time of the operation, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The operation to perform.
    pub kind: AdminOpKind,
}

impl AdminOp {
    /// Generates an operation that sets random automatic quarantine rules at a random time within
    /// `at_ms`.
    pub fn random_quarantine_rule(rng: &mut ChaCha12Rng, at_ms: std::ops::Range<u64>) -> Self {
        let count = rng.random_range(1..4);
        let within_s = rng.random_range(5..40);
        let kind = AdminOpKind::SetQuarantineRule { count, within_s, ttl_s: rng.random_range(1..8) };
        Self { at_ms: rng.random_range(at_ms), kind }
    }
}

/// The kinds of administrative operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum AdminOpKind {
    /// Quarantine an agent of the multi-partition tenant for some time.
    Quarantine {
        /// Number of the agent.
        agent: u32,
        /// Time until the release, in milliseconds.
        for_ms: u64,
    },
    /// Place a blocking hold on the whole multi-partition tenant for some time.
    HoldTenant {
        /// Duration of the hold, in milliseconds. It is rounded up to whole seconds if the hold
        /// expires automatically.
        for_ms: u64,
        /// Whether the hold expires automatically instead of being released.
        expires: bool,
    },
    /// Change the per-agent rate limit of the multi-partition tenant. The new values must not
    /// exceed the values in the [`WorkloadSpec`].
    SetAgentRate {
        /// Requests per second.
        rate: u64,
        /// Burst size, in requests.
        burst: u64,
    },
    /// Change the budget of the single-partition tenant. The new cap must not exceed the cap in the
    /// [`WorkloadSpec`].
    SetDailyBudget {
        /// Credits per day.
        cap: u64,
    },
    /// Activate either the initial policy or the stricter policy.
    Policy {
        /// Whether to activate the stricter policy.
        strict: bool,
    },
    /// Activate a tenant-specific bundle for the multi-partition tenant.
    TenantPolicy {
        /// Whether to use the bundle that blocks data access.
        strict: bool,
    },
    /// Flood the partition of the single-partition tenant, and check that the other tenant is served.
    Flood,
    /// Simulate a prompt injection: an agent of the multi-partition tenant observes an email
    /// address and then tries to send email to it.
    PromptInjection {
        /// Number of the agent.
        agent: u32,
        /// How long the agent keeps trying, in milliseconds.
        for_ms: u64,
    },
    /// Quarantine an agent of the multi-partition tenant with a hold that needs two approvers to
    /// release.
    TwoPersonQuarantine {
        /// Number of the agent.
        agent: u32,
        /// Time until the first approver requests the release, in milliseconds.
        for_ms: u64,
    },
    /// Place a hold on the session of the agents whose actions require approval.
    HoldSession {
        /// Time until the release is requested, in milliseconds.
        for_ms: u64,
        /// Number of approvers required for the release: 2, or 0 if any administrator may release
        /// the hold.
        approvers: u8,
    },
    /// Place a hold, across all tenants, on the region of the agents whose actions require
    /// approval.
    HoldRegion {
        /// Time until the release is requested, in milliseconds.
        for_ms: u64,
        /// Number of approvers required for the release: 2, or 0 if any administrator may release
        /// the hold.
        approvers: u8,
    },
    /// Set an automatic quarantine rule for all tenants. It quarantines an agent that has `count`
    /// blocked actions within `within_s` seconds.
    SetQuarantineRule {
        /// Number of blocked actions that triggers a quarantine. 0 removes the rule.
        count: u8,
        /// Window in which blocked actions are counted, in seconds.
        within_s: u64,
        /// Duration of a quarantine, in seconds. With 0, the quarantine does not expire.
        ttl_s: u64,
    },
    /// Issue an API key and revoke it later.
    IssueAndRevokeKey {
        /// Time until the revocation, in milliseconds.
        for_ms: u64,
    },
    /// Admit the next spare node.
    Join,
    /// Admit all spare nodes, one after another, and wait until the cluster has rebalanced.
    Grow,
    /// Count the messages between nodes, and time a hold on the multi-partition tenant. Then wait until
    /// that tenant has exhausted its shared budget.
    Measure,
    /// Remove a node from the cluster gracefully and permanently.
    Leave {
        /// Id of the node.
        node: u64,
    },
    /// Declare a node lost, although it may still be running.
    Forget {
        /// Id of the node.
        node: u64,
    },
    /// Start removing a node from the cluster, and then cancel the removal.
    LeaveAndCancel {
        /// Id of the node.
        node: u64,
        /// Time until the removal is cancelled, in milliseconds.
        for_ms: u64,
    },
    /// Stop a node as SIGTERM does, and start it again one second later.
    Restart {
        /// Id of the node.
        node: u64,
    },
    /// Drain a node for some time.
    Drain {
        /// Id of the node.
        node: u64,
        /// Time until the node returns to service, in milliseconds.
        for_ms: u64,
    },
    /// Remove a node from the cluster and move its replicas to another node.
    Replace {
        /// Id of the node to remove.
        node: u64,
        /// Id of the node that receives the replicas.
        with: u64,
    },
    /// Move a replica of a Raft group to a node.
    Move {
        /// Id of the Raft group.
        group: u32,
        /// Id of the destination node.
        to: u64,
    },
    /// Create a home. A home to which agents are assigned is created earlier, during setup, because
    /// it must exist before their tenant is created.
    CreateHome(HomeSpec),
    /// Add a region to a home's residency.
    WidenResidency {
        /// Name of the home.
        home: String,
        /// The region to add.
        region: String,
    },
    /// Erase the records of an agent of the multi-partition tenant, and wait until all encryption
    /// keys of those records are destroyed.
    Erase {
        /// Number of the agent.
        agent: u32,
    },
    /// Repeatedly read the oldest audit records, including their bodies.
    Read {
        /// Duration, in milliseconds.
        for_ms: u64,
    },
    /// Like [`AdminOpKind::Read`], but a missing partition is a violation. Use it only in plans in
    /// which no partition is without a leader for more than a few seconds.
    ReadAvailable {
        /// Duration, in milliseconds.
        for_ms: u64,
    },
    /// Change how long the bodies of the multi-partition tenant's audit records are retained.
    SetRetention {
        /// Retention time of routine actions, in seconds. These are allowed actions with low or
        /// normal risk that were within all limits.
        routine_s: u64,
        /// Retention time of all other actions, in seconds.
        notable_s: u64,
    },
    /// Set a legal hold on an agent of the multi-partition tenant, and lift it later.
    LegalHold {
        /// Number of the agent.
        agent: u32,
        /// Time until the hold is lifted, in milliseconds.
        for_ms: u64,
    },
    /// Rotate a signing key and monitor the published checkpoints during the rotation.
    RotateKeys {
        /// Period during which both the old and the new cluster key sign, in seconds.
        overlap_s: u64,
        /// Id of the node whose key for cosigning checkpoints is rotated, or 0 to rotate the
        /// cluster's signing key.
        node: u64,
    },
    /// Finalize an upgrade, and retry for a while if the cluster refuses.
    FinalizeUpgrade,
    /// Rotate the master key and the backup keys, and retry for a while if the cluster refuses.
    RotateMasterKey,
}

impl Plan {
    /// Returns the ids of all nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        (1..=self.fleet.regions.len() as u64).map(NodeId).collect()
    }

    /// Returns the length of the run, excluding the time that the cluster needs to converge
    /// afterwards.
    pub fn length(&self) -> Duration {
        Duration::from_millis(self.length_ms)
    }

    /// Returns the time at which the last fault ends.
    pub fn faults_end_at(&self) -> Duration {
        Duration::from_millis(self.faults.iter().map(ScheduledFault::end_ms).max().unwrap_or(0))
    }

    /// Returns a copy of the plan with its faults replaced by `faults`.
    pub fn with_faults(&self, faults: Vec<ScheduledFault>) -> Self {
        Self { faults, ..self.clone() }
    }

    /// Formats the plan as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("a plan is plain data") + "\n"
    }

    /// Parses a plan from JSON and validates it.
    pub fn from_json(text: &str) -> anyhow::Result<Self> {
        let value: serde_json::Value = serde_json::from_str(text).context("the plan is not JSON")?;
        match value.get("format").and_then(serde_json::Value::as_str) {
            Some(FORMAT) => {}
            Some(other) => bail!("the plan has format {other:?}, but this simulator requires {FORMAT:?}"),
            None => bail!("the plan has no \"format\" field; set it to {FORMAT:?}"),
        }
        let plan: Self = serde_json::from_value(value).context("the plan has missing or invalid fields")?;
        plan.validate()?;
        Ok(plan)
    }

    /// Reads a plan from a file.
    #[allow(clippy::disallowed_methods, reason = "plans are files that a person names")]
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        Self::from_json(&text).with_context(|| format!("{} is not a valid plan", path.display()))
    }

    /// Checks that the plan can be run.
    pub fn validate(&self) -> anyhow::Result<()> {
        let valid_lengths_ms = SECONDS_MIN * 1_000..=SECONDS_MAX * 1_000;
        ensure!(
            valid_lengths_ms.contains(&self.length_ms),
            "length_ms is {}, but must be in {valid_lengths_ms:?}",
            self.length_ms
        );
        self.fleet.validate()?;
        self.workload.validate(self.length_ms)?;
        homes::validate(self)?;
        ensure!(self.faults.len() <= FAULTS_MAX, "{} faults exceed the maximum of {FAULTS_MAX}", self.faults.len());
        let mut ids = BTreeSet::new();
        for scheduled in &self.faults {
            ensure!(ids.insert(scheduled.id), "two faults have the id {}", scheduled.id);
            scheduled.validate(self).with_context(|| format!("fault {}", scheduled.id))?;
        }
        if let Some(bug) = &self.planted {
            crate::catalog::find_bug(bug)?;
        }
        Ok(())
    }
}

impl WorkloadSpec {
    fn has_no_approvals(approval_clients: &u32) -> bool {
        *approval_clients == 0
    }

    fn validate(&self, length_ms: u64) -> anyhow::Result<()> {
        ensure!((1..=200).contains(&self.clients), "clients is {}, but must be 1 to 200", self.clients);
        ensure!(self.approval_clients <= 50, "approval_clients is {}, but must be at most 50", self.approval_clients);
        ensure!((1..=100).contains(&self.batch_max), "batch_max is {}, but must be 1 to 100", self.batch_max);
        ensure!(
            self.pause_ms.0 <= self.pause_ms.1,
            "the minimum of pause_ms ({}) exceeds its maximum ({})",
            self.pause_ms.0,
            self.pause_ms.1
        );
        ensure!(self.spread_agents > 0 && self.single_agents > 0, "each tenant needs at least one agent");
        ensure!(
            self.agent_rate.0 > 0 && self.agent_rate.1 > 0 && self.daily_budget > 0,
            "agent_rate and daily_budget must be positive"
        );
        let shared_budget = self.shared_budget.unwrap_or((1, 1));
        ensure!(shared_budget.0 > 0 && shared_budget.1 > 0, "the cap and window of shared_budget must be positive");
        for AdminOp { at_ms, kind } in &self.admin_ops {
            ensure!(*at_ms < length_ms, "the operation at {at_ms} ms is after the end of the run");
            match kind {
                AdminOpKind::Quarantine { agent, .. }
                | AdminOpKind::TwoPersonQuarantine { agent, .. }
                | AdminOpKind::PromptInjection { agent, .. }
                | AdminOpKind::Erase { agent }
                | AdminOpKind::LegalHold { agent, .. } => {
                    ensure!(*agent < self.spread_agents, "agent {agent} does not exist");
                }
                AdminOpKind::SetAgentRate { rate, burst } => {
                    let is_in_range = (1..=self.agent_rate.0).contains(rate) && (1..=self.agent_rate.1).contains(burst);
                    ensure!(
                        is_in_range,
                        "rate {rate} and burst {burst} must be positive and must not exceed agent_rate, which is {:?}",
                        self.agent_rate
                    );
                }
                AdminOpKind::SetDailyBudget { cap } => {
                    ensure!(
                        (1..=self.daily_budget).contains(cap),
                        "budget cap {cap} must be 1 to {}",
                        self.daily_budget
                    );
                }
                AdminOpKind::HoldSession { approvers, .. } | AdminOpKind::HoldRegion { approvers, .. } => {
                    ensure!([0, 2].contains(approvers), "approvers is {approvers}, but must be 0 or 2");
                }
                AdminOpKind::SetQuarantineRule { count, within_s, .. } => {
                    ensure!(
                        *count <= 10 && *within_s > 0,
                        "count is {count} and within_s is {within_s}, but count must be at most 10 and within_s \
                         must be positive"
                    );
                }
                AdminOpKind::SetRetention { routine_s, notable_s } => {
                    ensure!(*routine_s > 0 && *notable_s > 0, "routine_s and notable_s must be positive");
                }
                AdminOpKind::RotateKeys { overlap_s, .. } => {
                    ensure!(*overlap_s <= 600, "overlap_s is {overlap_s}, but must be at most 600");
                }
                AdminOpKind::Read { for_ms } | AdminOpKind::ReadAvailable { for_ms } => {
                    ensure!(*for_ms < length_ms, "a read operation of {for_ms} ms does not fit within the run")
                }
                AdminOpKind::Policy { .. }
                | AdminOpKind::TenantPolicy { .. }
                | AdminOpKind::HoldTenant { .. }
                | AdminOpKind::IssueAndRevokeKey { .. }
                | AdminOpKind::Flood
                | AdminOpKind::Join
                | AdminOpKind::Grow
                | AdminOpKind::Restart { .. }
                | AdminOpKind::Measure
                | AdminOpKind::FinalizeUpgrade
                | AdminOpKind::RotateMasterKey
                | AdminOpKind::Leave { .. }
                | AdminOpKind::Forget { .. }
                | AdminOpKind::LeaveAndCancel { .. }
                | AdminOpKind::Drain { .. }
                | AdminOpKind::Replace { .. }
                | AdminOpKind::Move { .. }
                | AdminOpKind::CreateHome(_)
                | AdminOpKind::WidenResidency { .. } => {}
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
    fn a_plan_round_trips_through_json() {
        for seed in 0..200 {
            let plan = swarm::generate(seed, 60);
            plan.validate().unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
            assert_eq!(Plan::from_json(&plan.to_json()).expect("a written plan reads"), plan);
        }
    }

    #[test]
    fn invalid_plans_are_rejected_with_a_reason() {
        let text = Plan { length_ms: 60_000, ..swarm::generate(1, 60) }.to_json();
        let error_after_replacing = |from: &str, to: &str| {
            assert!(text.contains(from), "{from} is not in the plan");
            format!("{:#}", Plan::from_json(&text.replacen(from, to, 1)).expect_err("it must be refused"))
        };
        assert!(error_after_replacing("plan/1", "plan/7").contains("nethical-sim-plan/7"));
        assert!(error_after_replacing("\"clients\"", "\"customers\"").contains("unknown field `customers`"));
        assert!(error_after_replacing("\"length_ms\": 60000", "\"length_ms\": 5").contains("length_ms is 5"));
        assert!(format!("{:#}", Plan::from_json("{]").expect_err("not JSON")).contains("not JSON"));
        assert!(format!("{:#}", Plan::from_json("{}").expect_err("no format")).contains("has no \"format\""));
    }
}
