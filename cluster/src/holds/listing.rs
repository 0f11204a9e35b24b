//! Lists active holds (kill switches). Holds on single agents are collected from the partition
//! leaders. All other holds come from the control state (the cluster's configuration), and each is
//! shown with the partitions that do not enforce it yet.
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
use nethical_protocol::api::{ActiveHoldView, HoldList, HoldQuery};
use nethical_protocol::control::{Author, ControlAck, HoldScope, HoldSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, NodeId};
use nethical_protocol::limits::{HOLDS_MAX, HOLDS_PAGE_MAX};

use crate::audit::reader::StoredRecord;
use crate::audit::reader::open_body::{Opened, open_each};
use crate::control::change::submit_change_as;
use crate::control::messages::AwaitingRequestV1;
use crate::holds::Holds;
use crate::holds::messages::{HeldAgentV1, HeldAgentsRequestV1, HeldAgentsResponseV1, HeldAgentsV1, OffenderV1};
use crate::holds::offenders;
use crate::holds::seen::nearest;
use crate::replicas::leaders::{call_owners, check_handoffs_known, confirmed_local_leader, read_leader};
use crate::residency::VisiblePartitions;
use crate::rules::ControlCommandV1;
use crate::rules::holds::HeldScope;
use crate::rules::view::ControlView;
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Default page size.
const PAGE_DEFAULT: usize = 50;
/// Timeout for a call to a partition's leader.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for asking the control group's leader which holds are acknowledged.
const AWAITING_TIMEOUT: Duration = Duration::from_secs(1);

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
        let none =
            || Problem::new(Code::MalformedRequest, "invalid cursor: send the cursor of the previous page unchanged");
        revision.or_else(|| text.parse().map(Self::Record).ok()).ok_or_else(none)
    }

    /// If the previous page ended with a hold on an agent, returns the id of that hold's audit
    /// record. The record may be in the log of a partition that no longer owns the agent.
    fn record(self) -> Option<DecisionId> {
        match self {
            Self::Revision(_) => None,
            Self::Record(id) => Some(id),
        }
    }
}

/// Returns one page of active holds.
pub async fn list(holds: Arc<Holds>, query: HoldQuery) -> Result<HoldList, Problem> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, HOLDS_PAGE_MAX);
    let view = holds.rules.view();
    let after = PageStart::parse(query.cursor.as_deref())?;
    let reach = reach_of(&holds, &query)?;
    let tenant = holds.rules.tenant_filter(query.tenant.as_deref())?;
    // Data residency may forbid a partition to send its agents to this node. Such a partition is
    // asked only for its control revision, which shows which of the control state's holds it
    // enforces.
    let remote: Vec<GroupId> = reach.missing(Vec::new()).into_iter().map(GroupId).collect();
    let request = |group, ended_below| {
        let count = if holds.topology.now().is_resident(group, holds.options.node) { limit as u64 + 1 } else { 0 };
        HeldAgentsRequestV1 { group, after: after.record(), ended_below, tenant, count }
    };
    let asked = [reach.partitions.as_slice(), &remote].concat();
    let (responses, mut silent) = call_owners(&holds.replicas, &asked, request, RPC_TIMEOUT).await;
    let mut page = match after {
        PageStart::Revision(after) if query.home.is_none() => {
            of_rules(&holds, &view, after, &query, &responses, &silent)
        }
        _ => Vec::new(),
    };
    silent.retain(|group| !remote.contains(&GroupId(*group)));
    page.truncate(limit + 1);
    clear_acknowledged(&holds, &mut page).await;
    let mut agents: Vec<HeldAgentV1> = responses.into_values().flat_map(|response| response.held).collect();
    agents.sort_by_key(|held| held.id);
    agents.dedup_by_key(|held| held.id);
    agents.truncate(limit + 1 - page.len());
    let more = page.len() + agents.len() > limit;
    page.extend(hold_views(&holds, &view, &agents).await);
    page.truncate(limit);
    let place = |last: &ActiveHoldView| match (last.revision, last.decision_id) {
        (Some(revision), _) => Some(revision.to_string()),
        (None, id) => id.map(|id| id.to_string()),
    };
    let cursor = page.last().filter(|_| more).and_then(place);
    Ok(HoldList { holds: page, missing_partitions: reach.missing(silent), remote_homes: reach.elsewhere, cursor })
}

/// Returns the partitions to query. A query for a specific home is redirected if this node may not
/// read that home's data. Other queries are never redirected, because every node can list the holds
/// in the control state.
fn reach_of(holds: &Holds, query: &HoldQuery) -> Result<VisiblePartitions, Problem> {
    if query.home.is_some() {
        return holds.replicas.reach(query.tenant.as_deref(), query.home.as_deref());
    }
    let tenant = query.tenant.as_deref().map(|name| holds.rules.tenant(name)).transpose()?;
    holds.replicas.residency().reach(tenant.as_ref().map(|tenant| &tenant.spec), None)
}

