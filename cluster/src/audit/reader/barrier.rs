//! The read barrier, which makes reads of the audit trail linearizable (Raft's ReadIndex protocol,
//! section 6.4 of Ongaro's dissertation).
//!
//! Any replica can serve records, but a replica cannot tell whether it lags. A reader therefore asks
//! the partition's leader for the log's *committed size*, which a quorum confirms. The reader must then
//! return everything up to that size, or report the partition as missing.
//!
//! The leader also reports the configuration that it has applied, and the reader waits for it.
//! Otherwise the reader could overlook a new partition, or lack the names that a record refers to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use nethical_env::timeout;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId};
use nethical_protocol::probe;

use crate::audit::reader::AuditReader;
use crate::audit::reader::messages::{CommittedRequestV1, CommittedResponseV1, CommittedV1};
use crate::replicas::LocalReplicas;
use crate::replicas::leaders::{confirmed_local_leader, read_leader};
use crate::runtime::problem::not_found;

/// Timeout for a quorum to confirm that this node is still the leader.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a request to a leader, including any wait for an election.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for this node to receive a configuration that a partition has already applied.
const REVISION_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks of whether that configuration has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The latest committed size that this node has obtained for each partition, after the monotonic time
/// at which it was requested. A failed request removes the partition.
pub type CommittedSizes = Mutex<BTreeMap<GroupId, (Duration, u64)>>;

/// The committed sizes of several partitions.
#[derive(Debug, Default)]
pub struct Barrier {
    /// The size is `None` if it was requested in vain.
    sizes: BTreeMap<GroupId, Option<u64>>,
}

impl Barrier {
    /// Returns the sizes that this node requested less than `age_max` ago. Logs only grow, so they
    /// remain valid as lower bounds.
    pub fn reuse(reader: &AuditReader, age_max: Duration) -> Self {
        let now = reader.env.clock.now();
        let cached = reader.committed_sizes.lock();
        let recent = cached.iter().filter(|(_, (requested_at, _))| now.saturating_sub(*requested_at) < age_max);
        Self { sizes: recent.map(|(group, (_, size))| (*group, Some(*size))).collect() }
    }

    /// Requests the sizes of all `groups` that the barrier does not cover yet, concurrently. If the
    /// future is dropped, the barrier keeps the sizes that have arrived.
    pub async fn extend(&mut self, reader: &AuditReader, groups: &[GroupId]) {
        let now = reader.env.clock.now();
        let mut pending = FuturesUnordered::new();
        for group in groups {
            let group = *group;
            if !self.sizes.contains_key(&group) {
                pending.push(async move { (group, committed_size(&reader.replicas, group).await.ok()) });
            }
        }

        while let Some((group, size)) = pending.next().await {
            self.sizes.insert(group, size);
            match size {
                Some(size) => _ = reader.committed_sizes.lock().insert(group, (now, size)),
                None => _ = reader.committed_sizes.lock().remove(&group),
            }
        }
    }

    /// Returns the committed size of a partition's log, or `None` if it is unknown.
    pub fn size(&self, group: GroupId) -> Option<u64> {
        self.sizes.get(&group).copied().flatten()
    }
}

/// Returns a size of a partition's audit log that covers every record acknowledged before the call.
/// The size includes lost records. Data residency does not restrict this request.
///
/// # Errors
/// Returns `partition-lost` for a lost partition, `not-found` for an unknown one, `no-quorum` if it has no
/// reachable leader, and the error of [`await_revision`].
pub async fn committed_size(replicas: &Arc<LocalReplicas>, group: GroupId) -> Result<u64, Problem> {
    replicas.topology.latest().check_not_lost(group)?;
    if !replicas.topology.has_partition(group) {
        return Err(not_found("partition", group));
    }
    if probe::planted("read-without-barrier")
        && let Some(store) = replicas.audit_store(group)
    {
        return Ok(store.tail.end());
    }

    let request = CommittedRequestV1 { group };
    let committed: CommittedV1 = Box::pin(read_leader(replicas, group, &request, LEADER_TIMEOUT)).await?;
    await_revision(replicas, committed.revision).await?;
    Ok(committed.size)
}

/// Waits until this node's configuration and topology have reached `revision`.
///
/// # Errors
/// Returns `not-ready` if that takes longer than a second.
pub async fn await_revision(replicas: &LocalReplicas, revision: ControlRevision) -> Result<(), Problem> {
    let clock = &*replicas.env.clock;
    let deadline = clock.now() + REVISION_TIMEOUT;
    if !has_revision(replicas, revision) {
        replicas.control_cache.contact.contact_requested.notify_one();
    }
    while !has_revision(replicas, revision) {
        if clock.now() >= deadline {
            let detail = format!("this node has not received revision {revision} of the configuration yet; try again");
            return Err(Problem::new(Code::NotReady, detail).retry_after_ms(500));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns `true` if the cached configuration has reached `revision`, and the separately published
/// topology is at least as new as that configuration's.
fn has_revision(replicas: &LocalReplicas, revision: ControlRevision) -> bool {
    let view = replicas.control_cache.view();
    let epoch = replicas.topology.latest().epoch;
    view.revision() >= revision && view.topology().is_none_or(|topology| topology.epoch <= epoch)
}

/// Waits up to `max_wait` for the committed sizes of `groups`. Use it for a sample of the newest
/// records, which must not wait for a failed partition.
pub async fn with_timeout(reader: &AuditReader, groups: &[GroupId], max_wait: Duration) -> Barrier {
    let mut barrier = Barrier::default();
    timeout(&*reader.env.clock, max_wait, barrier.extend(reader, groups)).await;
    barrier
}

impl CommittedRequestV1 {
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> CommittedResponseV1 {
        let (replica, _) = confirmed_local_leader(&reader.replicas, self.group, CONFIRM_TIMEOUT).await?;
        let revision = replica.machine.lock().ledger.control_revision();
        Ok(CommittedV1 { size: replica.store.tail.end(), revision })
    }
}
