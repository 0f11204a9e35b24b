//! Runs a computation on untrusted input where it cannot harm the node.
//!
//! An allocation failure or a stack overflow aborts a process, and nothing stops a thread that
//! computes. Production therefore uses a child process with resource limits.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Reasons for a run without an output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SandboxError {
    /// The input needs too much CPU time.
    #[error("exceeded the limit of {seconds} s of CPU time")]
    CpuLimit {
        /// The limit.
        seconds: u64,
    },
    /// The input needs too much memory.
    #[error("exceeded the limit of {} MiB of memory", .bytes / (1024 * 1024))]
    MemoryLimit {
        /// The limit.
        bytes: u64,
    },
    /// The input needs too much stack.
    #[error("exceeded the limit of {} MiB of stack", .bytes / (1024 * 1024))]
    StackLimit {
        /// The limit.
        bytes: u64,
    },
    /// The run did not end in time, because other runs came first or the machine is busy.
    #[error("exceeded the time limit of {0:?}")]
    Timeout(Duration),
    /// The run could not start, or ended for another reason.
    #[error("failed: {0}")]
    Failed(String),
}

/// Runs one fixed function from bytes to bytes, with limits on its resources.
pub trait Sandbox: Send + Sync {
    /// Returns the output for an input. Dropping the future stops the run.
    fn run(&self, input: Bytes) -> BoxFuture<'static, Result<Bytes, SandboxError>>;
}

/// Runs the function at once, in the caller and without limits. For the simulator and for tests.
pub struct InlineSandbox(pub fn(&[u8]) -> Vec<u8>);

impl Sandbox for InlineSandbox {
    fn run(&self, input: Bytes) -> BoxFuture<'static, Result<Bytes, SandboxError>> {
        Box::pin(std::future::ready(Ok(Bytes::from((self.0)(&input)))))
    }
}
