//! Measures one tenant's load on a node's listeners, and sets the rate to which a flood is throttled.
//!
//! A tenant is *heavy* in a round if it keeps many actions in flight. It *congests* the cluster if a
//! node is saturated, and its own actions take much longer than their *base latency*. The actions of
//! other tenants use the same CPUs and disks, so they are delayed too. A *surge* is a series of such
//! rounds, and a surge that lasts long enough is a *flood*.
//!
//! The rate of a flood is set by delay-based congestion control with multiplicative increase and
//! decrease (MIMD). It falls while the tenant congests the cluster, and rises otherwise. The base latency
//! is measured at a minimum rate, as in the ProbeRTT phase of BBR (Cardwell et al., 2016), so it includes
//! the distance between regions. Normal traffic that is mistaken for a flood, such as the backlog after
//! a failover, thus regains its rate within seconds.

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
/// A tenant that has been idle for this long is no longer tracked.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The cluster is congested only if the queueing delay exceeds both this and half of the base latency.
const DELAY_TOLERATED: Duration = Duration::from_millis(2);
/// Roughly how many times an action waits for a thread.
const WAITS_PER_ACTION: u32 = 8;
/// Scheduling delays are measured with a timer, which cannot detect shorter ones than this.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The round trip between the most distant regions, which forwarding can add to an action's latency.
const FORWARDING_DELAY_MAX: Duration = Duration::from_millis(330);
/// The base latency is measured again after this many congested rounds, because it may have risen. In a
/// lasting flood, about every third round is congested.
const BASE_LATENCY_ROUNDS: u32 = 32;
/// The limit after a congested round, as a percentage of the previous limit.
const DECREASE_PERCENT: u64 = 70;
/// Without congestion, the limit grows by its own size in this time, which is 25 % in a normal round.
/// Rounds are longer if a node is distant or unreachable.
const INCREASE_TIME: Duration = Duration::from_millis(500);
/// Lowest rate to which a tenant is throttled, in weight per second.
const RATE_MIN: u64 = 50;

/// The state of the cluster in one round, as it affects one tenant.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClusterLoad<'a> {
    pub(super) is_saturated: bool,
    /// The longest time that a timer task waited for a thread on any node.
    pub(super) scheduling_delay: Duration,
    /// The flood report about this tenant, or `None` if no node has reported one.
    pub(super) flood: Option<&'a FloodV1>,
    pub(super) has_neighbours: bool,
    /// The highest [pressure](Load::pressure) of any tenant on any node.
    pub(super) heaviest: u64,
}

/// A tenant's measurements for one round.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    duration: Duration,
    /// Throughput: the total weight of the actions that were decided per second.
    rate: u64,
    /// The total weight of the actions in flight, averaged over the round.
    mean: u64,
    /// The mean latency of the decided actions after they left the tenant's queue, if there were any.
    latency: Option<Duration>,
}

/// A run of recent rounds in which the tenant was heavy and congested the cluster.
#[derive(Debug, Clone, Copy, Default)]
struct Surge {
    rounds: u32,
    /// Mean throughput over these rounds, in weight per second.
    rate: u64,
}

/// The lowest latency of a throttled tenant since it was last at the minimum rate.
#[derive(Debug, Clone, Copy)]
struct BaseLatency {
    latency: Duration,
    /// Number of rounds that contributed a latency sample.
    samples: u32,
    /// Number of congested rounds since the tenant was last at the minimum rate.
    congested_rounds: u32,
}

/// The measured load and the throttling state of one tenant.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Total weight of the actions in flight, and the time at which it last changed.
    open: (u64, Duration),
    /// Total weight of the actions decided in the current round.
    decided: u64,
    /// The sum of the latencies of these actions, each multiplied by its weight, in microseconds.
    latency_sum_us: u64,
    /// In-flight weight integrated over the current round, in weight times microseconds.
    area: u64,
    last: Round,
    surge: Surge,
    /// Number of consecutive rounds in which the tenant showed no sign of flooding.
    calm: u32,
    /// The latency without congestion. It is unknown until the tenant has been throttled once.
    base: Option<BaseLatency>,
    /// The rate to which the tenant is throttled, in weight per second.
    limit: Option<u64>,
    stays_until: Duration,
}

