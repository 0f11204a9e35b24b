//! The Raft replicas on this node, and the search for the leaders of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use nethical_audit_store::AuditStore;
use nethical_audit_store::drop_rule::Rule;
use nethical_env::Env;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::group::{Group, Progress};
use nethical_raft::wal::Wal;

use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::meta::MetaMachine;
use crate::residency::{Residency, VisiblePartitions};
use crate::rules::ControlMachine;
use crate::rules::cache::Rules;
use crate::runtime::backup_state::BackupState;
use crate::runtime::machine::MachineStatus;
use crate::runtime::options::Options;
use crate::runtime::rpc::Rpc;
use crate::runtime::topology::TopologyWatch;

pub mod leaders;
pub mod meta;

/// The Raft replicas on this node.
pub struct LocalReplicas {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub machine: Arc<MachineStatus>,
    pub rpc: Arc<Rpc>,
    pub rules: Arc<Rules>,
    pub backup: Arc<BackupState>,
    /// Write-ahead log of the node.
    pub wal: Wal,
    /// Replica of the meta group, if this node has one.
    pub meta: RwLock<Option<SystemReplica<MetaMachine>>>,
    /// Replica of the control group, if this node has one.
    pub control: RwLock<Option<SystemReplica<ControlMachine>>>,
    pub(crate) partitions: RwLock<BTreeMap<GroupId, Arc<PartitionReplica>>>,
    /// Audit logs with a copy on this node.
    pub(crate) audits: RwLock<BTreeMap<GroupId, Arc<AuditStore>>>,
    /// Last known leader of the control group.
    pub control_hint: Mutex<Option<NodeId>>,
    pub(crate) bootstrap_ready: Mutex<BTreeSet<GroupId>>,
    pub(crate) acknowledged: Mutex<BTreeMap<(GroupId, u64), u64>>,
    /// Replicas that are being started or replaced.
    pub starting: Mutex<BTreeMap<GroupId, String>>,
    /// Groups whose data is being deleted here, because they have moved.
    pub ending: Mutex<BTreeSet<GroupId>>,
}

/// Replica of a group that is not a partition.
pub struct SystemReplica<M> {
    /// Raft group of the replica.
    pub group: Group,
    /// State of the group.
    pub machine: Arc<Mutex<M>>,
}

impl<M> Clone for SystemReplica<M> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), machine: self.machine.clone() }
    }
}

impl LocalReplicas {
    /// The residencies of all homes, as this node knows them now.
    pub fn residency(&self) -> Residency {
        Residency::new(&self.topology, &self.options)
    }

    /// The partitions that a question about a tenant or all, in a home or all, is about.
    ///
    /// # Errors
    /// `unknown-tenant`, or those of [`Residency::reach_or_redirect`].
    pub fn reach(&self, tenant: Option<&str>, home: Option<&str>) -> Result<VisiblePartitions, Problem> {
        let tenant = tenant.map(|name| self.rules.tenant(name)).transpose()?;
        self.residency().reach_or_redirect(tenant.as_ref().map(|tenant| &tenant.spec), home)
    }

    /// This node's replica of a partition.
    pub fn partition(&self, group: GroupId) -> Option<Arc<PartitionReplica>> {
        self.partitions.read().get(&group).cloned()
    }

    /// All partition replicas of this node, in order.
    pub fn partitions(&self) -> Vec<Arc<PartitionReplica>> {
        self.partitions.read().values().cloned().collect()
    }

    /// Adds or replaces a partition replica.
    pub fn put_partition(&self, replica: Arc<PartitionReplica>) {
        self.partitions.write().insert(replica.group.id(), replica);
    }

    /// This node's copy of a group's audit log. The control group's is the cluster log.
    pub fn audit(&self, group: GroupId) -> Option<Arc<AuditStore>> {
        self.audits.read().get(&group).cloned()
    }

