//! The interface between the cluster and its listeners (the HTTP, gRPC and QUIC servers). A
//! listener holds an `Arc<dyn Service>` and does not use the cluster's internals directly.
//!
//! Every call has a deadline, which is either built in or passed as an argument. Every call returns
//! either a result or an error with a stable code.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_audit::publish::Resource;
use nethical_protocol::action::Action;
use nethical_protocol::api::{
    Availability, GetCaller, GetStatus, ListMembers, Operation, RefusedCall, RequestOutcomes, Route,
};
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::decision::usage::UsageReport;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::hook::UsageStatus;
use nethical_protocol::ids::{DecisionId, GroupId};
use nethical_protocol::sometimes;
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::Addresses;

use crate::runtime::topology::{TopologyWatch, check_joined};

/// The future returned by an asynchronous [`Service`] call.
pub type ServiceFuture<'a, T> = BoxFuture<'a, Result<T, Problem>>;

/// An event in the session of a coding agent, as its hook reports it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum HookEvent {
    /// The user entered a prompt.
    PromptSubmitted,
    /// A tool call was submitted for a decision.
    ToolCallRequested {
        /// Id of the tool call.
        call: String,
        /// The approval that the call is waiting for, if any.
        pending: Option<DecisionId>,
        /// `true` if the coding agent asks its own user to confirm the call at the terminal.
        prompts_user: bool,
    },
    /// A tool call has run.
    ToolCallFinished {
        /// Id of the tool call.
        call: String,
    },
}

