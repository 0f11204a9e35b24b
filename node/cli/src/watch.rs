//! Commands that show the state of a cluster, its service levels and its agents.

pub mod aggregate;
pub mod alarm;
pub mod risk;
pub mod sla;
pub mod status;
