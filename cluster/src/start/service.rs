//! Implements [`Service`], the interface that the client listeners call. Each call is delegated to
//! the subsystem that handles it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_audit::publish::Resource;
use nethical_protocol::action::Action;
use nethical_protocol::api::{RefusedCall, RequestOutcomes};
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::decision::usage::UsageReport;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::Problem;
use nethical_protocol::hook::UsageStatus;
use nethical_protocol::ids::{DecisionId, GroupId};
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::Addresses;

use crate::audit::proofs::{Proofs, publish};
use crate::audit::reader::{self, AuditReader};
use crate::governance::approvals::{Approvals, hook_history};
use crate::governance::auth::{Auth, credentials, sessions, tickets};
use crate::governance::quota::{self, Quota};
use crate::operations::membership::Membership;
use crate::replicas::control_sync::barrier;
use crate::reporting::stats::Stats;
use crate::route::Decider;
use crate::runtime::api::{Handlers, HookEvent, Service, ServiceFuture};

pub(crate) mod peers;

/// A node's implementation of [`Service`]. It is cheap to clone.
#[derive(Clone)]
pub struct ClusterService {
    pub(crate) decider: Decider,
    pub(crate) quota: Arc<Quota>,
    pub(crate) approvals: Arc<Approvals>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) reader: Arc<AuditReader>,
    pub(crate) proofs: Arc<Proofs>,
    pub(crate) handlers: Arc<Handlers>,
}

impl Service for ClusterService {
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>> {
        self.decider.decide(actions, deadline)
    }

    fn forwarding_target(&self, group: GroupId) -> Option<Addresses> {
        self.decider.forwarding_target(group)
    }

    fn dry_run(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<DryRunAnswer>> {
        self.decider.dry_run(actions, deadline)
    }

    fn settle(
        &self,
        decision: DecisionId,
        outcome: ActionOutcome,
        owner: Option<String>,
    ) -> ServiceFuture<'_, Settlement> {
        quota::settle(&self.quota, decision, outcome, owner).boxed()
    }

    fn record_usage(
        &self,
        call: Action,
        report: UsageReport,
        earlier_usage: Option<UsageReport>,
    ) -> ServiceFuture<'_, UsageStatus> {
        quota::reported::record_usage(&self.quota, call, report, earlier_usage).boxed()
    }

    fn record_outcomes(&self, outcomes: &RequestOutcomes) {
        self.stats.record_outcomes(outcomes);
    }

    fn record_refusal(&self, call: &RefusedCall) {
        self.stats.record_refusal(call);
    }

    fn last_erasure(&self, tenant: &str) -> u64 {
        self.reader.control_cache.view().last_erasure(tenant).map_or(0, |revision| revision.0)
    }

    fn user_of(&self, id: DecisionId, stored_name: String) -> ServiceFuture<'_, String> {
        reader::user_of(&self.reader, id, stored_name).boxed()
    }

    fn data_subject_of(&self, id: DecisionId) -> ServiceFuture<'_, Option<String>> {
        reader::data_subject_of(&self.reader, id).boxed()
    }

    fn report_hook_event<'a>(
        &'a self,
        tenant: &'a str,
        agent: &'a str,
        session: &'a str,
        event: HookEvent,
    ) -> ServiceFuture<'a, ()> {
        async move {
            if hook_history::report(&self.approvals, tenant, agent, session, event).await? {
                self.stats.report_missing_hook(tenant, agent);
            }
            Ok(())
        }
        .boxed()
    }

    fn report_missing_hook(&self, tenant: &str, agent: &str) {
        self.stats.report_missing_hook(tenant, agent);
    }

    fn readiness_checks(&self) -> Vec<ReadyCheck> {
        self.membership.readiness_checks().into_iter().chain(self.membership.leaving_check()).collect()
    }

    fn identify(&self, proof: &Proof) -> Result<Caller, Problem> {
        credentials::identify(&self.auth, proof)
    }

    fn restore_contact(&self) -> ServiceFuture<'_, ()> {
        async move {
            if self.auth.control_cache.view_for_admission().is_ok() {
                return Ok(());
            }
            barrier::catch_up(&self.auth.control).await
        }
        .boxed()
    }

    fn identify_as_last_known(&self, proof: &Proof) -> Option<Caller> {
        credentials::identify_as_last_known(&self.auth, proof)
    }

    fn identify_or_wait<'a>(&'a self, proof: &'a Proof) -> ServiceFuture<'a, Caller> {
        credentials::issuers::identify_or_wait(&self.auth, proof).boxed()
    }

    fn issue_ticket(&self, credential: &str, secret: String) -> String {
        tickets::issue(&self.auth, credential, secret)
    }

    fn redeem_ticket<'a>(&'a self, ticket: &'a str) -> ServiceFuture<'a, String> {
        tickets::redeem(&self.auth, ticket).boxed()
    }

    fn start_session<'a>(&'a self, caller: &'a Caller) -> ServiceFuture<'a, String> {
        sessions::start(&self.auth, caller).boxed()
    }

    fn end_session<'a>(&'a self, secret: &'a str) -> BoxFuture<'a, bool> {
        sessions::end(&self.auth, secret).boxed()
    }

    fn is_issuer_token(&self, text: &str) -> bool {
        self.auth.tokens.is_issuer_token(&self.auth.control_cache.view(), text)
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), Problem> {
        credentials::check_caller(&self.auth, caller)
    }

    fn check_address(&self, address: IpAddr) -> Result<(), Problem> {
        let control_cache = &self.auth.control_cache;
        control_cache.view.read().blocklist().check(address, &control_cache.options.proxies)
    }

    fn check_residency(&self, tenant: &str, agent: Option<&str>) -> Result<(), Problem> {
        self.decider.check_residency(tenant, agent)
    }

    fn tenant_of(&self, id: DecisionId) -> ServiceFuture<'_, String> {
        reader::tenant_of(&self.reader, id).boxed()
    }

    fn action_of(&self, id: DecisionId) -> ServiceFuture<'_, Option<Action>> {
        reader::action_of(&self.reader, id).boxed()
    }

    fn checkpoint(&self, group: GroupId) -> ServiceFuture<'_, String> {
        publish::newest_checkpoint(self.proofs.clone(), group).boxed()
    }

    fn published_resource(&self, group: GroupId, resource: Resource) -> ServiceFuture<'_, Bytes> {
        publish::read_resource(self.proofs.clone(), group, resource).boxed()
    }

    fn handlers(&self) -> &Handlers {
        &self.handlers
    }
}

#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod samples;
