//! A tenant's privacy mode, and the reserved names used to export differentially private (noisy)
//! counts.

/// Reserved agent name under which every export is decided. Real agents cannot use it.
pub const EXPORT_SUBJECT: &str = "nethical:export";
/// Action name of an export.
pub const EXPORT_ACTION: &str = "stats.export";
/// Unit for the privacy cost of exports, in millionths of ε. Privacy budgets are limits in this
/// unit.
pub const EPSILON_UNIT: &str = "epsilon_micros";
/// Default maximum that one agent can contribute to the counts in an export.
pub const PER_AGENT_DEFAULT: u32 = 10;
/// Label of the row for decisions that are not in any of the requested groups.
pub const OTHER_GROUP: &str = "(other)";

word_enum! {
    /// Privacy mode for a tenant's statistics.
    #[derive(Default)]
    pub enum PrivacyMode {
        /// Statistics contain exact counts.
        #[default]
        Standard = "standard",
        /// Noise is added to counts for differential privacy. The privacy cost is charged to a
        /// limit in [`EPSILON_UNIT`].
        Differential = "differential",
    }
}
