//! Queries the other nodes of a Raft group while this node's replica starts. The node asks what
//! they know about its replica and whether the group has been bootstrapped. The combined responses
//! are called a *survey*. The node then bootstraps the group or asks to join it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use nethical_env::Fault;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::{Group, Progress};

use crate::membership::messages::{BootstrappedRequestV1, HelloRequestV1, JoinRequestV2, JoinResponseV2};
use crate::runtime::identity::replica_id;
use crate::start::Starter;

/// Interval between two rounds of querying the peers.
const SURVEY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for one request to a peer.
const RPC_TIMEOUT: Duration = Duration::from_millis(800);
/// Interval at which this node repeats its join requests to the leaders of Raft groups whose
/// replicas are being moved between nodes.
const REMIND_EVERY: Duration = Duration::from_secs(1);
/// Timeout for the leader to add a replica.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of a partition whose only replica is lost.
const LOST_INTERVAL: Duration = Duration::from_secs(2);
/// Status message for a partition whose only replica is lost.
const ONLY_COPY_LOST: &str = "has lost its only replica, which was on this node; restart with the original data";
/// Status message for a replica that has lost its data, while this node's topology may be too old
/// to list the group's other replicas.
const COPIES_UNKNOWN: &str = "has lost its local data and is waiting for the control group to list other replicas";
/// Advice for a node that has lost its data and does not know any current member.
const HOW_TO_JOIN: &str = "set cluster.joined, and list the current members in [[peers]]";

/// The combined responses of the peers about one Raft group.
#[derive(Default)]
pub(super) struct PeerSurvey {
    pub(super) answered: usize,
    pub(super) silent: Vec<NodeId>,
    /// A peer that was reachable but declined the request with an empty response. It is also listed
    /// in `silent`.
    pub(super) declined: Option<NodeId>,
    pub(super) bootstrap_ready: usize,
    pub(super) bootstrapped: bool,
    pub(super) replica: Option<u64>,
    pub(super) acknowledged: u64,
    /// Whether one of the responses came from the group's leader, with its leadership confirmed by
    /// a quorum.
    pub(super) is_confirmed: bool,
}

