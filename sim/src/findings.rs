//! Collects the input for the checks: every replica of every audit log, the audit records as the
//! API returns them, and inclusion proofs for a sample of decisions.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::seq::IteratorRandom;
use rand_chacha::ChaCha12Rng;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::tree::{Frontier, leaf_hash};
use nethical_cluster::control::sync::FactsV2;
use nethical_cluster::start::handles::NodeHandles;
use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::control::RevisedFact;
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, NodeId};

use crate::check::retention::ReadTimes;
use crate::check::trail::proofs::ProofResponse;
use crate::check::{Entry, Findings, Log};
use crate::history::{DecisionResponse, Operation};
use crate::plan::Plan;
use crate::trace::Field;
use crate::workload::Workload;
use crate::world::{Fleet, RunningNode};

mod keys;
mod searches;
mod segments;
pub mod texts;

/// Number of audit records to request per page.
const PAGE: usize = 1_000;
/// Time allowed for erasures to complete after the cluster has recovered, in seconds.
const ERASURE_TIMEOUT_S: usize = 60;
/// Number of decisions to request a proof for.
const PROOFS: usize = 6;

/// Collects all input for the checks from the running nodes.
pub async fn gather<'a>(plan: &'a Plan, workload: &Workload, rng: &mut ChaCha12Rng) -> Findings<'a> {
    let fleet = &workload.fleet;
    // Wait for erasures and key rotations before reading any log. New leaves are appended during a
    // wait, so waiting between two reads would make the replicas appear to differ.
    let unfinished = unfinished(fleet).await;
    let signing = keys::gather(fleet).await;
    // Read the checkpoints before the logs that they describe. The logs keep growing, so a
    // checkpoint that was read later could cover leaves that were not read.
    let witnessed = fleet.witness().signed();
    let cluster = read_cluster_logs(fleet).await;
    let mut logs = BTreeMap::new();
    let mut entries = Vec::new();
    let mut log_keys = BTreeMap::new();
    let mut kept = ReadTimes::default();
    for group in fleet.partitions() {
        let mut reader = None;
        for (node, running) in fleet.running_nodes() {
            let log = match read_log(&running.handles, group).await {
                Ok(Some(log)) => log,
                Ok(None) => continue,
                Err(why) => {
                    fleet.watch().violated("audit-reads", format!("partition {group} on node {node}: {why}"));
                    continue;
                }
            };
            let root = hex::encode(log.root);
            let fields = [
                ("group", Field::Number(u64::from(group.0))),
                ("leaves", Field::Number(log.hashes.len() as u64)),
                ("root", Field::Text(&root)),
            ];
            fleet.event(Some(node), "log", &fields);
            logs.insert((group, node), log);
            reader = Some(running);
        }
        if let Some(reader) = reader {
            let before_ns = log_time(fleet, group);
            match read_pages(&reader, group, true).await {
                Ok(read) => entries.extend(read),
                Err(why) => fleet.watch().violated("audit-reads", format!("a query of partition {group}: {why}")),
            }
            kept.read_at.insert(group, (before_ns, log_time(fleet, group)));
            log_keys.insert(group, keys::of_log(&reader, group).await);
        }
    }
    let operations = workload.history.operations();
    let responses: Vec<DecisionResponse> =
        operations.values().filter_map(|operation| operation.response.clone()).sample(rng, PROOFS);
    let mut proofs = Vec::new();
    for response in responses {
        proofs.extend(request_proof(fleet, response).await);
    }
    let cosigners = keys::cosigners(fleet);
    let searches = searches::gather(fleet, &logs).await;
    let texts = texts::gather(fleet).await;
    name_erased(fleet, &mut entries, &logs, &operations);
    let misplaced = segments::misplaced(fleet).await;
    let segments = segments::read(fleet).await;
    let history = workload.history.clone();
    Findings {
        plan,
        gathered_ms: fleet.clock().real().as_millis() as u64,
        history,
        operations,
        entries,
        logs,
        segments,
        misplaced,
        searches,
        texts,
        proofs,
        keys: log_keys,
        cosigners,
        signing,
        unfinished,
        kept,
        cluster,
        witnessed,
    }
}

/// Returns the latest log time among the replicas of a Raft group, in nanoseconds.
fn log_time(fleet: &Fleet, group: GroupId) -> u64 {
    let of = |running: &RunningNode| Some(running.handles.replicas.partition(group)?.machine.lock().ledger.now_ns());
    fleet.running_nodes().iter().filter_map(|(_, running)| of(running)).max().unwrap_or(0)
}

