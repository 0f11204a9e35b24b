//! Exports of aggregates: privacy mode, query and answer.
//!
//! Aggregates are counts of decisions in a window of log time. The `cluster` crate counts and adds
//! the noise.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::decision::Decision;
use crate::error::{Code, Problem};
use crate::limits::{
    AGGREGATE_CELLS_MAX, AGGREGATE_CLOSED_AFTER_MS, AGGREGATE_PER_AGENT_MAX, EPSILON_MICROS_MAX, EPSILON_MICROS_MIN,
    NAME_BYTES_MAX,
};

/// Agent name under which every export is decided. No agent can act under it.
pub const EXPORT_SUBJECT: &str = "nethical:export";
/// Action name of an export.
pub const EXPORT_ACTION: &str = "aggregate.export";
/// Unit in which limits count the privacy cost of exports: millionths of ε.
pub const EPSILON_UNIT: &str = "epsilon_micros";
/// Default privacy cost of an export.
pub const EPSILON_MICROS_DEFAULT: u64 = 500_000;
/// Default contribution of one agent to an export's counts.
pub const PER_AGENT_DEFAULT: u32 = 10;
/// Cell for decisions that belong to no named cell.
pub const OTHER_CELL: &str = "(other)";

word_enum! {
    /// Privacy mode for a tenant's exported aggregates.
    #[derive(Default)]
    pub enum PrivacyMode {
        /// Exact counts.
        #[default]
        Standard = "standard",
        /// Counts with noise. The cost is charged to a limit in [`EPSILON_UNIT`].
        Differential = "differential",
    }
}

word_enum! {
    /// Property by which decisions are counted.
    pub enum AggregateBy {
        /// The verdict.
        Verdict = "verdict",
        /// The action's kind.
        Kind = "kind",
        /// The agent's risk tier.
        Tier = "tier",
        /// The risk score, in hundreds.
        Risk = "risk",
        /// The agent's state after the decision.
        Status = "status",
        /// The detector's findings. An action with several findings counts in several cells.
        Detector = "detector",
        /// The rules behind the policy's verdict. A decision with several rules counts in several
        /// cells.
        Rule = "rule",
        /// The action's name.
        Tool = "tool",
        /// The agent's cohort.
        Cohort = "cohort",
        /// The region.
        Region = "region",
    }
}

impl AggregateBy {
    /// True if the caller must name the cells. These names come from clients. Listing them would
    /// reveal who was active.
    pub fn needs_cells(self) -> bool {
        matches!(self, Self::Tool | Self::Cohort | Self::Region)
    }

    /// True if the caller may name cells.
    pub fn takes_cells(self) -> bool {
        self.needs_cells() || self == Self::Rule
    }
}

/// One export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregateQuery {
    /// Tenant whose decisions are counted.
    pub tenant: String,
    /// Property by which they are counted.
    pub by: AggregateBy,
    /// Cells to count, if [`AggregateBy::takes_cells`]. Other properties have fixed cells.
    pub cells: Vec<String>,
    /// First log time, nanoseconds since 1970.
    pub from_ns: u64,
    /// End of the log time, excluded.
    pub to_ns: u64,
    /// Highest privacy cost, in millionths of ε. Only in mode `differential`.
    pub epsilon_micros: Option<u64>,
    /// Highest contribution of one agent to all counts together. Only in mode `differential`.
    pub per_agent_max: Option<u32>,
    /// The idempotency key. Repeating an export returns the same numbers and charges once.
    pub request_id: String,
    /// False if this node made the request id.
    pub client_chosen: bool,
    /// Time of the request, from the id or beside it, milliseconds since 1970.
    pub issued_at_ms: u64,
    /// The approval that the export claims; empty for none.
    pub approval: String,
}

impl AggregateQuery {
    /// Checks every bound that does not depend on the tenant.
    ///
    /// # Errors
    /// `malformed-request` or `too-large`, with the field.
    pub fn check(&self) -> Result<(), Problem> {
        let wrong = |detail: String| Err(Problem::new(Code::MalformedRequest, detail));
        if self.from_ns >= self.to_ns {
            return wrong("from_ns must be before to_ns".to_owned());
        }
        if self.by.needs_cells() && self.cells.is_empty() {
            return wrong(format!("cells: name each {} that is to be counted", self.by.as_str()));
        }
        if !self.by.takes_cells() && !self.cells.is_empty() {
            return wrong(format!("cells: counts by {} have cells of their own", self.by.as_str()));
        }
        if self.cells.len() > AGGREGATE_CELLS_MAX {
            let detail = format!("{} cells; at most {AGGREGATE_CELLS_MAX} are accepted", self.cells.len());
            return Err(Problem::new(Code::TooLarge, detail));
        }
        let is_name = |cell: &String| (1..=NAME_BYTES_MAX).contains(&cell.len()) && cell != OTHER_CELL;
        if !self.cells.iter().all(is_name) {
            return wrong(format!("cells: each has 1 to {NAME_BYTES_MAX} bytes, and none is {OTHER_CELL:?}"));
        }
        let mut sorted: Vec<&String> = self.cells.iter().collect();
        sorted.sort();
        if sorted.windows(2).any(|pair| pair[0] == pair[1]) {
            return wrong("cells: one is named twice".to_owned());
        }
        if self.epsilon_micros.is_some_and(|micros| !(EPSILON_MICROS_MIN..=EPSILON_MICROS_MAX).contains(&micros)) {
            return wrong(format!("epsilon_micros must be {EPSILON_MICROS_MIN} to {EPSILON_MICROS_MAX}"));
        }
        if self.per_agent_max.is_some_and(|most| !(1..=AGGREGATE_PER_AGENT_MAX).contains(&most)) {
            return wrong(format!("per_agent_max must be 1 to {AGGREGATE_PER_AGENT_MAX}"));
        }
        Ok(())
    }

