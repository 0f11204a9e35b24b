//! Lists active holds. Holds on single agents are collected from the partition leaders. All other
//! holds come from the control state, and each is shown with the partitions that do not enforce it
//! yet.
//!
//! Listing does not modify any state. For a hold on an agent, the agent's name, the person who
//! placed the hold and the reason are read from the encrypted body of the hold's audit record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;

use nethical_audit::leaf::LeafV1;
use nethical_audit_store::body::BodyV1;
use nethical_ledger::agent::AgentHold;
use nethical_ledger::offenders::DISCARDED_LEAF_INDEX_MIN;
use nethical_protocol::api::{ActiveHoldView, BodyState, HoldList, HoldQuery};
use nethical_protocol::control::{Author, ControlAck, HoldScope, HoldSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, NodeId};
use nethical_protocol::limits::{HOLDS_MAX, HOLDS_PAGE_MAX};

use crate::audit::reader::StoredRecord;
use crate::audit::reader::decrypt_body::{DecryptedBody, decrypt_each};
use crate::control::residency::VisiblePartitions;
use crate::control::state::ControlCommandV1;
use crate::control::state::holds::StoredHold;
use crate::control::state::view::ControlView;
use crate::governance::holds::Holds;
use crate::governance::holds::messages::{
    HeldAgentV1, HeldAgentsRequestV1, HeldAgentsResponseV1, HeldAgentsV1, OffenderV1,
};
use crate::governance::holds::offenders;
use crate::governance::holds::scope_check::suggest_names;
use crate::replicas::control_sync::change::{send_change, wait_while_pending};
use crate::replicas::control_sync::messages::PendingAcksRequestV1;
use crate::replicas::leaders::{check_handoffs_known, confirmed_local_leader, read_leader, read_owners};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Default page size.
const PAGE_DEFAULT: usize = 50;
/// Timeout for a call to a partition's leader.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for querying the control group's leader for missing acknowledgements.
const PENDING_ACKS_TIMEOUT: Duration = Duration::from_secs(1);

/// A decoded pagination cursor, which identifies the last hold of the previous page. A hold in the
/// control state is identified by its revision, and a hold on an agent by its audit record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PageStart {
    Revision(u64),
    Record(DecisionId),
}

impl PageStart {
    fn parse(cursor: Option<&str>) -> Result<Self, Problem> {
        let Some(text) = cursor else { return Ok(Self::Revision(0)) };
        let revision = text.parse().map(Self::Revision).ok();
        let invalid_cursor =
            || Problem::new(Code::MalformedRequest, "invalid cursor: send the cursor of the previous page unchanged");
        revision.or_else(|| text.parse().map(Self::Record).ok()).ok_or_else(invalid_cursor)
    }

    /// If the previous page ended with a hold on an agent, returns the id of that hold's audit
    /// record. The record may be in the log of a partition that no longer owns the agent.
    fn record_id(self) -> Option<DecisionId> {
        match self {
            Self::Revision(_) => None,
            Self::Record(id) => Some(id),
        }
    }
}

/// Returns one page of active holds. The holds in the control state come first, ordered by revision.
/// The holds on agents follow, ordered by their audit records.
pub async fn list(holds: Arc<Holds>, query: HoldQuery) -> Result<HoldList, Problem> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, HOLDS_PAGE_MAX);
    let view = holds.control_cache.view();
    let after = PageStart::parse(query.cursor.as_deref())?;
    let visible = partitions_to_query(&holds, &query)?;
    let tenant = holds.control_cache.tenant_filter(query.tenant.as_deref())?;

    // Data residency may forbid a partition to send its agents to this node. Such a partition is
    // queried only for its control revision, which shows which of the control state's holds it
    // enforces.
    let remote: Vec<GroupId> = visible.missing_partitions(Vec::new()).into_iter().map(GroupId).collect();
    let request = |group, handoffs_finished_below| {
        let count = if holds.topology.latest().is_resident(group, holds.options.node) { limit as u64 + 1 } else { 0 };
        HeldAgentsRequestV1 { group, after: after.record_id(), handoffs_finished_below, tenant, count }
    };
    let groups = [visible.partitions.as_slice(), &remote].concat();
    let (responses, mut unresponsive) = read_owners(&holds.replicas, &groups, request, RPC_TIMEOUT).await;

    // Both sources together supply up to `limit + 1` holds. The extra one shows that a page follows.
    let mut page = match after {
        PageStart::Revision(after) if query.home.is_none() => {
            control_hold_views(&holds, &view, after, &query, &responses, &unresponsive)
        }
        _ => Vec::new(),
    };
    unresponsive.retain(|group| !remote.contains(&GroupId(*group)));
    page.truncate(limit + 1);
    clear_acknowledged(&holds, &mut page).await;

    let mut agents: Vec<HeldAgentV1> = responses.into_values().flat_map(|response| response.agents).collect();
    agents.sort_by_key(|held| held.id);
    agents.dedup_by_key(|held| held.id);
    agents.truncate(limit + 1 - page.len());
    let has_more = page.len() + agents.len() > limit;
    page.extend(agent_hold_views(&holds, &view, &agents).await);
    page.truncate(limit);

    let cursor_of = |last: &ActiveHoldView| match (last.revision, last.decision_id) {
        (Some(revision), _) => Some(revision.to_string()),
        (None, id) => id.map(|id| id.to_string()),
    };
    let cursor = page.last().filter(|_| has_more).and_then(cursor_of);
    // The id of a discarded record is needed for the cursor, but must not be shown.
    for hold in &mut page {
        hold.decision_id = hold.decision_id.filter(|id| has_record(*id));
    }
    Ok(HoldList {
        holds: page,
        missing_partitions: visible.missing_partitions(unresponsive),
        remote_homes: visible.remote_homes,
        cursor,
    })
}

