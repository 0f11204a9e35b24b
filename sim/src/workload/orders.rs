//! Executes the administrative operations of a plan at their scheduled times. The operations place
//! and lift holds (kill switches), and change limits, quarantine rules and policies.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::control::{HoldScope, HoldSpec, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineRule, QuarantineSpec, QuarantineWhen};
use nethical_protocol::{always, sometimes};

use super::reading::Bodies;
use super::{CLOCK_ERROR, Workload, agent_name, approvals, in_force};
use crate::administrator::Execute;
use crate::check::hold::seen_before;
use crate::engine::rng;
use crate::plan::tenants::{SPREAD, tenant_bundle};
use crate::plan::{AdminOp, AdminOpKind};
use crate::trace::Field;

impl Workload {
    /// Waits until the scheduled time of an administrative operation and executes it.
    pub async fn order(self, number: usize, order: AdminOp) {
        let mut rng = rng::fork(self.seed, &format!("order {number}"));
        self.fleet.clock().reach(Duration::from_millis(order.at_ms)).await;
        let (kind, what, done) = match order.order {
            AdminOpKind::Quarantine { agent, for_ms } => {
                let spec = hold(HoldScope::Agent { tenant: SPREAD.to_owned(), agent: agent_name(agent) });
                return self.hold(spec, agent_name(agent), for_ms, &mut rng).await;
            }
            AdminOpKind::Stop { for_ms, lapses } => {
                let ttl_s = if lapses { for_ms.div_ceil(1_000) } else { 0 };
                let spec = HoldSpec { ttl_s, ..hold(HoldScope::Tenant { tenant: SPREAD.to_owned() }) };
                return self.hold(spec, String::new(), for_ms, &mut rng).await;
            }
            AdminOpKind::Guarded { agent, for_ms } => {
                let scope = HoldScope::Agent { tenant: SPREAD.to_owned(), agent: agent_name(agent) };
                return self.hold(HoldSpec { approvers: 2, ..hold(scope) }, agent_name(agent), for_ms, &mut rng).await;
            }
            AdminOpKind::HoldSession { for_ms, approvers } => {
                let scope = HoldScope::Session { tenant: SPREAD.to_owned(), session: approvals::SESSION.to_owned() };
                let spec = HoldSpec { approvers, ..hold(scope) };
                return self.hold(spec, format!("session {}", approvals::SESSION), for_ms, &mut rng).await;
            }
            AdminOpKind::HoldRegion { for_ms, approvers } => {
                let scope = HoldScope::Region { tenant: String::new(), region: approvals::REGION.to_owned() };
                let spec = HoldSpec { approvers, ..hold(scope) };
                return self.hold(spec, format!("region {}", approvals::REGION), for_ms, &mut rng).await;
            }
            AdminOpKind::Erase { agent } => return self.erase(agent_name(agent), &mut rng).await,
            AdminOpKind::Hijack { agent, for_ms } => return self.hijack(agent_name(agent), for_ms, &mut rng).await,
            AdminOpKind::Flood => return Box::pin(self.flood(&mut rng)).await,
            AdminOpKind::Read { for_ms } => {
                return self.read_repeatedly(for_ms, Bodies::MayBeUnavailable, &mut rng).await;
            }
            AdminOpKind::ReadAvailable { for_ms } => {
                return self.read_repeatedly(for_ms, Bodies::MustBeAvailable, &mut rng).await;
            }
            AdminOpKind::Keep { routine_s, notable_s } => return self.keep(routine_s, notable_s, &mut rng).await,
            AdminOpKind::LegalHold { agent, for_ms } => {
                return self.legal_hold(agent_name(agent), for_ms, &mut rng).await;
            }
            AdminOpKind::Key { for_ms } => return self.issue_and_revoke_key(for_ms, &mut rng).await,
            AdminOpKind::RotateKeys { overlap_s, node } => return self.rotate_keys(overlap_s, node, &mut rng).await,
            order @ (AdminOpKind::Join
            | AdminOpKind::Leave { .. }
            | AdminOpKind::Forget { .. }
            | AdminOpKind::Waver { .. }
            | AdminOpKind::Drain { .. }
            | AdminOpKind::Replace { .. }
            | AdminOpKind::Move { .. }) => {
                ("members", format!("{order:?}"), self.change_members(&order, &mut rng).await)
            }
            AdminOpKind::Finalize => ("upgrade", "finalize".to_owned(), self.finalize(&mut rng).await),
            AdminOpKind::RotateMasterKey => ("keys", "rotate".to_owned(), self.rotate_master_key(&mut rng).await),
            AdminOpKind::CreateHome(spec) => ("home", spec.name.clone(), self.create_home(&spec, &mut rng).await),
            AdminOpKind::Widen { home, region } => {
                ("home", format!("{home} also in {region}"), self.widen(&home, &region, &mut rng).await)
            }
            AdminOpKind::Pace { rate, burst } => {
                ("limit", format!("pace {rate}/s, {burst}"), self.put_limit(&mut rng, self.pace(rate, burst)).await)
            }
            AdminOpKind::Purse { cap } => {
                ("limit", format!("purse {cap}"), self.put_limit(&mut rng, self.purse(cap)).await)
            }
            AdminOpKind::Rules { count, within_s, ttl_s } => {
                let put = self.put_rules(&mut rng, rules(count, within_s, ttl_s));
                ("rules", format!("{count} violations within {within_s} s"), put.await)
            }
            AdminOpKind::Policy { strict } => {
                ("policy", format!("strict: {strict}"), self.put_policy(&mut rng, None, self.policy(strict)).await)
            }
            AdminOpKind::TenantPolicy { strict } => {
                let put = self.put_policy(&mut rng, Some(SPREAD), tenant_bundle(strict));
                ("policy", format!("strict for {SPREAD}: {strict}"), put.await)
            }
        };
        self.history.ordered(done.is_ok());
        let words = done.map_or_else(|problem| format!("{what}: {problem}"), |()| what.clone());
        self.fleet.event(None, kind, &[("what", Field::Text(&words))]);
    }

