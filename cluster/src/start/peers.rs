//! Asks the other nodes of a group: what they know about this node's replica, whether the group is
//! bootstrapped, and for a vote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use nethical_env::Fault;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::{Group, Progress};

use crate::membership::messages::{HelloRequestV1, JoinRequestV2, JoinResponseV2};
use crate::runtime::identity::replica_id;
use crate::start::Starter;

/// Interval between two rounds of asking peers.
const SURVEY_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for one question to a peer.
const RPC_TIMEOUT: Duration = Duration::from_millis(800);
/// Interval between two reminders to the leaders of moving groups.
const REMIND_EVERY: Duration = Duration::from_secs(1);
/// Time limit for the leader to add a replica.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two checks of a partition whose only copy is lost.
const LOST_INTERVAL: Duration = Duration::from_secs(2);
/// State of such a partition.
const ONLY_COPY_LOST: &str = "had its only copy on this node, and that is gone: start the node on its former data";
/// State of a group that may have got further copies since the topology that this node knows.
const COPIES_UNKNOWN: &str = "has lost its data here, and waits for the control group to tell of other copies";
/// Advice for a node that has lost its data and knows no member to ask.
const HOW_TO_JOIN: &str = "set cluster.joined, and list the present members in [[peers]]";

/// Answers of peers about a group.
#[derive(Default)]
pub(super) struct PeerSurvey {
    pub(super) answered: usize,
    pub(super) silent: Vec<NodeId>,
    /// A silent peer that was reached, and gave an empty answer.
    pub(super) declined: Option<NodeId>,
    pub(super) bootstrap_ready: usize,
    pub(super) bootstrapped: bool,
    pub(super) replica: Option<u64>,
    pub(super) voter: Option<u64>,
    pub(super) acknowledged: u64,
    /// True if the group's leader was among them, confirmed by a quorum.
    pub(super) is_confirmed: bool,
}

impl Starter {
    /// Collects the answers of the group's other nodes until `enough` is true, at most for
    /// `timeout`.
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
            // The group may have moved since the last round.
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

    /// Describes the reason why a group is still waiting.
    fn awaited(&self, group: GroupId, survey: &PeerSurvey) -> String {
        if let Some(node) = survey.declined.filter(|_| self.handles.membership.cluster_id.get().is_none()) {
            return format!(
                "waits for a quorum of the cluster whose data node {node} has. If that data is left from a \
                rehearsal, empty its data directory"
            );
        }
        let silent: Vec<String> = survey.silent.iter().map(|node| format!("node {node}")).collect();
        match silent.as_slice() {
            [] if survey.bootstrapped => "waits for its leader".to_owned(),
            [] if self.may_bootstrap_group(group) => "waits for all its nodes before it is bootstrapped".to_owned(),
            [] if self.handles.options.joins && !self.handles.topology.is_current() => COPIES_UNKNOWN.to_owned(),
            [] if self.handles.keyring.cluster_id.is_some() && self.is_only_copy(group) => {
                self.only_copy_state().to_owned()
            }
            [] if self.handles.keyring.cluster_id.is_some() => {
                format!("has lost its data, and must join its cluster again: {HOW_TO_JOIN}")
            }
            [] => format!(
                "is not known to be bootstrapped, and cluster.bootstrap is not set here. If the cluster exists, {HOW_TO_JOIN}"
            ),
            silent => format!("waits for {}, which cannot be reached", silent.join(", ")),
        }
    }

