//! What the work of a partition's leader has in common during one term.

use std::sync::Arc;

use nethical_protocol::ids::LogId;

use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::notifications::Notifications;

/// One term of this node as the leader of a partition.
pub(super) struct Term {
    pub notifications: Arc<Notifications>,
    pub replica: Arc<PartitionReplica>,
    pub leader: Arc<LeaderState>,
    pub log: LogId,
}