/// Returns the partitions to query. A query for a specific home is redirected if this node may not
/// read that home's data. Other queries are never redirected, because every node can list the holds
/// in the control state.
fn partitions_to_query(holds: &Holds, query: &HoldQuery) -> Result<VisiblePartitions, Problem> {
    if query.home.is_some() {
        return holds.replicas.visible_partitions(query.tenant.as_deref(), query.home.as_deref());
    }
    let tenant = query.tenant.as_deref().map(|name| holds.control_cache.tenant(name)).transpose()?;
    holds.replicas.residency().visible_partitions(tenant.as_ref().map(|tenant| &tenant.spec), None)
}

/// Returns the holds in the control state that were placed after revision `after`. Each lists the
/// partitions that have not confirmed that they enforce it.
fn control_hold_views(
    holds: &Holds,
    view: &ControlView,
    after: u64,
    query: &HoldQuery,
    responses: &BTreeMap<GroupId, HeldAgentsV1>,
    unresponsive: &[u32],
) -> Vec<ActiveHoldView> {
    let matches_tenant = |hold: &StoredHold| match (hold.spec.scope.tenant(), &query.tenant) {
        (Some(hold), Some(requested)) => hold == requested,
        _ => true,
    };
    let active = view.active_holds(holds.replicas.log_now_ns());
    let selected = active.filter(|(id, hold)| id.0 > after && matches_tenant(hold));
    let awaiting = |id: ControlRevision| {
        let behind = responses.iter().filter(|(_, response)| response.control_rev < id).map(|(group, _)| group.0);
        let mut awaiting: Vec<u32> = behind.chain(unresponsive.iter().copied()).collect();
        awaiting.sort_unstable();
        awaiting
    };
    selected.map(|(id, hold)| control_hold_view(id, hold, awaiting(id))).collect()
}

/// Removes the partitions from `awaiting` that the control group's leader no longer waits for. A
/// partition that has stopped making decisions cannot confirm a hold, but cannot violate it either.
/// That leader also acknowledges a new hold, so the list agrees with the acknowledgement. The holds
/// are left unchanged if the leader does not respond.
async fn clear_acknowledged(holds: &Holds, page: &mut [ActiveHoldView]) {
    let unacknowledged: Vec<&mut ActiveHoldView> = page.iter_mut().filter(|hold| !hold.awaiting.is_empty()).collect();
    if unacknowledged.is_empty() {
        return;
    }
    let request = PendingAcksRequestV1 {
        revisions: unacknowledged.iter().map(|hold| hold.revision.unwrap_or(u64::MAX)).collect(),
    };
    let Ok(response) = read_leader(&holds.replicas, GroupId::CONTROL, &request, PENDING_ACKS_TIMEOUT).await else {
        return;
    };
    for (hold, pending) in unacknowledged.into_iter().zip(response) {
        hold.awaiting.retain(|group| pending.partitions.contains(group));
    }
}

fn control_hold_view(id: ControlRevision, hold: &StoredHold, awaiting: Vec<u32>) -> ActiveHoldView {
    ActiveHoldView {
        scope: hold.spec.scope.clone(),
        effect: hold.spec.effect,
        automatic: false,
        reason: hold.spec.reason.clone(),
        by: hold.spec.by.clone(),
        since_ns: Some(hold.at_ns),
        until_ns: (hold.until_ns != 0).then_some(hold.until_ns),
        approvals_needed: if hold.spec.needs_lift_approval() { hold.approvals_needed() } else { 0 },
        revision: Some(id.0),
        decision_id: None,
        body_state: None,
        awaiting,
    }
}

