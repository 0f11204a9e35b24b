//! Builds the human-readable details of an audit record. Some records refer to an earlier decision:
//! approvals, settlements of reservations, and notices. Such a record contains only the index of
//! that decision, so the decision is also read and decrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{self, BoxStream};

use nethical_analysis::detect::Detectors;
use nethical_audit::leaf::{ChargeLeaf, DecisionLeaf, LeafEvent, LeafV1, NoticeLeaf};
use nethical_audit_store::body::BodyV1;
use nethical_ledger::correlate::Pattern;
use nethical_ledger::delivery::NoticeKind;
use nethical_ledger::outcome::ReservationOutcomeV1;
use nethical_protocol::action::{Action, money};
use nethical_protocol::api::{ActionSummary, EntryDetails, TaintSource};
use nethical_protocol::control::HoldScope;
use nethical_protocol::decision::{AgentStatus, ApprovalEvent};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, LimitNumber, LogId};
use nethical_protocol::limits::PAGE_CONTENT_BYTES_MAX;
use nethical_protocol::size::{PageBudget, page_len_by};
use nethical_protocol::time::rfc3339;

use crate::audit::reader::decrypt_body::DecryptedBody;
use crate::audit::reader::{AuditReader, StoredRecord, decrypt_body, summary};
use crate::control::state::view::{ControlView, Tenant};
use crate::decide::actor::targets::target_id;
use crate::decide::reply::unit_name;

/// Maximum number of records that are read concurrently.
const CONCURRENT_READS_MAX: usize = 8;

/// An audit record after an attempt to decrypt its body.
#[derive(Clone)]
pub struct DecryptedRecord {
    /// The decoded leaf.
    pub leaf: LeafV1,
    /// The decrypted body, or the reason why it is not available.
    pub body: DecryptedBody,
}

impl DecryptedRecord {
    /// Returns the decision in the leaf, or `None` if the record is not a decision.
    pub fn decision(&self) -> Option<&DecisionLeaf> {
        if let LeafEvent::Decision(decided) = &self.leaf.event { Some(decided) } else { None }
    }

    /// Returns the action if the record is a decision or a charge, and its body was decrypted.
    pub fn action(&self) -> Option<&Action> {
        match &self.body {
            DecryptedBody::Body(BodyV1::Decision { action, .. } | BodyV1::Charge { action, .. }) => Some(action),
            _ => None,
        }
    }
}

/// The result of reading several records by id.
#[derive(Default)]
pub struct DecryptedRecords {
    /// The records that were read.
    pub records: BTreeMap<DecisionId, DecryptedRecord>,
    /// The records whose leaf or body could not be read, although a later attempt may succeed.
    pub unavailable: BTreeSet<DecisionId>,
}

/// Returns the id of the record that `leaf` belongs to.
pub fn id_of(leaf: &LeafV1) -> DecisionId {
    DecisionId { log: LogId { group: GroupId(leaf.group), era: leaf.era }, leaf_index: leaf.leaf_index }
}

/// Returns the id of the decision that `leaf` refers to, for example the decision that a settlement
/// belongs to.
pub fn referenced_decision(view: &ControlView, leaf: &LeafV1) -> Option<DecisionId> {
    let (group, leaf_index) = match &leaf.event {
        LeafEvent::ReservationClosed(closed) => (leaf.group, closed.decision_leaf_index),
        LeafEvent::ApprovalDecided(decided) => (leaf.group, decided.decision_leaf_index),
        LeafEvent::DenialsRepeated(repeats) => (leaf.group, repeats.decision_leaf_index),
        LeafEvent::TargetsChanged(changed) => (changed.partition, changed.decision_leaf_index),
        LeafEvent::Charge(charge) if charge.decision_leaf_index != 0 => (leaf.group, charge.decision_leaf_index),
        LeafEvent::Notice(notice) if notice.partition != 0 => (notice.partition, notice.decision_leaf_index),
        _ => return None,
    };
    Some(view.decision_id(GroupId(group), leaf_index))
}

