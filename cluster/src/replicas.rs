//! The Raft replicas on this node ([`LocalReplicas`]), and the work that keeps replicas consistent.
//!
//! - [`lifecycle`] defines the states of a replica. [`crate::start`] performs its effects.
//! - [`leaders`] finds and calls the leader of a Raft group.
//! - [`control_sync`] commits changes to the control state, and copies them to the partitions.
//! - [`split`] opens new partitions and moves agents to them.
//! - [`checksums`] detects diverged replicas, and [`repair`] repairs corrupt logs and snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use nethical_audit_store::AuditStore;
use nethical_audit_store::damage::{Damage, MissingRecords, ONLY_REPLICA, RECOVERY_GUIDE, REPAIR_GUIDE};
use nethical_audit_store::drop_criteria::DropCriteria;
use nethical_env::Env;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::topology::restore::ReplacedRecords;
use nethical_raft::group::{Group, Progress};
use nethical_raft::wal::Wal;

use crate::control::residency::{Residency, VisiblePartitions};
use crate::control::state::cache::ControlCache;
use crate::control::state::{ControlEntryV1, ControlMachine};
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::lifecycle::State;
use crate::runtime::address_book::AddressBook;
use crate::runtime::applied_version::AppliedVersion;
use crate::runtime::backup_state::BackupState;
use crate::runtime::host_status::HostStatus;
use crate::runtime::log_time::ClockMonitor;
use crate::runtime::options::Options;
use crate::runtime::rpc::Rpc;
use crate::runtime::topology::TopologyWatch;

pub mod checksums;
pub mod control_sync;
pub(crate) mod leaders;
pub(crate) mod lifecycle;
pub mod repair;
pub mod split;

/// Maximum number of audit logs with unreadable segments that a node names in a status response.
const UNREADABLE_LOGS_MAX: usize = 16;
/// Retry delay for an action that is refused until an operator has recovered an audit log.
const LOST_RECORDS_RETRY_MS: u64 = 1_000;
/// How long `nethical status` warns about records that were replaced with placeholders (one week).
const REPLACED_RECORDS_WARNING_NS: u64 = 7 * 86_400 * 1_000_000_000;

/// The Raft replicas on this node.
pub struct LocalReplicas {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub address_book: Arc<AddressBook>,
    pub host_status: Arc<HostStatus>,
    pub clock_monitor: Arc<ClockMonitor>,
    pub rpc: Arc<Rpc>,
    pub control_cache: Arc<ControlCache>,
    pub backup: Arc<BackupState>,
    /// Write-ahead log of the node.
    pub wal: Wal,
    /// Replica of the control group, if this node has one.
    pub control: RwLock<Option<ControlReplica>>,
    pub(crate) partitions: RwLock<BTreeMap<GroupId, Arc<PartitionReplica>>>,
    /// The audit logs that this node stores, by group.
    pub(crate) audit_stores: RwLock<BTreeMap<GroupId, Arc<AuditStore>>>,
    /// Last known leader of the control group.
    pub control_leader_hint: Mutex<Option<NodeId>>,
    pub(crate) acknowledged: Mutex<BTreeMap<(GroupId, u64), u64>>,
    /// The lifecycle state that each replica's actor has last published.
    pub(crate) lifecycles: Mutex<BTreeMap<GroupId, State>>,
    /// The groups whose running replica has a different checksum than one of its peers.
    pub(crate) checksum_mismatches: Mutex<BTreeSet<GroupId>>,
}

/// A replica of the control group.
#[derive(Clone)]
pub struct ControlReplica {
    /// Handle to the replica's Raft group.
    pub group: Group,
    /// The replica's state machine.
    pub machine: Arc<Mutex<ControlMachine>>,
}

impl ControlReplica {
    /// Encodes an entry that this replica proposes as the leader. Until the first topology change, only
    /// the bootstrap record in `topology` contains the cluster version.
    pub(crate) fn encode(&self, entry: &ControlEntryV1, topology: &TopologyWatch) -> Bytes {
        let initial = topology.bootstrap_record().map(|record| record.topology.version).unwrap_or_default();
        entry.to_bytes(self.machine.lock().version.get().max(initial))
    }
}

