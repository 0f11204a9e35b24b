//! Measures one tenant's load on a node's listeners and distinguishes a flood from normal traffic.
//!
//! A tenant is *heavy* in a measurement round if it keeps many actions in flight. A *surge* is a
//! series of rounds in which the tenant is heavy and the cluster is saturated. A surge that lasts
//! long enough is a *flood*. The tenant's *baseline rate* is its average throughput outside surges.
//!
//! Normal traffic may be mistaken for a flood, so three rules limit the harm that throttling can
//! do:
//!
//! - A tenant is never throttled below 1.5 times its baseline rate.
//! - An open-loop client, which sends at its own pace without waiting for responses, is exempted
//!   from throttling immediately.
//! - Every throttling decision expires.

use std::time::Duration;

use crate::admission::floods::{FloodV1, ROUND};

/// A tenant is considered heavy if its actions in flight have at least this total weight, averaged
/// over a round.
const HEAVY: u64 = 4;
/// Number of heavy rounds after which a surge becomes a flood. A surge ends after this many
/// consecutive rounds without a sign of flooding.
const ROUNDS: u32 = 4;
/// How long a tenant counts as active, as a pair `(step, maximum)`. Each call to `stay` extends the
/// remaining time by `step`, up to `maximum`.
const STAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
/// Time after which throttling expires and the tenant is evaluated again. A tenant that has been
/// idle for this long is no longer tracked.
const TERM: Duration = Duration::from_secs(120);
/// For this long after throttling begins, the node checks whether the tenant is an open-loop
/// client, which sends without waiting for responses.
const TRIAL: Duration = Duration::from_secs(1);
/// How long an open-loop client is exempt from throttling.
const EXEMPT_FOR: Duration = Duration::from_secs(10);
/// Number of rounds over which the baseline rate is averaged.
const USUAL_ROUNDS: u64 = 64;
/// Lowest rate to which a tenant is throttled, in weight per second.
const RATE_MIN: u64 = 50;

/// The state of the cluster in one round, as it affects one tenant.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClusterLoad<'a> {
    pub(super) is_saturated: bool,
    /// The flood report about this tenant, or `None` if no node has reported one.
    pub(super) flood: Option<&'a FloodV1>,
    pub(super) has_neighbours: bool,
    /// The load of the heaviest unthrottled tenant on any node, measured as the mean total weight
    /// of its actions in flight.
    pub(super) heaviest: u64,
}

/// A tenant's measurements for one round.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    /// Throughput: the total weight of the actions that were decided per second.
    rate: u64,
    /// The total weight of the actions in flight, averaged over the round. `peak` is the maximum of
    /// that weight.
    mean: u64,
    peak: u64,
}

/// A run of recent rounds in which the tenant was heavy and the cluster was saturated.
#[derive(Debug, Clone, Copy, Default)]
struct Surge {
    rounds: u32,
    /// Mean throughput over these rounds, in weight per second.
    rate: u64,
    peak: u64,
}

/// The measured load and the throttling state of one tenant.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Total weight of the actions in flight, and the time at which it last changed.
    open: (u64, Duration),
    /// Total weight of the actions decided in the current round.
    answered: u64,
    /// In-flight weight integrated over the current round, in weight times microseconds.
    area: u64,
    /// Maximum in-flight weight in the current round.
    peak: u64,
    last: Round,
    surge: Surge,
    /// Number of consecutive rounds in which the tenant showed no sign of flooding.
    calm: u32,
    /// The tenant's baseline rate multiplied by [`USUAL_ROUNDS`]. The baseline is a moving average
    /// of the tenant's throughput that excludes surges.
    usual: u64,
    /// If the tenant is throttled, its permitted rate and the time at which throttling began.
    slowed: Option<(u64, Duration)>,
    stays_until: Duration,
    exempt_until: Duration,
}

impl Load {
    pub(super) fn open(&mut self, weight: u64, now: Duration) {
        self.set_open(self.open.0 + weight, now);
        self.stays_until = self.stays_until.max(now);
    }

    pub(super) fn stay(&mut self, now: Duration) {
        self.stays_until = (self.stays_until.max(now) + STAYS.0).min(now + STAYS.1);
    }

    pub(super) fn close(&mut self, weight: u64, decided: u64, now: Duration) {
        self.set_open(self.open.0.saturating_sub(weight), now);
        self.answered += decided;
    }

    fn set_open(&mut self, weight: u64, now: Duration) {
        let (before, since) = self.open;
        self.area += before * now.saturating_sub(since).as_micros() as u64;
        self.open = (weight, now.max(since));
        self.peak = self.peak.max(weight);
    }