/// Yields the given records with their decrypted bodies, and keeps one page of them in memory. Records
/// that no replica can provide are omitted.
pub fn read_each(reader: &Arc<AuditReader>, ids: Vec<DecisionId>) -> BoxStream<'_, (DecisionId, DecryptedRecord)> {
    let pages = stream::unfold(ids, move |mut unread| async move {
        if unread.is_empty() {
            return None;
        }
        let page = read_page(reader, &mut unread).await;
        Some((stream::iter(page.records), unread))
    });
    pages.flatten().boxed()
}

/// Reads one record and decrypts its body. Returns `None` if no replica can provide the record.
pub async fn read_one(reader: &Arc<AuditReader>, id: DecisionId) -> Option<DecryptedRecord> {
    read_each(reader, vec![id]).next().await.map(|(_, record)| record)
}

/// Reads the leading records that fit on a page, and removes their ids from `ids`. It removes at least one.
async fn read_page(reader: &Arc<AuditReader>, ids: &mut Vec<DecisionId>) -> DecryptedRecords {
    let mut budget = PageBudget::new(PAGE_CONTENT_BYTES_MAX);
    let mut stored_records: Vec<StoredRecord> = Vec::new();
    // The position in `ids` of each record that was read, including one that exceeds the budget.
    let mut positions: Vec<usize> = Vec::new();
    let mut unavailable = BTreeSet::new();
    let read = |id: DecisionId| read_stored(reader, id);
    let mut reads = stream::iter(ids.clone()).map(read).buffered(CONCURRENT_READS_MAX).enumerate();
    while let Some((position, record)) = reads.next().await {
        if record.as_ref().is_err_and(|problem| matches!(problem.code, Code::NotReady | Code::NoQuorum)) {
            unavailable.insert(ids[position]);
        }
        let Ok(Some(record)) = record else { continue };
        positions.push(position);
        if !budget.admit(record.stored_body.len()) {
            break;
        }
        stored_records.push(record);
    }
    // Cancel the remaining reads, which may hold locks of the store.
    drop(reads);

    let bodies = decrypt_body::decrypt_page(reader, &stored_records).await;
    // The next page starts at the first record that was read but did not fit.
    let end = positions.get(bodies.len()).copied().unwrap_or(ids.len());
    ids.drain(..end);
    let records = index_by_id(stored_records, bodies);
    unavailable.extend(records.iter().filter(|(_, record)| record.body.is_unavailable()).map(|(id, _)| *id));
    // The records of a partition that no longer serves requests will not become readable.
    unavailable.retain(|id| reader.topology.partitions().any(|group| group == id.log.group));
    DecryptedRecords { records, unavailable }
}

/// Returns `None` if the record is past the end of the log or its leaf cannot be decoded.
async fn read_stored(reader: &Arc<AuditReader>, id: DecisionId) -> Result<Option<StoredRecord>, Problem> {
    let Some((leaf_bytes, stored_body)) = reader.record(id.log.group, id.leaf_index).await?.records.pop() else {
        return Ok(None);
    };
    let leaf = LeafV1::decode(&leaf_bytes).ok();
    Ok(leaf.map(|leaf| StoredRecord { leaf, leaf_bytes, stored_body }))
}

fn index_by_id(records: Vec<StoredRecord>, bodies: Vec<DecryptedBody>) -> BTreeMap<DecisionId, DecryptedRecord> {
    records
        .into_iter()
        .zip(bodies)
        .map(|(StoredRecord { leaf, .. }, body)| (id_of(&leaf), DecryptedRecord { leaf, body }))
        .collect()
}

