//! A view of the service that is restricted to one authenticated caller.
//!
//! Every listener accesses the service through an [`Authorized`]. A caller's role, tenant and
//! permitted agents are therefore enforced identically in all protocols, and every request goes
//! through the same admission control.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use nethical_cluster::runtime::api::{ErasedOperation, ErasedResponse, Served, Service};
use nethical_protocol::action::Action;
use nethical_protocol::api::{Operation, RefusedCall};
use nethical_protocol::control::caller::{Caller, Permission, Role};
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::admission::Admission;
use super::admission::cpu::{self, Account};
use super::submit::id;

mod claims;
mod decide;
mod usage;

/// How long `overloaded` is delayed for a request that submitted no actions, so that a client that retries
/// at once cannot spin. The delay is short, because the request's deadline may not have been read.
const EARLY_REJECTION_DELAY: Duration = Duration::from_millis(100);

/// The listener, route and client address through which a request arrived.
#[derive(Debug, Clone, Copy)]
pub struct RequestOrigin {
    /// The listener's name in metrics.
    pub listener: &'static str,
    /// The route's HTTP method and path. Both are empty if the listener has no routes.
    pub route: (&'static str, &'static str),
    /// The client's IP address.
    pub address: IpAddr,
}

/// A handle through which one request calls the service on behalf of its caller. Clones of the
/// handle belong to the same request.
#[derive(Clone)]
pub struct Authorized {
    /// The underlying service. Calling it directly bypasses the checks of this handle.
    pub service: Arc<dyn Service>,
    /// The caller on whose behalf the request runs.
    pub caller: Arc<Caller>,
    admission: Arc<Admission>,
    origin: RequestOrigin,
    account: Account,
    state: Arc<RequestState>,
}

/// The state that the handles of one request share. A weight estimates the processing cost of an
/// action, and is 1 for a small action.
#[derive(Default)]
struct RequestState {
    /// The weight of the actions that were valid and permitted.
    admissible_weight: AtomicU32,
    /// The weight of the valid and permitted actions that reached the cluster. It excludes actions
    /// that were refused because of overload.
    submitted_weight: AtomicU32,
    offloaded: Mutex<OffloadedCpuTime>,
    /// The longest retry delay of the request's `overloaded` errors, or 0 if it has none.
    retry_after_ms: AtomicU64,
    correlation_id: OnceLock<String>,
}

/// The CPU time that a request has used outside its own task.
#[derive(Default)]
struct OffloadedCpuTime {
    used: Duration,
    /// Whether the request has ended, so that its [`CpuMeter`] cannot charge any further time.
    is_charged: bool,
}

/// A guard that charges a request's CPU time on drop, so that a client cannot avoid the charge by
/// disconnecting early.
struct CpuMeter<'a> {
    request: &'a Authorized,
    used: Duration,
    is_refused: bool,
}

impl Drop for CpuMeter<'_> {
    fn drop(&mut self) {
        let Authorized { admission, account, state, caller, .. } = self.request;
        let [admissible, submitted] =
            [&state.admissible_weight, &state.submitted_weight].map(|weight| weight.load(Ordering::Relaxed));
        // Offloaded work that finishes after this point is charged by `charge_offloaded`.
        let charged = OffloadedCpuTime { used: Duration::ZERO, is_charged: true };
        let used = self.used + std::mem::replace(&mut *state.offloaded.lock(), charged).used;

        let is_padded =
            caller.role.has_permission(Permission::Decide) && cpu::is_padded(used, admissible.max(submitted));
        admission.cpu.charge(account, used, submitted, self.is_refused || is_padded);
    }
}

impl Authorized {
    /// Creates a handle for a request from `caller`.
    pub fn new(
        service: &Arc<dyn Service>,
        admission: &Arc<Admission>,
        caller: Arc<Caller>,
        origin: RequestOrigin,
    ) -> Self {
        let service = service.clone();
        let admission = admission.clone();
        let account = Account::new(caller.clone(), origin.address);
        Self { service, caller, admission, origin, account, state: Arc::default() }
    }

    /// Returns a handle for a new request from the same caller.
    pub fn next_request(&self) -> Self {
        Self { state: Arc::default(), ..self.clone() }
    }

    /// Waits until the caller has CPU time available.
    ///
    /// # Errors
    /// Returns `overloaded` if the wait times out.
    pub async fn throttle(&self) -> Result<(), Problem> {
        if self.admission.cpu.delay(&self.account).is_none() {
            return Ok(());
        }
        self.admission.cpu.admit(&self.account).await
    }

