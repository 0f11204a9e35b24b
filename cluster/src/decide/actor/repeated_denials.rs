//! Caches denials, so that a runaway agent cannot flood the log by retrying an action that a limit
//! keeps denying. This is the one exception to the guarantee that every verdict is recorded before
//! it is returned (G1 in ARCHITECTURE.md). A cached denial expires no later than the time at which
//! the limit is due to allow the action again.
//!
//! Only denials that are recorded in the log are cached. A cached denial applies only to an action
//! with the same content, and only while the policy, the cluster's configuration and the agent's
//! state are unchanged. A cache hit returns an error and creates no new decision. Within a second,
//! the number of hits is written to the log as one audit record per denial. Hits counted shortly
//! before a crash are lost.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1, reason};
use nethical_ledger::command::{ActorKeys, HeaderV1, RepeatedDenialsV1, RequestKey};
use nethical_ledger::ledger::Ledger;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, KeyedId};
use nethical_protocol::limits::{CACHED_DENIALS_MAX, DENIALS_BEFORE_CACHING};
use nethical_protocol::sometimes;

/// Maximum time for which a denial is cached, regardless of its Retry-After time. Capacity can
/// become free before the Retry-After time if another action uses less than it reserved.
const DENIAL_TTL: Duration = Duration::from_secs(1);
/// Maximum number of cached denials per agent.
const DENIALS_MAX: usize = 4;

/// The versions of the state that a denial was based on. A change to any of them invalidates the
/// cached denial.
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
    context: DenialContext,
    /// Number of consecutive times that this action has been denied.
    count: u32,
    /// Monotonic time at which the cached denial expires. `retry_at` is the earliest time at which
    /// a retry can succeed.
    valid_until: Duration,
    retry_at: Duration,
}

/// The cached denials of one agent. The agent's actor owns the cache.
#[derive(Debug, Default)]
pub struct DenialCache(Mutex<Vec<Denial>>);

impl DenialCache {
    /// Updates the cache with a new decision. The decision is cached if a limit denied the action.
    /// Any other result removes the cached denial of that action. `started_at` is the time at which
    /// the evaluation began, which is never later than the decision's timestamp.
    pub fn record(&self, leaf: &LeafV1, id: DecisionId, agent_version: [u8; 8], started_at: Duration) {
        let LeafEvent::Decision(decision) = &leaf.event else { return };
        let mut denials = self.0.lock();
        let previous = denials.iter().position(|denial| denial.content == decision.content_mac);
        let count = previous.map_or(0, |index| denials.remove(index).count);
        if !is_denied_by_limits(decision) {
            return;
        }
        let context =
            DenialContext { policy_rev: decision.policy_rev, control_rev: decision.control_rev, agent_version };
        let retry_after = Duration::from_nanos(decision.retry_after_ns);
        let valid_until = started_at + retry_after.min(DENIAL_TTL);
        let retry_at = started_at + retry_after;
        let content = decision.content_mac;
        denials.push(Denial { content, id, context, count: count.saturating_add(1), valid_until, retry_at });
        if denials.len() > DENIALS_MAX {
            denials.remove(0);
        }
    }

    /// Returns `true` if no denials are cached, which is the usual case.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns the id of the cached denial that this request repeats, and the time to wait before
    /// retrying. Returns `None` if there is no valid cached denial, or if this request id has
    /// already been decided.
    pub fn lookup(
        &self,
        ledger: &Ledger,
        actor: &ActorKeys,
        request: &RequestKey,
        now: Duration,
    ) -> Option<(DecisionId, Duration)> {
        let denials = self.0.lock();
        let denial = denials.iter().find(|denial| denial.content == request.content)?;
        let context = DenialContext {
            policy_rev: ledger.policy()?.revision.0,
            control_rev: ledger.control_revision().0,
            agent_version: ledger.agent_version(actor),
        };
        let is_valid = denial.count >= DENIALS_BEFORE_CACHING && now < denial.valid_until && denial.context == context;
        if !is_valid || !ledger.owns(actor.slot) || ledger.is_decided(actor.tenant, request) {
            return None;
        }
        Some((denial.id, denial.retry_at.saturating_sub(now)))
    }
}

/// Returns `true` if the action was blocked only by limits and can succeed after waiting.
fn is_denied_by_limits(decision: &DecisionLeaf) -> bool {
    decision.verdict == Verdict::Block as u8
        && decision.retry_after_ns > 0
        && decision.reasons.iter().all(|(kind, _)| *kind == reason::QUOTA_EXCEEDED)
}

/// Builds the `denial-repeated` error for an action that repeats the denial `denial_id`.
pub fn repeated_denial_error(denial_id: DecisionId, retry_after: Duration) -> Problem {
    sometimes!(true, "a denial was served from the cache");
    metrics::counter!("nethical_repeated_denials_total").increment(1);
    let detail = format!(
        "the same action was just denied in decision {denial_id}; no new decision was made and nothing was charged"
    );
    Problem::new(Code::DenialRepeated, detail).repeat_of(denial_id).retry_after_ms(retry_after.as_millis() as u64 + 1)
}

/// Number of cache hits per denial on one leader since the counts were last written to the log.
#[derive(Debug, Default)]
pub struct RepeatCounts(Mutex<BTreeMap<u64, RepeatedDenialsV1>>);

impl RepeatCounts {
    /// Counts one cache hit. At most `CACHED_DENIALS_MAX` denials are counted at a time. Beyond
    /// that, the cache still rejects repeated actions, but their hits are not counted.
    pub fn record_hit(&self, actor: ActorKeys, named_user: KeyedId, denial_id: DecisionId) {
        let mut counts = self.0.lock();
        if counts.len() < CACHED_DENIALS_MAX || counts.contains_key(&denial_id.leaf_index) {
            let first = RepeatedDenialsV1 { actor, named_user, decision: denial_id.leaf_index, count: 0 };
            counts.entry(denial_id.leaf_index).or_insert(first).count += 1;
        }
    }

    /// Resets the counts, and returns them as commands to be written to the log.
    pub fn take(&self) -> Vec<HeaderV1> {
        let counts = std::mem::take(&mut *self.0.lock());
        counts.into_values().map(HeaderV1::RecordRepeats).collect()
    }
}
