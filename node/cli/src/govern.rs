//! Integrations that ask a cluster to authorize the actions of local agents, and enforce the
//! decisions: `nethical hook` for coding agents, and `nethical guard`, a proxy for MCP servers.

pub mod guard;
pub mod hook;