impl LocalReplicas {
    /// Returns the cluster version that this node's replica of a group has reached.
    pub fn version(&self, group: GroupId) -> Option<AppliedVersion> {
        match group {
            GroupId::CONTROL => self.control.read().as_ref().map(|control| control.machine.lock().version),
            group => self.partition(group).map(|replica| replica.machine.lock().version),
        }
    }

    /// Returns the data residency rules of all homes, based on this node's current topology.
    pub fn residency(&self) -> Residency {
        Residency::new(&self.topology, &self.options)
    }

    /// Returns the partitions that a query covers. `tenant` and `home` narrow the query, and `None`
    /// selects all tenants or all homes.
    ///
    /// # Errors
    /// Returns `unknown-tenant`, or any error of [`Residency::visible_partitions_or_redirect`].
    pub fn visible_partitions(&self, tenant: Option<&str>, home: Option<&str>) -> Result<VisiblePartitions, Problem> {
        let tenant = tenant.map(|name| self.control_cache.tenant(name)).transpose()?;
        self.residency().visible_partitions_or_redirect(tenant.as_ref().map(|tenant| &tenant.spec), home)
    }

    /// Returns this node's replica of a partition, if it has one.
    pub fn partition(&self, group: GroupId) -> Option<Arc<PartitionReplica>> {
        self.partitions.read().get(&group).cloned()
    }

    /// Returns all partition replicas on this node, ordered by group id.
    pub fn partitions(&self) -> Vec<Arc<PartitionReplica>> {
        self.partitions.read().values().cloned().collect()
    }

    /// Adds or replaces a partition replica.
    pub fn put_partition(&self, replica: Arc<PartitionReplica>) {
        self.partitions.write().insert(replica.group.id(), replica);
    }

    /// Returns this node's copy of a Raft group's audit log. For the control group, this is the
    /// cluster log.
    pub fn audit_store(&self, group: GroupId) -> Option<Arc<AuditStore>> {
        self.audit_stores.read().get(&group).cloned()
    }

    /// Returns all audit logs that this node stores, ordered by group id.
    pub fn audit_stores(&self) -> Vec<Arc<AuditStore>> {
        self.audit_stores.read().values().cloned().collect()
    }

    /// Returns `true` if writes to the write-ahead log or to any audit log hang or take seconds.
    pub fn is_disk_stalled(&self) -> bool {
        let now = self.env.clock.now();
        self.wal.is_stalled() || self.audit_stores.read().values().any(|store| store.is_stalled(now))
    }

    /// Returns the nodes of a group's voters. They come from Raft's committed membership if this node is one
    /// of them, and otherwise from the topology, which is updated shortly afterwards.
    pub fn voters(&self, group: GroupId) -> Vec<NodeId> {
        let committed = self.replica(group).and_then(|replica| replica.committed_voters());
        committed.unwrap_or_else(|| self.topology.confirmed_voters(group))
    }

    /// Returns `true` if this node's replica is the only voter of `group`. Learners do not count,
    /// because a replica becomes a voter only after it has copied the audit log.
    pub(crate) fn is_only_replica(&self, group: GroupId) -> bool {
        let is_only_voter = |local: Group| local.progress().voters_by_replica.into_keys().eq([local.replica().0]);
        // The segment writer starts before the Raft core, which knows the voters.
        self.topology.other_replica_nodes(group).is_empty() || self.replica(group).is_some_and(is_only_voter)
    }

    /// Lists the records that the segment writers on this node need and could not fetch.
    pub(crate) fn missing_audit_records(&self) -> Vec<MissingRecords> {
        self.audit_stores.read().values().filter_map(|store| store.missing_records()).collect()
    }

    /// Describes the records of this node's audit logs that were recently replaced with placeholders.
    pub(crate) fn replaced_audit_records(&self) -> Vec<String> {
        let since_ns = self.env.clock.wall_ns().saturating_sub(REPLACED_RECORDS_WARNING_NS);
        let topology = self.topology.latest();
        let mut warnings = Vec::new();
        for store in self.audit_stores() {
            let group = store.log().group;
            let mut count = 0;
            for ReplacedRecords { records, at_ns } in &topology.replaced_records {
                if records.partition == group.0 && *at_ns >= since_ns {
                    count += records.last - records.first + 1;
                }
            }
            if count > 0 {
                warnings.push(format!(
                    "partition {group} continues without {count} of its audit records, which were damaged and had no \
                     other copy; check the disk, and see {RECOVERY_GUIDE}"
                ));
            }
        }
        warnings
    }

