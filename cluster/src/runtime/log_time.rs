//! Generates log time, the timestamp that a leader writes into each Raft entry, and checks whether
//! this node's clock is reliable.
//!
//! One rule decides which clocks are reliable. Each clock is an interval: its offset from this
//! node's clock, ± half of the probe's round trip, ± a tolerance. Marzullo's algorithm
//! reduces these intervals to the *agreed interval*, on which a majority of the control group's
//! voters agree. A clock is *trusted* if its interval overlaps the agreed interval.
//!
//! A node that has no such majority, for example in a region that is cut off, uses the voters of the
//! group that it leads instead. The clocks therefore need no quorum besides those of Raft.
//!
//! A leader begins a Raft term only with a trusted clock. Within the term, log time advances with
//! the monotonic clock, and follows the wall clock only while that clock is trusted. It is slewed
//! (adjusted gradually) by at most 500 ppm, or jumps forward if it is behind by more than
//! [`CLOCK_ERROR_MS_MAX`], for example after the host was suspended.
//!
//! Only a restore from a backup can move log time backwards, so a wrong forward jump is hard to
//! undo. A cluster therefore makes a large forward jump only after an operator has confirmed it.
//!
//! No other clock can outvote that of a single node, so its log time follows smaller wrong jumps.
//! [`LogProgress`] limits their effects: the node deletes no records on the strength of a recent
//! jump, and continues from its log time after the clock has been corrected.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::Clock;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::{CLOCK_ERROR_MS_MAX, REQUEST_SKEW_MAX_MS};
use nethical_protocol::time::rfc3339;
use nethical_protocol::{probe, sometimes};

use crate::runtime::marzullo::{self, Interval};
use progress::LogProgress;

mod progress;

/// The permitted difference between two clocks, in nanoseconds.
const CLOCK_ERROR_NS_MAX: u64 = CLOCK_ERROR_MS_MAX * 1_000_000;
/// The radius of a clock's interval, apart from the measurement error. The intervals of two clocks
/// overlap if the clocks differ by at most twice this value.
const TOLERANCE_NS: i128 = CLOCK_ERROR_NS_MAX as i128 / 2;
/// The interval of this node's own clock, which has no offset and no measurement error.
const LOCAL_INTERVAL: Interval = Interval { low_ns: -TOLERANCE_NS, high_ns: TOLERANCE_NS };
/// Minimum time between two gradual adjustments of log time, which keeps the comparison of clocks
/// off the path of most entries.
const SLEW_EVERY: Duration = Duration::from_secs(1);
/// Maximum adjustment towards the wall clock, in parts per million of elapsed time.
const SLEW_PPM: u128 = 500;
/// Maximum age of a probe, which is a reading of a peer's clock. Older probes are ignored, because
/// the peer's clock may have been corrected since. Otherwise, outdated readings from two peers
/// could outvote a correct clock. Peers are probed every second, and sooner if a probe is missing.
const PROBE_AGE_MAX: Duration = Duration::from_secs(2);

/// Retry delay suggested to callers while this node's clock is unreliable, in milliseconds.
const UNRELIABLE_RETRY_MS: u64 = 5_000;

/// Returns the nodes that currently have the voters of a Raft group.
pub type Voters = Box<dyn Fn() -> Vec<NodeId> + Send + Sync>;

/// Tracks the wall clocks of the other nodes and compares this node's clock with them.
///
/// The parameter `voters` of its methods lists the voters of the group that needs the time. It is
/// empty if the time is not needed for a particular group.
pub struct ClockMonitor {
    node: NodeId,
    control_voters: Voters,
    probes: Mutex<BTreeMap<NodeId, ClockSample>>,
    /// Largest forward jump of log time that does not need an operator's confirmation. 0 means no
    /// limit.
    jump_max_ns: u64,
    /// The latest log time of any partition on this node, or a later time that an operator has
    /// confirmed.
    latest_ns: AtomicU64,
    progress: Mutex<LogProgress>,
}

struct ClockSample {
    /// The peer's wall clock time minus this node's monotonic time. Adding the current monotonic
    /// time gives the peer's current time. The local wall clock is not used, because it could jump
    /// after the probe.
    origin_ns: i128,
    /// The maximum error of `origin_ns`, which is half of the round trip.
    error_ns: i128,
    at: Duration,
}

impl ClockMonitor {
    /// Creates the monitor of `node`, which allows log time to jump forward by up to `jump_max_s`
    /// seconds. 0 means no limit.
    pub fn new(node: NodeId, control_voters: Voters, jump_max_s: u64) -> Self {
        Self {
            node,
            control_voters,
            probes: Mutex::default(),
            jump_max_ns: jump_max_s.saturating_mul(1_000_000_000),
            latest_ns: AtomicU64::new(0),
            progress: Mutex::default(),
        }
    }

