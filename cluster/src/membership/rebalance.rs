//! Moves replicas while this node leads the control group, and reports this node to the others.
//!
//! [`Topology::next`](nethical_protocol::topology::Topology::next) chooses one change at a time.
//! Each is a control event, so the next leader continues where this one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_protocol::topology::{Addresses, Change, MemberState, Topology};

use crate::control::change::{change, propose_as_leader, topology_of};
use crate::control::messages::ChangeRulesV1;
use crate::membership::Membership;
use crate::membership::placements::present;
use crate::replicas::leaders::{confirmed_leader, local_control_leader};
use crate::rules::ControlCommandV1;
use crate::rules::topology::TopologyChangeV1;

/// Interval between two rounds.
const ROUND: Duration = Duration::from_secs(1);
/// Time after which an invitation that nobody has used ends.
const INVITED_FOR: Duration = Duration::from_secs(24 * 3_600);

/// Open invitations, each with the time at which this process first saw it.
#[derive(Default)]
struct Invitations(BTreeMap<NodeId, Duration>);

impl Invitations {
    /// Notes new and used invitations. Returns a node whose invitation is too old.
    fn stale(&mut self, topology: &Topology, now: Duration) -> Option<NodeId> {
        let open = topology.members.iter().filter(|member| member.state == MemberState::Invited);
        self.0 = open.map(|member| (member.node, self.0.get(&member.node).copied().unwrap_or(now))).collect();
        self.0.iter().find(|(_, since)| **since + INVITED_FOR <= now).map(|(node, _)| *node)
    }
}

/// Members that cannot be reached, each with the time at which this process first missed it.
#[derive(Default)]
struct Absences(BTreeMap<NodeId, Duration>);

impl Absences {
    /// Notes who is absent. Returns the change for a member that has been so for `limit`, or that
    /// counts as silent and is back. A limit of zero is never reached.
    fn change(
        &mut self,
        topology: &Topology,
        present: &BTreeSet<NodeId>,
        limit: Duration,
        now: Duration,
    ) -> Option<Change> {
        let absent = topology.active().filter(|member| !present.contains(&member.node));
        self.0 = absent.map(|member| (member.node, self.0.get(&member.node).copied().unwrap_or(now))).collect();
        topology.active().find_map(|member| {
            let presumed_dead = match self.0.get(&member.node) {
                Some(since) => member.presumed_dead || (!limit.is_zero() && *since + limit <= now),
                None => false,
            };
            (presumed_dead != member.presumed_dead).then_some(Change::PresumedDead { node: member.node, presumed_dead })
        })
    }
}

/// Runs until the node stops.
pub async fn run(membership: Arc<Membership>) {
    let mut invitations = Invitations::default();
    let mut absences = Absences::default();
    let replace_after = Duration::from_secs(membership.options.replace_after_s);
    let mut warned = None;
    // A new node is not ready before its report.
    timeout(&*membership.env.clock, ROUND, membership.topology.current()).await;
    report(&membership).await;
    loop {
        membership.env.clock.tick(ROUND).await;
        report(&membership).await;
        let warning = membership.home_warning();
        warning.iter().filter(|_| warning != warned).for_each(|warning| tracing::warn!("{warning}"));
        warned = warning;
        report_region(&membership).await;
        let topology = membership.topology.now();
        let now = membership.env.clock.now();
        let ended = invitations.stale(&topology, now).map(|node| Change::Became { node, state: MemberState::Left });
        if local_control_leader(&membership.replicas).is_none() || membership.topology.bootstrap_record().is_none() {
            // Absences count only while this node leads: otherwise it may be cut off itself.
            absences = Absences::default();
            continue;
        }
        let silent = absences.change(&topology, &present(&membership), replace_after, now);
        step(&membership, ended.or(silent)).await;
    }
}

