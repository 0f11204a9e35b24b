//! End-to-end tests on real processes: commands, listeners, files and signals.
//!
//! They are one program, so that it is linked once and its clusters take turns.
#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer")]

mod acceptance;
mod agent_homes;
mod approvals;
mod authorization;
mod backup;
mod callers;
mod chaos;
mod chart;
mod coding;
mod erasure;
mod export;
mod holds;
mod homes;
mod hooks;
mod login;
mod members;
mod notifications;
mod operate;
mod operations;
mod policy;
mod privacy;
mod promises;
mod rehearsal;
mod residency;
mod restart;
mod retention;
mod reveal;
mod sla;
mod spend;
mod split;
mod tail;
mod text;
mod traces;
mod usage;
mod witness;