/// Returns the holds in the control state that were placed after revision `after`. Each lists the
/// partitions that have not confirmed that they enforce it.
fn of_rules(
    holds: &Holds,
    view: &ControlView,
    after: u64,
    query: &HoldQuery,
    responses: &BTreeMap<GroupId, HeldAgentsV1>,
    silent: &[u32],
) -> Vec<ActiveHoldView> {
    let holds_them = |held: &HeldScope| match (held.spec.scope.tenant(), &query.tenant) {
        (Some(held), Some(wanted)) => held == wanted,
        _ => true,
    };
    let in_force = view.holds(holds.replicas.log_now_ns());
    let wanted = in_force.filter(|(id, held)| id.0 > after && holds_them(held));
    let awaiting = |id: ControlRevision| {
        let behind = responses.iter().filter(|(_, response)| response.control_rev < id).map(|(group, _)| group.0);
        let mut awaiting: Vec<u32> = behind.chain(silent.iter().copied()).collect();
        awaiting.sort_unstable();
        awaiting
    };
    wanted.map(|(id, held)| of_rule(id, held, awaiting(id))).collect()
}

/// Removes the partitions from `awaiting` that the control group's leader no longer waits for. A
/// partition that has stopped making decisions cannot confirm a hold, but cannot violate it either.
/// That leader also acknowledges a new hold, so the list agrees with the acknowledgement. The holds
/// are left unchanged if the leader does not respond.
async fn clear_acknowledged(holds: &Holds, page: &mut [ActiveHoldView]) {
    let open: Vec<&mut ActiveHoldView> = page.iter_mut().filter(|held| !held.awaiting.is_empty()).collect();
    if open.is_empty() {
        return;
    }
    let request = AwaitingRequestV1 { revisions: open.iter().map(|held| held.revision.unwrap_or(u64::MAX)).collect() };
    let Ok(answer) = read_leader(&holds.replicas, GroupId::CONTROL, &request, AWAITING_TIMEOUT).await else { return };
    for (held, awaited) in open.into_iter().zip(answer) {
        held.awaiting.retain(|group| awaited.partitions.contains(group));
    }
}

fn of_rule(id: ControlRevision, held: &HeldScope, awaiting: Vec<u32>) -> ActiveHoldView {
    ActiveHoldView {
        scope: held.spec.scope.clone(),
        effect: held.spec.effect,
        automatic: false,
        reason: held.spec.reason.clone(),
        by: held.spec.by.clone(),
        since_ns: Some(held.at_ns),
        until_ns: (held.until_ns != 0).then_some(held.until_ns),
        approvals_needed: if held.spec.is_guarded() { held.missing() } else { 0 },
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
        check_handoffs_known(&machine.ledger, self.ended_below)?;
        let topology = holds.topology.now();
        let now_ns = holds.replicas.log_now_ns();
        let record_of = |hold: AgentHold| topology.id_of(hold.group.unwrap_or(self.group), hold.leaf_index);
        let agents = machine.ledger.held_agents().map(|(key, hold, missing)| HeldAgentV1 {
            id: record_of(hold),
            key,
            hold,
            missing,
            offender: None,
        });
        let offenders = machine.ledger.offenders().filter_map(|(requester, offender)| {
            let hold = offender.hold_at(now_ns)?;
            let offender = Some(OffenderV1 { id: requester.id, is_user: offender.is_user });
            Some(HeldAgentV1 { id: record_of(hold), key: requester.agent, hold, missing: 0, offender })
        });
        let mut held: Vec<HeldAgentV1> = agents
            .chain(offenders)
            .filter(|held| Some(held.id) > self.after && self.tenant.is_none_or(|tenant| held.key.tenant == tenant))
            .collect();
        held.sort_unstable_by_key(|held| held.id);
        held.truncate((self.count as usize).min(HOLDS_PAGE_MAX + 1));
        Ok(HeldAgentsV1 { control_rev: machine.ledger.control_revision(), held })
    }
}

