//! Checks that Raft's quorums are the only ones that a cluster needs, and that growth does not weaken
//! them:
//!
//! - `quorum`: A partition decides whenever it and the control group have a quorum of healthy voters.
//! - `readiness`: A healthy node is ready whenever the control group has such a quorum.
//! - `growth`: Adding a node never lowers what a home survives.
//!
//! The checks count voters themselves. They must not use `Topology::survival`, which would accept
//! any rule that the production code also describes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_env::Clock;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::home::HomeSpec;
use nethical_protocol::topology::{Member, MemberState, ReplicaPlacement, Topology};

use super::Workload;
use crate::environment::RunningNode;
use crate::plan::fault::{Fault, ScheduledFault};
use crate::plan::{Plan, RECOVERY_MS};

/// Interval between two samples of the cluster's state.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// A node counts as healthy if each sync is delayed by less than this many milliseconds.
const HEALTHY_SYNC_MS: u64 = 1_000;
/// A node counts as healthy if its clock is wrong by at most this many milliseconds.
const HEALTHY_CLOCK_MS: u64 = 100;

/// Returns `true` if, at `now_ms`, `scheduled` leaves every running node healthy and connected.
fn spares_running_nodes(scheduled: &ScheduledFault, now_ms: u64) -> bool {
    match scheduled.fault {
        _ if now_ms < scheduled.at_ms => true,
        Fault::Kill { .. } | Fault::Power { .. } | Fault::ZoneLost { .. } | Fault::RegionLost { .. } => true,
        Fault::SlowDisk { delay_ms, .. } => delay_ms < HEALTHY_SYNC_MS || now_ms >= scheduled.end_ms(),
        Fault::Cut { .. }
        | Fault::BrokenLink { .. }
        | Fault::Firewall { .. }
        | Fault::Flap { .. }
        | Fault::Loss { .. } => now_ms >= scheduled.end_ms(),
        _ => false,
    }
}

impl Workload {
    /// Samples the cluster until the end of the plan. Reports a violation if a partition or a node is
    /// unavailable without a reason for [`RECOVERY_MS`], or if growth has weakened a home.
    pub async fn monitor_quorums(self, plan: Plan) {
        let mut failing_since: BTreeMap<(&str, String), Duration> = BTreeMap::new();
        let mut last_stable: Option<Arc<Topology>> = None;
        while self.now() + SAMPLE_EVERY < plan.length() {
            self.fleet.clock().sleep(SAMPLE_EVERY).await;
            let now = self.now();
            let Some(topology) = self.fleet.newest_topology() else { continue };

            let is_checked =
                plan.faults.iter().all(|scheduled| spares_running_nodes(scheduled, now.as_millis() as u64));
            let failures = if is_checked { self.unexplained_failures(&topology) } else { Vec::new() };
            failing_since.retain(|failure, _| failures.contains(failure));
            for failure in failures {
                let since = *failing_since.entry(failure.clone()).or_insert(now);
                if now - since >= Duration::from_millis(RECOVERY_MS) {
                    let (check, message) = failure;
                    return self
                        .fleet
                        .invariants()
                        .record_violation(check, format!("{message} for {} s", (now - since).as_secs()));
                }
            }

            let has_changed = last_stable.as_ref().is_none_or(|before| before.epoch != topology.epoch);
            if has_changed && self.is_stable(&topology) {
                if let Some(message) = last_stable.and_then(|before| weakened_home(&before, &topology)) {
                    return self.fleet.invariants().record_violation("growth", message);
                }
                last_stable = Some(topology);
            }
        }
    }

    /// Returns the check and a description for each partition that should decide but does not, and
    /// for each node that should be ready but is not.
    fn unexplained_failures(&self, topology: &Topology) -> Vec<(&'static str, String)> {
        let offsets_ms = &self.fleet.spec().wall_offset_ms;
        let mut healthy = self.fleet.running_nodes();
        healthy.retain(|(node, _)| {
            let offset_ms = offsets_ms.get(node.0 as usize - 1).map_or(0, |ms| ms.unsigned_abs());
            offset_ms <= HEALTHY_CLOCK_MS && !topology.has_left(*node)
        });
        if !has_quorum(&healthy, GroupId::CONTROL) {
            return Vec::new();
        }
        sometimes!(
            healthy.len() * 2 <= topology.active_members().count(),
            "a minority of the members had a control quorum"
        );
        let desired = topology.placement(GroupId::CONTROL).map_or(&[][..], |placement| &placement.desired);
        sometimes!(
            healthy.iter().filter(|(node, _)| desired.contains(node)).count() * 2 <= desired.len(),
            "a quorum of voters was a minority of the desired nodes"
        );

        let mut failures = Vec::new();
        for group in topology.partitions().filter(|group| has_quorum(&healthy, *group)) {
            let decides = healthy.iter().any(|(_, running)| {
                let leader = running.handles.replicas.partition(group).and_then(|replica| replica.leader_state());
                leader.is_some_and(|leader| leader.check_may_decide().is_ok())
            });
            if !decides {
                failures
                    .push(("quorum", format!("partition {group} had a quorum of healthy voters but did not decide")));
            }
        }
        for (node, running) in &healthy {
            let is_up = topology.member(*node).is_some_and(|member| member.state == MemberState::Up);
            if is_up
                && running.handles.replicas.starting_replicas().is_empty()
                && !running.handles.membership.is_ready()
            {
                failures.push(("readiness", format!("node {node} was healthy but not ready")));
            }
        }
        failures
    }
}

