//! Answers repeated denials from memory, so that a runaway agent cannot flood the log (SPEC, G1).
//! This applies to an agent that keeps asking for the same action although limits refuse it. The
//! memory answers until the passage of time could change the result.
//!
//! Only recorded denials are repeated, only for an action with the same content, and only while
//! policy, rules and agent are unchanged. The answer is a refusal without a new decision. Within a
//! second, the number of repeats is written to the log as one leaf per denial. Repeats counted
//! shortly before a crash are lost.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1, reason};
use nethical_ledger::command::{ActorKeys, HeaderV1, RepeatedDenialsV1, RequestKey};
use nethical_ledger::ledger::Ledger;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::limits::{CACHED_DENIALS_MAX, DENIALS_BEFORE_CACHING};
use nethical_protocol::sometimes;

/// Maximum time for answering from memory, whatever Retry-After says. Settlements can free amounts
/// sooner than time does.
const DENIAL_TTL: Duration = Duration::from_secs(1);
/// Maximum number of remembered denials per agent.
const DENIALS_MAX: usize = 4;

/// State on which a denial depended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DenialContext {
    policy_rev: u64,
    control_rev: u64,
    agent_version: [u8; 8],
}

#[derive(Debug, Clone, Copy)]
struct Denial {
    content: [u8; 8],
    id: DecisionId,
    basis: DenialContext,
    /// Number of consecutive decisions with this result.
    times: u32,
    /// Monotonic time until which the denial is valid, and time from which a retry makes sense.
    valid_until: Duration,
    retry_at: Duration,
}

/// Remembered denials of one agent, held by its actor.
#[derive(Debug, Default)]
pub struct DenialCache(Mutex<Vec<Denial>>);

impl DenialCache {
    /// Remembers a decision that limits refused, and forgets denials that a new decision
    /// contradicts. `asked` is the start of its evaluation and never later than its timestamp.
    pub fn note(&self, leaf: &LeafV1, id: DecisionId, agent_version: [u8; 8], asked: Duration) {
        let LeafEvent::Decision(decision) = &leaf.event else { return };
        let mut denials = self.0.lock();
        let before = denials.iter().position(|denial| denial.content == decision.request_content);
        let times = before.map_or(0, |at| denials.remove(at).times);
        if !is_by_limits(decision) {
            return;
        }
        let basis = DenialContext { policy_rev: decision.policy_rev, control_rev: decision.control_rev, agent_version };
        let wait = Duration::from_nanos(decision.retry_after_ns);
        let valid_until = asked + wait.min(DENIAL_TTL);
        let retry_at = asked + wait;
        let content = decision.request_content;
        denials.push(Denial { content, id, basis, times: times.saturating_add(1), valid_until, retry_at });
        if denials.len() > DENIALS_MAX {
            denials.remove(0);
        }
    }

    /// True if nothing is remembered, which is the usual case.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Denial that the action would repeat. `None` if it is no longer valid or if the log has seen
    /// this request before.
    pub fn lookup(
        &self,
        ledger: &Ledger,
        actor: &ActorKeys,
        request: &RequestKey,
        now: Duration,
    ) -> Option<(DecisionId, Duration)> {
        let denials = self.0.lock();
        let denial = denials.iter().find(|denial| denial.content == request.content)?;
        let basis = DenialContext {
            policy_rev: ledger.policy()?.revision.0,
            control_rev: ledger.control_revision().0,
            agent_version: ledger.agent_version(actor),
        };
        let is_valid = denial.times >= DENIALS_BEFORE_CACHING && now < denial.valid_until && denial.basis == basis;
        (is_valid && ledger.owns(actor.slot) && !ledger.is_decided(actor.tenant, request))
            .then(|| (denial.id, denial.retry_at.saturating_sub(now)))
    }
}

/// True if only limits refused the action and waiting will help. A blend refuses nothing.
fn is_by_limits(decision: &DecisionLeaf) -> bool {
    decision.verdict == Verdict::Block as u8
        && decision.retry_after_ns > 0
        && decision.reasons.iter().all(|(kind, _)| matches!(*kind, reason::QUOTA_EXCEEDED | reason::BLENDED))
}

/// Answer to a repeated action.
pub fn problem(of: DecisionId, wait: Duration) -> Problem {
    sometimes!(true, "a denial was answered from memory");
    metrics::counter!("nethical_repeated_denials_total").increment(1);
    let detail =
        format!("the same action was denied as {of} a moment ago; nothing was decided and nothing was charged");
    Problem::new(Code::DenialRepeated, detail).repeat_of(of).retry_after_ms(wait.as_millis() as u64 + 1)
}

/// Number of repeats of each denial since they were last written to the log, on one leader.
#[derive(Debug, Default)]
pub struct RepeatCounts(Mutex<BTreeMap<u64, (ActorKeys, u64)>>);

impl RepeatCounts {
    /// Counts one repeat. Beyond the bound, repeats are answered but not counted.
    pub fn count(&self, actor: ActorKeys, of: DecisionId) {
        let mut counts = self.0.lock();
        if counts.len() < CACHED_DENIALS_MAX || counts.contains_key(&of.leaf_index) {
            counts.entry(of.leaf_index).or_insert((actor, 0)).1 += 1;
        }
    }

    /// Takes the counts to be written to the log.
    pub fn take(&self) -> Vec<HeaderV1> {
        let counts = std::mem::take(&mut *self.0.lock());
        let repeats = counts.into_iter();
        repeats
            .map(|(decision, (actor, count))| HeaderV1::NoteRepeats(RepeatedDenialsV1 { actor, decision, count }))
            .collect()
    }
}
