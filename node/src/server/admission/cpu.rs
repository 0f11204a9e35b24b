//! Charges callers for the CPU time that their requests consume in the listeners, including refused
//! requests. A caller that has used up its share must wait before its next request is parsed.
//!
//! Each request gets a free allowance of CPU time for every action that it submits to the cluster.
//! That work needs no limit here, because the leaders queue the actions fairly. Time beyond the
//! allowance is charged to two accounts, one for the credential and one for its tenant.
//!
//! CPU time is *wasted* if the request is refused or *padded*. A padded request takes far more time
//! than its actions justify. All other CPU time is *useful*. Each account may use the following
//! share of one core:
//!
//! | CPU time | Credential | Tenant |
//! |---|---|---|
//! | wasted | 1 % | 5 % |
//! | useful | 25 % | 125 % |
//!
//! The limits are enforced only while another tenant submits actions to this node, directly or
//! through another node.
//!
//! A tenant has separate accounts for its agents and its human users, so that runaway agents cannot
//! delay the operator who is trying to stop them. Unauthenticated clients are charged by address, and
//! together they are treated as one tenant.
//!
//! These shares limit a caller's total CPU time, but not the duration of a single poll of a
//! request's future. For example, parsing a large body blocks a Tokio worker thread for tens of
//! milliseconds. If that thread was also running Tokio's I/O driver, network I/O stalls too.
//!
//! To prevent such stalls, some polls are *isolated*: they run outside the worker threads. Together,
//! the isolated polls of HTTP requests may use at most half of the cores, and further ones wait in a
//! queue. The following polls are isolated:
//!
//! - For an agent that is close to its CPU limit, the poll that parses a large request.
//!   Other polls are not, because a legitimate tenant can have tens of thousands per second. This also
//!   leaves out decompression, and small requests that expand, such as AuthZEN batches.
//! - For any other caller that is close to its CPU limit, every poll. Its expensive requests, such as
//!   audit queries, cannot be recognised by their size.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Semaphore;

use nethical_cluster::decide::active_tenants::ActiveTenants;
use nethical_env::rate_limit::RateLimiter;
use nethical_env::{Clock, block_in_place};
use nethical_protocol::control::caller::{Caller, Permission, Role};
use nethical_protocol::error::{Code, Problem};

use crate::config::networks::client_identity;
use crate::server::admission::fair_share::holder_key;
use crate::telemetry::metrics::THROTTLED_TOTAL;

/// The CPU time that is free of charge for one small action. A larger action gets a multiple of
/// this, according to its weight. An optimised build uses only about a tenth of the allowance.
const ALLOWANCE: Duration = Duration::from_millis(1);
/// Multipliers for wasted CPU time: the first for the credential's account, the second for the
/// tenant's. With a multiplier of 100, wasting 1 ms is charged as 100 ms, which limits waste to 1 %
/// of a core.
const WASTE_MULTIPLIERS: [u32; 2] = [100, 20];
/// Useful CPU time is this many times cheaper than wasted CPU time. For example, a credential may
/// waste 1 % of a core, but may use 25 % for useful work.
const USEFUL_DISCOUNT: u32 = 25;
/// The charge that an account may accumulate before its requests must wait. This allows short
/// bursts. For example, a credential reaches 10 s by wasting 100 ms of CPU time, because
/// [`WASTE_MULTIPLIERS`] multiplies that time by 100.
const TOLERANCE: Duration = Duration::from_secs(10);
/// Maximum time that an account must wait to regain CPU time, however much it has used.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// Maximum time that a request waits for CPU time. Requests wait instead of failing fast, because
/// an immediate refusal would let the caller keep sending at full speed.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// Maximum time that a waiting request sleeps before it checks its accounts again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Estimated CPU time that the kernel and the HTTP library spend on a request. Measuring the polls
/// of the request's future does not capture this time.
const TRANSFER_BASE_TIME: Duration = Duration::from_micros(50);
/// Estimated additional CPU time per response byte, in nanoseconds. At this rate, sending 2 Gbit/s
/// counts as one core.
const TRANSFER_BYTE_NS: u64 = 4;
/// The size of an agent's smallest request that can be isolated. The costliest JSON of this size takes
/// about a millisecond to parse.
///
/// Each isolation moves a worker to another thread. Tokio starts a new thread if the previous one has
/// not run yet, so isolating short polls on a busy node would create hundreds of threads, each with
/// its own allocator heap.
const ISOLATED_BYTES_MIN: usize = 32 * 1024;
/// The size of the largest request whose CPU time is estimated from its size. Measuring it would
/// take two system calls per poll. The estimate is below [`ALLOWANCE`], so a valid action is never
/// charged.
const SMALL_REQUEST_BYTES_MAX: usize = 8 * 1024;
/// Estimated CPU time for a small request, in addition to the time per byte.
const SMALL_REQUEST_BASE_TIME: Duration = Duration::from_micros(50);
/// CPU time per byte for parsing the costliest JSON, in nanoseconds.
const PARSE_BYTE_NS: u64 = 32;