impl Load {
    pub(super) fn open(&mut self, weight: u64, now: Duration) {
        self.set_open(self.open.0 + weight, now);
        self.stays_until = self.stays_until.max(now);
    }

    pub(super) fn stay(&mut self, now: Duration) {
        self.stays_until = (self.stays_until.max(now) + STAYS.0).min(now + STAYS.1);
    }

    pub(super) fn close(&mut self, weight: u64, now: Duration) {
        self.set_open(self.open.0.saturating_sub(weight), now);
    }

    pub(super) fn record_decided(&mut self, weight: u64, latency: Duration) {
        self.decided += weight;
        self.latency_sum_us += weight * latency.as_micros() as u64;
    }

    fn set_open(&mut self, weight: u64, now: Duration) {
        let (before, since) = self.open;
        self.area += before * now.saturating_sub(since).as_micros() as u64;
        self.open = (weight, now.max(since));
    }

    pub(super) fn measure(&mut self, since: Duration, now: Duration) {
        self.set_open(self.open.0, now);
        let duration = now.saturating_sub(since).max(ROUND);
        let micros = duration.as_micros() as u64;
        let latency = self.latency_sum_us.checked_div(self.decided).map(Duration::from_micros);
        self.last = Round { duration, rate: self.decided * 1_000_000 / micros, mean: self.area / micros, latency };
        self.decided = 0;
        self.latency_sum_us = 0;
        self.area = 0;
    }

    /// Updates the surge and the limit after a round. The limit is at least `percent` percent of the
    /// surge's throughput.
    pub(super) fn judge(&mut self, cluster: ClusterLoad<'_>, percent: u64) {
        if let Some(flood) = cluster.flood.filter(|_| !self.floods()) {
            self.surge = Surge { rounds: ROUNDS, rate: flood.rate.into() };
        }
        if let Some(limit) = self.limit {
            self.sample_base_latency(limit <= self.surge.limit_min(percent));
        }
        let congests = self.congests(cluster);
        self.expire_base_latency(congests);
        self.update_surge(congests, cluster.flood.is_some());

        let is_throttled = self.floods() && cluster.has_neighbours && percent < 100;
        self.limit = is_throttled.then(|| self.next_limit(congests, self.surge.limit_min(percent)));
    }

    /// Only a latency at the minimum rate may raise the base latency, for example after the leader has
    /// moved to another region. At any other rate, the tenant's own load could be the cause.
    fn sample_base_latency(&mut self, is_at_minimum_rate: bool) {
        let Some(latency) = self.last.latency else { return };
        if is_at_minimum_rate {
            self.base = Some(BaseLatency { latency, samples: 1, congested_rounds: 0 });
        } else if let Some(base) = &mut self.base {
            base.latency = base.latency.min(latency);
            base.samples = base.samples.saturating_add(1);
        }
    }

    fn expire_base_latency(&mut self, congests: bool) {
        let Some(base) = &mut self.base else { return };
        let is_throttled = self.limit.is_some();
        base.congested_rounds += u32::from(is_throttled && congests);
        // The first samples include the queues that built up before the tenant was throttled.
        let is_unconfirmed = !is_throttled && base.samples < ROUNDS;
        if is_unconfirmed || base.congested_rounds >= BASE_LATENCY_ROUNDS {
            self.base = None;
        }
    }