/// Returns `true` if the `healthy` nodes run a majority of the group's voters. The voters are those
/// of the most advanced replica. A group that is changing its voters is not checked.
fn has_quorum(healthy: &[(NodeId, RunningNode)], group: GroupId) -> bool {
    let replicas = healthy.iter().filter(|(_, running)| !running.handles.replicas.is_starting(group));
    let replicas: Vec<_> = replicas.filter_map(|(_, running)| running.handles.replicas.replica(group)).collect();
    let newest = replicas.iter().map(|replica| replica.progress()).max_by_key(|progress| progress.applied);
    newest.is_some_and(|progress| {
        let running = replicas.iter().filter(|replica| progress.voters_by_replica.contains_key(&replica.replica().0));
        !progress.is_joint && running.count() * 2 > progress.voters_by_replica.len()
    })
}

/// Describes a home that survives less in `after` than in `before`, provided that adding nodes is the
/// only difference between the two.
fn weakened_home(before: &Topology, after: &Topology) -> Option<String> {
    let is_unconstrained = |topology: &Topology| {
        topology.active_members().all(|member| member.state == MemberState::Up && !member.presumed_dead)
            && topology.groups.iter().all(|placement| !placement.is_pinned)
    };
    let has_grown = after.active_members().count() > before.active_members().count()
        && before.active_members().all(|member| !after.has_left(member.node));
    if !has_grown || !is_unconstrained(before) || !is_unconstrained(after) || after.replicas < 3 {
        return None;
    }
    sometimes!(true, "survival was compared before and after a node joined");

    let specs = before.homes.iter().filter(|home| !home.slots.is_empty()).map(|home| &home.spec);
    specs.filter(|spec| after.home(&spec.name).is_some_and(|home| home.spec == **spec)).find_map(|spec| {
        let old = Resilience::compute(before, spec);
        let new = Resilience::compute(after, spec);
        // An unreplicated home cannot keep the control group from being replicated for other homes.
        let needs_more_regions = new.level > 0 && !new.required_regions.is_subset(&old.required_regions);
        let is_worse = new.level < old.level || (new.level == old.level && needs_more_regions);
        is_worse.then(|| format!("adding a node changed home {} from {old:?} to {new:?}", spec.name))
    })
}

/// What a home survives.
#[derive(Debug)]
struct Resilience {
    /// 1 if the home survives the loss of any node, 2 for any zone, and 3 for any region.
    level: usize,
    /// The regions other than its own whose loss stops the home.
    required_regions: BTreeSet<String>,
}

impl Resilience {
    fn compute(topology: &Topology, home: &HomeSpec) -> Self {
        let is_required =
            |candidate: &&ReplicaPlacement| candidate.group == GroupId::CONTROL || candidate.home == home.name;
        let is_fatal = |fails: &dyn Fn(&Member) -> bool| {
            topology.groups.iter().filter(is_required).any(|placement| {
                let lost = placement
                    .desired
                    .iter()
                    .filter_map(|node| topology.member(*node))
                    .filter(|candidate| fails(candidate));
                lost.count() * 2 >= placement.desired.len()
            })
        };
        let domains: [fn(&Member, &Member) -> bool; 3] = [
            |one, other| one.node == other.node,
            |one, other| one.region == other.region && one.zone == other.zone,
            |one, other| one.region == other.region,
        ];
        let is_survived = |share_domain: &&fn(&Member, &Member) -> bool| {
            topology.active_members().all(|candidate| !is_fatal(&|other| share_domain(candidate, other)))
        };

        let regions =
            topology.active_members().map(|member| member.region.clone()).filter(|region| *region != home.region);
        Self {
            level: domains.iter().filter(is_survived).count(),
            required_regions: regions.filter(|region| is_fatal(&|member| member.region == *region)).collect(),
        }
    }
}