    async fn finalize(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        const RETRY_FOR: Duration = Duration::from_secs(12);

        let deadline = self.now() + RETRY_FOR;
        loop {
            let finalize = || FinalizeUpgrade { body: DryRun::default() };
            let result = self.administer(rng, move |service| async move { service.execute(finalize()).await }).await;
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
        let result = self.administer(rng, move |service| async move { service.execute(rotate()).await }).await;
        for node in self.fleet.nodes() {
            for key in self.fleet.keyring(node).shared.keys.values().filter(|key| !key.home.is_empty()) {
                let is_inside = self.fleet.homes().is_inside(&key.home, node, Duration::MAX);
                always!(is_inside, "residency", "node {node} has a backup key of home {}", key.home);
            }
        }

        let home = result?.homes.pop();
        let spec = TenantSpec { home, ..TenantSpec::named("after-rotation") };
        let put = move || PutTenant { tenant: spec.tenant.clone(), body: spec.clone() };
        self.administer(rng, move |service| {
            let request = put();
            async move { service.execute(request).await.map(drop) }
        })
        .await
    }

    async fn put_rules(&self, rng: &mut ChaCha12Rng, spec: QuarantineSpec) -> Result<(), Problem> {
        self.administer(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(PutQuarantineRules { body: spec }).await.and_then(in_force) }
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
        self.administer(rng, move |service| {
            let query = ActivateQuery { tenant: tenant.map(str::to_owned), force: true };
            let put = PutPolicy { query, body: text.clone() };
            async move { service.execute(put).await.and_then(|done| in_force(done.ack)) }
        })
        .await
    }

    /// Places a hold and releases it after `for_ms`, unless it expires automatically.
    ///
    /// `agent` describes the scope of the hold. It is an agent's name, `session <name>`,
    /// `region <name>`, or an empty string for the whole tenant.
    async fn hold(self, spec: HoldSpec, agent: String, for_ms: u64, rng: &mut ChaCha12Rng) {
        let begun = self.now();
        let mut placed = self.place(spec.clone(), rng).await;
        if placed.as_ref().is_err_and(|problem| problem.code == Code::HoldTargetNotFound) {
            sometimes!(true, "a hold that matched no agent was refused");
            if let Some(request) = seen_before(&agent, begun, &self.history.operations()) {
                self.history.contradicted(format!(
                    "a hold on {agent:?} was refused for matching no agent, although the earlier request {request} \
                     matches it"
                ));
            }
            placed = self.place(HoldSpec { allow_unmatched: true, ..spec.clone() }, rng).await;
        }
        self.note_hold("hold", &agent, &placed);
        let lapses = (spec.ttl_s > 0).then(|| (begun + Duration::from_secs(spec.ttl_s)).saturating_sub(CLOCK_ERROR));
        let number = self.history.quarantined(agent.clone(), placed.is_ok().then(|| self.now()), lapses);
        if lapses.is_some() {
            return;
        }
        self.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        self.release(&spec, &agent, number, rng).await;
    }

    /// Lifts the hold that the history has recorded under `number`.
    pub(super) async fn release(&self, spec: &HoldSpec, agent: &str, number: usize, rng: &mut ChaCha12Rng) {
        // If the release needs two approvers, Ann asks twice, which must count as one approval.
        // Only Ben's request may then lift the hold.
        let people: &[&str] = if spec.is_guarded() { &["ann", "ann", "ben"] } else { &[""] };
        for (at, approver) in people.iter().enumerate() {
            if at + 1 == people.len() {
                self.history.release_called(number, self.now());
            }
            let lift = HoldSpec { approver: (*approver).to_owned(), ..spec.clone() };
            let lifted = self.administer(rng, move |service| {
                let spec = lift.clone();
                async move { service.execute(LiftHold { body: spec }).await }
            });
            let lifted = lifted.await;
            self.note_hold("release", agent, &lifted);
            // The hold may already have been lifted by another approver, or by an earlier attempt
            // whose response was lost.
            let is_free = lifted.as_ref().is_err_and(|problem| problem.code == Code::NotHeld);
            self.history.ordered(lifted.is_ok() || is_free);
            if at + 1 < people.len() {
                self.fleet.clock().sleep(Duration::from_millis(1_500)).await;
            }
        }
    }

    async fn place(&self, spec: HoldSpec, rng: &mut ChaCha12Rng) -> Result<HoldView, Problem> {
        let placed = self.administer(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(PlaceHold { body: spec }).await.and_then(is_held) }
        });
        placed.await
    }

    pub(super) fn note_hold(&self, kind: &'static str, agent: &str, answer: &Result<HoldView, Problem>) {
        let words = match answer {
            Ok(view) => view.decision_id.map_or_else(String::new, |id| id.to_string()),
            Err(problem) => problem.to_string(),
        };
        let words = format!("{} {words}", if agent.is_empty() { "everybody" } else { agent });
        self.fleet.event(None, kind, &[("what", Field::Text(&words))]);
    }
}

pub(super) fn hold(scope: HoldScope) -> HoldSpec {
    HoldSpec { reason: "the drill of this run".to_owned(), ..HoldSpec::new(scope) }
}

/// Returns a cluster-wide quarantine rule that triggers after `count` policy blocks within
/// `within_s` seconds. If `count` is 0, the result has no rules, which disables automatic
/// quarantine.
fn rules(count: u8, within_s: u64, ttl_s: u64) -> QuarantineSpec {
    let when = QuarantineWhen::Violations { count, severity: 500, within_s };
    let rule = QuarantineRule { when, effect: HoldEffect::Block, ttl_s };
    QuarantineSpec { tenant: String::new(), rules: if count == 0 { Vec::new() } else { vec![rule] } }
}

/// Like [`in_force`], for the response to placing a hold.
pub(super) fn is_held(view: HoldView) -> Result<HoldView, Problem> {
    in_force(view.ack.clone()).map(|()| view)
}
