//! Charges callers for the CPU time that their requests take at the listeners, including requests
//! that are refused. A caller that has used up its share waits before its next request is parsed.
//!
//! Decisions have their own load shedding ([`super::rates`]), so each action that reaches the
//! cluster comes with an allowance. The time beyond it is charged to the credential and to its
//! tenant:
//!
//! | Share of one core | Credential | Tenant |
//! |---|---|---|
//! | refused requests, and padding around actions | 1 % | 5 % |
//! | other requests | 25 % | 125 % |
//!
//! The limits bind only while another tenant uses the cluster. A tenant's agents and its people
//! have separate accounts, so that a flood cannot delay the operator who comes to stop it. Clients
//! without a credential count by address, and all of them as one tenant.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use nethical_cluster::admission::floods::Floods;
use nethical_env::Clock;
use nethical_protocol::control::caller::{Caller, Role, Verb};
use nethical_protocol::error::{Code, Problem};

use super::gcra::Gcra;
use crate::config::networks::client_of;
use crate::server::admission::fair_share::holder_of;
use crate::telemetry::metrics::THROTTLED_TOTAL;

/// CPU time that comes with each small action. An optimised build needs a tenth of it.
const ALLOWANCE: Duration = Duration::from_millis(1);
/// Time in which a credential and a tenant earn one unit of wasted CPU time, in the same unit.
const WASTE_COST: [u32; 2] = [100, 20];
/// Factor by which other CPU time is cheaper.
const USEFUL_DISCOUNT: u32 = 25;
/// Size of a burst: 100 ms of wasted CPU time for a credential.
const TOLERANCE: Duration = Duration::from_secs(10);
/// Longest wait of a request. A quick refusal would let a flood go on at full speed.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// Longest sleep between two looks at the accounts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The CPU accounts of all callers of a node.
pub struct CpuLimiter {
    accounts: Gcra<Arc<str>>,
    floods: Arc<Floods>,
    clock: Arc<dyn Clock>,
}

/// The names under which a caller is charged.
#[derive(Debug, Clone)]
pub struct Account {
    /// Name of the caller's tenant among those that [`Floods`] watches.
    holder: Arc<str>,
    /// Keys of the credential and of its tenant. `None` for root, who is never throttled.
    keys: Option<[Arc<str>; 2]>,
}

impl Account {
    /// Returns the account of a caller at an address.
    pub fn of(caller: &Caller, address: IpAddr) -> Self {
        let holder = holder_of(caller, Some(address));
        let keys = match caller.role {
            Role::Root => None,
            Role::Public => Some([client_of(address).to_string().into(), "strangers".into()]),
            role => {
                let class = if role.may(Verb::Decide) { "agents" } else { "people" };
                Some([format!("key {}", caller.credential).into(), format!("{class} of {holder}").into()])
            }
        };
        Self { holder, keys }
    }
}

impl CpuLimiter {
    /// Creates accounts that ask `floods` whether other tenants use the cluster.
    pub fn new(floods: Arc<Floods>, clock: Arc<dyn Clock>) -> Self {
        Self { accounts: Gcra::new(TOLERANCE), floods, clock }
    }

