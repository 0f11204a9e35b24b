//! Fills the directory of agents' names, and forgets those that nobody may read any more.
//!
//! A group's leader hears names from its actors. What it lacks, after an election or with an empty
//! map, it reads from the newest bodies of the group's trail, and from the directories and trails
//! of the partitions from which agents have moved here. Each name is encrypted under its agent's
//! key: without that key it cannot be read. The directory has the names of the agents that the
//! ledger remembers, which bounds it. A name counts only if its keyed id is that of the agent.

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
use nethical_protocol::limits::AGENTS_PER_GROUP_MAX;
use nethical_protocol::sometimes;

use crate::agents::Agents;
use crate::agents::messages::{NameV1, NamesRequestV1, NamesResponseV1};
use crate::audit::reader::open_body::{self, Opened};
use crate::decide::actor::seal;
use crate::decide::observers::agent_names::{EncryptedName, NameOrigin, NameSighting};
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{call_leader, confirmed_local_leader};
use crate::rules::view::Tenant;
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Interval between two looks at a replica.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between the first two readings of the trail in one term. Doubles with each reading, as
/// long as readers lack names.
const FILL_AGAIN: Duration = Duration::from_secs(4);
/// Greatest interval between two readings.
const FILL_EVERY: Duration = Duration::from_secs(60);
/// Interval between two removals of names that may not be read any more.
const FORGET_EVERY: Duration = Duration::from_secs(3_600);
/// Log time after which a name is stored again, so that it does not expire before newer records.
const RENEW_AFTER_NS: u64 = 3_600_000_000_000;
/// Newest leaves of a group that are searched for names.
const LEAVES_MAX: u64 = 65_536;
/// Leaves read at once.
const LEAVES_READ: u64 = 256;
/// Pause between two reads.
const PAUSE: Duration = Duration::from_millis(10);
/// Agents read at once, with the group's state locked.
pub const AGENTS_READ: usize = 1_024;

/// Writes the names that actors have told. Runs until the node ends.
pub async fn write(agents: Arc<Agents>) {
    loop {
        let noted = agents.observers.agent_names.noted().await;
        keep_all(&agents, noted).await;
    }
}

async fn keep_all(agents: &Arc<Agents>, noted: Vec<NameSighting>) {
    let here = agents.clone();
    let count = move || noted.iter().filter_map(|named| keep(&here, named)).count();
    run_blocking(&*agents.env.blocking_pool, count).await;
}

/// Seals and stores a name. Does nothing if the agent has no key, or if the name is there.
fn keep(agents: &Agents, named: &NameSighting) -> Option<()> {
    let names = &agents.observers.agent_names;
    let replica = agents.replicas.partition(named.group)?;
    let (generation, keys) = keys_of(agents, &replica, &named.key)?;
    let is_new = |kept: &EncryptedName| {
        let age_ns = named.seen.at_ns.saturating_sub(kept.seen.at_ns);
        age_ns < RENEW_AFTER_NS && may_read(&replica, &named.key, kept)
    };
    if names.get(named.group, &named.key).as_ref().is_some_and(is_new) {
        return None;
    }
    let sealed_for = BodyKeyIds { generation, person: None };
    let (sealed, _) = body::seal(&keys, sealed_for, &agents.keys.command_id(), named.name.as_bytes());
    names.put(named.group, &named.key, &EncryptedName { seen: named.seen, sealed });
    Some(())
}

fn subject(key: &AgentKey) -> SubjectId {
    SubjectId { tenant: key.tenant, subject: key.agent }
}

/// An agent's key with its generation. `None` after an erasure, until the agent acts again.
fn keys_of(agents: &Agents, replica: &PartitionReplica, key: &AgentKey) -> Option<(u32, BodyKeys)> {
    let (generation, held) = replica.machine.lock().ledger.subjects().key(&subject(key));
    let opened = seal::open_held(&agents.keys, replica.group.id(), &held?).ok()?;
    Some((generation, BodyKeys::new(&opened, None)))
}

/// True if the group's state allows anybody to read a name.
fn may_read(replica: &PartitionReplica, key: &AgentKey, kept: &EncryptedName) -> bool {
    let machine = replica.machine.lock();
    let (generation, held) = machine.ledger.subjects().key(&subject(key));
    let is_expired = machine.ledger.retention().is_expired(&kept.seen.facts(key), machine.ledger.now_ns());
    let sealed_for = body::sealed_for(&kept.sealed);
    held.is_some() && sealed_for.is_some_and(|of| of.generation == generation) && !is_expired
}

fn knows(replica: &PartitionReplica, key: &AgentKey) -> bool {
    replica.machine.lock().ledger.knows(key)
}

