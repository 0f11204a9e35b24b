//! A plan describes a chaos run: the cluster, the load, the schedule of faults, and the goals.
//!
//! A *step* is one injected fault or planned change to the cluster. Steps run one after another and
//! never overlap. One pass through the steps is a *round*. A run that is longer than one round
//! repeats the steps.

use std::time::Duration;

use serde::{Deserialize, Serialize};

mod regions;
mod step;

pub use regions::{Location, Region, Regions, SurvivalGoal};
pub use step::{MoveRole, MoveStage, Step, StepKind};

/// Maximum number of steps in a plan.
const STEPS_MAX: usize = 100;
/// Maximum duration of a round or a run, in seconds (one day).
pub const SECONDS_MAX: u64 = 86_400;
/// Maximum number of initial nodes.
pub const NODES_MAX: u64 = 10;

/// The plan of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Name of the plan.
    pub name: String,
    /// A description of the plan's purpose, which is shown in reports.
    pub description: String,
    /// Number of initial nodes.
    #[serde(default = "three")]
    pub nodes: u64,
    /// The regions to which nodes are assigned round-robin. Each region has a home (a set of
    /// partitions that is led from that region), and a client whose agents belong to that home.
    #[serde(default)]
    pub regions: Regions,
    /// Number of zones in each region.
    #[serde(default = "three")]
    pub zones: u64,
    /// The failure that the partitions must tolerate: the loss of a zone or of a region. If absent,
    /// the cluster's default is used.
    pub survive: Option<SurvivalGoal>,
    /// Total number of initial partitions across all regions.
    #[serde(default = "twelve")]
    pub partitions: u32,
    /// Duration of one round (one pass through the steps), in seconds.
    pub round_s: u64,
    /// The load that is applied throughout the run.
    pub load: LoadSpec,
    /// The goals that the run must meet.
    #[serde(default)]
    pub goals: Goals,
    /// The faults and planned changes, in chronological order.
    #[serde(default, rename = "step")]
    pub steps: Vec<Step>,
}

/// The load of a plan. It is divided equally among the regions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadSpec {
    /// Actions per second.
    pub rps: u64,
    /// Number of agents.
    pub agents: u64,
}

/// The goals of a run. Failure, latency and rate goals apply separately to each region's client. If
/// a plan omits an optional goal, its default is used. An omitted goal without a default is not
/// checked.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goals {
    /// Maximum percentage of requests that may end without a decision.
    #[serde(default)]
    pub failed_percent_max: f64,
    /// Maximum latency of any request, in milliseconds.
    pub latency_ms_max: Option<f64>,
    /// Maximum 95th percentile of the steady-state latency, in milliseconds.
    pub p95_ms_max: Option<f64>,
    /// Maximum 99th percentile of the steady-state latency, in milliseconds.
    pub p99_ms_max: Option<f64>,
    /// Maximum factor by which partition moves may raise the p99 latency. For example, 2 allows
    /// twice the steady-state p99.
    pub p99_during_moves_ratio_max: Option<f64>,
    /// Maximum time for the cluster to return to normal after a step, in seconds. It is measured
    /// from when the nodes that were down are restarted or resumed. Defaults to 30.
    pub recovery_s_max: Option<f64>,
    /// Maximum percentage by which the achieved rate may differ from the target rate.
    pub rate_deviation_percent_max: Option<f64>,
    /// If true, every node must finish the run as the leader of a partition that has made a
    /// decision.
    #[serde(default)]
    pub all_nodes_decide: bool,
    /// Capacity goals. Each specifies a minimum load under which every region must meet its goals.
    /// If a run's load is smaller, the report lists that capacity goal as not tested.
    #[serde(default)]
    pub capacity: Vec<Capacity>,
    /// Descriptions of goals that a chaos run cannot measure. Reports list them as not tested.
    #[serde(default)]
    pub unmeasured: Vec<String>,
}

/// The minimum load that a run needs in order to test a capacity goal, summed over all regions. A
/// field that is absent or 0 sets no minimum.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Capacity {
    /// Actions per second.
    pub rps: u64,
    /// Number of agents that send actions.
    pub agents: u64,
    /// Number of actions.
    pub actions: u64,
    /// Duration of the load, in seconds.
    pub for_s: u64,
}

fn three() -> u64 {
    3
}

