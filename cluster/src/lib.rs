//! Decides actions of agents in a cluster. Each action passes through these steps: **route → actor
//! → propose → replicate → apply → reply**.
//!
//! The crate accesses arguments, environment, time and randomness only through `nethical_world`.
//! Doors call [`api::Governor`]; the crate never calls a door.

// Steps of a decision.
pub mod actor;
pub mod admin;
pub mod api;
pub mod apply;
pub mod control;
pub mod counts;
pub mod governor;
pub mod groups;
pub mod message;
pub mod node;
pub mod orders;
pub mod propose;
pub mod records;
pub mod reply;
pub mod route;
pub mod service;
pub mod spans;
pub mod start;
pub mod upkeep;
pub mod zone;