    /// Records a time that is known not to be in the future: either a log time or a time that an
    /// operator has confirmed.
    pub fn record_past_time(&self, at_ns: u64) {
        self.latest_ns.fetch_max(at_ns, Ordering::Relaxed);
    }

    /// Records the latest log time of a partition on this node.
    pub fn record_log_time(&self, log_ns: u64, clock: &dyn Clock) {
        self.record_past_time(log_ns);

        let reading = ClockReading::read(clock);
        let mut progress = self.progress.lock();
        progress.record_wall(reading.wall_ns, reading.now);
        progress.record(log_ns, reading.now);
    }

    /// Returns by how many nanoseconds the log time of a single node is ahead of its clock. Returns
    /// `None` if it is not ahead, and in a cluster that can compare clocks.
    fn log_time_ahead_ns(&self, reading: ClockReading) -> Option<u64> {
        let ahead_ns = self.progress.lock().slewed_ns(reading.now).saturating_sub(reading.wall_ns);
        (ahead_ns > CLOCK_ERROR_NS_MAX && self.is_only_clock()).then_some(ahead_ns)
    }

    /// Estimates the current log time, in nanoseconds since the Unix epoch, without checking the clock.
    pub fn log_now_ns(&self, clock: &dyn Clock) -> u64 {
        let reading = ClockReading::read(clock);
        reading.wall_ns + self.log_time_ahead_ns(reading).unwrap_or(0)
    }

    /// Describes a difference between log time and this node's clock that an operator should know of.
    pub fn warning(&self, clock: &dyn Clock) -> Option<String> {
        let jump_warning = self.check_forward_jump(clock).err().map(|problem| problem.detail);
        jump_warning.or_else(|| {
            let ahead_s = self.log_time_ahead_ns(ClockReading::read(clock))?.div_ceil(1_000_000_000);
            Some(format!(
                "log time is {ahead_s} s ahead of this node's clock, so new records are dated that much later. If the \
                 clock is right, log time runs slower until the clock has caught up; add no nodes until then"
            ))
        })
    }

    /// Converts the timestamp of a request id to log time, in milliseconds since the Unix epoch.
    ///
    /// The two differ only while the log time of a single node is ahead of its clock. New requests
    /// would then appear too old to be deduplicated. An id from before the clock was corrected is not
    /// converted. Its record has the earlier time, so a retry would look new once that is evicted.
    pub fn to_log_time_ms(&self, issued_at_ms: u64, clock: &dyn Clock) -> u64 {
        let reading = ClockReading::read(clock);
        self.progress.lock().record_wall(reading.wall_ns, reading.now);
        let Some(ahead_ns) = self.log_time_ahead_ns(reading) else { return issued_at_ms };
        let since_jump = self.progress.lock().since_jump(reading.now);

        let wall_ms = reading.wall_ns / 1_000_000;
        let issued_since_jump = wall_ms.saturating_sub(since_jump.as_millis() as u64)..=wall_ms + REQUEST_SKEW_MAX_MS;
        if issued_since_jump.contains(&issued_at_ms) { issued_at_ms + ahead_ns / 1_000_000 } else { issued_at_ms }
    }

    /// Returns the latest time by which this node may treat record bodies as expired. It is
    /// `u64::MAX` in a cluster that can compare clocks, because log time is then reliable.
    pub fn expiry_limit_ns(&self, clock: &dyn Clock) -> u64 {
        if self.is_only_clock() { clock.wall_ns() + CLOCK_ERROR_NS_MAX } else { u64::MAX }
    }

    /// Like [`Self::expiry_limit_ns`], but for deleting bodies, which cannot be undone. The result
    /// also disregards a recent jump of the clock.
    pub fn deletion_limit_ns(&self, clock: &dyn Clock) -> u64 {
        let without_jump_ns = self.progress.lock().without_recent_jump_ns(clock.now());
        without_jump_ns.filter(|_| self.is_only_clock()).unwrap_or(u64::MAX).min(self.expiry_limit_ns(clock))
    }

    /// Passes this node's wall clock time to [`Self::record_past_time`], unless the clock has
    /// jumped forward by more than the permitted amount. This is needed on a node without
    /// partitions, which never sees log time. Without it, the recorded time would stop advancing,
    /// and the wall clock would eventually appear to have jumped.
    pub fn record_local_clock(&self, clock: &dyn Clock) {
        let latest_ns = self.latest_ns.load(Ordering::Relaxed);
        let wall_ns = clock.wall_ns();
        if latest_ns > 0 && wall_ns.saturating_sub(latest_ns) <= self.jump_max_ns {
            self.record_past_time(wall_ns);
        }
    }

