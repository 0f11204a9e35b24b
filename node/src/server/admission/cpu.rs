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
//!
//! A share bounds the sum of a caller's time, but not the length of one poll. Parsing a large body
//! blocks a worker thread for tens of milliseconds, and with it the I/O driver that it may have
//! been running. A credential with such polls is therefore *isolated* while it is slowed or short
//! of CPU time: its requests are polled outside the worker threads, and those over HTTP take turns
//! on half of the cores.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

use nethical_cluster::admission::floods::Floods;
use nethical_env::Clock;
use nethical_env::rate_limit::RateLimiter;
use nethical_protocol::control::caller::{Caller, Permission, Role};
use nethical_protocol::error::{Code, Problem};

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
/// Longest delay that an account can accumulate.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// Longest wait of a request. A quick refusal would let a flood go on at full speed.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// Longest sleep between two looks at the accounts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// CPU time that a request takes outside its polls, in the kernel and in the HTTP library.
const TRANSFER: Duration = Duration::from_micros(50);
/// Further nanoseconds for each byte of its response. A stream of 2 Gbit/s counts as one core.
const TRANSFER_BYTE_NS: u64 = 4;
/// CPU time of one poll from which other tasks notice it.
const LONG_POLL: Duration = Duration::from_millis(1);
/// Time for which a long poll is remembered. It exceeds the pauses of a caller that is slowed.
const LONG_POLL_KEPT: Duration = Duration::from_secs(30);

/// The CPU accounts of all callers of a node.
pub struct CpuLimiter {
    accounts: RateLimiter<Arc<str>>,
    /// A credential has a delay here while its last long poll is remembered.
    long_polls: RateLimiter<Arc<str>>,
    /// Cores for the polls of isolated credentials.
    cores: Semaphore,
    floods: Arc<Floods>,
    clock: Arc<dyn Clock>,
}

/// The names under which a caller is charged.
#[derive(Debug, Clone)]
pub struct Account {
    /// Name of the caller's tenant among those that [`Floods`] watches.
    pub holder: Arc<str>,
    /// Keys of the credential and of its tenant. `None` for root and for the anonymous callers of a
    /// development cluster, who are never throttled.
    keys: Option<[Arc<str>; 2]>,
    /// True if the caller may ask for decisions, and so be part of its tenant's flood.
    is_agent: bool,
}

impl Account {
    /// Returns the account of a caller at an address.
    pub fn of(caller: &Caller, address: IpAddr) -> Self {
        let holder = holder_of(caller, Some(address));
        let keys = match caller.role {
            Role::Root => None,
            _ if caller.is_anonymous() => None,
            Role::Public => Some([client_of(address).to_string().into(), "strangers".into()]),
            role => {
                let class = if role.may(Permission::Decide) { "agents" } else { "people" };
                Some([format!("key {}", caller.credential).into(), format!("{class} of {holder}").into()])
            }
        };
        Self { holder, keys, is_agent: caller.role.may(Permission::Decide) }
    }
}

impl CpuLimiter {
    /// Creates accounts that ask `floods` whether other tenants use the cluster.
    pub fn new(floods: Arc<Floods>, clock: Arc<dyn Clock>) -> Self {
        let cores = Semaphore::new(std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1)));
        let accounts = RateLimiter::new(TOLERANCE).with_delay_max(DELAY_MAX);
        let long_polls = RateLimiter::default().with_delay_max(LONG_POLL_KEPT);
        Self { accounts, long_polls, cores, floods, clock }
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

    /// Returns the time until a caller has CPU time again; `None` if it need not wait.
    pub fn delay(&self, account: &Account) -> Option<Duration> {
        let now = self.clock.now();
        let delay = account.keys.iter().flatten().filter_map(|key| self.accounts.delay(key, now)).max();
        delay.filter(|_| self.floods.has_neighbours(&account.holder, now))
    }

    /// Runs a request, and adds the CPU time of each of its polls to `used`. If it `is_ordered`,
    /// it never waits for a core: it could be overtaken, or get a permit while nobody polls it.
    pub async fn measure<T>(
        &self,
        account: &Account,
        used: &mut Duration,
        is_ordered: bool,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        // Each reading of a thread's clock is a system call, and root is never charged.
        let Some([credential, _]) = &account.keys else { return work.await };
        loop {
            let is_isolated = self.is_isolated(account);
            let core = if is_isolated && !is_ordered { self.cores.acquire().await.ok() } else { None };
            let before = thread_time();
            let polled = std::future::poll_fn(|context| match is_isolated {
                true => Poll::Ready(tokio::task::block_in_place(|| work.as_mut().poll(context))),
                false => Poll::Ready(work.as_mut().poll(context)),
            })
            .await;
            let took = thread_time().saturating_sub(before);
            drop(core);
            *used += took;
            if took > LONG_POLL {
                self.long_polls.charge(credential.clone(), LONG_POLL_KEPT, self.clock.now());
            }
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => futures::pending!(),
            }
        }
    }

    /// True if a credential has had long polls, and is an agent of a slowed tenant or has used up
    /// half of a burst beside a neighbour.
    fn is_isolated(&self, account: &Account) -> bool {
        let (Some(keys), now) = (&account.keys, self.clock.now()) else { return false };
        let is_short = |key: &Arc<str>| self.accounts.delay(key, now.saturating_sub(TOLERANCE / 2)).is_some();
        self.long_polls.delay(&keys[0], now).is_some()
            && ((account.is_agent && self.floods.rate(&account.holder).is_some())
                || (keys.iter().any(is_short) && self.floods.has_neighbours(&account.holder, now)))
            && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
    }

    /// Charges a request. `weight` is that of its actions, in small actions.
    pub fn charge(&self, account: &Account, used: Duration, weight: u32, is_waste: bool) {
        let excess = used.saturating_sub(ALLOWANCE * weight);
        let Some(keys) = account.keys.as_ref().filter(|_| !excess.is_zero()) else { return };
        let excess = if is_waste { excess } else { excess / USEFUL_DISCOUNT };
        for (key, cost) in keys.iter().zip(WASTE_COST) {
            self.accounts.charge(key.clone(), excess * cost, self.clock.now());
        }
    }
}

