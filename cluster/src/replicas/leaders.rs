//! Finds the leaders of groups, and confirms this node's own leadership.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_replicate::group::Group;
use nethical_world::timeout;

use crate::actor::term::Lead;
use crate::groups::partition::PartitionReplica;
use crate::groups::{Core, Plain, meta};
use crate::zone::ControlMachine;

/// Time limit for a quorum to confirm a leader that answers a starting peer.
const CONFIRM_PATIENCE: Duration = Duration::from_millis(500);

/// Number of maximum election timeouts without an answer from a quorum after which a leader counts
/// as none.
const SILENT_ELECTIONS: u32 = 2;

/// Time that a leader has for its answer before anybody looks whether it still leads.
const GRACE: Duration = Duration::from_millis(500);
/// Interval between such looks.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Silence of a node that means something without a common group. Probes come once a second.
const SILENT_MIN: Duration = Duration::from_millis(1_500);

impl Core {
    /// Awaits an answer of a group's leader. `None` once the group has elected another one: a node
    /// that is frozen or cut off would let the whole time limit pass. The outcome is then unknown.
    pub async fn while_leading<T>(&self, group: GroupId, leader: NodeId, answer: impl Future<Output = T>) -> Option<T> {
        let (mut answer, mut wait) = (std::pin::pin!(answer), GRACE);
        loop {
            if let Some(answer) = timeout(&*self.shared.world.clock, wait, &mut answer).await {
                return Some(answer);
            }
            if self.is_replaced(group, leader) {
                return None;
            }
            wait = LOOK_EVERY;
        }
    }

    /// True if a node is silent, and its group has another leader or has had the time to elect one.
    fn is_replaced(&self, group: GroupId, leader: NodeId) -> bool {
        let Some(silent_for) = self.shared.world.directory.silence().remove(&leader) else { return false };
        let election = Duration::from_millis(self.shared.options.timing.election_max_ms) * SILENT_ELECTIONS;
        match self.followed(group) {
            Some(followed) => followed != leader && silent_for >= GRACE,
            None => silent_for >= election.max(SILENT_MIN),
        }
    }

    /// True if this node leads a group and a quorum confirms it now.
    pub async fn confirms(&self, group: GroupId) -> bool {
        let leads = |group: &Group| group.leadership().borrow().here;
        let Some(replica) = self.replica(group).filter(leads) else { return false };
        matches!(timeout(&*self.shared.world.clock, CONFIRM_PATIENCE, replica.confirm()).await, Some(Ok(())))
    }

    /// Time since a quorum last answered this leader. `None` if that is recent, on other replicas,
    /// and for a leader that is the only voter.
    pub fn unheeded_for(&self, group: &Group) -> Option<Duration> {
        let patience = Duration::from_millis(self.shared.options.timing.election_max_ms) * SILENT_ELECTIONS;
        let silent_for = group.unanswered_for().filter(|silent_for| *silent_for > patience)?;
        (group.progress().voting.len() > 1).then_some(silent_for)
    }

    /// True if this node leads a group and a quorum has answered it lately.
    pub fn is_heeded(&self, group: &Group) -> bool {
        group.leadership().borrow().here && self.unheeded_for(group).is_none()
    }

    /// Leader that this node's replica of a group follows. `None` if the group is not wanted here:
    /// a replica that was removed may follow a leader of the past.
    pub fn followed(&self, group: GroupId) -> Option<NodeId> {
        let is_wanted = self.placed(group).contains(&self.shared.options.node);
        let replica = self.replica(group).filter(|_| is_wanted)?;
        let leadership = *replica.leadership().borrow();
        leadership.leader
    }
}

/// Group of an agent. The tenant must exist.
pub fn group_of_agent(core: &Core, tenant: &str, agent: &str) -> Result<GroupId, Problem> {
    let view = core.shared.view();
    let tenant = view.tenant(tenant).ok_or_else(|| core.shared.no_tenant(tenant))?;
    let founding = core
        .founding()
        .ok_or_else(|| Problem::new(Code::NotReady, "this node has not joined its zone yet").retry_after_ms(500))?;
    let slot = nethical_protocol::slot::slot_of(&tenant.spec.tenant, agent, tenant.spec.placement);
    Ok(meta::group_of(&founding, slot))
}

