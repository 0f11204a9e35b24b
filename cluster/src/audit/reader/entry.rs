//! Reads individual entries and raw leaves from the audit trail, and converts records into API
//! views.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::tree::leaf_hash;
use nethical_audit_store::body::BodyV1;
use nethical_protocol::api::{EntryDetails, EntryView, RawLeaves};
use nethical_protocol::decision::Decision;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId};
use nethical_protocol::json::Json;
use nethical_protocol::topology::Topology;

use crate::audit::reader::details::{self, OpenRecord, RecordDescriber, id_of};
use crate::audit::reader::open_body::{self, Opened};
use crate::audit::reader::{AuditReader, StoredRecord, barrier};
use crate::decide::reply::{NameSources, ReplyOptions, decision_of};
use crate::rules::view::ControlView;
use crate::runtime::problem::not_found;

pub use nethical_audit::leaf::codec::KINDS;

/// The API view of a record.
pub struct DescribedEntry {
    /// The view, which omits whatever could not be read.
    pub view: EntryView,
    /// `false` if the view lacks something that is only temporarily unavailable: its body, a record that
    /// it refers to, or the configuration under which it was written.
    pub is_final: bool,
}

/// Reads a record and returns its decision and its body. The decision is `None` if the record is
/// not a decision, and the body is `None` if it can never be read.
///
/// # Errors
/// Returns a retryable error if the record or its body is temporarily unavailable.
pub async fn recorded(
    reader: &Arc<AuditReader>,
    id: DecisionId,
) -> Result<(Option<Decision>, Option<BodyV1>), Problem> {
    let (decision, body) = recorded_so_far(reader, id).await?;
    body.check_available()?;
    Ok((decision, body.body()))
}

/// Like [`recorded`], but also returns the decision while its body is unavailable.
pub async fn recorded_so_far(reader: &Arc<AuditReader>, id: DecisionId) -> Result<(Option<Decision>, Opened), Problem> {
    check_era(&reader.topology.now(), id)?;
    let records = reader.record(id.log.group, id.leaf_index).await?;
    let absent = || {
        Problem::new(
            Code::NotReady,
            format!(
                "audit record {id} is not available yet; try \
        again"
            ),
        )
        .retry_after_ms(200)
    };
    let (bytes, stored) = records.records.into_iter().next().ok_or_else(absent)?;
    let leaf = LeafV1::decode(&bytes).map_err(internal)?;
    let opened = open_body::open(reader, id.log.group, &[(id.leaf_index, &stored)]).await.pop();
    let opened = opened.unwrap_or(Opened::None);
    let body = if let Opened::Body(body) = &opened { Some(body) } else { None };
    let decision = decision_in(reader, &reader.rules.view(), &leaf, &leaf_hash(&bytes), body);
    Ok((decision, opened))
}

/// Checks that `id` and the leaf now stored at its index belong to the same era. Returns
/// `not-found` if they do not. A restore can lose the newest records, and their indexes are reused.
/// Without this check, the id of a lost record would return an unrelated new record.
pub fn check_era(topology: &Topology, id: DecisionId) -> Result<(), Problem> {
    match topology.id_of(id.log.group, id.leaf_index) == id {
        true => Ok(()),
        false if topology.was_lost(id) => Err(Problem::new(
            Code::NotFound,
            format!("the record {id} was lost in a restore: it was not in the backup"),
        )),
        false => Err(not_found("record", id)),
    }
}

/// Reads one record without decrypting its body.
///
/// # Errors
/// Returns `not-found` if no record has this id.
pub async fn stored(reader: &AuditReader, id: DecisionId) -> Result<StoredRecord, Problem> {
    let none = || not_found("record", id);
    reader.topology.now().check_not_lost(id.log.group)?;
    if !reader.topology.has_partition(id.log.group) {
        return Err(none());
    }
    check_era(&reader.topology.now(), id)?;
    let (bytes, stored) = reader.record(id.log.group, id.leaf_index).await?.records.pop().ok_or_else(none)?;
    let leaf = LeafV1::decode(&bytes).map_err(internal)?;
    if leaf.era == id.log.era { Ok(StoredRecord { leaf, bytes, stored }) } else { Err(none()) }
}

/// Reads one record and converts it into an API view.
pub async fn one(reader: Arc<AuditReader>, id: DecisionId) -> Result<EntryView, Problem> {
    let found = vec![stored(&reader, id).await?];
    let described = entry_views(&reader, found).await.pop();
    described.map(|entry| entry.view).ok_or_else(|| not_found("record", id))
}

