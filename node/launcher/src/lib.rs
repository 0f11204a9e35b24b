//! Process management and port reservation for local clusters, used by `nethical dev`, the chaos
//! (fault injection) tests and the end-to-end tests.
//!
//! This crate does not write certificates or configuration files. Callers generate those files by
//! running `nethical dev` or `nethical init`.
#![allow(clippy::disallowed_methods, reason = "manages real processes, and never runs in the simulator")]

pub mod ports;
pub mod process;