impl HeldAgentsRequestV1 {
    /// Returns the partition's agents that are under a hold. The node must first confirm with a
    /// quorum that it is the leader.
    pub(crate) async fn handle(self, holds: Arc<Holds>, _: NodeId) -> HeldAgentsResponseV1 {
        let (replica, _) = confirmed_local_leader(&holds.replicas, self.group, REQUEST_TIMEOUT).await?;
        let machine = replica.machine.lock();
        check_handoffs_known(&machine.ledger, self.handoffs_finished_below)?;
        let topology = holds.topology.latest();
        let now_ns = holds.replicas.log_now_ns();
        let record_of = |hold: AgentHold| topology.decision_id(hold.group.unwrap_or(self.group), hold.leaf_index);
        let agents = machine.ledger.held_agents().map(|(key, hold, approvals_needed)| HeldAgentV1 {
            id: record_of(hold),
            key,
            hold,
            approvals_needed,
            offender: None,
        });
        let offenders = machine.ledger.offenders().filter_map(|(requester, offender)| {
            let hold = offender.hold_at(now_ns)?;
            let offender = Some(OffenderV1 { id: requester.id, is_user: offender.is_user });
            Some(HeldAgentV1 { id: record_of(hold), key: requester.agent, hold, approvals_needed: 0, offender })
        });
        let mut held: Vec<HeldAgentV1> = agents
            .chain(offenders)
            .filter(|held| Some(held.id) > self.after && self.tenant.is_none_or(|tenant| held.key.tenant == tenant))
            .collect();
        held.sort_unstable_by_key(|held| held.id);
        held.truncate((self.count as usize).min(HOLDS_PAGE_MAX + 1));
        Ok(HeldAgentsV1 { control_rev: machine.ledger.control_revision(), agents: held })
    }
}

/// Builds the API views of holds on agents. Names and reasons are filled in from the audit records
/// that can be decrypted.
async fn agent_hold_views(holds: &Arc<Holds>, view: &ControlView, held_agents: &[HeldAgentV1]) -> Vec<ActiveHoldView> {
    let records = held_agents.iter().map(|held| read_record(holds, held.id));
    let records: Vec<Option<StoredRecord>> = join_all(records).await;
    let times: Vec<Option<u64>> = records.iter().map(|record| Some(record.as_ref()?.leaf.now_ns)).collect();
    let readable: Vec<StoredRecord> = records.into_iter().flatten().collect();
    // `bodies` has an item only for the records that were read, which are those that have a time.
    let mut bodies = decrypt_each(&holds.reader, &readable);
    let tenant_name = view.tenant_names();
    let mut views = Vec::with_capacity(held_agents.len());
    for (held, since_ns) in held_agents.iter().zip(times) {
        let body = if since_ns.is_some() { bodies.next().await } else { None };
        let action = match &body {
            Some(DecryptedBody::Body(BodyV1::Decision { action, .. })) => Some(action),
            _ => None,
        };
        let offender = held.offender.as_ref().zip(view.record_tenant(held.key.tenant).ok());
        let scope = offender.map(|(offender, tenant)| offenders::scope_of(&tenant, offender, action));
        let agent_view = agent_hold_view(held, tenant_name(held.key.tenant), since_ns, body);
        views.push(match scope {
            Some(scope) => ActiveHoldView { scope, automatic: true, ..agent_view },
            None => agent_view,
        });
    }
    views
}

/// Returns `false` if a restore has discarded the hold's audit record, so that `id` only serves as a cursor.
fn has_record(id: DecisionId) -> bool {
    id.leaf_index < DISCARDED_LEAF_INDEX_MIN
}

/// Reads a hold's audit record. Returns `None` if it was discarded or cannot be read, in which case
/// the hold is still listed, without its details.
async fn read_record(holds: &Holds, id: DecisionId) -> Option<StoredRecord> {
    if !has_record(id) {
        return None;
    }
    let (leaf_bytes, stored_body) =
        holds.reader.record(id.log.group, id.leaf_index).await.ok()?.records.into_iter().next()?;
    Some(StoredRecord { leaf: LeafV1::decode(&leaf_bytes).ok()?, leaf_bytes, stored_body })
}

