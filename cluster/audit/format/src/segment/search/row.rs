//! The searchable fields of each leaf, which are collected in memory as *rows* while a segment is
//! written.
//!
//! An open segment is searched by scanning its rows. When the segment is closed, the rows are
//! encoded as its search index. Each leaf takes 56 bytes, plus 16 bytes per rule. A full segment
//! therefore takes 3.5 MiB, plus 1 MiB if each decision has one rule, and at most 19.5 MiB.

use nethical_protocol::ids::KeyedId;

use super::posting::Dimension;
use super::zone_map::ZoneMap;
use crate::filter::{Filter, RISK_MAX, tenant_and_agent};
use crate::leaf::{LeafEvent, LeafV1};

/// Number of buckets into which the index divides risk scores.
pub const RISK_BUCKETS: u16 = 32;
/// Sentinel value for a leaf that has no verdict.
const NO_VERDICT: u8 = u8::MAX;
const NO_RISK: u16 = u16::MAX;
/// The key of an estimated charge in [`Dimension::Tag`]. The lower keys are observed verdicts.
pub(super) const TAG_ESTIMATED: u8 = 5;

/// The searchable fields of one leaf. Ids are stored as index keys (see [`index_key`]). If the leaf
/// lacks an id, for example a session id, that key is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Row {
    at_ns: u64,
    tenant: u64,
    agent: u64,
    session: u64,
    tool: u64,
    risk: u16,
    verdict: u8,
    kind: u8,
    user: u64,
    tag: Option<u8>,
}

/// The searchable fields of all leaves that have been added to a segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rows {
    rows: Vec<Row>,
    /// Pairs of leaf position and rule key, sorted by position.
    rules: Vec<(u32, u64)>,
}

/// Returns the number that represents a keyed id in the search index. This *index key* is the id's
/// first 8 bytes, which are effectively random. The index key 0 is reserved for an absent id.
pub fn index_key(id: KeyedId) -> u64 {
    if id.is_none() { 0 } else { rule_key(*id.0.first_chunk().expect("16 bytes begin with 8")) }
}

/// Returns the index key of a rule, given the first 8 bytes of its hash.
pub(super) fn rule_key(rule: [u8; 8]) -> u64 {
    u64::from_be_bytes(rule).max(1)
}

/// Returns the index key of the rule that a filter selects. The key of an observed rule is inverted,
/// so that it does not match the same rule when it is enforced.
pub(super) fn filter_rule_key(filter: &Filter) -> Option<u64> {
    filter.rule.map(rule_key).map(|key| if filter.observed { !key } else { key })
}

/// Returns the index bucket of a risk score.
pub fn risk_bucket(risk: u16) -> u16 {
    // The product is at most 1000 × 32, which fits into a `u16`.
    risk.min(RISK_MAX) * RISK_BUCKETS / (RISK_MAX + 1)
}

impl Rows {
    /// Adds the next leaf. A leaf that cannot be decoded gets no index keys, so it can be found
    /// only by its position.
    pub fn push(&mut self, leaf: &[u8]) {
        self.push_decoded(LeafV1::decode(leaf).ok().as_ref());
    }

    /// Adds the next leaf in decoded form. Pass `None` for a leaf that could not be decoded.
    pub(in crate::segment) fn push_decoded(&mut self, leaf: Option<&LeafV1>) {
        let mut row = Row { risk: NO_RISK, verdict: NO_VERDICT, ..Row::default() };
        if let Some(leaf) = leaf {
            let (tenant, agent) = tenant_and_agent(&leaf.event);
            row.at_ns = leaf.now_ns;
            row.kind = leaf.event.kind_byte();
            row.tenant = index_key(tenant);
            row.agent = index_key(agent);
            row.session = index_key(leaf.event.session());
            row.user = index_key(leaf.event.user());
            row.tag = leaf.event.is_estimated().then_some(TAG_ESTIMATED);
            if let LeafEvent::Decision(decision) = &leaf.event {
                row.tool = index_key(decision.tool);
                row.risk = decision.risk;
                row.verdict = decision.verdict;
                let position = self.rows.len() as u32;
                self.rules.extend(decision.rules.iter().map(|rule| (position, rule_key(*rule))));
                if let Some(observed) = &decision.observed {
                    row.tag = Some(observed.verdict);
                    // Observed rules have inverted keys; see `filter_rule_key`.
                    self.rules.extend(observed.rules.iter().map(|rule| (position, !rule_key(*rule))));
                }
            }
        }
        self.rows.push(row);
    }

