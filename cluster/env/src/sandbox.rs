//! Isolates computations on untrusted input so that they cannot harm the node.
//!
//! An allocation failure or a stack overflow aborts the whole process, and a busy thread cannot be
//! cancelled. Production therefore runs these computations in a child process with resource limits.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

/// The reason why a sandboxed computation produced no output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SandboxError {
    /// The computation exceeded its CPU time limit.
    #[error("exceeded the limit of {seconds} s of CPU time")]
    CpuLimit {
        /// The limit, in seconds.
        seconds: u64,
    },
    /// The computation exceeded its memory limit.
    #[error("exceeded the limit of {} MiB of memory", .bytes / (1024 * 1024))]
    MemoryLimit {
        /// The limit, in bytes.
        bytes: u64,
    },
    /// The computation exceeded its stack size limit.
    #[error("exceeded the limit of {} MiB of stack", .bytes / (1024 * 1024))]
    StackLimit {
        /// The limit, in bytes.
        bytes: u64,
    },
    /// The computation timed out, because it was queued behind other computations or the host is
    /// busy.
    #[error("exceeded the time limit of {0:?}")]
    Timeout(Duration),
    /// The computation could not be started, or failed for another reason.
    #[error("failed: {0}")]
    Failed(String),
}

/// Runs one fixed function, which maps bytes to bytes, under resource limits.
pub trait Sandbox: Send + Sync {
    /// Runs the function on `input` and returns its output. Dropping the future cancels the
    /// computation.
    fn run(&self, input: Bytes) -> BoxFuture<'static, Result<Bytes, SandboxError>>;
}

/// A [`Sandbox`] for the simulator and tests that runs the function on the calling thread, without
/// any limits.
pub struct InlineSandbox(pub fn(&[u8]) -> Vec<u8>);

impl Sandbox for InlineSandbox {
    fn run(&self, input: Bytes) -> BoxFuture<'static, Result<Bytes, SandboxError>> {
        Box::pin(std::future::ready(Ok(Bytes::from((self.0)(&input)))))
    }
}