/// Returns the nodes whose audit log for `group` is incomplete. A node that catches up from a Raft
/// snapshot skips audit leaves and has to fetch them afterwards.
pub fn lacking(fleet: &Fleet, group: GroupId) -> Vec<NodeId> {
    let mut found = Vec::new();
    for (node, running) in fleet.running_nodes() {
        let replica = running.handles.replicas.partition(group);
        if replica.is_some_and(|replica| replica.store.stored().0 < replica.store.trail.first()) {
            found.push(node);
        }
    }
    found
}

/// Returns the term and index of the last entry that each replica of a Raft group has applied.
pub fn replicas_of(fleet: &Fleet, group: GroupId) -> Vec<(NodeId, (u64, u64))> {
    let position = |handles: &NodeHandles| Some(*handles.replicas.partition(group)?.machine.lock().position().borrow());
    let running = fleet.running_nodes();
    running.iter().filter_map(|(node, running)| Some((*node, position(&running.handles)?))).collect()
}

async fn request_proof(fleet: &Fleet, response: DecisionResponse) -> Option<ProofResponse> {
    let group = response.id.log.group;
    let id = response.id;
    let holds = |running: &RunningNode| running.handles.replicas.partition(group).is_some();
    let (node, running) = fleet.running_nodes().into_iter().find(|(_, running)| holds(running))?;
    let answer = running.execute(GetReceipt { decision_id: id }).await;
    let answer = answer.map(|view| (view.leaf, view.receipt)).map_err(|error| error.to_string());
    Some(ProofResponse { id, leaf_hash: response.leaf_hash, node, answer })
}

/// Reads one node's replica of an audit log. Returns `Ok(None)` if the node has no replica of the
/// partition.
pub async fn read_log(handles: &NodeHandles, group: GroupId) -> Result<Option<Log>, String> {
    let Some(replica) = handles.replicas.partition(group) else { return Ok(None) };
    let (size, root, ledger) = {
        let machine = replica.machine.lock();
        let (size, root) = machine.tree();
        (size, root, (*machine.position().borrow(), machine.ledger.digest()))
    };
    let mut leaves = Vec::new();
    let mut hashes = Vec::new();
    let frontier = &mut Frontier::default();
    let mut facts: Vec<RevisedFact> = Vec::new();
    let mut copied_rev: u64 = 0;
    while (leaves.len() as u64) < size {
        let at = leaves.len() as u64;
        let found = replica
            .store
            .read(at, size - at)
            .await
            .map_err(|error| format!("cannot read leaf {at} of {size}: {error}"))?;
        if found.is_empty() {
            return Err(format!("leaf {at} of {size} is missing"));
        }
        for (bytes, body) in &found {
            let leaf = LeafV1::decode(bytes)
                .map_err(|error| format!("cannot decode leaf {} of {size}: {error}", leaves.len()))?;
            if let LeafEvent::Control { from_rev, to_rev } = leaf.event {
                // A partition that was added after bootstrap starts from a copy of the control
                // state, so its log lacks the earlier revisions. Allow this for every partition
                // after a restore, because the topology then no longer shows which ones were added.
                if facts.is_empty() && (handles.topology.was_added(group) || handles.topology.now().era() > 1) {
                    copied_rev = from_rev;
                }
                let known = copied_rev + facts.len() as u64;
                let recorded = FactsV2::from_stored(body).map(|body| body.facts).unwrap_or_default();
                facts.extend(recorded.into_iter().filter(|fact| fact.revision.0 > known));
                if copied_rev + facts.len() as u64 != to_rev {
                    return Err(format!("leaf {} is missing control updates up to revision {to_rev}", leaves.len()));
                }
            }
            leaves.push(leaf);
            let hash = leaf_hash(bytes);
            frontier.append(hash);
            hashes.push(hash);
        }
    }
    Ok(Some(Log { leaves, copied_rev, facts, hashes, root, recomputed: frontier.root(), ledger }))
}

/// Reads the cluster log from every node that stores it.
async fn read_cluster_logs(fleet: &Fleet) -> BTreeMap<NodeId, Vec<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for (node, running) in fleet.running_nodes() {
        let Some(store) = running.handles.replicas.audit(GroupId::CONTROL) else { continue };
        match store.read(0, store.trail.end()).await {
            Ok(records) => drop(found.insert(node, records.into_iter().map(|(leaf, _)| leaf).collect())),
            Err(why) => fleet.watch().violated("audit-reads", format!("the cluster log on node {node}: {why}")),
        }
    }
    found
}

