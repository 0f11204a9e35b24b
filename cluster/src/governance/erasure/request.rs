//! Handles requests to erase an agent, a person or a tenant.
//!
//! Every request starts with a preview, which counts the matching records and finds the legal holds
//! that cover them. A dry run returns the preview. Otherwise the erasure is committed, and its status
//! is returned with the preview's figures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;

use nethical_audit::filter::Filter;
use nethical_protocol::api::{BlockingLegalHold, DeleteTenantRequest, ErasureState, ErasureView};
use nethical_protocol::control::EraseSpec;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId};
use nethical_protocol::settings::retention::LegalScope;

use crate::control::state::ErasureV1;
use crate::control::state::legal_holds::LegalHoldV1;
use crate::control::state::view::Tenant;
use crate::governance::agents::listing;
use crate::governance::erasure::mentions::{self, Mentions};
use crate::governance::erasure::messages::{CountRecordsRequestV1, RecordCountV1, SelectionV1};
use crate::governance::erasure::{Erasure, erase};
use crate::replicas::control_sync::change::{self, commit};
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::replicas::leaders::read_leaders;

/// Timeout for the counts of a partition, including any wait for a leader election.
const COUNT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for looking up the names of agents that are under a legal hold.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// The records and legal holds that an erasure affects.
struct ErasureScan {
    /// The erasure's records in all partitions.
    count: RecordCountV1,
    /// The legal holds that may cover those records, each with the number that it does cover.
    holds: Vec<(ControlRevision, LegalHoldV1, RecordCountV1)>,
    /// Partitions that did not respond.
    unresponsive: Vec<u32>,
    /// Partitions that are lost, did not respond or did not search their whole log.
    unsearched: Vec<u32>,
}

impl ErasureScan {
    /// Returns the legal holds that are proven to cover none of the records.
    fn unrelated_holds(&self) -> Vec<ControlRevision> {
        self.holds.iter().filter(|(.., count)| count.records == 0 && count.is_complete).map(|(id, ..)| *id).collect()
    }

    /// Returns `true` if only unfinished searches of other people's legal holds prevent the erasure.
    fn is_undecided(&self, subject_erasure: &ErasureV1) -> bool {
        let is_on_other_person = |hold: &LegalHoldV1| match hold.scope {
            LegalScope::Person(held_subject, _) => held_subject != subject_erasure.subject,
            LegalScope::Tenant | LegalScope::Agent(_) => false,
        };
        let mut blocking = self.holds.iter().filter(|(id, hold, _)| hold.blocks(*id, subject_erasure)).peekable();
        // A blocking hold without records has an unfinished search. Otherwise it would be unrelated.
        subject_erasure.is_person
            && blocking.peek().is_some()
            && blocking.all(|(_, hold, count)| count.records == 0 && is_on_other_person(hold))
    }
}

