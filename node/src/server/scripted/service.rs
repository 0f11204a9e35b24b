//! The [`Service`] implementation of the fake service.
//!
//! API keys have the form `ROLE.TENANT`, for example `operator.bank`. For a client certificate, the
//! fake service takes the first name in the certificate, and treats that name's last path segment
//! as the API key.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_audit::publish::Resource;
use nethical_cluster::runtime::api::{Handlers, HookEvent, Service, ServiceFuture};
use nethical_protocol::action::Action;
use nethical_protocol::api::{RefusedCall, RequestOutcomes};
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::decision::dry_run::{DryRunAnswer, DryRunResult};
use nethical_protocol::decision::usage::UsageReport;
use nethical_protocol::decision::{ActionOutcome, AuditPosition, Decision, ItemAnswer, Settlement, SettlementState};
use nethical_protocol::error::{Code, Problem, Redirect};
use nethical_protocol::hook::UsageStatus;
use nethical_protocol::ids::{DecisionId, GroupId};
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::Addresses;

use super::Scripted;

impl Service for Scripted {
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>> {
        self.deadlines.lock().push(deadline);
        let answers = actions.iter().filter_map(|action| {
            let result = self.decisions.lock().pop_front()?;
            let result = result.map(|decision| Decision { request_id: action.request_id.clone(), ..decision });
            Some(ItemAnswer { request_id: action.request_id.clone(), result })
        });
        let answers = answers.collect();
        self.actions.lock().extend(actions);
        if self.is_silent { futures::future::pending().boxed() } else { async move { answers }.boxed() }
    }

    /// Pretends that another node leads partition 9.
    fn forwarding_target(&self, group: GroupId) -> Option<Addresses> {
        (group.0 == 9).then(|| Addresses { http: "leader.test:8001".to_owned(), ..Addresses::default() })
    }

    fn dry_run(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<DryRunAnswer>> {
        let dry_run = |answer: ItemAnswer| {
            let result = answer.result.map(|decision| DryRunResult {
                request_id: decision.request_id,
                is_dry_run: true,
                verdict: decision.verdict,
                would_allow: decision.allowed,
                always_blocked: false,
                observed: None,
                reasons: decision.reasons,
                obligations: decision.obligations,
                risk: decision.risk,
                agent: decision.agent,
                quota: decision.quota,
                retry_after_ms: decision.retry_after_ms,
                revision: decision.revision,
            });
            DryRunAnswer { request_id: answer.request_id, result }
        };
        self.decide(actions, deadline).map(move |answers| answers.into_iter().map(dry_run).collect()).boxed()
    }

    fn settle(&self, decision: DecisionId, outcome: ActionOutcome, _: Option<String>) -> ServiceFuture<'_, Settlement> {
        let audit = AuditPosition { log: "dev/p/2/1".into(), leaf_index: 43, leaf_hash: String::new(), receipt: None };
        let state = SettlementState::Committed;
        let quota = vec![];
        let settlement = Settlement {
            decision_id: decision,
            state,
            quota,
            settled_at_ns: 5,
            replayed: false,
            charged: Default::default(),
            estimated: false,
            cost_source: None,
            audit,
        };
        self.record_and_respond(format!("settle {decision} {outcome:?}"), settlement)
    }

    fn record_outcomes(&self, outcomes: &RequestOutcomes) {
        self.request_outcomes.lock().push(outcomes.clone());
    }

    fn record_refusal(&self, call: &RefusedCall) {
        self.refused.lock().push(call.clone());
    }