/// Removes a group's names from this node that nobody may read any more, and those of agents that
/// the ledger has forgotten.
pub fn forget(agents: &Agents, replica: &PartitionReplica) {
    let is_kept = |key: &AgentKey, kept: &EncryptedName| knows(replica, key) && may_read(replica, key, kept);
    agents.observers.agent_names.retain(replica.group.id(), is_kept);
}

/// Reads the names of one group's agents.
pub struct Names {
    agents: Arc<Agents>,
    replica: Arc<PartitionReplica>,
    tenants: BTreeMap<KeyedId, Arc<Tenant>>,
}

impl Names {
    /// A reader for a group that this node leads.
    pub fn new(agents: Arc<Agents>, replica: Arc<PartitionReplica>) -> Self {
        let tenants = agents.rules.view().tenants().map(|tenant| (tenant.id, tenant.clone())).collect();
        Self { agents, replica, tenants }
    }

    /// Name of an agent. `None` if the directory does not know it, or may not tell it any more.
    pub fn of(&self, key: &AgentKey) -> Option<String> {
        if knows(&self.replica, key) { self.stored(key).map(|stored| stored.name) } else { None }
    }

    /// Like [`Self::of`], but also for an agent that has left the ledger since the last [`forget`].
    fn stored(&self, key: &AgentKey) -> Option<NameV1> {
        let kept = self.agents.observers.agent_names.get(self.replica.group.id(), key)?;
        if !may_read(&self.replica, key, &kept) {
            return None;
        }
        let (_, keys) = keys_of(&self.agents, &self.replica, key)?;
        let name = String::from_utf8(body::open(&keys, &kept.sealed).ok()?.0).ok()?;
        let is_own = self.tenants.get(&key.tenant)?.keys.keyed_id("agent", &name) == key.agent;
        is_own.then_some(NameV1 { key: *key, name, class: kept.seen.class, at_ns: kept.seen.at_ns })
    }

    /// Agents of the group whose names are not known.
    fn lacking(&self) -> BTreeSet<AgentKey> {
        let mut lacking = BTreeSet::new();
        let mut after = None;
        loop {
            let found = self.replica.machine.lock().ledger.agents_after(after, AGENTS_READ);
            let Some((last, _)) = found.last() else { return lacking };
            after = Some(*last);
            lacking.extend(found.iter().map(|(key, _)| *key).filter(|key| self.of(key).is_none()));
        }
    }
}

/// Fills the directory for a replica when it begins to lead, and when a reader lacked names. Runs
/// until the replica is retired.
pub async fn run(agents: Arc<Agents>, replica: Arc<PartitionReplica>) {
    let clock = agents.env.clock.clone();
    let mut filled = 0;
    let mut next = (Duration::ZERO, FILL_AGAIN);
    let mut forgot = clock.now();
    while !replica.has_retired() {
        clock.tick(POLL_INTERVAL).await;
        let is_crowded = agents.observers.agent_names.stored(replica.group.id()) > AGENTS_PER_GROUP_MAX;
        if is_crowded || clock.now().saturating_sub(forgot) >= FORGET_EVERY {
            forget(&agents, &replica);
            forgot = clock.now();
        }
        let Some(term) = replica.leader_state().map(|leader_state| leader_state.term) else { continue };
        let is_new = filled != term;
        if is_new || (clock.now() >= next.0 && agents.observers.agent_names.take_missing_flag(replica.group.id())) {
            let wait = if is_new { FILL_AGAIN } else { next.1 };
            fill(&agents, &replica).await;
            filled = term;
            next = (clock.now() + wait, FILL_EVERY.min(wait * 2));
        }
    }
}

/// Reads missing names from the newest bodies of the trail.
pub(super) async fn fill(agents: &Arc<Agents>, replica: &Arc<PartitionReplica>) {
    let names = Names::new(agents.clone(), replica.clone());
    let lacking = run_blocking(&*agents.env.blocking_pool, move || names.lacking()).await;
    let mut lacking = lacking.unwrap_or_default();
    fill_from(agents, replica, (replica.group.id(), replica.store.trail.end()), &mut lacking).await;
    let (predecessors, applied) = {
        let machine = replica.machine.lock();
        (machine.ledger.ownership().predecessors.clone(), machine.ledger.control_revision())
    };
    // Another partition may not have applied an erasure yet that is past here. Later ones destroy
    // the key under which the name is kept.
    let view = agents.rules.view();
    let erased: BTreeSet<KeyedId> = view.open_erasures().values().map(|erasure| erasure.subject).collect();
    lacking.retain(|key| view.revision() >= applied && !erased.contains(&key.agent));
    for group in &predecessors {
        take_over(agents, replica, *group, &mut lacking).await;
    }
    for group in predecessors {
        if !lacking.is_empty()
            && let Ok(found) = agents.reader.leaves(group, u64::MAX - 1, 1).await
        {
            fill_from(agents, replica, (group, found.size), &mut lacking).await;
        }
    }
}

