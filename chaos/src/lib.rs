//! Tests a real cluster by real faults: kills and freezes its processes, disturbs the network
//! between them and changes its members, while clients keep asking.
//!
//! Everything happens on loopback addresses of this machine, without root. Only processes that
//! [`run`] has started are ever signalled. [`relay`] is also useful alone: it disturbs one link.

pub mod answers;
pub mod binary;
pub mod check;
pub mod clocks;
pub mod fleet;
pub mod gaps;
pub mod goals;
pub mod homes;
pub mod link;
pub mod load;
pub mod names;
pub mod orders;
pub mod page;
pub mod plan;
pub mod plans;
pub mod process;
pub mod relay;
pub mod report;
pub mod run;
pub mod steps;
pub mod verdict;
