//! Sets retention periods and legal holds, and verifies them. An audit record's body must stay
//! unreadable once it has expired, and records under a legal hold must not be erased.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;
use nethical_protocol::api::*;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::settings::retention::{Age, RetentionSpec};

use super::{Workload, require_acknowledged};
use crate::engine::trace::Field;
use crate::environment::administrator::Execute;
use crate::plan::tenants::SPREAD_TENANT;

/// Interval between two polls for expired bodies.
const POLL_INTERVAL: Duration = Duration::from_millis(1_500);
/// Number of polls after each change of the retention periods.
const POLLS: usize = 12;
/// Number of entries that each poll reads.
const ENTRIES_CHECKED: usize = 200;

impl Workload {
    /// Sets the retention periods of the multi-partition tenant's audit record bodies, and then
    /// polls for a while to check that expired bodies stay expired.
    pub async fn set_retention(self, routine_s: u64, notable_s: u64, rng: &mut ChaCha12Rng) {
        let routine = Some(Age::seconds(routine_s));
        let notable = Some(Age::seconds(notable_s));
        let retention = Some(RetentionSpec { routine, notable, administrative: None });
        let spec = TenantSpec { retention, ..TenantSpec::new(SPREAD_TENANT) };
        let response = self.admin_call(rng, move |service| {
            let spec = spec.clone();
            async move {
                service
                    .execute(PutTenant { tenant: spec.tenant.clone(), body: spec })
                    .await
                    .and_then(require_acknowledged)
            }
        });
        let response = response.await;
        self.history.record_admin_op(response.is_ok());
        let summary = format!("routine {routine_s} s, notable {notable_s} s");
        let description = response.map_or_else(|problem| format!("{summary}: {problem}"), |()| summary.clone());
        self.fleet.trace_event(None, "keep", &[("what", Field::Text(&description))]);
        for _ in 0..POLLS {
            self.check_expired(rng).await;
            self.fleet.clock().sleep(POLL_INTERVAL).await;
        }
    }

    /// Sets a legal hold on an agent and lifts it after `for_ms`.
    pub async fn set_and_lift_legal_hold(self, agent: String, for_ms: u64, rng: &mut ChaCha12Rng) {
        let hold_index = self.history.record_legal_hold(agent.clone());
        let spec = LegalHoldRequest {
            tenant: SPREAD_TENANT.to_owned(),
            agent: Some(agent.clone()),
            // Use a unique reason, so that the cluster creates a new legal hold instead of treating
            // the request as a repeat of an earlier one.
            reason: format!("file {hold_index}"),
            ..LegalHoldRequest::default()
        };
        let placed = self.admin_call(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(SetLegalHold { body: spec }).await.and_then(require_propagated) }
        });
        let placed = placed.await;
        self.record_legal_hold_op("legal-hold", &agent, &placed);
        let Ok(view) = placed else { return };
        self.history.record_legal_hold_ack(hold_index, self.now());
        self.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        self.history.record_legal_lift_invoked(hold_index, self.now());
        let lifted = self.admin_call(rng, move |service| async move {
            service.execute(LiftLegalHold { id: view.id, body: Default::default() }).await.and_then(require_propagated)
        });
        let lifted = lifted.await;
        if lifted.is_ok() {
            self.history.record_legal_lift_ack(hold_index, self.now());
        }
        self.record_legal_hold_op("legal-lift", &agent, &lifted);
    }

    fn record_legal_hold_op(&self, kind: &'static str, agent: &str, response: &Result<LegalHoldView, Problem>) {
        self.history.record_admin_op(response.is_ok());
        let description = response.as_ref().map_or_else(ToString::to_string, |view| view.id.to_string());
        self.fleet.trace_event(None, kind, &[("what", Field::Text(&format!("{agent} {description}")))]);
    }

    /// Reads entries from a random node, and checks that it returns no body that was previously
    /// reported as expired. Agents that ever had a legal hold are exempt, because a hold that is
    /// set after the expiry may make the body readable again.
    async fn check_expired(&self, rng: &mut ChaCha12Rng) {
        let node = self.random_node(rng);
        let Some(running) = self.fleet.node(node) else { return };
        let tenant = Some(SPREAD_TENANT.to_owned());
        let order = Some("asc".to_owned());
        let query = EntryQuery { tenant, order, limit: Some(ENTRIES_CHECKED), ..EntryQuery::default() };
        let expired_before = self.history.all_expired();
        let service = running.service.clone();
        let call = running.scope.spawn(async move { service.execute(ListEntries { query }).await });
        let Ok(Ok(page)) = call.await else { return };
        for entry in &page.entries {
            let id = entry.decision_id;
            match entry.body_state {
                Some(BodyState::Expired) => self.history.mark_expired(id),
                None if entry.body.is_some()
                    && expired_before.contains(&id)
                    && !self.history.ever_had_legal_hold(id) =>
                {
                    let message = format!("node {node} returns the body of {id}, which had already expired");
                    self.fleet.invariants().record_violation("retention", message);
                }
                _ => {}
            }
        }
    }
}

/// Fails if a partition has not received the legal hold yet.
fn require_propagated(view: LegalHoldView) -> Result<LegalHoldView, Problem> {
    match view.awaiting.as_slice() {
        [] => Ok(view),
        groups => Err(Problem::new(Code::NotReady, format!("waiting for partitions {groups:?}"))),
    }
}
