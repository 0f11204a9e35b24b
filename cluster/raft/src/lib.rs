//! All Raft groups of a node. Only this crate uses openraft.
//!
//! A [`group::Group`] is one replica of one Raft group. It proposes entries, reports the leader and
//! passes committed entries in order to a [`machine::Machine`]. This crate also keeps the rules
//! that openraft 0.10 needs for safety. A restarted leader does not resume its term. Votes are
//! durable on return and ordered with appends. A stopped core is detected. Each term has one
//! leader.

pub mod codec;
pub mod group;
pub mod leadership;
pub mod log_store;
pub mod machine;
pub mod network;
mod piggyback;
pub mod repair;
pub mod runtime;
pub mod snapshot;
mod timers;
pub mod types;
pub mod wal;
