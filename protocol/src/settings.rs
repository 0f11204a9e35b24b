//! Settings of a tenant or the cluster, as administrators write them. One file each.

pub mod model;
pub mod privacy;
pub mod quarantine;
pub mod retention;
pub mod sla;
pub mod tiers;
