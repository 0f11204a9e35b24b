//! Retries failed calls at the other nodes, after suitable pauses. The request ids never change, so
//! retries are safe.
//!
//! A *refused* item is final. Items with *retry* or *outcome unknown* are sent to the next node. If
//! the time is up and any attempt may have been decided, the answer is `outcome-unknown`, whatever
//! the last attempt returned.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::DecisionId;

use crate::error::ClientError;

mod settle;

/// The result of one attempt at one node.
pub type Attempt<'a> = Pin<Box<dyn Future<Output = Result<Vec<ItemAnswer>, ClientError>> + Send + 'a>>;

/// The result of one attempt to settle.
pub type SettleAttempt<'a> = Pin<Box<dyn Future<Output = Result<Settlement, ClientError>> + Send + 'a>>;

/// One node's listener, with either protocol.
pub trait Transport: Send + Sync {
    /// Asks once. Returns one answer for each action, in order.
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> Attempt<'_>;

    /// Settles once.
    fn settle(&self, decision: DecisionId, outcome: ActionOutcome, deadline: Duration) -> SettleAttempt<'_>;
}

/// The time limits and pauses of retries.
#[derive(Debug, Clone)]
pub struct Policy {
    /// Time limit of a call, from the first attempt to the last.
    pub overall: Duration,
    /// Time limit of one attempt.
    pub attempt: Duration,
    /// Pause after all nodes have failed once. It doubles up to `pause_max`.
    pub pause: Duration,
    /// Maximum pause, unless a node asks for a longer one.
    pub pause_max: Duration,
}

/// Maximum retry budget: 100 retries at once, plus one for every ten answers. Without a budget,
/// retries would multiply the load in an outage.
const BUDGET_MAX: i64 = 100 * BUDGET_PER_RETRY;
/// Cost of a retry. Each answered attempt earns one.
const BUDGET_PER_RETRY: i64 = 10;

/// The listeners of a cluster, tried in turn.
pub struct ServerPool {
    servers: Vec<Box<dyn Transport>>,
    policy: Policy,
    /// The listener that answered last. The others are tried if it fails.
    favourite: AtomicUsize,
    budget: AtomicI64,
}

/// An item without a final answer.
struct Open {
    index: usize,
    action: Action,
    failures: Failures,
}

/// The failed attempts of one action or settlement.
struct Failures {
    /// True if an attempt may have taken effect.
    maybe_done: bool,
    last: Problem,
}

impl ServerPool {
    /// Creates the set of listeners, which must not be empty.
    pub fn new(servers: Vec<Box<dyn Transport>>, policy: Policy) -> Self {
        assert!(!servers.is_empty(), "the builder refuses a client without endpoints");
        Self { servers, policy, favourite: AtomicUsize::new(0), budget: AtomicI64::new(BUDGET_MAX) }
    }

    /// Asks until every item has a final answer or the time is up. Returns one answer for each, in
    /// order.
    pub async fn decide(&self, actions: Vec<Action>) -> Vec<ItemAnswer> {
        let until = now() + self.policy.overall;
        let mut answers: Vec<Option<ItemAnswer>> = actions.iter().map(|_| None).collect();
        let mut open: Vec<Open> = actions
            .into_iter()
            .enumerate()
            .map(|(index, action)| Open { index, action, failures: Failures::new() })
            .collect();
        let mut failures = 0u32;
        while !open.is_empty() {
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                break;
            }
            let number = self.favourite.load(Ordering::Relaxed) % self.servers.len();
            let asked = open.iter().map(|item| item.action.clone()).collect();
            let outcome = self.servers[number].decide(asked, left.min(self.policy.attempt)).await;
            let wait = take(outcome, &mut open, &mut answers);
            if open.is_empty() {
                self.deposit();
                break;
            }
            self.favourite.store(number + 1, Ordering::Relaxed);
            failures += 1;
            let pause = self.pause(failures, wait);
            // An attempt without time would only hide why the others failed.
            if now() + pause + self.policy.overall / 100 >= until {
                break;
            }
            sleep(pause).await;
        }
        for Open { index, action, failures } in open {
            answers[index] =
                Some(ItemAnswer { request_id: action.request_id, result: Err(failures.give_up("been decided")) });
        }
        answers.into_iter().map(|answer| answer.expect("every item is final or given up")).collect()
    }

    /// Returns the pause before the next attempt. A node's request takes precedence. Otherwise the
    /// other nodes are tried at once, and pauses begin after all have failed.
    fn pause(&self, failures: u32, asked: Option<Duration>) -> Duration {
        let rounds = failures / self.servers.len() as u32;
        let doubled = self.policy.pause * (1 << rounds.saturating_sub(1).min(16));
        let own = if rounds == 0 { Duration::ZERO } else { jittered(doubled.min(self.policy.pause_max)) };
        let paced = if self.spend() { own } else { own.max(self.policy.pause_max) };
        // Jitter only lengthens a pause that a node asked for, because an earlier attempt would be
        // refused again.
        asked.map_or(paced, |asked| paced.max(asked + jittered(asked / 10)))
    }

    fn deposit(&self) {
        if self.budget.load(Ordering::Relaxed) < BUDGET_MAX {
            self.budget.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Spends one retry of the budget. Returns false if it is exhausted; retries then continue at
    /// the slowest pace.
    fn spend(&self) -> bool {
        let spent = |budget: i64| (budget >= BUDGET_PER_RETRY).then(|| budget - BUDGET_PER_RETRY);
        self.budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spent).is_ok()
    }
}

