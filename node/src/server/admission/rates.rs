//! Lets a tenant's actions through the listeners of a node at its rate. Its credentials take turns,
//! and the actions of each keep their order.
//!
//! A limit denies an action after the cluster has worked on it. This rate comes before that work,
//! so a flood leaves the processors to other tenants. Only floods have one, unless the operator
//! sets one for all.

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

use crate::server::submit::Answer;

/// Time for which a rate is saved up. Timers are not finer.
const SLACK: Duration = Duration::from_millis(2);
/// Shortest wait before a refusal. Quick refusals would let a flood go on at full speed.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Number of small actions that a question about records counts as.
const READ_WEIGHT: u64 = 32;
/// Number of small actions that a request counts as while it waits for CPU time.
const THROTTLED_WEIGHT: u64 = 8;
/// Number of holders above which idle ones are forgotten.
const HOLDERS_TIDIED: usize = 1_024;

/// Time of a holder's next action. Its requests wait at the lock in order.
type RateLimitQueue = Arc<tokio::sync::Mutex<Duration>>;

/// Begins to answer actions within a deadline.
pub type Ask<'a> = dyn Fn(Vec<Action>, Duration) -> BoxFuture<'a, Vec<Answer>> + Sync + 'a;

/// The rates of all callers of a node.
pub struct Rates {
    per_second: Option<u64>,
    floods: Arc<Floods>,
    clock: Arc<dyn Clock>,
    lines: Mutex<BTreeMap<Arc<str>, RateLimitQueue>>,
}

impl Rates {
    /// Gives each holder at most `per_second` small actions a second, or any number for 0.
    pub fn new(per_second: u32, floods: Arc<Floods>, clock: Arc<dyn Clock>) -> Self {
        let per_second = (per_second > 0).then_some(per_second.into());
        Self { per_second, floods, clock, lines: Mutex::default() }
    }

