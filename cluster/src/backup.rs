//! Continuous backup to object stores, and the restore from it (ARCHITECTURE 24).
//!
//! - [`repository`] has the objects, and [`source`] turns a replica's state into them and back.
//! - On a running node, [`writer`] writes them, `clearance` compares the disks with them, and
//!   [`fetch`] reads what the node lacks. [`offload`] removes old segments that the backup has.
//! - [`offline`] and [`restore`] run in a command, without a node.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::Env;
use nethical_protocol::api::{ConfirmDisks, Confirmed, GetBackup};

use crate::api::Handlers;
use crate::audit::storage::AuditStorage;
use crate::backup::messages::{BackupChecksRequestV1, BackupChecksResponseV1, ProgressRequestV1, ProgressResponseV1};
use crate::backup::repository::{Era, Repository};
use crate::backup::status::Verified;
use crate::decide::keys::Keys;
use crate::replicas::LocalReplicas;
use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;

mod clearance;
pub mod fetch;
pub mod messages;
pub mod offline;
pub mod offload;
pub mod repository;
pub mod restore;
pub mod source;
pub mod status;
mod term;
pub mod writer;

/// Interval between two looks at what a starting node waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after the backup could not give all segments that this node lacks.
const FETCH_AGAIN: Duration = Duration::from_secs(30);

/// Backs the cluster up.
pub struct Backups {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub keys: Arc<Keys>,
    pub replicas: Arc<LocalReplicas>,
    pub storage: Arc<AuditStorage>,
    /// The backup in this node's settings, if there is one.
    pub repository: Option<Repository>,
    /// Monotonic time of this node's start.
    pub started_at: Duration,
    /// The last verification. Read while this node leads the control group.
    pub verified: Mutex<Verified>,
}

impl Backups {
    /// The cluster's bootstrap record, for the tasks of groups.
    fn record(&self) -> BootstrapRecordV1 {
        BootstrapRecordV1::clone(&self.topology.bootstrap_record().expect("groups start after the record is known"))
    }

    fn uptime(&self) -> Duration {
        self.env.clock.now().saturating_sub(self.started_at)
    }

    fn era(&self) -> Era {
        Era::of(&self.record())
    }
}

rpcs! {
    Backups;
    180: BackupChecksRequestV1 => BackupChecksResponseV1;
    181: ProgressRequestV1 => ProgressResponseV1;
}

/// Registers the handlers.
pub fn register(backups: &Arc<Backups>, handlers: &mut Handlers) {
    handlers
        .of(backups)
        .on(async |backups, _, GetBackup { query }| Ok(status::status(&backups, query.wait).await))
        .on(async |backups, _, ConfirmDisks {}| Ok(Confirmed { partitions: clearance::confirm(&backups).await? }));
}

/// Does all that is not about one leader's term. Runs until the node stops.
///
/// Each part has a loop of its own, because any of them may wait long for a store.
pub async fn run(backups: Arc<Backups>) {
    let (backups, clock) = (&backups, &backups.env.clock);
    let start = async {
        loop {
            fetch::bootstrap_record(backups).await;
            clearance::adopt_peer_checks(backups).await;
            clock.tick(POLL_INTERVAL).await;
        }
    };
    let gauges = async {
        loop {
            status::publish(backups);
            clock.tick(writer::INTERVAL).await;
        }
    };
    let survey = async {
        loop {
            status::survey(backups).await;
            clock.tick(writer::INTERVAL).await;
        }
    };
    futures::future::join5(start, gauges, survey, fetch_segments(backups), offload::run(backups)).await;
}

async fn fetch_segments(backups: &Backups) {
    loop {
        let mut is_done = true;
        for store in backups.replicas.audits() {
            let fetched = fetch::segments(backups, &store).await;
            let log =
                |error: &_| tracing::warn!(partition = %store.log().group, %error, "audit segments are fetched later");
            is_done &= fetched.inspect_err(log).unwrap_or(false);
        }
        backups.env.clock.tick(if is_done { writer::INTERVAL } else { FETCH_AGAIN }).await;
    }
}
