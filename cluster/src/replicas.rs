//! Core of a node: its replicas, its view of the zone, and common look-ups.
//!
//! [`crate::start`] starts it. The steps of a decision are in their own modules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use nethical_audit::leaf::LeafV1;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::FRAME_BYTES_MAX;
use nethical_protocol::slot::slot_of;
use nethical_replicate::group::{Group, Progress};
use nethical_replicate::wal::Wal;
use nethical_trail::AuditStore;
use nethical_trail::drop_rule::Rule;
use nethical_trail::scrub::Fsck;
use nethical_trail::sealer::copy::Throttle;
use nethical_world::Lane;

use crate::actor::term::Lead;
use crate::groups::ask::Question;
use crate::groups::join::Ready;
use crate::groups::meta::MetaMachine;
use crate::groups::partition::PartitionReplica;
use crate::message::{AskLeavesV1, LeavesV1};
use crate::node::Shared;
use crate::node::founding::{self, FoundingV3, Refusal};
use crate::node::topology::{self, groups_of};
use crate::zone::ControlMachine;

pub mod ask;
pub mod control_memory;
pub mod join;
mod leaders;
pub mod meta;
pub mod paces;
pub mod partition;
pub mod readiness;
pub mod tasks;

pub(crate) use leaders::{CALL_PATIENCE, confirmed_leader, control_here, control_leader, look_for_control};
pub use leaders::{confirmed_lead, group_of_agent, lead_of};

/// Maximum number of tenants waiting to be created.
const TENANTS_ASKED_MAX: usize = 256;
/// Time limit for reading another node's leaves.
const LEAVES_PATIENCE: Duration = Duration::from_secs(5);
/// Maximum number of leaves in one answer.
const LEAVES_MAX: u64 = 2_048;
/// Maximum bytes of leaves and bodies in one answer, unless the first record alone has more. Leaves
/// room for their encoding in a frame.
const LEAVES_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

/// Replica of a group that is not a partition.
pub struct Plain<M: nethical_replicate::machine::Machine> {
    /// Raft group of the replica.
    pub group: Group,
    /// State of the group.
    pub machine: Arc<Mutex<M>>,
}

impl<M: nethical_replicate::machine::Machine> Clone for Plain<M> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), machine: self.machine.clone() }
    }
}

/// All parts of a running node.
pub struct Core {
    /// World, options, rules and clocks.
    pub shared: Arc<Shared>,
    /// Write-ahead log of the node.
    pub wal: Wal,
    /// Replica of the meta group, if this node has one.
    pub meta: RwLock<Option<Plain<MetaMachine>>>,
    /// Replica of the control group, if this node has one.
    pub control: RwLock<Option<Plain<ControlMachine>>>,
    partitions: RwLock<BTreeMap<GroupId, Arc<PartitionReplica>>>,
    /// Audit logs with a copy on this node.
    audits: RwLock<BTreeMap<GroupId, Arc<AuditStore>>>,
    founding: watch::Sender<Option<Arc<FoundingV3>>>,
    asked_tenants: Mutex<Vec<String>>,
    /// Reports of the partitions. Used while this node leads the control group.
    pub heard: crate::groups::control_memory::Heard,
    /// Recent changes of each tenant's rules. Used while this node leads the control group.
    pub paces: crate::groups::paces::Paces,
    /// Data collected for the cluster log. Used while this node leads the control group.
    pub gathered: crate::groups::control_memory::Gathered,
    /// Signatures of witnesses. Used while this node leads the control group.
    pub witnessed: crate::groups::control_memory::Witnessed,
    /// Nodes that must confirm before a signing key is rotated or reported as destroyed. Used while
    /// this node leads the control group.
    pub signing_awaits: Mutex<Vec<NodeId>>,
    /// Notified when a new tenant is requested.
    pub tenants_wanted: Notify,
    /// Notified when the control group has new events.
    pub nudged: Notify,
    /// Last known leader of the control group.
    pub control_hint: Mutex<Option<NodeId>>,
    /// Set if the configuration contradicts the founding record. The process then ends.
    pub refusal: watch::Sender<Option<Refusal>>,
    attending: Mutex<BTreeSet<GroupId>>,
    acknowledged: Mutex<BTreeMap<(GroupId, u64), u64>>,
    /// Progress of the scrubber.
    pub fsck: Fsck,
    /// Replicas that are being started or replaced.
    pub starting: Mutex<BTreeMap<GroupId, String>>,
    /// Groups whose data is being deleted here, because they have moved.
    pub ending: Mutex<BTreeSet<GroupId>>,
    /// Replicas that are ready for a vote. Used while this node leads their groups.
    pub ready: Ready,
    /// Rate at which this node copies audit segments from others.
    pub copies: Throttle,
    /// Background tasks of the node.
    pub tasks: tasks::Tasks,
}