fn twelve() -> u32 {
    12
}

impl Plan {
    /// Parses and validates a plan. The text is parsed as JSON if it starts with `{`, and as TOML
    /// otherwise. The error describes the first problem found.
    pub fn parse(text: &str) -> Result<Self, String> {
        let plan: Self = match text.trim_start().starts_with('{') {
            true => serde_json::from_str(text).map_err(|error| error.to_string())?,
            false => toml::from_str(text).map_err(|error| error.to_string())?,
        };
        plan.check().map(|()| plan)
    }

    fn check(&self) -> Result<(), String> {
        let check_range = |field: &str, value: u64, from: u64, to: u64| match (from..=to).contains(&value) {
            true => Ok(()),
            false => Err(format!("{field} is {value}, but must be between {from} and {to}")),
        };
        check_range("nodes", self.nodes, 1, NODES_MAX)?;
        let regions = self.regions.names().len() as u64;
        check_range("the number of regions", regions, 1, self.nodes)?;
        check_range("zones", self.zones, 1, NODES_MAX)?;
        check_range("partitions", self.partitions.into(), regions, 1_024)?;
        check_range("round_s", self.round_s, 1, SECONDS_MAX)?;
        check_range("load.rps", self.load.rps, 1, 1_000_000)?;
        check_range("load.agents", self.load.agents, regions, 10_000_000)?;
        check_range("the number of steps", self.steps.len() as u64, 0, STEPS_MAX as u64)?;
        self.regions.check()?;
        let mut previous_end_s = 0;
        for step in &self.steps {
            let label = format!("the step at {} s", step.at_s);
            check_range(&format!("for_s of {label}"), step.for_s, 1, SECONDS_MAX)?;
            if step.at_s < previous_end_s {
                return Err(format!("{label} starts before the previous step ends at {previous_end_s} s"));
            }
            previous_end_s = step.end_s();
            if previous_end_s > self.round_s {
                return Err(format!(
                    "{label} ends after the round (one pass through the plan's steps), which lasts {} s",
                    self.round_s
                ));
            }
            step.check().map_err(|error| format!("{label}: {error}"))?;
        }
        let adds_nodes = self.steps.iter().any(|step| matches!(step.kind, StepKind::Join | StepKind::Replace));
        if self.needs_host_names() && (self.needs_relays() || adds_nodes) {
            return Err("new-addresses cannot be combined with round_trips_ms, cut, slow, replace or join".to_owned());
        }
        if self.regions.has_round_trips() && adds_nodes {
            return Err("round_trips_ms cannot be combined with replace or join: new nodes have no relay".to_owned());
        }
        let has_step = |predicate: fn(StepKind) -> bool| self.steps.iter().any(|step| predicate(step.kind));
        if has_step(StepKind::delays_syncs) && has_step(StepKind::skews_clocks) {
            return Err("hung-disk and slow-disk cannot be combined with steps that skew clocks".to_owned());
        }
        if has_step(StepKind::restores) && (has_step(StepKind::moves_partitions) || self.needs_host_names()) {
            return Err(
                "a restore requires the initial nodes at their original addresses; remove the steps that change either"
                    .to_owned(),
            );
        }
        if !self.regions.is_multi_region() && self.steps.iter().any(|step| step.kind == StepKind::KillRegion) {
            return Err("kill-region requires several regions".to_owned());
        }
        Ok(())
    }

    /// Returns the steps to perform in a run that lasts `length`, each with its start time. The
    /// plan's steps are repeated in every round. Steps that would end after the run are omitted.
    pub fn schedule(&self, length: Duration) -> Vec<(Duration, &Step)> {
        let length_s = length.as_secs();
        let starts = (0..=length_s / self.round_s).map(|round| round * self.round_s);
        let all = starts.flat_map(|start| self.steps.iter().map(move |step| (start, step)));
        let within_run = all.filter(|(start, step)| start + step.end_s() <= length_s);
        within_run.map(|(start, step)| (Duration::from_secs(start + step.at_s), step)).collect()
    }

    /// Returns the region and zone of the node at the zero-based `index`.
    pub fn location(&self, index: usize) -> Location {
        self.regions.location(index, self.zones as usize)
    }

    /// Returns the target rate of each region's client, in actions per second.
    pub fn region_rps(&self) -> f64 {
        self.load.rps as f64 / self.regions.names().len() as f64
    }