    /// Passes actions to `ask` as their turns come, and returns all answers in order. Actions whose
    /// turn does not come within half of the deadline are answered `overloaded`.
    pub async fn pass<'a>(
        &self,
        (holder, credential): (Arc<str>, &str),
        (actions, mode, deadline): (Vec<Action>, Mode, Duration),
        ask: &Ask<'a>,
    ) -> Vec<Answer> {
        let begun = self.clock.now();
        let count = actions.len().max(1) as u64;
        let mut open = self.open(holder.clone(), actions.iter().map(weight).sum(), begun);
        self.floods.stay(&holder, begun);
        let answers = match self.line(&holder, begun) {
            Some(line) => {
                let lines = (self.named_line(&format!("{holder}\n{credential}").into(), begun), line);
                self.in_line(&holder, lines, (actions, mode, deadline), ask).boxed().await
            }
            None => ask(actions, deadline).await,
        };
        open.decided =
            open.weight * answers.iter().filter(|answer| answer.outcome().1.is_none()).count() as u64 / count;
        answers
    }

    /// Waits for the turn of a question about records. It counts until the result is dropped. A
    /// tenant's questions never wait behind its actions.
    pub async fn read(&self, holder: &str) -> impl Sized + use<'_> {
        let holder: Arc<str> = format!("readers of {holder}").into();
        let now = self.clock.now();
        let mut open = self.open(holder.clone(), READ_WEIGHT, now);
        if let Some(rate) = self.floods.rate(&holder)
            && let Some(line) = self.line(&holder, now)
        {
            let _turn = line.lock().await;
            self.clock.sleep(cost_of(READ_WEIGHT, rate)).await;
        }
        open.decided = open.weight;
        open
    }

    /// Counts a request of a slowed holder that waits for CPU time, until the result is dropped.
    /// Otherwise its flood would seem to have ended, and would return at full speed.
    pub fn keep_slowed(&self, holder: &Arc<str>) -> impl Sized + use<'_> {
        self.floods.rate(holder).map(|_| self.open(holder.clone(), THROTTLED_WEIGHT, self.clock.now()))
    }

    fn open(&self, holder: Arc<str>, weight: u64, now: Duration) -> Open<'_> {
        let weight = if self.floods.open(&holder, weight, now) { weight } else { 0 };
        Open { rates: self, holder, weight, decided: 0 }
    }

    async fn in_line<'a>(
        &self,
        holder: &str,
        (own, shared): (RateLimitQueue, RateLimitQueue),
        (actions, mode, deadline): (Vec<Action>, Mode, Duration),
        ask: &Ask<'a>,
    ) -> Vec<Answer> {
        let begun = self.clock.now();
        let late = move |actions| {
            let answers = failed(actions, mode, &self.overloaded(holder));
            self.clock.sleep(TIMEOUT_MIN.saturating_sub(deadline / 2)).map(|()| answers).boxed()
        };
        // A task that yields before it has its permit could be overtaken.
        let first = unconstrained(async {
            let _first_of_its_credential = own.lock().await;
            shared.lock_owned().await
        });
        let Some(next) = timeout(&*self.clock, deadline / 2, first).await else {
            return late(actions).await;
        };
        let parts = stream::unfold(Some((next, VecDeque::from(actions))), move |waiting| async move {
            let (mut next, mut rest) = waiting?;
            let Some(part) = self.turn(holder, &mut next, &mut rest, begun + deadline / 2).await else {
                return Some((late(rest.into()), None));
            };
            let answers = ask(part, (begun + deadline).saturating_sub(self.clock.now()));
            Some((answers, (!rest.is_empty()).then_some((next, rest))))
        });
        parts.buffered(BATCH_ACTIONS_MAX).concat().boxed().await
    }

    /// Waits for the holder's next turn, and takes the actions that fit into it. `None` at `until`.
    async fn turn(
        &self,
        holder: &str,
        next: &mut Duration,
        rest: &mut VecDeque<Action>,
        until: Duration,
    ) -> Option<Vec<Action>> {
        while let Some(rate) = self.rate(holder) {
            let now = Some(self.clock.now()).filter(|now| *now < until)?;
            if *next > now {
                self.clock.sleep((until.min(*next) - now).min(ROUND)).await;
                continue;
            }
            *next = now.saturating_sub(SLACK).max(*next);
            let mut part = Vec::new();
            while *next <= now
                && let Some(action) = rest.pop_front()
            {
                *next += cost_of(weight(&action), rate);
                part.push(action);
            }
            return Some(part);
        }
        Some(std::mem::take(rest).into())
    }

    fn rate(&self, holder: &str) -> Option<u64> {
        self.floods.rate(holder).into_iter().chain(self.per_second).min()
    }

    /// The holder's line. `None` if the holder has no rate and none of its requests waits.
    fn line(&self, holder: &Arc<str>, now: Duration) -> Option<RateLimitQueue> {
        match self.rate(holder) {
            Some(_) => Some(self.named_line(holder, now)),
            None => self.lines.lock().get(holder).filter(|line| Arc::strong_count(line) > 1).cloned(),
        }
    }

    fn named_line(&self, name: &Arc<str>, now: Duration) -> RateLimitQueue {
        let mut lines = self.lines.lock();
        if lines.len() > HOLDERS_TIDIED && !lines.contains_key(name) {
            lines.retain(|_, line| Arc::strong_count(line) > 1 || line.try_lock().is_ok_and(|next| *next > now));
        }
        lines.entry(name.clone()).or_default().clone()
    }

    fn overloaded(&self, holder: &str) -> Problem {
        let detail = match (self.floods.rate(holder), self.per_second) {
            (None, Some(rate)) => format!("this node takes {rate} actions a second of each tenant"),
            _ => format!("{holder} sends all it can, and is slowed while other tenants need the cluster"),
        };
        Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
    }
}

/// Answers all actions with one problem.
pub fn failed(actions: Vec<Action>, mode: Mode, problem: &Problem) -> Vec<Answer> {
    actions.into_iter().map(|action| Answer::failed(mode, action.request_id, problem.clone())).collect()
}

/// Actions that count as open until this is dropped.
struct Open<'a> {
    rates: &'a Rates,
    holder: Arc<str>,
    weight: u64,
    decided: u64,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.rates.floods.close(&self.holder, self.weight, self.decided, self.rates.clock.now());
    }
}