/// This node's term as leader of a group. The error names the node to ask instead.
pub fn lead_of(core: &Core, group: GroupId) -> Result<(Arc<PartitionReplica>, Arc<Lead>), Option<u64>> {
    let replica = core.partition(group).ok_or(None)?;
    let leader = replica.group.leadership().borrow().leader.map(|node| node.0);
    let lead = replica.lead().ok_or(leader)?;
    Ok((replica, lead))
}

/// Like [`lead_of`], but also waits up to `patience` until a quorum confirms the leadership. The
/// state read afterwards includes everything acknowledged before.
pub async fn confirmed_lead(
    core: &Core,
    group: GroupId,
    patience: Duration,
) -> Result<(Arc<PartitionReplica>, Arc<Lead>), Option<u64>> {
    let (replica, lead) = lead_of(core, group)?;
    match timeout(&*core.shared.world.clock, patience, replica.group.confirm()).await {
        Some(Ok(())) => Ok((replica, lead)),
        _ => Err(None),
    }
}

/// Time limit for one fetch or change over the network.
pub(crate) const CALL_PATIENCE: Duration = Duration::from_secs(2);

/// This node's replica of the control group, if there is one.
pub(crate) fn control_here(core: &Core) -> Option<Plain<ControlMachine>> {
    core.control.read().clone()
}

/// Node to ask as leader of the control group: this node if it leads, else the last one that was
/// named, the one that this node's replica follows, or any member.
pub(crate) fn control_leader(core: &Core) -> Option<NodeId> {
    let own = core.shared.options.node;
    if control_here(core).is_some_and(|control| control.group.leadership().borrow().here) {
        return Some(own);
    }
    let named = *core.control_hint.lock();
    named.or_else(|| core.followed(GroupId::CONTROL)).filter(|node| *node != own).or_else(|| candidates(core).next())
}

/// Chooses whom to ask next, because `asked` does not lead the control group. `hint` is its answer.
///
/// A replica that was removed follows a leader of the past for ever, so hints could lead in a
/// circle. Now and then this node ignores them.
pub(crate) fn look_for_control(core: &Core, asked: Option<NodeId>, hint: Option<u64>) {
    let mut dice = [0; 2];
    core.shared.world.scope.fill(&mut dice);
    let hint = hint.map(NodeId).filter(|node| Some(*node) != asked && *node != core.shared.options.node);
    let hint = hint.or_else(|| core.followed(GroupId::CONTROL).filter(|node| Some(*node) != asked));
    let others: Vec<NodeId> = candidates(core).filter(|node| Some(*node) != asked).collect();
    let any = others.get(usize::from(dice[1]) % others.len().max(1)).copied();
    *core.control_hint.lock() = hint.filter(|_| dice[0] >= 64).or(any);
}

/// Other nodes that may lead the control group or know who does, the likely ones first.
fn candidates(core: &Core) -> impl Iterator<Item = NodeId> + use<> {
    let (own, holders) = (core.shared.options.node, core.holders(GroupId::CONTROL));
    // All founding members may have left before this node joined. It then knows only configured
    // ones.
    let is_new = core.shared.topology.now().epoch == 0;
    let configured = core.shared.options.nodes.iter().map(|member| member.node).filter(|_| is_new);
    let rest = core.peers().into_iter().chain(configured).filter(|node| !holders.contains(node));
    let rest: Vec<NodeId> = rest.collect();
    holders.into_iter().chain(rest).filter(move |node| *node != own)
}

/// This node's replica of the control group, if a quorum has just confirmed it as leader.
pub(crate) async fn confirmed_leader(core: &Core) -> Result<Plain<ControlMachine>, Option<u64>> {
    let hint = || core.followed(GroupId::CONTROL).map(|node| node.0);
    let control = control_here(core).ok_or_else(hint)?;
    if !control.group.leadership().borrow().here {
        return Err(hint());
    }
    match timeout(&*core.shared.world.clock, CALL_PATIENCE, control.group.confirm()).await {
        Some(Ok(())) => Ok(control),
        _ => Err(None),
    }
}
