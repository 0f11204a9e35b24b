//! Checks a bundle before activation by replaying recent decisions. The result says how many of
//! them become blocked and how many become allowed. The bundle is refused if it would block most of
//! the allowed decisions.
//!
//! The check protects against mistakes and is not a security control: `force` skips it, and
//! rollbacks are not checked. It reads a bounded sample of the newest audit records in each
//! partition. Records that cannot be read never cause a bundle to be refused, but the response
//! reports them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit_store::body::BodyV1;
use nethical_env::{block_in_place, timeout};
use nethical_protocol::action::ActionKind;
use nethical_protocol::api::{ReplayPage, ReplaySummary};
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;

use super::Page;
use crate::audit::reader::open_body::{self, Opened};
use crate::audit::reader::{AuditReader, barrier};
use crate::policy::Policies;
use crate::rules::validation::ValidBundle;

/// Minimum number of replayed decisions that is needed to refuse a bundle.
const SAMPLE_MIN: u64 = 10;
/// Number of allowed decisions to replay, divided equally among the partitions. At most as many
/// stopped (blocked or escalated) decisions are replayed in addition.
const SAMPLE_DECISIONS: usize = 512;
/// Number of audit records that are read per batch.
const STEP_LEAVES: u64 = 128;
/// Maximum number of audit records that are read per partition.
const SCAN_LEAVES_MAX: u64 = 4_096;
/// Maximum age of a sampled decision, in nanoseconds (24 hours).
const AGE_NS_MAX: u64 = 24 * 3_600 * 1_000_000_000;
/// Time limit for sampling. When it expires, the check uses the decisions replayed so far.
const TIME_MAX: Duration = Duration::from_secs(2);

/// Replays recent decisions against a candidate bundle for `tenant`, or for the cluster if `tenant`
/// is `None`.
///
/// # Errors
/// Returns `policy-too-restrictive` if the candidate would block more than half of the recently
/// allowed decisions.
pub async fn check(policy: &Policies, tenant: Option<&str>, candidate: ValidBundle) -> Result<ReplaySummary, Problem> {
    if tenant.is_some_and(|name| policy.rules.view().tenant(name).is_none()) {
        return Tally::default().judge();
    }
    let (candidate, groups) = Page::of(policy, tenant, candidate, None).await?;
    let clock = policy.reader.env.clock.clone();
    let mut sampler = Sampler {
        present: present(&candidate),
        candidate,
        from_ns: clock.wall_ns().saturating_sub(AGE_NS_MAX),
        tally: Tally { partitions_unread: groups.len(), ..Tally::default() },
    };
    let share = SAMPLE_DECISIONS.div_ceil(groups.len().max(1));
    let barrier = barrier::within(&policy.reader, &groups, TIME_MAX).await;
    let until = clock.now() + TIME_MAX;
    for group in groups {
        let Some(size) = barrier.size(group) else { continue };
        let left = until.saturating_sub(clock.now());
        if left.is_zero() {
            break;
        }
        if let Some(Ok(())) = timeout(&*clock, left, sampler.read(&policy.reader, group, size, share, until)).await {
            sampler.tally.partitions_unread -= 1;
        }
    }
    sampler.tally.judge()
}

/// Prepares a second replay for comparison, which uses the currently active bundle instead of the
/// candidate. Returns `None` if there is no active bundle that the candidate would replace.
fn present(candidate: &Page) -> Option<Page> {
    let view = candidate.view.clone();
    let tenant = candidate.tenant;
    let bundle = match tenant {
        Some(tenant) => view.tenant_bundle_at(tenant, view.revision())?.parsed().ok()??,
        None => view.policy()?.1,
    };
    Some(Page { bundle, tenant, view, out: ReplayPage::default() })
}

/// Reads a sample of recent decisions and replays it.
struct Sampler {
    candidate: Page,
    present: Option<Page>,
    /// Decisions before this time, in nanoseconds since the Unix epoch, are ignored.
    from_ns: u64,
    tally: Tally,
}