/// Builds the API views of holds on agents. Names and reasons are filled in from the audit records
/// that can be decrypted.
async fn hold_views(holds: &Arc<Holds>, view: &ControlView, held: &[HeldAgentV1]) -> Vec<ActiveHoldView> {
    let records = held.iter().map(|held| record(holds, held.id));
    let records: Vec<Option<StoredRecord>> = join_all(records).await;
    let times: Vec<Option<u64>> = records.iter().map(|found| Some(found.as_ref()?.leaf.now_ns)).collect();
    let found: Vec<StoredRecord> = records.into_iter().flatten().collect();
    let mut opened = open_each(&holds.reader, &found);
    let tenant_name = view.tenant_names();
    let mut views = Vec::with_capacity(held.len());
    for (held, since_ns) in held.iter().zip(times) {
        let body = if since_ns.is_some() { opened.next().await } else { None };
        let action = match &body {
            Some(Opened::Body(BodyV1::Decision { action, .. })) => Some(action),
            _ => None,
        };
        let offender = held.offender.as_ref().zip(view.tenant_of(held.key.tenant).ok());
        let scope = offender.map(|(offender, tenant)| offenders::scope_of(&tenant, offender, action));
        let of_agent = of_agent(held, tenant_name(held.key.tenant), since_ns, body);
        views.push(match scope {
            Some(scope) => ActiveHoldView { scope, automatic: true, ..of_agent },
            None => of_agent,
        });
    }
    views
}

async fn record(holds: &Holds, id: DecisionId) -> Option<StoredRecord> {
    let (bytes, stored) = holds.reader.record(id.log.group, id.leaf_index).await.ok()?.records.into_iter().next()?;
    Some(StoredRecord { leaf: LeafV1::decode(&bytes).ok()?, bytes, stored })
}

fn of_agent(held: &HeldAgentV1, tenant: String, since_ns: Option<u64>, body: Option<Opened>) -> ActiveHoldView {
    let HeldAgentV1 { id, key, hold, missing, .. } = *held;
    let body_state = match &body {
        Some(Opened::Body(_)) => None,
        Some(Opened::Erased) => Some("erased"),
        Some(Opened::Expired) => Some("expired"),
        Some(Opened::Corrupt) => Some("corrupt"),
        Some(Opened::None | Opened::Unavailable(_)) | None => Some("unavailable"),
    };
    let (agent, mut reason, by) = match body.and_then(Opened::body) {
        Some(BodyV1::Hold(spec)) => match spec.scope {
            HoldScope::Agent { agent, .. } => (Some(agent), spec.reason, spec.by),
            _ => (None, spec.reason, spec.by),
        },
        Some(BodyV1::Decision { action, .. }) => (Some(action.agent), String::new(), String::new()),
        Some(BodyV1::Word(_) | BodyV1::Reveal(_) | BodyV1::Charge { .. }) | None => {
            (None, String::new(), String::new())
        }
    };
    if let Some(rule) = hold.rule {
        reason = format!("automatic quarantine: rule {} of control revision {}", rule.place(), rule.revision());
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
        approvals_needed: missing,
        revision: None,
        decision_id: Some(id),
        body_state: body_state.map(str::to_owned),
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
    let lift = || submit_change_as(&holds.control, by, ControlCommandV1::LiftHold(spec.clone()));
    let mut ack = lift().await?;
    for _ in 0..HOLDS_MAX {
        match lift().await {
            Ok(next) if next.unchanged => break,
            Ok(next) => ack = next,
            Err(problem) if problem.code == Code::NotHeld => break,
            // The scope has another hold, which this request is not permitted to lift.
            Err(problem) if problem.code == Code::Forbidden => return Ok((ack, Some(problem.detail))),
            Err(problem) if problem.code == Code::InvalidChange => break,
            Err(problem) => return Err(problem),
        }
    }
    Ok((ack, None))
}

/// Extends a `not-held` error with the names of similar scopes that do have a hold.
pub async fn not_held(holds: Arc<Holds>, scope: &HoldScope, problem: Problem) -> Problem {
    let tenant = scope.tenant().map(str::to_owned);
    let query = HoldQuery { tenant, home: None, cursor: None, limit: Some(HOLDS_PAGE_MAX) };
    let held = list(holds, query).await.map(|found| found.holds).unwrap_or_default();
    let alike = held.iter().filter(|held| std::mem::discriminant(&held.scope) == std::mem::discriminant(scope));
    let near = nearest(name_of(scope), alike.map(|held| name_of(&held.scope).to_owned()));
    Problem { detail: format!("{}{near}", problem.detail), ..problem }
}

fn name_of(scope: &HoldScope) -> &str {
    scope.target().map(|(_, name)| name).or(scope.tenant()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_continues_after_the_last_hold_of_either_kind() {
        assert_eq!(PageStart::parse(None).expect("a beginning").record(), None);
        assert_eq!(PageStart::parse(Some("17")).ok(), Some(PageStart::Revision(17)));
        let behind = PageStart::parse(Some("5.1.40")).expect("a record");
        let is_next = |id: &str| id.parse::<DecisionId>().ok() > behind.record();
        assert_eq!(["2.1.90", "5.1.40", "5.1.41", "9.1.1"].map(is_next), [false, false, true, true]);
        assert!(PageStart::parse(Some("next")).is_err());
    }
}
