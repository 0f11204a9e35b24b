//! Commands that show the state of a cluster.

pub mod status;