    /// Fails with `clock-uncertain` if this node's clock is ahead of the latest log time by more
    /// than the permitted jump. Such a jump could mean that the clocks of all nodes are wrong.
    pub fn check_forward_jump(&self, clock: &dyn Clock) -> Result<(), Problem> {
        self.check_forward_jump_to(clock.wall_ns())
    }

    fn check_forward_jump_to(&self, wall_ns: u64) -> Result<(), Problem> {
        let latest_ns = self.latest_ns.load(Ordering::Relaxed);
        if self.jump_max_ns == 0 || latest_ns == 0 || wall_ns.saturating_sub(latest_ns) <= self.jump_max_ns {
            return Ok(());
        }
        // Both times are rounded down to the hour.
        let [now, last] = [wall_ns, latest_ns].map(|at_ns| rfc3339(at_ns - at_ns % 3_600_000_000_000));
        let detail = format!(
            "this node's clock reads about {now}, far ahead of the newest timestamp in the Raft log (about {last}). \
             Correct the clocks or, if they are right, run `nethical cluster confirm clock`"
        );
        Err(Problem::new(Code::ClockUncertain, detail).retry_after_ms(UNRELIABLE_RETRY_MS))
    }

    /// Returns `true` if this node is the control group's only voter, so that no other clock can
    /// outvote its own.
    fn is_only_clock(&self) -> bool {
        (self.control_voters)() == [self.node]
    }

    /// Records a reading of a peer's wall clock. `sent_at` and `received_at` are the monotonic
    /// times at which the probe was sent and its response arrived.
    pub fn record_probe(&self, peer: NodeId, peer_wall_ns: u64, sent_at: Duration, received_at: Duration) {
        let error_ns = received_at.saturating_sub(sent_at).as_nanos() as i128 / 2;
        let origin_ns = i128::from(peer_wall_ns) + error_ns - received_at.as_nanos() as i128;
        self.probes.lock().insert(peer, ClockSample { origin_ns, error_ns, at: received_at });
    }

    /// Returns the current time in nanoseconds since the Unix epoch. This is the point of the
    /// agreed interval that is closest to this node's wall clock, and normally equals that clock. A
    /// single node whose log time is ahead of its clock continues from that log time.
    ///
    /// Fails with `clock-uncertain` if this node's clock is not trusted, or if it is ahead of log
    /// time by more than the permitted jump.
    pub fn now_ns(&self, clock: &dyn Clock, voters: &[NodeId]) -> Result<u64, Problem> {
        let reading = ClockReading::read(clock);
        let agreed = self.agreed_interval(reading, voters).map_err(|no_majority| {
            sometimes!(!no_majority.has_enough_clocks(), "a node had too few clock samples to lead");
            sometimes!(no_majority.has_enough_clocks(), "no majority of the clocks agreed");
            Problem::new(Code::ClockUncertain, no_majority.to_string()).retry_after_ms(500)
        })?;

        sometimes!(!agreed.overlaps(LOCAL_INTERVAL), "a node's clock was too far off to lead");
        check_local_clock(agreed)?;
        self.check_forward_jump_to(reading.wall_ns)?;

        if let Some(ahead_ns) = self.log_time_ahead_ns(reading) {
            return Ok(reading.wall_ns + ahead_ns);
        }

        // A slow probe widens the range of trusted clocks. Staying inside the agreed interval
        // limits how much of a barely trusted clock's error reaches log time.
        let offset_ns = 0i128.clamp(agreed.low_ns, agreed.high_ns);
        Ok(u64::try_from(i128::from(reading.wall_ns) + offset_ns).unwrap_or(reading.wall_ns))
    }

    /// Fails with `clock-uncertain` if this node's clock is outside the agreed interval. Succeeds
    /// if there is no agreed interval, because it is then unknown which clock is wrong.
    pub fn check_skew(&self, clock: &dyn Clock, voters: &[NodeId]) -> Result<(), Problem> {
        self.agreed_interval(ClockReading::read(clock), voters).map_or(Ok(()), check_local_clock)
    }

    /// Returns `true` if the clock of `peer` overlaps the agreed interval. Returns `false` if that
    /// clock is unknown or there is no agreed interval.
    pub fn trusts(&self, peer: NodeId, clock: &dyn Clock, voters: &[NodeId]) -> bool {
        let reading = ClockReading::read(clock);
        let agreed = self.agreed_interval(reading, voters).ok();
        let interval = self.probes.lock().get(&peer).and_then(|probe| self.probe_interval(probe, reading));
        agreed.zip(interval).is_some_and(|(agreed, interval)| agreed.overlaps(interval))
    }

