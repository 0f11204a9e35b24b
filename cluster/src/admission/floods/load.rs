//! Measures one tenant's load at a node's listeners, and tells a flood from honest work.
//!
//! A mistake must cost little. A slowed tenant therefore keeps more than its usual rate, a sender
//! with a pace of its own is let go at once, and every judgement lapses.

use std::time::Duration;

use crate::admission::floods::{FloodV1, ROUND};

/// Mean weight of open actions from which a tenant is heavy.
const HEAVY: u64 = 4;
/// Number of rounds that make a flood, and of calm ones in a row that end a surge.
const ROUNDS: u32 = 4;
/// Time for which one call makes a tenant a neighbour, and the most that many calls add up to.
const STAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
/// Time after which a slowed tenant is judged again, and an idle one is forgotten.
const TERM: Duration = Duration::from_secs(120);
/// Time after the start of slowing in which a sender shows a pace of its own.
const TRIAL: Duration = Duration::from_secs(1);
/// Time for which such a sender is not slowed again.
const EXEMPT_FOR: Duration = Duration::from_secs(10);
/// Number of rounds over which the usual rate is averaged.
const USUAL_ROUNDS: u64 = 64;
/// Lowest rate of a flood, as weight a second.
const RATE_MIN: u64 = 50;

/// The cluster around a tenant in one round.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClusterLoad<'a> {
    pub(super) is_saturated: bool,
    /// Report of a node that the tenant floods.
    pub(super) flood: Option<&'a FloodV1>,
    pub(super) has_neighbours: bool,
    /// Mean open weight of the heaviest tenant at any node.
    pub(super) heaviest: u64,
}

/// Figures of one round.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    /// Answered weight a second.
    rate: u64,
    /// Mean and largest weight of open actions.
    mean: u64,
    peak: u64,
}

/// Recent rounds in which a tenant was heavy and the cluster saturated.
#[derive(Debug, Clone, Copy, Default)]
struct Surge {
    rounds: u32,
    /// Mean of the rounds' rates.
    rate: u64,
    peak: u64,
}

/// The load of one tenant.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Weight of unanswered actions, and the time of its last change.
    open: (u64, Duration),
    /// Sums of this round: answered weight, open weight times microseconds, largest open weight.
    answered: u64,
    area: u64,
    peak: u64,
    last: Round,
    surge: Surge,
    /// Number of rounds in a row that speak against a flood.
    calm: u32,
    /// Moving sum of the rates of [`USUAL_ROUNDS`] rounds outside of surges.
    usual: u64,
    /// Rate of a slowed tenant, and the time since when it is slowed.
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

    /// Lets the last round lengthen the surge, or end it.
    fn follow(&mut self, around: ClusterLoad<'_>, now: Duration) {
        // A neighbour's actions pile up behind a flood, but stay far fewer than the flood's.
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

    /// True if the cluster kept up with the sender, and actions pile up now that it is slowed. A
    /// sender at full speed had all its actions open before, and waits for their answers.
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

    /// Mean weight that the cluster had to work on. That of a slowed tenant waits at the listener.
    pub(super) fn pressure(&self) -> u64 {
        if self.slowed.is_some() { 0 } else { self.last.mean }
    }

    /// Report of a flood that has pressed at this node lately.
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