impl Core {
    /// Creates a core without replicas.
    pub fn new(shared: Arc<Shared>, wal: Wal) -> Arc<Self> {
        Arc::new(Self {
            copies: Throttle::new(shared.options.copy_bytes_per_s),
            shared,
            wal,
            meta: RwLock::default(),
            control: RwLock::default(),
            partitions: RwLock::default(),
            audits: RwLock::default(),
            founding: watch::channel(None).0,
            asked_tenants: Mutex::default(),
            heard: Default::default(),
            paces: Default::default(),
            gathered: Default::default(),
            witnessed: Default::default(),
            signing_awaits: Mutex::default(),
            tenants_wanted: Notify::new(),
            nudged: Notify::new(),
            control_hint: Mutex::default(),
            refusal: watch::channel(None).0,
            fsck: Fsck::default(),
            starting: Mutex::default(),
            ending: Mutex::default(),
            ready: Ready::default(),
            tasks: Default::default(),
            attending: Mutex::default(),
            acknowledged: Mutex::default(),
        })
    }

    /// Founding record of the zone, after it is known and matches the configuration.
    pub fn founding(&self) -> Option<Arc<FoundingV3>> {
        self.founding.borrow().clone()
    }

    /// Waits until the founding record is known and matches the configuration. Never returns if it
    /// does not match.
    pub async fn founded(&self) {
        // The sender lives as long as the core.
        let _ = self.founding.subscribe().wait_for(Option::is_some).await;
    }

    /// Uses a founding record that matches the configuration.
    pub fn set_founding(&self, record: FoundingV3) {
        self.shared.topology.learn(&topology::of_founding(&record, &self.shared.options));
        self.founding.send_replace(Some(Arc::new(record)));
    }

