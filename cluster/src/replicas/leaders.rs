//! Finds the leaders of groups, and confirms this node's own leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_env::timeout;
use nethical_ledger::ledger::Ledger;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::group::Group;

use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::{LocalReplicas, SystemReplica};
use crate::rules::ControlMachine;
use crate::runtime::rpc::{DataScope, LeaderError, LeaderResponse, RpcRequest};

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// Time limit for a quorum to confirm a leader that answers a starting peer.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// Number of maximum election timeouts without an answer from a quorum after which a leader counts
/// as none.
const SILENT_ELECTIONS: u32 = 2;

/// Time that a leader has for its answer before anybody looks whether it still leads.
const GRACE: Duration = Duration::from_millis(500);
/// Interval between such looks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Silence of a node that means something without a common group. Probes come once a second.
const SILENT_MIN: Duration = Duration::from_millis(1_500);

/// Group of an agent. The tenant must exist, and this node must be within the agent's residency.
pub fn group_of_agent(replicas: &LocalReplicas, tenant: &str, agent: &str) -> Result<GroupId, Problem> {
    let tenant = replicas.rules.tenant(tenant)?;
    let group = replicas.topology.now().partition_of_agent(&tenant.spec, agent).ok_or_else(unknown_home)?;
    replicas.residency().check_partition(group).map(|()| group)
}

/// Problem for an agent whose home is pending, or unknown to this node.
pub fn unknown_home() -> Problem {
    Problem::new(Code::NotReady, "the agent's home is not settled yet, or not known to this node").retry_after_ms(200)
}

/// Problem for an agent whose slot is not decided in the partition that was asked.
pub fn wrong_partition_error() -> Problem {
    Problem::new(Code::NotReady, "the agent's slot is being handed to another partition").retry_after_ms(100)
}

/// Fails if agents have left a ledger in a handoff of whose end the asking node does not know: it
/// might find them nowhere. See [`call_owners`].
pub fn check_handoffs_known(ledger: &Ledger, ended_below: u64) -> Result<(), Problem> {
    if ledger.ownership().last_release.is_some_and(|id| id >= ended_below) {
        Err(wrong_partition_error())
    } else {
        Ok(())
    }
}

/// This node's term as leader of a group. The error names the node to ask instead.
pub fn local_leader(
    replicas: &LocalReplicas,
    group: GroupId,
) -> Result<(Arc<PartitionReplica>, Arc<LeaderState>), Option<u64>> {
    let replica = replicas.partition(group).ok_or(None)?;
    let leader = replica.group.leadership().borrow().leader.map(|node| node.0);
    let leader_state = replica.leader_state().ok_or(leader)?;
    Ok((replica, leader_state))
}

/// Like [`local_leader`], but also waits up to `max_wait` until a quorum confirms the leadership. The
/// state read afterwards includes everything acknowledged before.
pub async fn confirmed_local_leader(
    replicas: &LocalReplicas,
    group: GroupId,
    max_wait: Duration,
) -> Result<(Arc<PartitionReplica>, Arc<LeaderState>), Option<u64>> {
    let (replica, leader_state) = local_leader(replicas, group)?;
    match timeout(&*replicas.env.clock, max_wait, replica.group.confirm()).await {
        Some(Ok(())) => Ok((replica, leader_state)),
        _ => Err(None),
    }
}

/// Time limit for one fetch or change over the network.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's replica of the control group, if there is one.
pub(crate) fn local_control_replica(replicas: &LocalReplicas) -> Option<SystemReplica<ControlMachine>> {
    replicas.control.read().clone()
}

/// This node's replica of the control group, if it is the leader and is cleared to act. No quorum
/// has confirmed that.
pub(crate) fn local_control_leader(replicas: &LocalReplicas) -> Option<SystemReplica<ControlMachine>> {
    let is_cleared = replicas.backup.require_backup_checked(GroupId::CONTROL).is_ok();
    local_control_replica(replicas).filter(|control| is_cleared && control.group.leadership().borrow().here)
}

/// Node to ask as leader of the control group: this node if it leads, else the last one that was
/// named, the one that this node's replica follows, or any member.
pub(crate) fn control_leader(replicas: &LocalReplicas) -> Option<NodeId> {
    let own = replicas.options.node;
    if local_control_leader(replicas).is_some() {
        return Some(own);
    }
    let named = *replicas.control_hint.lock();
    named
        .or_else(|| replicas.known_leader(GroupId::CONTROL))
        .filter(|node| *node != own)
        .or_else(|| candidates(replicas).next())
}

