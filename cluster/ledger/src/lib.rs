//! The ledger: replicated state about agents, their limits, holds, approvals and sessions.
//!
//! The state changes only in [`ledger::Ledger::apply_entry`]. It uses integers and fixed orders, but
//! no clock, random numbers, floats or hash-map iteration. [`share`] divides its tables among
//! tenants, and [`correlate`] looks for patterns in decided actions.
//!
//! The ledger parses no action and evaluates no policy. The agent's actor does that with
//! `nethical-analysis` and `nethical-policy`, and the command that it proposes carries the results.

pub mod agent;
pub mod approval;
pub mod canary;
pub mod command;
pub mod correlate;
pub mod dedup;
pub mod delivery;
pub mod file_state;
pub mod hold;
pub mod ledger;
pub mod outcome;
pub mod ownership;
pub mod quota;
pub mod retention;
pub mod scores;
pub mod share;
pub mod snapshot;
pub mod subject;
pub mod taint;
