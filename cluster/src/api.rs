//! The interface between the cluster and its listeners. A listener holds an `Arc<dyn Service>` and
//! uses nothing below it.
//!
//! Every call has a deadline, its own or the given one. Every call returns an answer or a coded
//! problem.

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
use nethical_protocol::api::{Answered, GetCaller, GetStatus, ListLogins, ListMembers, Operation, RefusedCall, Route};
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId};
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::Addresses;

use crate::runtime::topology::{TopologyWatch, check_joined};

/// Answer of a call.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, Problem>>;

/// The cluster as listeners see it. Its methods do not authorize the caller; `call` does, for the
/// operations of the administration API.
pub trait Service: Send + Sync + 'static {
    /// Decides actions. Returns one answer for each, in order; some may fail while others succeed.
    /// The caller has already checked the actions with `check_bounds`.
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<ItemAnswer>>;
    /// Addresses of the member to which this node forwards a partition's actions. `None` if it
    /// leads the partition itself, or knows no leader. Never waits.
    fn forwards_to(&self, group: GroupId) -> Option<Addresses>;
    /// Judges actions without deciding them. Writes, charges, opens and teaches nothing. Returns
    /// one answer for each, in order.
    fn dry_run(&self, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<DryRunAnswer>>;
    /// Reports the actual usage of an action with a reservation. A repeat returns the first record.
    fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Answer<'_, Settlement>;
    /// Counts a listener's answer to a tenant. Never waits.
    fn answered(&self, answered: &Answered);
    /// Keeps a trace of a call that a listener refused. Never waits.
    fn refused(&self, call: &RefusedCall);
    /// Closes a pending approval without an answer. It lets nothing through afterwards.
    ///
    /// # Errors
    /// `approval-conflict` or `approval-expired` if it is not pending any more.
    fn close_approval(&self, id: DecisionId) -> Answer<'_, ()>;
    /// Raises the alarm `hook-bypassed` on this node. Never waits.
    fn report_missing_hook(&self, tenant: &str, agent: &str);
    /// Named checks of this node. It is ready if all pass.
    fn ready(&self) -> Vec<ReadyCheck>;

    /// The caller that a credential proves. Never waits.
    ///
    /// # Errors
    /// `unauthenticated` if the credential is unknown, revoked or over. `control-group-unreachable` if this
    /// node has not heard for so long of revoked credentials that it admits nobody.
    fn identify(&self, proof: &Proof) -> Result<Caller, Problem>;
    /// Like [`Service::identify`], by the credentials as this node knew them last. One that has
    /// been revoked since passes, so this is only for the routes of [`is_served_in_outage`].
    fn identify_as_last_known(&self, proof: &Proof) -> Option<Caller>;
    /// Like [`Service::identify`], but waits a moment for the keys of a token's issuer.
    fn identify_or_wait<'a>(&'a self, proof: &'a Proof) -> Answer<'a, Caller>;
    /// Returns a ticket for a secret of the caller with this credential. Any node redeems it, once.
    fn issue_ticket(&self, credential: &str, secret: String) -> String;
    /// Returns the secret of a ticket.
    ///
    /// # Errors
    /// `unauthenticated` if the ticket was used or has expired.
    fn redeem_ticket<'a>(&'a self, ticket: &'a str) -> Answer<'a, String>;
    /// True if a text is a token of a declared issuer, valid or not.
    fn is_issuer_token(&self, text: &str) -> bool;
    /// Fails if a caller's credential has been revoked or has ended since it was identified.
    ///
    /// # Errors
    /// As [`Service::identify`].
    fn check_caller(&self, caller: &Caller) -> Result<(), Problem>;
    /// Fails if an address is on the block list. Never waits.
    ///
    /// # Errors
    /// `forbidden`.
    fn check_address(&self, address: IpAddr) -> Result<(), Problem>;

    /// Fails if this node may not take the actions of an agent, or for `None` of any agent of the
    /// tenant. It lets listeners refuse early: [`Service::decide`] checks each action anyway.
    ///
    /// # Errors
    /// `residency-redirect`.
    fn check_residency(&self, tenant: &str, agent: Option<&str>) -> Result<(), Problem>;

    /// Tenant of a record of the audit trail.
    ///
    /// # Errors
    /// `not-found` if there is no such record, or it has no tenant.
    fn tenant_of(&self, id: DecisionId) -> Answer<'_, String>;
    /// The action of a decision. `None` for other records, and if its body is gone.
    fn action_of(&self, id: DecisionId) -> Answer<'_, Option<Action>>;
    /// The newest checkpoint of a group's log, as a signed note.
    fn checkpoint(&self, group: GroupId) -> Answer<'_, String>;
    /// Published resource of a group's log (c2sp.org/tlog-tiles), fetched from any node that has
    /// it.
    fn published(&self, group: GroupId, resource: Resource) -> Answer<'_, Bytes>;

    /// The handlers of the administration API.
    fn handlers(&self) -> &Handlers;
}