/// Reports the round trips from this node's region, and then gives the region a home if it has
/// none. Of the region's nodes, the first that can be reached does this.
async fn report_region(membership: &Arc<Membership>) {
    let topology = membership.topology.now();
    let present = present(membership);
    let options = &membership.options;
    let mut near =
        topology.active().filter(|member| member.region == options.region() && present.contains(&member.node));
    if !membership.topology.is_current()
        || topology.homes.is_empty()
        || near.next().is_none_or(|first| first.node != options.node)
    {
        return;
    }
    let round_trips_ms = membership.round_trips.corrections(&topology, options.node);
    let has_home =
        topology.homes.iter().any(|home| home.spec.name == options.home.name || home.spec.region == options.region());
    let report = match round_trips_ms.is_empty() {
        false => Change::Measured { node: options.node, round_trips_ms },
        true if has_home => return,
        true => Change::HomeCreated(options.home.clone()),
    };
    // `nethical status` names a region without a home.
    if topology.check(&report) == Ok(true)
        && let Err(problem) = change(&membership.control, ChangeRulesV1::Topology(report)).await
    {
        tracing::debug!(%problem, "this node's region is reported later");
    }
}

/// Reports this node's addresses if the others have other ones. An invited node joins with this.
async fn report(membership: &Arc<Membership>) {
    let topology = membership.topology.now();
    let options = &membership.options;
    let Some(member) = topology.member(options.node).filter(|_| topology.epoch > 0) else { return };
    let own = options.addresses.iter().find(|(node, _)| *node == options.node);
    let Some((node, addresses)) = own.filter(|(_, addresses)| *addresses != Addresses::default()) else { return };
    if member.state == MemberState::Left || (member.state != MemberState::Invited && member.addresses == *addresses) {
        return;
    }
    let announced = Change::Announced { node: *node, addresses: addresses.clone() };
    if let Err(problem) = change(&membership.control, ChangeRulesV1::Topology(announced)).await {
        tracing::debug!(%problem, "this node's addresses are reported later");
    }
}

/// Proposes the next change of the topology, if there is one. One that is `due` comes first.
async fn step(membership: &Arc<Membership>, due: Option<Change>) {
    let Ok(control) = confirmed_leader(&membership.replicas).await else { return };
    let topology = topology_of(&membership.control, &control);
    let present = present(membership);
    let Some(next) = due.or_else(|| topology.next(&present, &membership.machine.short())) else { return };
    tracing::info!(change = ?next, "the topology changes");
    let request = ControlCommandV1::Topology(TopologyChangeV1 { bootstrapped: Some(topology), change: next });
    match propose_as_leader(&membership.control, &control, "", request).await {
        Ok(_) => sometimes!(true, "a partition was placed on other nodes"),
        Err(problem) => tracing::debug!(%problem, "the topology changes later"),
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::Member;

    use super::*;

    #[test]
    fn a_member_is_silent_after_an_unbroken_absence_and_until_it_answers() {
        let mut topology = Topology::initial(&[1, 2].map(|node| RingNode::in_region(NodeId(node), "a")), 3);
        let mut absences = Absences::default();
        let steps = [(0, false), (200, true), (300, false), (599, false), (600, false), (601, false), (602, true)];
        let silent = steps.map(|(now_s, answers)| {
            let present = (1..=1 + u64::from(answers)).map(NodeId).collect();
            let change = absences.change(&topology, &present, Duration::from_secs(300), Duration::from_secs(now_s));
            change.iter().for_each(|change| topology.fold(change));
            topology.members[1].presumed_dead
        });
        assert_eq!((silent, topology.epoch), ([false, false, false, false, true, true, false], 2));
    }

    #[test]
    fn an_invitation_is_stale_after_a_day_unless_it_was_used() {
        let with = |state| {
            let member = Member::new(&RingNode::in_region(NodeId(4), "a"), state);
            Topology { members: vec![member], ..Topology::default() }
        };
        let mut invitations = Invitations::default();
        let open = with(MemberState::Invited);
        let found = [ROUND, INVITED_FOR, ROUND + INVITED_FOR].map(|now| invitations.stale(&open, now));
        assert_eq!(found, [None, None, Some(NodeId(4))]);
        assert_eq!(invitations.stale(&with(MemberState::Up), INVITED_FOR * 2), None);
    }
}
