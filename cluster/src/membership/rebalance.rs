//! Moves replicas while this node leads the control group, and reports this node to the others.
//!
//! [`Topology::next`](nethical_protocol::topology::Topology::next) chooses one change at a time.
//! Each is a control event, so the next leader continues where this one stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_protocol::topology::{Addresses, Change, MemberState, Topology};

use crate::control::change::{change, propose_here};
use crate::control::messages::ChangeRulesV1;
use crate::membership::Membership;
use crate::membership::placements::present;
use crate::replicas::leaders::{confirmed_leader, control_led_here};
use crate::rules::topology::TopologyChangeV1;
use crate::rules::{self, ControlCommandV1};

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

/// Runs until the node stops.
pub async fn run(membership: Arc<Membership>) {
    let mut invitations = Invitations::default();
    // A new node is not ready before its report.
    timeout(&*membership.env.clock, ROUND, membership.topology.current()).await;
    report(&membership).await;
    loop {
        membership.env.clock.sleep(ROUND).await;
        report(&membership).await;
        let stale = invitations.stale(&membership.topology.now(), membership.env.clock.now());
        if control_led_here(&membership.replicas).is_some() {
            step(&membership, stale).await;
        }
    }
}

/// Reports this node's addresses if the others have other ones. An invited node joins with this.
async fn report(membership: &Arc<Membership>) {
    let (topology, options) = (membership.topology.now(), &membership.options);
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

/// Proposes the next change of the topology, if there is one. Ends a `stale` invitation first.
async fn step(membership: &Arc<Membership>, stale: Option<NodeId>) {
    let Ok(control) = confirmed_leader(&membership.replicas).await else { return };
    // This node's copy may be behind what its own log has.
    let known = rules::topology::of(control.machine.lock().state.events());
    let topology = known.unwrap_or_else(|| (*membership.topology.now()).clone());
    let present = present(membership);
    let ended = stale.map(|node| Change::Became { node, state: MemberState::Left });
    let Some(next) = ended.or_else(|| topology.next(&present, &membership.machine.short())) else { return };
    tracing::info!(change = ?next, "the topology changes");
    let request = ControlCommandV1::Topology(TopologyChangeV1 { bootstrapped: Some(topology), change: next });
    match propose_here(&membership.control, &control, "", request).await {
        Ok(_) => sometimes!(true, "a partition was placed on other nodes"),
        Err(problem) => tracing::debug!(%problem, "the topology changes later"),
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::topology::Member;

    use super::*;

    #[test]
    fn an_invitation_is_stale_after_a_day_unless_it_was_used() {
        let with = |state| {
            let member = Member { node: NodeId(4), region: String::new(), state, addresses: Addresses::default() };
            Topology { members: vec![member], ..Topology::default() }
        };
        let (mut invitations, open) = (Invitations::default(), with(MemberState::Invited));
        let found = [ROUND, INVITED_FOR, ROUND + INVITED_FOR].map(|now| invitations.stale(&open, now));
        assert_eq!(found, [None, None, Some(NodeId(4))]);
        assert_eq!(invitations.stale(&with(MemberState::Up), INVITED_FOR * 2), None);
    }
}