    /// Describes each open audit segment on this node that is known to be corrupt.
    pub(crate) fn corrupt_open_segments(&self) -> Vec<String> {
        let describe = |store: Arc<AuditStore>| {
            let Damage { first, last, .. } = store.open_segment_damage()?;
            let group = store.log().group;
            let problem = format!("{group} has corrupt audit records {first} to {last}");
            Some(if self.is_only_replica(group) {
                format!(
                    "{ONLY_REPLICA} {problem}, and may recover them from the backup when the node restarts; see \
                     {RECOVERY_GUIDE}"
                )
            } else {
                format!("the replica of partition {problem}; run `nethical audit fsck --status` to follow the repair")
            })
        };
        self.audit_stores().into_iter().filter_map(describe).collect()
    }

    /// Describes each audit log on this node that has corrupt closed segments whose repair has failed.
    pub(crate) fn corrupt_closed_segments(&self) -> Vec<String> {
        let describe = |store: Arc<AuditStore>| {
            let open_segment = store.open_segment_damage().map(|damage| damage.segment);
            let is_closed = |damage: &Damage| open_segment.as_ref() != Some(&damage.segment);
            let unrepaired = store.damages().into_iter().filter(|damage| !damage.last_repair_error.is_empty());
            let segments = match unrepaired.filter(is_closed).count() {
                0 => return None,
                1 => "1 closed segment".to_owned(),
                count => format!("{count} closed segments"),
            };

            let group = store.log().group;
            let replica = if self.is_only_replica(group) { ONLY_REPLICA } else { "the replica of partition" };
            Some(format!(
                "{replica} {group} cannot repair the corrupt audit records in {segments}; run `nethical audit fsck \
                 --status`, and see {REPAIR_GUIDE}"
            ))
        };
        self.audit_stores().into_iter().filter_map(describe).collect()
    }

    /// Checks that the audit log of `partition` and the cluster log can still be written.
    ///
    /// # Errors
    /// Returns `not-ready` if the only replica of either log has lost records. Its Raft group can never
    /// take another snapshot, so further decisions would fill the write-ahead log, and no checkpoint
    /// would cover them.
    pub(crate) fn check_audit_logs(&self, partition: GroupId) -> Result<(), Problem> {
        let missing = |group| self.audit_store(group).and_then(|store| store.missing_records());
        let lost =
            [partition, GroupId::CONTROL].into_iter().filter_map(missing).find(|records| records.is_only_replica);
        let Some(MissingRecords { group, .. }) = lost else { return Ok(()) };
        let detail = format!(
            "the audit log of partition {group} has lost records, so new decisions cannot be recorded; run `nethical \
             status`"
        );
        Err(Problem::new(Code::NotReady, detail).retry_after_ms(LOST_RECORDS_RETRY_MS))
    }

    /// Describes the first unreadable offloaded segment of each audit log that has one. Lists at
    /// most [`UNREADABLE_LOGS_MAX`] logs.
    pub(crate) fn unreadable_offloaded(&self) -> Vec<(GroupId, String)> {
        let first_unreadable = |store: Arc<AuditStore>| {
            let (_, reason) = store.unreadable_offloaded().into_iter().next()?;
            Some((store.log().group, reason))
        };
        self.audit_stores().into_iter().filter_map(first_unreadable).take(UNREADABLE_LOGS_MAX).collect()
    }

    /// Adds or replaces this node's copy of an audit log.
    pub fn put_audit_store(&self, store: Arc<AuditStore>) {
        self.audit_stores.write().insert(store.log().group, store);
    }

    /// Returns the Raft handle of this node's replica of a partition or the control group.
    pub fn replica(&self, group: GroupId) -> Option<Group> {
        match group {
            GroupId::CONTROL => self.control.read().as_ref().map(|control| control.group.clone()),
            group => self.partition(group).map(|replica| replica.group.clone()),
        }
    }

    /// Stops and unregisters this node's replica of a group, and makes its background tasks return.
    /// Its audit log stays readable.
    pub async fn stop_replica(&self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.stop().await;
        }
        if let Some(partition) = self.partition(group) {
            partition.retire();
        }
        if let Some(store) = self.audit_store(group) {
            store.stop();
        }