/// The cluster operations that are available to listeners. These methods do not check the caller's
/// permissions. For operations of the administration API, use `call`, which does check them.
pub trait Service: Send + Sync + 'static {
    /// Decides a batch of actions and returns one result per action, in order. Some actions may
    /// fail while others succeed. The actions must already have been validated with `check_bounds`.
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>>;
    /// Returns the addresses of the member to which this node forwards a partition's actions.
    /// Returns `None` if this node leads the partition or does not know its leader. Never blocks.
    fn forwarding_target(&self, group: GroupId) -> Option<Addresses>;
    /// Evaluates actions as a dry run and returns one result per action, in order. A dry run
    /// records nothing, charges no limits, creates no approvals and does not affect later
    /// decisions.
    fn dry_run(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<DryRunAnswer>>;
    /// Reports the actual usage of an action whose cost was reserved in advance, which settles the
    /// reservation. Repeating the call returns the result of the first call. If `owner` is given,
    /// it must equal the [`Action::owner`] of the decision.
    fn settle(
        &self,
        decision: DecisionId,
        outcome: ActionOutcome,
        owner: Option<String>,
    ) -> ServiceFuture<'_, Settlement>;
    /// Charges a model call that has already happened, even if that exceeds a budget. `call`
    /// provides the request id, tenant, agent, session and model (`name`). If the same call's
    /// `earlier_usage` was charged under another id, only the increase is charged.
    ///
    /// An agent is charged once for each request id.
    ///
    /// # Errors
    /// Returns `malformed-request` or `too-large` for an invalid name or usage, `request-too-old` if
    /// `call.issued_at_ms` is more than an hour ago, and `outcome-unknown` if the partition did not
    /// respond.
    fn record_usage(
        &self,
        call: Action,
        report: UsageReport,
        earlier_usage: Option<UsageReport>,
    ) -> ServiceFuture<'_, UsageStatus>;
    /// Records statistics for a response that a listener sent to a tenant. Never blocks.
    fn record_outcomes(&self, outcomes: &RequestOutcomes);
    /// Records a request that a listener refused. Never blocks.
    fn record_refusal(&self, call: &RefusedCall);
    /// Returns the id of a tenant's latest erasure, or 0 if there is none. A cache of names must be
    /// cleared when this id changes. Never blocks.
    fn last_erasure(&self, tenant: &str) -> u64;
    /// Returns a pseudonym of the person that a record concerns, if any. An action that has it as
    /// its `context.data_subject` is erased together with that person.
    fn data_subject_of(&self, id: DecisionId) -> ServiceFuture<'_, Option<String>>;
    /// Returns `stored_name` if it identifies the record's user, or a pseudonym if it was redacted.
    fn user_of(&self, id: DecisionId, stored_name: String) -> ServiceFuture<'_, String>;
    /// Records an event in a coding agent's session. Closes the approvals that the agent's user has
    /// answered at the terminal, and raises the `hook-bypassed` alarm if a tool ran without a
    /// decision. A closed approval cannot authorize any action.
    ///
    /// # Errors
    /// Fails if the tenant is unknown or the leader of the agent's partition does not respond.
    fn report_hook_event<'a>(
        &'a self,
        tenant: &'a str,
        agent: &'a str,
        session: &'a str,
        event: HookEvent,
    ) -> ServiceFuture<'a, ()>;
    /// Raises the `hook-bypassed` alarm on this node, which reports that an agent's hook has
    /// stopped requesting decisions. Never blocks.
    fn report_missing_hook(&self, tenant: &str, agent: &str);
    /// Returns the results of this node's readiness checks. The node is ready if all of them pass.
    fn readiness_checks(&self) -> Vec<ReadyCheck>;

    /// Authenticates a credential and returns the caller that it identifies. Never blocks.
    ///
    /// # Errors
    /// Returns `unauthenticated` if the credential is unknown, revoked or expired. Returns
    /// `control-group-unreachable` if this node has had no contact with the control group for too
    /// long, or `not-ready` if it has had none since it started. The node may then have missed
    /// revocations, so it rejects all callers.
    fn identify(&self, proof: &Proof) -> Result<Caller, Problem>;
    /// Catches up with the control group if this node is too far out of date to authenticate callers.
    ///
    /// # Errors
    /// Returns `no-quorum` if that does not succeed.
    fn restore_contact(&self) -> ServiceFuture<'_, ()>;
    /// Like [`Service::identify`], but uses this node's last known credentials even if they are
    /// stale. A recently revoked credential may be accepted, so use this only for routes for which
    /// [`is_served_without_contact`] returns `true`.
    fn identify_as_last_known(&self, proof: &Proof) -> Option<Caller>;
    /// Like [`Service::identify`], but waits briefly if the signing keys of a token's issuer are
    /// still being fetched, or if the admin token is still being registered.
    fn identify_or_wait<'a>(&'a self, proof: &'a Proof) -> ServiceFuture<'a, Caller>;
    /// Issues a single-use ticket that any node can exchange for `secret`. `credential` is the id
    /// of the requesting caller's credential.
    fn issue_ticket(&self, credential: &str, secret: String) -> String;
    /// Exchanges a ticket for its secret.
    ///
    /// # Errors
    /// Returns `unauthenticated` if the ticket was already used or has expired.
    fn redeem_ticket<'a>(&'a self, ticket: &'a str) -> ServiceFuture<'a, String>;
    /// Starts a login session for `caller`, and returns the secret for [`Proof::Session`].
    fn start_session<'a>(&'a self, caller: &'a Caller) -> ServiceFuture<'a, String>;
    /// Ends a login session. Returns `false` if some nodes may still accept its secret, in which case
    /// this node keeps trying in the background.
    fn end_session<'a>(&'a self, secret: &'a str) -> BoxFuture<'a, bool>;
    /// Returns `true` if `text` is a token that claims to come from a registered issuer. The token
    /// is not verified.
    fn is_issuer_token(&self, text: &str) -> bool;
    /// Fails if the caller's credential has been revoked or has expired since the caller was
    /// authenticated.
    ///
    /// # Errors
    /// Returns the same errors as [`Service::identify`].
    fn check_caller(&self, caller: &Caller) -> Result<(), Problem>;
    /// Checks a client address against the block list. Never blocks.
    ///
    /// # Errors
    /// Returns `forbidden` if the address is on the list.
    fn check_address(&self, address: IpAddr) -> Result<(), Problem>;

    /// Checks that data residency allows this node to accept an agent's actions. If `agent` is
    /// `None`, the check passes if the node may accept actions for any of the tenant's homes.
    /// Listeners call this method to refuse requests early. [`Service::decide`] still checks each
    /// action.
    ///
    /// # Errors
    /// Returns `residency-redirect` if the actions must be sent to another node.
    fn check_residency(&self, tenant: &str, agent: Option<&str>) -> Result<(), Problem>;

    /// Returns the tenant that an audit record belongs to.
    ///
    /// # Errors
    /// Returns `not-found` if the record does not exist or has no tenant.
    fn tenant_of(&self, id: DecisionId) -> ServiceFuture<'_, String>;
    /// Returns the action stored in a decision record. Returns `None` if the record is not a
    /// decision or its body is no longer available.
    fn action_of(&self, id: DecisionId) -> ServiceFuture<'_, Option<Action>>;
    /// Returns the latest checkpoint of a Raft group's audit log, in the signed note format
    /// (c2sp.org/signed-note).
    fn checkpoint(&self, group: GroupId) -> ServiceFuture<'_, String>;
    /// Returns a checkpoint, tile or entry bundle of a Raft group's audit log
    /// (c2sp.org/tlog-tiles), fetched from any node that has it.
    fn published_resource(&self, group: GroupId, resource: Resource) -> ServiceFuture<'_, Bytes>;

    /// Returns the handlers of the administration API.
    fn handlers(&self) -> &Handlers;
}