/// Tracks and limits the CPU time of all callers on a node.
pub struct CpuLimiter {
    accounts: RateLimiter<String>,
    /// Limits how many isolated requests are parsed concurrently.
    cores: Semaphore,
    /// The time from which no account has to wait. It lets most requests skip the lookup of their accounts.
    delayed_until_ms: AtomicU64,
    active_tenants: Arc<ActiveTenants>,
    clock: Arc<dyn Clock>,
}

/// The caller to which CPU time is charged.
#[derive(Debug, Clone)]
pub struct Account {
    caller: Arc<Caller>,
    address: IpAddr,
    /// `false` for callers with the root role, and for anonymous callers of a development cluster.
    is_limited: bool,
    /// Whether the caller may request decisions.
    is_agent: bool,
}

impl Account {
    /// Returns the account to charge for requests from `caller` at `address`.
    pub fn new(caller: Arc<Caller>, address: IpAddr) -> Self {
        let is_limited = caller.role != Role::Root && !caller.is_anonymous();
        let is_agent = caller.role.has_permission(Permission::Decide);
        Self { caller, address, is_limited, is_agent }
    }

    /// Returns the rate limiter keys of the credential and of its tenant.
    fn keys(&self) -> [String; 2] {
        if self.caller.role == Role::Public {
            return [client_identity(self.address).to_string(), "strangers".to_owned()];
        }
        let class = if self.is_agent { "agents" } else { "people" };
        [format!("key {}", self.caller.credential), format!("{class} of {}", holder_key(&self.caller, None))]
    }
}

