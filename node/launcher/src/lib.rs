//! Process management and port reservation for local clusters, used by `nethical dev`, the chaos
//! suite and the end-to-end tests.
//!
//! This crate does not write certificates or configuration files. Its users generate them with the
//! node's bootstrap code, through `nethical dev` or `nethical init`.
#![allow(clippy::disallowed_methods, reason = "manages real processes, and never runs in the simulator")]

pub mod ports;
pub mod process;
