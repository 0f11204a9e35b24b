//! Actors of the active agents. Each is created at the agent's first action and removed when idle.

use std::time::Duration;

use ractor::ActorRef;

use nethical_ledger::share::TenantOwned;
use nethical_protocol::ids::KeyedId;

use crate::decide::actor::request::Envelope;
use crate::decide::actor::waiting::Pending;

/// Tenant and name of an agent.
pub(crate) type AgentName = (KeyedId, String);

impl TenantOwned<Active> for AgentName {
    fn tenant(&self, _: &Active) -> KeyedId {
        self.0
    }
}

/// An agent's actor.
pub(crate) struct Active {
    pub(crate) actor: ActorRef<Envelope>,
    pub(crate) pending: Pending,
    pub(crate) used: Duration,
}

pub(crate) fn is_alive(actor: &ActorRef<Envelope>) -> bool {
    !matches!(actor.get_status(), ractor::ActorStatus::Stopped | ractor::ActorStatus::Stopping)
}
