//! Decides where an action is evaluated: directly on an async runtime thread, or on a thread pool.
//!
//! Most evaluations take less time than a handoff to another thread. A long one on a runtime thread would
//! delay heartbeats and other tenants' actions, so large actions are *offloaded* to a pool. A small action
//! can be slow too, for example a shell script whose functions call each other, but this shows only
//! afterwards. A tenant whose small actions were slow therefore has all its actions offloaded for a while.
//!
//! Offloading every action costs more than half of the throughput, so a few outliers on a busy host must not
//! trigger it. Slowness is therefore detected with a cumulative sum (CUSUM; Page, "Continuous Inspection
//! Schemes", 1954) of the CPU time above an allowance.
//!
//! Small actions have their own pool, because a large action can occupy a thread for over a second. Each
//! tenant has at most one job in a pool's queue, so each pool serves the tenants round-robin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::{BlockingPool, Clock, run_blocking};

/// Maximum text size, in bytes, of an action that is evaluated on a runtime thread. Evaluating this much
/// ordinary text takes about half a millisecond.
pub const INLINE_BYTES_MAX: usize = 16 * 1024;
/// The average CPU time that the evaluations of a tenant's small actions may take.
const ALLOWANCE: Duration = Duration::from_millis(1);
/// A tenant is offloaded when its evaluations have exceeded their allowances by this much in total.
const EXCESS_MAX: Duration = Duration::from_millis(10);
/// The tenant is offloaded for this multiple of the excess. Its slow evaluations can thus occupy each runtime
/// thread for about a tenth of the time.
const OFFLOAD_FACTOR: u32 = 10;
/// The longest time for which a tenant stays offloaded after its last slow evaluation.
const OFFLOAD_TIME_MAX: Duration = Duration::from_secs(10);

/// Schedules the evaluations of one node. It tracks only tenants that were recently slow or wait for a pool.
pub struct Scheduler {
    /// The pools for small and for large actions.
    pools: [Arc<dyn BlockingPool>; 2],
    tenants: Mutex<BTreeMap<String, TenantState>>,
}

#[derive(Debug, Default)]
struct TenantState {
    /// The monotonic time until which small actions are offloaded too.
    offloaded_until: Duration,
    /// The cumulative CPU time above the allowance. Faster evaluations reduce it, but not below zero.
    excess: Duration,
    /// The monotonic time after which this state may be discarded.
    expires_at: Duration,
    /// One lock for each pool, which is held by the tenant's job in that pool's queue.
    queue_slots: [Arc<tokio::sync::Mutex<()>>; 2],
}

impl Scheduler {
    /// Creates a scheduler that offloads small actions to `small_pool` and large ones to `large_pool`.
    pub fn new(small_pool: Arc<dyn BlockingPool>, large_pool: Arc<dyn BlockingPool>) -> Self {
        Self { pools: [small_pool, large_pool], tenants: Mutex::default() }
    }

    /// Returns `true` if an action with `bytes` of text must be evaluated through [`Scheduler::offload`].
    pub fn must_offload(&self, clock: &dyn Clock, tenant: &str, bytes: usize) -> bool {
        bytes > INLINE_BYTES_MAX
            || self.tenants.lock().get(tenant).is_some_and(|state| clock.now() < state.offloaded_until)
    }

    /// Calls `evaluate` on the current thread. If the action has few `bytes`, its CPU time counts
    /// towards offloading the tenant's next actions.
    pub fn measure<T>(&self, clock: &dyn Clock, tenant: &str, bytes: usize, evaluate: impl FnOnce() -> T) -> T {
        let before = clock.thread_cpu_time();
        let result = evaluate();
        let used = clock.thread_cpu_time().saturating_sub(before);
        if bytes <= INLINE_BYTES_MAX {
            self.record(clock, tenant, used);
        }
        result
    }

    fn record(&self, clock: &dyn Clock, tenant: &str, used: Duration) {
        if used <= ALLOWANCE {
            if let Some(state) = self.tenants.lock().get_mut(tenant) {
                state.excess = state.excess.saturating_sub(ALLOWANCE - used);
            }
            return;
        }

        let now = clock.now();
        self.update(tenant, now, |state| {
            state.expires_at = now + OFFLOAD_TIME_MAX;
            state.excess += used - ALLOWANCE;
            if state.excess > EXCESS_MAX {
                let until = state.offloaded_until.max(now) + OFFLOAD_FACTOR * std::mem::take(&mut state.excess);
                state.offloaded_until = until.min(state.expires_at);
            }
        });
    }