/// Returns the decisions that `records` refer to. Only decisions that are not already among
/// `records` are read. If the decisions do not fit on a page, `records` is truncated, but keeps its
/// first record.
pub async fn read_referenced_decisions(
    reader: &Arc<AuditReader>,
    records: &mut Vec<DecryptedRecord>,
) -> DecryptedRecords {
    let view = reader.control_cache.view();
    let references: Vec<Option<DecisionId>> =
        records.iter().map(|record| referenced_decision(&view, &record.leaf)).collect();
    let mut unseen: BTreeSet<DecisionId> = references.iter().flatten().copied().collect();
    let already_read = records.iter().filter(|record| unseen.contains(&id_of(&record.leaf)));
    let mut decisions: BTreeMap<DecisionId, DecryptedRecord> =
        already_read.map(|record| (id_of(&record.leaf), record.clone())).collect();

    // Read each of the other decisions once, in page order, so that the leading records are
    // complete.
    let mut unread: Vec<DecisionId> = references.iter().flatten().copied().collect();
    unread.retain(|id| unseen.remove(id) && !decisions.contains_key(id));
    let DecryptedRecords { records: fetched, mut unavailable } = read_page(reader, &mut unread).await;
    unavailable.extend(decisions.iter().filter(|(_, record)| record.body.is_unavailable()).map(|(id, _)| *id));
    decisions.extend(fetched);

    let bytes_of = |reference: &Option<DecisionId>| match reference {
        // This decision did not fit, so the page must end before the record that refers to it.
        Some(id) if unread.first() == Some(id) => usize::MAX,
        Some(id) => decisions.get(id).map_or(0, |decision| decision.body.content_bytes()),
        None => 0,
    };
    records.truncate(page_len_by(&references, PAGE_CONTENT_BYTES_MAX, bytes_of));
    DecryptedRecords { records: decisions, unavailable }
}

/// Adds the summary to each source whose record is readable. Returns the records that are temporarily
/// unavailable.
pub async fn describe_sources(reader: &Arc<AuditReader>, sources: Vec<&mut TaintSource>) -> BTreeSet<DecisionId> {
    let ids: BTreeSet<DecisionId> = sources.iter().map(|source| source.entry).collect();
    let detectors = reader.control_cache.view().detectors(&reader.compile_cache.detectors);
    let mut summaries: BTreeMap<DecisionId, ActionSummary> = BTreeMap::new();
    let mut unavailable = BTreeSet::new();
    let mut unread = Vec::from_iter(ids);
    while !unread.is_empty() {
        let page = read_page(reader, &mut unread).await;
        unavailable.extend(page.unavailable);
        for (id, record) in page.records {
            let summary = record.body.into_body().and_then(|body| summary::summarize_body(&detectors, &body));
            summaries.extend(summary.map(|summary| (id, summary)));
        }
    }
    for source in sources {
        source.summary = summaries.get(&source.entry).cloned();
    }
    unavailable
}

/// Builds the [`EntryDetails`] of records. It caches the names of the units in which each tenant's
/// costs are measured.
pub struct RecordDescriber<'v> {
    view: &'v ControlView,
    detectors: Detectors,
    tenants: BTreeMap<KeyedId, Option<TenantUnits>>,
}

type TenantUnits = (Arc<Tenant>, BTreeMap<KeyedId, String>);

impl<'v> RecordDescriber<'v> {
    /// Creates a describer that resolves names through `view`. It masks summaries with the
    /// `built_in` detectors and the active bundle's custom patterns.
    pub fn new(view: &'v ControlView, built_in: &Detectors) -> Self {
        Self { view, detectors: view.detectors(built_in), tenants: BTreeMap::new() }
    }

