//! Maintains the directory that maps keyed ids to agent names, and removes names that have been
//! erased or have expired. The directory is needed because a partition's ledger stores only keyed
//! ids.
//!
//! A partition leader learns names from the actors that process each agent's actions. Names may be
//! missing, for example after an election or when the directory is empty. The leader then reads
//! them from the bodies of the newest records in the partition's audit trail. If agents have moved
//! here from other partitions, the leader also searches the directories and audit trails of those
//! partitions.
//!
//! Each name is encrypted with its agent's key, so it cannot be read once that key is destroyed.
//! The directory only keeps names of agents that are in the ledger, which bounds its size. A stored
//! name is accepted only if it hashes to the agent's keyed id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::keys::BodyKeys;
use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit_store::body::BodyV1;
use nethical_env::run_blocking;
use nethical_ledger::agent::AgentKey;
use nethical_ledger::subject::SubjectId;
use nethical_protocol::control::HoldScope;
use nethical_protocol::ids::{GroupId, KeyedId, NodeId, Slot};
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use crate::audit::reader::decrypt_body::{self, DecryptedBody};
use crate::control::state::view::ControlView;
use crate::decide::actor::encryption;
use crate::decide::agent_names::{EncryptedName, NameOrigin, NameSighting};
use crate::decide::replica::PartitionReplica;
use crate::governance::agents::Agents;
use crate::governance::agents::messages::{NameV1, NamesRequestV1, NamesResponseV1};
use crate::replicas::leaders::{call_leader, confirmed_local_leader};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Interval between checks of whether a partition's name directory needs to be filled or swept.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between a new leader's first and second scan of the audit trail for missing names. The
/// interval doubles after each scan, for as long as queries find that names are missing.
const BACKFILL_INTERVAL_MIN: Duration = Duration::from_secs(4);
/// Maximum interval between audit trail scans while names are missing.
const BACKFILL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Interval between sweeps that remove erased and expired names.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3_600);
/// Age at which a stored name is renewed by the agent's next action, in nanoseconds of log time. A
/// stored name expires together with the audit record that it came from. Without renewal, an active
/// agent's name would expire while its newer records still exist.
const RENEW_AFTER_NS: u64 = 3_600_000_000_000;
/// Maximum number of audit leaves, counted back from the end of a log, that are searched for names.
const SCAN_LEAVES_MAX: u64 = 65_536;
/// Number of audit leaves read per batch.
const BATCH_LEAVES: u64 = 256;
/// Pause between batches.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// Number of agents read per batch. The partition's state is locked while a batch is read.
pub const BATCH_AGENTS: usize = 1_024;

/// Stores the agent names that actors report. Runs until the node stops.
pub async fn run_writer(agents: Arc<Agents>) {
    loop {
        let sightings = agents.agent_names.take_queued().await;
        store_names(&agents, sightings).await;
    }
}

async fn store_names(agents: &Arc<Agents>, sightings: Vec<NameSighting>) {
    let task_agents = agents.clone();
    let store_all = move || sightings.iter().filter_map(|sighting| store_name(&task_agents, sighting)).count();
    run_blocking(&*agents.env.blocking_pool, store_all).await;
}

/// Encrypts and stores a name. Returns `None` without storing it if this node has no replica of the
/// partition, if the agent has no encryption key, or if a recent copy is already stored.
fn store_name(agents: &Agents, sighting: &NameSighting) -> Option<()> {
    let names = &agents.agent_names;
    let replica = agents.replicas.partition(sighting.group)?;
    let (generation, keys) = body_keys_of(agents, &replica, &sighting.key)?;
    let is_recent = |stored: &EncryptedName| {
        let age_ns = sighting.origin.at_ns.saturating_sub(stored.origin.at_ns);
        age_ns < RENEW_AFTER_NS && is_readable(&replica, &sighting.key, stored)
    };
    if names.get(sighting.group, &sighting.key).as_ref().is_some_and(is_recent) {
        return None;
    }
    let key_ids = BodyKeyIds { generation, person: None };
    let (ciphertext, _) = body::encrypt(&keys, key_ids, &agents.keys.command_id(), sighting.name.as_bytes());
    names.put(sighting.group, &sighting.key, &EncryptedName { origin: sighting.origin, ciphertext });
    Some(())
}

