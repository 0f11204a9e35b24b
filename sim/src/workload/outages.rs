//! Checks that agents keep receiving decisions during the loss of a zone, a region or some nodes.
//! An agent is checked only if all partitions of its home and the control group keep a quorum.
//!
//! The guarantee covers only an outage that starts while the cluster is stable and no other fault
//! is active, so other outages are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;

use nethical_env::Clock;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;

use super::{Workload, agent_name};
use crate::engine::rng;
use crate::plan::Plan;
use crate::plan::fault::{Entry, Fault};

/// Time before an outage in which no other fault may be active, in milliseconds.
const QUIET_MS: u64 = 2_000;
/// Pause between two requests from the same agent.
const PAUSE: Duration = Duration::from_millis(400);
/// Client number under which the requests during an outage appear in traces.
const CLIENT: u32 = 2_000;

/// Returns the outages that the `survival` check evaluates. An outage qualifies if the plan defines
/// homes, no other fault overlaps the outage, and the outage lasts longer than a request is allowed
/// to wait.
pub fn judged(plan: &Plan) -> impl Iterator<Item = &Entry> {
    plan.faults.iter().filter(|entry| {
        let is_outage = matches!(entry.fault, Fault::Power { .. } | Fault::ZoneLost { .. } | Fault::RegionLost { .. });
        is_outage && !plan.fleet.homes.is_empty() && entry.for_ms > plan.fleet.stall_ms_max() && is_alone(plan, entry)
    })
}

/// Returns `true` if no other fault is active during `entry` or shortly before it.
pub(super) fn is_alone(plan: &Plan, entry: &Entry) -> bool {
    let is_apart = |other: &Entry| other.until_ms() + QUIET_MS <= entry.at_ms || other.at_ms >= entry.until_ms();
    plan.faults.iter().all(|other| other.id == entry.id || is_apart(other))
}

impl Workload {
    /// Sends requests throughout an outage, and reports a violation if a request waits too long. It
    /// uses one agent per tenant in each home that should survive the outage.
    pub async fn watch_outage(self, entry: Entry) {
        self.fleet.clock().reach(Duration::from_millis(entry.at_ms.saturating_sub(1))).await;
        let Some(topology) = self.fleet.newest_topology().filter(|topology| self.is_at_rest(topology)) else { return };
        let lost: Vec<NodeId> = entry.fault.nodes(self.fleet.spec()).into_iter().map(NodeId).collect();
        let mut agents = BTreeMap::new();
        for (tenant, count) in self.agents() {
            // The tenant's default home must survive too, because partitions in that home grant the
            // leases for the tenant's shared limits.
            if survives(&topology, self.work.homes.tenant(tenant).default_home_name(), &lost) {
                let named = (0..count).map(agent_name);
                agents.extend(named.map(|agent| ((tenant, self.fleet.homes().of_agent(tenant, &agent)), agent)));
            }
        }
        agents.retain(|(_, home), _| survives(&topology, home, &lost));
        let asking: Vec<_> = agents.iter().map(|((tenant, _), agent)| self.ask_during(&entry, tenant, agent)).collect();
        join_all(asking).await;
        sometimes!(!agents.is_empty(), "an outage was survived");
    }

    /// Returns `true` if all members are running and ready, and no topology change is in progress
    /// or due.
    pub(super) fn is_at_rest(&self, topology: &Topology) -> bool {
        let members: BTreeSet<NodeId> = topology.active().map(|member| member.node).collect();
        let is_ready = |node: &NodeId| {
            self.fleet
                .node(*node)
                .is_some_and(|running| running.handles.membership.ready().iter().all(|check| check.ok))
        };
        members.iter().all(is_ready) && !topology.is_changing() && topology.next(&members, &BTreeSet::new()).is_none()
    }

    async fn ask_during(&self, entry: &Entry, tenant: &str, agent: &str) {
        let mut rng = rng::fork(self.seed, &format!("fault {} {tenant} {agent}", entry.id));
        let until = Duration::from_millis(entry.until_ms());
        while self.now() < until {
            let asked = self.now();
            let action = self.action(tenant, agent, &mut rng);
            self.settle(CLIENT, vec![action], &mut rng).await;
            let stalled_ms = (self.now().min(until) - asked).as_millis() as u64;
            if stalled_ms > self.fleet.spec().stall_ms_max() {
                let what = format!(
                    "during the fault `{}`, {agent} of {tenant} waited {stalled_ms} ms for a response, which is too \
                     long",
                    entry.fault.words()
                );
                return self.fleet.watch().violated("survival", what);
            }
            self.fleet.clock().sleep(PAUSE).await;
        }
    }
}

/// Returns `true` if the control group and the partitions of `home` keep a quorum without the `lost`
/// nodes. Returns `false` if none of these nodes is a member.
fn survives(topology: &Topology, home: &str, lost: &[NodeId]) -> bool {
    let mut needed = topology.groups.iter().filter(|one| one.group == GroupId::CONTROL || one.home == home);
    topology.active().any(|member| lost.contains(&member.node))
        && needed.all(|one| one.wanted.iter().filter(|node| lost.contains(node)).count() * 2 < one.wanted.len())
}
