//! Reads individual entries and raw leaves from the audit trail, and converts records into API
//! views.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::tree::leaf_hash;
use nethical_audit_store::body::BodyV1;
use nethical_protocol::api::{BodyState, EntryDetails, EntryView, RawLeaves};
use nethical_protocol::decision::Decision;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId};
use nethical_protocol::json::Json;
use nethical_protocol::topology::Topology;

use crate::audit::reader::decrypt_body::{self, DecryptedBody};
use crate::audit::reader::details::{self, DecryptedRecord, RecordDescriber, id_of};
use crate::audit::reader::{AuditReader, StoredRecord, barrier};
use crate::control::state::view::ControlView;
use crate::decide::reply::{NameSources, ReplyOptions, decision_of};
use crate::runtime::problem::not_found;

pub use nethical_audit::leaf::codec::KIND_NAMES;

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
pub async fn read_decision(
    reader: &Arc<AuditReader>,
    id: DecisionId,
) -> Result<(Option<Decision>, Option<BodyV1>), Problem> {
    let (decision, body) = read_decision_partial(reader, id).await?;
    body.check_available()?;
    Ok((decision, body.into_body()))
}

/// Like [`read_decision`], but also returns the decision while its body is unavailable.
pub async fn read_decision_partial(
    reader: &Arc<AuditReader>,
    id: DecisionId,
) -> Result<(Option<Decision>, DecryptedBody), Problem> {
    check_era(&reader.topology.latest(), id)?;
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
    let (leaf_bytes, stored_body) = records.records.into_iter().next().ok_or_else(absent)?;
    let leaf = LeafV1::decode(&leaf_bytes).map_err(internal_error)?;
    let decrypted = decrypt_body::decrypt(reader, id.log.group, &[(id.leaf_index, &stored_body)]).await.pop();
    let decrypted = decrypted.unwrap_or(DecryptedBody::None);
    let body = if let DecryptedBody::Body(body) = &decrypted { Some(body) } else { None };
    let decision = rebuild_decision(reader, &reader.control_cache.view(), &leaf, &leaf_hash(&leaf_bytes), body);
    Ok((decision, decrypted))
}

/// Checks that `id` and the leaf now stored at its index belong to the same era. Returns
/// `not-found` if they do not. A restore can lose the newest records, and their indexes are reused.
/// Without this check, the id of a lost record would return an unrelated new record.
pub fn check_era(topology: &Topology, id: DecisionId) -> Result<(), Problem> {
    if topology.decision_id(id.log.group, id.leaf_index) == id {
        Ok(())
    } else if topology.was_lost(id) {
        Err(Problem::new(Code::NotFound, format!("the record {id} was lost in a restore: it was not in the backup")))
    } else {
        Err(not_found("record", id))
    }
}

/// Reads one record without decrypting its body.
///
/// # Errors
/// Returns `not-found` if no record has this id.
pub async fn read_stored(reader: &AuditReader, id: DecisionId) -> Result<StoredRecord, Problem> {
    let missing = || not_found("record", id);
    reader.topology.latest().check_not_lost(id.log.group)?;
    if !reader.topology.has_partition(id.log.group) {
        return Err(missing());
    }
    check_era(&reader.topology.latest(), id)?;
    let (leaf_bytes, stored_body) =
        reader.record(id.log.group, id.leaf_index).await?.records.pop().ok_or_else(missing)?;
    let leaf = LeafV1::decode(&leaf_bytes).map_err(internal_error)?;
    if leaf.era == id.log.era { Ok(StoredRecord { leaf, leaf_bytes, stored_body }) } else { Err(missing()) }
}

/// Reads one record and converts it into an API view.
pub async fn read_entry(reader: Arc<AuditReader>, id: DecisionId) -> Result<EntryView, Problem> {
    let records = vec![read_stored(&reader, id).await?];
    let described = entry_views(&reader, records).await.pop();
    described.map(|entry| entry.view).ok_or_else(|| not_found("record", id))
}

/// Converts records into API views, preserving their order. Each body is decrypted by the leader of
/// the Raft group that owns the record. Only the leading records that fit on a page are converted,
/// and at least one.
pub async fn entry_views(reader: &Arc<AuditReader>, stored_records: Vec<StoredRecord>) -> Vec<DescribedEntry> {
    let era = reader.topology.latest().era();
    let revision = stored_records.iter().map(|record| required_revision(&record.leaf, era)).max().unwrap_or_default();
    // After a timeout, the entries that need the revision are not final.
    let _ = barrier::await_revision(&reader.replicas, revision).await;
    let view = reader.control_cache.view();

    let decrypted = decrypt_body::decrypt_page(reader, &stored_records).await;
    let into_parts = |(record, body): (StoredRecord, DecryptedBody)| {
        (record.leaf_bytes, DecryptedRecord { leaf: record.leaf, body })
    };
    let (leaf_bytes, mut records): (Vec<_>, Vec<_>) = stored_records.into_iter().zip(decrypted).map(into_parts).unzip();
    let decisions = details::read_referenced_decisions(reader, &mut records).await;

    let mut describer = RecordDescriber::new(&view, &reader.compile_cache.detectors);
    let convert = |(leaf_bytes, record): (Vec<u8>, DecryptedRecord)| {
        let referenced = details::referenced_decision(&view, &record.leaf);
        let is_final = !record.body.is_unavailable()
            && required_revision(&record.leaf, era) <= view.revision()
            && referenced.is_none_or(|id| !decisions.unavailable.contains(&id));
        let details = describer.describe(&record, referenced.and_then(|id| decisions.records.get(&id)));
        DescribedEntry { view: build_entry_view(reader, &view, &leaf_bytes, record, details), is_final }
    };
    let mut entries: Vec<DescribedEntry> = leaf_bytes.into_iter().zip(records).map(convert).collect();

    let sources = entries.iter_mut().filter_map(|entry| entry.view.details.source.as_mut()).collect();
    let unavailable = details::describe_sources(reader, sources).await;
    for entry in &mut entries {
        entry.is_final &= entry.view.details.source.as_ref().is_none_or(|source| !unavailable.contains(&source.entry));
    }
    entries
}

