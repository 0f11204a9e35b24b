//! The partition leader's side of approved targets: it reads them from the ledger, and proposes the
//! commands that approve or revoke them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit_store::body::{ApprovalBodyV1, BodyV1};
use nethical_env::block_in_place;
use nethical_ledger::approval::ApprovalKey;
use nethical_ledger::command::{ChangeTargetsV1, HeaderV1, TargetChangeV1, TargetsV1};
use nethical_ledger::outcome::OutcomeV1;
use nethical_ledger::targets::{TargetEntry, Targets};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId, NodeId};
use nethical_protocol::limits::TARGETS_PAGE_MAX;

use crate::audit::reader::entry::read_stored;
use crate::audit::reader::subject_keys::is_erased;
use crate::decide::actor::encryption::BodyEncryptor;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::governance::approvals::leader::REASON_ERASED;
use crate::governance::approvals::messages::{
    AuthoredTargetsRequestV1, AuthoredTargetsResponseV1, AuthoredTargetsV1, ChangeTargetsRequestV1,
    ChangeTargetsResponseV1, TargetFilterV1, TargetsRequestV1, TargetsResponseV1,
};
use crate::governance::approvals::{Approvals, review};
use crate::replicas::leaders::{check_handoffs_known, confirmed_local_leader, local_leader, wrong_partition_error};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Number of a credential's targets that are revoked concurrently.
const CONCURRENT_REVOCATIONS_MAX: usize = 64;
/// How long one request keeps revoking a credential's targets. The response counts the rest.
const REVOCATIONS_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns a copy-on-write copy of a partition's targets, which can be scanned without the ledger's
/// lock, and the current log time in nanoseconds.
fn snapshot_targets(
    approvals: &Approvals,
    replica: &PartitionReplica,
    handoffs_finished_below: u64,
) -> Result<(Targets, u64), Problem> {
    let now_ns = approvals.replicas.log_now_ns();
    let machine = replica.machine.lock();
    check_handoffs_known(&machine.ledger, handoffs_finished_below)?;
    Ok((machine.ledger.targets().clone(), now_ns.max(machine.ledger.now_ns())))
}

impl TargetFilterV1 {
    fn matches(&self, entry: &TargetEntry) -> bool {
        self.tenant.is_none_or(|tenant| entry.agent.tenant == tenant)
            && self.agent.is_none_or(|agent| entry.agent.agent == agent)
            && self.user.is_none_or(|user| entry.named_user == user)
            && self.author.is_none_or(|requested| entry.authors().any(|author| author == requested))
    }
}

impl TargetsRequestV1 {
    /// Lists the partition's targets, after a quorum has confirmed that this node is the leader.
    pub(crate) async fn handle(self, approvals: Arc<Approvals>, _: NodeId) -> TargetsResponseV1 {
        let (replica, _) = confirmed_local_leader(&approvals.replicas, self.group, REQUEST_TIMEOUT).await?;
        let (targets, now_ns) = snapshot_targets(&approvals, &replica, self.handoffs_finished_below)?;
        let filter = &self.filter;
        if let Some(digest) = filter.digest {
            let entry = targets.get(digest, now_ns).filter(|entry| filter.matches(entry));
            return Ok(Vec::from_iter(entry.map(|entry| (digest, *entry))));
        }

        let table = if filter.is_proposed { &targets.proposed } else { &targets.approved };
        let count = (self.count as usize).min(TARGETS_PAGE_MAX + 1);
        let matching = table.iter_after(filter.after, now_ns).filter(|(_, entry)| filter.matches(entry));
        let page: Vec<(KeyedId, TargetEntry)> = block_in_place(|| matching.take(count).collect());
        Ok(page)
    }
}

/// Builds the request with which the person `revoker` revokes a target in the partition `group`.
pub(super) fn revocation_request(
    approvals: &Approvals,
    group: GroupId,
    digest: KeyedId,
    entry: &TargetEntry,
    revoker: &str,
) -> Result<ChangeTargetsRequestV1, Problem> {
    let tenant = approvals.control_cache.view().record_tenant(entry.agent.tenant)?;
    let command = ChangeTargetsV1 {
        actor: entry.agent,
        named_user: entry.named_user,
        targets: TargetsV1 { ids: vec![digest], people: entry.people },
        decision: entry.decision,
        change: TargetChangeV1::Revoke,
        approver: tenant.keys.keyed_id("approver", revoker),
        body_commitment: [0; 32],
        encryption: None,
    };
    Ok(ChangeTargetsRequestV1 { group, command, approver: revoker.to_owned(), reason: String::new() })
}

impl ChangeTargetsRequestV1 {
    /// Approves or revokes the targets if this node leads the partition.
    pub(crate) async fn handle(self, approvals: Arc<Approvals>, _: NodeId) -> ChangeTargetsResponseV1 {
        let (replica, leader_state) = local_leader(&approvals.replicas, self.group)?;
        Ok(Box::pin(self.execute(&approvals, &replica, &leader_state)).await?)
    }