/// Copies names from the directory of a partition's leader, and takes their agents out of
/// `lacking`. The records of an idle agent are soon too far back in a busy partition's trail.
async fn take_over(agents: &Arc<Agents>, replica: &PartitionReplica, from: GroupId, lacking: &mut BTreeSet<AgentKey>) {
    let group: GroupId = replica.group.id();
    let asked: Vec<AgentKey> = lacking.iter().copied().collect();
    for keys in asked.chunks(AGENTS_READ) {
        let request = NamesRequestV1 { group: from, keys: keys.to_vec() };
        let Ok(names) = call_leader(&agents.replicas, from, &request, REQUEST_TIMEOUT).await else { return };
        let mut found = Vec::with_capacity(names.len());
        for NameV1 { key, name, class, at_ns } in names {
            if lacking.remove(&key) {
                found.push(NameSighting { group, key, seen: NameOrigin { class, at_ns }, name });
            }
        }
        sometimes!(!found.is_empty(), "names of agents were taken over from another partition");
        keep_all(agents, found).await;
        agents.env.clock.sleep(PAUSE).await;
    }
}

impl NamesRequestV1 {
    /// Answers from the directory, if a quorum has confirmed this node as the partition's leader.
    pub(crate) async fn handle(self, agents: Arc<Agents>, _: NodeId) -> NamesResponseV1 {
        let Self { group, keys } = self;
        let (replica, _) = confirmed_local_leader(&agents.replicas, group, REQUEST_TIMEOUT).await?;
        let names = Names::new(agents.clone(), replica);
        let read = move || keys.iter().take(AGENTS_READ).filter_map(|key| names.stored(key)).collect::<Vec<NameV1>>();
        Ok(run_blocking(&*agents.env.blocking_pool, read).await.unwrap_or_default())
    }
}

/// Reads names from the newest bodies of a group's trail of `end` leaves, and takes their agents
/// out of `lacking`.
async fn fill_from(
    agents: &Arc<Agents>,
    replica: &PartitionReplica,
    (group, mut end): (GroupId, u64),
    lacking: &mut BTreeSet<AgentKey>,
) {
    let least = end.saturating_sub(LEAVES_MAX);
    while !lacking.is_empty() && end > least && replica.leader_state().is_some() {
        let first = end.saturating_sub(LEAVES_READ).max(least);
        let mut found = named_in(agents, group, first..end, lacking).await;
        found.iter_mut().for_each(|named| named.group = replica.group.id());
        lacking.retain(|key| !found.iter().any(|named| named.key == *key));
        sometimes!(!found.is_empty(), "names of agents were read from the trail");
        keep_all(agents, found).await;
        end = first;
        agents.env.clock.sleep(PAUSE).await;
    }
}

/// Names of these agents in a range of leaves, from the newest record of each.
async fn named_in(
    agents: &Arc<Agents>,
    group: GroupId,
    range: std::ops::Range<u64>,
    lacking: &BTreeSet<AgentKey>,
) -> Vec<NameSighting> {
    let mut found = Vec::new();
    let mut next = range.start;
    while next < range.end
        && let Ok(page) = agents.reader.leaves(group, next, range.end - next).await
        && !page.records.is_empty()
    {
        next += page.records.len() as u64;
        found.extend(page.records);
    }
    let mut newest = BTreeMap::new();
    for (leaf, stored) in &found {
        let Ok(leaf) = LeafV1::decode(leaf) else { continue };
        let Some((slot, tenant, agent)) = leaf.event.agent() else { continue };
        let key = AgentKey { slot: Slot(slot), tenant, agent };
        let is_word = matches!(leaf.event, LeafEvent::ApprovalDecided(_) | LeafEvent::Notice(_));
        if lacking.contains(&key) && !is_word && body::sealed_for(stored).is_some() {
            newest.insert(key, (leaf, stored));
        }
    }
    let mut newest: Vec<(LeafV1, &Vec<u8>)> = newest.into_values().collect();
    newest.sort_unstable_by_key(|(leaf, _)| leaf.leaf_index);
    let records: Vec<(u64, &[u8])> = newest.iter().map(|(leaf, stored)| (leaf.leaf_index, stored.as_slice())).collect();
    let opened = open_body::open(&agents.reader, group, &records).await;
    let named = newest.iter().zip(opened);
    named.filter_map(|((leaf, _), opened)| NameSighting::of(leaf, name_in(opened)?)).collect()
}

/// Name of the agent in a decision's or hold's body.
fn name_in(opened: Opened) -> Option<String> {
    match opened.body()? {
        BodyV1::Decision { action, .. } => Some(action.agent),
        BodyV1::Hold(spec) => match spec.scope {
            HoldScope::Agent { agent, .. } => Some(agent),
            _ => None,
        },
        BodyV1::Word(_) | BodyV1::Reveal(_) => None,
    }
}