    /// Returns the agreed interval, relative to this node's clock.
    fn agreed_interval(&self, reading: ClockReading, voters: &[NodeId]) -> Result<Interval, NoMajority> {
        let control_interval = self.majority_interval(&(self.control_voters)(), reading);
        // A group with one voter would only compare this node's clock with itself.
        if control_interval.is_ok() || voters.len() < 2 {
            return control_interval;
        }
        self.majority_interval(voters, reading)
    }

    /// Returns the interval on which the clocks of a majority of `voters` agree.
    fn majority_interval(&self, voters: &[NodeId], reading: ClockReading) -> Result<Interval, NoMajority> {
        // A node has two voters while one of its replicas replaces another.
        let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
        let probes = self.probes.lock();
        let interval_of = |node: &NodeId| {
            if *node == self.node { Some(LOCAL_INTERVAL) } else { self.probe_interval(probes.get(node)?, reading) }
        };
        let intervals: Vec<Interval> = voters.iter().filter_map(interval_of).collect();

        let quorum = voters.len() / 2 + 1;
        marzullo::intersect(&intervals, quorum)
            .ok_or(NoMajority { known_clocks: intervals.len(), voters: voters.len() })
    }

    /// Returns the interval of a peer's clock relative to this node's clock, or `None` if the probe
    /// is too old.
    fn probe_interval(&self, sample: &ClockSample, reading: ClockReading) -> Option<Interval> {
        if reading.now.saturating_sub(sample.at) > PROBE_AGE_MAX {
            return None;
        }
        if reading.is_shared {
            return Some(LOCAL_INTERVAL);
        }

        let local_origin_ns = i128::from(reading.wall_ns) - reading.now.as_nanos() as i128;
        Some(Interval::around(sample.origin_ns - local_origin_ns, sample.error_ns + TOLERANCE_NS))
    }
}

/// This node's clocks at one instant. Each check reads them once, so that the wall clock cannot
/// jump between the check and the use of its value.
#[derive(Clone, Copy)]
struct ClockReading {
    now: Duration,
    wall_ns: u64,
    /// Whether all nodes read the same wall clock. See [`Clock::is_shared`].
    is_shared: bool,
}

impl ClockReading {
    fn read(clock: &dyn Clock) -> Self {
        Self { now: clock.now(), wall_ns: clock.wall_ns(), is_shared: clock.is_shared() }
    }
}

/// The reason why there is no agreed interval.
struct NoMajority {
    /// Number of voters whose clocks are known.
    known_clocks: usize,
    voters: usize,
}

impl NoMajority {
    fn has_enough_clocks(&self) -> bool {
        self.known_clocks > self.voters / 2
    }
}

impl fmt::Display for NoMajority {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { known_clocks, voters } = self;
        if !self.has_enough_clocks() {
            return write!(formatter, "only {known_clocks} of {voters} voters have reported their clocks");
        }
        write!(
            formatter,
            "the current time is uncertain: {known_clocks} of {voters} voters have reported their clocks, but no \
             majority of the voters agree to within {CLOCK_ERROR_MS_MAX} ms; check the nodes' clocks"
        )
    }
}

/// Fails with `clock-uncertain` if this node's clock is outside the agreed interval.
fn check_local_clock(agreed: Interval) -> Result<(), Problem> {
    if agreed.overlaps(LOCAL_INTERVAL) {
        return Ok(());
    }

    // The middle of the agreed interval, in milliseconds.
    let offset_ms = (agreed.low_ns + agreed.high_ns) / 2_000_000;
    let direction = if offset_ms < 0 { "ahead of" } else { "behind" };
    let skew_ms = offset_ms.abs();
    let detail = format!(
        "this node's clock is {skew_ms} ms {direction} the majority of the voters (maximum {CLOCK_ERROR_MS_MAX} ms)"
    );
    Err(Problem::new(Code::ClockUncertain, detail).retry_after_ms(UNRELIABLE_RETRY_MS))
}

/// Generates the log timestamps for one Raft term. It is owned by the task that proposes the
/// leader's entries during that term.
pub struct LogTimeStamper {
    last_ns: u64,
    estimate_ns: u64,
    at: Duration,
    /// The monotonic time of the last comparison with the agreed interval.
    corrected_at: Duration,
    monitor: Arc<ClockMonitor>,
    voters: Voters,
}

