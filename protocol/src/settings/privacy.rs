//! A tenant's privacy mode, and the reserved names under which noisy counts are exported.

/// Agent name under which every export is decided. No agent can act under it.
pub const EXPORT_SUBJECT: &str = "nethical:export";
/// Action name of an export.
pub const EXPORT_ACTION: &str = "stats.export";
/// Unit in which limits count the privacy cost of exports: millionths of ε.
pub const EPSILON_UNIT: &str = "epsilon_micros";
/// Default contribution of one agent to an export's counts.
pub const PER_AGENT_DEFAULT: u32 = 10;
/// Label of the row for decisions that belong to none of the named groups.
pub const OTHER_GROUP: &str = "(other)";

word_enum! {
    /// Privacy mode for a tenant's statistics.
    #[derive(Default)]
    pub enum PrivacyMode {
        /// Exact counts.
        #[default]
        Standard = "standard",
        /// Counts with noise. The cost is charged to a limit in [`EPSILON_UNIT`].
        Differential = "differential",
    }
}