    pub(super) fn measure(&mut self, since: Duration, now: Duration) {
        self.set_open(self.open.0, now);
        let micros = now.saturating_sub(since).max(ROUND).as_micros() as u64;
        self.last = Round { rate: self.answered * 1_000_000 / micros, mean: self.area / micros, peak: self.peak };
        self.answered = 0;
        self.area = 0;
        self.peak = self.open.0;
    }

    pub(super) fn judge(&mut self, around: ClusterLoad<'_>, percent: u64, now: Duration) {
        let slowed_for = Duration::from_millis(around.flood.map_or(0, |flood| flood.slowed_ms.into()));
        if let Some(flood) = around.flood.filter(|_| !self.floods() && now >= self.exempt_until) {
            self.surge = Surge { rounds: ROUNDS, rate: flood.rate.into(), peak: self.last.peak.max(self.surge.peak) };
        }
        self.follow(around, now);
        let rate = (self.surge.rate * percent / 100).max(self.usual * 3 / 2 / USUAL_ROUNDS).max(RATE_MIN);
        let is_slowed = self.floods() && around.has_neighbours && now >= self.exempt_until && percent < 100;
        self.slowed = is_slowed.then(|| self.slowed.unwrap_or((rate, now.saturating_sub(slowed_for))));
    }

    /// Extends or ends the current surge, based on the measurements of the last round.
    fn follow(&mut self, around: ClusterLoad<'_>, now: Duration) {
        // Blame this tenant for the saturation only if it has at least a quarter of the heaviest
        // tenant's load. During a flood, the actions of other tenants also queue up, but those
        // tenants have far fewer actions in flight than the flooding tenant.
        let saturates = around.is_saturated && self.last.mean >= around.heaviest / 4;
        let presses = self.last.mean >= HEAVY && (saturates || self.slowed.is_some());
        self.calm = if presses { 0 } else { self.calm.saturating_add(1) };
        let lasts = self.calm < ROUNDS || around.flood.is_some();
        match self.slowed {
            Some((_, since)) if now - since < TRIAL && self.is_open_loop() => self.exempt(now + EXEMPT_FOR),
            Some((_, since)) if now - since >= TERM => self.exempt(now + ROUND * ROUNDS),
            Some(_) if lasts => {}
            None if presses => self.surge.add(self.last),
            None if lasts && self.surge.rounds > 0 => {}
            _ => self.rest(),
        }
    }

    /// Returns `true` if the client is open-loop, meaning that it sends without waiting for
    /// responses. The sign of this is that the client had few actions in flight before throttling,
    /// and has more than twice as many now. A client that waits for responses slows down when it is
    /// throttled, so its actions do not pile up.
    fn is_open_loop(&self) -> bool {
        self.surge.peak < self.surge.rate / 4 && self.last.peak > 2 * self.surge.peak
    }

    fn exempt(&mut self, until: Duration) {
        self.surge = Surge::default();
        self.slowed = None;
        self.exempt_until = until;
    }

    fn rest(&mut self) {
        self.surge = Surge::default();
        self.usual = self.usual - self.usual / USUAL_ROUNDS + self.last.rate;
    }

    pub(super) fn rate(&self) -> Option<u64> {
        self.slowed.map(|(rate, _)| rate)
    }

    /// Returns the mean weight that the cluster was processing for this tenant in the last round.
    /// The result is 0 for a throttled tenant, because its actions wait at the listener.
    pub(super) fn pressure(&self) -> u64 {
        if self.slowed.is_some() { 0 } else { self.last.mean }
    }

    /// Returns a flood report if the tenant is flooding and has recently put heavy load on this
    /// node.
    pub(super) fn flood(&self, tenant: &str, now: Duration) -> Option<FloodV1> {
        let slowed_ms = self.slowed.map_or(0, |(_, since)| now.saturating_sub(since).as_millis() as u32);
        let report = || FloodV1 { tenant: tenant.to_owned(), rate: self.surge.rate as u32, slowed_ms };
        (self.floods() && self.calm < ROUNDS).then(report)
    }

    fn floods(&self) -> bool {
        self.surge.rounds >= ROUNDS
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.last.mean >= HEAVY || self.floods()
    }

    pub(super) fn is_modest(&self, now: Duration) -> bool {
        now < self.stays_until && !self.floods()
    }

    pub(super) fn is_forgotten(&self, now: Duration) -> bool {
        self.open.0 == 0 && now > self.stays_until + TERM
    }
}

impl Surge {
    fn add(&mut self, round: Round) {
        self.rounds = (self.rounds + 1).min(4 * ROUNDS);
        self.rate = (self.rate * u64::from(self.rounds - 1) + round.rate) / u64::from(self.rounds);
        self.peak = round.peak.max(self.peak - self.peak / 16);
    }
}
