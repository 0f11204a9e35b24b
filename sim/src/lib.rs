//! Runs the cluster's code in a simulated world: time, network and disks, on one thread and from
//! one seed.
//!
//! A run starts the real nodes of `nethical-cluster` on the simulated `world`. Clients work while
//! the network is cut, machines crash, disks fail and clocks jump. Afterwards the clients' answers
//! are compared with the audit logs. The same plan gives the same trace, byte for byte, in every
//! process.

// The simulated world.
pub mod probes;
pub mod world;

// Plans, and their execution.
pub mod administrator;
pub mod engine;
pub mod nemesis;
pub mod plan;
pub mod run;
pub mod runner;
pub mod scenario;
pub mod workload;

// The evaluation of runs.
pub mod catalog;
pub mod check;
pub mod findings;
pub mod history;
pub mod html;
pub mod monitor;
pub mod trace;
pub mod watch;
