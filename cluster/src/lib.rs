//! The cluster that authorizes the actions of AI agents. Each action passes through these steps:
//! **route → actor → propose → replicate → apply → reply**.
//!
//! This crate accesses process arguments, the environment, time and randomness only through
//! `nethical_env`. Listeners call [`api::Service`]; this crate never calls a listener.

pub mod admission;
pub mod agents;
pub mod api;
pub mod approvals;
pub mod audit;
pub mod auth;
pub mod backup;
pub mod checksums;
pub mod cluster_keys;
pub mod configuration;
pub mod control;
pub mod decide;
pub mod erasure;
pub mod holds;
pub mod membership;
pub mod notifications;
pub mod policy;
pub mod pricing;
pub mod quota;
pub mod repair;
pub mod replicas;
pub mod report;
pub mod residency;
pub mod route;
pub mod rules;
pub mod runtime;
pub mod service;
pub mod split;
pub mod start;
pub mod stats;
pub mod tenants;
pub mod upgrade;