    /// Returns the number of leaves.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns `true` if there are no leaves.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the sorted `(key, position)` pairs of all leaves that have a key in this dimension.
    /// If a leaf lists the same rule twice, the pair appears once.
    pub(super) fn posting_pairs(&self, dimension: Dimension) -> Vec<(u64, u16)> {
        let mut pairs: Vec<(u64, u16)> = match dimension {
            Dimension::Rule => self.rules.iter().map(|(position, rule)| (*rule, *position as u16)).collect(),
            dimension => {
                let rows = self.rows.iter().enumerate();
                let to_pair = |(position, row): (usize, &Row)| Some((row.key(dimension)?, position as u16));
                rows.filter_map(to_pair).collect()
            }
        };
        pairs.sort_unstable();
        pairs.dedup();
        pairs
    }

    /// Computes the zone map of the leaves at `positions`. If none of them has a risk score, the
    /// minimum risk is greater than the maximum.
    pub(super) fn zone_map(&self, positions: std::ops::Range<usize>) -> ZoneMap {
        let mut zone = ZoneMap::EMPTY;
        for row in self.rows.get(positions).unwrap_or_default() {
            zone.include(row.at_ns, (row.risk != NO_RISK).then_some(row.risk));
        }
        zone
    }

    /// Searches the leaves in the range `positions`, and returns the positions of those that may
    /// match the filter, in order. False positives have only two causes: ids are compared by their
    /// first 8 bytes, and cohorts and regions are not indexed.
    pub fn find(&self, filter: &Filter, positions: std::ops::Range<usize>) -> Vec<u32> {
        let Some((first, last)) = filter.time_range_ns() else { return Vec::new() };
        let (risk_min, risk_max) = filter.risk_range();
        let filter_keys =
            [filter.tenant, filter.agent, filter.session, filter.tool, filter.user].map(|id| id.map(index_key));
        let matches_ids = |row: &Row| {
            let actual = [row.tenant, row.agent, row.session, row.tool, row.user];
            filter_keys.iter().zip(actual).all(|(expected, actual)| expected.is_none_or(|expected| expected == actual))
        };
        let matches_verdict = |row: &Row| {
            // A decision's tag is its observed verdict.
            let verdict = if filter.observed { row.tag } else { Some(row.verdict) };
            verdict.is_some_and(|verdict| filter.verdict.is_none_or(|expected| expected == verdict))
        };
        let is_decision = |row: &Row| row.risk != NO_RISK;
        let is_match = |row: &Row| {
            (first..=last).contains(&row.at_ns)
                && matches_ids(row)
                && matches_verdict(row)
                && (!filter.estimated || row.tag == Some(TAG_ESTIMATED))
                && filter.kind.is_none_or(|kind| kind == row.kind)
                && (!filter.has_risk_range() || (risk_min..=risk_max).contains(&row.risk))
                && (!filter.has_decision_criteria() || is_decision(row))
        };

        let first_position = positions.start;
        let rows = self.rows.get(positions).unwrap_or_default();
        let candidates = rows
            .iter()
            .enumerate()
            .filter(|(_, row)| is_match(row))
            .map(|(offset, _)| (first_position + offset) as u32);
        candidates
            .filter(|position| filter_rule_key(filter).is_none_or(|rule| self.has_rule(*position, rule)))
            .collect()
    }

    fn has_rule(&self, position: u32, rule: u64) -> bool {
        let from = self.rules.partition_point(|(rule_position, _)| *rule_position < position);
        self.rules[from..]
            .iter()
            .take_while(|(rule_position, _)| *rule_position == position)
            .any(|(_, key)| *key == rule)
    }
}

impl Row {
    /// Returns the leaf's key in a dimension, or `None` if it has none. A leaf can have several
    /// rules, so [`Rows`] stores those separately.
    fn key(&self, dimension: Dimension) -> Option<u64> {
        let if_present = |key: u64| (key != 0).then_some(key);
        match dimension {
            Dimension::Tenant => if_present(self.tenant),
            Dimension::Agent => if_present(self.agent),
            Dimension::Session => if_present(self.session),
            Dimension::Tool => if_present(self.tool),
            Dimension::Verdict => (self.verdict != NO_VERDICT).then_some(u64::from(self.verdict)),
            Dimension::Risk => (self.risk != NO_RISK).then(|| u64::from(risk_bucket(self.risk))),
            Dimension::Kind => (self.kind != 0).then_some(u64::from(self.kind)),
            Dimension::User => if_present(self.user),
            Dimension::Tag => self.tag.map(u64::from),
            Dimension::Rule => None,
        }
    }
}