fn subject_id(key: &AgentKey) -> SubjectId {
    SubjectId { tenant: key.tenant, subject: key.agent }
}

/// Returns the generation of an agent's encryption key, and the key itself. Returns `None` if the
/// agent's data was erased and the agent has not acted since.
fn body_keys_of(agents: &Agents, replica: &PartitionReplica, key: &AgentKey) -> Option<(u32, BodyKeys)> {
    let ((_, tenant), (generation, agent)) = {
        let machine = replica.machine.lock();
        let subjects = machine.ledger.subjects();
        (subjects.key(&SubjectId::of_tenant(key.tenant)), subjects.key(&subject_id(key)))
    };
    let keys = encryption::derive_body_keys(&agents.keys, replica.group.id(), &tenant?, &agent?, None).ok()?;
    Some((generation, keys))
}

/// Returns `true` if a stored name may still be read: the key that encrypted it still exists, and
/// its retention period has not ended.
fn is_readable(replica: &PartitionReplica, key: &AgentKey, stored: &EncryptedName) -> bool {
    let machine = replica.machine.lock();
    let (generation, wrapped_key) = machine.ledger.subjects().key(&subject_id(key));
    let is_expired = machine.ledger.retention().is_expired(&stored.origin.metadata(key), machine.ledger.now_ns());
    let key_ids = body::key_ids(&stored.ciphertext);
    wrapped_key.is_some() && key_ids.is_some_and(|ids| ids.generation == generation) && !is_expired
}

fn is_in_ledger(replica: &PartitionReplica, key: &AgentKey) -> bool {
    replica.machine.lock().ledger.has_agent(key)
}

/// Removes a partition's erased and expired names from this node, along with the names of agents
/// that are no longer in the ledger.
pub fn prune(agents: &Agents, replica: &PartitionReplica) {
    let is_retained =
        |key: &AgentKey, stored: &EncryptedName| is_in_ledger(replica, key) && is_readable(replica, key, stored);
    agents.agent_names.retain(replica.group.id(), is_retained);
}

/// Looks up the names of one partition's agents.
pub struct NameReader {
    agents: Arc<Agents>,
    replica: Arc<PartitionReplica>,
    view: Arc<ControlView>,
}

impl NameReader {
    /// Creates a name reader for a partition that this node leads.
    pub fn new(agents: Arc<Agents>, replica: Arc<PartitionReplica>) -> Self {
        let view = agents.control_cache.view();
        Self { agents, replica, view }
    }

    /// Returns the name of an agent, or `None` if the name is not in the directory, has been erased
    /// or has expired.
    pub fn name_of(&self, key: &AgentKey) -> Option<String> {
        if is_in_ledger(&self.replica, key) { self.stored_name(key).map(|stored| stored.name) } else { None }
    }

    /// Like [`Self::name_of`], but also finds agents that were removed from the ledger after the
    /// last call to [`prune`].
    fn stored_name(&self, key: &AgentKey) -> Option<NameV1> {
        let stored = self.agents.agent_names.get(self.replica.group.id(), key)?;
        if !is_readable(&self.replica, key, &stored) {
            return None;
        }
        let (_, keys) = body_keys_of(&self.agents, &self.replica, key)?;
        let name = String::from_utf8(body::decrypt(&keys, &stored.ciphertext).ok()?.0).ok()?;
        let matches_keyed_id = self.view.tenant_by_id(key.tenant)?.keys.keyed_id("agent", &name) == key.agent;
        matches_keyed_id.then_some(NameV1 { key: *key, name, class: stored.origin.class, at_ns: stored.origin.at_ns })
    }

    /// Returns the partition's agents whose names are missing from the directory.
    fn unnamed_agents(&self) -> BTreeSet<AgentKey> {
        let mut unnamed = BTreeSet::new();
        let mut after = None;
        loop {
            let batch = self.replica.machine.lock().ledger.agents_after(after, BATCH_AGENTS);
            let Some((last, _)) = batch.last() else { return unnamed };
            after = Some(*last);
            unnamed.extend(batch.iter().map(|(key, _)| *key).filter(|key| self.name_of(key).is_none()));
        }
    }
}

