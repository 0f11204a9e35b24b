//! The child process in which a node validates untrusted policy bundles, and its resource limits.
//!
//! The limits of `nethical_policy` refuse known kinds of expensive bundles, alike on every machine.
//! The limits here are the backstop for all others.

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nethical_cluster::rules::validation;
use nethical_env::Clock;
use nethical_os::sandbox::{self, Limits, ProcessSandbox};

/// The argument that selects the child's role. It is not part of the command line's interface.
const ARGUMENT: &str = "--internal-validate-policy";

/// An unoptimised build takes this many times longer, and must accept the same bundles.
const SLOWDOWN: u64 = if cfg!(debug_assertions) { 15 } else { 1 };

const LIMITS: Limits = Limits {
    cpu_s: 2 * SLOWDOWN,
    memory_bytes: 160 * 1024 * 1024,
    stack_bytes: nethical_policy::STACK_BYTES as u64,
    timeout: Duration::from_secs(10 * SLOWDOWN),
};

/// The parent's side.
pub fn new(clock: Arc<dyn Clock>) -> ProcessSandbox {
    ProcessSandbox::new(clock, ARGUMENT, LIMITS)
}

/// True if a node has started this process to validate a bundle.
pub fn is_child() -> bool {
    std::env::args_os().nth(1).is_some_and(|argument| argument == ARGUMENT)
}

/// Runs the child.
pub fn serve() -> ExitCode {
    match sandbox::serve(LIMITS, validation::serve) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}
