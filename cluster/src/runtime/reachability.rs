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
        let watched_for = now.saturating_sub(*self.monitoring_since.get_or_init(|| now));
        node == self.options.node || self.since_last_contact(node).unwrap_or(watched_for) < UNREACHABLE_AFTER
    }

    /// Returns the time since the last contact with `node`, or `None` if there has been none. A
    /// running node behind a broken link is not silent, although news of it arrives with a delay.
    pub fn since_last_contact(&self, node: NodeId) -> Option<Duration> {
        if self.peers.lock().is_link_broken(node, self.env.clock.now()) {
            return Some(Duration::ZERO);
        }
        self.env.presence.time_since_contact().remove(&node)
    }

    /// Returns `true` if reads have found no leader of `group` for two seconds.
    pub fn is_leaderless(&self, group: GroupId) -> bool {
        self.leader_searches.lock().is_leaderless(group, self.env.clock.now())
    }

    /// Returns `true` if too few of a group's voters are reachable to form a quorum. While replicas
    /// move, the voters are uncertain, so `false` does not imply a quorum.
    pub fn is_quorum_unreachable(&self, group: GroupId) -> bool {
        let topology = self.topology.latest();
        topology.placement(group).is_some_and(|placement| !placement.may_have_quorum(|node| self.is_reachable(node)))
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
    pub async fn call_while_reachable<Q: RpcRequest>(
        &self,
        node: NodeId,
        request: &Q,
        max_wait: Duration,
    ) -> Result<Option<Q::Response>, TransportError> {
        let result = self.while_reachable(node, self.call(node, request, max_wait)).await;
        result.unwrap_or_else(|| Err(TransportError::Lost { to: node, reason: "the node is unreachable".to_owned() }))
    }

    /// Awaits `response`, but returns `None` as soon as `node` is unreachable.
    pub async fn while_reachable<T>(&self, node: NodeId, response: impl Future<Output = T>) -> Option<T> {
        self.abort_if(|| !self.is_reachable(node), Box::pin(response)).await
    }

    /// Awaits `response`, but returns `None` as soon as `group` lacks a quorum.
    pub async fn while_quorum_reachable<T>(&self, group: GroupId, response: impl Future<Output = T>) -> Option<T> {
        self.abort_if(|| self.is_quorum_unreachable(group), Box::pin(response)).await
    }

    /// Awaits `response`, but returns `None` as soon as `has_failed` returns `true`.
    pub(crate) async fn abort_if<T>(
        &self,
        has_failed: impl Fn() -> bool,
        mut response: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        loop {
            if let Some(response) = timeout(&*self.env.clock, POLL_INTERVAL, &mut response).await {
                return Some(response);
            }
            if has_failed() {
                return None;
            }
        }
    }
}
