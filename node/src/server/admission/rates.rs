//! Throttles each tenant's actions in a node's listeners. A tenant's credentials are served
//! round-robin, and the actions of each credential stay in order.
//!
//! A tenant's own rate limits and budgets cannot prevent overload, because they deny an action only
//! after the cluster has processed it. This module delays actions before they reach the cluster,
//! which leaves CPU time for other tenants. It only throttles tenants that overload the cluster,
//! unless the operator configures a rate for all tenants.
//!
//! While the node is congested, the actions of all tenants use these queues, and leave them no faster
//! than the [`Pacer`] and the tenant's [`Window`] allow. The queue of each unthrottled tenant sheds by
//! its own delay ([`CoDel`]), as in FQ-CoDel (RFC 8290), so a tenant without a backlog is not shed.
//!
//! Load is measured in *weight*. A small action weighs 1, and a larger action weighs more (see
//! [`weight`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

use nethical_cluster::admission::floods::{Floods, ROUND, weight};
use nethical_env::rate_limit::cost_of;
use nethical_env::{Clock, timeout};
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::BATCH_ACTIONS_MAX;
use nethical_protocol::request::Mode;

use crate::server::admission::codel::CoDel;
use crate::server::admission::pacer::Pacer;
use crate::server::admission::window::Window;
use crate::server::submit::Answer;

/// Maximum timer delay that the rate limiter compensates for. If a waiting request wakes up late,
/// the tenant may send extra actions to make up for the delay.
const SLACK: Duration = Duration::from_millis(2);
/// Minimum time that a request waits before it is refused. An immediate refusal would let the
/// caller keep sending at full speed.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The weight of the smallest part into which a flood's batch is split. Smaller parts would cost much
/// more CPU time per action, so throttling would add to the congestion that it should relieve.
const PART_WEIGHT_MIN: u64 = 32;
/// The load that a request counts as while it waits for CPU time, in units of one small action.
const THROTTLED_WEIGHT: u64 = 8;
/// Idle queues and windows are evicted once there are more than this many.
const HOLDERS_TIDIED: usize = 1_024;

/// A tenant's queue. The mutex is fair, so it serves as the FIFO queue of waiting requests.
type RateLimitQueue = Arc<tokio::sync::Mutex<QueueState>>;

/// The state that the request at the head of a queue reads and updates.
#[derive(Default)]
struct QueueState {
    /// The earliest time at which the next action may proceed, if the tenant is rate limited.
    next: Duration,
    codel: CoDel,
}

/// A callback that submits actions to the cluster with a deadline, and returns a future of their
/// answers.
pub type Ask<'a> = dyn Fn(Vec<Action>, Duration) -> BoxFuture<'a, Vec<Answer>> + Sync + 'a;

/// Actions of one tenant that are submitted together.
pub struct Submission {
    pub actions: Vec<Action>,
    pub mode: Mode,
    /// How long the caller waits for the answers.
    pub deadline: Duration,
}

/// The action rate limiters of all tenants on a node.
pub struct Rates {
    /// Paces the queues while the node is congested.
    pub pacer: Arc<Pacer>,
    per_second: Option<u64>,
    floods: Arc<Floods>,
    clock: Arc<dyn Clock>,
    lines: Mutex<BTreeMap<Arc<str>, RateLimitQueue>>,
    windows: Mutex<BTreeMap<Arc<str>, Arc<Window>>>,
}

impl Rates {
    /// Creates limiters that allow each tenant `per_second` small actions per second. A value of 0
    /// means that there is no fixed limit.
    pub fn new(per_second: u32, floods: Arc<Floods>, clock: Arc<dyn Clock>) -> Self {
        let per_second = (per_second > 0).then_some(per_second.into());
        Self { pacer: Arc::default(), per_second, floods, clock, lines: Mutex::default(), windows: Mutex::default() }
    }