/// Erases an agent or a person, or previews the erasure.
///
/// # Errors
/// Returns `legal-hold` if a legal hold prevents the erasure, and `invalid-change` if a partition
/// has no room for it. See [`no_match_error`] for the errors if no record was found.
pub(super) async fn erase_subject(
    erasure: Arc<Erasure>,
    caller: Arc<Caller>,
    spec: EraseSpec,
) -> Result<ErasureView, Problem> {
    let tenant = erasure.control_cache.tenant(&spec.tenant)?;
    let mut subject_erasure = change::pseudonymize_erasure(&tenant, spec.clone())?;
    let (kind, name) = if subject_erasure.is_person { ("person", &spec.person) } else { ("agent", &spec.agent) };
    let (scan, mut mentions) = futures::future::join(
        scan_records(&erasure, &tenant, Some(&subject_erasure)),
        mentions::search(&erasure, &tenant, subject_erasure.subject, name),
    )
    .await;

    subject_erasure.unrelated_holds = scan.unrelated_holds();
    mentions.names.insert(subject_erasure.subject, name.clone());
    let preview = ErasureView {
        kind: kind.to_owned(),
        subject: subject_erasure.subject.to_string(),
        mentions: Some(mentions.records),
        retained: describe_retained(kind, &mentions),
        ..build_preview(&erasure, &tenant, &scan, Some(&subject_erasure), &mentions.names).await
    };

    if scan.count.records == 0 && !spec.allow_unmatched {
        // Nothing is readable. If that is due to an earlier erasure, return that erasure's status.
        let earlier_erasure =
            erasure.control_cache.view().erased_subjects(ControlRevision(0)).get(&subject_erasure.subject).copied();
        let Some(id) = earlier_erasure.filter(|_| scan.count.is_complete) else {
            return Err(no_match_error(kind, &scan, &mentions));
        };
        return committed_status(erasure, Some(id), ErasureView { already_erased: true, ..preview }).await;
    }
    let reports_of = erase::query_reports(&erasure).await;
    reports_of(&tenant.spec.tenant).check_capacity()?;
    if spec.dry_run {
        return Ok(preview);
    }
    if scan.is_undecided(&subject_erasure) {
        let detail = "nothing was erased, because the search for records shared with a person under a legal hold has \
                      not finished; try again to continue it";
        return Err(Problem::new(Code::NotReady, detail).retry_after_ms(1_000));
    }
    let committed = commit(erasure.control.clone(), caller, ControlChangeV1::Erase(tenant.id, subject_erasure)).await;
    let ack = committed.map_err(|problem| with_hold_names(problem, &preview))?;
    committed_status(erasure, Some(ack.revision), preview).await.map_err(Problem::after_effect)
}

/// Deletes a tenant, or previews the deletion.
///
/// # Errors
/// Returns `not-found` if the tenant never existed, and `legal-hold` if it has an active legal hold.
pub(super) async fn delete_tenant(
    erasure: Arc<Erasure>,
    caller: Arc<Caller>,
    name: String,
    request: DeleteTenantRequest,
) -> Result<ErasureView, Problem> {
    let deletion =
        |erasure: &Erasure| erasure.control_cache.view().deleted_tenants().get(&name).map(|deleted| deleted.revision);
    if let Some(id) = deletion(&erasure) {
        return committed_status(erasure, Some(id), ErasureView { already_erased: true, ..ErasureView::default() })
            .await;
    }
    let tenant = erasure.control_cache.tenant(&name).map_err(|problem| match problem.code {
        Code::UnknownTenant => Problem::new(Code::NotFound, problem.detail),
        _ => problem,
    })?;

    let scan = scan_records(&erasure, &tenant, None).await;
    let preview = build_preview(&erasure, &tenant, &scan, None, &BTreeMap::new()).await;
    if request.dry_run {
        return Ok(preview);
    }
    let change = ControlChangeV1::DeleteTenant { tenant: name.clone(), reason: request.reason };
    commit(erasure.control.clone(), caller, change).await.map_err(|problem| with_hold_names(problem, &preview))?;
    let id = deletion(&erasure);
    committed_status(erasure, id, preview).await.map_err(Problem::after_effect)
}

