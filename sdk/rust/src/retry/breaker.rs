//! The circuit breaker of one endpoint (Nygard, *Release It!*).
//!
//! - *Closed*: attempts pass. After a failed one the endpoint *rests*: calls prefer to begin at
//!   another one.
//! - *Open*, after [`FAILURES_TO_OPEN`] consecutive failures: calls skip the endpoint.
//! - *Half-open*, an interval after the last failure: one call probes the endpoint. An answer
//!   closes the breaker, and a failure opens it again.
//!
//! It departs from the pattern in one point. While all breakers are open, calls still retry until
//! one of them has run out of time, and only then fail fast. Concurrent calls open a breaker within
//! milliseconds, so every restart of a client's only node would otherwise fail requests.

use std::time::Duration;

use tokio::time::Instant;

/// Number of consecutive failures that open a breaker.
const FAILURES_TO_OPEN: u32 = 3;
/// An endpoint that gave no answer rests this many times as long as the attempt took, so that
/// asking it again costs little of the caller's time.
const COOLDOWN_FACTOR: u32 = 10;
/// Longest rest.
const COOLDOWN_MAX: Duration = Duration::from_secs(30);
/// Time for which calls fail fast after the last one has given up. Older knowledge must not refuse
/// the concurrent calls of a client that has been idle.
const FAIL_FAST: Duration = Duration::from_secs(30);

/// How an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    NotSent,
    Lost,
    /// The node has answered nothing but `not-ready`.
    NotReady,
    /// The node has answered with another problem, such as `no-quorum`. The endpoint itself works,
    /// so this closes the breaker.
    Problem,
}

/// The state of a breaker. The default is closed, and `None` is earlier than any time.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    /// Number of consecutive failures.
    failures: u32,
    /// The last failure, in words.
    why: String,
    rests_until: Option<Instant>,
    /// Start of the last probe.
    probed_at: Option<Instant>,
    /// Earliest start of the next probe.
    open_until: Option<Instant>,
    fails_fast_until: Option<Instant>,
}

impl Breaker {
    fn is_closed(&self) -> bool {
        self.failures < FAILURES_TO_OPEN
    }

    /// Orders endpoints that all rest: closed ones first, then by the end of their rest.
    pub(super) fn rank(&self) -> (bool, Option<Instant>) {
        (!self.is_closed(), self.rests_until)
    }

    /// True if an attempt may pass. If it is the probe, no other passes until it has ended or
    /// `attempt` has elapsed, so a cancelled call does not keep the breaker open.
    pub(super) fn admit(&mut self, now: Instant, attempt: Duration) -> bool {
        if self.is_closed() {
            return true;
        }
        let is_half_open = self.open_until <= Some(now);
        if is_half_open {
            self.probed_at = Some(now);
            self.open_until = Some(now + attempt);
        }
        is_half_open
    }

    /// Like [`Self::admit`], but false during a rest. After a rest, one call goes first.
    pub(super) fn admit_after_cooldown(&mut self, now: Instant, attempt: Duration) -> bool {
        let is_admitted = self.rests_until <= Some(now) && self.admit(now, attempt);
        if is_admitted && self.rests_until.is_some() {
            self.rests_until = Some(now + attempt);
        }
        is_admitted
    }

    /// Records an attempt that has failed. `interval` is the time until the next probe, and the
    /// shortest rest.
    pub(super) fn fail(&mut self, failure: Failure, why: String, begun: Instant, now: Instant, interval: Duration) {
        let is_silent = matches!(failure, Failure::NotSent | Failure::Lost);
        let rest = if is_silent { ((now - begun) * COOLDOWN_FACTOR).min(COOLDOWN_MAX) } else { Duration::ZERO };
        if failure == Failure::Problem {
            *self = Self::default();
        } else {
            self.failures = self.failures.saturating_add(1);
            self.why = why;
        }
        self.rests_until = Some(now + rest.max(interval));
        // The end of an older attempt does not end the probe.
        if self.probed_at <= Some(begun) {
            self.open_until = Some(now + interval);
        }
    }

    /// Records that a call has ended without an answer.
    pub(super) fn give_up(&mut self, now: Instant) {
        if !self.is_closed() {
            self.fails_fast_until = Some(now + FAIL_FAST);
        }
    }

    /// Returns the last failure if calls should not wait for this endpoint.
    pub(super) fn outage(&self, now: Instant) -> Option<&str> {
        (self.fails_fast_until > Some(now)).then_some(&self.why)
    }
}
