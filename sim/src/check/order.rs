//! A second linearizability check which, unlike the `linearizable` check, does not use the audit
//! log. It takes the requests that are charged to one budget, and searches for an order of these
//! requests that explains their responses. A request without a response may have taken effect at
//! any time after it was sent.
//!
//! The search processes the history in time order and tracks every possible state. It applies a
//! request only when a response depends on that request (just-in-time linearization, Lowe 2017).
//! The cost of the search is exponential in the number of concurrent requests, so only histories
//! with little concurrency are checked.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Findings;
use crate::history::Operation;
use crate::plan::tenants::SINGLE;
use crate::plan::{AdminOpKind, WorkSpec};

#[cfg(feature = "porcupine")]
mod porcupine;

/// Maximum number of concurrent requests. Histories with more concurrency are not checked.
const CONCURRENT_MAX: usize = 12;
/// Maximum number of states to explore for one response. If the search needs more, it is
/// inconclusive.
const STATES_MAX: usize = 100_000;

/// A client request that is charged to the budget, together with its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BudgetOperation {
    called: Duration,
    /// Time of the response, or `None` if the client received no decision.
    answered: Option<Duration>,
    credits: u64,
    /// The part of the budget that this request may use. Only a critical request may use the
    /// credits that are reserved for critical requests.
    cap: u64,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Allowed,
    OverBudget,
    RefusedOtherwise,
    Nothing,
}

impl BudgetOperation {
    /// Returns the total amount spent after this request, or `None` if the request's outcome is
    /// impossible when `spent` has already been spent.
    fn apply(&self, spent: u64) -> Option<u64> {
        let after = spent + self.credits;
        let fits = after <= self.cap;
        match self.outcome {
            Outcome::Allowed => fits.then_some(after),
            Outcome::OverBudget => (!fits).then_some(spent),
            Outcome::RefusedOtherwise => Some(spent),
            Outcome::Nothing => Some(if fits { after } else { spent }),
        }
    }
}

/// A possible state of the search: a bit mask of the in-flight requests that have taken effect, and
/// the amount spent.
type State = (u16, u64);

/// Reports a violation if no order of the budget's requests explains their responses.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let work = &findings.plan.work;
    // This check does not support a budget whose cap changes during the run.
    if work.orders.iter().any(|order| matches!(order.order, AdminOpKind::Purse { .. })) {
        return Vec::new();
    }
    let requests = findings.operations.values().filter(|request| request.tenant == SINGLE);
    let history: Vec<BudgetOperation> = requests.map(|request| asked(request, work)).collect();
    let explained = is_explained(&history);
    #[cfg(feature = "porcupine")]
    if explained == Some(true) && porcupine::is_linearizable(&history) == Some(false) {
        return vec![format!(
            "the Porcupine checker finds no valid order of {} requests, although the simulator's search finds one",
            history.len()
        )];
    }
    match explained {
        Some(false) => vec![format!(
            "no sequential order of the {} requests explains the responses that the clients received",
            history.len()
        )],
        Some(true) | None => Vec::new(),
    }
}

fn asked(request: &Operation, work: &WorkSpec) -> BudgetOperation {
    let outcome = match &request.response {
        None => Outcome::Nothing,
        Some(response) if response.verdict.is_allowed() => Outcome::Allowed,
        Some(response) if response.violated.iter().any(|limit| limit == "purse") => Outcome::OverBudget,
        Some(_) => Outcome::RefusedOtherwise,
    };
    let kept = if request.is_critical { 0 } else { work.house.keep.min(work.purse - 1) };
    BudgetOperation {
        called: request.invoked,
        answered: request.answered.filter(|_| outcome != Outcome::Nothing),
        credits: request.credits,
        cap: work.purse - kept,
        outcome,
    }
}