/// Counts the records that `subject_erasure` erases in every partition, or all of the tenant's
/// records if it is `None`.
async fn scan_records(erasure: &Erasure, tenant: &Tenant, subject_erasure: Option<&ErasureV1>) -> ErasureScan {
    let view = erasure.control_cache.view();
    let mut erased =
        SelectionV1 { filter: Filter { tenant: Some(tenant.id), ..Filter::default() }, person: None, or_user: None };
    match subject_erasure {
        Some(subject_erasure) if subject_erasure.is_person => erased.person = Some(subject_erasure.subject),
        Some(subject_erasure) => erased.filter.agent = Some(subject_erasure.subject),
        None => {}
    }

    // Selection 0 is the erasure's records, and selection `n + 1` is the part that hold `n` covers.
    let mut selections = vec![erased.clone()];
    let mut holds = Vec::new();
    for (id, (hold, lifting)) in view.legal_holds() {
        if lifting.is_none()
            && hold.tenant == tenant.spec.tenant
            && subject_erasure.is_none_or(|subject_erasure| hold.blocks(*id, subject_erasure))
        {
            selections.push(covered_by(hold, erased.clone()));
            holds.push((*id, hold.clone()));
        }
    }

    // An older topology may lack a partition that already has records.
    view.topology().into_iter().for_each(|topology| erasure.topology.adopt_if_newer(topology));
    let groups = view.partitions_with_records(&erasure.topology.latest(), &tenant.spec.tenant);
    let mut lost = view.removed_partitions_with_records(&erasure.topology.latest(), &tenant.spec.tenant);
    lost.retain(|removed| removed.is_lost);
    let request = |group: &GroupId| (*group, CountRecordsRequestV1 { group: *group, selections: selections.clone() });
    let requests = groups.iter().map(request).collect();
    let (responses, unresponsive) = read_leaders(&erasure.replicas, requests, COUNT_TIMEOUT).await;

    let count_in = |group: &GroupId, index: usize| -> RecordCountV1 {
        responses.get(group).and_then(|counts: &Vec<RecordCountV1>| counts.get(index)).copied().unwrap_or_default()
    };
    // A remaining copy of a lost partition may have matching records, but cannot be searched.
    let is_searchable = !groups.is_empty() && !lost.iter().any(|removed| removed.has_copies());
    let total = |index: usize| {
        let mut total = RecordCountV1 { is_complete: is_searchable, ..RecordCountV1::default() };
        for count in groups.iter().map(|group| count_in(group, index)) {
            total.records = total.records.saturating_add(count.records);
            total.unreadable = total.unreadable.saturating_add(count.unreadable);
            total.is_complete &= count.is_complete;
        }
        total
    };
    let unfinished = groups.iter().filter(|group| !count_in(group, 0).is_complete).map(|group| group.0);
    ErasureScan {
        count: total(0),
        holds: holds.into_iter().enumerate().map(|(index, (id, hold))| (id, hold, total(index + 1))).collect(),
        unresponsive,
        unsearched: unfinished.chain(lost.iter().map(|removed| removed.group.0)).collect(),
    }
}

/// Returns a warning if no record is found for the agent or person of a legal hold. A legal hold on
/// a misspelt name would otherwise appear to protect records that can still be erased.
pub(super) async fn legal_hold_warning(erasure: &Erasure, tenant: &Tenant, hold: &LegalHoldV1) -> Option<String> {
    if matches!(hold.scope, LegalScope::Tenant) {
        return None;
    }
    let all =
        SelectionV1 { filter: Filter { tenant: Some(tenant.id), ..Filter::default() }, person: None, or_user: None };
    let selections = vec![covered_by(hold, all)];
    let groups = erasure.control_cache.view().partitions_with_records(&erasure.topology.latest(), &tenant.spec.tenant);
    let request = |group: &GroupId| (*group, CountRecordsRequestV1 { group: *group, selections: selections.clone() });
    let requests: BTreeMap<GroupId, CountRecordsRequestV1> = groups.iter().map(request).collect();
    let (responses, unresponsive) = read_leaders(&erasure.replicas, requests, COUNT_TIMEOUT).await;

    let counts: Vec<RecordCountV1> = responses.into_values().flatten().collect();
    if counts.iter().any(|count| count.records > 0) {
        return None;
    }
    let is_complete = unresponsive.is_empty() && counts.iter().all(|count| count.is_complete);
    let caveat = if is_complete { "" } else { ", but the search was incomplete" };
    Some(format!("no audit record that it covers was found for this {}{caveat}", hold.scope.as_str()))
}

/// Narrows a selection to the records that a legal hold covers.
fn covered_by(hold: &LegalHoldV1, mut selection: SelectionV1) -> SelectionV1 {
    match hold.scope {
        LegalScope::Tenant => {}
        LegalScope::Agent(agent) => selection.filter.agent = Some(agent),
        LegalScope::Person(person, user) => match selection.person {
            // The hold covers the records about its person, and those with that person as the user.
            None => {
                selection.person = Some(person);
                selection.or_user = Some(user);
            }
            Some(erased) if erased == person => {}
            // Another person's records are covered only where the held person is the user.
            Some(_) => selection.filter.user = Some(user),
        },
    }
    selection.filter.from_ns = (hold.from_ns != 0).then_some(hold.from_ns);
    selection.filter.to_ns = (hold.to_ns != 0).then_some(hold.to_ns);
    selection
}