    /// Checks that `address` is not on the block list, or that the caller is exempt from blocks.
    ///
    /// # Errors
    /// Returns `forbidden` if the address is blocked.
    pub fn check_address(&self, address: IpAddr) -> Result<(), Problem> {
        if self.admission.is_exempt_from_blocks(&self.caller) { Ok(()) } else { self.service.check_address(address) }
    }

    /// Sets the id that the client has chosen for this request.
    pub fn set_correlation_id(&self, id: &str) {
        self.state.correlation_id.get_or_init(|| id.to_owned());
    }

    /// Returns the client's id for this request, or else a UUIDv7. The UUID is generated on first use,
    /// because that takes a system call and a decision has an id of its own.
    pub fn correlation_id(&self) -> &str {
        self.state.correlation_id.get_or_init(id::mint)
    }

    /// Runs a request and charges its CPU time to the caller. The time is measured unless an `estimate`
    /// is given. If the request is refused, the refusal is recorded.
    pub async fn run<T>(
        &self,
        estimate: Option<Duration>,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let mut meter = CpuMeter { request: self, used: estimate.unwrap_or_default(), is_refused: false };
        let outcome = if estimate.is_some() {
            work.await
        } else {
            self.admission.cpu.measure(&self.account, &mut meter.used, self.is_ordered(), work).await
        };

        if let Err(problem) = &outcome {
            // A repeated denial is the response to a valid action, so its CPU time is not wasted.
            meter.is_refused = problem.code.class() == Class::Refused && problem.code != Code::DenialRepeated;
            self.record_refusal(problem, self.correlation_id(), "", "");
            self.record_overload(problem);
        }

        let is_overloaded = outcome.is_err() && self.retry_after_ms().is_some();
        if is_overloaded && self.state.admissible_weight.load(Ordering::Relaxed) == 0 {
            self.admission.clock.sleep(EARLY_REJECTION_DELAY).await;
        }
        outcome
    }

    /// Charges CPU time that was used outside the request's task. It is wasted if the client has disconnected.
    fn charge_offloaded(&self, used: Duration) {
        let mut offloaded = self.state.offloaded.lock();
        if offloaded.is_charged {
            self.admission.cpu.charge(&self.account, used, 0, true);
        } else {
            offloaded.used += used;
        }
    }

    /// Returns how long the client should wait, if the request or one of its actions failed with `overloaded`.
    pub fn retry_after_ms(&self) -> Option<u64> {
        Some(self.state.retry_after_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0)
    }

    fn record_overload(&self, problem: &Problem) {
        if problem.code == Code::Overloaded {
            self.state.retry_after_ms.fetch_max(problem.retry_after_ms.unwrap_or(0).max(1), Ordering::Relaxed);
        }
    }

    /// Runs `work`, which parses a request of `bytes` bytes in its first poll. The large requests of a
    /// throttled caller are parsed outside the worker threads (see [`cpu`]).
    pub fn parse<T>(&self, bytes: usize, work: Pin<&mut impl Future<Output = T>>) -> impl Future<Output = T> {
        self.admission.cpu.parse(&self.account, bytes, self.is_ordered(), work)
    }

    /// The frames of a QUIC stream must be processed in order, whereas concurrent HTTP requests are unordered.
    fn is_ordered(&self) -> bool {
        self.origin.listener == "quic"
    }

    /// Charges the caller for the CPU time of sending a response of `bytes` bytes. This is a
    /// separate step because the response is sent after [`Authorized::run`] returns.
    pub fn charge_response(&self, bytes: u64) {
        let weight = self.state.submitted_weight.load(Ordering::Relaxed);
        self.admission.cpu.charge(&self.account, cpu::transfer_time(bytes), weight, false);
    }

    /// Records a refused request, together with the tenant and agent named in the request.
    pub fn record_refusal(&self, problem: &Problem, request_id: &str, tenant: &str, agent: &str) {
        let Some(call) = RefusedCall::from_problem(problem, request_id) else { return };
        // Ignore the tenant that an unauthenticated caller names. Otherwise, the caller could flood
        // any tenant's list of refused requests.
        let (tenant, credential) = match &*self.caller {
            Caller { role: Role::Public, .. } => ("", String::new()),
            caller => (caller.tenant.as_deref().unwrap_or(tenant), caller.credential.clone()),
        };
        let route = match self.origin.route {
            ("", _) => self.origin.listener.to_owned(),
            (method, path) => format!("{method} {path}"),
        };
        let address = self.origin.address.to_canonical().to_string();
        self.service
            .record_refusal(&RefusedCall { route, address, credential, ..call }.with_tenant_and_agent(tenant, agent));
    }