    /// Saves a founding record received from other nodes, then uses it. If it does not match this
    /// node's configuration, the node must stop.
    pub async fn learn(&self, mut record: FoundingV3) -> Result<(), Refusal> {
        let (options, keyring) = (&self.shared.options, &self.shared.keyring);
        let mut differences = founding::differences(&record, options);
        differences.extend(founding::other_founding(&record, keyring));
        founding::refuse(&differences)?;
        record.cluster_id = keyring.cluster_id;
        if record.replicas == 0 {
            record.replicas = options.replicas as u32;
        }
        founding::save(&self.shared.world.disk, &record).await?;
        if record.zone.partitions != options.partitions {
            return Err(Refusal::StartAgain);
        }
        self.set_founding(record);
        Ok(())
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

    /// True for groups with an audit log: the partitions and the control group.
    pub fn has_audit(&self, group: GroupId) -> bool {
        group != GroupId::META && self.groups().any(|known| known == group)
    }

    /// This node's replica of any group.
    pub fn replica(&self, group: GroupId) -> Option<Group> {
        match group {
            GroupId::META => self.meta.read().as_ref().map(|plain| plain.group.clone()),
            GroupId::CONTROL => self.control.read().as_ref().map(|plain| plain.group.clone()),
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
        self.attending.lock().remove(&group);
    }

    /// All replicas of this node, ordered by group.
    pub fn replicas(&self) -> Vec<Group> {
        let plain = [GroupId::META, GroupId::CONTROL].into_iter().filter_map(|group| self.replica(group));
        plain.chain(self.partitions().iter().map(|replica| replica.group.clone())).collect()
    }

    /// All groups of the zone.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        groups_of(self.shared.options.partitions)
    }

    /// Nodes that should have a replica of a group, with the preferred leader first.
    pub fn placed(&self, group: GroupId) -> Vec<NodeId> {
        let topology = self.shared.topology.now();
        topology.placement(group).map(|placement| placement.wanted.clone()).unwrap_or_default()
    }

    /// Nodes that may have data or keys of a group: the wanted ones first, then former ones.
    pub fn holders(&self, group: GroupId) -> Vec<NodeId> {
        let topology = self.shared.topology.now();
        topology.placement(group).map(|placement| placement.holders().collect()).unwrap_or_default()
    }

    /// All other nodes of the zone.
    pub fn peers(&self) -> Vec<NodeId> {
        let own = self.shared.options.node;
        self.shared.topology.now().active().map(|member| member.node).filter(|node| *node != own).collect()
    }

    /// True if an agent's slot belongs to the group led in this term.
    pub fn is_at_home(&self, lead: &Lead, tenant: &TenantSpec, agent: &str) -> bool {
        let slot = slot_of(&tenant.tenant, agent, tenant.placement);
        self.founding().is_some_and(|founding| meta::group_of(&founding, slot) == lead.group())
    }

    /// Records that this node's replica is ready to found a group.
    pub fn attend(&self, group: GroupId) {
        self.attending.lock().insert(group);
    }

    /// True if this node's replica is ready to found the group.
    pub fn attends(&self, group: GroupId) -> bool {
        self.attending.lock().contains(&group)
    }

    /// Records the indexes that replicas have acknowledged to this leader.
    pub fn note_acknowledged(&self, group: GroupId, progress: &Progress) {
        let mut held = self.acknowledged.lock();
        for (replica, index) in &progress.matched {
            let highest = held.entry((group, *replica)).or_default();
            *highest = (*highest).max(*index);
        }
    }

    /// Highest index that a replica has acknowledged to a leader on this node since its start.
    pub fn acknowledged(&self, group: GroupId, replica: u64, progress: &Progress) -> Option<u64> {
        self.note_acknowledged(group, progress);
        self.acknowledged.lock().get(&(group, replica)).copied()
    }

    /// Requests the creation of a tenant in an open zone. It happens in the background.
    pub fn ask_for_tenant(&self, name: &str) {
        let mut asked = self.asked_tenants.lock();
        if asked.len() < TENANTS_ASKED_MAX && !asked.iter().any(|known| known == name) {
            asked.push(name.to_owned());
            self.tenants_wanted.notify_one();
        }
    }

    /// Tenants requested since the last call.
    pub fn take_asked_tenants(&self) -> Vec<String> {
        std::mem::take(&mut *self.asked_tenants.lock())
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

    /// Reads one leaf of a group.
    pub async fn leaf(&self, group: GroupId, index: u64) -> Result<(LeafV1, [u8; 32]), Problem> {
        let broken = |why: String| Problem::new(Code::Internal, format!("leaf {index} of group {group}: {why}"));
        let records = self.leaves(group, index, 1).await?;
        let absent = || Problem::new(Code::NotReady, format!("leaf {index} of group {group} is on its way here"));
        let (bytes, _) = records.records.first().ok_or_else(|| absent().retry_after_ms(200))?;
        let leaf = LeafV1::decode(bytes).map_err(|error| broken(error.to_string()))?;
        Ok((leaf, nethical_audit::tree::leaf_hash(bytes)))
    }

    /// Reads leaves with their bodies, if possible from this node's replica. Asks other nodes if
    /// this one has no replica, lacks the leaves or finds them damaged.
    pub async fn leaves(&self, group: GroupId, from: u64, count: u64) -> Result<LeavesV1, Problem> {
        let here = self.leaves_here(group, from, count).await;
        if let Some(Ok(found)) = &here
            && (!found.records.is_empty() || from >= found.size)
        {
            return Ok(LeavesV1 { size: found.size, records: found.records.clone() });
        }
        let mut last = here.unwrap_or_else(|| Err(Problem::new(Code::NotFound, format!("there is no group {group}"))));
        let (own, ask) = (self.shared.options.node, AskLeavesV1 { group: group.0, from, count });
        for node in self.holders(group).into_iter().filter(|node| *node != own) {
            match self.call(node, &ask, LEAVES_PATIENCE).await {
                Ok(Some(Some(found))) if !found.records.is_empty() || from >= found.size => return Ok(found),
                Ok(_) => {}
                Err(error) if last.is_err() => {
                    last = Err(Problem::new(Code::NoQuorum, error.to_string()).retry_after_ms(500));
                }
                Err(_) => {}
            }
        }
        last
    }

    /// Reads leaves of this node's replica. `None` if there is no replica.
    pub async fn leaves_here(&self, group: GroupId, from: u64, count: u64) -> Option<Result<LeavesV1, Problem>> {
        let store = self.audit(group)?;
        let size = store.trail.end();
        let records = store.read_within(from, count, LEAVES_BYTES_MAX).await;
        let broken = |error| Problem::new(Code::Internal, format!("audit of group {group}: {error}"));
        Some(records.map(|records| LeavesV1 { size, records }).map_err(broken))
    }

    /// True if the group belongs on this node and is not moving. A node stays ready while replicas
    /// come and go.
    pub fn is_settled_here(&self, group: GroupId) -> bool {
        let (topology, own) = (self.shared.topology.now(), self.shared.options.node);
        topology.placement(group).is_some_and(|placement| placement.is_settled && placement.wanted.contains(&own))
    }
}

impl Question for AskLeavesV1 {
    const KIND: u16 = 58;
    const LANE: Lane = Lane::Bulk;
    type Answer = Option<LeavesV1>;

    /// Answers only from this node's data. Otherwise two nodes that both lack a leaf would ask each
    /// other in a loop.
    async fn answer(self, core: Arc<Core>, _: NodeId) -> Option<LeavesV1> {
        core.leaves_here(GroupId(self.group), self.from, self.count.min(LEAVES_MAX)).await?.ok()
    }
}
