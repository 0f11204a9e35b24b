//! Type parameters for openraft.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;

use nethical_protocol::ids::NodeId;

use super::runtime::NodeRuntime;

openraft::declare_raft_types!(
    /// Replicated data is opaque bytes. Each term has one leader (standard Raft leader ids).
    /// openraft's "node id" is our replica id, and its "node" is the id of the replica's node.
    pub Types:
        D = Payload,
        R = Reply,
        NodeId = u64,
        Node = NodeId,
        LeaderId = LeaderId<u64, u64>,
        AsyncRuntime = NodeRuntime,
);

/// Bytes of one entry as encoded by the proposer. Logged and sent unchanged.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A snapshot as checksummed bytes.
pub type SnapshotData = Arc<Vec<u8>>;

/// Position in a group's log.
pub type LogId = openraft::alias::LogIdOf<Types>;
/// A vote.
pub type Vote = openraft::alias::VoteOf<Types>;
/// A log entry.
pub type Entry = openraft::alias::EntryOf<Types>;
/// Content of an entry.
pub type EntryPayload = openraft::EntryPayload<Payload, u64, NodeId>;
/// A membership with the position of the entry that set it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
/// A membership.
pub type Membership = openraft::Membership<u64, NodeId>;
/// Snapshot metadata.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
/// A snapshot.
pub type Snapshot = openraft::alias::SnapshotOf<Types, SnapshotData>;

/// Builds a log id.
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// The term of a log id.
pub fn term_of(id: &LogId) -> u64 {
    id.committed_leader_id().term
}

/// Builds a vote.
pub fn vote(term: u64, voted_for: u64, committed: bool) -> Vote {
    if committed { Vote::new_committed(term, voted_for) } else { Vote::new(term, voted_for) }
}

/// Reply of apply to the proposer. Exists only in memory.
#[derive(Clone, Default)]
pub struct Reply(pub Option<Arc<dyn std::any::Any + Send + Sync>>);

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reply({})", if self.0.is_some() { "some" } else { "none" })
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Reply {
    /// Wraps a value. The proposer downcasts it.
    pub fn of<T: Send + Sync + 'static>(value: T) -> Self {
        Self(Some(Arc::new(value)))
    }

    /// The value, if it has this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.0.clone().and_then(|any| any.downcast::<T>().ok())
    }
}
