//! Tenant and cluster settings that administrators can configure, with one module per setting.

pub mod privacy;
pub mod quarantine;
pub mod retention;
pub mod sla;
pub mod tiers;