/// Fills the name directory when the replica becomes leader, and whenever a query finds names
/// missing. Runs until the replica is retired (stopped on this node).
pub async fn run(agents: Arc<Agents>, replica: Arc<PartitionReplica>) {
    let clock = agents.env.clock.clone();
    let mut backfilled_term = 0;
    let mut next_backfill_at = Duration::ZERO;
    let mut backfill_interval = BACKFILL_INTERVAL_MIN;
    let mut pruned_at = clock.now();
    while !replica.has_retired() {
        clock.tick(POLL_INTERVAL).await;
        let is_over_capacity = agents.agent_names.stored_count(replica.group.id()) > Table::Agents.capacity();
        if is_over_capacity || clock.now().saturating_sub(pruned_at) >= PRUNE_INTERVAL {
            prune(&agents, &replica);
            pruned_at = clock.now();
        }

        let Some(term) = replica.leader_state().map(|leader_state| leader_state.term) else { continue };
        let is_new_term = backfilled_term != term;
        let needs_backfill = is_new_term
            || (clock.now() >= next_backfill_at && agents.agent_names.take_missing_flag(replica.group.id()));
        if needs_backfill {
            let wait = if is_new_term { BACKFILL_INTERVAL_MIN } else { backfill_interval };
            backfill(&agents, &replica).await;
            backfilled_term = term;
            next_backfill_at = clock.now() + wait;
            backfill_interval = BACKFILL_INTERVAL_MAX.min(wait * 2);
        }
    }
}

/// Recovers missing names from the newest records of the audit trail, and from partitions that
/// previously owned the agents.
pub(super) async fn backfill(agents: &Arc<Agents>, replica: &Arc<PartitionReplica>) {
    let names = NameReader::new(agents.clone(), replica.clone());
    let unnamed = run_blocking(&*agents.env.blocking_pool, move || names.unnamed_agents()).await;
    let mut unnamed = unnamed.unwrap_or_default();
    backfill_from_log(agents, replica, replica.group.id(), replica.store.tail.end(), &mut unnamed).await;

    let (predecessors, applied_revision) = {
        let machine = replica.machine.lock();
        (machine.ledger.ownership().predecessors.clone(), machine.ledger.control_revision())
    };
    // Skip agents whose data is being erased. Copying a name from another partition could restore a
    // name that this partition has already erased. An erasure that starts after this check is safe,
    // because it destroys the key that encrypts the copy.
    let view = agents.control_cache.view();
    let erased: BTreeSet<KeyedId> = view.open_erasures().values().map(|erasure| erasure.subject).collect();
    // A view that is older than the ledger may be missing an erasure, so nothing is copied then.
    let is_view_current = view.revision() >= applied_revision;
    unnamed.retain(|key| is_view_current && !erased.contains(&key.agent));

    for group in &predecessors {
        copy_from_partition(agents, replica, *group, &mut unnamed).await;
    }
    for group in predecessors {
        if !unnamed.is_empty()
            && let Ok(size) = agents.reader.size(group).await
        {
            backfill_from_log(agents, replica, group, size, &mut unnamed).await;
        }
    }
}

/// Copies names from the directory of the leader of partition `from`, and removes those agents from
/// `unnamed`. Searching the audit trail is not enough, because only the newest records are
/// searched. In a busy partition, an idle agent's records are soon too old to be found.
async fn copy_from_partition(
    agents: &Arc<Agents>,
    replica: &PartitionReplica,
    from: GroupId,
    unnamed: &mut BTreeSet<AgentKey>,
) {
    let group: GroupId = replica.group.id();
    let requested: Vec<AgentKey> = unnamed.iter().copied().collect();
    for keys in requested.chunks(BATCH_AGENTS) {
        let request = NamesRequestV1 { group: from, keys: keys.to_vec() };
        let Ok(names) = call_leader(&agents.replicas, from, &request, REQUEST_TIMEOUT).await else { return };
        let mut sightings = Vec::with_capacity(names.len());
        for NameV1 { key, name, class, at_ns } in names {
            if unnamed.remove(&key) {
                sightings.push(NameSighting { group, key, origin: NameOrigin { class, at_ns }, name });
            }
        }
        sometimes!(!sightings.is_empty(), "names of agents were taken over from another partition");
        store_names(agents, sightings).await;
        agents.env.clock.sleep(BATCH_PAUSE).await;
    }
}

