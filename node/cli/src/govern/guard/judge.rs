//! Asks the cluster about the calls of one server's tools, and reports their results.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use nethical_client::request::id;
use nethical_client::ruling::shown::{Source, reports, rule_report};
use nethical_client::ruling::{Capabilities, Ruling, Waiting, rule};
use nethical_client::{Action, Client};
use nethical_protocol::api::GetCaller;
use nethical_protocol::request::TENANT_DEFAULT;

use super::GuardArgs;
use super::schemas::Schemas;
use crate::connect::certificates::trusted;
use crate::connect::http::Admin;
use crate::connect::sender::Decider;
use crate::output::{Exit, stop};

/// Time for a decision with all retries. Clients wait for a minute or longer.
const DEADLINE: Duration = Duration::from_secs(10);
/// Time limit of one attempt at one node.
const ATTEMPT: Duration = Duration::from_millis(2_500);
/// Name of an agent that has no other.
const AGENT_DEFAULT: &str = "mcp-client";

/// The names that a key is bound to.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Bound {
    tenant: Option<String>,
    agents: Vec<String>,
}

/// Knows the agent and the server, and asks the cluster.
pub struct Judge {
    cluster: Arc<dyn Decider>,
    /// The same listeners, for dry runs.
    servers: Vec<Admin>,
    can: Capabilities,
    agent: Option<String>,
    tenant: Option<String>,
    /// Empty until a node has said it.
    bound: OnceCell<Bound>,
    session: String,
    pub schemas: Schemas,
    server: String,
    waiting: Waiting,
}

impl Judge {
    /// Creates a judge, which connects on first use.
    pub fn new(args: &GuardArgs) -> anyhow::Result<Self> {
        let servers = args.endpoint.iter().map(|server| Admin::new(server, args.token.clone()));
        let servers: Vec<Admin> = servers.collect::<anyhow::Result<_>>()?;
        let origins: Vec<String> = servers.iter().map(Admin::origin).collect();
        let client = Client::builder().endpoints(origins).deadline(DEADLINE).attempt_deadline(ATTEMPT);
        let client = args.token.iter().fold(client, |client, key| client.key(key));
        let has_tls = args.endpoint.iter().any(|server| server.starts_with("https://"));
        let client = if has_tls { client.authority("localhost", trusted()?) } else { client };
        let client = client.build().map_err(|error| stop(Exit::Usage, format!("{error}; write http://host:port")))?;
        Ok(Self { servers, ..Self::with(Arc::new(client), args) })
    }

    /// Creates a judge that asks a given cluster, which cannot make dry runs.
    pub fn with(cluster: Arc<dyn Decider>, args: &GuardArgs) -> Self {
        let (tenant, agent, session) = (args.tenant.clone(), args.agent.clone(), id::mint());
        let can = Capabilities { obligations: args.obligations.clone(), transform: true, wait: false };
        let is_named = args.token.is_none() || (agent.is_some() && tenant.is_some());
        let (bound, schemas) =
            (OnceCell::new_with(is_named.then(Bound::default)), Schemas::new(args.save_tools.clone()));
        let (servers, server, waiting) = (Vec::new(), args.server(), Waiting::default());
        Self { cluster, servers, can, agent, tenant, bound, session, schemas, server, waiting }
    }

    /// Asks for the names that the key is bound to, unless they are known. If no node says them,
    /// the decision fails as well and tells why.
    async fn identify(&self) {
        if self.bound.initialized() || self.servers.is_empty() {
            return;
        }
        let ask = |server: &Admin| server.prepare(&GetCaller {}).within(ATTEMPT);
        let first = select_ok(self.servers.iter().map(|server| Box::pin(ask(server).json::<Bound>())));
        if let Ok((bound, _)) = first.await {
            let _ = self.bound.set(bound);
        }
    }

    /// Has a call decided. Returns the ruling, and a text about it for the model.
    pub async fn call(&self, tool: &str, args: &str) -> (Ruling, String) {
        self.identify().await;
        let mut action = self.waiting.named(self.action(tool, args));
        loop {
            let answer = self.cluster.decide(vec![action.clone()]).await.into_iter().next();
            let Some(mut answer) = answer else {
                return (Ruling::No { retry_after_ms: None }, "Denied: the cluster did not answer.".to_owned());
            };
            match self.waiting.learn(&action, &mut answer) {
                Some(named) => action = named,
                None => return rule(&answer, &self.can),
            }
        }
    }

    /// Reports the result of a call. Returns the ruling on showing it to the model.
    pub async fn result(&self, tool: &str, result: &str) -> (Ruling, String) {
        self.identify().await;
        let reports = reports(&self.action(tool, "{}"), Source::Outside, result);
        rule_report(&self.cluster.decide(reports).await, true)
    }

    /// Returns a call of a tool as an action. The name has the server's, so that rules can mean the
    /// tool of one server or of all.
    fn action(&self, tool: &str, args: &str) -> Action {
        let id = id::resolve(None, None);
        let bound = self.bound.get();
        let tenant = self.tenant.as_deref().or(bound.and_then(|bound| bound.tenant.as_deref()));
        let own = match bound.map(|bound| bound.agents.as_slice()) {
            Some([agent]) if !agent.contains('*') => agent,
            _ => AGENT_DEFAULT,
        };
        Action {
            tenant: tenant.unwrap_or(TENANT_DEFAULT).to_owned(),
            agent: self.agent.as_deref().unwrap_or(own).to_owned(),
            session: self.session.clone(),
            request_id: id.text,
            client_chosen: true,
            issued_at_ms: id.issued_at_ms,
            name: format!("mcp__{}__{tool}", self.server),
            resource_type: "mcp_tool".to_owned(),
            resource_id: format!("{}/{tool}", self.server),
            args_json: args.to_owned(),
            context_json: "{}".to_owned(),
            ..Action::default()
        }
    }

    /// Asks for each tool if the agent could ever call it under this policy. `None` if nobody
    /// says so. The call itself is decided in any case.
    pub async fn may_call(&self, tools: &[&str]) -> Option<Vec<bool>> {
        self.identify().await;
        let body = json!({ "actions": tools.iter().map(|tool| self.question(tool)).collect::<Vec<_>>() });
        for server in &self.servers {
            let request = server.request(Method::POST, &["v1", "decisions:batch"], &[]).body(&body).within(ATTEMPT);
            let Ok(batch) = request.json::<Value>().await else { continue };
            let Some(answers) = batch["answers"].as_array() else { continue };
            let open: Vec<bool> =
                answers.iter().map(|answer| answer["peek"]["barred"].as_bool() != Some(true)).collect();
            return Some(open).filter(|open| open.len() == tools.len());
        }
        None
    }

    fn question(&self, tool: &str) -> Value {
        let Action { tenant, agent, session, name, resource_type, resource_id, .. } = self.action(tool, "{}");
        json!({
            "tenant": tenant, "agent_id": agent, "session": session, "kind": "tool_call", "name": name,
            "resource": { "type": resource_type, "id": resource_id }, "options": { "mode": "dry_run" }
        })
    }
}