/// Returns the revision of the configuration that this node needs to describe a leaf. A node in the
/// current `era` has all revisions that the restore kept.
fn required_revision(leaf: &LeafV1, era: u32) -> ControlRevision {
    ControlRevision(match &leaf.event {
        LeafEvent::Decision(decided) if leaf.era == era => decided.control_rev,
        LeafEvent::Control { to_rev, .. } if leaf.era == era => *to_rev,
        _ => 0,
    })
}

/// Converts a record and its decrypted body into an API view, without looking up any decision that
/// the record refers to.
pub fn entry_view(reader: &AuditReader, view: &ControlView, stored: &StoredRecord, body: DecryptedBody) -> EntryView {
    let record = DecryptedRecord { leaf: stored.leaf.clone(), body };
    let details = RecordDescriber::new(view, &reader.compile_cache.detectors).describe(&record, None);
    build_entry_view(reader, view, &stored.leaf_bytes, record, details)
}

fn build_entry_view(
    reader: &AuditReader,
    view: &ControlView,
    leaf_bytes: &[u8],
    record: DecryptedRecord,
    details: EntryDetails,
) -> EntryView {
    let leaf = &record.leaf;
    let decrypted = record.body;
    let hash = nethical_audit::leaf::stored_leaf_hash(leaf_bytes);
    let body_state = match &decrypted {
        DecryptedBody::Erased => Some(BodyState::Erased),
        DecryptedBody::Expired => Some(BodyState::Expired),
        DecryptedBody::Unavailable(_) => Some(BodyState::Unavailable),
        DecryptedBody::Corrupt => Some(BodyState::Corrupt),
        DecryptedBody::None | DecryptedBody::Body(_) => None,
    };
    let body = decrypted.into_body();
    EntryView {
        decision_id: id_of(leaf),
        kind: leaf.event.as_str().to_owned(),
        at_ns: leaf.now_ns,
        leaf_hash: hex::encode(hash),
        decision: rebuild_decision(reader, view, leaf, &hash, body.as_ref()),
        body: body.map(|body| body.to_json()).or_else(|| describe_control_changes(view, leaf)),
        body_state,
        details,
    }
}

/// Describes the configuration changes that an audit leaf records, including the credential that
/// requested each change. Returns `None` if the leaf does not record changes to the cluster's
/// configuration (control state).
fn describe_control_changes(view: &ControlView, leaf: &LeafV1) -> Option<Json> {
    let LeafEvent::Control { from_rev, to_rev } = leaf.event else { return None };
    // `from_rev` is the revision before the first change.
    let changes = (from_rev..=to_rev).skip(1).map(|revision| match view.change_summary(revision) {
        Some(change) => {
            let mut description = json!({ "revision": revision, "what": change.description });
            let texts = [("by", &change.author), ("tenant", &change.tenant), ("detail", &change.detail)];
            for (name, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
                description[name] = json!(text);
            }
            if let Some(credential) = view.credentials().get(&change.author) {
                description["by_name"] = json!(credential.name);
            }
            description
        }
        None if revision <= view.revision().0 => json!({ "revision": revision, "what": "no longer described" }),
        None => json!({ "revision": revision, "what": "not known to this node yet" }),
    });
    Some(Json::from_serializable(&json!({ "changes": changes.collect::<Vec<_>>() })))
}

/// Reconstructs the original decision from a decision leaf. The request id is taken from the body,
/// and is empty if the body is unavailable.
fn rebuild_decision(
    reader: &AuditReader,
    view: &ControlView,
    leaf: &LeafV1,
    hash: &[u8; 32],
    body: Option<&BodyV1>,
) -> Option<Decision> {
    let LeafEvent::Decision(decided) = &leaf.event else { return None };
    let request_id = match body {
        Some(BodyV1::Decision { action, .. }) => action.request_id.as_str(),
        _ => "",
    };
    let options = ReplyOptions { explain: true, replayed: false };
    let cluster = &reader.options.cluster;
    Some(decision_of(NameSources { cluster, view }, request_id, leaf, hash, decided, options))
}

pub(crate) fn internal_error(error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Internal, error.to_string())
}

/// Returns a range of leaves and encrypted bodies as stored, encoded in base64.
pub async fn raw_leaves(reader: Arc<AuditReader>, group: GroupId, from: u64, count: u64) -> Result<RawLeaves, Problem> {
    if !reader.topology.has_partition(group) {
        return Err(Problem::new(Code::NotFound, format!("partition {group} has no audit log")));
    }
    let batch = reader.leaves(group, from, count).await?;
    let (leaves, bodies) =
        batch.records.iter().map(|(leaf, body)| (STANDARD.encode(leaf), STANDARD.encode(body))).unzip();
    Ok(RawLeaves { from, leaves, bodies, lost_records: batch.lost.into_iter().collect() })
}