impl Sampler {
    /// Replays up to `wanted` of the newest allowed decisions in a partition, and up to as many
    /// stopped decisions among the same records. `end` is the size of the log, and `until` is a
    /// deadline in monotonic time.
    async fn read(
        &mut self,
        reader: &Arc<AuditReader>,
        group: GroupId,
        mut end: u64,
        mut wanted: usize,
        until: Duration,
    ) -> Result<(), Problem> {
        let mut stopped_wanted = wanted;
        let mut first = end.saturating_sub(SCAN_LEAVES_MAX);
        while end > first && wanted > 0 && reader.env.clock.now() < until {
            let start = end.saturating_sub(STEP_LEAVES).max(first);
            let found = reader.leaves(group, start, end - start).await?;
            if found.lost.is_some() {
                // Sample only the records after the gap.
                first = found.next;
                continue;
            }
            let mut leaves = Vec::new();
            let mut bodies = Vec::new();
            for (bytes, body) in found.records.iter().rev() {
                let Ok(leaf) = LeafV1::decode(bytes) else { continue };
                if leaf.now_ns < self.from_ns {
                    first = start;
                    continue;
                }
                let Some(decision) = self.covered(&leaf) else { continue };
                let left = if was_allowed(decision) { &mut wanted } else { &mut stopped_wanted };
                if *left > 0 {
                    *left -= 1;
                    bodies.push((leaf.leaf_index, body.as_slice()));
                    leaves.push(leaf);
                }
            }
            bodies.reverse();
            let opened = open_body::open(reader, group, &bodies).await;
            block_in_place(|| {
                for (leaf, opened) in leaves.iter().rev().zip(&opened) {
                    if reader.env.clock.now() < until {
                        self.see(leaf, opened);
                    }
                }
            });
            end = start;
        }
        Ok(())
    }

    /// Returns the decision in an audit leaf if the candidate bundle would apply to it.
    fn covered<'l>(&self, leaf: &'l LeafV1) -> Option<&'l DecisionLeaf> {
        let LeafEvent::Decision(found) = &leaf.event else { return None };
        self.candidate.covers(found).then_some(&**found)
    }

    fn see(&mut self, leaf: &LeafV1, opened: &Opened) {
        let Some(found) = self.covered(leaf) else { return };
        // The leaf of a tenant in observe mode has the enforced verdict, and the body has the policy's.
        let is_allowed = match opened {
            Opened::Body(BodyV1::Decision { evaluation, .. }) => evaluation.verdict.0.is_allowed(),
            _ => was_allowed(found),
        };
        if is_allowed {
            self.see_allowed(leaf, found, opened);
        } else {
            self.see_stopped(leaf, found, opened);
        }
    }

    fn see_stopped(&mut self, leaf: &LeafV1, found: &DecisionLeaf, opened: &Opened) {
        let allows = |page: &Page| -> Result<bool, String> {
            Ok(page.judge(leaf, found, opened)?.is_some_and(|flip| flip.candidate <= Verdict::Restrict))
        };
        match allows(&self.candidate) {
            Err(_) => self.tally.lacking += 1,
            // The currently active bundle already allows this action.
            Ok(true) if self.present.as_ref().is_some_and(|page| allows(page) == Ok(true)) => {}
            Ok(is_allowed) => {
                self.tally.stopped += 1;
                self.tally.newly_allowed += u64::from(is_allowed);
            }
        }
    }

    fn see_allowed(&mut self, leaf: &LeafV1, found: &DecisionLeaf, opened: &Opened) {
        let blocking_rules = |page: &Page| -> Result<Option<Vec<String>>, String> {
            let flip = page.judge(leaf, found, opened)?;
            Ok(flip.filter(|flip| flip.candidate >= Verdict::Block).map(|flip| flip.rules))
        };
        match blocking_rules(&self.candidate) {
            Err(_) => self.tally.lacking += 1,
            // The currently active bundle also blocks this action, so do not count it against the
            // candidate.
            Ok(Some(_)) if self.present.as_ref().is_some_and(|page| matches!(blocking_rules(page), Ok(Some(_)))) => {}
            Ok(rules) => self.tally.count(found.action_kind == ActionKind::Observation as u8, rules),
        }
    }
}

/// Returns `true` if the policy let the action run without an approval.
fn was_allowed(decision: &DecisionLeaf) -> bool {
    decision.policy_verdict <= Verdict::Restrict as u8
}

