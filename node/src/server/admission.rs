//! Admission control, shared by the HTTP, gRPC and QUIC listeners. It limits the resources that
//! requests consume, so that one caller cannot make a node unavailable to other callers.
//!
//! | Resource | Protection | Implementation |
//! |---|---|---|
//! | requests per address | block list, bans and a rate limit | [`bans`], [`Admission::admit_address`] |
//! | connections and unread responses | the client that uses the most is disconnected | [`connections`] |
//! | request bytes and batched actions | a fair share per tenant | [`fair_share`] |
//! | administrative operations | a few permits per tenant | [`operations`] |
//! | CPU time spent outside decisions | a rate limit per credential and per tenant | [`cpu`] |
//! | actions | an optional rate limit per tenant | [`rates`] |
//!
//! The listeners do not estimate the cluster's load. Actions wait in a fair queue on the leader of their
//! partition, which sees the load of all listeners. A tenant's large HTTP batches also wait in the fair queue of
//! the listener's node before they are parsed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nethical_cluster::control::state::cache::ControlCache;
use nethical_cluster::decide::active_tenants::ActiveTenants;
use nethical_cluster::decide::scheduler::Scheduler;
use nethical_env::Clock;
use nethical_env::rate_limit::{RateLimiter, cost_of};
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{ACTIONS_IN_FLIGHT_MAX, BODIES_IN_FLIGHT_BYTES_MAX};

use crate::config::networks::client_identity;
use crate::telemetry::metrics::ListenerMetrics;
use bans::Bans;
use fair_share::{FairShare, Permit, holder_key};

pub mod bans;
pub(crate) mod connections;
pub(crate) mod cpu;
pub(crate) mod fair_share;
pub mod operations;
pub(crate) mod rates;

use cpu::CpuLimiter;
use operations::OperationLimiter;
use rates::ActionRateLimiter;

/// The operator's settings for admission control.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Whether every caller needs a credential. This is `false` in a development cluster, where callers
    /// on the same host can request decisions without one.
    pub requires_credentials: bool,
    /// The token issued to the person who started a development cluster. It grants every
    /// permission.
    pub developer_token: Option<String>,
    /// Maximum number of actions per second for each tenant, or 0 for no limit.
    pub actions_per_second: u32,
    /// Maximum number of requests per second from each client address, or 0 for no limit.
    pub requests_per_second: u32,
}

/// The handles that are needed to queue a batch before it is parsed.
pub struct BatchQueue {
    /// The node's fair queue.
    pub scheduler: Arc<Scheduler>,
    /// Provides the ids of tenants.
    pub control_cache: Arc<ControlCache>,
}

/// The state of admission control on one node.
pub struct Admission {
    /// The operator's settings for admission control.
    pub settings: Settings,
    /// Client addresses that are banned for sending too many bad requests.
    pub bans: Arc<Bans>,
    /// Per-tenant rate limits on actions, if the operator has configured a rate.
    pub rates: Option<ActionRateLimiter>,
    /// Per-caller limits on CPU time.
    pub cpu: CpuLimiter,
    /// The memory budget, in bytes, for requests in flight.
    pub request_bytes: Arc<FairShare>,
    batched_actions: Arc<FairShare>,
    /// Per-tenant limits on concurrent administrative operations.
    pub operations: OperationLimiter,
    address_limiter: RateLimiter<IpAddr>,
    /// This is `None` in tests without a cluster.
    pub(super) batch_queue: Option<BatchQueue>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) http_metrics: ListenerMetrics,
    pub(super) quic_metrics: ListenerMetrics,
}