impl CpuLimiter {
    /// Creates a limiter.
    pub fn new(active_tenants: Arc<ActiveTenants>, clock: Arc<dyn Clock>) -> Self {
        let cores = Semaphore::new(std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1)));
        let accounts = RateLimiter::new(TOLERANCE).with_delay_max(DELAY_MAX);
        Self { accounts, cores, delayed_until_ms: AtomicU64::new(0), active_tenants, clock }
    }

    /// Records that `tenant` is submitting actions, so that the limits apply to all other callers.
    pub fn mark_active(&self, tenant: &str) {
        self.active_tenants.mark_active(tenant, self.clock.now());
    }

    /// Returns `true` if the account has limits, and a tenant other than its own is active.
    fn is_enforced(&self, account: &Account, now: Duration) -> bool {
        account.is_limited && self.active_tenants.has_other_than(account.caller.tenant.as_deref(), now)
    }

    /// Waits until the account has CPU time available.
    ///
    /// # Errors
    /// Returns `overloaded` if the account still has no CPU time after 4 seconds.
    pub async fn admit(&self, account: &Account) -> Result<(), Problem> {
        let deadline = self.clock.now() + WAIT_MAX;
        while let Some(delay) = self.delay(account) {
            let Some(remaining) = deadline.checked_sub(self.clock.now()) else {
                metrics::counter!(THROTTLED_TOTAL).increment(1);
                let detail = "your recent requests have used up your share of the node's CPU time; slow down and retry";
                return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(delay.as_millis() as u64 + 1));
            };
            self.clock.sleep(delay.min(remaining).clamp(Duration::from_millis(1), POLL_INTERVAL)).await;
        }
        Ok(())
    }

    /// Returns the time until the account has CPU time available again, or `None` if the caller
    /// does not need to wait.
    pub fn delay(&self, account: &Account) -> Option<Duration> {
        let now = self.clock.now();
        // Most of the time no account has to wait, which saves building and looking up the keys.
        if now.as_millis() as u64 >= self.delayed_until_ms.load(Ordering::Relaxed) || !self.is_enforced(account, now) {
            return None;
        }
        account.keys().iter().filter_map(|key| self.accounts.delay(key, now)).max()
    }

    /// Runs the request `work`, and adds the CPU time of each poll to `used`.
    ///
    /// An isolated poll first waits for a permit to use a core. Setting `is_ordered` skips this wait.
    /// Use it for requests that must be processed in order, because a later request could otherwise
    /// overtake a waiting one. A waiting request could also receive the permit while no task is polling
    /// it, which would keep the permit from other requests.
    pub async fn measure<T>(
        &self,
        account: &Account,
        used: &mut Duration,
        is_ordered: bool,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        // This caller is never charged, so skip the measurement. Each read of the thread's CPU
        // clock would cost a system call.
        if !account.is_limited {
            return work.await;
        }
        let mut measured = poll_fn(|context| {
            let before = self.clock.thread_cpu_time();
            let polled = work.as_mut().poll(context);
            *used += self.clock.thread_cpu_time().saturating_sub(before);
            polled
        });

        // Poll by hand, because the choice to isolate is made again for every poll.
        loop {
            let polled = if !account.is_agent && self.is_near_limit(account) {
                self.poll_isolated(is_ordered, Pin::new(&mut measured)).await
            } else {
                futures::poll!(&mut measured)
            };
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => futures::pending!(),
            }
        }
    }

    /// Runs `work`, which parses a request of `bytes` bytes in its first poll, and isolates that poll if
    /// necessary. See [`Self::measure`] for `is_ordered`.
    pub async fn parse<T>(
        &self,
        account: &Account,
        bytes: usize,
        is_ordered: bool,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        let is_isolated = account.is_agent && bytes >= ISOLATED_BYTES_MIN && self.is_near_limit(account);
        if is_isolated && let Poll::Ready(output) = self.poll_isolated(is_ordered, work.as_mut()).await {
            return output;
        }
        work.await
    }

    /// Polls `work` once outside the worker threads. Unless `is_ordered` is set, first waits for a
    /// core.
    async fn poll_isolated<T>(&self, is_ordered: bool, mut work: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        let _core = if is_ordered { None } else { self.cores.acquire().await.ok() };
        poll_fn(|context| Poll::Ready(block_in_place(|| work.as_mut().poll(context)))).await
    }

    /// Returns `true` if the account has used half of its [`TOLERANCE`], and another tenant is active.
    fn is_near_limit(&self, account: &Account) -> bool {
        let now = self.clock.now();
        // An account that would have had to wait half a tolerance ago has used more than half of
        // it.
        let earlier = now.saturating_sub(TOLERANCE / 2);
        self.is_enforced(account, now) && account.keys().iter().any(|key| self.accounts.delay(key, earlier).is_some())
    }

    /// Charges the CPU time `used` by a request, minus the free allowance for its actions. `weight`
    /// is the total weight of those actions, where a small action weighs 1.
    pub fn charge(&self, account: &Account, used: Duration, weight: u32, is_waste: bool) {
        let excess = used.saturating_sub(ALLOWANCE * weight);
        if !account.is_limited || excess.is_zero() {
            return;
        }

        let now = self.clock.now();
        let excess = if is_waste { excess } else { excess / USEFUL_DISCOUNT };
        for (key, multiplier) in account.keys().into_iter().zip(WASTE_MULTIPLIERS) {
            let delay = self.accounts.charge(key, excess * multiplier, now);
            if !delay.is_zero() {
                self.delayed_until_ms.fetch_max((now + delay).as_millis() as u64 + 1, Ordering::Relaxed);
            }
        }
    }
}

/// Returns `true` if a decision request exceeded the free allowance for its actions by more than
/// [`ALLOWANCE`]. This indicates that the request consists mostly of filler data or of refused
/// batch items.
pub fn is_padded(used: Duration, weight: u32) -> bool {
    used.saturating_sub(ALLOWANCE * weight) > ALLOWANCE
}

/// Estimates the CPU time of an uncompressed decision request of `bytes` bytes. Returns `None` if the
/// request is so large that it must be measured.
pub fn estimate(bytes: usize) -> Option<Duration> {
    if bytes > SMALL_REQUEST_BYTES_MAX {
        return None;
    }
    Some(SMALL_REQUEST_BASE_TIME + Duration::from_nanos(bytes as u64 * PARSE_BYTE_NS))
}

