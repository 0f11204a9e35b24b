//! Places and lifts holds on single agents. This code runs on the leader of the agent's partition.

use std::sync::Arc;
use std::time::Duration;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit_store::body::BodyV1;
use nethical_ledger::agent::release_hold::ReleaseApprovals;
use nethical_ledger::command::{HeaderV1, HoldCommandV1, RequestKey};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::control::HoldScope;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, LogId, NodeId};

use crate::decide::actor::command::actor_keys;
use crate::decide::actor::encryption::BodyEncryptor;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::governance::holds::Holds;
use crate::governance::holds::messages::{HoldAgentRequestV1, HoldAgentResponseV1};
use crate::replicas::leaders::{confirmed_local_leader, group_of_agent, local_leader, wrong_partition_error};
use crate::runtime::rpc::LeaderError;

/// Timeout for proposing an administrative command.
pub const TIMEOUT: Duration = Duration::from_secs(5);

impl HoldAgentRequestV1 {
    /// Places or lifts a hold on an agent if this node leads the agent's partition.
    pub(crate) async fn handle(self, holds: Arc<Holds>, _: NodeId) -> HoldAgentResponseV1 {
        match self.place_or_lift(holds).await {
            // The partition does not know the tenant, or does not own the agent's hash slot.
            // Respond with `NotLeader` so that the sender retries.
            Err(LeaderError::Problem(problem)) if problem.code == Code::NotReady => Err(LeaderError::NotLeader(None)),
            response => response,
        }
    }

    /// Builds the hold command with its encrypted audit body, checks it, and commits it.
    async fn place_or_lift(self, holds: Arc<Holds>) -> HoldAgentResponseV1 {
        let HoldScope::Agent { tenant: tenant_name, agent } = self.spec.scope.clone() else {
            return Err(Problem::new(
                Code::InvalidChange,
                "a partition accepts only holds on a single agent, but this hold has a wider scope",
            )
            .into());
        };
        let group = group_of_agent(&holds.replicas, &tenant_name, &agent)?;
        // Before lifting a hold, confirm leadership with a quorum. The error `not-held` is returned
        // without writing to the log, so a deposed leader could otherwise return it based on
        // outdated state.
        let leader = if self.is_lift {
            confirmed_local_leader(&holds.replicas, group, TIMEOUT).await
        } else {
            local_leader(&holds.replicas, group)
        };
        let (replica, leader_state) = leader?;
        let view = holds.control_cache.view();
        let tenant = view.tenant(&tenant_name).ok_or(LeaderError::NotLeader(None))?;
        // The command carries the control revision of `view`, but `group` may have been computed
        // from an older revision. Check that the partition still owns the agent.
        if !holds.replicas.owns_agent(&leader_state, &tenant.spec, &agent) {
            return Err(LeaderError::NotLeader(None));
        }

        let plaintext = BodyV1::Hold(self.spec.clone()).to_bytes();
        let actor = actor_keys(tenant, &agent);
        let encrypted = BodyEncryptor::default().encrypt(&leader_state, &actor, None, &plaintext)?;
        let request = RequestKey {
            id: tenant.keys.keyed_id("request", &self.request_id),
            content: tenant.keys.content_mac(&[agent.as_bytes(), &[u8::from(self.is_lift)]]),
            issued_at_ms: self.issued_at_ms,
            client_chosen: true,
        };
        let command = HoldCommandV1 {
            request: leader_state.convert_to_log_time(request),
            actor,
            effect: self.spec.effect,
            ttl_ns: self.spec.ttl_s.saturating_mul(1_000_000_000),
            body_commitment: encrypted.commitment,
            encryption: Some(encrypted.encryption.agent),
            approvers: self.spec.approvers,
            approver_names: self
                .spec
                .approver_names
                .iter()
                .map(|name| tenant.keys.keyed_id("approver", name))
                .collect(),
            approver: tenant.keys.keyed_id("approver", &self.spec.approver),
            authority: self.spec.authority,
            control_rev: view.revision(),
        };

        check_preconditions(&leader_state, &command, &self, holds.replicas.log_now_ns())?;
        let header = if self.is_lift { HeaderV1::LiftHold(command) } else { HeaderV1::PlaceHold(command) };
        propose_hold_command(&holds, &replica, &leader_state, header, encrypted.bytes).await
    }
}

/// Rejects requests that would not have the intended effect when applied:
///
/// - placing a hold that could never be lifted, or whose list of approvers would be ignored;
/// - lifting a hold from an agent that has none;
/// - lifting a hold on behalf of a person whose approval does not count for that hold.
fn check_preconditions(
    leader_state: &LeaderState,
    command: &HoldCommandV1,
    request: &HoldAgentRequestV1,
    now_ns: u64,
) -> Result<(), Problem> {
    request.spec.check_approvers()?;
    let machine = leader_state.machine().lock();
    if !machine.ledger.owns(command.actor.slot) {
        return Err(wrong_partition_error());
    }
    // Skip the checks for a retry. The first response may have been lost, so the retry must return
    // the audit record of the original request.
    if machine.ledger.is_duplicate_request(command) {
        return Ok(());
    }
    let agent = machine.ledger.agent_summary(&command.actor);
    let release = machine.ledger.release_conditions(&command.actor);
    if !request.is_lift {
        // An expired hold remains in the ledger until the next entry is applied.
        let has_expired = agent.hold.is_some_and(|hold| hold.until_ns != 0 && hold.until_ns <= now_ns);
        return release.filter(|_| !has_expired).map_or(Ok(()), |old| check_compatible_approvers(old, command));
    }
    if agent.hold.is_none() && agent.status != AgentStatus::Terminated {
        return Err(Problem::new(Code::NotHeld, format!("there is no active hold on {}", request.spec.scope)));
    }
    release.map_or(Ok(()), |release| check_approver(release, command, &request.spec.approver))
}

