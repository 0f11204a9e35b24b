//! The features that govern agents and callers: tenants, agents, policies, limits, holds,
//! approvals, erasure, authentication and bans of client addresses.
//!
//! These modules handle API operations and run background tasks. The checks on an action that they
//! configure run in [`crate::decide`] and in the ledger.

pub mod agents;
pub mod approvals;
pub mod auth;
pub mod bans;
pub mod erasure;
pub mod holds;
pub mod policy;
pub mod quota;
pub mod tenants;
