//! Admission control, which HTTP, gRPC and QUIC share. It bounds what a request causes, so that no
//! caller can take a node from the others.
//!
//! | Resource | Bound | Where |
//! |---|---|---|
//! | requests of an address | blocks, bans, a rate limit | [`bans`], [`Admission::admit_address`] |
//! | connections, and responses that wait to be read | the greediest client is disconnected | [`connections`] |
//! | bytes of requests; actions of batches; bulk reads | a fair share for each tenant | [`fair_share`] |
//! | CPU time beside decisions | a rate limit for each credential and tenant | [`cpu`] |
//! | actions | load shedding for tenants that flood | [`rates`] |

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nethical_cluster::admission::floods::Floods;
use nethical_env::Clock;
use nethical_env::rate_limit::{RateLimiter, cost_of};
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{BATCHED_ACTIONS_MAX, BODIES_BYTES_MAX};

use crate::config::networks::client_of;
use bans::Bans;
use fair_share::{FairShare, Permit, holder_of};

pub mod bans;
pub mod connections;
pub mod cpu;
pub mod fair_share;
pub mod rates;

use cpu::CpuLimiter;
use rates::Rates;

/// Maximum number of bulk reads that a node answers at once. Further ones wait: one caller's queries
/// must not delay the decisions of others.
const READS_MAX: usize = 64;
/// Longest wait of a bulk read for its turn.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Length of an admin token that nobody guesses: 128 bits as hex digits.
const STRONG_TOKEN_BYTES: usize = 32;

/// The operator's settings for admission control.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Token that may do everything; `None` in a development cluster, whose callers on this machine
    /// need none to ask.
    pub admin_token: Option<String>,
    /// Token of the person who started a development cluster. It may do everything.
    pub developer_token: Option<String>,
    /// Actions a second of each tenant; 0 for no limit.
    pub actions_per_second: u32,
    /// Requests a second of each address; 0 for no limit.
    pub requests_per_second: u32,
}

/// The state of admission control on one node.
pub struct Admission {
    /// The settings.
    pub settings: Settings,
    /// Addresses whose callers misbehave.
    pub bans: Arc<Bans>,
    /// Rates of tenants' actions.
    pub rates: Rates,
    /// CPU time of callers.
    pub cpu: CpuLimiter,
    /// Bytes of the requests that are being answered.
    pub request_bytes: Arc<FairShare>,
    batched_actions: Arc<FairShare>,
    reads: Arc<FairShare>,
    addresses: RateLimiter<IpAddr>,
    clock: Arc<dyn Clock>,
}

