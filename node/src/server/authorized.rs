//! The service as one authenticated caller may use it. Every listener goes through an
//! [`Authorized`], so a caller's role, tenant and agents bind in all protocols alike, and every
//! request passes the same admission control.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nethical_cluster::api::Service;
use nethical_protocol::action::Action;
use nethical_protocol::api::{Operation, RefusedCall};
use nethical_protocol::control::caller::{Caller, Permission, Role};
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::admission::Admission;
use super::admission::cpu::{self, Account};

mod claims;
mod decide;

/// The way by which a request came.
#[derive(Debug, Clone, Copy)]
pub struct Origin {
    /// Name of the listener in metrics.
    pub listener: &'static str,
    /// Method and path of the route. Both are empty for a listener without routes.
    pub route: (&'static str, &'static str),
    /// Address of the client.
    pub address: IpAddr,
}

/// The service in a caller's name, for one request. Clones belong to the same request.
#[derive(Clone)]
pub struct Authorized {
    /// The service itself, which authorizes nothing.
    pub service: Arc<dyn Service>,
    /// The caller.
    pub caller: Arc<Caller>,
    admission: Arc<Admission>,
    origin: Origin,
    account: Account,
    weight: Arc<Weights>,
}

/// Weights of a request's actions, in small actions.
#[derive(Default)]
struct Weights {
    /// Those that were valid and permitted.
    admissible: AtomicU32,
    /// Those of them that were not shed.
    passed: AtomicU32,
}

/// Charges a request's CPU time when it is dropped, so that a client gains nothing by leaving early.
struct CpuMeter<'a> {
    request: &'a Authorized,
    used: Duration,
    is_refused: bool,
}

impl Drop for CpuMeter<'_> {
    fn drop(&mut self) {
        let Authorized { admission, account, weight, caller, .. } = self.request;
        let [admissible, passed] = [&weight.admissible, &weight.passed].map(|it| it.load(Ordering::Relaxed));
        let is_padded = caller.role.may(Permission::Decide) && cpu::is_padded(self.used, admissible.max(passed));
        admission.cpu.charge(account, self.used, passed, self.is_refused || is_padded);
    }
}

impl Authorized {
    /// Binds the service to a caller.
    pub fn new(service: &Arc<dyn Service>, admission: &Arc<Admission>, caller: Arc<Caller>, origin: Origin) -> Self {
        let service = service.clone();
        let admission = admission.clone();
        let account = Account::of(&caller, origin.address);
        Self { service, caller, admission, origin, account, weight: Arc::default() }
    }

    /// Returns the same caller's handle for another request.
    pub fn next_request(&self) -> Self {
        Self { weight: Arc::default(), ..self.clone() }
    }

    /// Waits until the caller has CPU time left.
    ///
    /// # Errors
    /// `overloaded`.
    pub async fn throttle(&self) -> Result<(), Problem> {
        if self.admission.cpu.delay(&self.account).is_none() {
            return Ok(());
        }
        let _open = self.admission.rates.keep_slowed(&self.account.holder);
        self.admission.cpu.admit(&self.account).await
    }

    /// Fails if the caller may not use the address, because that is blocked.
    ///
    /// # Errors
    /// `forbidden`.
    pub fn check_address(&self, address: IpAddr) -> Result<(), Problem> {
        if self.admission.is_exempt_from_blocks(&self.caller, address) {
            Ok(())
        } else {
            self.service.check_address(address)
        }
    }

    /// Runs a request, and charges its CPU time to the caller. If it is refused, leaves a trace of
    /// that under `request_id`.
    pub async fn run<T>(&self, request_id: &str, work: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
        let mut meter = CpuMeter { request: self, used: Duration::ZERO, is_refused: false };
        // The frames of a QUIC stream have an order. Concurrent HTTP requests have none.
        let is_ordered = self.origin.listener == "quic";
        let outcome = self.admission.cpu.measure(&self.account, &mut meter.used, is_ordered, work).await;
        if let Err(problem) = &outcome {
            meter.is_refused = problem.code.class() == Class::Refused && problem.code != Code::DenialRepeated;
            self.trace(problem, request_id, ("", ""));
        }
        outcome
    }