/// Converts records into API views, preserving their order. Each body is decrypted by the leader of
/// the Raft group that owns the record. Only the leading records that fit on a page are converted,
/// and at least one.
pub async fn entry_views(reader: &Arc<AuditReader>, found: Vec<StoredRecord>) -> Vec<DescribedEntry> {
    let era = reader.topology.now().era();
    let newest = found.iter().map(|record| revision_of(&record.leaf, era)).max().unwrap_or_default();
    // After a timeout, the entries that need the revision are not final.
    let _ = barrier::await_revision(&reader.replicas, newest).await;
    let view = reader.rules.view();

    let opened = open_body::open_page(reader, &found).await;
    let open = |(found, body): (StoredRecord, Opened)| (found.bytes, OpenRecord { leaf: found.leaf, body });
    let (bytes, mut records): (Vec<_>, Vec<_>) = found.into_iter().zip(opened).map(open).unzip();
    let decisions = details::decisions_of(reader, &mut records).await;
    let mut describer = RecordDescriber::new(&view, &reader.prepared.detectors);
    let convert = |(bytes, record): (Vec<u8>, OpenRecord)| {
        let about = details::about(&view, &record.leaf);
        let is_final = !record.body.is_unavailable()
            && revision_of(&record.leaf, era) <= view.revision()
            && about.is_none_or(|id| !decisions.unavailable.contains(&id));
        let details = describer.details(&record, about.and_then(|id| decisions.records.get(&id)));
        DescribedEntry { view: view_of(reader, &view, &bytes, record, details), is_final }
    };
    let mut entries: Vec<DescribedEntry> = bytes.into_iter().zip(records).map(convert).collect();

    let sources = entries.iter_mut().filter_map(|entry| entry.view.details.source.as_mut()).collect();
    let unavailable = details::describe_sources(reader, sources).await;
    for entry in &mut entries {
        entry.is_final &= entry.view.details.source.as_ref().is_none_or(|source| !unavailable.contains(&source.entry));
    }
    entries
}

/// Returns the revision of the configuration that this node needs to describe a leaf. A node in the
/// current `era` has all revisions that the restore kept.
fn revision_of(leaf: &LeafV1, era: u32) -> ControlRevision {
    ControlRevision(match &leaf.event {
        LeafEvent::Decision(decided) if leaf.era == era => decided.control_rev,
        LeafEvent::Control { to_rev, .. } if leaf.era == era => *to_rev,
        _ => 0,
    })
}

/// Converts a record and its decrypted body into an API view, without looking up any decision that
/// the record refers to.
pub fn entry_view(reader: &AuditReader, view: &ControlView, found: &StoredRecord, body: Opened) -> EntryView {
    let record = OpenRecord { leaf: found.leaf.clone(), body };
    let details = RecordDescriber::new(view, &reader.prepared.detectors).details(&record, None);
    view_of(reader, view, &found.bytes, record, details)
}

fn view_of(
    reader: &AuditReader,
    view: &ControlView,
    bytes: &[u8],
    record: OpenRecord,
    details: EntryDetails,
) -> EntryView {
    let leaf = &record.leaf;
    let opened = record.body;
    let hash = leaf_hash(bytes);
    let body_state = match &opened {
        Opened::Erased => Some("erased".to_owned()),
        Opened::Expired => Some("expired".to_owned()),
        Opened::Unavailable(_) => Some("unavailable".to_owned()),
        Opened::Corrupt => Some("corrupt".to_owned()),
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
        details,
    }
}

/// Describes the configuration changes that an audit leaf records, including the credential that
/// requested each change. Returns `None` if the leaf does not record changes to the cluster's
/// configuration (control state).
fn changes_in(view: &ControlView, leaf: &LeafV1) -> Option<Json> {
    let LeafEvent::Control { from_rev, to_rev } = leaf.event else { return None };
    let changes = (from_rev..=to_rev).skip(1).map(|revision| match view.change(revision) {
        Some(change) => {
            let mut shown = json!({ "revision": revision, "what": change.what });
            let texts = [("by", &change.by), ("tenant", &change.tenant), ("detail", &change.detail)];
            texts.into_iter().filter(|(_, text)| !text.is_empty()).for_each(|(name, text)| shown[name] = json!(text));
            if let Some(credential) = view.credentials().get(&change.by) {
                shown["by_name"] = json!(credential.name);
            }
            shown
        }
        None if revision <= view.revision().0 => json!({ "revision": revision, "what": "no longer described" }),
        None => json!({ "revision": revision, "what": "not known to this node yet" }),
    });
    Some(Json::of(&json!({ "changes": changes.collect::<Vec<_>>() })))
}

/// Reconstructs the original decision from a decision leaf. The request id is taken from the body,
/// and is empty if the body is unavailable.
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
    let cluster = &reader.options.cluster;
    Some(decision_of(NameSources { cluster, view }, request_id, leaf, hash, found, options))
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Internal, error.to_string())
}

/// Returns a range of leaves and encrypted bodies as stored, encoded in base64.
pub async fn raw_leaves(reader: Arc<AuditReader>, group: GroupId, from: u64, count: u64) -> Result<RawLeaves, Problem> {
    if !reader.topology.has_partition(group) {
        return Err(Problem::new(Code::NotFound, format!("partition {group} has no audit log")));
    }
    let found = reader.leaves(group, from, count).await?;
    let (leaves, bodies) =
        found.records.iter().map(|(leaf, body)| (STANDARD.encode(leaf), STANDARD.encode(body))).unzip();
    Ok(RawLeaves { from, leaves, bodies, lost_records: found.lost.into_iter().collect() })
}