    /// All audit logs with a copy on this node, ordered by group.
    pub fn audits(&self) -> Vec<Arc<AuditStore>> {
        self.audits.read().values().cloned().collect()
    }

    /// Adds or replaces the copy of an audit log.
    pub fn put_audit(&self, store: Arc<AuditStore>) {
        self.audits.write().insert(store.log().group, store);
    }

    /// This node's replica of any group.
    pub fn replica(&self, group: GroupId) -> Option<Group> {
        match group {
            GroupId::META => self.meta.read().as_ref().map(|system| system.group.clone()),
            GroupId::CONTROL => self.control.read().as_ref().map(|system| system.group.clone()),
            group => self.partition(group).map(|replica| replica.group.clone()),
        }
    }

    /// Stops this node's replica of a group, with its tasks. It may be started again.
    pub async fn end_replica(&self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.stop().await;
        }
        if let Some(partition) = self.partition(group) {
            partition.retire();
        }
    }

    /// Removes the replica of a group that has moved to other nodes. Stop it first.
    pub fn drop_replica(&self, group: GroupId) {
        match group {
            GroupId::META => *self.meta.write() = None,
            GroupId::CONTROL => *self.control.write() = None,
            group => drop(self.partitions.write().remove(&group)),
        }
        if let Some(store) = self.audits.write().remove(&group) {
            store.retire();
        }
        self.bootstrap_ready.lock().remove(&group);
    }

    /// All replicas of this node, ordered by group.
    pub fn replicas(&self) -> Vec<Group> {
        let system = [GroupId::META, GroupId::CONTROL].into_iter().filter_map(|group| self.replica(group));
        system.chain(self.partitions().iter().map(|replica| replica.group.clone())).collect()
    }

    /// True if an agent's slot belongs to the group led in this term.
    pub fn owns_agent(&self, leader_state: &LeaderState, tenant: &TenantSpec, agent: &str) -> bool {
        self.topology.now().partition_of_agent(tenant, agent) == Some(leader_state.group())
    }

    /// Records that this node's replica is ready to bootstrap a group.
    pub fn mark_bootstrap_ready(&self, group: GroupId) {
        self.bootstrap_ready.lock().insert(group);
    }

    /// True if this node's replica is ready to bootstrap the group.
    pub fn is_bootstrap_ready(&self, group: GroupId) -> bool {
        self.bootstrap_ready.lock().contains(&group)
    }

    /// Records the indexes that replicas have acknowledged to this leader, as far as they are
    /// committed. A later leader may truncate the others, which is no loss.
    pub fn record_acknowledged(&self, group: GroupId, progress: &Progress) {
        let mut held = self.acknowledged.lock();
        for (replica, index) in &progress.matched {
            let highest = held.entry((group, *replica)).or_default();
            *highest = (*highest).max(progress.applied.min(*index));
        }
    }

    /// Highest index that a replica must still have, because it has acknowledged it to a leader on
    /// this node since this node's start.
    pub fn acknowledged(&self, group: GroupId, replica: u64, progress: &Progress) -> Option<u64> {
        self.record_acknowledged(group, progress);
        self.acknowledged.lock().get(&(group, replica)).max(progress.matched.get(&replica)).copied()
    }

    /// Rule for dropping bodies from a log's segments, based on the state applied here. Only
    /// partitions have one.
    pub fn drop_rule(&self, store: &AuditStore) -> Rule {
        let stored = store.stored().0;
        let Some(replica) = self.partition(store.log().group) else { return Rule::default() };
        let machine = replica.machine.lock();
        // After a start, the applied state may be older than the segments from which bodies were
        // dropped.
        Rule::new(&machine.ledger, machine.tree().0 >= stored)
    }

    /// True if this node should take no further entries of a group, because its disk is nearly
    /// full.
    pub fn refuses_appends(&self, group: GroupId) -> bool {
        self.machine.refuses_appends(self.options.node, || (self.topology.placed(group), self.env.directory.present()))
    }
}
