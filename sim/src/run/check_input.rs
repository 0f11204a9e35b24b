//! Collects the input for the checks: every replica of every audit log, the audit records as the
//! API returns them, and inclusion proofs for a sample of decisions.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::seq::IteratorRandom;
use rand_chacha::ChaCha12Rng;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::tree::{Frontier, leaf_hash};
use nethical_cluster::replicas::control_sync::propagate::ControlUpdatesV2;
use nethical_cluster::start::handles::NodeHandles;
use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::control::RevisionedUpdate;
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, NodeId};

use crate::check::history::{DecisionResponse, Operation};
use crate::check::retention::ReadTimes;
use crate::check::trail::proofs::ProofResponse;
use crate::check::{AuditEntry, CheckInput, LogReplica};
use crate::engine::trace::Field;
use crate::environment::{Fleet, RunningNode};
use crate::plan::Plan;
use crate::workload::Workload;

mod keys;
mod searches;
mod segments;
mod text_searches;

/// Number of audit records to request per page.
const PAGE_ENTRIES: usize = 1_000;
/// Time allowed for erasures to complete after the cluster has recovered, in seconds.
const ERASURE_TIMEOUT_S: usize = 60;
/// Number of decisions to request a proof for.
const PROOF_SAMPLES: usize = 6;

/// Collects all input for the checks from the running nodes.
pub async fn collect<'a>(plan: &'a Plan, workload: &Workload, rng: &mut ChaCha12Rng) -> CheckInput<'a> {
    let fleet = &workload.fleet;
    // Wait for erasures and key rotations before reading any log. New leaves are appended during a
    // wait, so waiting between two reads would make the replicas appear to differ.
    let unfinished_erasures = await_erasures(fleet).await;
    let signing = keys::collect(fleet).await;
    // Read the checkpoints before the logs that they describe. The logs keep growing, so a
    // checkpoint that was read later could cover leaves that were not read.
    let witnessed_trees = fleet.witness().cosigned_trees();
    let cluster_logs = read_cluster_logs(fleet).await;
    let mut logs = BTreeMap::new();
    let mut entries = Vec::new();
    let mut log_keys = BTreeMap::new();
    let mut read_times = ReadTimes::default();
    for group in fleet.partitions() {
        let mut reader = None;
        for (node, running) in fleet.running_nodes() {
            let log = match read_log(&running.handles, group).await {
                Ok(Some(log)) => log,
                Ok(None) => continue,
                Err(reason) => {
                    fleet
                        .invariants()
                        .record_violation("audit-reads", format!("partition {group} on node {node}: {reason}"));
                    continue;
                }
            };
            let root = hex::encode(log.root);
            let fields = [
                ("group", Field::Number(u64::from(group.0))),
                ("leaves", Field::Number(log.hashes.len() as u64)),
                ("root", Field::Text(&root)),
            ];
            fleet.trace_event(Some(node), "log", &fields);
            logs.insert((group, node), log);
            reader = Some(running);
        }
        if let Some(reader) = reader {
            let before_ns = latest_log_time_ns(fleet, group);
            match read_pages(&reader, group, true).await {
                Ok(page_entries) => entries.extend(page_entries),
                Err(reason) => fleet
                    .invariants()
                    .record_violation("audit-reads", format!("a query of partition {group}: {reason}")),
            }
            read_times.read_at.insert(group, (before_ns, latest_log_time_ns(fleet, group)));
            log_keys.insert(group, keys::log_keys(&reader, group).await);
        }
    }
    let operations = workload.history.operations();
    let responses: Vec<DecisionResponse> =
        operations.values().filter_map(|operation| operation.response.clone()).sample(rng, PROOF_SAMPLES);
    let mut proofs = Vec::new();
    for response in responses {
        proofs.extend(request_proof(fleet, response).await);
    }
    let cosigner_keys = keys::cosigner_keys(fleet);
    let searches = searches::collect(fleet, &logs).await;
    let text_searches = text_searches::collect(fleet).await;
    recover_request_ids(fleet, &mut entries, &logs, &operations);
    let tier_violations = segments::tier_violations(fleet).await;
    let segments = segments::collect(fleet).await;
    let history = workload.history.clone();
    CheckInput {
        plan,
        collected_at_ms: fleet.clock().true_time().as_millis() as u64,
        history,
        operations,
        entries,
        logs,
        segments,
        tier_violations,
        searches,
        text_searches,
        proofs,
        log_keys,
        cosigner_keys,
        signing,
        unfinished_erasures,
        read_times,
        cluster_logs,
        witnessed_trees,
    }
}