/// Builds the preview of a tenant's deletion, or the part of it that also applies to
/// `subject_erasure`. `names` contains the known names of agents and people.
async fn build_preview(
    erasure: &Erasure,
    tenant: &Tenant,
    scan: &ErasureScan,
    subject_erasure: Option<&ErasureV1>,
    names: &BTreeMap<KeyedId, String>,
) -> ErasureView {
    let blocking: Vec<_> = scan
        .holds
        .iter()
        .filter(|(id, hold, _)| subject_erasure.is_none_or(|subject_erasure| hold.blocks(*id, subject_erasure)))
        .collect();

    let mut unnamed = Vec::new();
    for (_, hold, _) in &blocking {
        if let LegalScope::Agent(agent) = hold.scope
            && !names.contains_key(&agent)
        {
            unnamed.push(agent);
        }
    }
    let agent_names = listing::lookup_names(&erasure.agents, unnamed, NAMES_TIMEOUT).await;

    let mut blocked_by = Vec::new();
    for (id, hold, count) in blocking {
        let name = match hold.scope {
            LegalScope::Tenant => hold.tenant.clone(),
            LegalScope::Agent(held_subject) | LegalScope::Person(held_subject, _) => names
                .get(&held_subject)
                .or_else(|| agent_names.get(&held_subject))
                .cloned()
                .unwrap_or_else(|| held_subject.to_string()),
        };
        let scope = hold.scope.as_str().to_owned();
        let records = count.is_complete.then_some(count.records);
        blocked_by.push(BlockingLegalHold { id: id.0, scope, name, reason: hold.reason.clone(), records });
    }

    ErasureView {
        tenant: tenant.spec.tenant.clone(),
        kind: "tenant".to_owned(),
        subject: tenant.id.to_string(),
        at_ns: erasure.env.clock.wall_ns(),
        state: ErasureState::Preview,
        records: Some(scan.count.records),
        unsearched_partitions: scan.unsearched.clone(),
        retained: ALWAYS_RETAINED.map(str::to_owned).to_vec(),
        blocked_by,
        ..ErasureView::default()
    }
}

/// What stays readable after any erasure.
const ALWAYS_RETAINED: [&str; 2] = [
    "Each record's time, verdict, amounts and pseudonyms, which audit proofs depend on.",
    "Exports, reports and notifications that have already left the cluster.",
];

/// Describes what stays readable after the erasure of an agent or a person.
fn describe_retained(kind: &str, mentions: &Mentions) -> Vec<String> {
    let Mentions { searched, records, as_user, .. } = mentions;
    let mut retained = vec![format!(
        "Records that mention the name, for example in their arguments, but do not belong to the {kind}: {records} \
         among the {searched} recent records that were searched."
    )];
    if kind == "person" {
        retained.push(format!(
            "Records that have the person as `context.user` and someone else as `context.data_subject`, to whom they \
             belong: {as_user} of those mentions."
        ));
    }
    retained.push("Configuration that contains the name, such as a policy, a limit or an API key.".to_owned());
    retained.extend(ALWAYS_RETAINED.map(str::to_owned));
    retained
}