/// Describes a hold on an agent. `since_ns` and `body` come from the hold's audit record, if it was
/// read. Without a readable body, the agent is shown by its keyed id.
fn agent_hold_view(
    held: &HeldAgentV1,
    tenant: String,
    since_ns: Option<u64>,
    body: Option<DecryptedBody>,
) -> ActiveHoldView {
    let HeldAgentV1 { id, key, hold, approvals_needed, .. } = *held;
    let body_state = match &body {
        Some(DecryptedBody::Body(_)) => None,
        Some(DecryptedBody::Erased) => Some(BodyState::Erased),
        Some(DecryptedBody::Expired) => Some(BodyState::Expired),
        Some(DecryptedBody::Corrupt) => Some(BodyState::Corrupt),
        Some(DecryptedBody::None | DecryptedBody::Unavailable(_)) | None => Some(BodyState::Unavailable),
    };
    let (agent, mut reason, by) = match body.and_then(DecryptedBody::into_body) {
        Some(BodyV1::Hold(spec)) => match spec.scope {
            HoldScope::Agent { agent, .. } => (Some(agent), spec.reason, spec.by),
            _ => (None, spec.reason, spec.by),
        },
        // An automatic hold is recorded by the decision that triggered it.
        Some(BodyV1::Decision { action, .. }) => (Some(action.agent), String::new(), String::new()),
        Some(BodyV1::Approval(_) | BodyV1::Reveal(_) | BodyV1::Charge { .. }) | None => {
            (None, String::new(), String::new())
        }
    };
    if let Some(rule) = hold.rule {
        reason = format!("automatic quarantine: rule {} of control revision {}", rule.position(), rule.revision());
    } else if held.offender.is_some() {
        reason = "terminated by a policy rule".to_owned();
    }
    ActiveHoldView {
        scope: HoldScope::Agent { tenant, agent: agent.unwrap_or_else(|| key.agent.to_string()) },
        effect: hold.effect,
        automatic: hold.rule.is_some(),
        reason,
        by,
        since_ns,
        until_ns: (hold.until_ns != 0).then_some(hold.until_ns),
        approvals_needed,
        revision: None,
        decision_id: Some(id),
        body_state,
        awaiting: Vec::new(),
    }
}

/// Lifts all holds on a scope. Each change submitted to the control group lifts one hold, so the
/// change is repeated until it has no further effect. If a hold remains that the caller is not
/// permitted to lift, the reason is returned as a warning.
///
/// # Errors
/// Returns `not-held` if the scope has no hold.
pub async fn lift_all(
    holds: &Arc<Holds>,
    by: &Author,
    spec: &HoldSpec,
) -> Result<(ControlAck, Option<String>), Problem> {
    let lift = || send_change(&holds.control, by, ControlCommandV1::LiftHold(spec.clone()));
    let mut ack = lift().await?;
    let mut warning = None;
    for _ in 0..HOLDS_MAX {
        match lift().await {
            Ok(next) if next.unchanged => break,
            Ok(next) => ack = next,
            Err(problem) if problem.code == Code::NotHeld => break,
            // The scope has another hold, which this request is not permitted to lift.
            Err(problem) if problem.code == Code::Forbidden => {
                warning = Some(problem.detail);
                break;
            }
            Err(problem) if problem.code == Code::InvalidChange => break,
            Err(problem) => return Err(problem.after_effect()),
        }
    }
    // Partitions apply changes in order, so the last acknowledgement covers all lifted holds.
    Ok((wait_while_pending(&holds.control, ack).await, warning))
}

/// Extends a `not-held` error with the names of similar scopes that do have a hold.
pub async fn suggest_similar_scopes(holds: Arc<Holds>, scope: &HoldScope, problem: Problem) -> Problem {
    let tenant = scope.tenant().map(str::to_owned);
    let query = HoldQuery { tenant, home: None, cursor: None, limit: Some(HOLDS_PAGE_MAX) };
    let active_holds = list(holds, query).await.map(|page| page.holds).unwrap_or_default();
    let same_kind = active_holds
        .iter()
        .filter(|active_hold| std::mem::discriminant(&active_hold.scope) == std::mem::discriminant(scope));
    let suggestion =
        suggest_names(scope_name(scope), same_kind.map(|active_hold| scope_name(&active_hold.scope).to_owned()));
    Problem { detail: format!("{}{suggestion}", problem.detail), ..problem }
}

fn scope_name(scope: &HoldScope) -> &str {
    scope.target().map(|(_, name)| name).or(scope.tenant()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_continues_after_the_last_hold_of_either_kind() {
        assert_eq!(PageStart::parse(None).expect("a beginning").record_id(), None);
        assert_eq!(PageStart::parse(Some("17")).ok(), Some(PageStart::Revision(17)));
        let behind = PageStart::parse(Some("5.1.40")).expect("a record");
        let is_next = |id: &str| id.parse::<DecisionId>().ok() > behind.record_id();
        assert_eq!(["2.1.90", "5.1.40", "5.1.41", "9.1.1"].map(is_next), [false, false, true, true]);
        assert!(PageStart::parse(Some("next")).is_err());
    }
}