impl Starter {
    /// Queries the Raft group's other nodes repeatedly until `enough` returns `true`, `timeout`
    /// expires or the group is abandoned. `enough` receives the responses so far and the number of
    /// peers.
    pub(super) async fn survey_peers(
        &self,
        group: GroupId,
        enough: impl Fn(&PeerSurvey, usize) -> bool,
        timeout: Option<Duration>,
    ) -> PeerSurvey {
        let clock = &self.handles.env.clock;
        let own = self.handles.options.node;
        let begun = clock.now();
        let mut survey = PeerSurvey::default();
        loop {
            // Look up the peers again, because the group may have moved to other nodes since the
            // last round of queries.
            let peers: Vec<NodeId> =
                self.handles.topology.holders(group).into_iter().filter(|node| *node != own).collect();
            survey = self.survey_once(group, &peers, survey).await;
            let is_late = timeout.is_some_and(|timeout| clock.now().saturating_sub(begun) >= timeout);
            if enough(&survey, peers.len()) || is_late || self.handles.topology.was_dropped(group) {
                return survey;
            }
            if timeout.is_none() {
                self.handles.replicas.starting.lock().insert(group, self.awaited(group, &survey));
            }
            clock.sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Returns a status message that explains what a starting group is waiting for.
    fn awaited(&self, group: GroupId, survey: &PeerSurvey) -> String {
        if let Some(node) = survey.declined.filter(|_| self.handles.membership.cluster_id.get().is_none()) {
            return format!(
                "is waiting for a quorum, because node {node} has data from an existing cluster. If that data is left \
                 over from a test cluster, empty that node's data directory"
            );
        }
        let silent: Vec<String> = survey.silent.iter().map(|node| format!("node {node}")).collect();
        match silent.as_slice() {
            [] if survey.bootstrapped => "is waiting for its leader".to_owned(),
            [] if self.may_bootstrap_group(group) => "is waiting for all of its nodes to bootstrap".to_owned(),
            [] if self.handles.options.joins && !self.handles.topology.is_current() => COPIES_UNKNOWN.to_owned(),
            [] if self.handles.keyring.cluster_id.is_some() && self.is_only_copy(group) => {
                self.only_copy_state().to_owned()
            }
            [] if self.handles.keyring.cluster_id.is_some() => {
                format!("has lost its data and must rejoin the cluster: {HOW_TO_JOIN}")
            }
            [] => format!(
                "was not found on any other node, and this node cannot create it because cluster.bootstrap is not set. \
                 If the cluster already exists, {HOW_TO_JOIN}"
            ),
            silent => format!("is waiting for {}, which cannot be reached", silent.join(", ")),
        }
    }

    /// Queries each peer once. The results are merged into `before`, so that a peer's earlier
    /// response still counts if it does not respond this time.
    async fn survey_once(&self, group: GroupId, peers: &[NodeId], before: PeerSurvey) -> PeerSurvey {
        let request = HelloRequestV1 { group, node: self.handles.options.node };
        let calls = peers.iter().map(|peer| self.handles.rpc.call(*peer, &request, RPC_TIMEOUT));
        let mut survey = PeerSurvey { answered: 0, silent: Vec::new(), declined: None, bootstrap_ready: 0, ..before };
        for (peer, answer) in peers.iter().zip(join_all(calls).await) {
            if matches!(answer, Ok(None)) {
                survey.declined = Some(*peer);
            }
            let Ok(Some(answer)) = answer else {
                survey.silent.push(*peer);
                continue;
            };
            survey.answered += 1;
            survey.bootstrap_ready += usize::from(answer.bootstrap_ready);
            survey.bootstrapped |= answer.bootstrapped;
            survey.is_confirmed |= answer.confirmed;
            survey.replica = survey.replica.max(answer.replica);
            survey.acknowledged = survey.acknowledged.max(answer.acknowledged.unwrap_or(0));
        }
        survey
    }

    /// Returns `true` if this node may bootstrap Raft groups. Bootstrapping is forbidden if the
    /// node's keyring contains a cluster id. In that case the cluster already exists, so missing
    /// data means that this node has lost it.
    fn may_bootstrap(&self) -> bool {
        self.handles.options.bootstrap && self.handles.keyring.cluster_id.is_none()
    }

    /// Returns `true` if this node may bootstrap `group`.
    ///
    /// A partition that was added to a running cluster may be bootstrapped only until a quorum
    /// confirms its Raft membership. The topology records that confirmation, so this node's
    /// topology must be current.
    fn may_bootstrap_group(&self, group: GroupId) -> bool {
        let topology = &self.handles.topology;
        let is_current = topology.is_current();
        match topology.now().placement(group) {
            Some(placement) if !placement.is_open => is_current && !placement.is_settled,
            Some(_) => !topology.was_added(group) && self.may_bootstrap(),
            None => false,
        }
    }

    /// Returns `true` if `group` is a partition whose only replica is on this node and is not being
    /// moved to another node.
    fn is_only_copy(&self, group: GroupId) -> bool {
        let topology = &self.handles.topology;
        group.is_partition() && topology.is_stable_on_node(group) && topology.holders(group).len() == 1
    }

    /// Returns the status message for a lost partition that, according to this node's topology, has
    /// no other replica.
    fn only_copy_state(&self) -> &'static str {
        if self.handles.topology.is_current() { ONLY_COPY_LOST } else { COPIES_UNKNOWN }
    }

    /// Returns `true` if this node has lost the only replica of a partition. It finds this out by
    /// asking the control group's nodes whether the partition has run before.
    ///
    /// Asking is necessary because a node that lost its disk and was set up again from the
    /// `nethical init` files looks like a new node. Bootstrapping the partition again would discard
    /// its holds and fork its audit log.
    async fn has_lost_only_copy(&self, group: GroupId) -> bool {
        while self.is_only_copy(group) && !self.handles.topology.was_added(group) {
            for node in self.handles.topology.holders(GroupId::CONTROL) {
                let request = BootstrappedRequestV1 { group };
                if let Some(Some(response)) = self.handles.rpc.call_any(node, &request, JOIN_TIMEOUT).await {
                    return response.is_bootstrapped;
                }
            }
            self.handles.env.clock.sleep(SURVEY_INTERVAL).await;
        }
        false
    }

    /// Like [`Self::survey_peers`], but has no timeout and never reports an existing Raft group as
    /// new. Keeps waiting if the group's only replica is lost.
    ///
    /// [`Self::survey_peers`] can mistake an existing group for a new one, because a node with an
    /// empty disk starts with the cluster's initial topology. For example, that topology may list
    /// this node as the only replica, although the group now has three voters. The node then has no
    /// peer to ask. If its keyring has no cluster id either, the node treats the group as new only
    /// if the `cluster.bootstrap` setting allows it.
    pub(super) async fn survey_history(
        &self,
        group: GroupId,
        enough: impl Fn(&PeerSurvey, usize) -> bool,
    ) -> PeerSurvey {
        let topology = &self.handles.topology;
        let cluster_exists = self.handles.options.joins || self.handles.keyring.cluster_id.is_some();
        let has_right_peers = |peers| topology.is_current() || !cluster_exists && (peers > 0 || self.may_bootstrap());
        let enough =
            |survey: &PeerSurvey, peers| enough(survey, peers) && (survey.bootstrapped || has_right_peers(peers));
        loop {
            let holders = topology.holders(group);
            let survey = self.survey_peers(group, &enough, None).await;
            if !survey.bootstrapped && self.has_lost_only_copy(group).await {
                self.handles.replicas.starting.lock().insert(group, self.only_copy_state().to_owned());
                self.handles.env.clock.sleep(LOST_INTERVAL).await;
            } else if survey.bootstrapped || topology.holders(group) == holders {
                return survey;
            }
        }
    }

    /// Bootstraps the group once all of its initial nodes are ready, or joins it if it already
    /// exists. `state` is the initial snapshot of a group that is restored from a backup.
    pub(super) async fn bootstrap_or_join(&self, group: &Group, state: Option<Vec<u8>>) -> Result<(), Fault> {
        let id = group.id();
        self.handles.replicas.mark_bootstrap_ready(id);
        // Only a voter has finished joining. After a crash, a replica may have a stored Raft
        // membership without being a voter in it.
        if group.progress().voting.contains_key(&group.replica().0) {
            return Ok(());
        }
        let enough = |survey: &PeerSurvey, peers: usize| {
            survey.bootstrapped || (self.may_bootstrap_group(id) && survey.bootstrap_ready == peers)
        };
        let survey = self.survey_history(id, enough).await;
        if self.handles.topology.was_dropped(id) {
            return Ok(());
        }
        let placed = self.handles.topology.placed(id);
        let members: BTreeMap<u64, NodeId> = placed.iter().map(|node| (replica_id(*node, 1).0, *node)).collect();
        if let Some(state) = state.filter(|_| !survey.bootstrapped || members.contains_key(&group.replica().0)) {
            return group.bootstrap_from(members, state).await;
        }
        if !survey.bootstrapped {
            if placed.first() != Some(&self.handles.options.node) {
                // The node that bootstraps first wins the first election, so give the preferred
                // leader a head start. Otherwise, decisions might be made far from the partition's
                // preferred region until leadership is transferred.
                let mut leadership = group.leadership();
                let head_start_ms = self.handles.options.timing.election_min_ms / 2;
                let elected = leadership.wait_for(|now| now.leader.is_some()).map(drop);
                nethical_env::timeout(&*self.handles.env.clock, Duration::from_millis(head_start_ms), elected).await;
            }
            return group.bootstrap(members).await;
        }
        // Wait until this replica's own membership lists it as a voter. A peer's response could be
        // outdated, because the group may have removed the replica since.
        while !group.progress().voting.contains_key(&group.replica().0) {
            if !group.is_running() {
                return Err(Fault(format!("the Raft core of partition {id} has stopped")));
            }
            if !self.handles.topology.placed(id).contains(&self.handles.options.node) {
                return Ok(());
            }
            let wait = if self.is_ready_to_vote(group) {
                "is waiting for promotion to a voting \
                replica"
            } else {
                "is fetching its data \
                from other nodes"
            };
            self.handles.replicas.starting.lock().insert(id, wait.to_owned());
            self.request_join(group).await;
            self.handles.env.clock.sleep(SURVEY_INTERVAL * 5).await;
        }
        Ok(())
    }

    /// Periodically repeats the join request for each local replica whose Raft group is being moved
    /// between nodes. Runs until the node stops.
    ///
    /// The request is repeated for two reasons. First, it reports whether the replica is ready to
    /// vote, and these reports are lost when the leader changes. Second, the group may have removed
    /// this replica before moving back to this node. The replica does not notice its removal, so it
    /// would never ask to join again.
    pub(super) async fn reannounce_replicas(self: Arc<Self>) {
        let own = self.handles.options.node;
        loop {
            self.handles.env.clock.tick(REMIND_EVERY).await;
            let topology = self.handles.topology.now();
            let moving = topology.groups.iter().filter(|one| !one.is_settled && one.wanted.contains(&own));
            let is_up =
                |group: &Group| group.is_running() && !self.handles.replicas.starting.lock().contains_key(&group.id());
            let groups: Vec<Group> =
                moving.filter_map(|one| self.handles.replicas.replica(one.group)).filter(is_up).collect();
            join_all(groups.iter().map(|group| self.request_join(group))).await;
        }
    }

    async fn request_join(&self, group: &Group) {
        let id = group.id();
        let own = self.handles.options.node;
        // Read the applied log position before checking whether the replica is ready to vote.
        // Otherwise, a snapshot could arrive after the check, and the request would report
        // readiness for a position that was never checked.
        let Progress { applied, applied_term, .. } = group.progress();
        let is_ready = self.is_ready_to_vote(group);
        let request = JoinRequestV2 { group: id, replica: group.replica().0, is_ready, applied, applied_term };
        for peer in self.handles.topology.holders(id).into_iter().filter(|node| *node != own) {
            match self.handles.rpc.call(peer, &request, JOIN_TIMEOUT).await {
                Ok(Some(JoinResponseV2::Noted)) => {
                    sometimes!(is_ready, "a new replica was ready for promotion");
                    return;
                }
                Ok(Some(JoinResponseV2::Failed(why))) => tracing::warn!(partition = %id, why, "this node's replica \
                    failed to join its partition; retrying"),
                _ => {}
            }
        }
    }

    /// Returns `true` if this replica has everything that a voter needs: the audit log and the
    /// key-encryption key. A replica that replaces a lost voter on this node is always considered
    /// ready, because the Raft group is missing a voter until the replacement can vote.
    fn is_ready_to_vote(&self, group: &Group) -> bool {
        replaces_voter(&group.progress(), group.replica().0, self.handles.options.node)
            || self.handles.membership.lacks(group.id()).is_none()
            || probe::planted("promotion-without-audit-log")
    }
}

/// Returns `true` if the Raft group's membership already lists a voter on this node, which
/// `replica` would replace.
///
/// Returns `false` until the membership includes `replica`. An older membership may still list a
/// voter on this node that was removed when the group moved to other nodes.
fn replaces_voter(progress: &Progress, replica: u64, own: NodeId) -> bool {
    progress.replicas.contains_key(&replica) && progress.voting.values().any(|node| *node == own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_in_an_outdated_membership_does_not_count_as_replaced() {
        let own = NodeId(3);
        let voting = BTreeMap::from([(11, NodeId(1)), (21, NodeId(2)), (31, own)]);
        let mut progress = Progress { replicas: voting.clone(), voting, ..Progress::default() };
        assert!(!replaces_voter(&progress, 32, own), "the membership is that of an old snapshot");
        progress.replicas.insert(32, own);
        assert!(replaces_voter(&progress, 32, own));
        progress.voting.remove(&31);
        assert!(!replaces_voter(&progress, 32, own));
    }
}
