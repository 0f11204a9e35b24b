//! Background tasks. None of them delays a decision.

pub mod agent_names;
pub mod bans;
pub mod cluster_log;
pub mod cold_tier;
pub mod ended_tenants;
pub mod erase;
pub mod floods;
pub mod issuer_keys;
pub mod rebalance;
pub mod scrub;
pub mod seal;
pub mod segment_ages;
pub mod signing_keys;
pub mod standing;
pub mod text_index;
pub mod warm_tier;
pub mod witness;