    fn congests(&self, cluster: ClusterLoad<'_>) -> bool {
        // Blame this tenant for the saturation only if it has at least a quarter of the heaviest
        // tenant's load. During a flood, the actions of other tenants also queue up, but those
        // tenants have far fewer actions in flight than the flooding tenant.
        let saturates = cluster.is_saturated && self.last.mean >= cluster.heaviest / 4;
        let Some((latency, base)) = self.last.latency.zip(self.base) else { return saturates };
        // Forwarding to another region also raises the latency. An excess of up to `FORWARDING_DELAY_MAX`
        // therefore counts only as far as the scheduling delay explains it. Anything beyond that always counts.
        let excess = latency.saturating_sub(base.latency);
        let waited = WAITS_PER_ACTION * cluster.scheduling_delay.max(TIMER_RESOLUTION);
        let queueing_delay = excess.min(waited).max(excess.saturating_sub(FORWARDING_DELAY_MAX));
        saturates && queueing_delay > (base.latency / 2).max(DELAY_TOLERATED)
    }

    /// Returns `true` if the tenant is throttled, but got less than half of its rate in the last round.
    /// Returns `false` if nothing was decided, because a throttled tenant with large actions waits for
    /// several rounds between them.
    fn is_below_limit(&self) -> bool {
        self.last.latency.is_some() && self.limit.is_some_and(|limit| self.last.rate < limit / 2)
    }

    /// Returns `true` if most of the tenant's actions in flight are waiting in the listener.
    fn has_backlog(&self) -> bool {
        self.last.mean >= 2 * self.last.in_progress() + HEAVY
    }

    /// Extends or ends the current surge. `is_reported` is set if any node reports the tenant's flood.
    fn update_surge(&mut self, congests: bool, is_reported: bool) {
        let needs_limit = self.limit.is_some() && (self.has_backlog() || !self.is_below_limit());
        let is_surging = self.last.mean >= HEAVY && (congests || needs_limit);
        self.calm = if is_surging { 0 } else { self.calm.saturating_add(1) };
        if self.calm >= ROUNDS && !is_reported {
            self.surge = Surge::default();
        } else if is_surging && self.limit.is_none() {
            self.surge.add(self.last);
        }
    }

    fn next_limit(&self, congests: bool, limit_min: u64) -> u64 {
        if self.base.is_none() {
            return limit_min;
        }
        let next = match self.limit {
            None => self.surge.rate * DECREASE_PERCENT / 100,
            Some(limit) if self.last.latency.is_none() => limit,
            Some(limit) if congests => limit * DECREASE_PERCENT / 100,
            Some(limit) if self.is_below_limit() => limit,
            Some(limit) => limit + (limit as f64 * self.last.duration.div_duration_f64(INCREASE_TIME).min(1.0)) as u64,
        };
        next.max(limit_min)
    }

    pub(super) fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Returns the mean weight that the cluster was processing for this tenant in the last round.
    ///
    /// A throttled tenant counts without its backlog, but it does count. Otherwise, a small tenant would
    /// be the heaviest and become a flood too, and the real flood would be released for lack of neighbours.
    pub(super) fn pressure(&self) -> u64 {
        if self.limit.is_some() { self.last.in_progress() } else { self.last.mean }
    }

    /// Returns a flood report if the tenant is flooding and has recently put heavy load on this
    /// node.
    pub(super) fn flood(&self, tenant: &str) -> Option<FloodV1> {
        let report = || FloodV1 { tenant: tenant.to_owned(), rate: self.surge.rate as u32 };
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
        self.open.0 == 0 && now > self.stays_until + IDLE_MAX
    }
}

impl Round {
    /// Returns the mean weight of the actions that had left the listener's queue. By Little's law, it is the
    /// throughput multiplied by the latency.
    fn in_progress(&self) -> u64 {
        self.rate * self.latency.unwrap_or_default().as_micros() as u64 / 1_000_000
    }
}

impl Surge {
    fn add(&mut self, round: Round) {
        self.rounds = (self.rounds + 1).min(4 * ROUNDS);
        self.rate = (self.rate * u64::from(self.rounds - 1) + round.rate) / u64::from(self.rounds);
    }

    fn limit_min(&self, percent: u64) -> u64 {
        (self.rate * percent / 100).max(RATE_MIN)
    }
}