    /// Runs `work` on the pool for actions with `bytes` of text, once the tenant's earlier jobs in that pool
    /// have started. Returns `None` if it panics.
    pub async fn offload<T: Send + 'static>(
        &self,
        clock: &dyn Clock,
        tenant: &str,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let pool = usize::from(bytes > INLINE_BYTES_MAX);
        let queue_slot = self.update(tenant, clock.now(), |state| state.queue_slots[pool].clone()).lock_owned().await;
        let start = move || {
            drop(queue_slot);
            work()
        };
        run_blocking(&*self.pools[pool], start).await
    }

    fn update<T>(&self, tenant: &str, now: Duration, change: impl FnOnce(&mut TenantState) -> T) -> T {
        let mut tenants = self.tenants.lock();
        if let Some(state) = tenants.get_mut(tenant) {
            return change(state);
        }
        tenants.retain(|_, state| {
            now < state.expires_at || state.queue_slots.iter().any(|slot| Arc::strong_count(slot) > 1)
        });
        change(tenants.entry(tenant.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A clock whose thread is always busy.
    #[derive(Default)]
    struct BusyClock(Mutex<Duration>);

    impl Clock for BusyClock {
        fn now(&self) -> Duration {
            *self.0.lock()
        }

        fn wall_ns(&self) -> u64 {
            0
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            unreachable!("the scheduler does not sleep")
        }

        fn thread_cpu_time(&self) -> Duration {
            self.now()
        }
    }

    /// A pool whose jobs stay in its queue until the test runs them.
    #[derive(Default)]
    struct ManualPool(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

    impl BlockingPool for ManualPool {
        fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
            self.0.lock().push(work);
            Box::pin(std::future::pending())
        }
    }

    #[test]
    fn a_slow_evaluation_of_a_small_action_offloads_its_tenant_for_a_while() {
        let scheduler = Scheduler::new(Arc::new(ManualPool::default()), Arc::new(ManualPool::default()));
        let clock = BusyClock::default();
        let evaluate = |bytes, time| scheduler.measure(&clock, "noisy", bytes, || *clock.0.lock() += time);

        evaluate(200, MS / 2);
        evaluate(INLINE_BYTES_MAX + 1, 80 * MS);
        assert!(!scheduler.must_offload(&clock, "noisy", 200));

        evaluate(200, 80 * MS);
        *clock.0.lock() += 789 * MS;
        assert!(scheduler.must_offload(&clock, "noisy", 200));
        assert!(!scheduler.must_offload(&clock, "quiet", 200));

        *clock.0.lock() += MS;
        assert!(!scheduler.must_offload(&clock, "noisy", 200));
    }

    #[test]
    fn only_a_slow_average_offloads_a_tenant_with_moderate_evaluations() {
        let scheduler = Scheduler::new(Arc::new(ManualPool::default()), Arc::new(ManualPool::default()));
        let clock = BusyClock::default();
        let evaluate = |tenant, time| scheduler.measure(&clock, tenant, 200, || *clock.0.lock() += time);

        for _ in 0..100 {
            evaluate("ordinary", 3 * MS);
            assert!(!scheduler.must_offload(&clock, "ordinary", 200));
            (0..4).for_each(|_| evaluate("ordinary", MS / 2));
        }

        // Adding the second tenant must not discard the excess of the first.
        for _ in 0..6 {
            evaluate("noisy", 3 * MS);
            evaluate("accomplice", 3 * MS);
        }
        assert!(scheduler.must_offload(&clock, "noisy", 200));
    }

    #[test]
    fn a_tenant_has_only_one_job_in_the_queue_of_the_pool() {
        let pool = Arc::new(ManualPool::default());
        let scheduler = Scheduler::new(pool.clone(), Arc::new(ManualPool::default()));
        let clock = BusyClock::default();
        let mut large = Box::pin(scheduler.offload(&clock, "quiet", INLINE_BYTES_MAX + 1, || ()));
        assert!((&mut large).now_or_never().is_none(), "it waits in the other pool, and delays no small action");
        let started = Arc::new(Mutex::new(Vec::new()));
        let mut jobs = ["noisy", "noisy", "noisy", "quiet"].map(|tenant| {
            let started = started.clone();
            Box::pin(scheduler.offload(&clock, tenant, 200, move || started.lock().push(tenant)))
        });

        for _ in 0..jobs.len() {
            jobs.iter_mut().for_each(|job| assert!(job.now_or_never().is_none()));
            let next = pool.0.lock().remove(0);
            next();
        }

        assert_eq!(*started.lock(), ["noisy", "quiet", "noisy", "noisy"]);
    }
}
