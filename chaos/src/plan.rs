//! A run as data: the cluster, its load, the faults with their times, and the goals.
//!
//! Steps follow each other and never overlap. A run that is longer than the plan's round repeats
//! them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

mod regions;
mod step;

pub use regions::{Location, Region, Regions, Survive};
pub use step::{Part, Stage, Step, StepKind};

/// Maximum number of steps of a plan.
const STEPS_MAX: usize = 100;
/// Maximum length of a round and of a run, in seconds: a day.
pub const SECONDS_MAX: u64 = 86_400;
/// Maximum number of initial nodes.
pub const NODES_MAX: u64 = 10;

/// The plan of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Name of the plan.
    pub name: String,
    /// Its purpose, for the reader of a report.
    pub about: String,
    /// Number of initial nodes.
    #[serde(default = "three")]
    pub nodes: u64,
    /// Regions, which the nodes take in turns. Each has a home, and a client whose agents are at
    /// home there.
    #[serde(default)]
    pub regions: Regions,
    /// Number of zones in each region.
    #[serde(default = "three")]
    pub zones: u64,
    /// The failure that the homes survive; the cluster's default if absent.
    pub survive: Option<Survive>,
    /// Number of initial partitions, in all homes together.
    #[serde(default = "twelve")]
    pub partitions: u32,
    /// Length of a round, in seconds.
    pub round_s: u64,
    /// Load during the whole run.
    pub load: Rate,
    /// Bounds of what clients may notice.
    #[serde(default)]
    pub goals: Goals,
    /// Faults and planned changes, in the order of their times.
    #[serde(default, rename = "step")]
    pub steps: Vec<Step>,
}

/// The load of a plan. The regions have equal shares of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rate {
    /// Actions a second.
    pub rps: u64,
    /// Number of agents.
    pub agents: u64,
}

/// The goals of a run. Bounds hold for the client of each region. An absent one is not checked.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goals {
    /// Percentage of requests that may end without a decision.
    #[serde(default)]
    pub failed_percent_max: f64,
    /// Longest wait for an answer, in milliseconds.
    pub worst_ms_max: Option<f64>,
    /// 95th percentile of the latency in calm times, in milliseconds.
    pub p95_ms_max: Option<f64>,
    /// 99th percentile of the latency in calm times, in milliseconds.
    pub p99_ms_max: Option<f64>,
    /// 99th percentile while groups move, as a multiple of that in calm times.
    pub p99_in_moves_times_max: Option<f64>,
    /// Longest time until all is as before a step, in seconds; 30 if absent. It begins when the
    /// nodes that were down are started again.
    pub back_s_max: Option<f64>,
    /// Percentage by which the rate may miss its target.
    pub rate_off_percent_max: Option<f64>,
    /// True if every node must, at the end, lead a partition that has decided something.
    #[serde(default)]
    pub all_nodes_decide: bool,
    /// Sizes of load at which the bounds must hold. A smaller run does not test them.
    #[serde(default)]
    pub capacity: Vec<Capacity>,
    /// Goals in words that no run measures. Reports list them as not tested.
    #[serde(default)]
    pub unmeasured: Vec<String>,
}

/// The least size of a run, over all regions. A number that is absent or 0 demands nothing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Capacity {
    /// Actions a second.
    pub rps: u64,
    /// Number of agents that ask.
    pub agents: u64,
    /// Number of actions.
    pub actions: u64,
    /// Length of the load, in seconds.
    pub for_s: u64,
}

fn three() -> u64 {
    3
}

fn twelve() -> u32 {
    12
}

impl Plan {
    /// Reads a plan as TOML, or as JSON if the text begins with a brace. Names the first fault.
    pub fn parse(text: &str) -> Result<Self, String> {
        let plan: Self = match text.trim_start().starts_with('{') {
            true => serde_json::from_str(text).map_err(|error| error.to_string())?,
            false => toml::from_str(text).map_err(|error| error.to_string())?,
        };
        plan.check().map(|()| plan)
    }

    fn check(&self) -> Result<(), String> {
        let within = |what: &str, value: u64, from: u64, to: u64| match (from..=to).contains(&value) {
            true => Ok(()),
            false => Err(format!("{what} is {value}, and must be from {from} to {to}")),
        };
        within("nodes", self.nodes, 1, NODES_MAX)?;
        let regions = self.regions.names().len() as u64;
        within("the number of regions", regions, 1, self.nodes)?;
        within("zones", self.zones, 1, NODES_MAX)?;
        within("partitions", self.partitions.into(), regions, 1_024)?;
        within("round_s", self.round_s, 1, SECONDS_MAX)?;
        within("load.rps", self.load.rps, 1, 1_000_000)?;
        within("load.agents", self.load.agents, regions, 10_000_000)?;
        within("the number of steps", self.steps.len() as u64, 0, STEPS_MAX as u64)?;
        self.regions.check()?;
        let mut free_from_s = 0;
        for step in &self.steps {
            let place = format!("the step at {} s", step.at_s);
            within(&format!("for_s of {place}"), step.for_s, 1, SECONDS_MAX)?;
            if step.at_s < free_from_s {
                return Err(format!("{place} begins before the last one ends, at {free_from_s} s"));
            }
            free_from_s = step.end_s();
            if free_from_s > self.round_s {
                return Err(format!("{place} ends after the round of {} s", self.round_s));
            }
            step.check().map_err(|why| format!("{place}: {why}"))?;
        }
        let adds_nodes = self.steps.iter().any(|step| matches!(step.deed, StepKind::Join | StepKind::Replace));
        if self.needs_names() && (self.needs_relays() || adds_nodes) {
            return Err("new-addresses goes with neither round trips, cut, slow, replace nor join".to_owned());
        }
        if self.regions.have_round_trips() && adds_nodes {
            return Err("round trips go with neither replace nor join: a new node has no relay".to_owned());
        }
        let has = |is: fn(StepKind) -> bool| self.steps.iter().any(|step| is(step.deed));
        if has(StepKind::restores) && (has(StepKind::moves_groups) || self.needs_names()) {
            return Err("a restore needs the initial nodes at their first addresses".to_owned());
        }
        if !self.regions.are_several() && self.steps.iter().any(|step| step.deed == StepKind::KillRegion) {
            return Err("kill-region needs several regions".to_owned());
        }
        Ok(())
    }