/// Returns the error for an erasure that found nothing to erase. It is `not-found` only if all
/// records were searched. Otherwise it is `not-ready` if a partition did not respond, and
/// `invalid-change` if the search reached its limit.
fn no_match_error(kind: &str, scan: &ErasureScan, mentions: &Mentions) -> Problem {
    let ErasureScan { count, unresponsive, unsearched, .. } = scan;
    let unknown = format!("nothing was erased, and it is unknown whether the {kind} has audit records");
    if !unresponsive.is_empty() {
        let detail = format!("{unknown}: partitions {} did not respond; try again", unresponsive.iter().join(", "));
        return Problem::new(Code::NotReady, detail).retry_after_ms(1_000);
    }
    if !count.is_complete {
        let detail = format!(
            "{unknown}: the older records of partitions {} could not be searched; check the name, and erase it with \
             --allow-unmatched (`allow_unmatched`)",
            unsearched.iter().join(", ")
        );
        return Problem::new(Code::InvalidChange, detail);
    }

    let advice = match (count.unreadable, kind) {
        (0, "person") => "check that the name is exactly the `context.user` or `context.data_subject` of actions",
        (0, _) => "check the name with `nethical agent list`",
        _ => "its records were already erased or have expired",
    };
    let mut detail = format!("nothing was erased, because the {kind} has no readable audit records; {advice}");
    if mentions.records > 0 {
        detail = format!("{detail}; {} other records mention the name and stay readable", mentions.records);
    }
    Problem::new(Code::NotFound, detail)
}

/// Adds names to the control group's refusal for a legal hold, which contains only keyed ids.
fn with_hold_names(problem: Problem, preview: &ErasureView) -> Problem {
    if problem.code != Code::LegalHold || preview.blocked_by.is_empty() {
        return problem;
    }
    let holds = preview.blocked_by.iter().join("; ");
    let detail = format!("nothing was erased: {holds}; to lift a hold, run `nethical audit legal-hold lift ID`");
    Problem::new(Code::LegalHold, detail)
}

/// Returns the status of a committed erasure, with the figures of its preview. Fails with
/// `not-ready` if this node has not received the erasure yet.
async fn committed_status(
    erasure: Arc<Erasure>,
    id: Option<ControlRevision>,
    preview: ErasureView,
) -> Result<ErasureView, Problem> {
    let not_received = || {
        Problem::new(Code::NotReady, "this node has not received the erasure request yet; try again")
            .retry_after_ms(200)
    };
    let view =
        erase::erasure_views(erasure, Some(id.ok_or_else(not_received)?.0)).await.pop().ok_or_else(not_received)?;
    let ErasureView { records, unsearched_partitions, mentions, retained, already_erased, .. } = preview;
    Ok(ErasureView { records, unsearched_partitions, mentions, retained, already_erased, ..view })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_search_does_not_clear_a_legal_hold() {
        let (tenant, from_ns, to_ns, reason, by, at_ns) = Default::default();
        let scope = LegalScope::Person(KeyedId([1; 16]), KeyedId([2; 16]));
        let hold = LegalHoldV1 { tenant, scope, from_ns, to_ns, reason, by, at_ns };
        for is_complete in [false, true] {
            let count = RecordCountV1 { is_complete, ..RecordCountV1::default() };
            let holds = vec![(ControlRevision(1), hold.clone(), count)];
            let scan = ErasureScan { count, holds, unresponsive: Vec::new(), unsearched: Vec::new() };
            let (tenant, subject, reason, at_ns) = Default::default();
            let unrelated_holds = scan.unrelated_holds();
            let subject_erasure = ErasureV1 { tenant, subject, is_person: true, unrelated_holds, reason, at_ns };
            assert_eq!(scan.is_undecided(&subject_erasure), !is_complete);
        }
    }

    #[test]
    fn only_a_complete_search_reports_that_nothing_matches() {
        let code = |unresponsive: &[u32], unsearched: &[u32]| {
            let count = RecordCountV1 { is_complete: unsearched.is_empty(), ..RecordCountV1::default() };
            let scan = ErasureScan {
                count,
                holds: Vec::new(),
                unresponsive: unresponsive.to_vec(),
                unsearched: unsearched.to_vec(),
            };
            no_match_error("person", &scan, &Mentions::default()).code
        };
        assert_eq!(code(&[], &[]), Code::NotFound);
        assert_eq!(code(&[3], &[3]), Code::NotReady);
        assert_eq!(code(&[], &[3]), Code::InvalidChange);
    }
}
