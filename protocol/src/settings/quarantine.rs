//! Automatic quarantine: rules that let a partition hold an agent without an order. Specs are the
//! administrator's text; facts are the form that partitions apply. Off until an administrator sets
//! a rule.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::KeyedId;

/// Rules in one set. An agent is subject to at most 16: its tenant's set and the cluster's set.
pub const QUARANTINE_RULES_MAX: usize = 8;
/// Violations that a rule may require. A partition remembers this many per agent.
pub const QUARANTINE_VIOLATIONS_MAX: u8 = 10;
/// Consecutive actions with an elevated tier that a rule may require.
pub const QUARANTINE_RUN_MAX: u16 = 1_000;
/// Longest time that a rule may look back or hold an agent: a year.
pub const QUARANTINE_SECONDS_MAX: u64 = 366 * 86_400;

/// Rules of a tenant or of the whole cluster. A new set replaces the old one. An empty set removes
/// it.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct QuarantineSpec {
    /// The tenant; empty for all tenants of the cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// If several match, the first blocking rule applies, otherwise the first.
    #[schema(max_items = 8)]
    pub rules: Vec<QuarantineRule>,
}

/// One rule: its condition and its effect.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct QuarantineRule {
    /// Condition of the rule.
    #[serde(flatten)]
    pub when: QuarantineWhen,
    /// Block or restrict. Default: `block`.
    #[serde(default)]
    pub effect: HoldEffect,
    /// Seconds of log time until the hold lapses; 0 for never.
    #[serde(default)]
    pub ttl_s: u64,
}

/// Condition of a rule. The action that meets it is itself judged under the hold.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case", tag = "when")]
pub enum QuarantineWhen {
    /// This many consecutive judged actions left the agent's risk tier at elevated. An action
    /// counts as judged if it went ahead or was a violation.
    Elevated {
        /// Number of actions, 1 to 1,000.
        actions: u16,
    },
    /// This many violations of at least this severity within the time.
    Violations {
        /// Number of violations, 1 to 10.
        count: u8,
        /// Lowest severity, 250..1000.
        severity: u16,
        /// Seconds of log time.
        within_s: u64,
    },
    /// One finding of a detector for text or behaviour.
    Finding {
        /// The detector's name.
        finding: String,
        /// Lowest severity, 1..1000.
        severity: u16,
    },
}

/// A set of rules as partitions know it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuarantineFact {
    /// The tenant; none for the whole cluster.
    pub tenant: KeyedId,
    /// In the order of the spec.
    pub rules: Vec<QuarantineRuleFact>,
}

/// A rule as partitions know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuarantineRuleFact {
    /// Condition of the rule.
    pub when: QuarantineWhenFact,
    /// Block or restrict.
    pub effect: HoldEffect,
    /// Nanoseconds of log time until the hold lapses; 0 for never.
    pub ttl_ns: u64,
}

/// See [`QuarantineWhen`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum QuarantineWhenFact {
    /// Consecutive judged actions with an elevated tier.
    Elevated {
        /// Number of actions.
        actions: u16,
    },
    /// Violations within some time.
    Violations {
        /// Number of violations.
        count: u8,
        /// Lowest severity.
        severity: u16,
        /// Nanoseconds of log time.
        within_ns: u64,
    },
    /// One finding.
    Finding {
        /// The detector's number.
        detector: u8,
        /// Lowest severity.
        severity: u16,
    },
}

word_enum! {
    /// Effect of a hold on actions.
    #[derive(Default)]
    pub enum HoldEffect {
        /// They are blocked.
        #[default]
        Block = "block",
        /// They are restricted.
        Restrict = "restrict",
    }
}