impl NamesRequestV1 {
    /// Returns the requested names from the directory, after a quorum has confirmed that this node
    /// leads the partition.
    pub(crate) async fn handle(self, agents: Arc<Agents>, _: NodeId) -> NamesResponseV1 {
        let Self { group, keys } = self;
        let (replica, _) = confirmed_local_leader(&agents.replicas, group, REQUEST_TIMEOUT).await?;
        let names = NameReader::new(agents.clone(), replica);
        let read =
            move || keys.iter().take(BATCH_AGENTS).filter_map(|key| names.stored_name(key)).collect::<Vec<NameV1>>();
        Ok(run_blocking(&*agents.env.blocking_pool, read).await.unwrap_or_default())
    }
}

/// Searches a partition's audit trail for names, going backwards from leaf index `end`. Stores the
/// names that it finds and removes those agents from `unnamed`.
async fn backfill_from_log(
    agents: &Arc<Agents>,
    replica: &PartitionReplica,
    group: GroupId,
    mut end: u64,
    unnamed: &mut BTreeSet<AgentKey>,
) {
    let lower_bound = end.saturating_sub(SCAN_LEAVES_MAX);
    while !unnamed.is_empty() && end > lower_bound && replica.leader_state().is_some() {
        let first = end.saturating_sub(BATCH_LEAVES).max(lower_bound);
        let mut sightings = names_in_range(agents, group, first..end, unnamed).await;
        // `group` may be a previous owner of the agents, but the names belong in this partition.
        sightings.iter_mut().for_each(|sighting| sighting.group = replica.group.id());
        unnamed.retain(|key| !sightings.iter().any(|sighting| sighting.key == *key));
        sometimes!(!sightings.is_empty(), "names of agents were read from the audit log");
        store_names(agents, sightings).await;
        end = first;
        agents.env.clock.sleep(BATCH_PAUSE).await;
    }
}

/// Returns the names of the agents in `unnamed` that appear in a range of leaves. Each name is read
/// from the agent's newest record in the range.
async fn names_in_range(
    agents: &Arc<Agents>,
    group: GroupId,
    range: std::ops::Range<u64>,
    unnamed: &BTreeSet<AgentKey>,
) -> Vec<NameSighting> {
    let mut leaves = Vec::new();
    let mut next = range.start;
    while next < range.end
        && let Ok(page) = agents.reader.leaves(group, next, range.end - next).await
        && page.next > next
    {
        next = page.next;
        leaves.extend(page.records);
    }

    // The leaves are in log order, so an agent's later record replaces its earlier one.
    let mut newest = BTreeMap::new();
    for (leaf, stored) in &leaves {
        let Ok(leaf) = LeafV1::decode(leaf) else { continue };
        let Some((slot, tenant, agent)) = leaf.event.slot_tenant_agent() else { continue };
        let key = AgentKey { slot: Slot(slot), tenant, agent };
        let is_nameless_event =
            matches!(leaf.event, LeafEvent::ApprovalDecided(_) | LeafEvent::TargetsChanged(_) | LeafEvent::Notice(_));
        if unnamed.contains(&key) && !is_nameless_event && body::key_ids(stored).is_some() {
            newest.insert(key, (leaf, stored));
        }
    }

    let mut newest: Vec<(LeafV1, &Vec<u8>)> = newest.into_values().collect();
    newest.sort_unstable_by_key(|(leaf, _)| leaf.leaf_index);
    let records: Vec<(u64, &[u8])> = newest.iter().map(|(leaf, stored)| (leaf.leaf_index, stored.as_slice())).collect();
    let decrypted = decrypt_body::decrypt(&agents.reader, group, &records).await;
    let with_bodies = newest.iter().zip(decrypted);
    with_bodies.filter_map(|((leaf, _), decrypted)| NameSighting::from_leaf(leaf, agent_name_in(decrypted)?)).collect()
}

/// Returns the agent name contained in the body of an audit record for a decision or a hold.
fn agent_name_in(decrypted: DecryptedBody) -> Option<String> {
    match decrypted.into_body()? {
        BodyV1::Decision { action, .. } | BodyV1::Charge { action, .. } => Some(action.agent),
        BodyV1::Hold(spec) => match spec.scope {
            HoldScope::Agent { agent, .. } => Some(agent),
            _ => None,
        },
        BodyV1::Approval(_) | BodyV1::Reveal(_) => None,
    }
}
