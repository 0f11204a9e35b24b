//! Lets a caller ask for its own agents only.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use tracing::Instrument as _;

use nethical_cluster::api::*;
use nethical_protocol::action::Action;
use nethical_protocol::api::{Answered, RefusedCall};
use nethical_protocol::control::caller::{Caller, Role, Verb, forbidden};
use nethical_protocol::decision::peek::PeekAnswer;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::status::ReadyCheck;

use super::rates::{self, refused};
use super::{Scoped, claims};
use crate::door::budget::holder_for;
use crate::telemetry::traces;

impl Scoped {
    /// Returns an action that the caller may ask for, without facts that it may not state.
    fn own(&self, action: Action) -> Result<Action, Problem> {
        self.check(Verb::Decide, Some(&action.tenant))?;
        if !self.caller.speaks_for(&action.agent) {
            let agents = self.caller.agents.join(", ");
            return Err(forbidden(format!("this credential asks for {agents}, not for {:?}", action.agent)));
        }
        if self.caller.role.may(Verb::Vouch) { Ok(action) } else { claims::own_word(action) }
    }

    /// Passes actions to `ask`, each at the rate of its own tenant. The credential may be revoked
    /// while they wait.
    async fn in_turn<'a, T: rates::Answer + 'a>(
        &'a self,
        (actions, deadline): (Vec<Action>, Duration),
        ask: impl Fn(Vec<Action>, Duration) -> BoxFuture<'a, Vec<T>> + Send + Sync + 'a,
    ) -> Vec<T> {
        let Some(first) = actions.first() else { return Vec::new() };
        let Some(rates) = &self.place.rates else { return ask(actions, deadline).await };
        let admitted = move |part, left| match self.present() {
            Ok(()) => ask(part, left),
            Err(problem) => ready(refused(part, &problem)).boxed(),
        };
        let pass = |holder, own| rates.pass((holder, &self.caller.credential), (own, deadline), &admitted);
        if actions.iter().all(|action| action.tenant == first.tenant) {
            return pass(holder_for(&first.tenant), actions).await;
        }
        let (tenants, parts) = by_tenant(actions);
        let (names, passed): (Vec<_>, Vec<_>) =
            parts.into_iter().map(|(tenant, own)| (tenant.clone(), pass(holder_for(&tenant), own))).unzip();
        let answers = join_all(passed).await.into_iter().map(Vec::into_iter);
        let mut answers: BTreeMap<String, _> = names.into_iter().zip(answers).collect();
        tenants.iter().filter_map(|tenant| answers.get_mut(tenant)?.next()).collect()
    }

    /// Fails if a record is about an agent for which the caller does not speak.
    async fn check_agent_of(&self, id: DecisionId) -> Result<(), Problem> {
        if self.caller.agents.is_empty() {
            return Ok(());
        }
        match self.inner.action_of(id).await? {
            Some(action) if self.caller.speaks_for(&action.agent) => Ok(()),
            _ => Err(Problem::new(Code::NotFound, format!("there is no record {id} of this credential's agents"))),
        }
    }

    /// Separates the actions that the caller may ask for. The others have their problems, in their
    /// places.
    fn sorted(&self, actions: Vec<Action>) -> (Vec<Action>, Vec<Option<(String, Problem)>>) {
        let mut own = Vec::with_capacity(actions.len());
        let places = actions.into_iter().map(|action| {
            let id = action.request_id.clone();
            self.own(action).map(|action| own.push(action)).err().map(|problem| (id, problem))
        });
        let places = places.collect();
        (own, places)
    }
}

/// Splits a batch. Returns the tenant of each position, and each tenant's actions in order.
fn by_tenant(actions: Vec<Action>) -> (Vec<String>, BTreeMap<String, Vec<Action>>) {
    let tenants = actions.iter().map(|action| action.tenant.clone()).collect();
    let mut parts: BTreeMap<String, Vec<Action>> = BTreeMap::new();
    actions.into_iter().for_each(|action| parts.entry(action.tenant.clone()).or_default().push(action));
    (tenants, parts)
}

/// Puts answers into the places that have no problem.
fn merged<T>(
    places: Vec<Option<(String, Problem)>>,
    answers: Vec<T>,
    refused: impl Fn(String, Problem) -> T,
) -> Vec<T> {
    let mut answers = answers.into_iter();
    let all = places.into_iter().map(|place| match place {
        Some((id, problem)) => Some(refused(id, problem)),
        None => answers.next(),
    });
    all.flatten().collect()
}

impl Decide for Scoped {
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>> {
        async move {
            let (own, places) = self.sorted(actions);
            let spans = traces::begin(self.place.span.as_ref(), &own);
            let deciding = self.in_turn((own, deadline), |part, left| self.inner.decide(part, left));
            let answers = deciding.instrument(spans.request()).await;
            spans.end(&answers);
            merged(places, answers, |request_id, problem| ItemAnswer { request_id, result: Err(problem) })
        }
        .boxed()
    }

    fn peek(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<PeekAnswer>> {
        async move {
            let (own, places) = self.sorted(actions);
            let answers = self.in_turn((own, deadline), |part, left| self.inner.peek(part, left)).await;
            merged(places, answers, |request_id, problem| PeekAnswer { request_id, result: Err(problem) })
        }
        .boxed()
    }

    fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Answer<'_, Settlement> {
        async move {
            self.check_record(Verb::Vouch, decision).await?;
            self.check_agent_of(decision).await?;
            self.inner.settle(decision, outcome).await
        }
        .boxed()
    }

    fn answered(&self, answered: &Answered) {
        if self.caller.check_in(Verb::Decide, Some(&answered.tenant)).is_ok() {
            self.inner.answered(answered);
        }
    }

    fn refused(&self, call: &RefusedCall) {
        let Caller { credential, role, tenant, .. } = &*self.caller;
        let (method, path) = self.place.route;
        let mut call = call.clone();
        if !path.is_empty() || !method.is_empty() {
            call.route = format!("{method} {path}").trim().to_owned();
        }
        if let Some(address) = self.place.address {
            call.address = address.to_canonical().to_string();
        }
        // Who shows no credential could fill anybody's places.
        match (role, tenant) {
            (Role::Public, _) => call.tenant.clear(),
            (_, Some(own)) => call.tenant.clone_from(own),
            (_, None) => {}
        }
        if *role != Role::Public {
            call.credential.clone_from(credential);
        }
        self.inner.refused(&call);
    }

    fn ready(&self) -> Vec<ReadyCheck> {
        self.inner.ready()
    }
}