/// True if a request for decisions took so much time beside its actions that it is mostly padding,
/// or mostly items that were refused.
pub fn is_padded(used: Duration, weight: u32) -> bool {
    used.saturating_sub(ALLOWANCE * weight) > ALLOWANCE
}

/// Estimates the CPU time in which a request is received and a response of this size is sent.
pub fn transfer_time(bytes: u64) -> Duration {
    TRANSFER + Duration::from_nanos(bytes.saturating_mul(TRANSFER_BYTE_NS))
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use nethical_env::clock::RealClock;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn account(credential: &str, role: Role, tenant: &str) -> Account {
        let caller = Caller { role, tenant: Some(tenant.to_owned()), ..Caller::root(credential) };
        Account::of(&caller, IpAddr::from([10, 0, 0, 1]))
    }

    fn limiter_beside(tenant: &str) -> CpuLimiter {
        let limiter = CpuLimiter::new(Arc::default(), Arc::new(RealClock::new()));
        let holder = crate::server::admission::fair_share::holder_for(tenant);
        let now = limiter.clock.now();
        limiter.floods.open(&holder, 1, now);
        (0..5).for_each(|_| limiter.floods.stay(&holder, now));
        limiter
    }

    #[test]
    fn waste_delays_the_credential_and_many_credentials_delay_their_tenants_agents() {
        let limiter = limiter_beside("quiet");
        let waste = |credential| limiter.charge(&account(credential, Role::Agent, "noisy"), 200 * MS, 0, true);
        let waits = |credential, role, tenant| limiter.delay(&account(credential, role, tenant)).is_some();
        waste("a");
        assert!(waits("a", Role::Agent, "noisy") && !waits("z", Role::Agent, "noisy"));
        ["b", "c", "d"].into_iter().for_each(waste);
        assert!(waits("z", Role::Agent, "noisy"), "new keys do not buy more time");
        assert!(!waits("o", Role::Operator, "noisy") && !waits("q", Role::Agent, "quiet"));
    }

    #[test]
    fn actions_and_useful_work_are_cheaper_than_waste() {
        let limiter = limiter_beside("quiet");
        let account = account("a", Role::Gateway, "busy");
        limiter.charge(&account, 900 * MS, 1_000, true);
        limiter.charge(&account, 2_000 * MS, 0, false);
        assert_eq!(limiter.delay(&account), None);
        limiter.charge(&account, 2_000 * MS, 0, false);
        assert!(limiter.delay(&account).is_some());
    }

    async fn long_poll(limiter: &CpuLimiter, account: &Account) {
        let mut used = Duration::ZERO;
        let begun = thread_time();
        let work = async {
            while thread_time() < begun + 10 * LONG_POLL {
                std::hint::spin_loop();
            }
        };
        limiter.measure(account, &mut used, false, work).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_the_poll_of_an_isolated_credential() {
        let request = async {
            let limiter = limiter_beside("quiet");
            let account = account("a", Role::Agent, "noisy");
            long_poll(&limiter, &account).await;
            assert!(!limiter.is_isolated(&account), "long polls within its share are honest work");
            limiter.charge(&account, 900 * MS, 0, true);
            let blocking = async {
                let (sender, receiver) = std::sync::mpsc::sync_channel(1);
                Handle::current().spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(5))
            };
            let mut used = Duration::ZERO;
            limiter.measure(&account, &mut used, false, blocking).await
        };
        assert_eq!(Handle::current().spawn(request).await.expect("it does not panic"), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn an_isolated_request_waits_for_a_core_unless_it_could_be_overtaken() {
        let limiter = limiter_beside("quiet");
        let account = account("a", Role::Agent, "noisy");
        long_poll(&limiter, &account).await;
        limiter.charge(&account, 900 * MS, 0, true);
        let held: Vec<_> = std::iter::from_fn(|| limiter.cores.try_acquire().ok()).collect();
        let runs = |is_ordered| {
            let mut used = Duration::ZERO;
            let polled = limiter.measure(&account, &mut used, is_ordered, async {}).now_or_never();
            polled.is_some()
        };
        assert!(runs(true) && !runs(false));
        drop(held);
        assert!(runs(false));
    }

    #[test]
    fn a_tenant_that_is_alone_is_not_throttled() {
        let limiter = limiter_beside("noisy");
        let account = account("a", Role::Agent, "noisy");
        limiter.charge(&account, 900 * MS, 0, true);
        assert_eq!(limiter.delay(&account), None);
    }
}