    /// Commits the change. Returns the log time at which the approved targets expire, in
    /// nanoseconds, or 0 for a revocation.
    async fn execute(
        self,
        approvals: &Arc<Approvals>,
        replica: &PartitionReplica,
        leader_state: &LeaderState,
    ) -> Result<u64, Problem> {
        let Self { group, command, approver, mut reason } = self;
        let approves = command.change != TargetChangeV1::Revoke;
        let decision = approvals.topology.latest().decision_id(command.decision.group, command.decision.leaf_index);
        let is_in_this_log = decision.log.group == group;

        // An unused approval would allow one more action with a revoked target. It is closed first,
        // because a repeated request would no longer find the target.
        let key = ApprovalKey { slot: command.actor.slot, leaf_index: decision.leaf_index };
        let approval = replica.machine.lock().ledger.approval(&key);
        if !approves && is_in_this_log && approval.is_some_and(|approval| approval.state.is_open()) {
            Box::pin(review::close_if_open(approvals, decision, "a target of the action was revoked")).await?;
        }
        // After an erasure, the body is encrypted with a new key. Its reason could then make the erased
        // name readable again.
        if !reason.is_empty() && is_in_this_log {
            let record = read_stored(&approvals.reader, decision).await?;
            if is_erased(replica, &record.leaf, &record.stored_body) {
                REASON_ERASED.clone_into(&mut reason);
            }
        }

        let plaintext = BodyV1::Approval(ApprovalBodyV1 { approves, approver, reason, ttl_s: None }).to_bytes();
        // The first of `people` is the action's data subject, whose erasure must also cover this body.
        let person = Some(command.targets.people[0]).filter(|person| !person.is_none());
        let encrypted = BodyEncryptor::default().encrypt(leader_state, &command.actor, person, &plaintext)?;
        let command = ChangeTargetsV1 {
            body_commitment: encrypted.commitment,
            encryption: Some(encrypted.encryption),
            ..command
        };

        let header = HeaderV1::ChangeTargets(Box::new(command));
        let (entry, index) = replica.propose(leader_state, header, encrypted.bytes, REQUEST_TIMEOUT).await?;
        match &entry.results[index].outcome {
            OutcomeV1::TargetsChanged { until_ns } => Ok(*until_ns),
            OutcomeV1::NoEffect if !approves => Ok(0),
            OutcomeV1::Conflict { .. } => {
                let detail =
                    format!("approval {decision} was denied or has been withdrawn, so its targets were not approved");
                Err(Problem::new(Code::ApprovalConflict, detail))
            }
            OutcomeV1::SlotElsewhere => Err(wrong_partition_error()),
            OutcomeV1::Stale(_) => Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again")),
            OutcomeV1::UnknownTenant => Err(Problem::new(Code::NotFound, "the tenant of these targets was deleted")),
            other => Err(Problem::new(Code::Internal, format!("unexpected outcome of changing targets: {other:?}"))),
        }
    }
}

impl AuthoredTargetsRequestV1 {
    /// Counts the authors' targets, and revokes as many as it can in time if that is requested.
    pub(crate) async fn handle(self, approvals: Arc<Approvals>, _: NodeId) -> AuthoredTargetsResponseV1 {
        let (replica, leader_state) = confirmed_local_leader(&approvals.replicas, self.group, REQUEST_TIMEOUT).await?;
        let (targets, now_ns) = snapshot_targets(&approvals, &replica, self.handoffs_finished_below)?;
        let selected = block_in_place(|| self.select(&targets, now_ns));

        let clock = &approvals.control_cache.env.clock;
        let deadline = clock.now() + REVOCATIONS_TIME_MAX;
        let mut counts: BTreeMap<KeyedId, AuthoredTargetsV1> = BTreeMap::new();
        for batch in selected.chunks(CONCURRENT_REVOCATIONS_MAX) {
            let mut revocations = Vec::new();
            if let Some(revoker) = &self.revoker
                && clock.now() < deadline
            {
                for (_, digest, entry) in batch {
                    let request = revocation_request(&approvals, self.group, *digest, entry, revoker)?;
                    revocations.push(request.execute(&approvals, &replica, &leader_state));
                }
            }
            let results = join_all(revocations).await;
            for (position, (author, ..)) in batch.iter().enumerate() {
                // `results` is empty if the request only counts, or if the time is up.
                let is_revoked = results.get(position).is_some_and(Result::is_ok);
                let count = counts.entry(*author).or_default();
                count.revoked += u64::from(is_revoked);
                count.remaining += u64::from(!is_revoked);
            }
        }
        Ok(counts.into_iter().collect())
    }

    /// Returns the author, digest and entry of each target that the request selects.
    fn select(&self, targets: &Targets, now_ns: u64) -> Vec<(KeyedId, KeyedId, TargetEntry)> {
        let authors: BTreeSet<KeyedId> = self.authors.iter().copied().collect();
        let mut selected = Vec::new();
        for (digest, entry) in targets.approved.iter_after(KeyedId::NONE, now_ns) {
            if self.tenant.is_none_or(|tenant| entry.agent.tenant == tenant)
                && let Some(author) = entry.authors().find(|author| authors.contains(author))
            {
                selected.push((author, digest, entry));
            }
        }
        selected
    }
}
