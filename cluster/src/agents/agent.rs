//! Reports an agent's state. Asks the leader of the agent's group.

use std::sync::Arc;

use nethical_governance::agent::AgentFacts;
use nethical_governance::outcome::RiskTier;
use nethical_protocol::api::AgentView;
use nethical_protocol::ids::{GroupId, NodeId};

use crate::agents::Agents;
use crate::agents::messages::{AgentReportV1, AgentRequestV1, AgentResponseV1};
use crate::decide::actor::command::actor_keys;
use crate::replicas::leaders::{confirmed_lead, group_of_agent};
use crate::runtime::rpc::{REQUEST_TIMEOUT, from_leader};

impl AgentRequestV1 {
    /// Answers with an agent's state, if a quorum has confirmed this node as leader of its group.
    pub(crate) async fn handle(self, agents: Arc<Agents>, _: NodeId) -> AgentResponseV1 {
        let group = match group_of_agent(&agents.replicas, &self.tenant, &self.agent) {
            Ok(group) => group,
            Err(problem) => return AgentResponseV1::Problem(problem),
        };
        let lead = match confirmed_lead(&agents.replicas, group, REQUEST_TIMEOUT).await {
            Ok((_, lead)) => lead,
            Err(hint) => return AgentResponseV1::NotLeader(hint),
        };
        let view = agents.rules.view();
        let Some(tenant) = view.tenant(&self.tenant) else { return AgentResponseV1::NotLeader(None) };
        let actor = actor_keys(tenant, &self.agent);
        let machine = lead.machine().lock();
        AgentResponseV1::Agent(report(group, &machine.ledger.agent_view(&actor)))
    }
}

from_leader!(AgentResponseV1 => AgentReportV1; Agent(report) => Ok(report), Problem(problem) => Err(problem));

/// State of an agent, for other nodes.
pub fn report(group: GroupId, facts: &AgentFacts) -> AgentReportV1 {
    AgentReportV1 {
        group: group.0,
        known: facts.known,
        status: facts.status,
        epoch: facts.epoch,
        risk: facts.risk,
        tier: facts.tier as u8,
        actions: facts.actions,
        denied: facts.denied,
        violations: facts.violations,
    }
}

/// Converts an agent's state for callers.
pub fn shown(tenant: String, agent: String, report: &AgentReportV1) -> AgentView {
    let AgentReportV1 { group, known, status: state, epoch, risk, tier, actions, denied, violations } = *report;
    let tier = RiskTier::ALL[usize::from(tier).min(3)].as_str().to_owned();
    AgentView { tenant, agent, group, known, state, epoch, risk, tier, actions, denied, violations }
}
