//! Executes the administrative operations of a plan at their scheduled times. The operations place
//! and lift holds, and change limits, quarantine rules and policies.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::control::{HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineRule, QuarantineSpec, QuarantineWhen};
use nethical_protocol::{always, sometimes};

use super::audit_reads::BodyAvailability;
use super::{CLOCK_ERROR, Workload, agent_name, approvals, require_acknowledged};
use crate::check::hold::request_decided_before;
use crate::engine::rng;
use crate::engine::trace::Field;
use crate::environment::administrator::Execute;
use crate::plan::tenants::{SPREAD_TENANT, tenant_bundle};
use crate::plan::{AdminOp, AdminOpKind};

impl Workload {
    /// Waits until the scheduled time of an administrative operation and executes it.
    pub async fn run_admin_op(self, number: usize, op: AdminOp) {
        let mut rng = rng::fork(self.seed, &format!("order {number}"));
        self.fleet.clock().sleep_until_true_time(Duration::from_millis(op.at_ms)).await;
        let (kind, summary, result) = match op.kind {
            AdminOpKind::Quarantine { agent, for_ms } => {
                let spec = hold_spec(HoldScope::Agent { tenant: SPREAD_TENANT.to_owned(), agent: agent_name(agent) });
                return self.place_and_lift_hold(spec, agent_name(agent), for_ms, &mut rng).await;
            }
            AdminOpKind::HoldTenant { for_ms, expires } => {
                let ttl_s = if expires { for_ms.div_ceil(1_000) } else { 0 };
                let spec = HoldSpec { ttl_s, ..hold_spec(HoldScope::Tenant { tenant: SPREAD_TENANT.to_owned() }) };
                return self.place_and_lift_hold(spec, String::new(), for_ms, &mut rng).await;
            }
            AdminOpKind::TwoPersonQuarantine { agent, for_ms } => {
                let scope = HoldScope::Agent { tenant: SPREAD_TENANT.to_owned(), agent: agent_name(agent) };
                return self
                    .place_and_lift_hold(
                        HoldSpec { approvers: 2, ..hold_spec(scope) },
                        agent_name(agent),
                        for_ms,
                        &mut rng,
                    )
                    .await;
            }
            AdminOpKind::HoldSession { for_ms, approvers } => {
                let scope =
                    HoldScope::Session { tenant: SPREAD_TENANT.to_owned(), session: approvals::SESSION.to_owned() };
                let spec = HoldSpec { approvers, ..hold_spec(scope) };
                return self
                    .place_and_lift_hold(spec, format!("session {}", approvals::SESSION), for_ms, &mut rng)
                    .await;
            }
            AdminOpKind::HoldRegion { for_ms, approvers } => {
                let scope = HoldScope::Region { tenant: String::new(), region: approvals::REGION.to_owned() };
                let spec = HoldSpec { approvers, ..hold_spec(scope) };
                return self.place_and_lift_hold(spec, format!("region {}", approvals::REGION), for_ms, &mut rng).await;
            }
            AdminOpKind::Erase { agent } => return self.erase(agent_name(agent), &mut rng).await,
            AdminOpKind::PromptInjection { agent, for_ms } => {
                return self.run_prompt_injection(agent_name(agent), for_ms, &mut rng).await;
            }
            AdminOpKind::Flood => return Box::pin(self.flood(&mut rng)).await,
            AdminOpKind::Measure => return Box::pin(self.measure(&mut rng)).await,
            AdminOpKind::Read { for_ms } => {
                return self.read_repeatedly(for_ms, BodyAvailability::MayBeUnavailable, &mut rng).await;
            }
            AdminOpKind::ReadAvailable { for_ms } => {
                return self.read_repeatedly(for_ms, BodyAvailability::MustBeAvailable, &mut rng).await;
            }
            AdminOpKind::SetRetention { routine_s, notable_s } => {
                return self.set_retention(routine_s, notable_s, &mut rng).await;
            }
            AdminOpKind::LegalHold { agent, for_ms } => {
                return self.set_and_lift_legal_hold(agent_name(agent), for_ms, &mut rng).await;
            }
            AdminOpKind::IssueAndRevokeKey { for_ms } => return self.issue_and_revoke_key(for_ms, &mut rng).await,
            AdminOpKind::RotateKeys { overlap_s, node } => return self.rotate_keys(overlap_s, node, &mut rng).await,
            op @ (AdminOpKind::Join
            | AdminOpKind::Grow
            | AdminOpKind::Restart { .. }
            | AdminOpKind::Leave { .. }
            | AdminOpKind::Forget { .. }
            | AdminOpKind::LeaveAndCancel { .. }
            | AdminOpKind::Drain { .. }
            | AdminOpKind::Replace { .. }
            | AdminOpKind::Move { .. }) => ("members", format!("{op:?}"), self.change_members(&op, &mut rng).await),
            AdminOpKind::FinalizeUpgrade => ("upgrade", "finalize".to_owned(), self.finalize_upgrade(&mut rng).await),
            AdminOpKind::RotateMasterKey => ("keys", "rotate".to_owned(), self.rotate_master_key(&mut rng).await),
            AdminOpKind::CreateHome(spec) => ("home", spec.name.clone(), self.create_home(&spec, &mut rng).await),
            AdminOpKind::WidenResidency { home, region } => {
                ("home", format!("{home} also in {region}"), self.widen_residency(&home, &region, &mut rng).await)
            }
            AdminOpKind::SetAgentRate { rate, burst } => (
                "limit",
                format!("pace {rate}/s, {burst}"),
                self.put_limit(&mut rng, self.agent_rate_limit(rate, burst)).await,
            ),
            AdminOpKind::SetDailyBudget { cap } => {
                ("limit", format!("purse {cap}"), self.put_limit(&mut rng, self.daily_budget_limit(cap)).await)
            }
            AdminOpKind::SetQuarantineRule { count, within_s, ttl_s } => {
                let put = self.put_quarantine_rules(&mut rng, quarantine_spec(count, within_s, ttl_s));
                ("rules", format!("{count} violations within {within_s} s"), put.await)
            }
            AdminOpKind::Policy { strict } => (
                "policy",
                format!("strict: {strict}"),
                self.put_policy(&mut rng, None, self.policy_bundle(strict)).await,
            ),
            AdminOpKind::TenantPolicy { strict } => {
                let put = self.put_policy(&mut rng, Some(SPREAD_TENANT), tenant_bundle(strict));
                ("policy", format!("strict for {SPREAD_TENANT}: {strict}"), put.await)
            }
        };
        self.history.record_admin_op(result.is_ok());
        let description = result.map_or_else(|problem| format!("{summary}: {problem}"), |()| summary.clone());
        self.fleet.trace_event(None, kind, &[("what", Field::Text(&description))]);
    }

