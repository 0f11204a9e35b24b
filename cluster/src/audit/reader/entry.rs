//! Reads single entries, checkpoints, raw leaves and verifier keys from the audit trail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::json;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::tree::leaf_hash;
use nethical_audit_store::body::BodyV1;
use nethical_env::timeout;
use nethical_protocol::api::{EntryView, RawLeaves};
use nethical_protocol::decision::Decision;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, LogId};
use nethical_protocol::json::Json;

use crate::audit::reader::AuditReader;
use crate::audit::reader::open_body::{self, Opened};
use crate::decide::reply::{NameSources, ReplyOptions, decision_of};
use crate::rules::view::ControlView;

/// Time after which the next group is asked for its bodies although the last one has not answered.
const STAGGER: Duration = Duration::from_millis(100);

pub use nethical_audit::leaf::codec::KINDS;

fn id_of(leaf: &LeafV1) -> DecisionId {
    DecisionId { log: LogId { group: GroupId(leaf.group), era: leaf.era }, leaf_index: leaf.leaf_index }
}

/// Record at one position of the trail: the original decision, if it is one, and the body, if it
/// can be decrypted.
pub async fn recorded(
    reader: &Arc<AuditReader>,
    id: DecisionId,
) -> Result<(Option<Decision>, Option<BodyV1>), Problem> {
    let records = reader.record(id.log.group, id.leaf_index).await?;
    let absent = || Problem::new(Code::NotReady, format!("the record {id} is on its way here")).retry_after_ms(200);
    let (bytes, stored) = records.records.into_iter().next().ok_or_else(absent)?;
    let leaf = LeafV1::decode(&bytes).map_err(internal)?;
    let opened = open_body::open(reader, id.log.group, &[(id.leaf_index, &stored)]).await.pop();
    let body = opened.and_then(Opened::body);
    Ok((decision_in(reader, &reader.rules.view(), &leaf, &leaf_hash(&bytes), body.as_ref()), body))
}

/// A record to be shown.
pub struct StoredRecord {
    /// Decoded leaf.
    pub leaf: LeafV1,
    /// Canonical bytes of the leaf.
    pub bytes: Vec<u8>,
    /// Stored body.
    pub stored: Vec<u8>,
}

/// Converts records for callers, in the same order. The leaders of their groups decrypt the bodies.
pub async fn entry_views(reader: &Arc<AuditReader>, view: &ControlView, found: Vec<StoredRecord>) -> Vec<EntryView> {
    let opened = open_all(reader, &found).await;
    found.iter().zip(opened).map(|(found, opened)| entry_view(reader, view, found, opened)).collect()
}

/// Bodies of records, in the same order, decrypted by the leaders of their groups.
pub async fn open_all(reader: &Arc<AuditReader>, found: &[StoredRecord]) -> Vec<Opened> {
    let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    (0..found.len()).for_each(|at| by_group.entry(GroupId(found[at].leaf.group)).or_default().push(at));
    let asked = by_group.into_iter().map(|(group, mut positions)| async move {
        positions.sort_by_key(|at| found[*at].leaf.leaf_index);
        let records: Vec<(u64, &[u8])> =
            positions.iter().map(|at| (found[*at].leaf.leaf_index, found[*at].stored.as_slice())).collect();
        let opened = open_body::open(reader, group, &records).await;
        positions.into_iter().zip(opened)
    });
    // Groups take turns, so that one page does not occupy all cores. A slow group does not hold up
    // the next one, so that groups without a leader do not add up their time limits.
    let (mut pending, mut all) = (FuturesUnordered::new(), BTreeMap::new());
    for next in asked {
        pending.push(next);
        all.extend(timeout(&*reader.env.clock, STAGGER, pending.next()).await.flatten().into_iter().flatten());
    }
    while let Some(opened) = pending.next().await {
        all.extend(opened);
    }
    all.into_values().collect()
}

/// Converts a record for callers.
pub fn entry_view(reader: &AuditReader, view: &ControlView, found: &StoredRecord, opened: Opened) -> EntryView {
    let StoredRecord { leaf, bytes, .. } = found;
    let hash = leaf_hash(bytes);
    let body_state = match &opened {
        Opened::Erased => Some("erased".to_owned()),
        Opened::Expired => Some("expired".to_owned()),
        Opened::Unavailable(_) => Some("unavailable".to_owned()),
        Opened::None | Opened::Body(_) => None,
    };
    let body = opened.body();
    EntryView {
        decision_id: id_of(leaf),
        kind: leaf.event.as_str().to_owned(),
        at_ns: leaf.now_ns,
        leaf_hash: hex::encode(hash),
        decision: decision_in(reader, view, leaf, &hash, body.as_ref()),
        body: body.map(|body| body.to_json()).or_else(|| changes_in(view, leaf)),
        body_state,
    }
}

/// The changes of a control leaf, each with the credential that asked for it.
fn changes_in(view: &ControlView, leaf: &LeafV1) -> Option<Json> {
    let LeafEvent::Control { from_rev, to_rev } = leaf.event else { return None };
    let changes = (from_rev..=to_rev).skip(1).map(|revision| match view.change(revision) {
        Some(change) if change.by.is_empty() => json!({ "revision": revision, "what": change.what }),
        Some(change) => json!({ "revision": revision, "what": change.what, "by": change.by }),
        None if revision <= view.revision().0 => json!({ "revision": revision, "what": "no longer described" }),
        None => json!({ "revision": revision, "what": "not known to this node yet" }),
    });
    Some(Json::of(&json!({ "changes": changes.collect::<Vec<_>>() })))
}

/// The original decision, if the leaf records one. Its request id comes from the body.
fn decision_in(
    reader: &AuditReader,
    view: &ControlView,
    leaf: &LeafV1,
    hash: &[u8; 32],
    body: Option<&BodyV1>,
) -> Option<Decision> {
    let LeafEvent::Decision(found) = &leaf.event else { return None };
    let request_id = match body {
        Some(BodyV1::Decision { action, .. }) => action.request_id.as_str(),
        _ => "",
    };
    let options = ReplyOptions { explain: true, replayed: false };
    let (cluster, taxonomy) = (&reader.options.cluster, &reader.prepared.taxonomy);
    Some(decision_of(NameSources { cluster, view, taxonomy }, request_id, leaf, hash, found, options))
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Internal, error.to_string())
}

/// Stored leaves and encrypted bodies.
pub async fn raw_leaves(reader: Arc<AuditReader>, group: GroupId, from: u64, count: u64) -> Result<RawLeaves, Problem> {
    if !reader.topology.has_partition(group) {
        return Err(Problem::new(Code::NotFound, format!("partition {group} has no audit log")));
    }
    let found = reader.leaves(group, from, count).await?;
    let (leaves, bodies) =
        found.records.iter().map(|(leaf, body)| (STANDARD.encode(leaf), STANDARD.encode(body))).unzip();
    Ok(RawLeaves { from, leaves, bodies })
}
