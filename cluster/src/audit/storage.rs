//! Tiers, text indexes and the scrubber of closed audit segments.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_trail::scrub::Fsck;
use nethical_world::World;

use crate::api::Handlers;
use crate::audit::reader::AuditReader;
use crate::audit::reader::messages::RecordsRequestV1;
use crate::audit::sealer::SealerHost;
use crate::audit::storage::cold_tier::files;
use crate::audit::storage::messages::{ColdFilesRequestV1, FsckRequestV1, TiersRequestV1};
use crate::decide::keys::Keys;
use crate::replicas::LocalReplicas;
use crate::rules::cache::Rules;
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, RpcHandlers};
use crate::runtime::topology::TopologyWatch;

pub mod cold_tier;
pub mod messages;
pub mod scrub;
pub mod segment_ages;
pub mod text_index;
pub mod warm_tier;

/// Moves, indexes and repairs closed audit segments.
pub struct AuditStorage {
    pub world: World,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub rules: Arc<Rules>,
    pub keys: Arc<Keys>,
    pub replicas: Arc<LocalReplicas>,
    pub reader: Arc<AuditReader>,
    pub sealer: Arc<SealerHost>,
    /// Progress of the scrubber.
    pub fsck: Fsck,
}

/// Registers the handlers of its operations.
pub fn register(storage: &Arc<AuditStorage>, handlers: &mut Handlers) {
    handlers
        .of(storage)
        .on(async |storage, _, GetTiers {}| Ok(warm_tier::list(storage).await))
        .on(|storage, _, ListColdFiles { query }| files::list(storage, query))
        .on(|storage, _, GiveColdKey { group, first }| files::key(storage, group, first))
        .on(async |storage, _, GetFsck {}| Ok(scrub::list(storage, false).await))
        .on(async |storage, _, BeginFsck {}| Ok(scrub::list(storage, true).await));
}

/// Registers the handlers of its requests from other nodes.
pub fn register_rpcs(storage: &Arc<AuditStorage>, handlers: &mut RpcHandlers) {
    handlers
        .add::<ColdFilesRequestV1>(storage)
        .add::<FsckRequestV1>(storage)
        .add::<RecordsRequestV1>(storage)
        .add::<TiersRequestV1>(storage);
}
