//! The features with which an operator runs the cluster: membership and rebalancing, upgrades,
//! backup and restore, rotation of the master and backup keys, and configuration as code.

pub mod backup;
pub mod cluster_keys;
pub(crate) mod configuration;
pub(crate) mod local_settings;
pub mod membership;
pub mod upgrade;
