//! End-to-end tests that run real `nethical` processes and exercise their commands, listeners,
//! files and signals.
//!
//! All tests are in one binary, so that it is linked only once and the tests can coordinate how
//! many clusters run at the same time.
#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer")]

mod acceptance;
mod adjustments;
mod agent_homes;
mod apply;
mod approval_lifecycle;
mod approvals;
mod authorization;
mod backup;
mod callers;
mod channels;
mod chaos;
mod chart;
mod coding;
mod compatibility;
mod conversations;
mod customers;
mod detector;
mod dev;
mod erasure;
mod erasure_scope;
mod export;
mod guard;
mod haproxy;
mod holds;
mod homes;
mod hook_spend;
mod hooks;
mod ipv6;
mod join;
mod layers;
mod limits;
mod local_facts;
mod login;
mod members;
mod no_effect;
mod no_quorum;
mod notifications;
mod operate;
mod operations;
mod outage;
mod policy;
mod pricing;
mod privacy;
mod promises;
mod rehearsal;
mod report;
mod residency;
mod restart;
mod retention;
mod reveal;
mod sample;
mod secrets;
mod sla;
mod spend;
mod split;
mod stolen_node;
mod submit;
mod suites;
mod summaries;
mod tail;
mod targets;
mod text;
mod traces;
mod upgrade;
mod usage;
mod verify;
mod witness;