impl Admission {
    /// Creates the admission control state for a node.
    pub fn new(
        settings: Settings,
        bans: Arc<Bans>,
        active_tenants: Arc<ActiveTenants>,
        batch_queue: Option<BatchQueue>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            rates: ActionRateLimiter::new(settings.actions_per_second, clock.clone()),
            cpu: CpuLimiter::new(active_tenants, clock.clone()),
            request_bytes: FairShare::new(BODIES_IN_FLIGHT_BYTES_MAX),
            batched_actions: FairShare::new(ACTIONS_IN_FLIGHT_MAX),
            operations: OperationLimiter::default(),
            address_limiter: RateLimiter::new(Duration::from_secs(1)),
            settings,
            bans,
            batch_queue,
            clock,
            http_metrics: ListenerMetrics::new("http"),
            quic_metrics: ListenerMetrics::new("quic"),
        })
    }

    /// Creates admission control state that is not shared with other nodes.
    #[cfg(test)]
    pub fn standalone(settings: Settings) -> Arc<Self> {
        Self::new(settings, Arc::default(), Arc::default(), None, Arc::new(nethical_env::clock::RealClock::new()))
    }

    /// Charges one request to the rate limit of `address`. The limit allows a burst of one second's
    /// worth of requests. Exempt addresses, such as proxies, are not limited.
    ///
    /// # Errors
    /// Returns `overloaded` if the limit is exceeded. The error includes the time until the next
    /// request is allowed.
    pub fn admit_address(&self, address: IpAddr) -> Result<(), Problem> {
        let rate = self.settings.requests_per_second;
        if rate == 0 || self.bans.is_exempt(address) {
            return Ok(());
        }

        let cost = cost_of(1, rate.into());
        self.address_limiter.try_charge(client_identity(address), cost, self.clock.now()).map_err(|delay| {
            let detail = format!(
                "rate limit exceeded: this node allows {rate} requests per second per address; slow \
                down and retry"
            );
            Problem::new(Code::Overloaded, detail).retry_after_ms(delay.as_millis() as u64 + 1)
        })
    }

    /// Returns `true` if `caller` is served even when its address is banned.
    ///
    /// Authenticated callers are exempt, because otherwise one misbehaving agent could lock out
    /// every client at its address, including the agent's operator.
    pub fn is_exempt_from_bans(&self, caller: &Caller) -> bool {
        caller.role != Role::Public
    }

    /// Returns `true` if `caller` is served even when its address is on the block list.
    ///
    /// Callers with the root role are exempt, so that blocking an address cannot lock out every
    /// administrator. No other caller is exempt.
    pub fn is_exempt_from_blocks(&self, caller: &Caller) -> bool {
        caller.role == Role::Root
    }

    /// Acquires a permit for the items of a batch. Each item uses a few kilobytes of memory while
    /// it is processed, however small it is in the request. A single action needs no permit.
    ///
    /// # Errors
    /// Returns `overloaded` if the caller's other batches have used up its fair share.
    pub fn admit_batch(&self, caller: &Caller, items: usize) -> Result<Option<Permit>, Problem> {
        if items <= 1 {
            return Ok(None);
        }
        let Some(permit) = self.batched_actions.try_acquire(&holder_key(caller, None), items) else {
            let detail = "your unfinished batch requests have used up your share of the node's memory; retry when \
                they have finished";
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
        };
        Ok(Some(permit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_batches_of_one_tenant_take_at_most_half_of_the_pool() {
        let admission = Admission::standalone(Settings::default());
        let [greedy, modest] =
            ["greedy", "modest"].map(|tenant| Caller { tenant: Some(tenant.to_owned()), ..Caller::root("a1") });
        let held: Vec<_> = std::iter::from_fn(|| admission.admit_batch(&greedy, 512).ok()).take(1_000).collect();
        assert_eq!(held.len() * 512, ACTIONS_IN_FLIGHT_MAX / 2);
        assert!(admission.admit_batch(&greedy, 1).is_ok() && admission.admit_batch(&modest, 1_000).is_ok());
        drop(held);
        assert!(admission.admit_batch(&greedy, 512).is_ok());
    }

    #[test]
    fn an_address_has_a_burst_of_one_second_and_others_are_not_affected() {
        let admission = Admission::standalone(Settings { requests_per_second: 2, ..Settings::default() });
        let admits = |last: u8| admission.admit_address(IpAddr::from([10, 0, 0, last])).is_ok();
        assert_eq!([1, 1, 1, 1, 2].map(admits), [true, true, true, false, true]);
    }
}