    /// Builds the details of `record`. `decision` is the decision that the record refers to, if
    /// any.
    pub fn describe(&mut self, record: &DecryptedRecord, decision: Option<&DecryptedRecord>) -> EntryDetails {
        let view = self.view;
        let event = &record.leaf.event;
        // The names come from the record's own action, or else from that of its decision.
        let source = decision.filter(|_| record.action().is_none()).unwrap_or(record);
        let mut details = EntryDetails {
            at: rfc3339(record.leaf.now_ns),
            agent: source.action().map(|action| action.agent.clone()),
            user: source.action().map(|action| action.user.clone()).filter(|user| !user.is_empty()),
            decision: referenced_decision(view, &record.leaf),
            name: source.action().map(|action| action.name.clone()),
            ..EntryDetails::default()
        };
        if let DecryptedBody::Body(body @ BodyV1::Decision { price, .. }) = &source.body {
            details.summary = summary::summarize_body(&self.detectors, body);
            details.source = summary::taint_source(view, GroupId(source.leaf.group), body);
            details.price = price.as_deref().cloned();
            let shows_action = matches!(event, LeafEvent::ApprovalDecided(_) | LeafEvent::ReservationClosed(_));
            details.action = shows_action.then(|| body.to_json());
        }
        if let DecryptedBody::Body(BodyV1::Hold(hold)) = &record.body
            && let HoldScope::Agent { agent, .. } = &hold.scope
        {
            details.agent = Some(agent.clone());
            details.text =
                [&hold.by, &hold.approver].into_iter().find(|by| !by.is_empty()).map(|by| format!("by {by}"));
        }
        if let DecryptedBody::Body(BodyV1::Charge { by, .. }) = &record.body {
            details.text = (!by.is_empty()).then(|| format!("by {by}"));
        }

        details.outcome = outcome_of(event).map(str::to_owned);
        match event {
            LeafEvent::ReservationClosed(closed) => {
                details.estimated = closed.estimated == 1;
                details.cost_source = closed.cost_source();
            }
            LeafEvent::Charge(charge) => {
                details.estimated = charge.source == ChargeLeaf::ESTIMATE;
                details.effective_at = charge.backdated_ns().map(rfc3339);
            }
            LeafEvent::DenialsRepeated(repeats) => details.count = Some(repeats.count),
            LeafEvent::Notice(notice) => details.text = Some(notice_text(view, notice)),
            LeafEvent::TargetsChanged(changed) => {
                let ids: Vec<String> =
                    changed.targets.iter().map(|id| target_id(GroupId(record.leaf.group), *id)).collect();
                details.text = Some(format!("targets {}", ids.join(", ")));
            }
            LeafEvent::SubjectsErased(erased) => {
                details.text = Some(format!("keys of {} data subjects destroyed", erased.len()))
            }
            _ => {}
        }
        if let (DecryptedBody::Body(BodyV1::Reveal(reveal)), Some(text)) = (&record.body, &mut details.text) {
            *text += &format!(" to {}", reveal.by);
        }

        self.add_tenant_and_amounts(&mut details, event, source);
        details
    }

    /// Adds the tenant's name and the charged and reserved amounts, unless the tenant is unknown.
    /// `source` is the record whose action names the cost units.
    fn add_tenant_and_amounts(&mut self, details: &mut EntryDetails, event: &LeafEvent, source: &DecryptedRecord) {
        let view = self.view;
        let Some((_, tenant, _)) = event.slot_tenant_agent() else { return };
        let load_units = || {
            view.record_tenant(tenant)
                .ok()
                .map(|tenant_state| (tenant_state.clone(), view.unit_names_of(&tenant_state)))
        };
        let Some((tenant, units)) = self.tenants.entry(tenant).or_insert_with(load_units) else { return };
        details.tenant = Some(tenant.spec.tenant.clone());

        // A unit that the configuration does not mention is named only in the action.
        let (charged, reserved) = amounts_of(event);
        let mut unit_ids = charged.iter().map(|(unit, _)| unit).chain(reserved.iter().map(|(unit, _)| unit));
        if unit_ids.any(|unit| !units.contains_key(unit)) {
            let costs = source.action().into_iter().flat_map(|action| &action.cost);
            units.extend(costs.map(|cost| (tenant.keys.keyed_id("unit", &cost.unit), cost.unit.clone())));
        }

        // Every action costs one request, which is not worth showing.
        let charged = charged.into_iter().map(|(unit, amount)| (unit_name(units, unit), clamp_to_i64(amount)));
        details.charged = charged.filter(|(unit, amount)| unit != "requests" && *amount != 0).collect();
        details.reserved = reserved.into_iter().map(|(unit, amount)| (unit_name(units, unit), amount)).collect();
    }
}