impl LogTimeStamper {
    /// Begins a term. `last_ns` is the latest applied log time, and `voters` returns the
    /// partition's current voters. Fails with `clock-uncertain` if [`ClockMonitor::now_ns`] fails,
    /// or if log time is ahead of its result by more than the permitted clock error.
    pub fn begin(last_ns: u64, monitor: Arc<ClockMonitor>, voters: Voters, clock: &dyn Clock) -> Result<Self, Problem> {
        monitor.record_log_time(last_ns, clock);
        let base_ns = monitor.now_ns(clock, &voters())?;
        let ahead_ms = last_ns.saturating_sub(base_ns) / 1_000_000;
        if ahead_ms > CLOCK_ERROR_MS_MAX {
            sometimes!(true, "log time was ahead of a new leader's clock");
            let detail = format!(
                "log time (the newest timestamp in the Raft log) is {ahead_ms} ms ahead of this node's clock; the \
                 partition is waiting for the clock to catch up. If log time is wrong, restore from a backup to \
                 reset it (docs/operations/disaster-recovery.md)"
            );
            return Err(Problem::new(Code::ClockUncertain, detail).retry_after_ms(ahead_ms));
        }
        let at = clock.now();
        if last_ns > 0 {
            monitor.progress.lock().record_jump(last_ns, base_ns, at);
        }
        Ok(Self { last_ns, estimate_ns: base_ns, at, corrected_at: at, monitor, voters })
    }

    /// Returns the next timestamp, in nanoseconds since the Unix epoch. Timestamps are strictly
    /// increasing.
    pub fn next(&mut self, clock: &dyn Clock) -> u64 {
        let now = clock.now();
        self.estimate_ns = self.estimate_ns.saturating_add(now.saturating_sub(self.at).as_nanos() as u64);
        self.at = now;

        let is_behind = clock.wall_ns().saturating_sub(self.estimate_ns) > CLOCK_ERROR_NS_MAX;
        if is_behind || now.saturating_sub(self.corrected_at) >= SLEW_EVERY {
            self.adjust(clock);
        }

        sometimes!(self.estimate_ns <= self.last_ns, "a timestamp was clamped to keep log time increasing");
        self.last_ns = if probe::planted("log-time-from-wall-clock") {
            clock.wall_ns()
        } else {
            self.estimate_ns.max(self.last_ns + 1)
        };
        self.last_ns
    }

