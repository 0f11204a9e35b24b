//! Finds the unused approvals that revoked credentials have given, and withdraws them on request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use itertools::Itertools;

use nethical_ledger::command::{ApprovalChangeV1, credential_hash};
use nethical_protocol::api::{AuthoredItem, RemovalState};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{ControlRevision, DecisionId, KeyedId, NodeId};

use crate::decide::replica::PartitionReplica;
use crate::governance::approvals::Approvals;
use crate::governance::approvals::messages::{
    AuthoredApprovalV1, AuthoredApprovalsRequestV1, AuthoredApprovalsResponseV1, RequestedChangeV1,
    ResolveApprovalRequestV1,
};
use crate::replicas::leaders::{confirmed_local_leader, read_leaders};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Maximum number of approvals that one request lists or withdraws in each partition.
const APPROVALS_MAX: usize = 128;

/// Returns the items that describe the unused approvals of `credentials`, which are credential ids and issuer
/// prefixes. If `should_withdraw` is set, the approvals are withdrawn first. Approvals that are not listed, and
/// partitions that do not respond, become an item too.
///
/// # Errors
/// Fails if this node does not know the caller's tenant.
pub async fn find_items(
    approvals: &Approvals,
    caller: &Caller,
    credentials: &BTreeSet<String>,
    should_withdraw: bool,
) -> Result<Vec<AuthoredItem>, Problem> {
    let tenant = approvals.control_cache.tenant_filter(caller.tenant.as_deref())?;
    let credentials: BTreeMap<KeyedId, &String> = credentials.iter().map(|id| (credential_hash(id), id)).collect();
    let request = |group| {
        let authors = credentials.keys().copied().collect();
        let revoker = should_withdraw.then(|| caller.name.clone());
        (group, AuthoredApprovalsRequestV1 { group, tenant, authors, revoker })
    };
    let requests = approvals.topology.partitions().map(request).collect();
    let (responses, unresponsive) = read_leaders(&approvals.replicas, requests, REQUEST_TIMEOUT).await;

    let mut items = Vec::new();
    let mut omitted_count = 0;
    for (listed, omitted) in responses.into_values() {
        omitted_count += omitted;
        for AuthoredApprovalV1 { author, id, is_withdrawn } in listed {
            let Some(by) = credentials.get(&author) else { continue };
            let state = if is_withdrawn { RemovalState::Removed } else { RemovalState::Removable };
            items.push(item(format!("approval {id}"), "unused".to_owned(), by, state, ""));
        }
    }
    if omitted_count > 0 {
        let advice = "repeat the command with --remove-changes until none remain";
        items.push(item(
            "further approvals".to_owned(),
            format!("count: {omitted_count}"),
            "",
            RemovalState::Removable,
            advice,
        ));
    }
    if !unresponsive.is_empty() {
        let detail = format!("unknown, because these partitions did not respond: {}", unresponsive.iter().join(", "));
        let advice = "repeat the command once `nethical status` shows that they have a leader";
        items.push(item("unused approvals".to_owned(), detail, "", RemovalState::Manual, advice));
    }
    Ok(items)
}

fn item(item: String, detail: String, by: &str, state: RemovalState, advice: &str) -> AuthoredItem {
    let revision = ControlRevision(0);
    AuthoredItem { item, detail, by: by.to_owned(), revision, grants_access: true, state, advice: advice.to_owned() }
}

impl AuthoredApprovalsRequestV1 {
    /// Lists the authors' unused approvals, and withdraws them if that is requested.
    pub(crate) async fn handle(self, approvals: Arc<Approvals>, _: NodeId) -> AuthoredApprovalsResponseV1 {
        let (replica, leader_state) = confirmed_local_leader(&approvals.replicas, self.group, REQUEST_TIMEOUT).await?;
        let mut selected = self.select(&approvals, &replica);
        let omitted = selected.len().saturating_sub(APPROVALS_MAX);
        selected.truncate(APPROVALS_MAX);

        let mut withdrawals = Vec::new();
        if let Some(revoker) = &self.revoker {
            for (author, id) in &selected {
                withdrawals.push(ResolveApprovalRequestV1 {
                    approval: *id,
                    change: RequestedChangeV1::Authorized(ApprovalChangeV1::WithdrawCredential(*author)),
                    name: revoker.clone(),
                    reason: "the approver's credential was revoked".to_owned(),
                });
            }
        }
        let results =
            join_all(withdrawals.iter().map(|request| Box::pin(request.execute(&approvals, &replica, &leader_state))))
                .await;

        let mut listed = Vec::new();
        for (position, (author, id)) in selected.into_iter().enumerate() {
            // `results` is empty if the request only lists.
            let is_withdrawn = results.get(position).is_some_and(Result::is_ok);
            listed.push(AuthoredApprovalV1 { author, id, is_withdrawn });
        }
        Ok((listed, omitted as u64))
    }

    /// Returns each open approval once for each of the request's authors who has approved it.
    fn select(&self, approvals: &Approvals, replica: &PartitionReplica) -> Vec<(KeyedId, DecisionId)> {
        let authors: BTreeSet<KeyedId> = self.authors.iter().copied().collect();
        let topology = approvals.topology.latest();
        let mut selected = BTreeSet::new();
        for (key, approval) in replica.machine.lock().ledger.approvals() {
            if !approval.state.is_open() || self.tenant.is_some_and(|tenant| approval.agent.tenant != tenant) {
                continue;
            }
            for answer in &approval.answers {
                let author = answer.approver.author;
                if let Some(author) = [author.issuer, author.credential].into_iter().find(|id| authors.contains(id)) {
                    selected.insert((author, topology.decision_id(self.group, key.leaf_index)));
                }
            }
        }
        selected.into_iter().collect()
    }
}