/// Returns whether some order of the requests is consistent with all responses. Returns `None` if
/// the search is inconclusive because too many requests were in flight at the same time.
fn is_explained(history: &[BudgetOperation]) -> Option<bool> {
    // If one request was sent at the same time as another was answered, the two may have
    // overlapped. Sort calls before responses, so that both orders are considered.
    let calls = history.iter().map(|asked| (asked.called, false, asked));
    let answers = history.iter().filter_map(|asked| Some((asked.answered?, true, asked)));
    let mut moments: Vec<(Duration, bool, &BudgetOperation)> = calls.chain(answers).collect();
    moments.sort_by_key(|(at, is_answer, _)| (*at, *is_answer));
    let mut open: [Option<&BudgetOperation>; CONCURRENT_MAX] = [None; CONCURRENT_MAX];
    let mut states = BTreeSet::from([(0, 0)]);
    for (_, is_answer, asked) in moments {
        if !is_answer {
            *open.iter_mut().find(|place| place.is_none())? = Some(asked);
            continue;
        }
        let place = open.iter().position(|held| held.is_some_and(|held| std::ptr::eq(held, asked)))?;
        states = happened(place, &open, states)?;
        open[place] = None;
        if states.is_empty() {
            return Some(false);
        }
    }
    Some(true)
}

/// Returns all states in which the request at `position` has taken effect. Other in-flight requests
/// may take effect first, in any order. The bit for `position` is cleared in each returned state,
/// so that a later request can reuse it. Returns `None` if there are too many states.
fn happened(position: usize, open: &[Option<&BudgetOperation>], from: BTreeSet<State>) -> Option<BTreeSet<State>> {
    let mut todo: Vec<State> = from.iter().copied().collect();
    let mut seen = from;
    let mut after = BTreeSet::new();
    while let Some((done, spent)) = todo.pop() {
        if done & (1 << position) != 0 {
            after.insert((done & !(1 << position), spent));
            continue;
        }
        let others = open.iter().enumerate().filter(|(other, _)| done & (1 << other) == 0);
        let next = others.filter_map(|(other, asked)| Some((done | (1 << other), (*asked)?.apply(spent)?)));
        todo.extend(next.filter(|state| seen.insert(*state)));
        if seen.len() > STATES_MAX {
            return None;
        }
    }
    Some(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(called: u64, answered: Option<u64>, credits: u64, outcome: Outcome) -> BudgetOperation {
        let called = Duration::from_secs(called);
        let answered = answered.map(Duration::from_secs);
        BudgetOperation { called, answered, credits, cap: 10, outcome }
    }

    #[test]
    fn a_valid_order_is_found_if_one_exists() {
        use Outcome::{Allowed, Nothing, OverBudget, RefusedOtherwise};
        let fits = [asked(0, Some(9), 6, Allowed), asked(1, Some(8), 6, OverBudget), asked(2, None, 4, Nothing)];
        assert_eq!(is_explained(&fits), Some(true));
        let refused_too_early = [asked(0, Some(1), 6, OverBudget), asked(2, Some(3), 6, Allowed)];
        assert_eq!(is_explained(&refused_too_early), Some(false));
        let overspent = [asked(0, Some(9), 6, Allowed), asked(1, Some(8), 6, Allowed)];
        assert_eq!(is_explained(&overspent), Some(false));
        // The budget is ten credits. The request for seven was denied, which is possible only if
        // the unanswered request had already spent its four. That leaves six credits, so a later
        // request for seven cannot be allowed.
        let taken = [asked(0, None, 4, Nothing), asked(1, Some(2), 7, OverBudget)];
        assert_eq!(is_explained(&taken), Some(true));
        let taken_too_late = [taken[0], taken[1], asked(3, Some(4), 7, Allowed)];
        assert_eq!(is_explained(&taken_too_late), Some(false));
        assert_eq!(is_explained(&[asked(0, Some(1), 99, RefusedOtherwise)]), Some(true));
    }

    #[test]
    fn a_history_with_too_many_concurrent_requests_is_inconclusive() {
        let all_open = vec![asked(0, None, 1, Outcome::Nothing); CONCURRENT_MAX + 1];
        assert_eq!(is_explained(&all_open[1..]), Some(true));
        assert_eq!(is_explained(&all_open), None);
    }
}
