//! The async runtime for openraft. It spawns tasks in the node's [`Scope`], so that they stop with
//! the node, and draws random numbers from that scope.
//!
//! Production and the simulator use the same runtime type. This works because each task finds its
//! node's scope through a task-local variable. The runtime uses Tokio's timers. The simulator
//! pauses Tokio's clock and advances it in jumps.

use std::future::Future;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::impls::TokioRuntime;
use openraft::type_config::AsyncRuntime;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use nethical_env::Scope;

type Inner = TokioRuntime;

/// The async runtime that all Raft groups use.
#[derive(Debug)]
pub struct NodeRuntime(Inner);

impl AsyncRuntime for NodeRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = <Inner as AsyncRuntime>::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = ChaCha12Rng;
    type Mpsc = <Inner as AsyncRuntime>::Mpsc;
    type Watch = <Inner as AsyncRuntime>::Watch;
    type Oneshot = <Inner as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Inner as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Scope::current().expect("partitions are started inside a scope, and so are all their tasks").spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Inner::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Inner::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Inner::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        Inner::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    /// Returns a random number generator for election timeouts, seeded from the calling task's
    /// scope.
    fn thread_rng() -> Self::ThreadLocalRng {
        Scope::current().map_or_else(|| ChaCha12Rng::from_seed([0; 32]), |scope| scope.fork_rng())
    }

    fn new(threads: usize) -> Self {
        Self(Inner::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, std::io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // Run the closure on the current thread. With Nethical's configuration, openraft never
        // passes a closure that blocks. A separate thread would also run outside the node's scope.
        std::future::ready(Ok(work()))
    }
}
