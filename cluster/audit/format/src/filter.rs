//! Filters for audit entries, applied exactly to the decoded leaf. Search indexes only narrow down
//! the candidates.
//!
//! Pure code. Callers convert names to keyed ids and hashes first.

use nethical_protocol::ids::KeyedId;

use crate::leaf::{LeafEvent, LeafV1};

/// Highest risk in a leaf.
pub const RISK_MAX: u16 = 1_000;

/// A leaf must match every field that is set. An empty filter matches every leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Filter {
    /// The tenant.
    pub tenant: Option<KeyedId>,
    /// The agent.
    pub agent: Option<KeyedId>,
    /// Session of a decision.
    pub session: Option<KeyedId>,
    /// Action name of a decision.
    pub tool: Option<KeyedId>,
    /// Cohort of a decision. Not indexed.
    pub cohort: Option<KeyedId>,
    /// Region of a decision. Not indexed.
    pub region: Option<KeyedId>,
    /// First log time, nanoseconds since 1970.
    pub from_ns: Option<u64>,
    /// End of the log time, excluded.
    pub to_ns: Option<u64>,
    /// Final verdict of a decision, as position in `Verdict::ALL`.
    pub verdict: Option<u8>,
    /// Lowest risk of a decision, 0..=1000.
    pub risk_min: Option<u16>,
    /// Highest risk, included.
    pub risk_max: Option<u16>,
    /// One of a decision's rules: first 8 bytes of SHA-256 of its id.
    pub rule: Option<[u8; 8]>,
    /// Kind byte of the leaf.
    pub kind: Option<u8>,
}

impl Filter {
    /// True if the leaf matches.
    pub fn matches(&self, leaf: &LeafV1) -> bool {
        let (tenant, agent) = owner_of(&leaf.event);
        self.is_time(leaf.now_ns)
            && self.kind.is_none_or(|kind| kind == leaf.event.kind_byte())
            && self.tenant.is_none_or(|wanted| wanted == tenant)
            && self.agent.is_none_or(|wanted| wanted == agent)
            && (!self.is_about_decisions() || self.matches_decision(&leaf.event))
    }

    /// True if a field is set that only decisions have.
    pub fn is_about_decisions(&self) -> bool {
        let ids = [self.session, self.tool, self.cohort, self.region].iter().any(Option::is_some);
        ids || self.rule.is_some() || self.verdict.is_some() || self.filters_risk()
    }

    /// True if the filter sets a risk bound.
    pub fn filters_risk(&self) -> bool {
        self.risk_min.is_some() || self.risk_max.is_some()
    }

    /// The range of risks, both ends included.
    pub fn risks(&self) -> (u16, u16) {
        (self.risk_min.unwrap_or(0), self.risk_max.unwrap_or(RISK_MAX))
    }

    /// The range of log times, both ends included. `None` if it is empty.
    pub fn times(&self) -> Option<(u64, u64)> {
        let first = self.from_ns.unwrap_or(0);
        let last = self.to_ns.map_or(Some(u64::MAX), |to| to.checked_sub(1))?;
        (first <= last).then_some((first, last))
    }

    fn is_time(&self, now_ns: u64) -> bool {
        self.times().is_some_and(|(first, last)| (first..=last).contains(&now_ns))
    }

    fn matches_decision(&self, event: &LeafEvent) -> bool {
        let LeafEvent::Decision(found) = event else { return false };
        let (least, most) = self.risks();
        self.session.is_none_or(|wanted| wanted == found.session)
            && self.tool.is_none_or(|wanted| wanted == found.tool)
            && self.cohort.is_none_or(|wanted| wanted == found.cohort)
            && self.region.is_none_or(|wanted| wanted == found.region)
            && self.verdict.is_none_or(|wanted| wanted == found.verdict)
            && self.rule.is_none_or(|wanted| found.rules.contains(&wanted))
            && (!self.filters_risk() || (least..=most).contains(&found.risk))
    }
}

/// Tenant and agent of an event, or [`KeyedId::NONE`] for both.
pub fn owner_of(event: &LeafEvent) -> (KeyedId, KeyedId) {
    event.agent().map_or((KeyedId::NONE, KeyedId::NONE), |(_, tenant, agent)| (tenant, agent))
}