    fn report_hook_event<'a>(
        &'a self,
        tenant: &'a str,
        agent: &'a str,
        session: &'a str,
        event: HookEvent,
    ) -> ServiceFuture<'a, ()> {
        let summary = match event {
            HookEvent::PromptSubmitted => "prompted".to_owned(),
            HookEvent::ToolCallRequested { call, pending: Some(id), prompts_user } => {
                format!("{call} waits for {id}, keyboard={prompts_user}")
            }
            HookEvent::ToolCallRequested { call, pending: None, .. } => format!("{call} decided"),
            HookEvent::ToolCallFinished { call } => format!("{call} ran"),
        };
        self.record_and_respond(format!("{tenant}/{agent}/{session}: {summary}"), ())
    }

    fn record_usage(&self, call: Action, _: UsageReport, _: Option<UsageReport>) -> ServiceFuture<'_, UsageStatus> {
        self.record_and_respond(format!("usage {}/{} {}", call.tenant, call.agent, call.name), UsageStatus::Counted)
    }

    fn report_missing_hook(&self, tenant: &str, agent: &str) {
        self.calls.lock().push(format!("silent {tenant}/{agent}"));
    }

    fn readiness_checks(&self) -> Vec<ReadyCheck> {
        self.checks.lock().clone()
    }

    fn identify(&self, proof: &Proof) -> Result<Caller, Problem> {
        let refuse = || Problem::new(Code::Unauthenticated, "the credential is unknown or revoked");
        let key = match proof {
            Proof::Key(key) => key.clone(),
            Proof::Session(secret) if secret == "open" => "sesame".to_owned(),
            Proof::Session(_) => return Err(refuse()),
            Proof::Certificate(names) => {
                names.first().and_then(|name| name.rsplit('/').next()).unwrap_or("").to_owned()
            }
        };
        if key == "sesame" {
            return Ok(Caller::root("admin-token"));
        }
        let (role, tenant) = key.split_once('.').ok_or_else(refuse)?;
        let role = Role::from_word(role).ok_or_else(refuse)?;
        let tenant = Some(tenant.to_owned()).filter(|tenant| !tenant.is_empty());
        let agents = vec!["agent-*".into()];
        Ok(Caller { name: "ann".into(), role, tenant, agents, ..Caller::root(&key) })
    }

    fn restore_contact(&self) -> ServiceFuture<'_, ()> {
        std::future::ready(Ok(())).boxed()
    }

    fn identify_as_last_known(&self, proof: &Proof) -> Option<Caller> {
        self.identify(proof).ok()
    }

    fn identify_or_wait<'a>(&'a self, proof: &'a Proof) -> ServiceFuture<'a, Caller> {
        std::future::ready(self.identify(proof)).boxed()
    }

    /// Returns the secret itself as the ticket.
    fn issue_ticket(&self, _: &str, secret: String) -> String {
        secret
    }

    fn redeem_ticket<'a>(&'a self, ticket: &'a str) -> ServiceFuture<'a, String> {
        self.record_and_respond("redeem".to_owned(), ticket.to_owned())
    }

    /// Every session belongs to the admin token.
    fn start_session<'a>(&'a self, _: &'a Caller) -> ServiceFuture<'a, String> {
        self.record_and_respond("start session".to_owned(), "open".to_owned())
    }

    fn end_session<'a>(&'a self, secret: &'a str) -> BoxFuture<'a, bool> {
        self.calls.lock().push(format!("end session {secret}"));
        std::future::ready(true).boxed()
    }

    fn is_issuer_token(&self, text: &str) -> bool {
        text.starts_with("judged")
    }

    fn check_caller(&self, _caller: &Caller) -> Result<(), Problem> {
        self.revoked.lock().clone().map_or(Ok(()), Err)
    }

    fn check_address(&self, _address: IpAddr) -> Result<(), Problem> {
        if *self.is_blocking.lock() { Err(Problem::new(Code::Forbidden, "the address is blocked")) } else { Ok(()) }
    }

    /// Pretends that data residency forbids this node to process requests of the tenant `abroad`.
    fn check_residency(&self, tenant: &str, _agent: Option<&str>) -> Result<(), Problem> {
        let endpoints = vec!["https://eu.test:8001".to_owned()];
        let redirect = Some(Box::new(Redirect { home: "eu".to_owned(), endpoints, whole_tenant: true }));
        let problem = Problem { redirect, ..Problem::new(Code::ResidencyRedirect, "this node is outside") };
        if tenant == "abroad" { Err(problem) } else { Ok(()) }
    }

    fn tenant_of(&self, id: DecisionId) -> ServiceFuture<'_, String> {
        self.record_and_respond(format!("tenant_of {id}"), "airline".to_owned())
    }

    fn action_of(&self, id: DecisionId) -> ServiceFuture<'_, Option<Action>> {
        let agent = if id.leaf_index == 7 { "other" } else { "agent-1" };
        self.record_and_respond(
            format!("action_of {id}"),
            Some(Action { agent: agent.to_owned(), ..Action::default() }),
        )
    }

    fn last_erasure(&self, _: &str) -> u64 {
        0
    }

    fn user_of(&self, _: DecisionId, stored_name: String) -> ServiceFuture<'_, String> {
        async move { Ok(stored_name) }.boxed()
    }

    fn data_subject_of(&self, _: DecisionId) -> ServiceFuture<'_, Option<String>> {
        async { Ok(None) }.boxed()
    }

    fn checkpoint(&self, group: GroupId) -> ServiceFuture<'_, String> {
        self.record_and_respond(format!("checkpoint {group}"), "dev/p/2/1\n43\nAAAA\n".into())
    }

    fn published_resource(&self, group: GroupId, resource: Resource) -> ServiceFuture<'_, Bytes> {
        self.record_and_respond(format!("published {group} {}", resource.path()), Bytes::from_static(b"published"))
    }

    fn handlers(&self) -> &Handlers {
        &self.handlers
    }
}