    async fn finalize_upgrade(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        const RETRY_FOR: Duration = Duration::from_secs(12);

        let deadline = self.now() + RETRY_FOR;
        loop {
            let finalize = || FinalizeUpgrade { body: DryRun::default() };
            let result = self.admin_call(rng, move |service| async move { service.execute(finalize()).await }).await;
            let is_complete = result.as_ref().is_ok_and(|status| status.pending.is_empty());
            sometimes!(is_complete, "no snapshot or backup needed the previous cluster version");
            if is_complete || self.now() >= deadline {
                return result.map(drop);
            }
            self.fleet.clock().sleep(Duration::from_secs(1)).await;
        }
    }

    /// Rotates the keys, and creates a tenant whose key only the new master key decrypts.
    async fn rotate_master_key(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let rotate = || RotateMasterKey { body: KeyRotation::default() };
        let result = self.admin_call(rng, move |service| async move { service.execute(rotate()).await }).await;
        for node in self.fleet.nodes() {
            for key in self.fleet.keyring(node).shared.keys.values().filter(|key| !key.home.is_empty()) {
                let is_inside = self.fleet.homes().is_in_residency(&key.home, node, Duration::MAX);
                always!(is_inside, "residency", "node {node} has a backup key of home {}", key.home);
            }
        }

        let home = result?.homes.pop();
        let spec = TenantSpec { home, ..TenantSpec::new("after-rotation") };
        let put = move || PutTenant { tenant: spec.tenant.clone(), body: spec.clone() };
        self.admin_call(rng, move |service| {
            let request = put();
            async move { service.execute(request).await.map(drop) }
        })
        .await
    }