/// Fails if a new hold has approval requirements that the agent's existing hold cannot adopt.
fn check_compatible_approvers(old: &ReleaseApprovals, command: &HoldCommandV1) -> Result<(), Problem> {
    if ReleaseApprovals::new(command).is_none_or(|new| old.can_adopt(&new)) {
        return Ok(());
    }
    let detail = "the agent already has a hold with different approval requirements, which cannot be changed; place \
        this hold without approvers";
    Err(Problem::new(Code::InvalidChange, detail))
}

/// Fails, with the most specific reason, if the approval of `approver` would not count towards
/// lifting the hold.
fn check_approver(release: &ReleaseApprovals, command: &HoldCommandV1, approver: &str) -> Result<(), Problem> {
    if release.accepts_approver(command.approver, command.authority) {
        return Ok(());
    }
    if release.names.contains(&command.approver) {
        return Err(forbidden(format!(
            "this API key cannot act as approver {approver:?} of this hold, because the tenant created the key and \
             could have given it any name; use an OIDC token, or a key that a cluster administrator created"
        )));
    }
    if release.names.is_empty() && release.is_cluster_wide && !command.authority.is_cluster_wide {
        return Err(forbidden(
            "a hold placed with a cluster-wide credential can only be lifted with a cluster-wide credential",
        ));
    }
    let detail = if approver.is_empty() {
        format!("`approver` is required: lifting this hold needs {} different approvers", release.needed)
    } else {
        format!("{approver:?} is not among the hold's approvers")
    };
    Err(Problem::new(Code::InvalidChange, detail))
}

/// Commits a hold command. Returns the id of its audit record, and the number of approvals that are
/// still needed to lift the hold. A retry gets both from the record of its first attempt.
async fn propose_hold_command(
    holds: &Holds,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    header: HeaderV1,
    encrypted: Vec<u8>,
) -> HoldAgentResponseV1 {
    let (entry, index) = replica.propose(leader_state, header, encrypted, TIMEOUT).await?;
    let log = replica.machine.lock().log();
    holds.replicas.backup.request_immediate_backup(log.group);
    match &entry.results[index].outcome {
        OutcomeV1::HoldChanged { missing_approvers, .. } => {
            let leaf_index = entry.results[index].record.as_ref().map_or(0, |record| record.leaf.leaf_index);
            Ok((DecisionId { log, leaf_index }, *missing_approvers))
        }
        OutcomeV1::Duplicate { leaf_index, group } => {
            let log = LogId { group: group.unwrap_or(log.group), ..log };
            let (leaf, _) = holds.reader.leaf(log.group, *leaf_index).await?;
            Ok((DecisionId { log, leaf_index: *leaf_index }, approvals_needed_in(&leaf)))
        }
        other => Err(outcome_error(other)),
    }
}

/// Converts the outcome of a hold command that was not executed into an error.
fn outcome_error(outcome: &OutcomeV1) -> LeaderError {
    match outcome {
        OutcomeV1::Stale(_) | OutcomeV1::UnknownTenant | OutcomeV1::SlotElsewhere => LeaderError::NotLeader(None),
        // The ledger places a hold regardless of the request's age, so this request lifts one.
        OutcomeV1::TooOld { .. } => {
            let detail = "the request to lift the hold is too old to be checked for duplicates; if the hold is still \
                active, lift it again";
            Problem::new(Code::RequestTooOld, detail).into()
        }
        // This includes `Conflict`, because the request id is random and not chosen by the caller.
        other => {
            let detail = format!("unexpected outcome of placing or lifting the hold: {other:?}");
            Problem::new(Code::Internal, detail).into()
        }
    }
}

/// Returns the number of additional approvers needed to lift the hold. The number is read from the
/// audit leaf of a request to place or lift the hold.
fn approvals_needed_in(leaf: &LeafV1) -> u8 {
    match &leaf.event {
        LeafEvent::HoldPlaced(hold) | LeafEvent::HoldLifted(hold) => hold.missing_approvers,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_hold_command_is_not_reported_as_a_request_conflict() {
        let code = |outcome: OutcomeV1| match outcome_error(&outcome) {
            LeaderError::Problem(problem) => Some(problem.code),
            LeaderError::NotLeader(_) => None,
        };
        assert_eq!(code(OutcomeV1::NoEffect), Some(Code::Internal));
        assert_eq!(code(OutcomeV1::TooOld { low_water_ms: 1 }), Some(Code::RequestTooOld));
        assert_eq!(code(OutcomeV1::SlotElsewhere), None);
    }
}