/// Reads all audit records of a Raft group through one node's API.
///
/// # Errors
/// Fails if a request fails or a page is incomplete.
pub async fn read_entries(running: &RunningNode, group: GroupId) -> Result<Vec<Entry>, String> {
    read_pages(running, group, false).await
}

/// Like [`read_entries`], but can accept provisional entries, so that the log of a partition without a
/// leader is checked too. Their bodies are unavailable, which the `erasure` check reports.
async fn read_pages(running: &RunningNode, group: GroupId, accepts_provisional: bool) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut provisional: Vec<Entry> = Vec::new();
    let mut cursor = None;
    loop {
        let query = EntryQuery {
            group: Some(group.0),
            order: Some("asc".to_owned()),
            limit: Some(PAGE),
            cursor,
            ..EntryQuery::default()
        };
        let page = running.execute(ListEntries { query }).await.map_err(|problem| problem.to_string())?;
        let is_provisional = accepts_provisional && !page.provisional_entries.is_empty();
        if !page.missing_partitions.is_empty() && !is_provisional {
            return Err("the partition did not respond".to_owned());
        }
        // The provisional entries start again after the last complete entry.
        if !page.entries.is_empty() {
            provisional.clear();
        }
        entries.extend(page.entries.into_iter().map(entry_of));
        provisional.extend(page.provisional_entries.into_iter().map(entry_of));
        if !page.more {
            entries.append(&mut provisional);
            return Ok(entries);
        }
        cursor = Some(page.cursor);
    }
}

fn entry_of(view: EntryView) -> Entry {
    let decision = view.decision.as_ref().map(|decision| (decision.request_id.clone(), DecisionResponse::of(decision)));
    Entry { id: view.decision_id, decision, body_state: view.body_state }
}

/// Fills in the request ids of decisions whose bodies are unreadable.
///
/// An audit leaf contains only an HMAC of the request id, called the keyed id. To recover the
/// request ids, this function computes the keyed id of every client request and matches it against
/// the leaves.
fn name_erased(
    fleet: &Fleet,
    entries: &mut [Entry],
    logs: &BTreeMap<(GroupId, NodeId), Log>,
    operations: &BTreeMap<String, Operation>,
) {
    let views = fleet.running_nodes().into_iter().map(|(_, running)| running.handles.rules.view());
    let Some(view) = views.max_by_key(|view| view.revision()) else { return };
    let keyed = |(request, operation): (&'_ String, &Operation)| {
        Some((view.tenant(&operation.tenant)?.keys.keyed_id("request", request), request.clone()))
    };
    let requests: BTreeMap<KeyedId, String> = operations.iter().filter_map(keyed).collect();
    for entry in entries.iter_mut().filter(|entry| entry.body_state.is_some()) {
        let named = keyed_request(logs, &entry.id).and_then(|id| requests.get(&id));
        if let (Some((request, _)), Some(named)) = (&mut entry.decision, named) {
            request.clone_from(named);
        }
    }
}

/// Returns the keyed id (the HMAC) of a decision's request id.
fn keyed_request(logs: &BTreeMap<(GroupId, NodeId), Log>, id: &DecisionId) -> Option<KeyedId> {
    let group = id.log.group;
    let mut replicas = logs.range((group, NodeId(0))..=(group, NodeId(u64::MAX)));
    let leaf = replicas.find_map(|(_, log)| log.leaves.get(id.leaf_index as usize))?;
    match &leaf.event {
        LeafEvent::Decision(decision) => Some(decision.request),
        _ => None,
    }
}

/// Waits for erasures to complete and describes any that do not complete in time. Returns an empty
/// list if a node is down.
async fn unfinished(fleet: &Fleet) -> Vec<String> {
    let running = fleet.running_nodes();
    let Some((_, reader)) = running.first().filter(|_| running.len() == fleet.nodes().len()) else { return Vec::new() };
    let mut left = Vec::new();
    for _ in 0..ERASURE_TIMEOUT_S {
        left = match reader.execute(ListErasures {}).await {
            Ok(views) => views
                .iter()
                .filter(|view| view.state != "erased")
                .map(|view| {
                    format!("erasure {} is still in state {}, waiting for {:?}", view.id, view.state, view.awaiting)
                })
                .collect(),
            Err(problem) => vec![format!("the erasures cannot be listed: {}", problem.detail)],
        };
        if left.is_empty() {
            break;
        }
        fleet.clock().sleep(Duration::from_secs(1)).await;
    }
    left
}