    /// Waits until a caller has CPU time left.
    ///
    /// # Errors
    /// `overloaded` if that takes more than a few seconds.
    pub async fn admit(&self, account: &Account) -> Result<(), Problem> {
        let until = self.clock.now() + WAIT_MAX;
        while let Some(delay) = self.delay(account) {
            let Some(left) = until.checked_sub(self.clock.now()) else {
                metrics::counter!(THROTTLED_TOTAL).increment(1);
                let detail = "this caller's earlier requests have used up its share of the node's CPU time";
                return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(delay.as_millis() as u64 + 1));
            };
            self.clock.sleep(delay.min(left).clamp(Duration::from_millis(1), POLL_INTERVAL)).await;
        }
        Ok(())
    }

    fn delay(&self, account: &Account) -> Option<Duration> {
        let now = self.clock.now();
        let delay = account.keys.iter().flatten().filter_map(|key| self.accounts.delay(key, now)).max();
        delay.filter(|_| self.floods.has_neighbours(&account.holder, now))
    }

    /// Charges a request. `weight` is that of its actions, in small actions.
    pub fn charge(&self, account: &Account, used: Duration, weight: u32, is_waste: impl FnOnce(Duration) -> bool) {
        let excess = used.saturating_sub(ALLOWANCE * weight);
        let Some(keys) = account.keys.as_ref().filter(|_| !excess.is_zero()) else { return };
        let excess = if is_waste(excess) { excess } else { excess / USEFUL_DISCOUNT };
        for (key, cost) in keys.iter().zip(WASTE_COST) {
            self.accounts.charge(key.clone(), excess * cost, self.clock.now());
        }
    }
}

/// True if a request for decisions took so much time beside its actions that it is mostly padding,
/// or mostly items that were refused.
pub fn is_padded(excess: Duration) -> bool {
    excess > ALLOWANCE
}

/// Runs a future, and adds the CPU time of each of its polls to `used`.
pub async fn measure<T>(used: &mut Duration, work: impl Future<Output = T>) -> T {
    let thread_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let mut work = pin!(work);
    std::future::poll_fn(|context| {
        let before = thread_time();
        let poll = work.as_mut().poll(context);
        *used += thread_time().saturating_sub(before);
        poll
    })
    .await
}

#[cfg(test)]
mod tests {
    use nethical_env::clock::RealClock;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn account(credential: &str, role: Role, tenant: &str) -> Account {
        let caller = Caller { role, tenant: Some(tenant.to_owned()), ..Caller::root(credential) };
        Account::of(&caller, IpAddr::from([10, 0, 0, 1]))
    }

    fn limiter_beside(tenant: &str) -> CpuLimiter {
        let limiter = CpuLimiter::new(Arc::default(), Arc::new(RealClock::new()));
        let (holder, now) = (crate::server::admission::fair_share::holder_for(tenant), limiter.clock.now());
        limiter.floods.open(&holder, 1, now);
        (0..5).for_each(|_| limiter.floods.stay(&holder, now));
        limiter
    }

    #[test]
    fn waste_delays_the_credential_and_many_credentials_delay_their_tenants_agents() {
        let limiter = limiter_beside("quiet");
        let waste = |credential| limiter.charge(&account(credential, Role::Agent, "noisy"), 200 * MS, 0, |_| true);
        let waits = |credential, role, tenant| limiter.delay(&account(credential, role, tenant)).is_some();
        waste("a");
        assert!(waits("a", Role::Agent, "noisy") && !waits("z", Role::Agent, "noisy"));
        ["b", "c", "d"].into_iter().for_each(waste);
        assert!(waits("z", Role::Agent, "noisy"), "new keys do not buy more time");
        assert!(!waits("o", Role::Operator, "noisy") && !waits("q", Role::Agent, "quiet"));
    }

    #[test]
    fn actions_and_useful_work_are_cheaper_than_waste() {
        let (limiter, account) = (limiter_beside("quiet"), account("a", Role::Gateway, "busy"));
        limiter.charge(&account, 900 * MS, 1_000, |_| true);
        limiter.charge(&account, 2_000 * MS, 0, |_| false);
        assert_eq!(limiter.delay(&account), None);
        limiter.charge(&account, 2_000 * MS, 0, |_| false);
        assert!(limiter.delay(&account).is_some());
    }

    #[test]
    fn a_tenant_that_is_alone_is_not_throttled() {
        let (limiter, account) = (limiter_beside("noisy"), account("a", Role::Agent, "noisy"));
        limiter.charge(&account, 900 * MS, 0, |_| true);
        assert_eq!(limiter.delay(&account), None);
    }
}