impl Admission {
    /// Creates the admission control of a node.
    pub fn new(settings: Settings, bans: Arc<Bans>, floods: Arc<Floods>, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            rates: Rates::new(settings.actions_per_second, floods.clone(), clock.clone()),
            cpu: CpuLimiter::new(floods, clock.clone()),
            request_bytes: FairShare::new(BODIES_BYTES_MAX),
            batched_actions: FairShare::new(BATCHED_ACTIONS_MAX),
            reads: FairShare::new(READS_MAX),
            addresses: RateLimiter::new(Duration::from_secs(1)),
            settings,
            bans,
            clock,
        })
    }

    /// Creates admission control that shares nothing with other nodes.
    #[cfg(test)]
    pub fn standalone(settings: Settings) -> Arc<Self> {
        Self::new(settings, Arc::default(), Arc::default(), Arc::new(nethical_env::clock::RealClock::new()))
    }

    /// Counts a request against the rate limit of its address, which allows a burst of one second.
    /// Proxies have no limit.
    ///
    /// # Errors
    /// `overloaded`, with the time until the next request fits.
    pub fn admit_address(&self, address: IpAddr) -> Result<(), Problem> {
        let rate = self.settings.requests_per_second;
        if rate == 0 || self.bans.is_exempt(address) {
            return Ok(());
        }

        let cost = cost_of(1, rate.into());
        self.addresses.try_charge(client_of(address), cost, self.clock.now()).map_err(|delay| {
            let detail = format!("this node takes {rate} requests a second from each address");
            Problem::new(Code::Overloaded, detail).retry_after_ms(delay.as_millis() as u64 + 1)
        })
    }

    /// True if a caller is served at a banned address. Otherwise, one agent could shut out everybody
    /// behind its address, and its operator too. An admin token that is short enough to guess does
    /// not pass, because the ban is what stops the guessing.
    pub fn is_exempt_from_bans(&self, caller: &Caller) -> bool {
        match caller.role {
            Role::Public => false,
            Role::Root => self.settings.admin_token.as_ref().is_some_and(|token| token.len() >= STRONG_TOKEN_BYTES),
            _ => true,
        }
    }

    /// True if a caller is served at a blocked address, so that no block can lock everybody out.
    /// The developer, and an admin token that is short enough to guess, pass only over loopback.
    pub fn is_exempt_from_blocks(&self, caller: &Caller, address: IpAddr) -> bool {
        caller.role == Role::Root && (self.is_exempt_from_bans(caller) || address.to_canonical().is_loopback())
    }

    /// Takes a permit for the items of a batch. Each takes a few kilobytes on its way, however few
    /// bytes it has in the request. A single action needs none.
    ///
    /// # Errors
    /// `overloaded` if the caller's other batches take up its share.
    pub fn admit_batch(&self, caller: &Caller, items: usize) -> Result<Option<Permit>, Problem> {
        let detail = "this caller's other batches take up its share of the node's memory";
        let crowded = || Problem::new(Code::Overloaded, detail).retry_after_ms(200);
        (items > 1).then(|| self.batched_actions.take(&holder_of(caller, None), items).ok_or_else(crowded)).transpose()
    }

    /// Waits for a caller's turn at a bulk read. The turn lasts until the result is dropped.
    ///
    /// # Errors
    /// `overloaded` if the turn does not come in time.
    pub async fn admit_read(&self, caller: &Caller) -> Result<impl Sized + use<'_>, Problem> {
        let holder = holder_of(caller, None);
        let turn = async {
            // A reader that is slowed holds no permit while it waits.
            let open = if caller.tenant.is_some() { Some(self.rates.read(&holder).await) } else { None };
            (open, self.reads.wait(&holder, 1).await)
        };
        let crowded = |_| Problem::new(Code::Overloaded, "too many queries wait at this node").retry_after_ms(1_000);
        tokio::time::timeout(READ_TIMEOUT, turn).await.map_err(crowded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_strong_admin_token_passes_a_block_from_another_machine() {
        let near = IpAddr::from([127, 0, 0, 1]);
        let far = IpAddr::from([10, 0, 0, 7]);
        let root = Caller::root("admin-token");
        let key = Caller { role: Role::ClusterAdmin, ..Caller::root("a1") };
        for (token, is_strong) in [("sesame".to_owned(), false), ("x".repeat(STRONG_TOKEN_BYTES), true)] {
            let admission = Admission::standalone(Settings { admin_token: Some(token), ..Settings::default() });
            assert_eq!(admission.is_exempt_from_blocks(&root, far), is_strong);
            assert!(admission.is_exempt_from_blocks(&root, near) && !admission.is_exempt_from_blocks(&key, near));
        }
    }

    #[test]
    fn the_batches_of_one_tenant_take_at_most_half_of_the_pool() {
        let admission = Admission::standalone(Settings::default());
        let [greedy, modest] =
            ["greedy", "modest"].map(|tenant| Caller { tenant: Some(tenant.to_owned()), ..Caller::root("a1") });
        let held: Vec<_> = std::iter::from_fn(|| admission.admit_batch(&greedy, 512).ok()).take(1_000).collect();
        assert_eq!(held.len() * 512, BATCHED_ACTIONS_MAX / 2);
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
