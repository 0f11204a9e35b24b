//! Enforcement points that submit the actions of local agents to a cluster for authorization: the
//! hook for coding agents, and the guard for MCP servers.

pub mod guard;
pub mod hook;