impl Failures {
    fn new() -> Self {
        let last = Problem::new(Code::DeadlineBeforeProposal, "there was no time for an attempt");
        Self { maybe_done: false, last }
    }

    /// Records the problem of an attempt. Returns false if a retry would not change it.
    fn allow_retry(&mut self, problem: &Problem) -> bool {
        match problem.code {
            Code::OutcomeUnknown => self.maybe_done = true,
            // The node or its replica is broken; other nodes still work.
            Code::PartitionStopped | Code::Internal => {}
            code if code.class() == Class::Retry => {}
            code if self.maybe_done && says_nothing_of_the_action(code) => {}
            // This includes `request-too-old`: the id was looked up, and stays too old.
            _ => return false,
        }
        self.last = problem.clone();
        true
    }

    /// Returns the answer when the time is up. `effect` says what an attempt may have done.
    fn give_up(self, effect: &str) -> Problem {
        if !self.maybe_done || self.last.code == Code::OutcomeUnknown {
            return self.last;
        }
        Problem::new(Code::OutcomeUnknown, format!("an attempt may have {effect}; the last one: {}", self.last))
    }
}

fn problem_of(error: ClientError) -> Problem {
    match error {
        ClientError::NotSent(why) => Problem::new(Code::NotReady, format!("not sent: {why}")),
        ClientError::Lost(why) => Problem::new(Code::OutcomeUnknown, why),
        ClientError::Refused(problem) => problem,
    }
}

/// Returns true for temporary refusals by a single node, which prove nothing about an earlier
/// attempt.
fn says_nothing_of_the_action(code: Code) -> bool {
    use Code::*;
    matches!(
        code,
        Unauthenticated
            | NotFound
            | MethodNotAllowed
            | UnsupportedMediaType
            | ResidencyRedirect
            | MalformedFrame
            | UnknownVersion
            | DenialRepeated
    )
}

/// Takes the results of an attempt. Returns the longest pause that a node asked for.
fn take(
    outcome: Result<Vec<ItemAnswer>, ClientError>,
    open: &mut Vec<Open>,
    answers: &mut [Option<ItemAnswer>],
) -> Option<Duration> {
    let results: Vec<Result<_, Problem>> = match outcome {
        Ok(given) if given.len() == open.len() => given.into_iter().map(|answer| answer.result).collect(),
        Ok(_) => vec![Err(Problem::new(Code::OutcomeUnknown, "answers are missing")); open.len()],
        Err(error) => vec![Err(problem_of(error)); open.len()],
    };
    let mut wait_ms = None;
    for (mut item, result) in std::mem::take(open).into_iter().zip(results) {
        match result {
            Err(problem) if item.failures.allow_retry(&problem) => {
                wait_ms = wait_ms.max(problem.retry_after_ms);
                open.push(item);
            }
            result => answers[item.index] = Some(ItemAnswer { request_id: item.action.request_id, result }),
        }
    }
    wait_ms.map(Duration::from_millis)
}

/// Returns a random duration between half and all of `whole`, so that clients that failed together
/// do not return together.
pub(crate) fn jittered(whole: Duration) -> Duration {
    let rng = (uuid::Uuid::now_v7().as_u128() & 0xffff) as u32;
    whole / 2 + whole.mul_f64(f64::from(rng) / f64::from(0x1_0000)) / 2
}

#[allow(clippy::disallowed_methods, reason = "the SDK runs in other people's processes: it has no clock of ours")]
fn now() -> Instant {
    Instant::now()
}

#[allow(clippy::disallowed_methods, reason = "the SDK runs in other people's processes: it has no clock of ours")]
async fn sleep(pause: Duration) {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests;