    /// Returns `true` if traffic between nodes must pass through UDP relays, which delay or drop
    /// it.
    pub fn needs_relays(&self) -> bool {
        self.regions.has_round_trips() || self.steps.iter().any(|step| step.kind.is_network_fault())
    }

    /// Returns `true` if any step skews clocks.
    pub fn skews_clocks(&self) -> bool {
        self.steps.iter().any(|step| step.kind.skews_clocks())
    }

    /// Returns `true` if any step requires the cluster to have a backup.
    pub fn needs_backup(&self) -> bool {
        self.steps.iter().any(|step| step.kind.needs_backup())
    }

    /// Returns `true` if the nodes need host names because a step changes their IP addresses.
    pub fn needs_host_names(&self) -> bool {
        self.steps.iter().any(|step| step.kind == StepKind::NewAddresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "name = \"n\"\ndescription = \"a\"\nround_s = 20\nload = { rps = 100, agents = 10 }\n";

    fn with(steps: &str) -> Result<Plan, String> {
        Plan::parse(&format!("{HEAD}{steps}"))
    }

    #[test]
    fn a_plan_is_the_same_in_toml_and_json() {
        let plan = with("[[step]]\nat_s = 3\ndo = \"full-disk\"\nnode = 2\n").expect("a good plan");
        assert_eq!((plan.nodes, plan.steps[0].kind, plan.steps[0].for_s), (3, StepKind::FullDisk, 5));
        let json = serde_json::to_string(&plan).expect("JSON");
        assert_eq!(Plan::parse(&json), Ok(plan));
    }

    #[test]
    fn an_invalid_plan_is_rejected_with_a_reason() {
        for (steps, reason) in [
            ("[[step]]\nat_s = 3\ndo = \"dance\"\n", "dance"),
            ("[[step]]\nat_s = 3\ndo = \"kill\"\nnod = 2\n", "nod"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\nnode = 4\n", "the cluster chooses"),
            ("[[step]]\nat_s = 3\ndo = \"cut\"\n", "requires `direction`"),
            ("[[step]]\nat_s = 3\ndo = \"slow\"\n", "delay_ms"),
            ("[[step]]\nat_s = 3\ndo = \"slow-disk\"\ndelay_ms = 9\nfrom_start = true\n", "a `node`"),
            ("[[step]]\nat_s = 3\ndo = \"clock-jump\"\n", "ahead_s"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\n[[step]]\nat_s = 9\ndo = \"restore\"\n", "the initial nodes"),
            ("[[step]]\nat_s = 3\ndo = \"freeze\"\nkill = \"source\"\n", "only join, leave and replace"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\nduring = \"copy\"\n", "requires `kill`"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\n[[step]]\nat_s = 9\ndo = \"new-addresses\"\n", "or join"),
            ("[[step]]\nat_s = 3\ndo = \"kill-region\"\n", "several regions"),
            ("nodes = 1\nregions = [{ name = \"a\" }, { name = \"b\" }]\n", "the number of regions is 2"),
            ("regions = [{ name = \"a\", round_trips_ms = [1] }]\n[[step]]\nat_s = 3\ndo = \"join\"\n", "no relay"),
            ("[[step]]\nat_s = 18\ndo = \"kill\"\n", "after the round"),
            (
                "[[step]]\nat_s = 3\ndo = \"kill\"\n[[step]]\nat_s = 7\ndo = \"kill\"\n",
                "before the previous step ends at 8 s",
            ),
        ] {
            let message = with(steps).expect_err("a bad plan");
            assert!(message.contains(reason), "{message}");
        }
    }

    #[test]
    fn a_long_run_repeats_steps_and_a_short_run_omits_steps_that_do_not_fit() {
        let plan = with("[[step]]\nat_s = 2\ndo = \"kill\"\n[[step]]\nat_s = 10\ndo = \"freeze\"\n").expect("good");
        let times = |length_s| -> Vec<u64> {
            plan.schedule(Duration::from_secs(length_s)).iter().map(|(at, _)| at.as_secs()).collect()
        };
        assert_eq!(times(20), [2, 10]);
        assert_eq!(times(47), [2, 10, 22, 30, 42]);
        assert_eq!(times(14), [2]);
        assert!(times(6).is_empty());
    }
}