/// Chooses whom to ask next, because `asked` does not lead the control group. `hint` is its answer.
///
/// A replica that was removed follows a leader of the past for ever, so hints could lead in a
/// circle. Now and then this node ignores them.
pub(crate) fn update_control_hint(replicas: &LocalReplicas, asked: Option<NodeId>, hint: Option<u64>) {
    let mut rng = [0; 2];
    replicas.env.scope.fill(&mut rng);
    let hint = hint.map(NodeId).filter(|node| Some(*node) != asked && *node != replicas.options.node);
    let hint = hint.or_else(|| replicas.known_leader(GroupId::CONTROL).filter(|node| Some(*node) != asked));
    let others: Vec<NodeId> = candidates(replicas).filter(|node| Some(*node) != asked).collect();
    let any = others.get(usize::from(rng[1]) % others.len().max(1)).copied();
    *replicas.control_hint.lock() = hint.filter(|_| rng[0] >= 64).or(any);
}

/// The other nodes of the topology, and the configured ones as long as it is that of the bootstrap:
/// the initial members may all have left since, or this node was the only one.
pub(crate) fn known_peers(replicas: &LocalReplicas) -> BTreeSet<NodeId> {
    let is_initial = replicas.topology.now().epoch == 0;
    let configured = replicas.options.nodes.iter().map(|member| member.node).filter(|_| is_initial);
    configured.filter(|node| *node != replicas.options.node).chain(replicas.topology.peers()).collect()
}

/// Other nodes that may lead the control group or know who does, the likely ones first.
fn candidates(replicas: &LocalReplicas) -> impl Iterator<Item = NodeId> + use<> {
    let own = replicas.options.node;
    let holders = replicas.topology.holders(GroupId::CONTROL);
    let rest: Vec<NodeId> = known_peers(replicas).into_iter().filter(|node| !holders.contains(node)).collect();
    holders.into_iter().chain(rest).filter(move |node| *node != own)
}

/// This node's replica of the control group, if a quorum has just confirmed it as leader.
pub(crate) async fn confirmed_leader(replicas: &LocalReplicas) -> Result<SystemReplica<ControlMachine>, Option<u64>> {
    let hint = || replicas.known_leader(GroupId::CONTROL).map(|node| node.0);
    let control = local_control_leader(replicas).ok_or_else(hint)?;
    match timeout(&*replicas.env.clock, CALL_TIMEOUT, control.group.confirm()).await {
        Some(Ok(())) => Ok(control),
        _ => Err(None),
    }
}

/// Asks the leader of a group, on any node. Follows hints until the leader answers or the time is
/// up.
///
/// # Errors
/// The leader's problem, or `no-quorum` if no leader answered in time. The question may then still
/// have been processed. `residency-redirect` if it carries data that may not be on this node.
pub async fn call_leader<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    group: GroupId,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    call_leader_of(replicas, || Ok(group), request, max_wait).await
}

/// Like [`call_leader`], for the partition of an agent. Follows the agent if it moves meanwhile.
pub async fn call_owner<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    (tenant, agent): (&str, &str),
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    call_leader_of(replicas, || group_of_agent(replicas, tenant, agent), request, max_wait).await
}

async fn call_leader_of<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    group_of: impl Fn() -> Result<GroupId, Problem>,
    request: &Q,
    max_wait: Duration,
) -> Result<T, Problem> {
    let clock = &replicas.env.clock;
    let own = replicas.options.node;
    let until = clock.now() + max_wait;
    let mut group: GroupId = group_of()?;
    let mut hint: Option<NodeId> = None;
    // An agent moves only within its home.
    if request.carries() != DataScope::Global {
        replicas.residency().check_partition(group)?;
    }
    // Asks one holder after the other as long as nobody names the leader.
    let mut holders = replicas.topology.holders(group).into_iter().cycle();
    while clock.now() < until {
        let to = hint.take().or_else(|| replicas.known_leader(group)).or_else(|| holders.next()).unwrap_or(own);
        let asked = replicas.rpc.call_any(to, request, until.saturating_sub(clock.now()));
        let answer = replicas.while_leading(group, to, asked).await.flatten();
        match answer {
            Some(Ok(value)) => return Ok(value),
            Some(Err(LeaderError::Problem(problem))) => return Err(problem),
            Some(Err(LeaderError::NotLeader(leader))) => hint = leader.map(NodeId),
            None => {}
        }
        clock.sleep(PAUSE).await;
        let owner = group_of()?;
        if owner != group {
            group = owner;
            hint = None;
            holders = replicas.topology.holders(owner).into_iter().cycle();
        }
    }
    Err(Problem::new(Code::NoQuorum, format!("partition {group} has no leader that answers")).retry_after_ms(1_000))
}

