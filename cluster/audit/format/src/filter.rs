//! Search filters for audit records. Search indexes only narrow down the candidates. Whether a
//! record matches is decided by checking its decoded leaf against the filter.
//!
//! This module performs no I/O. Leaves contain no names, so callers must first convert names to
//! keyed ids and hashes.

use nethical_protocol::ids::KeyedId;

use crate::leaf::{LeafEvent, LeafV1};

/// Maximum risk score in a leaf.
pub const RISK_MAX: u16 = 1_000;

/// Search criteria for audit records. A leaf must match every field that is set, so an empty filter
/// matches every leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Filter {
    /// Keyed id of the tenant.
    pub tenant: Option<KeyedId>,
    /// Keyed id of the agent.
    pub agent: Option<KeyedId>,
    /// Keyed id of the session. See [`LeafEvent::session`].
    pub session: Option<KeyedId>,
    /// Keyed id of a decision's action name.
    pub tool: Option<KeyedId>,
    /// Keyed id of a decision's cohort. This field is not indexed.
    pub cohort: Option<KeyedId>,
    /// Keyed id of a decision's region. This field is not indexed.
    pub region: Option<KeyedId>,
    /// Earliest record timestamp that matches (inclusive), in nanoseconds since the Unix epoch.
    pub from_ns: Option<u64>,
    /// End of the range of record timestamps that match (exclusive), in nanoseconds since the Unix
    /// epoch.
    pub to_ns: Option<u64>,
    /// Matches only backdated adjustments that take effect before this time. This field is not
    /// indexed, so it should be combined with `kind`.
    pub effective_before_ns: Option<u64>,
    /// Final verdict of a decision, as an index into `Verdict::ALL`.
    pub verdict: Option<u8>,
    /// Minimum risk score of a decision (inclusive), from 0 to 1000.
    pub risk_min: Option<u16>,
    /// Maximum risk score of a decision (inclusive).
    pub risk_max: Option<u16>,
    /// A policy rule that must be among those recorded in the decision. It is given as the first 8
    /// bytes of the SHA-256 of the rule's id.
    pub rule: Option<[u8; 8]>,
    /// The kind of leaf, as its encoded kind byte.
    pub kind: Option<u8>,
    /// Keyed id of the user, verified or not. See [`LeafEvent::user`].
    pub user: Option<KeyedId>,
    /// Selects decisions that have an observed verdict. `verdict` and `rule` then refer to it.
    pub observed: bool,
    /// Selects settlements and charges whose amount is an estimate.
    pub estimated: bool,
}

impl Filter {
    /// Returns `true` if the leaf matches the filter.
    pub fn matches(&self, leaf: &LeafV1) -> bool {
        let (tenant, agent) = tenant_and_agent(&leaf.event);
        self.matches_time(leaf.now_ns)
            && self.effective_before_ns.is_none_or(|end_ns| is_backdated_before(&leaf.event, end_ns))
            && self.kind.is_none_or(|kind| kind == leaf.event.kind_byte())
            && self.tenant.is_none_or(|expected| expected == tenant)
            && self.agent.is_none_or(|expected| expected == agent)
            && self.session.is_none_or(|expected| expected == leaf.event.session())
            && self.user.is_none_or(|expected| expected == leaf.event.user())
            && (!self.estimated || leaf.event.is_estimated())
            && (!self.has_decision_criteria() || self.matches_decision(&leaf.event))
    }

    /// Returns `true` if the filter sets a field that only decisions have.
    pub fn has_decision_criteria(&self) -> bool {
        let has_decision_id = [self.tool, self.cohort, self.region].iter().any(Option::is_some);
        has_decision_id || self.observed || self.rule.is_some() || self.verdict.is_some() || self.has_risk_range()
    }

    /// Returns `true` if the filter sets a minimum or maximum risk score.
    pub fn has_risk_range(&self) -> bool {
        self.risk_min.is_some() || self.risk_max.is_some()
    }

    /// Returns the inclusive range of matching risk scores.
    pub fn risk_range(&self) -> (u16, u16) {
        (self.risk_min.unwrap_or(0), self.risk_max.unwrap_or(RISK_MAX))
    }

    /// Returns the inclusive range of matching record timestamps, or `None` if the range is empty.
    pub fn time_range_ns(&self) -> Option<(u64, u64)> {
        let first = self.from_ns.unwrap_or(0);
        let last = self.to_ns.map_or(Some(u64::MAX), |to| to.checked_sub(1))?;
        (first <= last).then_some((first, last))
    }

    fn matches_time(&self, now_ns: u64) -> bool {
        self.time_range_ns().is_some_and(|(first, last)| (first..=last).contains(&now_ns))
    }

    /// Checks the criteria that only decisions have. Any other event does not match.
    fn matches_decision(&self, event: &LeafEvent) -> bool {
        let LeafEvent::Decision(decision) = event else { return false };
        let (verdict, rules) = if self.observed {
            let Some(observed) = &decision.observed else { return false };
            (observed.verdict, &observed.rules)
        } else {
            (decision.verdict, &decision.rules)
        };
        let (risk_min, risk_max) = self.risk_range();
        self.tool.is_none_or(|expected| expected == decision.tool)
            && self.cohort.is_none_or(|expected| expected == decision.cohort)
            && self.region.is_none_or(|expected| expected == decision.region)
            && self.verdict.is_none_or(|expected| expected == verdict)
            && self.rule.is_none_or(|expected| rules.contains(&expected))
            && (!self.has_risk_range() || (risk_min..=risk_max).contains(&decision.risk))
    }
}

fn is_backdated_before(event: &LeafEvent, end_ns: u64) -> bool {
    matches!(event, LeafEvent::Charge(charge) if charge.backdated_ns().is_some_and(|at_ns| at_ns < end_ns))
}

/// Returns the tenant and agent of an event. Both are [`KeyedId::NONE`] if the event does not
/// concern an agent.
pub fn tenant_and_agent(event: &LeafEvent) -> (KeyedId, KeyedId) {
    event.slot_tenant_agent().map_or((KeyedId::NONE, KeyedId::NONE), |(_, tenant, agent)| (tenant, agent))
}
