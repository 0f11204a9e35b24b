//! Decides where an action is evaluated: directly on an async runtime thread, or on the evaluation pool.
//!
//! Most evaluations take less time than a handoff to another thread. A long one on a runtime thread would
//! delay heartbeats and other tenants' actions, so large actions are *offloaded* to the pool. A small action
//! can be slow too, for example a shell script whose functions call each other, but this shows only
//! afterwards. A tenant whose small action was slow therefore has all its actions offloaded for a while.
//!
//! Each tenant has at most one job in the pool's queue, so the pool serves the tenants round-robin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::{BlockingPool, Clock, run_blocking};

/// Maximum text size, in bytes, of an action that is evaluated on a runtime thread. Evaluating this much
/// ordinary text takes about half a millisecond.
pub const INLINE_BYTES_MAX: usize = 16 * 1024;
/// An evaluation is slow if it takes more CPU time than this.
const INLINE_CPU_TIME_MAX: Duration = Duration::from_millis(1);
/// A slow evaluation offloads its tenant for this multiple of its CPU time. A tenant's slow evaluations
/// can thus occupy each runtime thread for about a tenth of the time.
const OFFLOAD_FACTOR: u32 = 10;
/// The longest time for which a tenant stays offloaded after its last slow evaluation.
const OFFLOAD_TIME_MAX: Duration = Duration::from_secs(10);

/// Schedules the evaluations of one node. It tracks only tenants that are offloaded or wait for the pool.
#[derive(Debug, Default)]
pub struct Scheduler(Mutex<BTreeMap<String, TenantState>>);

#[derive(Debug, Default)]
struct TenantState {
    /// The monotonic time until which small actions are offloaded too.
    offloaded_until: Duration,
    /// Locked by the tenant's job that is in the pool's queue.
    queue_slot: Arc<tokio::sync::Mutex<()>>,
}

impl Scheduler {
    /// Returns `true` if an action with `bytes` of text must be evaluated through [`Scheduler::offload`].
    pub fn must_offload(&self, clock: &dyn Clock, tenant: &str, bytes: usize) -> bool {
        bytes > INLINE_BYTES_MAX || self.0.lock().get(tenant).is_some_and(|state| clock.now() < state.offloaded_until)
    }

    /// Calls `evaluate` on the current thread. If it is slow although the action has few `bytes`, the
    /// tenant's next actions are offloaded.
    pub fn measure<T>(&self, clock: &dyn Clock, tenant: &str, bytes: usize, evaluate: impl FnOnce() -> T) -> T {
        let before = clock.thread_cpu_time();
        let result = evaluate();
        let used = clock.thread_cpu_time().saturating_sub(before);
        if bytes <= INLINE_BYTES_MAX && used > INLINE_CPU_TIME_MAX {
            let now = clock.now();
            self.update(tenant, now, |state| {
                let until = state.offloaded_until.max(now) + OFFLOAD_FACTOR * used;
                state.offloaded_until = until.min(now + OFFLOAD_TIME_MAX);
            });
        }
        result
    }

    /// Runs `work` on `pool` once the tenant's earlier jobs have started. Returns `None` if it panics.
    pub async fn offload<T: Send + 'static>(
        &self,
        clock: &dyn Clock,
        pool: &dyn BlockingPool,
        tenant: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let queue_slot = self.update(tenant, clock.now(), |state| state.queue_slot.clone()).lock_owned().await;
        let start = move || {
            drop(queue_slot);
            work()
        };
        run_blocking(pool, start).await
    }

    fn update<T>(&self, tenant: &str, now: Duration, change: impl FnOnce(&mut TenantState) -> T) -> T {
        let mut tenants = self.0.lock();
        if let Some(state) = tenants.get_mut(tenant) {
            return change(state);
        }
        tenants.retain(|_, state| now < state.offloaded_until || Arc::strong_count(&state.queue_slot) > 1);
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
        let scheduler = Scheduler::default();
        let clock = BusyClock::default();
        let evaluate = |bytes, time| scheduler.measure(&clock, "noisy", bytes, || *clock.0.lock() += time);

        evaluate(200, MS / 2);
        evaluate(INLINE_BYTES_MAX + 1, 80 * MS);
        assert!(!scheduler.must_offload(&clock, "noisy", 200));

        evaluate(200, 80 * MS);
        *clock.0.lock() += 799 * MS;
        assert!(scheduler.must_offload(&clock, "noisy", 200));
        assert!(!scheduler.must_offload(&clock, "quiet", 200));

        *clock.0.lock() += MS;
        assert!(!scheduler.must_offload(&clock, "noisy", 200));
    }

    #[test]
    fn a_tenant_has_only_one_job_in_the_queue_of_the_pool() {
        let scheduler = Scheduler::default();
        let clock = BusyClock::default();
        let pool = ManualPool::default();
        let started = Arc::new(Mutex::new(Vec::new()));
        let mut jobs = ["noisy", "noisy", "noisy", "quiet"].map(|tenant| {
            let started = started.clone();
            Box::pin(scheduler.offload(&clock, &pool, tenant, move || started.lock().push(tenant)))
        });

        for _ in 0..jobs.len() {
            jobs.iter_mut().for_each(|job| assert!(job.now_or_never().is_none()));
            let next = pool.0.lock().remove(0);
            next();
        }

        assert_eq!(*started.lock(), ["noisy", "quiet", "noisy", "noisy"]);
    }
}
