//! Handles the operations that show agents.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::error::Problem;

use crate::admin::{agent, agents};
use crate::api::Handlers;
use crate::groups::ask::{REQUEST_TIMEOUT, ask_leader};
use crate::groups::{Core, group_of_agent};
use crate::message::AskAgentV1;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(|core, _, ListAgents { query }| agents::list(core, query))
        .on(|core, _, GetAgent { tenant, agent }| show(core, tenant, agent));
}

async fn show(core: Arc<Core>, tenant: String, agent: String) -> Result<AgentView, Problem> {
    let group = group_of_agent(&core, &tenant, &agent)?;
    let ask = AskAgentV1 { tenant: tenant.clone(), agent: agent.clone() };
    let report = ask_leader(&core, group, &ask, REQUEST_TIMEOUT).await?;
    Ok(agent::shown(tenant, agent, &report))
}
