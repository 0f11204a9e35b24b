//! Background maintenance of closed audit segments, which are the files of an audit log that
//! receive no more records. The tasks move segments between storage tiers, build text indexes, and
//! scrub the segments (check them for corruption).

use std::sync::Arc;

use nethical_audit_store::AuditStore;
use nethical_audit_store::host::Pair;
use nethical_audit_store::scrub::Fsck;
use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::ids::GroupId;

use crate::api::Handlers;
use crate::audit::Failure;
use crate::audit::reader::AuditReader;
use crate::audit::reader::messages::{LeavesV1, RecordsRequestV1};
use crate::audit::segment_writer::SegmentWriterHost;
use crate::audit::storage::messages::{FsckRequestV1, TiersRequestV1};
use crate::replicas::LocalReplicas;
use crate::rules::cache::Rules;
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;

pub mod messages;
pub mod scrub;
pub mod segment_ages;
pub mod text_index;
pub mod warm_tier;

/// Number of records that a maintenance task reads per batch.
const READ_LEAVES: u64 = 256;

/// Moves, indexes and repairs closed audit segments.
pub struct AuditStorage {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub rules: Arc<Rules>,
    pub replicas: Arc<LocalReplicas>,
    pub reader: Arc<AuditReader>,
    pub segment_writer: Arc<SegmentWriterHost>,
    /// Progress of the scrubber.
    pub fsck: Fsck,
}

/// Reads a batch of records from the index range `at..next`, starting at `at`. Fails if it cannot
/// read at least one record.
async fn read_batch(store: &AuditStore, at: u64, next: u64) -> Result<Vec<Pair>, Failure> {
    let found = store.read(at, READ_LEAVES.min(next - at)).await?;
    if found.is_empty() { Err(format!("audit record {at} is missing on this node").into()) } else { Ok(found) }
}

/// Registers the API handlers for storage tiers and fsck.
pub fn register(storage: &Arc<AuditStorage>, handlers: &mut Handlers) {
    handlers
        .of(storage)
        .on(async |storage, _, GetTiers {}| Ok(warm_tier::list(storage).await))
        .on(async |storage, _, GetFsck {}| Ok(scrub::list(storage, false).await))
        .on(async |storage, _, BeginFsck {}| Ok(scrub::list(storage, true).await));
}

rpcs! {
    AuditStorage;
    87: FsckRequestV1 => FsckNode;
    88 on Bulk: RecordsRequestV1 => Option<LeavesV1>, carries |request| Partition(GroupId(request.group));
    97: TiersRequestV1 => TierList;
}
