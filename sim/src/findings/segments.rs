//! Collects the closed audit segments of all nodes. It hashes the records of each segment,
//! whichever storage tier the segment is in. It also hashes the segment files that must be
//! identical on all replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use nethical_protocol::sha256::Sha256;

use nethical_audit::body::{Reason, dropped, sealed_for, stored_hash};
use nethical_audit::leaf::LeafV1;
use nethical_audit::tree::leaf_hash;
use nethical_audit_store::AuditStore;
use nethical_audit_store::drop_rule::Rule;
use nethical_cluster::audit::storage::warm_tier;
use nethical_cluster::start::handles::NodeHandles;
use nethical_env::{Clock, read_all};
use nethical_protocol::settings::retention::Age;

use crate::check::{Copy, Segments};
use crate::world::Fleet;

/// Time allowed for deleting audit record bodies, in seconds. It starts with the next round of the
/// warm-tier task, which moves and rewrites segments in the background.
const MOVER_TIMEOUT_S: u64 = 30;

/// Reads every closed segment on every node.
pub async fn read(fleet: &Fleet) -> Segments {
    let mut found = Segments::new();
    for (node, running) in fleet.running_nodes() {
        for replica in running.handles.replicas.partitions() {
            let store = &replica.store;
            let log = replica.store.log();
            for first in store.closed_segments() {
                let copy = copy_of(fleet, node, store, first).await.map_err(|error| error.to_string());
                found.entry((log.group, first)).or_default().insert(node, copy);
            }
        }
    }
    found
}

async fn copy_of(
    fleet: &Fleet,
    node: nethical_protocol::ids::NodeId,
    store: &AuditStore,
    first: u64,
) -> std::io::Result<Copy> {
    let (name, next) = store.closed_segment(first).ok_or_else(|| std::io::Error::other("segment not found"))?;
    let mut records = Sha256::new();
    let mut at = first;
    let mut is_as_written = name.ends_with(".seg");
    while at < next {
        let read = store.read(at, next - at).await?;
        if read.is_empty() {
            return Err(std::io::Error::other(format!("leaf {at} is missing")));
        }
        for (leaf, stored) in &read {
            records.update(leaf_hash(leaf));
            records.update(stored_hash(stored));
            is_as_written &= dropped(stored).is_none();
        }
        at += read.len() as u64;
    }
    let file = match is_as_written {
        true => {
            let bytes = read_all(&fleet.disk(node), &name).await;
            // If the segment has moved to another tier in the meantime, there is no file to
            // compare.
            bytes.ok().map(|bytes| Sha256::digest(&bytes))
        }
        false => None,
    };
    Ok(Copy { records: records.finalize(), file })
}

/// Finds audit record bodies that were deleted although they must be retained. Also finds bodies in
/// the warm and cold tiers that should have been deleted, but still exist after the background task
/// that deletes them has had time to run.
pub async fn misplaced(fleet: &Fleet) -> Vec<String> {
    let mut left: Option<BTreeSet<String>> = None;
    // Allow enough time for the warm-tier task to start its next round and finish it. Every plan
    // needs this wait, because short retention periods also give the task segments to move.
    for _ in 0..warm_tier::pause_max().as_secs() + MOVER_TIMEOUT_S {
        let (wrong, late) = check_placement(fleet).await;
        // More bodies expire during the wait, so report only bodies that were overdue in every
        // round.
        let still = left.map_or(late.clone(), |left| left.intersection(&late).cloned().collect());
        if still.is_empty() || !wrong.is_empty() {
            return wrong;
        }
        left = Some(still);
        fleet.clock().sleep(Duration::from_secs(1)).await;
    }
    left.into_iter().flatten().collect()
}

/// Returns two lists of messages: bodies that were wrongly deleted or offloaded, and bodies whose
/// deletion is overdue.
async fn check_placement(fleet: &Fleet) -> (Vec<String>, BTreeSet<String>) {
    let mut all_wrong = Vec::new();
    let mut all_late = BTreeSet::new();
    for (node, running) in fleet.running_nodes() {
        let handles = &running.handles;
        for replica in handles.replicas.partitions() {
            let (wrong, late) = check_store(handles, &replica.store).await;
            all_wrong.extend(wrong.into_iter().map(|what| format!("node {node}: {what}")));
            all_late.extend(late.into_iter().map(|what| format!("node {node}: {what}")));
        }
    }
    (all_wrong, all_late)
}

async fn check_store(handles: &NodeHandles, store: &AuditStore) -> (Vec<String>, Vec<String>) {
    let rule = handles.replicas.drop_rule(store);
    let group = store.log().group;
    let mut wrong = Vec::new();
    let mut late = Vec::new();
    let view = handles.rules.view();
    let stays = |tenant| view.tenants().any(|known| known.id == tenant && known.tier_ages().warm == Some(Age::FOREVER));
    if !rule.is_current() {
        return (wrong, vec![format!("partition {group} has not caught up")]);
    }
    for first in store.closed_segments() {
        let Some((name, next)) = store.closed_segment(first).filter(|(name, _)| !name.ends_with(".seg")) else {
            continue;
        };
        // An erased body may remain in a segment that was moved to the object store, because the
        // body is ciphertext whose key has been destroyed.
        let must_go = |reason: Reason| reason == Reason::Expired || name.ends_with(".warm");
        let mut at = first;
        while at < next {
            let Ok(read) = store.read(at, next - at).await else { break };
            for (index, (leaf, stored)) in (at..).zip(&read) {
                let Ok(leaf) = LeafV1::decode(leaf) else { continue };
                let gone = dropped(stored);
                let is_wrong =
                    |rule: &Rule| gone.is_some_and(|gone| !rule.permits(&leaf, gone.sealed_for(), gone.reason));
                // If a deletion looks wrong, check it again with the node's current deletion rule.
                // During the read, the node may have applied Raft entries that permit the deletion.
                if is_wrong(&rule) && is_wrong(&handles.replicas.drop_rule(store)) {
                    wrong.push(format!(
                        "the body of leaf {index} in {name} of partition {group} was deleted but must be retained"
                    ));
                }
                if name.ends_with(".stub") && leaf.event.agent().is_some_and(|(_, tenant, _)| stays(tenant)) {
                    wrong.push(format!(
                        "leaf {index} of partition {group} is in the object store, against its tenant's settings"
                    ));
                }
                if gone.is_none() && rule.may_drop(&leaf, sealed_for(stored)).is_some_and(must_go) {
                    late.push(format!(
                        "the body of leaf {index} in {name} of partition {group} should have been deleted by now"
                    ));
                }
            }
            if read.is_empty() {
                break;
            }
            at += read.len() as u64;
        }
    }
    (wrong, late)
}