    /// Waits for one of the tenant's permits, then authorizes and executes an operation.
    ///
    /// # Errors
    /// Returns `forbidden` if the caller's address is blocked, `overloaded` if the wait times out, or
    /// any error from the service's `call` method.
    pub async fn call<O: Operation>(&self, operation: O) -> Result<O::Response, Problem> {
        let served = self.call_erased(Box::new(operation)).await?;
        Ok(*served.response.downcast().expect("an operation returns its own response type"))
    }

    /// Like [`Authorized::call`], but for an operation of any type. It returns the same errors.
    pub async fn call_erased(&self, operation: Box<dyn ErasedOperation>) -> Result<Served<ErasedResponse>, Problem> {
        self.check_address(self.origin.address)?;
        let route = operation.route();
        let _permit = self.admission.operations.admit(&self.caller, route).await?;
        self.service.call_erased(&self.caller, operation).await
    }

    /// Like [`Authorized::call`], but for a live audit stream, which already holds a permit of its own.
    pub async fn call_from_tail<O: Operation>(&self, operation: O) -> Result<O::Response, Problem> {
        // Check the address on every call, because the stream continues long after its request was
        // admitted.
        self.check_address(self.origin.address)?;
        self.service.call(&self.caller, operation).await
    }

    /// Checks that the caller of a long-lived stream still has a valid credential, and that its
    /// address has not been blocked in the meantime.
    ///
    /// # Errors
    /// Returns `unauthenticated`, `forbidden`, `not-ready` or `control-group-unreachable`.
    pub fn check_still_authorized(&self) -> Result<(), Problem> {
        self.check_address(self.origin.address).and_then(|()| self.service.check_not_revoked(&self.caller))
    }

    /// Checks that the caller's credential is still valid and grants `permission` in `tenant`. If
    /// `tenant` is `None`, the permission is required for all tenants.
    ///
    /// # Errors
    /// Returns `unauthenticated` if the credential has been revoked, or `forbidden` if it lacks the
    /// permission.
    pub fn check_permission(&self, permission: Permission, tenant: Option<&str>) -> Result<(), Problem> {
        self.service.check_not_revoked(&self.caller)?;
        self.caller.check_in(permission, tenant)
    }

    /// Checks data residency using only the caller's credential, so that a request can be
    /// redirected before its body is read. The check fails if this node is not allowed to process
    /// actions for the credential's tenant or agent.
    ///
    /// # Errors
    /// Returns `residency-redirect` if the caller must use a node in another region.
    pub fn check_residency(&self) -> Result<(), Problem> {
        let agent = match self.caller.agents.as_slice() {
            [agent] if !agent.contains('*') => Some(agent.as_str()),
            _ => None,
        };
        self.caller.tenant.as_deref().map_or(Ok(()), |tenant| self.service.check_residency(tenant, agent))
    }

    async fn check_record_access(&self, permission: Permission, id: DecisionId) -> Result<(), Problem> {
        self.check_permission(permission, self.caller.tenant.as_deref())?;
        self.service.check_record_tenant(&self.caller, id).await
    }

    /// Returns the action of decision `id`. The caller must have the `assert` permission and be
    /// allowed to act for the decision's agent.
    ///
    /// # Errors
    /// Returns `not-found` if the decision belongs to another tenant or agent, or if the content of
    /// its audit record is no longer available.
    pub async fn action_of(&self, id: DecisionId) -> Result<Action, Problem> {
        self.check_record_access(Permission::Assert, id).await?;
        let action = self.service.action_of(id).await?.filter(|action| self.caller.may_act_for(&action.agent));
        action.ok_or_else(|| {
            Problem::new(
                Code::NotFound,
                format!("no record of decision {id} was found, or this credential may not act for its agent"),
            )
        })
    }

    /// Settles the reservation of decision `id` by reporting the action's actual usage. The caller
    /// must have the `assert` permission and be allowed to act for the decision's agent.
    ///
    /// # Errors
    /// Returns `not-found` if the reservation belongs to another tenant or agent, `forbidden` if
    /// another caller owns it, or any error from the settlement itself.
    pub async fn settle(&self, id: DecisionId, outcome: ActionOutcome) -> Result<Settlement, Problem> {
        if self.caller.agents.is_empty() {
            self.check_record_access(Permission::Assert, id).await?;
        } else {
            // The caller is restricted to some agents, and only the action shows whose decision this is.
            self.action_of(id).await?;
        }
        self.state.submitted_weight.fetch_add(1, Ordering::Relaxed);
        self.service.settle(id, outcome, self.caller.owner_identity()).await
    }
}

#[cfg(test)]
mod tests;