/// Asks the leaders of several groups at once (scatter-gather). Returns their answers, and the
/// groups that gave none.
pub async fn call_leaders<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    requests: BTreeMap<GroupId, Q>,
    max_wait: Duration,
) -> (BTreeMap<GroupId, T>, Vec<u32>) {
    let asked = requests.iter().map(|(group, request)| call_leader(replicas, *group, request, max_wait));
    let responses = join_all(asked).await;
    let mut answers = BTreeMap::new();
    let mut awaiting = Vec::new();
    for (group, response) in requests.into_keys().zip(responses) {
        if let Ok(answer) = response {
            answers.insert(group, answer);
        } else {
            awaiting.push(group.0);
        }
    }
    (answers, awaiting)
}

/// Like [`call_leaders`], for a question about the agents in the homes of these `groups`. Each
/// agent is in some answer, and one that moves meanwhile may be in two.
///
/// `request` gets the partition and the id that its leader passes to [`check_handoffs_known`]. All
/// are asked again while one refuses.
pub async fn call_owners<T, Q: RpcRequest<Response = LeaderResponse<T>>>(
    replicas: &Arc<LocalReplicas>,
    groups: &[GroupId],
    request: impl Fn(GroupId, u64) -> Q,
    max_wait: Duration,
) -> (BTreeMap<GroupId, T>, Vec<u32>) {
    let until = replicas.env.clock.now() + max_wait;
    loop {
        let topology = replicas.topology.now();
        let homes: BTreeSet<&String> =
            groups.iter().filter_map(|group| Some(&topology.placement(*group)?.home)).collect();
        let owners = homes.into_iter().flat_map(|home| topology.partitions_of(home));
        let asks = owners.map(|group| (group, request(group, topology.handoffs_ended_below(group))));
        let asks: BTreeMap<GroupId, Q> = asks.collect();
        let (answers, awaiting) = call_leaders(replicas, asks, max_wait).await;
        if awaiting.is_empty() || replicas.env.clock.now() + PAUSE >= until {
            return (answers, awaiting);
        }
        replicas.env.clock.sleep(PAUSE).await;
    }
}

impl LocalReplicas {
    /// Awaits an answer of a group's leader. `None` once the group has elected another one: a node
    /// that is frozen or cut off would let the whole time limit pass. The outcome is then unknown.
    pub async fn while_leading<T>(&self, group: GroupId, leader: NodeId, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = std::pin::pin!(answer);
        let mut wait = GRACE;
        loop {
            if let Some(answer) = timeout(&*self.env.clock, wait, &mut answer).await {
                return Some(answer);
            }
            if self.is_replaced(group, leader) {
                return None;
            }
            wait = POLL_INTERVAL;
        }
    }

    /// True if a node is silent, and its group has another leader or has had the time to elect one.
    fn is_replaced(&self, group: GroupId, leader: NodeId) -> bool {
        let Some(silent_for) = self.env.directory.silence().remove(&leader) else { return false };
        let election = Duration::from_millis(self.options.timing.election_max_ms) * SILENT_ELECTIONS;
        match self.known_leader(group) {
            Some(known_leader) => known_leader != leader && silent_for >= GRACE,
            None => silent_for >= election.max(SILENT_MIN),
        }
    }

    /// True if this node leads a group and a quorum confirms it now.
    pub async fn confirms(&self, group: GroupId) -> bool {
        let leads = |group: &Group| group.leadership().borrow().here;
        let Some(replica) = self.replica(group).filter(leads) else { return false };
        matches!(timeout(&*self.env.clock, CONFIRM_TIMEOUT, replica.confirm()).await, Some(Ok(())))
    }

    /// Time since a quorum last answered this leader. `None` if that is recent, on other replicas,
    /// and for a leader that is the only voter.
    pub fn quorum_lost_for(&self, group: &Group) -> Option<Duration> {
        let max_wait = Duration::from_millis(self.options.timing.election_max_ms) * SILENT_ELECTIONS;
        let silent_for = group.since_quorum_ack().filter(|silent_for| *silent_for > max_wait)?;
        (group.progress().voting.len() > 1).then_some(silent_for)
    }

    /// True if this node leads a group and a quorum has answered it lately.
    pub fn has_quorum(&self, group: &Group) -> bool {
        group.leadership().borrow().here && self.quorum_lost_for(group).is_none()
    }

    /// Leader that this node's replica of a group follows. `None` if the group is not wanted here:
    /// a replica that was removed may follow a leader of the past.
    pub fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        let is_wanted = self.topology.placed(group).contains(&self.options.node);
        let replica = self.replica(group).filter(|_| is_wanted)?;
        let leadership = *replica.leadership().borrow();
        leadership.leader
    }
}
