//! Tasks and random numbers of one node. Killing the scope ends everything that the node spawned.
//!
//! One process may host many nodes, as the simulator does, so no task may outlive its node. Each
//! task finds its scope through a task-local. This also covers the tasks that openraft spawns
//! itself.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha12Rng;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle};

tokio::task_local! {
    static CURRENT: Scope;
}

/// Tasks and random numbers of one node. Cheap to clone; all clones share one scope.
#[derive(Clone)]
pub struct Scope {
    inner: Arc<Inner>,
}

struct Inner {
    label: u64,
    /// Runtime for the scope's tasks: the one in which the scope was created, whoever spawns.
    runtime: Option<Handle>,
    dead: AtomicBool,
    next: AtomicU64,
    /// Running tasks by order of spawning. An entry has no handle until the runtime returns one.
    tasks: Mutex<BTreeMap<u64, Option<AbortHandle>>>,
    hooks: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
    rng: Mutex<ChaCha12Rng>,
}

impl Scope {
    /// Creates a scope with random numbers from `seed`. The seed comes from the operating system in
    /// production and from the plan in simulation. Tasks run on the runtime in which the scope is
    /// created. Without one, they run on the spawner's runtime.
    pub fn new(seed: [u8; 32]) -> Self {
        Self::labelled(seed, 0)
    }

    /// Like [`Scope::new`], with a number by which a simulator recognises the scope.
    pub fn labelled(seed: [u8; 32], label: u64) -> Self {
        Self {
            inner: Arc::new(Inner {
                label,
                runtime: Handle::try_current().ok(),
                dead: AtomicBool::new(false),
                next: AtomicU64::new(0),
                tasks: Mutex::new(BTreeMap::new()),
                hooks: Mutex::new(Vec::new()),
                rng: Mutex::new(ChaCha12Rng::from_seed(seed)),
            }),
        }
    }

    /// Scope of the running task, if it has one.
    pub fn current() -> Option<Scope> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Number given at creation; 0 if none was given.
    pub fn label(&self) -> u64 {
        self.inner.label
    }

    /// Runs `work` in this scope's context without spawning it.
    pub async fn enter<T>(&self, work: impl Future<Output = T>) -> T {
        CURRENT.scope(self.clone(), work).await
    }

    /// Spawns a task. It ends with the scope at the latest.
    #[allow(clippy::disallowed_methods, reason = "this is the seam that owns spawning")]
    pub fn spawn<F>(&self, work: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let id = self.inner.next.fetch_add(1, Ordering::Relaxed);
        let work: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(work);
        let guard = TaskGuard { scope: self.clone(), id };
        // The entry is made first and filled only if it still exists. A task may end before its
        // handle is stored. A runtime that has shut down drops the task within this call, so no
        // lock may be held here.
        self.inner.tasks.lock().insert(id, None);
        let work = CURRENT.scope(self.clone(), async move {
            let _guard = guard;
            work.await
        });
        let handle = match &self.inner.runtime {
            Some(runtime) => runtime.spawn(work),
            None => tokio::spawn(work),
        };
        if let Some(slot) = self.inner.tasks.lock().get_mut(&id) {
            *slot = Some(handle.abort_handle());
        }
        if self.is_dead() {
            handle.abort();
        }
        handle
    }

    /// Runs `hook` when the scope is killed, or at once if it is already dead.
    pub fn on_kill(&self, hook: impl FnOnce() + Send + 'static) {
        if self.is_dead() {
            hook();
        } else {
            self.inner.hooks.lock().push(Box::new(hook));
        }
    }

    /// Ends every task of the scope in the order of spawning. All handles to the scope are dead
    /// afterwards.
    pub fn kill(&self) {
        self.inner.dead.store(true, Ordering::SeqCst);
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        tasks.into_values().flatten().for_each(|task| task.abort());
        let hooks = std::mem::take(&mut *self.inner.hooks.lock());
        hooks.into_iter().for_each(|hook| hook());
    }

    /// True after [`Scope::kill`].
    pub fn is_dead(&self) -> bool {
        self.inner.dead.load(Ordering::SeqCst)
    }

    /// Tasks that have not ended.
    #[cfg(test)]
    pub fn task_count(&self) -> usize {
        self.inner.tasks.lock().len()
    }

    /// New random numbers, independent of other forks. The order of forks determines the stream.
    pub fn fork_rng(&self) -> ChaCha12Rng {
        let mut seed = [0; 32];
        self.inner.rng.lock().fill_bytes(&mut seed);
        ChaCha12Rng::from_seed(seed)
    }

    /// Fills `bytes` with the scope's random numbers. For production keys, the scope's seed must
    /// come from the operating system.
    pub fn fill(&self, bytes: &mut [u8]) {
        self.inner.rng.lock().fill_bytes(bytes);
    }
}

/// Removes a finished task from the scope's table.
struct TaskGuard {
    scope: Scope,
    id: u64,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.scope.inner.tasks.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn killing_a_scope_ends_its_tasks_and_their_children() {
        let scope = Scope::new([1; 32]);
        let (tx, mut rx) = tokio::sync::mpsc::channel::<()>(1);
        scope.spawn(async move {
            let inner = Scope::current().expect("a spawned task knows its scope");
            inner.spawn(async move {
                let _held = tx;
                std::future::pending::<()>().await
            });
            std::future::pending::<()>().await
        });
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        assert_eq!(scope.task_count(), 2);
        scope.kill();
        assert_eq!(rx.recv().await, None, "the child was dropped with the scope");
    }

    /// Regression test for simulator seed 8: a node's runtime was gone while its scope was still
    /// held.
    #[test]
    fn a_task_for_a_runtime_that_is_gone_is_dropped_and_leaves_nothing() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let scope = {
            let _entered = runtime.enter();
            Scope::new([1; 32])
        };
        drop(runtime);
        let held = std::sync::Arc::new(());
        let task = held.clone();
        let inner = scope.clone();
        // A value held by a task may itself spawn when it is dropped.
        let last = Last(inner);
        let ended = scope.spawn(async move { drop((task, last)) });
        assert!(ended.is_finished());
        assert_eq!((scope.task_count(), Arc::strong_count(&held)), (0, 1));
    }

    struct Last(Scope);

    impl Drop for Last {
        fn drop(&mut self) {
            self.0.spawn(async {});
        }
    }
}