/// Returns `true` if a node serves `route` to callers with `role` even when it has lost contact with
/// the control group and may have missed revocations. See [`Availability::Recovery`].
pub fn is_served_without_contact(route: &Route, role: Role) -> bool {
    route.availability == Availability::Recovery && (route.permission.is_none() || role == Role::Root)
}

/// Whether an operation saw the latest control state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// It saw every change that was committed before the request arrived.
    Current,
    /// The node could not reach the control group, and used its last known control state.
    PossiblyStale,
}

/// The response to an operation, together with the freshness of the control state that it is based on.
pub struct Served<T> {
    /// The handler's response.
    pub response: T,
    /// The result of the read barrier.
    pub freshness: Freshness,
}

impl dyn Service {
    /// Checks that `caller` has the permission that the operation declares, then executes the
    /// operation on behalf of `caller`.
    ///
    /// # Errors
    /// Returns `unauthenticated` or `forbidden` if the caller may not perform the operation, and
    /// `not-found` if the operation refers to another tenant's record. Errors from
    /// [`Handlers::execute`] are passed through.
    pub async fn call<O: Operation>(&self, caller: &Arc<Caller>, operation: O) -> Result<O::Response, Problem> {
        let served = self.call_erased(caller, Box::new(operation)).await?;
        Ok(*served.response.downcast().expect("an operation returns its own response type"))
    }

    /// Like `call`, but for an operation of any type. It returns the same errors.
    pub async fn call_erased(
        &self,
        caller: &Arc<Caller>,
        mut operation: Box<dyn ErasedOperation>,
    ) -> Result<Served<ErasedResponse>, Problem> {
        let route = operation.route();
        match self.check_not_revoked(caller) {
            Err(problem) if problem.code.class() == Class::Retry && is_served_without_contact(route, caller.role) => {}
            result => result?,
        }
        if let Some(record) = operation.check_permission(caller)? {
            self.check_record_tenant(caller, record).await?;
        }
        operation.start(self.handlers(), caller).await
    }

    /// Fails if the caller's credential has been revoked since it was presented. This check is
    /// needed because a stream, such as a live stream of audit records, can stay open after its
    /// credential is revoked.
    ///
    /// # Errors
    /// Returns the same errors as [`Service::identify`].
    pub fn check_not_revoked(&self, caller: &Caller) -> Result<(), Problem> {
        if caller.is_revocable() { self.check_caller(caller) } else { Ok(()) }
    }

    /// Fails if an audit record belongs to a tenant other than the caller's.
    ///
    /// # Errors
    /// Returns `not-found`, so that other tenants cannot learn that the record exists.
    pub async fn check_record_tenant(&self, caller: &Caller, id: DecisionId) -> Result<(), Problem> {
        match &caller.tenant {
            Some(caller_tenant) if self.tenant_of(id).await? != *caller_tenant => {
                Err(Problem::new(Code::NotFound, format!("there is no record {id}")))
            }
            _ => Ok(()),
        }
    }
}

/// The [`Operation::Response`] of an [`ErasedOperation`].
pub type ErasedResponse = Box<dyn Any + Send>;

/// An [`Operation`] as a trait object, so that the code that dispatches operations is compiled once
/// instead of once for each of them.
pub trait ErasedOperation: Send {
    /// Returns [`Operation::ROUTE`].
    fn route(&self) -> &'static Route;
    /// Calls [`Operation::authorize`].
    fn check_permission(&mut self, caller: &Caller) -> Result<Option<DecisionId>, Problem>;
    /// Calls [`Handlers::execute`].
    fn start(
        self: Box<Self>,
        handlers: &Handlers,
        caller: &Arc<Caller>,
    ) -> ServiceFuture<'static, Served<ErasedResponse>>;
}

impl<O: Operation> ErasedOperation for O {
    fn route(&self) -> &'static Route {
        &O::ROUTE
    }

    fn check_permission(&mut self, caller: &Caller) -> Result<Option<DecisionId>, Problem> {
        self.authorize(caller)
    }

    fn start(
        self: Box<Self>,
        handlers: &Handlers,
        caller: &Arc<Caller>,
    ) -> ServiceFuture<'static, Served<ErasedResponse>> {
        let served = handlers.execute(caller, *self);
        Box::pin(async move {
            let Served { response, freshness } = served.await?;
            Ok(Served { response: Box::new(response) as ErasedResponse, freshness })
        })
    }
}

type Handler<O> = Arc<dyn Fn(Arc<Caller>, O) -> ServiceFuture<'static, <O as Operation>::Response> + Send + Sync>;

/// Brings this node's control state up to date, as far as an operation's [`Availability`] requires.
pub type ReadBarrier = Box<dyn Fn(Availability) -> ServiceFuture<'static, Freshness> + Send + Sync>;