        match group {
            GroupId::CONTROL => *self.control.write() = None,
            group => drop(self.partitions.write().remove(&group)),
        }
    }

    /// Unregisters the audit log of a stopped replica, so that it can be deleted.
    pub fn take_audit_store(&self, group: GroupId) -> Option<Arc<AuditStore>> {
        self.audit_stores.write().remove(&group)
    }

    /// Returns the Raft handles of all replicas on this node, ordered by group id.
    pub fn replicas(&self) -> Vec<Group> {
        let control = self.replica(GroupId::CONTROL).into_iter();
        control.chain(self.partitions().iter().map(|replica| replica.group.clone())).collect()
    }

    /// Returns `true` if the agent's hash slot belongs to the partition that `leader_state` leads.
    pub fn owns_agent(&self, leader_state: &LeaderState, tenant: &TenantSpec, agent: &str) -> bool {
        self.topology.latest().partition_of_agent(tenant, agent) == Some(leader_state.group())
    }

    /// Publishes the lifecycle state of a replica. Only the replica's actor calls this.
    pub(crate) fn set_lifecycle(&self, group: GroupId, state: State) {
        self.lifecycles.lock().insert(group, state);
    }

    /// Returns the replicas that are not yet full members of their groups, with their states.
    pub fn starting_replicas(&self) -> BTreeMap<GroupId, State> {
        let lifecycles = self.lifecycles.lock();
        let starting = lifecycles.iter().filter(|(_, state)| state.is_starting());
        starting.map(|(group, state)| (*group, state.clone())).collect()
    }

    /// Returns `true` if [`Self::starting_replicas`] lists the group.
    pub fn is_starting(&self, group: GroupId) -> bool {
        self.lifecycles.lock().get(&group).is_some_and(State::is_starting)
    }

    /// Returns `true` if this node's replica is ready for the group to be bootstrapped.
    pub fn is_bootstrap_ready(&self, group: GroupId) -> bool {
        self.lifecycles.lock().get(&group).is_some_and(State::is_bootstrap_ready)
    }

    /// Records the highest committed index that each replica has acknowledged to this leader.
    /// Uncommitted entries are excluded, because a later leader may legitimately truncate them.
    pub fn record_acknowledged(&self, group: GroupId, progress: &Progress) {
        let mut acknowledged = self.acknowledged.lock();
        for (replica, index) in &progress.matched {
            let highest = acknowledged.entry((group, *replica)).or_default();
            *highest = (*highest).max(progress.applied.min(*index));
        }
    }

    /// Returns the highest log index that `replica` has acknowledged while this node was the
    /// leader. Acknowledgements from before this node's last restart are not included. If the
    /// replica's log ends before this index, the replica has lost data.
    pub fn highest_acknowledged(&self, group: GroupId, replica: u64, progress: &Progress) -> Option<u64> {
        self.record_acknowledged(group, progress);
        self.acknowledged.lock().get(&(group, replica)).max(progress.matched.get(&replica)).copied()
    }

    /// Estimates the current log time, in nanoseconds since the Unix epoch. Use it instead of the wall
    /// clock to compare with the times in the partitions' state.
    pub fn log_now_ns(&self) -> u64 {
        self.clock_monitor.log_now_ns(&*self.env.clock)
    }

    /// Returns the criteria that decide which audit record bodies may be deleted from the segment
    /// files of `store`, because they have expired or were erased. The criteria are derived from
    /// the partition state that this node has applied. The control group gets the default criteria.
    pub fn drop_criteria(&self, store: &AuditStore) -> DropCriteria {
        let stored_leaves = store.size_and_root().0;
        let Some(replica) = self.partition(store.log().group) else { return DropCriteria::default() };
        let machine = replica.machine.lock();
        // After a restart, the state machine may lag behind the audit segments on disk. It may then
        // be missing an erasure that has already removed bodies from those segments. The second
        // argument is `true` once the state machine has caught up.
        DropCriteria::new(&machine.ledger, machine.tree_size_and_root().0 >= stored_leaves)
            .limited_to(self.clock_monitor.deletion_limit_ns(&*self.env.clock))
    }

    /// Returns `true` if this node should reject new log entries for the group because its disk is
    /// nearly full.
    pub fn refuses_appends(&self, group: GroupId) -> bool {
        self.host_status.refuses_appends(self.options.node, || {
            (self.topology.confirmed_voters(group), self.env.presence.present_nodes())
        })
    }
}