/// The counts collected during a replay.
#[derive(Debug, Default)]
struct Tally {
    /// The numbers of replayed and of blocked decisions, first for actions and then for
    /// observations. An observation is content that an agent submits for inspection, such as a tool
    /// result.
    ///
    /// The two kinds are assessed separately. An agent that reports every tool result has as many
    /// observations as actions. If the counts were combined, a bundle that blocks every action
    /// would block only half of the total and pass the check.
    counts: [(u64, u64); 2],
    /// Number of decisions blocked, by rule id.
    by_rule: BTreeMap<String, u64>,
    /// Number of replayed decisions that blocked or escalated their action.
    stopped: u64,
    /// Number of stopped decisions that the candidate allows.
    newly_allowed: u64,
    /// Number of decisions that could not be replayed.
    lacking: u64,
    partitions_unread: usize,
}

impl Tally {
    /// Counts a previously allowed decision. If the candidate blocks it, `blocked_by` contains the
    /// responsible rules.
    fn count(&mut self, is_observation: bool, blocked_by: Option<Vec<String>>) {
        let (allowed, blocked) = &mut self.counts[usize::from(is_observation)];
        *allowed += 1;
        *blocked += u64::from(blocked_by.is_some());
        for rule in blocked_by.into_iter().flatten() {
            *self.by_rule.entry(rule).or_default() += 1;
        }
    }

    /// Returns the replay summary, or an error if the candidate would block more than half of the
    /// decisions.
    fn judge(&self) -> Result<ReplaySummary, Problem> {
        let most = self.by_rule.iter().max_by_key(|(_, count)| **count);
        let by = most.map_or_else(String::new, |(rule, count)| format!("; rule {rule} blocks {count}"));
        for ((allowed, blocked), what) in self.counts.into_iter().zip(["actions", "observations"]) {
            if allowed >= SAMPLE_MIN && 2 * blocked > allowed {
                let detail = format!("the bundle would block {blocked} of {allowed} recently allowed {what}{by}");
                return Err(Problem::new(Code::PolicyTooRestrictive, detail));
            }
        }
        let [actions, observations] = self.counts;
        let allowed = actions.0 + observations.0;
        let blocked = actions.1 + observations.1;
        let mut message = match allowed {
            0 => "the bundle was not checked: there are no recently allowed actions that can be replayed".to_owned(),
            _ => format!("the bundle blocks {blocked} of {allowed} recently allowed decisions{by}"),
        };
        let Self { stopped, newly_allowed, .. } = *self;
        if stopped > 0 {
            message += &format!("; it allows {newly_allowed} of {stopped} recently blocked or escalated decisions");
        }
        if self.lacking > 0 {
            message += &format!("; {} decisions could not be replayed", self.lacking);
        }
        if self.partitions_unread > 0 {
            message += &format!("; {} partitions could not be read from this node in time", self.partitions_unread);
        }
        Ok(ReplaySummary { allowed, blocked, stopped, newly_allowed, removed_rules: Vec::new(), message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(allowed: u64, blocked: u64) -> Tally {
        let mut tally = Tally::default();
        (0..allowed).for_each(|number| tally.count(false, (number < blocked).then(|| vec!["no".to_owned()])));
        tally
    }

    #[test]
    fn a_bundle_is_refused_if_it_blocks_more_than_half_of_a_sufficient_sample() {
        for (allowed, blocked, passes) in [(9, 9, true), (10, 5, true), (10, 6, false)] {
            assert_eq!(tally(allowed, blocked).judge().is_ok(), passes, "{blocked} of {allowed}");
        }
    }

    #[test]
    fn allowed_observations_do_not_hide_that_every_action_is_blocked() {
        let mut tally = tally(12, 12);
        (0..20).for_each(|_| tally.count(true, None));
        let problem = tally.judge().expect_err("every action is blocked");
        assert_eq!(problem.detail, "the bundle would block 12 of 12 recently allowed actions; rule no blocks 12");
    }

    #[test]
    fn the_summary_reports_skipped_decisions_and_unread_partitions() {
        let message =
            Tally { lacking: 3, partitions_unread: 2, ..Tally::default() }.judge().expect("it passes").message;
        assert!(
            ["not checked", "3 decisions", "2 partitions"].iter().all(|words| message.contains(words)),
            "{message}"
        );
    }
}