/// The dispatcher, which maps the name of each API operation to its handler. Each feature registers its
/// own handlers.
///
/// Every operation passes the [`ReadBarrier`] first, so a handler can read this node's copy of the
/// control state and of the topology directly.
#[derive(Default)]
pub struct Handlers {
    by_name: BTreeMap<&'static str, Box<dyn Any + Send + Sync>>,
    topology: Option<Arc<TopologyWatch>>,
    read_barrier: Option<ReadBarrier>,
}

impl Handlers {
    /// Creates a handler table that refuses operations with `not-ready` until this node knows the
    /// cluster's partitions. Without this check, an operation would query zero partitions and could
    /// wrongly report that there are no agents, that there are no holds, or that an erasure is
    /// complete.
    ///
    /// Until then, the node serves only its status, the member list and the caller's identity.
    /// These help an operator find out what the node is waiting for.
    pub fn new(topology: Arc<TopologyWatch>, read_barrier: ReadBarrier) -> Self {
        Self { by_name: BTreeMap::new(), topology: Some(topology), read_barrier: Some(read_barrier) }
    }

    /// Starts registering handlers that receive `feature` as their first argument.
    pub fn for_feature<'a, F>(&'a mut self, feature: &'a Arc<F>) -> Registration<'a, F> {
        Registration { handlers: self, feature }
    }

    /// Executes an operation that has already been authorized.
    ///
    /// # Errors
    /// Returns `not-ready` if this node has not joined its cluster, `no-quorum` if the operation does
    /// not pass the read barrier, and any error of the handler.
    pub fn execute<O: Operation>(
        &self,
        caller: &Arc<Caller>,
        operation: O,
    ) -> ServiceFuture<'static, Served<O::Response>> {
        let handler: Handler<O> = match self.find(&O::ROUTE) {
            Ok(handler) => Arc::clone(handler.downcast_ref().expect("operations have unique names")),
            Err(problem) => return Box::pin(std::future::ready(Err(problem))),
        };
        let read_barrier = self.pass_read_barrier(O::ROUTE.availability);
        let caller = caller.clone();
        Box::pin(async move {
            let freshness = read_barrier.await?;
            match handler(caller, operation).await {
                Ok(response) => Ok(Served { response, freshness }),
                Err(problem) => Err(qualify_error(problem, freshness)),
            }
        })
    }

    fn pass_read_barrier(&self, availability: Availability) -> ServiceFuture<'static, Freshness> {
        match &self.read_barrier {
            Some(read_barrier) => read_barrier(availability),
            // The scripted service of the listeners' tests has no control state.
            None => Box::pin(std::future::ready(Ok(Freshness::Current))),
        }
    }

    /// Returns the [`Handler`] of a route, or an error if this node cannot serve the route yet.
    fn find(&self, route: &Route) -> Result<&(dyn Any + Send + Sync), Problem> {
        let is_served_before_join =
            [GetStatus::ROUTE.name, ListMembers::ROUTE.name, GetCaller::ROUTE.name].contains(&route.name);
        if !is_served_before_join
            && let Some(topology) = &self.topology
            && let Err(problem) = check_joined(&topology.latest())
        {
            sometimes!(true, "an operation was refused before the node had joined");
            return Err(problem);
        }
        self.by_name.get(route.name).map(Box::as_ref).ok_or_else(|| {
            Problem::new(Code::Internal, format!("internal error: the API operation {} has no handler", route.name))
        })
    }
}

/// Replaces `not-found` with a retryable error if this node's control state may be stale, because the item
/// may then exist after all.
fn qualify_error(problem: Problem, freshness: Freshness) -> Problem {
    if problem.code != Code::NotFound || freshness == Freshness::Current {
        return problem;
    }
    let detail = format!("{}, but this node cannot reach the control group to confirm that", problem.detail);
    Problem::new(Code::NoQuorum, detail).retry_after_ms(500)
}

/// Registers the handlers of one feature.
pub struct Registration<'a, F> {
    handlers: &'a mut Handlers,
    feature: &'a Arc<F>,
}

impl<F: Send + Sync + 'static> Registration<'_, F> {
    /// Registers the handler of an operation.
    pub fn on<O, R>(&mut self, handler: impl Fn(Arc<F>, Arc<Caller>, O) -> R + Send + Sync + 'static) -> &mut Self
    where
        O: Operation,
        R: Future<Output = Result<O::Response, Problem>> + Send + 'static,
    {
        let feature = self.feature.clone();
        let handler: Handler<O> = Arc::new(move |caller, request| handler(feature.clone(), caller, request).boxed());
        self.handlers.by_name.insert(O::ROUTE.name, Box::new(handler));
        self
    }
}
