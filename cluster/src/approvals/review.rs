//! Lists approvals for people: asks every partition's leader and adds the text from encrypted
//! bodies.
//!
//! Only reads. If a partition does not answer, the list names it, so that an incomplete list is
//! recognisable.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit_store::body::BodyV1;
use nethical_governance::outcome::ApprovalState;
use nethical_protocol::api::{ApprovalList, ApprovalQuery, ApprovalView, ApprovalWord};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, LogId};
use nethical_protocol::limits::APPROVALS_PAGE_MAX;

use crate::approvals::messages::{ApprovalV1, ApprovalsRequestV1, ReviewRequestV1};
use crate::approvals::{Approvals, leader};
use crate::audit::reader::entry::recorded;
use crate::replicas::leaders::ask_leader;

/// Time limit for a partition's leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Default page size.
const PAGE_DEFAULT: usize = 50;

/// Answer of one partition.
struct PartitionApprovals {
    log: LogId,
    policy: u64,
    approvals: Vec<ApprovalV1>,
}

/// One page of approvals, sorted by id.
pub async fn list(approvals: Arc<Approvals>, query: ApprovalQuery) -> Result<ApprovalList, Problem> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, APPROVALS_PAGE_MAX);
    let (tenant, state) = (approvals.rules.tenant_filter(query.tenant.as_deref())?, state_of(&query)?);
    let after: Option<DecisionId> = match &query.cursor {
        None => None,
        Some(cursor) => {
            Some(cursor.parse().map_err(|error| Problem::new(Code::MalformedRequest, format!("cursor: {error}")))?)
        }
    };
    let groups = approvals.topology.partitions();
    let groups: Vec<GroupId> = groups.filter(|group| after.is_none_or(|id| *group >= id.log.group)).collect();
    let asked = groups.iter().map(|group| {
        let after = after.filter(|id| id.log.group == *group).map_or(0, |id| id.leaf_index);
        let count = limit as u64 + 1;
        ask(&approvals, ApprovalsRequestV1 { group: group.0, after, only: None, tenant, state, count })
    });
    let (mut awaiting, mut found) = (Vec::new(), Vec::new());
    for (group, answer) in groups.iter().zip(join_all(asked).await) {
        match answer {
            Ok(said) => found.extend(said.approvals.into_iter().map(|approval| (said.log, said.policy, approval))),
            Err(_) => awaiting.push(group.0),
        }
    }
    let more = found.len() > limit;
    found.truncate(limit);
    let mut page = Vec::with_capacity(found.len());
    for (log, policy, approval) in &found {
        page.push(shown(&approvals, *log, *policy, approval).await);
    }
    let cursor = page.last().filter(|_| more).map(|last| last.id.to_string());
    Ok(ApprovalList { approvals: page, awaiting, cursor })
}

/// One approval.
pub async fn one(approvals: Arc<Approvals>, id: DecisionId) -> Result<ApprovalView, Problem> {
    check_group(&approvals, id)?;
    let (group, only, after) = (id.log.group.0, Some(id.leaf_index), 0);
    let said = ask(&approvals, ApprovalsRequestV1 { group, after, only, tenant: None, state: None, count: 1 }).await?;
    let approval = said.approvals.first().filter(|_| said.log == id.log).ok_or_else(|| leader::no_approval(id))?;
    Ok(shown(&approvals, said.log, said.policy, approval).await)
}

/// Records a person's decision on an approval. A repeat returns the first record.
pub async fn decide(approvals: Arc<Approvals>, word: ApprovalWord) -> Result<ApprovalView, Problem> {
    let ApprovalWord { id, approves, approver, reason, reach } = word;
    reach.check()?;
    check_group(&approvals, id)?;
    let ask = ReviewRequestV1 { approval: id, approves, approver, reason, reach };
    let (approval, replayed) = ask_leader(&approvals.replicas, id.log.group, &ask, TIMEOUT).await?;
    let policy = approval.policy_rev;
    Ok(ApprovalView { replayed, ..shown(&approvals, id.log, policy, &approval).await })
}

fn check_group(approvals: &Approvals, id: DecisionId) -> Result<(), Problem> {
    match approvals.topology.has_partition(id.log.group) {
        true => Ok(()),
        false => Err(leader::no_approval(id)),
    }
}

fn state_of(query: &ApprovalQuery) -> Result<Option<ApprovalState>, Problem> {
    let Some(word) = &query.state else { return Ok(None) };
    let known = ApprovalState::ALL.into_iter().find(|state| state.as_str() == word);
    let refuse = || Problem::new(Code::MalformedRequest, "state must be pending, approved, denied, expired or used");
    known.map(Some).ok_or_else(refuse)
}

async fn ask(approvals: &Arc<Approvals>, ask: ApprovalsRequestV1) -> Result<PartitionApprovals, Problem> {
    let group = GroupId(ask.group);
    let (era, policy, found) = ask_leader(&approvals.replicas, group, &ask, TIMEOUT).await?;
    Ok(PartitionApprovals { log: LogId { group, era }, policy, approvals: found })
}

/// Adds the text of the encrypted bodies to an approval, as far as this node can decrypt them.
async fn shown(approvals: &Arc<Approvals>, log: LogId, policy: u64, approval: &ApprovalV1) -> ApprovalView {
    let id = DecisionId { log, leaf_index: approval.leaf_index };
    let at = |leaf_index: u64| (leaf_index > 0).then_some(DecisionId { log, leaf_index });
    let mut view = ApprovalView {
        id,
        state: approval.state.as_str().to_owned(),
        void: approval.state.is_open() && approval.policy_rev != policy,
        tenant: None,
        agent: None,
        action: None,
        reasons: Vec::new(),
        opened_at_ns: approval.at_ns,
        expires_at_ns: approval.until_ns,
        decided_in: at(approval.word_leaf),
        ended_in: at(approval.end_leaf),
        approver: None,
        reason: None,
        reach: None,
        uses_left: (approval.state == ApprovalState::Approved).then_some(approval.uses_left),
        replayed: false,
    };
    if let Ok((decision, body)) = recorded(&approvals.reader, id).await {
        view.reasons = decision.map(|decision| decision.reasons).unwrap_or_default();
        if let Some(body @ BodyV1::Decision { action, .. }) = &body {
            (view.tenant, view.agent) = (Some(action.tenant.clone()), Some(action.agent.clone()));
            view.action = Some(body.to_json());
        }
    }
    if let Some(word) = view.decided_in
        && let Ok((_, Some(BodyV1::Word(words)))) = recorded(&approvals.reader, word).await
    {
        (view.approver, view.reason, view.reach) = (Some(words.approver), Some(words.reason), words.reach);
    }
    view
}
