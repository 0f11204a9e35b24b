//! Checks that the bodies of audit records expire at the end of their retention period and stay
//! expired, unless a legal hold covers them (docs/how-to/erasure.md, "Set retention periods").
//!
//! The check computes each body's expiry independently of the cluster. It uses the log times at
//! which the body's partition applied retention settings and legal holds.

use std::collections::BTreeMap;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::retention::retention_class;
use nethical_ledger::retention::grace_ns;
use nethical_protocol::api::BodyState;
use nethical_protocol::control::{ControlUpdate, RevisionedUpdate};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId};
use nethical_protocol::settings::retention::{LegalHoldUpdate, LegalScope, RetentionAges, RetentionClass};

use super::{CheckInput, LogReplica};

/// The log times at which the audit records were read for the checks.
#[derive(Debug, Clone, Default)]
pub struct ReadTimes {
    /// Log time of each Raft group before and after its records were read, in nanoseconds.
    pub read_at: BTreeMap<GroupId, (u64, u64)>,
}

/// Finds bodies that are readable after their expiry or were reported as expired too early.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    let logs = input.longest_logs();
    let mut timelines: BTreeMap<GroupId, RetentionTimeline> = BTreeMap::new();
    // The first partition has applied every control revision, so its log contains the complete
    // history of control state updates.
    let all_updates = logs.values().next().map_or(&[][..], |log| &log.updates);
    for (group, log) in &logs {
        timelines.insert(*group, RetentionTimeline::from_log(log, all_updates));
    }
    let messages = input.entries.iter().filter_map(|entry| {
        let group = entry.id.log.group;
        let leaf = logs.get(&group)?.leaves.get(usize::try_from(entry.id.leaf_index).ok()?)?;
        let (before_ns, after_ns) = *input.read_times.read_at.get(&group)?;
        check_body(entry.id, entry.body_state, leaf, timelines.get(&group)?, before_ns, after_ns)
    });
    messages.collect()
}

fn check_body(
    id: DecisionId,
    state: Option<BodyState>,
    leaf: &LeafV1,
    timeline: &RetentionTimeline,
    before_ns: u64,
    after_ns: u64,
) -> Option<String> {
    let class = retention_class(&leaf.event)?;
    let expires_ns = |slack_ns: u64| timeline.expiry_ns(leaf, class, slack_ns);
    match state {
        // Allow some slack, because a slightly late legal hold may have preserved the body, and an
        // expiry may be reported with a short delay.
        None if expires_ns(2 * grace_ns()) <= before_ns => {
            Some(format!("the body of {id} is readable, but it expired at time {} ns", expires_ns(0)))
        }
        Some(BodyState::Expired) if after_ns < expires_ns(0) => Some(format!(
            "the body of {id} was shown as expired at time {after_ns} ns, but must be kept until {} ns",
            expires_ns(0)
        )),
        _ => None,
    }
}

/// The log times at which retention settings and legal holds took effect in one log.
struct RetentionTimeline {
    /// Each change of retention settings: its log time, the tenant and the new retention periods.
    age_changes: Vec<(u64, KeyedId, RetentionAges)>,
    /// Each legal hold, in order: the log times at which it was set and lifted, and its scope.
    holds: Vec<(u64, u64, LegalHoldUpdate)>,
}

impl RetentionTimeline {
    /// Extracts the times from a log. A partition that was added later started from a copy of the
    /// control state, so its log lacks the earlier revisions. Those revisions are taken from
    /// `all_updates` and apply from the beginning of the log.
    fn from_log(log: &LogReplica, all_updates: &[RevisionedUpdate]) -> Self {
        let mut age_changes = Vec::new();
        let mut holds = BTreeMap::new();
        let applied = log.leaves.iter().filter_map(|leaf| match leaf.event {
            LeafEvent::Control { from_rev, to_rev } => Some((leaf.now_ns, from_rev, to_rev, &log.updates[..])),
            _ => None,
        });
        for (at_ns, from_rev, to_rev, updates) in std::iter::once((0, 0, log.copied_rev, all_updates)).chain(applied) {
            for update in updates.iter().filter(|update| (from_rev + 1..=to_rev).contains(&update.revision.0)) {
                match &update.update {
                    ControlUpdate::TenantRetention { tenant, ages: new_ages } => {
                        age_changes.push((at_ns, tenant.tenant, *new_ages))
                    }
                    ControlUpdate::LegalHold(legal_hold) => {
                        holds.insert(update.revision, (at_ns, u64::MAX, *legal_hold));
                    }
                    ControlUpdate::LegalHoldLifted(id) => {
                        if let Some((_, until_ns, _)) = holds.get_mut(id) {
                            *until_ns = at_ns;
                        }
                    }
                    _ => {}
                }
            }
        }
        Self { age_changes, holds: holds.into_values().collect() }
    }

    /// Returns the log time at which a body expires, or `u64::MAX` if it never does. A legal hold
    /// still preserves the body if it was placed less than `slack_ns` after the body expired.
    fn expiry_ns(&self, leaf: &LeafV1, class: RetentionClass, slack_ns: u64) -> u64 {
        let Some((_, tenant, agent)) = leaf.event.slot_tenant_agent() else { return u64::MAX };
        let mut expires_ns = self.retention_end_ns(leaf, tenant, class);
        for (set_ns, lifted_ns, legal_hold) in &self.holds {
            let is_in_range =
                legal_hold.from_ns <= leaf.now_ns && (legal_hold.to_ns == 0 || leaf.now_ns < legal_hold.to_ns);
            let covers = legal_hold.tenant == tenant
                && [LegalScope::Tenant, LegalScope::Agent(agent)].contains(&legal_hold.scope);
            if is_in_range && covers && *set_ns < expires_ns.saturating_add(slack_ns) {
                expires_ns = expires_ns.max(*lifted_ns);
            }
        }
        expires_ns
    }

    /// Returns the log time at which a body's retention period ends, ignoring legal holds. A change
    /// to the retention period applies to the body unless the body has already expired.
    fn retention_end_ns(&self, leaf: &LeafV1, tenant: KeyedId, class: RetentionClass) -> u64 {
        let mut since_ns = 0;
        let mut ages = RetentionAges::default();
        let expires_ns =
            |since_ns: u64, ages: &RetentionAges| leaf.now_ns.saturating_add(ages.for_class(class).ns()).max(since_ns);
        for (at_ns, _, new_ages) in self.age_changes.iter().filter(|(_, owner, _)| *owner == tenant) {
            // The body had already expired under the previous settings, so this change does not
            // affect it.
            if expires_ns(since_ns, &ages) <= *at_ns {
                break;
            }
            since_ns = *at_ns;
            ages = *new_ages;
        }
        expires_ns(since_ns, &ages)
    }
}