    /// Asks all peers. What one of them said `before` still holds if it is silent now.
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
            survey.voter = survey.voter.max(answer.voter);
            survey.acknowledged = survey.acknowledged.max(answer.acknowledged.unwrap_or(0));
        }
        survey
    }

    /// True if this node may bootstrap groups. It may not if its keyring remembers a bootstrap: the
    /// cluster exists, and this node has lost its data.
    fn may_bootstrap(&self) -> bool {
        self.handles.options.bootstrap && self.handles.keyring.cluster_id.is_none()
    }

    /// True if this node may bootstrap this group. An added partition has a history once it is
    /// settled, and a node that has lost its data knows that only from a current topology.
    fn may_bootstrap_group(&self, group: GroupId) -> bool {
        let topology = &self.handles.topology;
        let is_current = topology.is_current();
        match topology.now().placement(group) {
            Some(placement) if !placement.is_open => is_current && !placement.is_settled,
            Some(_) => !topology.was_added(group) && self.may_bootstrap(),
            None => false,
        }
    }

    /// True if this node alone keeps a settled partition.
    fn is_only_copy(&self, group: GroupId) -> bool {
        let topology = &self.handles.topology;
        group.is_partition() && topology.is_stable_on_node(group) && topology.holders(group).len() == 1
    }

    /// Describes a lost partition that only this node keeps, as far as it knows.
    fn only_copy_state(&self) -> &'static str {
        if self.handles.topology.is_current() { ONLY_COPY_LOST } else { COPIES_UNKNOWN }
    }

    /// True if a partition that only this node keeps has run before, by the word of the control
    /// group's nodes. After the loss of its disk, a node that is set up again from the files of
    /// `init` has nobody else to tell it. An empty partition would forget holds and fork its log.
    async fn has_lost_only_copy(&self, group: GroupId) -> bool {
        while self.is_only_copy(group) && !self.handles.topology.was_added(group) {
            let mut others = self.handles.topology.holders(GroupId::CONTROL);
            others.retain(|node| *node != self.handles.options.node);
            let survey = self.survey_once(group, &others, PeerSurvey::default()).await;
            if survey.bootstrapped || survey.answered * 2 >= others.len() {
                return survey.bootstrapped;
            }
            self.handles.env.clock.sleep(SURVEY_INTERVAL).await;
        }
        false
    }

    /// Like [`Self::survey_peers`] without a time limit, for a caller that acts on the answer that
    /// a group was never bootstrapped. Does not return while the group's only copy is lost.
    ///
    /// A node with an empty disk begins with the topology of the bootstrap. If it alone had the
    /// group then, it has no peer to ask, although the group may have several voters by now. Its
    /// keyring may have been lost too, so only the order to bootstrap says that the group is new.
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

    /// Bootstraps the group if this is still to be done and all initial nodes are ready. A new
    /// replica asks to be added to an existing group. `state` is the snapshot with which a restored
    /// group begins.
    pub(super) async fn bootstrap_or_join(&self, group: &Group, state: Option<Vec<u8>>) -> Result<(), Fault> {
        let id = group.id();
        self.handles.replicas.mark_bootstrap_ready(id);
        // After a crash, a replica may know a membership in which it has no vote.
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
                // Whoever bootstraps first wins the first election. That should be the preferred
                // leader, or agents would be decided far from home until leadership has moved.
                let mut leadership = group.leadership();
                let head_start_ms = self.handles.options.timing.election_min_ms / 2;
                let elected = leadership.wait_for(|now| now.leader.is_some()).map(drop);
                nethical_env::timeout(&*self.handles.env.clock, Duration::from_millis(head_start_ms), elected).await;
            }
            return group.bootstrap(members).await;
        }
        // Peers answer from their own state, which may already have dropped this replica again.
        while !group.progress().voting.contains_key(&group.replica().0) {
            if !group.is_running() {
                return Err(Fault(format!("the core of partition {id} has stopped")));
            }
            if !self.handles.topology.placed(id).contains(&self.handles.options.node) {
                return Ok(());
            }
            let wait = if self.is_ready_to_vote(group) { "waits for a vote" } else { "fetches its data" };
            self.handles.replicas.starting.lock().insert(id, wait.to_owned());
            self.request_join(group).await;
            self.handles.env.clock.sleep(SURVEY_INTERVAL * 5).await;
        }
        Ok(())
    }

    /// Tells the leaders of moving groups again which replicas are here, until the node stops. A
    /// new leader does not know what the last one heard, and a replica that was removed and is
    /// wanted again does not notice by itself that it has no vote.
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
        // The position is read first: it must not include a snapshot that the report does not.
        let Progress { applied, applied_term, .. } = group.progress();
        let is_ready = self.is_ready_to_vote(group);
        let request = JoinRequestV2 { group: id, replica: group.replica().0, is_ready, applied, applied_term };
        for peer in self.handles.topology.holders(id).into_iter().filter(|node| *node != own) {
            match self.handles.rpc.call(peer, &request, JOIN_TIMEOUT).await {
                Ok(Some(JoinResponseV2::Noted)) => {
                    sometimes!(is_ready, "a new replica was ready for a vote");
                    return;
                }
                Ok(Some(JoinResponseV2::Failed(why))) => tracing::warn!(partition = %id, why, "not taken in yet"),
                _ => {}
            }
        }
    }

    /// True if this replica has all that a voter needs: the audit log and the key-encryption key.
    /// One that replaces a lost replica of this node votes at once, because its group lacks that
    /// vote.
    fn is_ready_to_vote(&self, group: &Group) -> bool {
        replaces_voter(&group.progress(), group.replica().0, self.handles.options.node)
            || self.handles.membership.lacks(group.id()).is_none()
            || probe::planted("vote-without-audit-trail")
    }
}

/// True if a replica's node has a vote in the group. A membership from before the replica was added
/// does not count: the node may have lost that vote long ago, when the group moved away from it.
fn replaces_voter(progress: &Progress, replica: u64, own: NodeId) -> bool {
    progress.replicas.contains_key(&replica) && progress.voting.values().any(|node| *node == own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_from_before_a_group_moved_away_is_not_replaced() {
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