/// Returns the latest log time among the replicas of a Raft group, in nanoseconds.
fn latest_log_time_ns(fleet: &Fleet, group: GroupId) -> u64 {
    let log_time_of =
        |running: &RunningNode| Some(running.handles.replicas.partition(group)?.machine.lock().ledger.now_ns());
    fleet.running_nodes().iter().filter_map(|(_, running)| log_time_of(running)).max().unwrap_or(0)
}

/// Returns the nodes whose audit log for `group` is incomplete. A node that catches up from a Raft
/// snapshot skips audit leaves and has to fetch them afterwards.
pub fn nodes_missing_leaves(fleet: &Fleet, group: GroupId) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    for (node, running) in fleet.running_nodes() {
        let replica = running.handles.replicas.partition(group);
        if replica.is_some_and(|replica| replica.store.size_and_root().0 < replica.store.tail.first()) {
            nodes.push(node);
        }
    }
    nodes
}

/// Returns the term and index of the last entry that each replica of a Raft group has applied.
pub fn applied_positions(fleet: &Fleet, group: GroupId) -> Vec<(NodeId, (u64, u64))> {
    let position =
        |handles: &NodeHandles| Some(*handles.replicas.partition(group)?.machine.lock().subscribe_applied().borrow());
    let running = fleet.running_nodes();
    running.iter().filter_map(|(node, running)| Some((*node, position(&running.handles)?))).collect()
}

async fn request_proof(fleet: &Fleet, response: DecisionResponse) -> Option<ProofResponse> {
    let group = response.id.log.group;
    let id = response.id;
    let has_replica = |running: &RunningNode| running.handles.replicas.partition(group).is_some();
    let (node, running) = fleet.running_nodes().into_iter().find(|(_, running)| has_replica(running))?;
    let result = running.execute(GetReceipt { decision_id: id }).await;
    let result = result.map(|view| (view.leaf, view.receipt)).map_err(|error| error.to_string());
    Some(ProofResponse { id, leaf_hash: response.leaf_hash, node, result })
}

/// Reads one node's replica of an audit log. Returns `Ok(None)` if the node has no replica of the
/// partition.
pub async fn read_log(handles: &NodeHandles, group: GroupId) -> Result<Option<LogReplica>, String> {
    let Some(replica) = handles.replicas.partition(group) else { return Ok(None) };
    let (size, root, ledger) = {
        let machine = replica.machine.lock();
        let (size, root) = machine.tree_size_and_root();
        (size, root, (*machine.subscribe_applied().borrow(), machine.ledger.digest()))
    };
    let mut leaves = Vec::new();
    let mut hashes = Vec::new();
    let frontier = &mut Frontier::default();
    let mut updates: Vec<RevisionedUpdate> = Vec::new();
    let mut copied_rev: u64 = 0;
    while (leaves.len() as u64) < size {
        let index = leaves.len() as u64;
        let records = replica
            .store
            .read(index, size - index)
            .await
            .map_err(|error| format!("cannot read leaf {index} of {size}: {error}"))?;
        if records.is_empty() {
            return Err(format!("leaf {index} of {size} is missing"));
        }
        for (bytes, body) in &records {
            let leaf = LeafV1::decode(bytes)
                .map_err(|error| format!("cannot decode leaf {} of {size}: {error}", leaves.len()))?;
            if let LeafEvent::Control { from_rev, to_rev } = leaf.event {
                // A partition that was added after bootstrap starts from a copy of the control
                // state, so its log lacks the earlier revisions. Allow this for every partition
                // after a restore, because the topology then no longer shows which ones were added.
                if updates.is_empty() && (handles.topology.was_added(group) || handles.topology.latest().era() > 1) {
                    copied_rev = from_rev;
                }
                let known_rev = copied_rev + updates.len() as u64;
                let stored = ControlUpdatesV2::from_stored(body).map(|body| body.updates).unwrap_or_default();
                updates.extend(stored.into_iter().filter(|update| update.revision.0 > known_rev));
                if copied_rev + updates.len() as u64 != to_rev {
                    return Err(format!("leaf {} is missing control updates up to revision {to_rev}", leaves.len()));
                }
            }
            leaves.push(leaf);
            let hash = leaf_hash(bytes);
            frontier.append(hash);
            hashes.push(hash);
        }
    }
    Ok(Some(LogReplica { leaves, copied_rev, updates, hashes, root, recomputed_root: frontier.root(), ledger }))
}