    /// Checks that the window is over. Later actions would otherwise change the counts, and a
    /// repeat would differ.
    ///
    /// # Errors
    /// `malformed-request`.
    pub fn check_closed(&self, wall_ns: u64) -> Result<(), Problem> {
        let closed_ns = wall_ns.saturating_sub(AGGREGATE_CLOSED_AFTER_MS * 1_000_000);
        if self.to_ns <= closed_ns {
            return Ok(());
        }
        let seconds = AGGREGATE_CLOSED_AFTER_MS / 1_000;
        let detail = format!("to_ns must be at least {seconds} s ago: now it is at most {closed_ns}");
        Err(Problem::new(Code::MalformedRequest, detail))
    }
}

/// An exported aggregate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AggregateView {
    /// Tenant whose decisions were counted.
    pub tenant: String,
    /// Privacy mode of the export.
    pub mode: PrivacyMode,
    /// Property by which they were counted.
    pub by: AggregateBy,
    /// First log time, nanoseconds since 1970.
    pub from_ns: u64,
    /// End of the log time, excluded.
    pub to_ns: u64,
    /// The counts, in a fixed order.
    pub cells: Vec<AggregateCell>,
    /// Noise in the counts. Absent if they are exact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub noise: Option<NoiseView>,
    /// The decision that allowed and charged the export, with its position in the audit trail.
    pub decision: Decision,
}

/// One count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AggregateCell {
    /// Name of the cell.
    pub cell: String,
    /// Number of decisions. Noise can make it negative.
    pub count: i64,
}

/// Parameters of the noise in the counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NoiseView {
    /// Privacy cost of the export, in millionths of ε.
    pub epsilon_micros: u64,
    /// Highest contribution of one agent to all counts together (the sensitivity).
    pub per_agent_max: u32,
    /// Scale of the discrete Laplace noise in each cell, in thousandths: `per_agent_max`/ε.
    pub scale_thousandths: u64,
    /// Bound of the noise in a cell in either direction, with a probability of at least 95 %.
    pub half_width_95: u64,
}

/// Result of an export request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AggregateResult {
    /// Allowed: the aggregate.
    Exported(Box<AggregateView>),
    /// Denied. Nothing was exported or charged.
    Denied(Box<Decision>),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(by: AggregateBy, cells: &[&str]) -> AggregateQuery {
        AggregateQuery {
            tenant: "t".into(),
            by,
            cells: cells.iter().map(|cell| (*cell).to_owned()).collect(),
            from_ns: 1,
            to_ns: 2,
            epsilon_micros: None,
            per_agent_max: None,
            request_id: "r".into(),
            client_chosen: true,
            issued_at_ms: 1,
            approval: String::new(),
        }
    }

    #[test]
    fn words_read_back() {
        for by in AggregateBy::ALL {
            assert_eq!(AggregateBy::from_word(by.as_str()), Some(by));
            assert_eq!(serde_json::to_value(by).ok(), Some(by.as_str().into()));
        }
        assert_eq!(AggregateBy::from_word("agent"), None, "a count for each agent is not an aggregate");
    }

    #[test]
    fn whatever_is_out_of_bounds_is_refused() {
        assert_eq!(query(AggregateBy::Verdict, &[]).check(), Ok(()));
        assert_eq!(query(AggregateBy::Tool, &["a", "b"]).check(), Ok(()));
        let good = query(AggregateBy::Tool, &["a"]);
        let many: Vec<String> = (0..=AGGREGATE_CELLS_MAX).map(|n| n.to_string()).collect();
        let bad = [
            query(AggregateBy::Tool, &[]),
            query(AggregateBy::Verdict, &["allow"]),
            query(AggregateBy::Tool, &["a", "a"]),
            query(AggregateBy::Tool, &[""]),
            query(AggregateBy::Tool, &[OTHER_CELL]),
            AggregateQuery { from_ns: 2, ..good.clone() },
            AggregateQuery { epsilon_micros: Some(0), ..good.clone() },
            AggregateQuery { epsilon_micros: Some(EPSILON_MICROS_MAX + 1), ..good.clone() },
            AggregateQuery { per_agent_max: Some(0), ..good.clone() },
            AggregateQuery { per_agent_max: Some(AGGREGATE_PER_AGENT_MAX + 1), ..good.clone() },
        ];
        for query in bad {
            assert_eq!(query.check().map_err(|p| p.code), Err(Code::MalformedRequest), "{query:?}");
        }
        assert_eq!(AggregateQuery { cells: many, ..good }.check().map_err(|p| p.code), Err(Code::TooLarge));
    }

    #[test]
    fn a_window_is_counted_once_it_is_over() {
        let closed = AGGREGATE_CLOSED_AFTER_MS * 1_000_000;
        let query = AggregateQuery { to_ns: 100, ..query(AggregateBy::Verdict, &[]) };
        assert_eq!(query.check_closed(closed + 100), Ok(()));
        assert!(query.check_closed(closed + 99).is_err() && query.check_closed(0).is_err());
    }
}