    /// Moves log time towards the current time, unless this node's clock is untrusted. Log time
    /// jumps if it is far behind, because slewing would take 83 days to make up one hour.
    fn adjust(&mut self, clock: &dyn Clock) {
        let elapsed = self.at.saturating_sub(self.corrected_at);
        self.corrected_at = self.at;
        let Ok(now_ns) = self.monitor.now_ns(clock, &(self.voters)()) else { return };

        if now_ns.saturating_sub(self.estimate_ns) > CLOCK_ERROR_NS_MAX {
            sometimes!(true, "log time jumped forward to a corrected clock");
            self.at = clock.now();
            self.monitor.progress.lock().record_jump(self.estimate_ns, now_ns, self.at);
            self.monitor.record_log_time(now_ns, clock);
            self.estimate_ns = now_ns;
        } else if self.estimate_ns > now_ns + CLOCK_ERROR_NS_MAX && self.monitor.is_only_clock() {
            // The clock has been set back. Log time continues from its last value, at a slower pace.
            self.estimate_ns = now_ns.max(self.last_ns);
        } else {
            let slew_ns = (elapsed.as_nanos() * SLEW_PPM / 1_000_000) as u64;
            self.estimate_ns =
                now_ns.clamp(self.estimate_ns.saturating_sub(slew_ns), self.estimate_ns.saturating_add(slew_ns));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock that stands still.
    struct StoppedClock(Duration, u64);

    impl Clock for StoppedClock {
        fn now(&self) -> Duration {
            self.0
        }

        fn wall_ns(&self) -> u64 {
            self.1
        }

        fn sleep(&self, _: Duration) -> futures::future::BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    /// A clock that stands still and that all nodes share.
    struct SharedClock(u64);

    impl Clock for SharedClock {
        fn now(&self) -> Duration {
            Duration::ZERO
        }

        fn wall_ns(&self) -> u64 {
            self.0
        }

        fn sleep(&self, _: Duration) -> futures::future::BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }

        fn is_shared(&self) -> bool {
            true
        }
    }

    const MS_NS: u64 = 1_000_000;
    const SECOND_NS: u64 = 1_000 * MS_NS;
    const HOUR_NS: u64 = 3_600 * SECOND_NS;
    const DAY_NS: u64 = 24 * HOUR_NS;
    const START_NS: u64 = 1_700_000_000 * SECOND_NS;
    const HOUR_MS: i64 = 3_600_000;

    /// Returns a clock that is `ahead_ms` ahead of the true time, `second` seconds after
    /// [`START_NS`].
    fn at(second: u64, ahead_ms: i64) -> StoppedClock {
        StoppedClock(
            Duration::from_secs(second),
            (START_NS + second * SECOND_NS).saturating_add_signed(ahead_ms * 1_000_000),
        )
    }

    /// Records instantaneous probes of nodes 2, 3 and so on, whose clocks are ahead by `peers_ms`.
    fn probe_peers(monitor: &ClockMonitor, second: u64, peers_ms: &[i64]) {
        for (peer, ahead_ms) in (2..).zip(peers_ms) {
            let StoppedClock(now, wall_ns) = at(second, *ahead_ms);
            monitor.record_probe(NodeId(peer), wall_ns, now, now);
        }
    }

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Returns the monitor of node 1 after one round of probes at [`START_NS`]. `control` lists the
    /// control group's voters.
    fn monitor_of(control: &[u64], peers_ms: &[i64]) -> Arc<ClockMonitor> {
        let control = nodes(control);
        let monitor = Arc::new(ClockMonitor::new(NodeId(1), Box::new(move || control.clone()), 14 * 86_400));
        probe_peers(&monitor, 0, peers_ms);
        monitor
    }

    /// Like [`monitor_of`], for a control group on nodes 1 to 3.
    fn monitor_with(peers_ms: &[i64]) -> Arc<ClockMonitor> {
        monitor_of(&[1, 2, 3], peers_ms)
    }

    /// Returns the ids of the nodes whose clocks node 1 trusts.
    fn trusted(own_ms: i64, peers_ms: &[i64]) -> Vec<u64> {
        let monitor = monitor_with(peers_ms);
        let clock = at(0, own_ms);
        let own = monitor.now_ns(&clock, &[]).is_ok().then_some(1);
        let peers = (2..=4).filter(|node| monitor.trusts(NodeId(*node), &clock, &[]));
        own.into_iter().chain(peers).collect()
    }

    #[test]
    fn one_wrong_clock_is_outvoted() {
        assert_eq!(trusted(0, &[40, 900]), [1, 2]);
        assert_eq!(trusted(-5_000, &[40, 0]), [2, 3], "a skewed node can still pick a leader");
        assert_eq!(trusted(0, &[0, 0, -HOUR_MS]), [1, 2, 3]);
        assert_eq!(trusted(60, &[0, -240]), [1, 2, 3], "node 3 cannot make node 1 look wrong");

        let problem = monitor_with(&[0, 0]).check_skew(&at(0, 5_000), &[]).expect_err("it is wrong");
        assert!(problem.detail.contains("5000 ms ahead of the majority"), "{problem}");
    }

    #[test]
    fn an_unreachable_node_does_not_affect_the_other_clocks() {
        assert_eq!(trusted(0, &[250]), [1, 2]);
    }

    #[test]
    fn members_without_a_vote_are_not_needed_and_cannot_outvote_the_voters() {
        let monitor = monitor_with(&[0, 0, HOUR_MS, HOUR_MS, HOUR_MS, HOUR_MS]);
        assert_eq!(monitor.now_ns(&at(0, 0), &[]), Ok(START_NS));

        probe_peers(&monitor, 5, &[0]);
        assert_eq!(monitor.now_ns(&at(5, 0), &[]), Ok(at(5, 0).1), "two of the seven members are reachable");
    }

    #[test]
    fn a_partition_uses_its_own_voters_only_without_a_majority_of_the_control_group() {
        let cut_off = monitor_of(&[1, 4, 5], &[0, 0]);
        assert_eq!(cut_off.now_ns(&at(0, 0), &nodes(&[1, 2, 3])), Ok(START_NS));
        assert!(cut_off.check_skew(&at(0, HOUR_MS), &nodes(&[1, 2, 3])).is_err());
        assert!(cut_off.now_ns(&at(0, 0), &nodes(&[1])).is_err(), "a clock cannot confirm itself");

        let wrong_region = monitor_of(&[1, 4, 5], &[HOUR_MS, HOUR_MS, 0, 0]);
        assert!(wrong_region.now_ns(&at(0, HOUR_MS), &nodes(&[1, 2, 3])).is_err());
    }

    #[test]
    fn of_two_disagreeing_clocks_neither_begins_a_term_and_neither_is_skewed() {
        for peer_ms in [251, -251, HOUR_MS, -HOUR_MS] {
            let monitor = monitor_with(&[peer_ms]);
            assert!(monitor.check_skew(&at(0, 0), &[]).is_ok());

            let refused = LogTimeStamper::begin(0, monitor, Box::new(Vec::new), &at(0, 0));
            assert!(refused.is_err_and(|problem| problem.detail.contains("no majority")));
        }
    }

    #[test]
    fn a_slow_probe_does_not_make_a_correct_clock_look_wrong() {
        let monitor = monitor_with(&[]);
        for peer in [2, 3] {
            // The peers are 100 ms ahead, and the requests were delayed but the responses were not.
            monitor.record_probe(NodeId(peer), at(1, 100).1, Duration::from_millis(520), Duration::from_secs(1));
        }
        assert_eq!(monitor.now_ns(&at(1, 0), &[]), Ok(at(1, 0).1));
    }

    #[test]
    fn a_barely_trusted_clock_is_clamped_to_the_agreed_interval() {
        assert_eq!(monitor_with(&[0, 0]).now_ns(&at(0, 240), &[]), Ok(START_NS + 125 * MS_NS));
    }

    #[test]
    fn a_wall_clock_that_jumps_after_the_probes_is_rejected() {
        let monitor = monitor_with(&[0, 0]);
        assert_eq!(monitor.now_ns(&at(1, 0), &[]), Ok(START_NS + SECOND_NS));
        assert_eq!(monitor.now_ns(&at(1, 60_000), &[]).expect_err("it is a minute ahead").code, Code::ClockUncertain);
    }

    #[test]
    fn a_stale_probe_of_a_wrong_clock_does_not_confirm_another_wrong_clock() {
        let monitor = monitor_with(&[0, 40_000]);
        probe_peers(&monitor, 3, &[0]);
        assert!(monitor.now_ns(&at(3, 40_000), &[]).is_err());
    }

    #[test]
    fn clocks_that_agree_on_a_date_far_ahead_need_operator_confirmation() {
        let after = |days: i64, nodes: usize| {
            let ahead_ms = days * 24 * HOUR_MS;
            let monitor = monitor_of(&[1, 2, 3][..nodes], &[ahead_ms; 2][..nodes - 1]);
            monitor.record_past_time(START_NS);
            (monitor.now_ns(&at(0, ahead_ms), &[]), monitor)
        };
        assert_eq!(after(4, 3).0, Ok(START_NS + 4 * DAY_NS));
        assert!(after(365, 1).0.is_err(), "a single node needs confirmation too");

        let (result, monitor) = after(365, 3);
        assert!(result.is_err_and(|problem| problem.detail.contains("nethical cluster confirm clock")));
        monitor.record_past_time(START_NS + 365 * DAY_NS);
        assert!(monitor.now_ns(&at(0, 365 * 24 * HOUR_MS), &[]).is_ok());
    }

    /// Begins a term at [`START_NS`] in a cluster whose clocks are all correct.
    fn term(nodes: usize) -> LogTimeStamper {
        let monitor = monitor_of(&[1, 2, 3][..nodes], &[0; 2][..nodes - 1]);
        LogTimeStamper::begin(START_NS - 1, monitor, Box::new(Vec::new), &at(0, 0)).unwrap()
    }

    /// Stamps an entry `second` seconds into a [`term`], with the leader's and the peers' clocks
    /// set ahead by the given amounts. Returns how far the timestamp is ahead of the true time.
    fn lead_ns(stamper: &mut LogTimeStamper, second: u64, own_ms: i64, peers_ms: &[i64]) -> u64 {
        probe_peers(&stamper.monitor, second, peers_ms);
        stamper.next(&at(second, own_ms)) - at(second, 0).1
    }

    #[test]
    fn log_time_ignores_an_untrusted_clock() {
        let mut stamper = term(3);
        assert_eq!(lead_ns(&mut stamper, 1, HOUR_MS, &[0, 0]), 0);
        assert_eq!(lead_ns(&mut stamper, 1_000, HOUR_MS, &[0]), 0, "node 3 is down");
        assert_eq!(lead_ns(&mut stamper, 2_000, -HOUR_MS, &[0]), 0);
    }

    #[test]
    fn log_time_jumps_forward_to_a_trusted_clock_and_otherwise_slews() {
        for nodes in [2, 3] {
            let mut stamper = term(nodes);
            let mut lead = |second, ahead_ms: i64| lead_ns(&mut stamper, second, ahead_ms, &[ahead_ms; 2][..nodes - 1]);
            assert_eq!(lead(1, 100), 500_000, "500 ppm of a second");
            assert_eq!(lead(2, 8 * HOUR_MS), 8 * HOUR_NS);
            assert_eq!(lead(3, 0), 8 * HOUR_NS - 500_000, "it never jumps backwards");
        }
    }

    #[test]
    fn log_time_makes_no_jump_that_needs_operator_confirmation() {
        let year_ms = 365 * 24 * HOUR_MS;
        assert_eq!(lead_ns(&mut term(3), 1, year_ms, &[year_ms; 2]), 0);
        assert_eq!(lead_ns(&mut term(1), 1, year_ms, &[]), 0);
    }

    /// Returns the term of a single node whose clock has jumped two hours ahead, ten seconds after
    /// [`START_NS`].
    fn term_after_jump() -> LogTimeStamper {
        let mut stamper = term(1);
        assert_eq!(lead_ns(&mut stamper, 10, 2 * HOUR_MS, &[]), 2 * HOUR_NS);
        stamper
    }

    #[test]
    fn a_single_node_continues_from_its_log_time_until_the_corrected_clock_catches_up() {
        let mut stamper = term_after_jump();
        assert_eq!(lead_ns(&mut stamper, 22, 0, &[]), 2 * HOUR_NS - SECOND_NS);
        assert!(stamper.monitor.warning(&at(22, 0)).is_some_and(|warning| warning.contains("7199 s ahead")));
        assert_eq!(lead_ns(&mut stamper, 10 + 12 * 3_600, 0, &[]), HOUR_NS);
        assert_eq!(lead_ns(&mut stamper, 10 + 25 * 3_600, 0, &[]), 0);
        assert_eq!(stamper.monitor.warning(&at(10 + 25 * 3_600, 0)), None);
    }

    #[test]
    fn only_a_single_node_begins_a_term_with_log_time_far_ahead() {
        let begin = |monitor| LogTimeStamper::begin(START_NS + 2 * HOUR_NS, monitor, Box::new(Vec::new), &at(0, 0));
        assert!(begin(monitor_with(&[0, 0])).is_err());

        let mut stamper = begin(monitor_of(&[1], &[])).expect("no other clock can confirm the error");
        assert!(stamper.next(&at(0, 0)) > START_NS + 2 * HOUR_NS);
    }

    #[test]
    fn only_request_ids_issued_since_the_jump_are_converted_to_log_time() {
        let monitor = term_after_jump().monitor;
        let shift_s = |second: u64, ahead_ms| {
            let issued_at_ms = at(second, ahead_ms).1 / MS_NS;
            (monitor.to_log_time_ms(issued_at_ms, &at(22, 0)) - issued_at_ms) / 1_000
        };
        assert_eq!(shift_s(21, 0), 7_199);
        assert_eq!(shift_s(9, 0), 0, "the jump may have evicted this id");
        assert_eq!(shift_s(15, 2 * HOUR_MS), 0, "this id has the time of the wrong clock");
        assert_eq!(monitor.to_log_time_ms(0, &at(22, 0)), 0, "an id without a timestamp");
    }

    #[test]
    fn a_request_id_that_was_decided_before_the_correction_is_not_converted_for_its_retry() {
        let monitor = term_after_jump().monitor;
        let issued_at_ms = at(14, 0).1 / MS_NS;
        assert_eq!(monitor.to_log_time_ms(issued_at_ms, &at(15, 2 * HOUR_MS)), issued_at_ms);
        assert_eq!(monitor.to_log_time_ms(issued_at_ms, &at(22, 0)), issued_at_ms);
    }

    #[test]
    fn a_single_node_deletes_records_only_by_a_clock_that_has_been_steady_for_an_hour() {
        let monitor = term_after_jump().monitor;
        let ahead_s =
            |second, ahead_ms| (monitor.deletion_limit_ns(&at(second, ahead_ms)) - at(second, 0).1) / SECOND_NS;
        assert_eq!(ahead_s(3_609, 2 * HOUR_MS), 0);
        assert_eq!(ahead_s(3_610, 2 * HOUR_MS), 7_200);
        assert_eq!(ahead_s(3_610, 0), 0, "the clock has been corrected");
        assert_eq!(term(3).monitor.deletion_limit_ns(&at(0, 0)), u64::MAX);
    }

    #[test]
    fn log_time_follows_a_shared_clock_without_waiting_for_probes() {
        assert_eq!(term(3).next(&SharedClock(START_NS + DAY_NS)), START_NS + DAY_NS);
        assert_eq!(term(3).next(&StoppedClock(Duration::ZERO, START_NS + DAY_NS)), START_NS);
    }
}