/// Reads the cluster log from every node that stores it.
async fn read_cluster_logs(fleet: &Fleet) -> BTreeMap<NodeId, Vec<Vec<u8>>> {
    let mut logs = BTreeMap::new();
    for (node, running) in fleet.running_nodes() {
        let Some(store) = running.handles.replicas.audit_store(GroupId::CONTROL) else { continue };
        match store.read(0, store.tail.end()).await {
            Ok(records) => drop(logs.insert(node, records.into_iter().map(|(leaf, _)| leaf).collect())),
            Err(reason) => {
                fleet.invariants().record_violation("audit-reads", format!("the cluster log on node {node}: {reason}"))
            }
        }
    }
    logs
}

/// Reads all audit records of a Raft group through one node's API.
///
/// # Errors
/// Fails if a request fails or a page is incomplete.
pub async fn read_entries(running: &RunningNode, group: GroupId) -> Result<Vec<AuditEntry>, String> {
    read_pages(running, group, false).await
}

/// Like [`read_entries`], but can accept provisional entries, so that the log of a partition without a
/// leader is checked too. Their bodies are unavailable, which the `erasure` check reports.
async fn read_pages(
    running: &RunningNode,
    group: GroupId,
    accepts_provisional: bool,
) -> Result<Vec<AuditEntry>, String> {
    let mut entries: Vec<AuditEntry> = Vec::new();
    let mut provisional: Vec<AuditEntry> = Vec::new();
    let mut cursor = None;
    loop {
        let query = EntryQuery {
            group: Some(group.0),
            order: Some("asc".to_owned()),
            limit: Some(PAGE_ENTRIES),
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

fn entry_of(view: EntryView) -> AuditEntry {
    let decision =
        view.decision.as_ref().map(|decision| (decision.request_id.clone(), DecisionResponse::from_decision(decision)));
    AuditEntry { id: view.decision_id, decision, body_state: view.body_state }
}

/// Fills in the request ids of decisions whose bodies are unreadable.
///
/// An audit leaf contains only an HMAC of the request id, called the keyed id. To recover the
/// request ids, this function computes the keyed id of every client request and matches it against
/// the leaves.
fn recover_request_ids(
    fleet: &Fleet,
    entries: &mut [AuditEntry],
    logs: &BTreeMap<(GroupId, NodeId), LogReplica>,
    operations: &BTreeMap<String, Operation>,
) {
    let views = fleet.running_nodes().into_iter().map(|(_, running)| running.handles.control_cache.view());
    let Some(view) = views.max_by_key(|view| view.revision()) else { return };
    let with_keyed_id = |(request, operation): (&'_ String, &Operation)| {
        Some((view.tenant(&operation.tenant)?.keys.keyed_id("request", request), request.clone()))
    };
    let request_ids: BTreeMap<KeyedId, String> = operations.iter().filter_map(with_keyed_id).collect();
    for entry in entries.iter_mut().filter(|entry| entry.body_state.is_some()) {
        let recovered = keyed_request_id(logs, &entry.id).and_then(|id| request_ids.get(&id));
        if let (Some((request, _)), Some(recovered)) = (&mut entry.decision, recovered) {
            request.clone_from(recovered);
        }
    }
}

/// Returns the keyed id (the HMAC) of a decision's request id.
fn keyed_request_id(logs: &BTreeMap<(GroupId, NodeId), LogReplica>, id: &DecisionId) -> Option<KeyedId> {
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
async fn await_erasures(fleet: &Fleet) -> Vec<String> {
    let running = fleet.running_nodes();
    let Some((_, reader)) = running.first().filter(|_| running.len() == fleet.nodes().len()) else { return Vec::new() };
    let mut unfinished = Vec::new();
    for _ in 0..ERASURE_TIMEOUT_S {
        unfinished = match reader.execute(ListErasures {}).await {
            Ok(views) => views
                .iter()
                .filter(|view| view.state != ErasureState::Erased)
                .map(|view| {
                    format!(
                        "erasure {} is still in state {}, waiting for {:?}",
                        view.id,
                        view.state.as_str(),
                        view.awaiting
                    )
                })
                .collect(),
            Err(problem) => vec![format!("the erasures cannot be listed: {}", problem.detail)],
        };
        if unfinished.is_empty() {
            break;
        }
        fleet.clock().sleep(Duration::from_secs(1)).await;
    }
    unfinished
}