/// Clamps an amount to the `i64` range that JSON responses use.
pub fn clamp_to_i64(amount: i128) -> i64 {
    amount.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

type Amounts = (Vec<(KeyedId, i128)>, Vec<(KeyedId, u64)>);

/// Returns the charged amounts and the reserved amounts that an audit leaf records, grouped by unit
/// of cost.
fn amounts_of(event: &LeafEvent) -> Amounts {
    let (charged, mut reserved): Amounts = match event {
        LeafEvent::Decision(decided) => {
            let reserved =
                decided.costs_with_reservation().filter(|(_, _, is_reserved)| *is_reserved && decided.is_allowed());
            (decided.charged_amounts().collect(), reserved.map(|(unit, amount, _)| (unit, amount)).collect())
        }
        LeafEvent::ReservationClosed(closed) => (
            closed.charged_amounts().collect(),
            closed.costs.iter().map(|(unit, reserved, _)| (*unit, *reserved)).collect(),
        ),
        LeafEvent::Charge(charge) => (charge.charged_amounts().collect(), Vec::new()),
        _ => Amounts::default(),
    };
    reserved.retain(|(_, amount)| *amount > 0);
    (charged, reserved)
}

/// Returns the word for [`EntryDetails::outcome`], or `None` if this kind of event has none.
fn outcome_of(event: &LeafEvent) -> Option<&'static str> {
    Some(match event {
        LeafEvent::ReservationClosed(closed) => ReservationOutcomeV1::ALL.get(usize::from(closed.outcome))?.as_str(),
        LeafEvent::ApprovalDecided(decided) => ApprovalEvent::ALL.get(usize::from(decided.event))?.as_str(),
        LeafEvent::HoldPlaced(hold) | LeafEvent::HoldLifted(hold) => {
            AgentStatus::ALL.get(usize::from(hold.status))?.as_str()
        }
        LeafEvent::Notice(notice) => NoticeKind::ALL.get(usize::from(notice.kind))?.as_str(),
        LeafEvent::Charge(charge) if charge.source == ChargeLeaf::ADJUSTMENT => "adjustment",
        LeafEvent::Charge(_) => "usage",
        LeafEvent::TargetsChanged(changed) if changed.until_ns == 0 => "revoked",
        LeafEvent::TargetsChanged(_) => "approved",
        _ => return None,
    })
}

fn notice_text(view: &ControlView, notice: &NoticeLeaf) -> String {
    let limit = LimitNumber(notice.number);
    let unit = view.limit(limit).map_or("units", |spec| &spec.unit);
    let (spent, _) = money::format_amount(unit, notice.amount);
    let (cap, unit) = money::format_amount(unit, notice.bound);
    let state = match NoticeKind::ALL[usize::from(notice.kind)] {
        NoticeKind::ApprovalExpiring => return "the approval is about to expire".to_owned(),
        NoticeKind::Revealed => return "personal data was revealed".to_owned(),
        NoticeKind::Alarm => {
            let pattern = Pattern::ALL.get(notice.number as usize).map_or("unknown", |pattern| pattern.as_str());
            return format!(
                "alarm {pattern} raised for {} agent(s); run `nethical stats alarms` for details",
                notice.amount
            );
        }
        NoticeKind::Limit80 => "has passed 80 %",
        NoticeKind::Limit95 => "has passed 95 %",
        NoticeKind::LimitExhausted => "is exhausted",
        NoticeKind::LimitDenied => "denied an action that needs more than is left",
    };
    format!("limit {} {state}: {spent} of {cap} {unit} are spent", view.limit_name(limit))
}