    /// Returns the steps of a run of this length with their times, round after round. Leaves out
    /// those that would end after it.
    pub fn schedule(&self, length: Duration) -> Vec<(Duration, &Step)> {
        let length_s = length.as_secs();
        let starts = (0..=length_s / self.round_s).map(|round| round * self.round_s);
        let all = starts.flat_map(|start| self.steps.iter().map(move |step| (start, step)));
        let fitting = all.filter(|(start, step)| start + step.end_s() <= length_s);
        fitting.map(|(start, step)| (Duration::from_secs(start + step.at_s), step)).collect()
    }

    /// Returns the location of the node at `index`, from 0.
    pub fn location(&self, index: usize) -> Location {
        self.regions.location(index, self.zones as usize)
    }

    /// Returns the actions a second of each region's client.
    pub fn region_rps(&self) -> f64 {
        self.load.rps as f64 / self.regions.names().len() as f64
    }

    /// Returns true if the nodes need relays between them.
    pub fn needs_relays(&self) -> bool {
        self.regions.have_round_trips() || self.steps.iter().any(|step| step.deed.is_on_link())
    }

    /// Returns true if a step moves clocks.
    pub fn moves_clocks(&self) -> bool {
        self.steps.iter().any(|step| step.deed.moves_clocks())
    }

    /// Returns true if the cluster needs a backup.
    pub fn needs_backup(&self) -> bool {
        self.steps.iter().any(|step| step.deed.needs_backup())
    }

    /// Returns true if the nodes need names, because their addresses change.
    pub fn needs_names(&self) -> bool {
        self.steps.iter().any(|step| step.deed == StepKind::NewAddresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "name = \"n\"\nabout = \"a\"\nround_s = 20\nload = { rps = 100, agents = 10 }\n";

    fn with(steps: &str) -> Result<Plan, String> {
        Plan::parse(&format!("{HEAD}{steps}"))
    }

    #[test]
    fn a_plan_is_the_same_in_toml_and_json() {
        let plan = with("[[step]]\nat_s = 3\ndo = \"full-disk\"\nnode = 2\n").expect("a good plan");
        assert_eq!((plan.nodes, plan.steps[0].deed, plan.steps[0].for_s), (3, StepKind::FullDisk, 5));
        let json = serde_json::to_string(&plan).expect("JSON");
        assert_eq!(Plan::parse(&json), Ok(plan));
    }

    #[test]
    fn a_bad_plan_is_refused_with_its_reason() {
        for (steps, reason) in [
            ("[[step]]\nat_s = 3\ndo = \"dance\"\n", "dance"),
            ("[[step]]\nat_s = 3\ndo = \"kill\"\nnod = 2\n", "nod"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\nnode = 4\n", "the cluster chooses"),
            ("[[step]]\nat_s = 3\ndo = \"cut\"\n", "a way"),
            ("[[step]]\nat_s = 3\ndo = \"slow\"\n", "delay_ms"),
            ("[[step]]\nat_s = 3\ndo = \"clock-jump\"\n", "ahead_s"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\n[[step]]\nat_s = 9\ndo = \"restore\"\n", "the initial nodes"),
            ("[[step]]\nat_s = 3\ndo = \"freeze\"\nkill = \"source\"\n", "only join, leave and replace"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\nduring = \"copy\"\n", "add kill"),
            ("[[step]]\nat_s = 3\ndo = \"join\"\n[[step]]\nat_s = 9\ndo = \"new-addresses\"\n", "nor join"),
            ("[[step]]\nat_s = 3\ndo = \"kill-region\"\n", "several regions"),
            ("nodes = 1\nregions = [{ name = \"a\" }, { name = \"b\" }]\n", "the number of regions is 2"),
            ("regions = [{ name = \"a\", round_trips_ms = [1] }]\n[[step]]\nat_s = 3\ndo = \"join\"\n", "no relay"),
            ("[[step]]\nat_s = 18\ndo = \"kill\"\n", "after the round"),
            (
                "[[step]]\nat_s = 3\ndo = \"kill\"\n[[step]]\nat_s = 7\ndo = \"kill\"\n",
                "before the last one ends, at 8 s",
            ),
        ] {
            let message = with(steps).expect_err("a bad plan");
            assert!(message.contains(reason), "{message}");
        }
    }

    #[test]
    fn a_long_run_repeats_the_steps_and_a_short_one_leaves_out_what_does_not_fit() {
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
