//! Determines which of an approval's requirements a person may fulfil. The requirements are those that the
//! audit record of the escalation lists, so a later change of the policy does not affect them.

use itertools::Itertools;

use nethical_audit::leaf::DecisionLeaf;
use nethical_audit_store::body::{PolicyAttributesV1, RequiredApproversV1};
use nethical_ledger::approval::Approval;
use nethical_ledger::command::REQUIREMENTS_MAX;
use nethical_policy::TENANT_PREFIX;
use nethical_protocol::api::MissingApprovers;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{ControlRevision, DecisionId, KeyedId};

use crate::control::state::view::Tenant;
use crate::governance::approvals::messages::MembershipV1;

/// Returns the positions in `required` that the credential may fulfil, as a bit set.
///
/// # Errors
/// Returns `forbidden` if there are none. Such a person may not deny or withdraw either.
pub(super) fn eligible_for(
    required: &[RequiredApproversV1],
    membership: &MembershipV1,
    escalated: &DecisionLeaf,
) -> Result<u8, Problem> {
    if required.is_empty() {
        return Ok(1);
    }

    // Ignore an API key that the tenant created after the escalation. Otherwise a tenant's administrator
    // could create a key in the required group, or a second key for themselves, and approve the request.
    let predates_escalation = membership.created_rev.0 <= escalated.control_rev;
    // A group that the cluster's policy names belongs to the cluster, so a key that the tenant
    // created is never a member, however old it is. The group decides this, and not the recorded
    // rule, because a tenant's rule with the same groups may stand in for the cluster's rule.
    let is_tenant_created = membership.created_rev != ControlRevision(0);
    let mut eligible = 0;
    for (position, rule) in required.iter().enumerate().take(REQUIREMENTS_MAX) {
        let is_member = |group: &String| {
            let is_valid = if rule.cluster_groups.contains(group) { !is_tenant_created } else { predates_escalation };
            is_valid && membership.groups.contains(group)
        };
        // Otherwise, a tenant administrator could create keys and count as several approvers.
        let is_independent =
            if rule.rule.starts_with(TENANT_PREFIX) { predates_escalation } else { !is_tenant_created };
        let counts = if rule.groups.is_empty() { is_independent } else { rule.groups.iter().any(is_member) };
        eligible |= u8::from(counts) << position;
    }
    if eligible != 0 {
        return Ok(eligible);
    }

    let describe = |rule: &RequiredApproversV1| format!("rule `{}` requires {}", rule.rule, missing(rule, rule.count));
    let mut detail = required.iter().map(describe).join(", and ");
    if is_tenant_created {
        detail += "; an API key that the tenant created does not count for the cluster's policy and its groups, or for \
                   approvals that are older than the key";
    }
    Err(forbidden(detail))
}

/// Checks that `approver` did not request the action `id` (separation of duties). A name from single sign-on,
/// such as `corp:ann`, also matches `ann`, and vice versa. `user` is the user in the action's leaf.
///
/// # Errors
/// Returns `forbidden` if the approver is the action's user, whether or not the user is verified. If a rule
/// restricts the approvers, it also does so if the approver has the name of the requesting credential.
pub(super) fn check_not_requester(
    tenant: &Tenant,
    approver: &str,
    id: DecisionId,
    user: KeyedId,
    attributes: &PolicyAttributesV1,
) -> Result<(), Problem> {
    let person = tenant.requester_id(approver);
    // If the action names its user by a pseudonym, only the id in the leaf can match.
    let is_user =
        person == attributes.requested_for || [person, tenant.keys.keyed_id("user", approver)].contains(&user);
    if is_user && !user.is_none() {
        return Err(forbidden(format!("action {id} was requested for {approver}, so another person must approve it")));
    }
    if person == attributes.requested_by && !attributes.approvers.is_empty() {
        return Err(forbidden(format!("action {id} was requested by {approver}, so another person must approve it")));
    }
    Ok(())
}

/// Returns the people whom a pending approval still lacks, or whom it lacked when it expired.
pub(super) fn waiting_for(required: &[RequiredApproversV1], approval: &Approval) -> Vec<MissingApprovers> {
    if !matches!(approval.state, ApprovalState::Pending | ApprovalState::Expired) {
        return Vec::new();
    }
    let counts = required.iter().zip(approval.missing_approvers());
    counts.filter(|(_, count)| *count > 0).map(|(rule, count)| missing(rule, count)).collect()
}

fn missing(rule: &RequiredApproversV1, count: u8) -> MissingApprovers {
    MissingApprovers { rule: rule.rule.clone(), groups: rule.groups.clone(), count }
}
