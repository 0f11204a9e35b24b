//! The network layer for openraft. Appends are pipelined on [`Lane::Log`], and votes and heartbeats
//! use [`Lane::Pulse`].
//!
//! Each [`Peer`] communicates with one replica. If the transport rejects or loses a call, the
//! replica is reported as *unreachable*, and openraft backs off. Appends are idempotent, so they
//! can safely be resent at any time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt};
use futures::{FutureExt, Stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

use nethical_env::{Clock, Lane, Transport};
use nethical_protocol::buggify;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::{ENTRIES_IN_FLIGHT_MAX, SNAPSHOT_CHUNK_BYTES};

use super::codec::{
    self, AppendResponseV1, ChunkResponseV1, ChunkV1, CodecError, SnapshotMetaV1, TransferV1, VoteRequestV1,
    VoteResponseV1,
};
use super::piggyback::piggyback_commits;
use super::types::{Snapshot, SnapshotData, Types, Vote};

/// Maximum number of in-flight appends from one group to one follower. An entry may need two
/// appends: one that carries the entry, and an empty one that announces its commit.
pub(super) const APPENDS_IN_FLIGHT_MAX: usize = 2 * ENTRIES_IN_FLIGHT_MAX;
/// Maximum number of large appends in flight to one follower. The limit prevents a follower that is
/// catching up from filling the transport's queue or receiving more than it can acknowledge in
/// time.
const LARGE_APPENDS_IN_FLIGHT_MAX: usize = 8;
/// Large appends count as several appends towards the in-flight limit. An append takes one extra
/// permit for each multiple of this many bytes.
const APPEND_UNIT_BYTES: usize = 64 * 1024;
/// Timeout for the response to an append. When it expires, the replication stream is abandoned.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum timeout for the response to a heartbeat. It exceeds the 330 ms round trip between the
/// most distant regions.
///
/// openraft sends no heartbeat to a follower while the previous one is in flight. With a timeout as
/// long as [`APPEND_TIMEOUT`], a single lost heartbeat could therefore cause an election.
const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_millis(400);

/// Creates a [`Peer`] for each replica of a group.
pub struct Network {
    /// The transport to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// The clock used to delay commit notices (empty appends that only advance the commit index).
    pub clock: Arc<dyn Clock>,
    /// Id of the Raft group.
    pub group: GroupId,
}

/// Connection to one replica.
pub struct Peer {
    transport: Arc<dyn Transport>,
    clock: Arc<dyn Clock>,
    group: u32,
    target: u64,
    node: NodeId,
    lane: Lane,
}

impl Network {
    fn peer(&self, target: u64, node: NodeId, lane: Lane) -> Peer {
        Peer { transport: self.transport.clone(), clock: self.clock.clone(), group: self.group.0, target, node, lane }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &NodeId) -> Peer {
        self.peer(target, *node, Lane::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeId) -> Peer {
        self.peer(target, *node, Lane::Pulse)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeId) -> Peer {
        self.peer(target, *node, Lane::Bulk)
    }
}

fn unreachable(why: impl std::error::Error + 'static) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(&why))
}

impl From<CodecError> for RPCError<Types> {
    fn from(error: CodecError) -> Self {
        Self::Network(NetworkError::new(&error))
    }
}

/// Returns how many permits an append of this size takes from the limit on in-flight appends.
fn places_of(append_bytes: usize) -> u32 {
    (1 + append_bytes / APPEND_UNIT_BYTES).min(APPENDS_IN_FLIGHT_MAX / LARGE_APPENDS_IN_FLIGHT_MAX) as u32
}

fn absent() -> RPCError<Types> {
    unreachable(std::io::Error::other("that node is not running a replica of this partition"))
}

impl Peer {
    async fn send_request(
        &self,
        lane: Lane,
        kind: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RPCError<Types>> {
        self.transport.call(self.node, lane, kind, body, timeout).await.map_err(unreachable)
    }

    async fn request_vote(
        &self,
        kind: u16,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = VoteRequestV1 {
            group: self.group,
            target: self.target,
            vote: rpc.vote.into(),
            last: rpc.last_log_id.map(Into::into),
            transfer_from: rpc.leadership_transfer_from.map(Into::into),
        };
        let answer = self.send_request(Lane::Pulse, kind, request.to_bytes(), option.soft_ttl()).await?;
        let VoteResponseV1::Vote { vote, last, granted } = VoteResponseV1::from_bytes(&answer)? else {
            return Err(absent());
        };
        Ok(VoteResponse { vote: vote.into(), last_log_id: last.map(Into::into), vote_granted: granted })
    }

    async fn send_chunks(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        timeout: Duration,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let body = snapshot.snapshot;
        let meta = SnapshotMetaV1::from(&snapshot.meta);
        let digest: [u8; 32] = Sha256::digest(body.as_slice()).into();
        let mut offset = 0u64;
        loop {
            let chunk_bytes = if buggify!("snapshot.small-chunk") { 1_000 } else { SNAPSHOT_CHUNK_BYTES };
            let end = (offset as usize + chunk_bytes).min(body.len());
            let chunk = ChunkV1 {
                group: self.group,
                target: self.target,
                vote: vote.into(),
                meta: meta.clone(),
                digest,
                total: body.len() as u64,
                offset,
                data: body[offset as usize..end].to_vec(),
            };
            let answer = self.send_request(Lane::Bulk, codec::KIND_SNAPSHOT, chunk.to_bytes(), timeout).await?;
            let answer = ChunkResponseV1::from_bytes(&answer).map_err(|error| NetworkError::new(&error))?;
            match answer {
                ChunkResponseV1::Continue(next) if next <= body.len() as u64 => offset = next,
                ChunkResponseV1::Continue(_) | ChunkResponseV1::Absent => return Err(absent().into()),
                ChunkResponseV1::Done(vote) => return Ok(SnapshotResponse { vote: vote.into() }),
            }
        }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let body = codec::encode_append(self.group, self.target, &rpc);
        let answer = self.send_request(self.lane, codec::KIND_APPEND, body, option.soft_ttl()).await?;
        codec::decode_append_result(AppendResponseV1::from_bytes(&answer)?).ok_or_else(absent)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let transport = self.transport.clone();
        let group = self.group;
        let target = self.target;
        let node = self.node;
        let lane = self.lane;
        let timeout = if lane == Lane::Pulse { option.hard_ttl().max(HEARTBEAT_TIMEOUT_MIN) } else { APPEND_TIMEOUT };
        let window = Arc::new(Semaphore::new(APPENDS_IN_FLIGHT_MAX));
        let answers = piggyback_commits(input, self.clock.clone())
            .then(move |request| {
                let body = codec::encode_append(group, target, &request);
                window.clone().acquire_many_owned(places_of(body.len())).map(move |places| (body, places))
            })
            .map(move |(body, places)| {
                transport.call(node, lane, codec::KIND_APPEND, body, timeout).map(move |answer| {
                    drop(places);
                    answer
                })
            })
            .buffered(APPENDS_IN_FLIGHT_MAX)
            .map(|answer| {
                let answer = answer.map_err(unreachable)?;
                codec::decode_append_result(AppendResponseV1::from_bytes(&answer)?).ok_or_else(absent)
            });
        Box::pin(async move { Ok(answers.boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(codec::KIND_VOTE, rpc, option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(codec::KIND_PRE_VOTE, rpc, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            done = self.send_chunks(vote, snapshot, option.soft_ttl()) => done,
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let from = (*req.from_leader()).into();
        let last = req.last_log_id().map(|id| (*id).into());
        let body = TransferV1 { group: self.group, target: *req.to_node_id(), from, last }.to_bytes();
        self.send_request(Lane::Pulse, codec::KIND_TRANSFER, body, option.soft_ttl()).await?;
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_small_appends_are_in_flight_and_few_large_ones() {
        let in_flight =
            [0, 10_000, 128 * 1024, 2 * 1024 * 1024].map(|bytes| APPENDS_IN_FLIGHT_MAX / places_of(bytes) as usize);
        assert_eq!(in_flight, [64, 64, 21, 8]);
    }
}
