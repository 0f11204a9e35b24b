//! The cluster's interfaces on a real machine: QUIC between nodes, files, a local index and object
//! stores.

pub mod courier;
pub mod disk;
pub mod http;
pub mod objects;
pub mod presence;
pub mod quic;
pub mod read_ahead;
pub mod sandbox;
pub mod sled;
