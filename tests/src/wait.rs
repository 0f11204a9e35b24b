//! Waits for a state by polling a read.
//!
//! Tests never repeat a change, because that would hide a failure that users get too. They wait for
//! the change's precondition with [`wait_for`], and then make the change once.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::http::send_http;

/// How long to wait for any state. It is generous because the host may be busy.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The pause after a failed attempt, as a multiple of the attempt's duration. A cheap read thus notices
/// a change quickly, and an expensive one leaves the CPU to the nodes.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Maximum number of distinct failures in a report. A response that contains a counter differs every time.
const FAILURES_MAX: usize = 20;

/// The commands that may be polled. None of them changes anything, whatever its arguments are.
const READ_ONLY_COMMANDS: [&str; 11] = [
    "cat",
    "ls",
    "nethical agent list",
    "nethical audit query",
    "nethical backup status",
    "nethical channel list",
    "nethical cluster home list",
    "nethical key list",
    "nethical limit usage",
    "nethical node list",
    "nethical status",
];

/// Calls `read` until it succeeds, and returns its value. `read` must not change the cluster's state,
/// and its error should say what it found. `what` completes the phrase "waiting for".
///
/// The failed attempts are printed, even if a later one succeeds. Run a test with `--nocapture` to see them.
///
/// # Panics
///
/// Panics with the failed attempts after three minutes.
#[track_caller]
pub fn wait_for<T>(what: &str, mut read: impl FnMut() -> anyhow::Result<T>) -> T {
    let started_at = Instant::now();
    let mut failures = Failures::default();
    loop {
        let attempted_at = Instant::now();
        match read() {
            Ok(value) => {
                if !failures.distinct.is_empty() {
                    eprint!("waited {:.1?} for {what}:\n{failures}", started_at.elapsed());
                }
                return value;
            }
            Err(error) => failures.record(format!("{error:#}"), attempted_at - started_at),
        }

        assert!(started_at.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?} waiting for {what}:\n{failures}");
        std::thread::sleep((attempted_at.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Waits until the node at `endpoint`, an `http://` URL, is ready.
#[track_caller]
pub fn wait_until_ready(endpoint: &str) {
    wait_for(&format!("the readiness of {endpoint}"), || {
        let (status, checks) = send_http(endpoint, None, "GET", "/readyz?verbose", None)?;
        ensure!(status == 200, "{status}: {checks}");
        Ok(())
    });
}

/// Waits until the readiness checks of the node at `endpoint` mention `fragment`, and returns them.
#[track_caller]
pub fn wait_for_readiness_check(endpoint: &str, fragment: &str) -> String {
    wait_for(&format!("{fragment:?} in the readiness checks of {endpoint}"), || {
        let (status, checks) = send_http(endpoint, None, "GET", "/readyz?verbose", None)?;
        ensure!(checks.contains(fragment), "{status}: {checks}");
        Ok(checks)
    })
}

/// Panics unless the shell line is a single command from [`READ_ONLY_COMMANDS`].
#[track_caller]
pub(crate) fn assert_read_only(line: &str) {
    assert!(is_read_only(line), "`{line}` is not a known read-only command, so it must not be repeated");
}

fn is_read_only(line: &str) -> bool {
    if line.contains([';', '&', '|', '>', '(', '`', '\n']) {
        return false;
    }
    READ_ONLY_COMMANDS.iter().any(|command| line == *command || line.starts_with(&format!("{command} ")))
}

/// The failed attempts of one wait.
#[derive(Default)]
struct Failures {
    /// One entry per message, in the order of their first occurrence.
    distinct: Vec<Failure>,
    /// Number of attempts that were dropped from `distinct`.
    omitted: usize,
}

/// All attempts that failed with the same message. Times are measured from the start of the wait.
struct Failure {
    message: String,
    first_at: Duration,
    last_at: Duration,
    count: usize,
}

impl Failures {
    fn record(&mut self, message: String, at: Duration) {
        if let Some(failure) = self.distinct.iter_mut().find(|failure| failure.message == message) {
            failure.last_at = at;
            failure.count += 1;
            return;
        }

        // Keep the oldest and the newest failures.
        if self.distinct.len() == FAILURES_MAX {
            self.omitted += self.distinct.remove(FAILURES_MAX / 2).count;
        }
        self.distinct.push(Failure { message, first_at: at, last_at: at, count: 1 });
    }
}

impl fmt::Display for Failures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Failure { message, first_at, last_at, count } in &self.distinct {
            let message = message.trim_end().replace('\n', "\n    ");
            writeln!(formatter, "  {count}x from {first_at:.1?} to {last_at:.1?}: {message}")?;
        }
        if self.omitted > 0 {
            writeln!(formatter, "  omitted attempts: {}", self.omitted)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_known_read_may_be_polled() {
        for line in ["nethical status", "nethical node list -o json", "cat n1.log"] {
            assert!(is_read_only(line), "{line}");
        }
        for line in [
            "nethical node forget 3",
            "nethical node listen",
            "nethical status; nethical cluster confirm clock",
            "nethical status && nethical tenant put shop",
            "cat $(nethical cluster rotate-keys)",
            "curl -d {} $NETHICAL_ENDPOINT/v1/decisions",
        ] {
            assert!(!is_read_only(line), "{line}");
        }
    }

    #[test]
    fn equal_failures_are_reported_once_with_their_count_and_times() {
        let mut failures = Failures::default();
        for (message, second) in [("refused", 1), ("not ready", 2), ("refused", 3)] {
            failures.record(message.to_owned(), Duration::from_secs(second));
        }

        assert_eq!(failures.to_string(), "  2x from 1.0s to 3.0s: refused\n  1x from 2.0s to 2.0s: not ready\n");
    }

    #[test]
    fn a_long_report_keeps_the_first_and_the_last_failure() {
        let mut failures = Failures::default();
        for number in 1..=100 {
            failures.record(format!("index {number}."), Duration::ZERO);
        }

        let report = failures.to_string();
        assert!(report.contains("index 1.") && report.contains("index 100."), "{report}");
        assert_eq!(failures.omitted, 100 - FAILURES_MAX);
    }
}
