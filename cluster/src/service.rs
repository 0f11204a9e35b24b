//! Implements [`Service`], the interface for listeners, by passing each call to its feature.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_audit::publish::Resource;
use nethical_protocol::action::Action;
use nethical_protocol::api::{Answered, RefusedCall};
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::decision::peek::PeekAnswer;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{DecisionId, GroupId};
use nethical_protocol::settings::privacy::{AggregateAnswer, AggregateQuery};
use nethical_protocol::status::ReadyCheck;

use crate::admin::{aggregate, credentials};
use crate::api::{Answer, Handlers, Service};
use crate::groups::Core;
use crate::records::publish;
use crate::route::Decider;

mod agents;
mod approvals;
mod audit;
mod auth;
mod holds;
mod membership;
mod policy;
mod quota;
mod stats;
mod status;
mod tenants;
mod timezone;

/// The service of a node. Cheap to clone.
#[derive(Clone)]
pub struct NodeGovernor {
    core: Arc<Core>,
    decider: Decider,
    handlers: Arc<Handlers>,
}

impl NodeGovernor {
    /// Creates the service for a core.
    pub fn new(core: Arc<Core>) -> Self {
        Self { decider: Decider::new(core.clone()), core, handlers: Arc::default() }.with_handlers(|_| ())
    }

    /// Returns the service with the handlers of all features, and those that the process adds.
    pub fn with_handlers(self, add: impl FnOnce(&mut Handlers)) -> Self {
        let mut handlers = Handlers::default();
        for register in [
            agents::register,
            approvals::register,
            audit::register,
            auth::register,
            holds::register,
            membership::register,
            policy::register,
            quota::register,
            stats::register,
            tenants::register,
        ] {
            register(&self.core, &mut handlers);
        }
        add(&mut handlers);
        Self { handlers: Arc::new(handlers), ..self }
    }

    /// The node's core.
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }
}

impl Service for NodeGovernor {
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>> {
        self.decider.decide(actions, deadline)
    }

    fn peek(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<PeekAnswer>> {
        self.decider.peek(actions, deadline)
    }

    fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Answer<'_, Settlement> {
        quota::settle(&self.core, decision, outcome).boxed()
    }

    fn aggregate(&self, query: AggregateQuery) -> Answer<'_, AggregateAnswer> {
        aggregate::export(self.core.clone(), self.decider.clone(), query).boxed()
    }

    fn answered(&self, answered: &Answered) {
        let shared = &self.core.shared;
        if !shared.sla.note(shared.world.clock.now(), answered, shared.view().tenant(&answered.tenant).is_some()) {
            metrics::counter!("nethical_sla_uncounted_total").increment(answered.decided + answered.failed);
        }
    }

    fn refused(&self, call: &RefusedCall) {
        let shared = &self.core.shared;
        shared.refusals.note(shared.world.clock.wall_ns(), call, shared.view().tenant(&call.tenant).is_some());
    }

    fn ready(&self) -> Vec<ReadyCheck> {
        self.core.ready()
    }

    fn identify(&self, proof: &Proof) -> Result<Caller, Problem> {
        credentials::identify(&self.core, proof)
    }

    fn identify_soon<'a>(&'a self, proof: &'a Proof) -> Answer<'a, Caller> {
        credentials::issuers::identify_soon(&self.core, proof).boxed()
    }

    fn judges(&self, text: &str) -> bool {
        self.core.shared.tokens.judges(&self.core.shared.view(), text)
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), Problem> {
        credentials::check_caller(&self.core, caller)
    }

    fn tenant_of(&self, id: DecisionId) -> Answer<'_, String> {
        audit::tenant_of(&self.core, id).boxed()
    }

    fn action_of(&self, id: DecisionId) -> Answer<'_, Option<Action>> {
        audit::action_of(&self.core, id).boxed()
    }

    fn checkpoint(&self, group: GroupId) -> Answer<'_, String> {
        publish::newest(self.core.clone(), group).boxed()
    }

    fn published(&self, group: GroupId, resource: Resource) -> Answer<'_, Bytes> {
        publish::published(self.core.clone(), group, resource).boxed()
    }

    fn handlers(&self) -> &Handlers {
        &self.handlers
    }
}