    /// Passes the actions to `ask` at the tenant's rate, and returns all answers in order. Actions
    /// that are still queued after half of the deadline, or that are shed from a standing queue, fail
    /// with `overloaded`.
    pub async fn pass<'a>(
        &self,
        holder: Arc<str>,
        credential: &str,
        submission: Submission,
        ask: &Ask<'a>,
    ) -> Vec<Answer> {
        let begun = self.clock.now();
        let _open = self.open(holder.clone(), submission.actions.iter().map(weight).sum(), begun);
        self.floods.stay(&holder, begun);
        let window = self.window(&holder, begun);
        match self.line(&holder, begun) {
            Some(line) => {
                let own = self.named_line(&format!("{holder}\n{credential}").into(), begun);
                self.in_line(&holder, own, line, &window, submission, ask).boxed().await
            }
            None => self.start(&holder, &window, submission.actions, submission.deadline, ask).await,
        }
    }

    /// Passes the actions to `ask` immediately, and counts them in `window` until they are answered. The
    /// window is updated even without congestion, so that it has the right size when congestion begins.
    fn start<'s, 'a>(
        &'s self,
        holder: &'s str,
        window: &Arc<Window>,
        actions: Vec<Action>,
        deadline: Duration,
        ask: &Ask<'a>,
    ) -> impl Future<Output = Vec<Answer>> + use<'s, 'a> {
        let begun = self.clock.now();
        let total_weight: u64 = actions.iter().map(weight).sum();
        let in_progress = window.start(actions.len(), begun);
        ask(actions, deadline).inspect(move |answers| {
            let now = self.clock.now();
            let decided = decided(answers);
            in_progress.finish(decided, now);
            let decided_weight = total_weight * decided as u64 / answers.len().max(1) as u64;
            self.floods.record_decided(holder, decided_weight, now.saturating_sub(begun));
        })
    }

    /// Waits until the tenant may send one command that weighs as much as a small action. The command
    /// counts as in flight until the returned guard is dropped. The caller must limit the wait.
    pub async fn wait(&self, holder: Arc<str>, credential: &str) -> impl Sized + use<'_> {
        let begun = self.clock.now();
        let mut open = self.open(holder.clone(), 1, begun);
        self.floods.stay(&holder, begun);
        // Commands do not count towards the window, so they join the queue only if a rate applies.
        if let Some(shared) = self.rate(&holder).and_then(|_| self.line(&holder, begun)) {
            let own = self.named_line(&format!("{holder}\n{credential}").into(), begun);
            let _first_of_its_credential = own.lock().await;
            let mut state = shared.lock().await;
            if let Some(rate) = self.rate(&holder) {
                let early = state.next.saturating_sub(self.clock.now());
                if !early.is_zero() {
                    self.clock.sleep(early).await;
                }
                state.next = self.clock.now().saturating_sub(SLACK).max(state.next) + cost_of(1, rate);
            }
        }
        open.started_at = Some(self.clock.now());
        open
    }

    /// If the tenant is throttled, counts one request as in flight until the returned guard is
    /// dropped. Call this while a request waits for CPU time.
    ///
    /// Overload detection is based on the requests in flight. If it missed the waiting requests,
    /// the overload would appear to be over, and the tenant could resume at full speed.
    pub fn keep_slowed(&self, holder: &Arc<str>) -> impl Sized + use<'_> {
        self.floods.rate(holder).map(|_| self.open(holder.clone(), THROTTLED_WEIGHT, self.clock.now()))
    }

    fn open(&self, holder: Arc<str>, weight: u64, now: Duration) -> Open<'_> {
        let weight = if self.floods.open(&holder, weight, now) { weight } else { 0 };
        Open { rates: self, holder, weight, started_at: None }
    }

    async fn in_line<'a>(
        &self,
        holder: &str,
        own: RateLimitQueue,
        shared: RateLimitQueue,
        window: &Arc<Window>,
        Submission { actions, mode, deadline }: Submission,
        ask: &Ask<'a>,
    ) -> Vec<Answer> {
        let begun = self.clock.now();
        let late = move |actions| {
            let answers = failed(actions, mode, &self.overloaded(holder));
            self.clock.sleep(TIMEOUT_MIN.saturating_sub(deadline / 2)).map(|()| answers).boxed()
        };
        // Disable cooperative yielding: if this task yielded before it joined the queue, a later
        // request could overtake it.
        let first = unconstrained(async {
            let _first_of_its_credential = own.lock().await;
            let mut state = shared.lock_owned().await;

            // The queue of a rate-limited tenant is meant to stand, so only the timeout applies to it.
            let now = self.clock.now();
            let delay = now.saturating_sub(begun);
            let is_shed = self.rate(holder).is_none() && state.codel.sheds(delay, now);
            (!is_shed && delay < deadline).then_some(state)
        });
        let Some(state) = timeout(&*self.clock, deadline / 2, first).await.flatten() else {
            return late(actions).await;
        };
        let parts = stream::unfold(Some((state, VecDeque::from(actions))), move |waiting| async move {
            let (mut state, mut rest) = waiting?;
            let until = begun + deadline / 2;
            // The previous part may have used up the time.
            let has_time = self.clock.now() <= until;
            let part = if has_time { self.turn(holder, window, &mut state.next, &mut rest, until).await } else { None };
            let Some(part) = part else {
                return Some((late(rest.into()), None));
            };
            // A throttled tenant is paced too, because its rate may exceed what a congested node can do.
            self.pacer.admit(part.iter().map(weight).sum()).await;
            let answers =
                self.start(holder, window, part, (begun + deadline).saturating_sub(self.clock.now()), ask).boxed();
            Some((answers, (!rest.is_empty()).then_some((state, rest))))
        });
        // Each part is retried separately, so concurrent parts can overtake each other. Only a tenant with
        // a rate needs them, because its parts are too small to reach that rate one after another.
        let concurrency = if self.rate(holder).is_some() { BATCH_ACTIONS_MAX } else { 1 };
        parts.buffered(concurrency).concat().boxed().await
    }

    /// Waits while the node is congested and `window` is full, and returns how many actions may start.
    /// Returns `None` if the time `until` is reached first.
    async fn wait_for_room(&self, window: &Window, until: Duration) -> Option<usize> {
        while self.pacer.is_congested() {
            let now = self.clock.now();
            if let Some(size) = window.size_if_open(now) {
                return Some(size);
            }
            // The congestion can end in any round, even if no action finishes.
            let left = until.checked_sub(now).filter(|left| !left.is_zero())?;
            timeout(&*self.clock, left.min(ROUND), window.finished()).await;
        }
        Some(usize::MAX)
    }

    /// Waits until the tenant may send again, then removes and returns as many actions from `rest`
    /// as its rate and its window allow. Returns `None` if the time `until` is reached first.
    async fn turn(
        &self,
        holder: &str,
        window: &Window,
        next: &mut Duration,
        rest: &mut VecDeque<Action>,
        until: Duration,
    ) -> Option<Vec<Action>> {
        let room = self.wait_for_room(window, until).await?;
        while let Some(rate) = self.rate(holder) {
            let now = Some(self.clock.now()).filter(|now| *now < until)?;
            if *next > now {
                self.clock.sleep((until.min(*next) - now).min(ROUND)).await;
                continue;
            }
            *next = now.saturating_sub(SLACK).max(*next);
            let mut part = Vec::new();
            let mut missing_weight = if self.floods.rate(holder).is_some() { PART_WEIGHT_MIN } else { 0 };
            while (*next <= now || missing_weight > 0)
                && part.len() < room
                && let Some(action) = rest.pop_front()
            {
                *next += cost_of(weight(&action), rate);
                missing_weight = missing_weight.saturating_sub(weight(&action));
                part.push(action);
            }
            return Some(part);
        }
        Some(rest.drain(..room.min(rest.len())).collect())
    }

    fn rate(&self, holder: &str) -> Option<u64> {
        self.floods.rate(holder).into_iter().chain(self.per_second).min()
    }

    /// Returns the tenant's queue, or `None` if the node is not congested, and the tenant is not rate
    /// limited and has no waiting requests.
    fn line(&self, holder: &Arc<str>, now: Duration) -> Option<RateLimitQueue> {
        if self.pacer.is_congested() || self.rate(holder).is_some() {
            Some(self.named_line(holder, now))
        } else {
            self.lines.lock().get(holder).filter(|line| Arc::strong_count(line) > 1).cloned()
        }
    }

    fn named_line(&self, name: &Arc<str>, now: Duration) -> RateLimitQueue {
        let mut lines = self.lines.lock();
        if lines.len() > HOLDERS_TIDIED && !lines.contains_key(name) {
            lines.retain(|_, line| Arc::strong_count(line) > 1 || line.try_lock().is_ok_and(|state| state.next > now));
        }
        lines.entry(name.clone()).or_default().clone()
    }

    fn window(&self, holder: &Arc<str>, now: Duration) -> Arc<Window> {
        let mut windows = self.windows.lock();
        // Scan only at sizes that are powers of two, so that a growing map is rarely scanned.
        if windows.len() >= HOLDERS_TIDIED && windows.len().is_power_of_two() && !windows.contains_key(holder) {
            windows.retain(|_, window| Arc::strong_count(window) > 1 || !window.is_idle(now));
        }
        windows.entry(holder.clone()).or_default().clone()
    }

    fn overloaded(&self, holder: &str) -> Problem {
        let detail = match (self.floods.rate(holder), self.per_second) {
            (None, Some(rate)) if !self.pacer.is_congested() => {
                format!("rate limit exceeded: this node allows {rate} actions per second per tenant")
            }
            (None, _) => "this node is overloaded, and the action waited too long in its queue".to_owned(),
            (Some(_), _) => format!(
                "{holder} is overloading the cluster and is throttled while other tenants are active; slow \
                down and retry"
            ),
        };
        Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
    }
}