/// Estimates the CPU time needed to receive a request and send a response of `bytes` bytes.
pub fn transfer_time(bytes: u64) -> Duration {
    TRANSFER_BASE_TIME + Duration::from_nanos(bytes.saturating_mul(TRANSFER_BYTE_NS))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::runtime::Handle;

    use nethical_cluster::decide::active_tenants::ACTIVE_FOR;
    use nethical_env::clock::RealClock;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn account(credential: &str, role: Role, tenant: &str) -> Account {
        let caller = Caller { role, tenant: Some(tenant.to_owned()), ..Caller::root(credential) };
        Account::new(Arc::new(caller), IpAddr::from([10, 0, 0, 1]))
    }

    fn limiter_beside(tenant: &str) -> CpuLimiter {
        let clock = Arc::new(RealClock::new());
        let active = Arc::<ActiveTenants>::default();
        active.mark_active(tenant, clock.now());
        CpuLimiter::new(active, clock)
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

    /// Returns a limiter, and an account that has used most of its CPU time.
    fn near_limit(role: Role) -> (CpuLimiter, Account) {
        let limiter = limiter_beside("quiet");
        let account = account("a", role, "noisy");
        assert!(!limiter.is_near_limit(&account));
        limiter.charge(&account, 900 * MS, 0, true);
        (limiter, account)
    }

    fn take_all_cores(limiter: &CpuLimiter) -> impl Sized {
        std::iter::from_fn(|| limiter.cores.try_acquire().ok()).collect::<Vec<_>>()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_an_isolated_request_is_parsed() {
        let request = async {
            let (limiter, account) = near_limit(Role::Agent);
            let blocking = pin!(async {
                let (sender, receiver) = std::sync::mpsc::sync_channel(1);
                Handle::current().spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(5))
            });
            limiter.parse(&account, ISOLATED_BYTES_MIN, false, blocking).await
        };
        assert_eq!(Handle::current().spawn(request).await.expect("it does not panic"), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_request_waits_for_a_core_unless_it_is_small_or_could_be_overtaken() {
        let (limiter, account) = near_limit(Role::Agent);
        let runs = |bytes, is_ordered| limiter.parse(&account, bytes, is_ordered, pin!(async {})).now_or_never();
        let held = take_all_cores(&limiter);
        assert!(runs(ISOLATED_BYTES_MIN - 1, false).is_some() && runs(ISOLATED_BYTES_MIN, true).is_some());
        assert!(runs(ISOLATED_BYTES_MIN, false).is_none());
        drop(held);
        assert!(runs(ISOLATED_BYTES_MIN, false).is_some());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_the_first_poll_of_a_request_is_isolated() {
        let (limiter, account) = near_limit(Role::Agent);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let receiver = pin!(receiver);
        let mut request = pin!(limiter.parse(&account, ISOLATED_BYTES_MIN, false, receiver));
        assert!(futures::poll!(&mut request).is_pending());

        let _held = take_all_cores(&limiter);
        assert_eq!(sender.send(7), Ok(()));
        assert_eq!(request.now_or_never(), Some(Ok(7)));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn every_poll_of_an_operator_near_the_limit_is_isolated() {
        for (role, is_isolated) in [(Role::Operator, true), (Role::Agent, false)] {
            let (limiter, account) = near_limit(role);
            let _held = take_all_cores(&limiter);
            let mut used = Duration::ZERO;
            assert_eq!(limiter.measure(&account, &mut used, false, async {}).now_or_never().is_none(), is_isolated);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_limits_apply_until_the_other_tenant_becomes_inactive() {
        let (limiter, account) = near_limit(Role::Agent);
        limiter.mark_active("noisy");
        limiter.mark_active("noisy");
        assert!(limiter.delay(&account).is_some());

        limiter.clock.sleep(ACTIVE_FOR).await;
        assert_eq!(limiter.delay(&account), None);
    }

    #[test]
    fn a_tenant_that_is_alone_is_not_throttled() {
        let limiter = limiter_beside("noisy");
        let account = account("a", Role::Agent, "noisy");
        limiter.charge(&account, 900 * MS, 0, true);
        assert_eq!(limiter.delay(&account), None);
    }
}