/// True for the routes that a node serves although it has not heard of revocations lately. They
/// change nothing, and tell a caller only who it is and why nothing else works.
pub fn is_served_in_outage(route: &Route) -> bool {
    [GetStatus::ROUTE.name, GetCaller::ROUTE.name, ListLogins::ROUTE.name].contains(&route.name)
}

impl dyn Service {
    /// Authorizes an operation as its declaration says, and executes it in the caller's name.
    ///
    /// # Errors
    /// `unauthenticated` or `forbidden`; `not-found` for a record of another tenant; or the
    /// problem of the operation's handler.
    pub async fn call<O: Operation>(&self, caller: &Arc<Caller>, mut operation: O) -> Result<O::Response, Problem> {
        match self.check_admitted(caller) {
            Err(problem) if problem.code == Code::ControlGroupUnreachable && is_served_in_outage(&O::ROUTE) => {}
            admitted => admitted?,
        }
        if let Some(record) = operation.authorize(caller)? {
            self.check_record(caller, record).await?;
        }
        self.handlers().execute(caller, operation).await
    }

    /// Fails if the caller's credential has been revoked since it was shown. Streams and tails live
    /// longer than that.
    ///
    /// # Errors
    /// As [`Service::identify`].
    pub fn check_admitted(&self, caller: &Caller) -> Result<(), Problem> {
        let is_irrevocable = matches!(caller.role, Role::Root | Role::Public) || caller.is_anonymous();
        if is_irrevocable { Ok(()) } else { self.check_caller(caller) }
    }

    /// Fails if a record is not of the caller's tenant.
    ///
    /// # Errors
    /// `not-found`, so that other tenants do not learn that it exists.
    pub async fn check_record(&self, caller: &Caller, id: DecisionId) -> Result<(), Problem> {
        match &caller.tenant {
            Some(own) if self.tenant_of(id).await? != *own => {
                Err(Problem::new(Code::NotFound, format!("there is no record {id}")))
            }
            _ => Ok(()),
        }
    }
}

type Handler<O> = Box<dyn Fn(Arc<Caller>, O) -> Answer<'static, <O as Operation>::Response> + Send + Sync>;

/// The handler of each operation, by the operation's name. Each feature registers its own.
#[derive(Default)]
pub struct Handlers {
    by_name: BTreeMap<&'static str, Box<dyn Any + Send + Sync>>,
    topology: Option<Arc<TopologyWatch>>,
}

impl Handlers {
    /// Handlers that refuse with `not-ready` until this topology has partitions. Otherwise, "no
    /// partition" would pass for "no agent", "no hold" or "erased everywhere". Only the operations
    /// that show what the node waits for are served before.
    pub fn once_joined(topology: Arc<TopologyWatch>) -> Self {
        Self { by_name: BTreeMap::new(), topology: Some(topology) }
    }

    /// Begins to register handlers that get this feature as their first argument.
    pub fn of<'a, F>(&'a mut self, feature: &'a Arc<F>) -> Registration<'a, F> {
        Registration { handlers: self, feature }
    }

    /// Executes an operation that is authorized already.
    pub fn execute<O: Operation>(&self, caller: &Arc<Caller>, operation: O) -> Answer<'static, O::Response> {
        let is_early = [GetStatus::ROUTE.name, ListMembers::ROUTE.name, GetCaller::ROUTE.name].contains(&O::ROUTE.name);
        if let Some(topology) = self.topology.as_ref().filter(|_| !is_early)
            && let Err(problem) = check_joined(&topology.now())
        {
            return async { Err(problem) }.boxed();
        }
        match self.by_name.get(O::ROUTE.name).and_then(|handler| handler.downcast_ref::<Handler<O>>()) {
            Some(handler) => handler(caller.clone(), operation),
            None => async { Err(Problem::new(Code::Internal, format!("{} has no handler", O::ROUTE.name))) }.boxed(),
        }
    }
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
        let handler: Handler<O> = Box::new(move |caller, request| handler(feature.clone(), caller, request).boxed());
        self.handlers.by_name.insert(O::ROUTE.name, Box::new(handler));
        self
    }
}
