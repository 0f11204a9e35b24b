//! Answers other nodes: passes Raft messages to their groups, and requests to their handlers.
//!
//! The bytes come from other machines. An invalid message gets an empty answer and is counted.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_env::{Lane, Service};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::codec;

use crate::control::messages::KIND_NUDGE;
use crate::membership::messages::TopologyRequestV1;
use crate::replicas::LocalReplicas;
use crate::runtime::rpc::{RpcHandlers, RpcRequest};

/// The server side of RPC and Raft.
pub struct PeerService {
    /// Receive Raft's messages.
    pub replicas: Arc<LocalReplicas>,
    /// Receive all other messages.
    pub handlers: Arc<RpcHandlers>,
}

impl Service for PeerService {
    fn handle(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> BoxFuture<'static, Bytes> {
        let (env, has_left) = (&self.replicas.env, self.replicas.topology.now().has_left(from));
        if !has_left {
            env.directory.record_contact(from, env.clock.now());
        }
        let answer = match kind {
            _ if has_left && kind != TopologyRequestV1::KIND => None,
            codec::KIND_APPEND..=codec::KIND_SNAPSHOT => self.raft(from, lane, kind, body),
            _ => self.handlers.dispatch(from, kind, &body),
        };
        answer.unwrap_or_else(|| {
            metrics::counter!("nethical_peer_messages_ignored_total").increment(u64::from(kind != KIND_NUDGE));
            async { Bytes::new() }.boxed()
        })
    }
}

impl PeerService {
    fn raft(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> Option<BoxFuture<'static, Bytes>> {
        let group = GroupId(codec::group_of(kind, &body)?);
        let adds = lane != Lane::Pulse && matches!(kind, codec::KIND_APPEND | codec::KIND_SNAPSHOT);
        if adds && self.replicas.refuses_appends(group) {
            return Some(async move { codec::absent(kind) }.boxed());
        }
        Some(match self.replicas.replica(group) {
            Some(replica) => replica.handle(from, lane, kind, body),
            None => async move { codec::absent(kind) }.boxed(),
        })
    }
}
