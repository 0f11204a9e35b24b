//! A timeout-based failure detector, which lets reads give up early on unreachable nodes.
//!
//! A read's own timeout must be long enough for a large query on a healthy node. It therefore cannot
//! also serve to detect failures. Instead, every node probes every other node once per second, and
//! a node is *unreachable* after [`UNREACHABLE_AFTER`] without any message from it. This also
//! detects a process that hangs without closing its connections.
//!
//! Reachable replicas do not imply a leader: some may not be voters yet, or an election may not
//! finish. A group is therefore *leaderless* once reads have found no leader for the same time.
//!
//! All reads share this state, so a sequence of reads waits for the detection only once. A wrong
//! suspicion can only make a result partial. Do not give up early on a write, because its outcome
//! would be unknown.

use std::time::Duration;

use nethical_env::{TransportError, timeout};
use nethical_protocol::ids::{GroupId, NodeId};

use crate::runtime::leader_searches::UNREACHABLE_AFTER;
use crate::runtime::rpc::{Rpc, RpcRequest};

/// Interval at which a waiting read consults the failure detector.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Rpc {
    /// Returns `true` if `node` is this node or has been in contact recently.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        let now = self.env.clock.now();
        let watched_for = now.saturating_sub(*self.watching_since.get_or_init(|| now));
        node == self.options.node || self.silent_for(node).unwrap_or(watched_for) < UNREACHABLE_AFTER
    }

    /// Returns the time since the last contact with `node`, or `None` if there has been none. A
    /// running node behind a broken link is not silent, although news of it arrives with a delay.
    pub fn silent_for(&self, node: NodeId) -> Option<Duration> {
        if self.peers.lock().is_link_broken(node, self.env.clock.now()) {
            return Some(Duration::ZERO);
        }
        self.env.directory.silence().remove(&node)
    }

    /// Returns `true` if reads have found no leader of `group` for two seconds.
    pub fn is_leaderless(&self, group: GroupId) -> bool {
        self.leader_searches.lock().is_leaderless(group, self.env.clock.now())
    }

    /// Returns `true` if too few of a group's replicas are reachable to form a quorum. While replicas
    /// move, this counts nodes that may not be voters, so `false` does not imply a quorum.
    pub fn lacks_quorum(&self, group: GroupId) -> bool {
        let voters = self.topology.placed(group).len();
        let reachable = self.topology.holders(group).into_iter().filter(|node| self.is_reachable(*node)).count();
        voters > 0 && reachable <= voters / 2
    }

    /// Returns the other nodes that may have a replica of `group`, with the reachable ones first.
    pub fn replicas_to_read(&self, group: GroupId) -> Vec<NodeId> {
        let mut nodes = self.topology.other_replica_nodes(group);
        nodes.sort_by_cached_key(|node| !self.is_reachable(*node));
        nodes
    }

    /// Like [`Rpc::call`], but gives up as soon as `node` is unreachable.
    ///
    /// # Errors
    /// Fails if the node is unreachable or does not respond within `max_wait`.
    pub async fn read<Q: RpcRequest>(
        &self,
        node: NodeId,
        request: &Q,
        max_wait: Duration,
    ) -> Result<Option<Q::Response>, TransportError> {
        let answer = self.while_reachable(node, self.call(node, request, max_wait)).await;
        answer.unwrap_or_else(|| Err(TransportError::Lost { to: node, why: "the node is unreachable".to_owned() }))
    }

    /// Awaits `answer`, but returns `None` as soon as `node` is unreachable.
    pub async fn while_reachable<T>(&self, node: NodeId, answer: impl Future<Output = T>) -> Option<T> {
        self.unless(|| !self.is_reachable(node), Box::pin(answer)).await
    }

    /// Awaits `answer`, but returns `None` as soon as `group` lacks a quorum.
    pub async fn while_quorate<T>(&self, group: GroupId, answer: impl Future<Output = T>) -> Option<T> {
        self.unless(|| self.lacks_quorum(group), Box::pin(answer)).await
    }

    /// Awaits `answer`, but returns `None` as soon as `has_failed` returns `true`.
    pub(crate) async fn unless<T>(
        &self,
        has_failed: impl Fn() -> bool,
        mut answer: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        loop {
            if let Some(answer) = timeout(&*self.env.clock, POLL_INTERVAL, &mut answer).await {
                return Some(answer);
            }
            if has_failed() {
                return None;
            }
        }
    }
}