    /// Charges the caller for sending a response, which happens after [`Authorized::run`].
    pub fn charge_response(&self, bytes: u64) {
        let weight = self.weight.passed.load(Ordering::Relaxed);
        self.admission.cpu.charge(&self.account, cpu::transfer_time(bytes), weight, false);
    }

    /// Leaves a trace of a refusal, with the tenant and agent that the request names.
    pub fn trace(&self, problem: &Problem, request_id: &str, (tenant, agent): (&str, &str)) {
        let Some(call) = RefusedCall::of(problem, request_id) else { return };
        // A caller without a credential could fill anybody's list.
        let (tenant, credential) = match &*self.caller {
            Caller { role: Role::Public, .. } => ("", String::new()),
            caller => (caller.tenant.as_deref().unwrap_or(tenant), caller.credential.clone()),
        };
        let route = match self.origin.route {
            ("", _) => self.origin.listener.to_owned(),
            (method, path) => format!("{method} {path}"),
        };
        let address = self.origin.address.to_canonical().to_string();
        self.service.refused(&RefusedCall { route, address, credential, ..call }.about(tenant, agent));
    }

    /// Authorizes and executes an operation.
    ///
    /// # Errors
    /// `forbidden` at a blocked address, or those of the service's `call`.
    pub async fn call<O: Operation>(&self, operation: O) -> Result<O::Response, Problem> {
        // A live tail outlasts the admission of its request.
        self.check_address(self.origin.address)?;
        self.service.call(&self.caller, operation).await
    }

    /// Fails if the caller of a stream is not admitted any more, or its address is blocked by now.
    ///
    /// # Errors
    /// `unauthenticated`, `forbidden` or `control-group-unreachable`.
    pub fn check_still_authorized(&self) -> Result<(), Problem> {
        self.check_address(self.origin.address).and_then(|()| self.service.check_admitted(&self.caller))
    }

    /// Fails if the caller may not do this in a tenant, or is not admitted any more. `None` stands
    /// for all tenants.
    ///
    /// # Errors
    /// `unauthenticated` or `forbidden`.
    pub fn check(&self, permission: Permission, tenant: Option<&str>) -> Result<(), Problem> {
        self.service.check_admitted(&self.caller)?;
        self.caller.check_in(permission, tenant)
    }

    /// Fails if the credential alone tells that this node may take none of the caller's actions.
    /// They need not be read then.
    ///
    /// # Errors
    /// `residency-redirect`.
    pub fn check_residency(&self) -> Result<(), Problem> {
        let agent = match self.caller.agents.as_slice() {
            [agent] if !agent.contains('*') => Some(agent.as_str()),
            _ => None,
        };
        self.caller.tenant.as_deref().map_or(Ok(()), |tenant| self.service.check_residency(tenant, agent))
    }

    async fn check_record(&self, permission: Permission, id: DecisionId) -> Result<(), Problem> {
        self.check(permission, self.caller.tenant.as_deref())?;
        self.service.check_record(&self.caller, id).await
    }

    /// Returns the action of a decision about an agent for which the caller vouches.
    ///
    /// # Errors
    /// `not-found` for other records, and if the body is gone.
    pub async fn action_of(&self, id: DecisionId) -> Result<Action, Problem> {
        self.check_record(Permission::Assert, id).await?;
        let action = self.service.action_of(id).await?.filter(|action| self.caller.may_act_for(&action.agent));
        action
            .ok_or_else(|| Problem::new(Code::NotFound, format!("there is no record {id} of this credential's agents")))
    }

    /// Settles a reservation of an agent for which the caller vouches.
    ///
    /// # Errors
    /// `not-found` for the reservations of others, or the problem of the settlement.
    pub async fn settle(&self, id: DecisionId, outcome: ActionOutcome) -> Result<Settlement, Problem> {
        match self.caller.agents.is_empty() {
            true => self.check_record(Permission::Assert, id).await?,
            false => drop(self.action_of(id).await?),
        }
        self.weight.passed.fetch_add(1, Ordering::Relaxed);
        self.service.settle(id, outcome).await
    }
}

#[cfg(test)]
mod tests;