/// Counts the answers that are decisions, as opposed to errors.
fn decided(answers: &[Answer]) -> usize {
    answers.iter().filter(|answer| answer.outcome().1.is_none()).count()
}

/// Returns one failed answer per action, each with the same error.
pub fn failed(actions: Vec<Action>, mode: Mode, problem: &Problem) -> Vec<Answer> {
    actions.into_iter().map(|action| Answer::failed(mode, action.request_id, problem.clone())).collect()
}

/// A guard that counts actions as in flight until it is dropped.
struct Open<'a> {
    rates: &'a Rates,
    holder: Arc<str>,
    weight: u64,
    /// When a command or a query left the queue. [`Rates::start`] measures the latency of actions.
    started_at: Option<Duration>,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        let now = self.rates.clock.now();
        if let Some(started_at) = self.started_at {
            self.rates.floods.record_decided(&self.holder, self.weight, now.saturating_sub(started_at));
        }
        self.rates.floods.close(&self.holder, self.weight, now);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{join_all, ready};

    use nethical_cluster::admission::floods::{FloodV1, LoadReportV1};
    use nethical_env::clock::RealClock;
    use nethical_protocol::decision::ItemAnswer;

    use super::*;
    use crate::server::scripted;

    /// Returns the rate limiters of a congested node.
    fn congested() -> Rates {
        let rates = Rates::new(0, Arc::default(), Arc::new(RealClock::new()));
        rates.pacer.record_scheduling_delay(Duration::from_secs(1));
        rates
    }

    /// Ends the congestion after 900 ms.
    async fn end_congestion(rates: &Rates) {
        rates.clock.sleep(Duration::from_millis(900)).await;
        while rates.pacer.is_congested() {
            rates.pacer.record_scheduling_delay(Duration::ZERO);
        }
    }

    /// Submits an action with the request id `id`, and appends the id to `passed` if the action reaches
    /// the cluster.
    async fn submit(rates: &Rates, tenant: &str, id: usize, passed: &Mutex<Vec<String>>) -> Vec<Answer> {
        let ask = |actions: Vec<Action>, _: Duration| {
            passed.lock().extend(actions.into_iter().map(|action| action.request_id));
            ready(Vec::<Answer>::new()).boxed()
        };
        let actions = vec![Action { request_id: id.to_string(), ..Action::default() }];
        let submission = Submission { actions, mode: Mode::Enforce, deadline: Duration::from_secs(30) };
        rates.pass(tenant.into(), "key", submission, &ask).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_congested_node_keeps_a_backlog_in_order_and_lets_other_tenants_overtake_it() {
        let rates = congested();
        let passed = Mutex::default();

        // `join_all` polls up to 30 futures in order.
        join_all((0..30).map(|id| submit(&rates, if id == 29 { "modest" } else { "heavy" }, id, &passed))).await;

        let mut passed = passed.into_inner();
        let modest = passed.iter().position(|id| id == "29").expect("it was not shed");
        assert!(modest < 20, "{passed:?}");
        passed.remove(modest);
        assert_eq!(passed, (0..29).map(|id| id.to_string()).collect::<Vec<_>>());
    }

    /// Throttles the tenant `heavy` to 50 actions per second.
    fn throttle(rates: &Rates) {
        let now = rates.clock.now();
        let floods = vec![FloodV1 { tenant: "heavy".to_owned(), rate: 100 }];
        let report = LoadReportV1 { floods, modest: vec!["modest".to_owned()], ..LoadReportV1::default() };
        rates.floods.open(&"heavy".into(), 1, now);
        assert!(rates.floods.judge(&[report], 5).contains_key("heavy"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_congested_node_paces_a_throttled_tenant_too() {
        let rates = congested();
        throttle(&rates);
        rates.pacer.admit(1_000).await;

        let passed = Mutex::default();
        let mut submitted = submit(&rates, "heavy", 0, &passed).boxed();
        assert!((&mut submitted).now_or_never().is_none(), "the pacer must yield first");
        submitted.await;
        assert_eq!(*passed.lock(), ["0"]);
    }

    /// Submits a batch of `count` actions to a cluster that answers after `latency_ms`, with errors if
    /// `fails` is set. Returns the size of each part that reached the cluster, and after how many
    /// milliseconds it did.
    async fn parts(rates: &Rates, tenant: &str, count: usize, latency_ms: u64, fails: bool) -> Vec<(usize, u128)> {
        let begun = rates.clock.now();
        let parts = Mutex::new(Vec::new());
        let ask = |actions: Vec<Action>, _: Duration| {
            parts.lock().push((actions.len(), (rates.clock.now() - begun).as_millis()));
            let result = if fails { Err(scripted::overloaded()) } else { Ok(scripted::decision("id")) };
            let answer =
                |action: Action| Answer::Decided(ItemAnswer { request_id: action.request_id, result: result.clone() });
            let answers: Vec<Answer> = actions.into_iter().map(answer).collect();
            rates.clock.sleep(Duration::from_millis(latency_ms)).map(|()| answers).boxed()
        };
        let actions = vec![Action::default(); count];
        let submission = Submission { actions, mode: Mode::Enforce, deadline: Duration::from_secs(10) };
        assert_eq!(rates.pass(tenant.into(), "key", submission, &ask).await.len(), count);
        parts.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn the_batch_of_a_throttled_tenant_is_not_split_into_tiny_parts() {
        let rates = Rates::new(0, Arc::default(), Arc::new(RealClock::new()));
        throttle(&rates);

        let parts = parts(&rates, "heavy", 70, 0, false).await;

        assert_eq!(parts.iter().map(|(size, _)| *size).collect::<Vec<_>>(), [32, 32, 6]);
        assert!(parts[2].1 > 1_250, "64 actions take 1,280 ms at this rate: {parts:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_congested_node_limits_the_actions_that_one_tenant_has_in_progress() {
        let rates = congested();

        let heavy = join_all((0..3).map(|_| parts(&rates, "heavy", 64, 3_000, true)));
        let (heavy, modest) = tokio::join!(heavy, parts(&rates, "modest", 60, 0, false));

        // Actions that are still queued after 5 s, which is half of the deadline, never start.
        assert_eq!(heavy.concat(), [(64, 0), (64, 3_000)]);
        assert_eq!(modest, [(60, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn decisions_before_the_congestion_grow_the_window_and_errors_do_not() {
        for (fails, window) in [(false, 564), (true, 64)] {
            let rates = Rates::new(0, Arc::default(), Arc::new(RealClock::new()));
            assert_eq!(parts(&rates, "heavy", 500, 0, fails).await, [(500, 0)]);

            let now = rates.clock.now();
            assert_eq!(rates.window(&"heavy".into(), now).size_if_open(now), Some(window));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_window_stops_applying_when_the_congestion_ends() {
        let rates = congested();

        let heavy = join_all((0..2).map(|_| parts(&rates, "heavy", 64, 8_000, false)));
        let (heavy, ()) = tokio::join!(heavy, end_congestion(&rates));

        assert_eq!(heavy.concat(), [(64, 0), (64, 1_000)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_parts_of_a_batch_do_not_overlap_even_if_the_congestion_ends() {
        let rates = congested();

        let (parts, ()) = tokio::join!(parts(&rates, "heavy", 500, 2_000, false), end_congestion(&rates));

        assert_eq!(parts, [(64, 0), (436, 2_000)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_standing_queue_is_shed_before_it_reaches_the_cluster() {
        let rates = congested();
        let passed = Mutex::default();
        let line = rates.named_line(&"heavy".into(), Duration::ZERO);

        let mut codes = Vec::new();
        for id in 0..3 {
            let head = line.lock().await;
            let release = rates.clock.sleep(Duration::from_millis(1_500)).map(move |()| drop(head));
            let (answers, ()) = tokio::join!(submit(&rates, "heavy", id, &passed), release);
            codes.extend(answers.iter().map(|answer| answer.verdict().1));
        }

        assert_eq!(passed.into_inner(), ["0", "1"]);
        assert_eq!(codes, [Err(Code::Overloaded)]);
    }
}
