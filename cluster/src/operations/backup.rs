//! Continuous backup to object stores, and restore from that backup.
//!
//! - [`repository`] defines the stored objects, and explains the terms *head*, *base*, *catalog*
//!   and *era*. [`source`] converts a replica's state to and from these objects.
//! - On a running node, [`writer`] uploads the objects, `rollback_check` checks that the data
//!   directory is not older than the backup, and [`fetch`] downloads data that the node is missing.
//!   [`offload`] removes old audit segments from the local disk once they are in the backup.
//! - [`offline`] and [`restore`] are used by CLI commands and do not need a running node.
//! - `restore_points` keeps earlier states as restore points, and [`rewind`] restores one of them.
//! - `purge` deletes the objects of partitions that are no longer needed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::Env;
use nethical_protocol::api::{ConfirmDisks, GetBackup};

use crate::audit::storage::AuditStorage;
use crate::decide::keys::EncryptionKeys;
use crate::replicas::LocalReplicas;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::backup_check::{AwaitBackupRequestV1, AwaitBackupResponseV1};
use crate::runtime::api::Handlers;
use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;
use messages::{BackupChecksRequestV1, BackupChecksResponseV1, ProgressRequestV1, ProgressResponseV1};
use repository::{Era, Repository};
use status::VerificationTimes;

mod context;
pub(crate) mod fetch;
mod freshness;
pub mod messages;
pub mod offline;
pub(crate) mod offload;
pub(crate) mod only_replica;
mod purge;
mod reapply;
pub mod repository;
pub mod restore;
mod restore_points;
pub mod rewind;
mod rollback_check;
pub mod source;
pub mod status;
pub(crate) mod writer;

/// How often a starting node polls the backup for the bootstrap record of a restored cluster, and
/// polls its peers for the results of their startup checks against the backup.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before the next attempt if some missing segments could not be fetched from the backup.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The state shared by this node's backup tasks and handlers.
pub struct Backups {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub keys: Arc<EncryptionKeys>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub storage: Arc<AuditStorage>,
    /// The backup repository, or `None` if this node has no backup configured.
    pub repository: Option<Repository>,
    /// The monotonic time at which this node started.
    pub started_at: Duration,
    /// When the backup was last verified. Only used while this node leads the control group.
    pub verification: Mutex<VerificationTimes>,
}

impl Backups {
    /// Returns the cluster's bootstrap record. Call this only from the task of a Raft group, since
    /// it panics if the record is not known yet.
    fn bootstrap_record(&self) -> BootstrapRecordV1 {
        BootstrapRecordV1::clone(&self.topology.bootstrap_record().expect("groups start after the record is known"))
    }

    fn uptime(&self) -> Duration {
        self.env.clock.now().saturating_sub(self.started_at)
    }

    fn era(&self) -> Era {
        Era::of(&self.bootstrap_record())
    }
}

rpcs! {
    Backups;
    180: BackupChecksRequestV1 => BackupChecksResponseV1;
    181: ProgressRequestV1 => ProgressResponseV1;
    185: AwaitBackupRequestV1 => AwaitBackupResponseV1;
}

/// Registers the API handlers that return the backup status and that let an operator confirm that
/// the nodes' disks were not rolled back.
pub fn register(backups: &Arc<Backups>, handlers: &mut Handlers) {
    handlers
        .for_feature(backups)
        .on(async |backups, _, GetBackup { query }| Ok(status::cluster_status(&backups, query.wait).await))
        .on(async |backups, _, ConfirmDisks {}| rollback_check::confirm_disks(&backups).await);
}

/// Runs the backup work that every node does whether or not it leads a Raft group. Runs until the
/// node stops.
///
/// Each activity has its own loop, because any of them may block on an object store for a long
/// time.
pub async fn run(backups: Arc<Backups>) {
    let backups = &backups;
    let clock = &backups.env.clock;
    let startup = async {
        loop {
            fetch::load_bootstrap_record(backups).await;
            rollback_check::adopt_peer_checks(backups).await;
            clock.tick(POLL_INTERVAL).await;
        }
    };
    let gauges = async {
        loop {
            status::publish_metrics(backups);
            clock.tick(writer::INTERVAL).await;
        }
    };
    let verification = async {
        loop {
            status::refresh_from_leader(backups).await;
            clock.tick(writer::INTERVAL).await;
        }
    };
    let deletions = futures::future::join(offload::run(backups), Box::pin(purge::run(backups)));
    futures::future::join5(startup, gauges, verification, fetch_segments(backups), deletions).await;
}

/// Fetches the missing audit segments of every local log. Runs until the node stops.
async fn fetch_segments(backups: &Backups) {
    loop {
        let mut is_done = true;
        for store in backups.replicas.audit_stores() {
            let fetched = fetch::missing_segments(backups, &store).await;
            let log_error =
                |error: &_| tracing::warn!(partition = %store.log().group, %error, "failed to fetch audit segments");
            is_done &= fetched.inspect_err(log_error).unwrap_or(false);
        }
        backups.env.clock.tick(if is_done { writer::INTERVAL } else { FETCH_RETRY_DELAY }).await;
    }
}
