//! Infrastructure that all of a node's features share: options, topology, log time, RPC, supervised
//! tasks and the small state files in the data directory.
//!
//! This lowest layer also has the interface that the listeners call ([`api`]) and the prices of
//! model calls ([`pricing`]).

pub(crate) mod address_book;
pub mod api;
pub(crate) mod applied_version;
pub mod backup_state;
pub mod bootstrap;
pub mod cbor;
pub mod host_status;
pub mod identity;
pub mod initial_members;
pub(crate) mod key_file;
pub(crate) mod leader_searches;
pub mod live_keyring;
pub(crate) mod log_time;
mod marzullo;
pub mod message;
pub mod node_report;
pub mod options;
pub(crate) mod peers;
pub mod pricing;
pub(crate) mod problem;
mod reachability;
pub mod relay;
pub mod rpc;
pub(crate) mod saved_version;
pub mod spans;
pub(crate) mod state_file;
pub mod tasks;
pub mod topology;