    async fn put_quarantine_rules(&self, rng: &mut ChaCha12Rng, spec: QuarantineSpec) -> Result<(), Problem> {
        self.admin_call(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(PutQuarantineRules { body: spec }).await.and_then(require_acknowledged) }
        })
        .await
    }

    /// Activates a policy bundle for `tenant`, or for the whole cluster if `tenant` is `None`.
    pub(super) async fn put_policy(
        &self,
        rng: &mut ChaCha12Rng,
        tenant: Option<&'static str>,
        text: String,
    ) -> Result<(), Problem> {
        self.admin_call(rng, move |service| {
            let query = ActivateQuery { tenant: tenant.map(str::to_owned), force: true };
            let put = PutPolicy { query, body: text.clone() };
            async move { service.execute(put).await.and_then(|result| require_acknowledged(result.ack)) }
        })
        .await
    }

    /// Places a hold and releases it after `for_ms`, unless it expires automatically.
    ///
    /// `scope` is an agent's name, `session <name>`, `region <name>`, or an empty string for the
    /// whole tenant.
    async fn place_and_lift_hold(self, spec: HoldSpec, scope: String, for_ms: u64, rng: &mut ChaCha12Rng) {
        let started_at = self.now();
        let mut placed = self.place_hold(spec.clone(), rng).await;
        if placed.as_ref().is_err_and(|problem| problem.code == Code::HoldTargetNotFound) {
            sometimes!(true, "a hold that matched no agent was refused");
            if let Some(request) = request_decided_before(&scope, started_at, &self.history.operations()) {
                self.history.record_contradiction(format!(
                    "a hold on {scope:?} was refused for matching no agent, although the earlier request {request} \
                     matches it"
                ));
            }
            placed = self.place_hold(HoldSpec { allow_unmatched: true, ..spec.clone() }, rng).await;
        }
        self.trace_hold("hold", &scope, &placed);
        let expires_at =
            (spec.ttl_s > 0).then(|| (started_at + Duration::from_secs(spec.ttl_s)).saturating_sub(CLOCK_ERROR));
        let hold_index = self.history.record_hold(scope.clone(), placed.is_ok().then(|| self.now()), expires_at);
        if expires_at.is_some() {
            return;
        }
        self.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        self.lift_hold(&spec, &scope, hold_index, rng).await;
    }

    /// Lifts the hold that the history has recorded under `hold_index`.
    pub(super) async fn lift_hold(&self, spec: &HoldSpec, scope: &str, hold_index: usize, rng: &mut ChaCha12Rng) {
        // If the release needs two approvers, Ann asks twice, which must count as one approval.
        // Only Ben's request may then lift the hold.
        let approvers: &[&str] = if spec.needs_lift_approval() { &["ann", "ann", "ben"] } else { &[""] };
        for (index, approver) in approvers.iter().enumerate() {
            if index + 1 == approvers.len() {
                self.history.record_lift_invoked(hold_index, self.now());
            }
            let lift = HoldSpec { approver: (*approver).to_owned(), ..spec.clone() };
            let lifted = self.admin_call(rng, move |service| {
                let spec = lift.clone();
                async move { service.execute(LiftHold { body: spec }).await }
            });
            let lifted = lifted.await;
            self.trace_hold("release", scope, &lifted);
            // The hold may already have been lifted by another approver, or by an earlier attempt
            // whose response was lost.
            let is_already_lifted = lifted.as_ref().is_err_and(|problem| problem.code == Code::NotHeld);
            self.history.record_admin_op(lifted.is_ok() || is_already_lifted);
            if index + 1 < approvers.len() {
                self.fleet.clock().sleep(Duration::from_millis(1_500)).await;
            }
        }
    }

    async fn place_hold(&self, spec: HoldSpec, rng: &mut ChaCha12Rng) -> Result<HoldView, Problem> {
        let placed = self.admin_call(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(PlaceHold { body: spec }).await.and_then(require_hold_acknowledged) }
        });
        placed.await
    }

    pub(super) fn trace_hold(&self, kind: &'static str, scope: &str, response: &Result<HoldView, Problem>) {
        let description = match response {
            Ok(view) => view.decision_id.map_or_else(String::new, |id| id.to_string()),
            Err(problem) => problem.to_string(),
        };
        let description = format!("{} {description}", if scope.is_empty() { "everybody" } else { scope });
        self.fleet.trace_event(None, kind, &[("what", Field::Text(&description))]);
    }
}

pub(super) fn hold_spec(scope: HoldScope) -> HoldSpec {
    HoldSpec { reason: "the drill of this run".to_owned(), ..HoldSpec::new(scope) }
}

/// Returns a cluster-wide quarantine rule that triggers after `count` policy blocks within
/// `within_s` seconds. If `count` is 0, the result has no rules, which disables automatic
/// quarantine.
fn quarantine_spec(count: u8, within_s: u64, ttl_s: u64) -> QuarantineSpec {
    let when = QuarantineWhen::Violations { count, severity: 500, within_s };
    let rule = QuarantineRule { when, effect: HoldEffect::Block, ttl_s };
    QuarantineSpec { tenant: String::new(), rules: if count == 0 { Vec::new() } else { vec![rule] } }
}

/// Like [`require_acknowledged`], for the response to placing a hold.
pub(super) fn require_hold_acknowledged(view: HoldView) -> Result<HoldView, Problem> {
    require_acknowledged(view.ack.clone()).map(|()| view)
}
