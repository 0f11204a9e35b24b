//! The ledger: replicated state about agents, and the evaluation of actions.
//!
//! Both are pure. *State* (`ledger`, `quota`, `agent`, `approval`, `dedup`, `hold`, `retention`,
//! `subject`) changes only in `Ledger::apply_entry`. It uses integers and fixed orders, but no
//! clock, random numbers, floats or hash-map iteration. `share` divides its tables among tenants.
//! *Facts* (`detect`, `policy`) are computed by the agent's actor before it proposes a command,
//! which carries them. `correlate` looks for patterns in decided actions.

pub mod agent;
pub mod analysis;
pub mod approval;
pub mod command;
pub mod correlate;
pub mod dedup;
pub mod delivery;
pub mod detect;
pub mod hold;
pub mod ledger;
pub mod offline;
pub mod outcome;
pub mod ownership;
pub mod policy;
pub mod quota;
pub mod retention;
pub mod scores;
pub mod share;
pub mod snapshot;
pub mod subject;
pub mod taint;
pub mod text;
