//! The interface between `nethical guard` and the cluster. It requests decisions for the actions of
//! one MCP server and its client, and submits the server's output for inspection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use parking_lot::Mutex;
use reqwest::Method;
use reqwest::header::HeaderMap;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use nethical_analysis::CHANGE_TOOLS;
use nethical_client::request::id;
use nethical_client::ruling::observation::{Source, observation};
use nethical_client::ruling::result::{inspected, readable};
use nethical_client::ruling::{Capabilities, Ruling, ruling_for};
use nethical_client::{Action, ActionKind, Client, Decision, ItemAnswer};
use nethical_protocol::api::GetCaller;
use nethical_protocol::control::caller::{Permission, Role};
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{NAME_BYTES_MAX, SESSION_PENDING_MAX};
use nethical_protocol::proxied_caller::ProxiedCaller;
use nethical_protocol::request::TENANT_DEFAULT;

use super::GuardArgs;
use super::caller::CallerReader;
use super::continuation::PausedCalls;
use super::files::LocalFiles;
use super::pins::{ToolPins, digest};
use super::schemas::SchemaCollector;
use super::task::{TaskScope, action_name};
use crate::connect::http::AdminClient;
use crate::connect::layout::config_directory;
use crate::connect::local;
use crate::connect::sender::{Decider, StartingClient};
use crate::connect::trust::trusted_roots;
use crate::enforcement::{approval_instructions, home_directories, is_key_or_jwt, with_instructions};
use crate::output::{Exit, exit_error};

/// Maximum number of tools on one page of a tool list.
pub const TOOLS_MAX: usize = 4_096;
/// Deadline for a decision, including all retries. MCP clients wait for a minute or longer.
const DECISION_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for a single request to one node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The agent name to use if neither `--agent` nor the API key specifies one.
const AGENT_DEFAULT: &str = "mcp-client";
/// The session of a client that cannot be told apart from others.
const SESSION_DEFAULT: &str = "mcp";
/// The denial message for an action that the cluster did not respond to.
const NO_RESPONSE_DENIAL: &str =
    "Denied: the Nethical cluster did not answer, and no call is allowed without a decision.";
/// The denial message for a changed tool definition that the policy allowed but no person approved.
/// Such a change always requires a person's approval.
const UNAPPROVED_CHANGE_DENIAL: &str = "Denied: the MCP server's tool definitions have changed. A person must approve \
    the change, but the policy does not ask for approval. Add a rule that escalates `change_mcp_tools`.";

/// The result of asking for approval of changed tool definitions.
pub enum ChangeOutcome {
    /// A person approved the change, so the new definitions are pinned.
    Approved,
    /// Observe mode let the change pass. It is not pinned, so it still needs approval later.
    Observed,
    /// The changed tools are withheld for this reason.
    Refused(String),
}

/// The role of an API key, and the tenant and agents that it is restricted to.
#[derive(Default, Deserialize)]
#[serde(default)]
struct KeyScope {
    /// `None` if the key was not looked up.
    role: Option<Role>,
    tenant: Option<String>,
    agents: Vec<String>,
}

/// Requests decisions from the cluster for one agent and one MCP server.
pub struct Authorizer {
    cluster: Arc<dyn Decider>,
    /// HTTP clients for the same endpoints as `cluster`. They are used for dry runs (evaluations
    /// that record nothing) and to look up the tenant and agents of the API key.
    nodes: Vec<AdminClient>,
    capabilities: Capabilities,
    agent: Option<String>,
    tenant: Option<String>,
    /// The tenant and agents that the API key is restricted to. Unset until a node has returned
    /// them.
    key_scope: OnceCell<KeyScope>,
    /// The session that `--session` names.
    session: Option<String>,
    caller_reader: CallerReader,
    /// Whether a flag names a header, so that the API key must have the role `gateway`.
    needs_gateway: bool,
    pub schemas: SchemaCollector,
    server_name: String,
    pub pins: ToolPins,
    pub paused_calls: PausedCalls,
    /// The scope that `--task-tools` declares.
    pub task: Option<TaskScope>,
    /// The paths of the user's home directory, which are reported with each client request.
    pub home_directories: Vec<String>,
    /// The state of the server's files, if the guard has started the server on this machine.
    pub local_files: Option<LocalFiles>,
    /// The reason why each withheld tool was removed from the latest tool list, keyed by tool name.
    withheld: Mutex<BTreeMap<String, String>>,
}

impl Authorizer {
    /// Creates an authorizer. It connects to the cluster on first use. Fails if the token may be the admin
    /// token, or if `--task-tools` is malformed.
    pub fn new(args: &GuardArgs) -> anyhow::Result<Self> {
        if args.token.as_deref().is_some_and(|token| !token.is_empty() && !is_key_or_jwt(token)) {
            return Err(exit_error(
                Exit::Usage,
                "the value of --token or $NETHICAL_TOKEN is not an API key or a JWT. If it is the admin token, the \
                 agent could approve its own actions: use a key from `nethical key create NAME --role gateway \
                 --tenant TENANT`",
            ));
        }

        let nodes = args.endpoint.iter().map(|url| AdminClient::new(url, args.token.clone()));
        let nodes: Vec<AdminClient> = nodes.collect::<anyhow::Result<_>>()?;
        let origins: Vec<String> = nodes.iter().map(AdminClient::origin).collect();
        let mut builder =
            Client::builder().endpoints(origins).deadline(DECISION_DEADLINE).attempt_deadline(ATTEMPT_TIMEOUT);
        if let Some(key) = &args.token {
            builder = builder.key(key);
        }
        if args.endpoint.iter().any(|url| url.starts_with("https://")) {
            builder = builder.root_certificates("localhost", trusted_roots(&args.endpoint)?);
        }
        let client =
            builder.build().map_err(|error| exit_error(Exit::Usage, format!("{error}; use http://host:port")))?;

        let pins = args.pin_file(&config_directory()?.join("pins"));
        let cluster: Arc<dyn Decider> = match args.endpoint.first().filter(|first| local::laptop_at(first).is_some()) {
            Some(endpoint) => {
                // Dry runs do not use this client, so start the node now. The first decision reports a failure.
                let _ = local::start_laptop_at(endpoint);
                Arc::new(StartingClient { client, endpoint: endpoint.clone() })
            }
            None => Arc::new(client),
        };
        let task = args.task_tools.as_deref().map(|list| TaskScope::parse(list, &args.server_name())).transpose()?;
        let local_files = LocalFiles::for_server(&args.command);
        Ok(Self {
            nodes,
            task,
            home_directories: home_directories(),
            local_files,
            ..Self::with_decider(cluster, args, pins)
        })
    }

    /// Creates an authorizer that sends its requests to `cluster`. It cannot make dry runs, and has no
    /// task scope or home directory.
    pub fn with_decider(cluster: Arc<dyn Decider>, args: &GuardArgs, pins: ToolPins) -> Self {
        let tenant = args.tenant.clone();
        let agent = args.agent.clone();
        let session = args.session.clone();
        let caller_reader = CallerReader::new(&args.caller, args.agent.clone(), args.token.clone());
        let needs_gateway = args.caller.names_header();
        let capabilities = Capabilities { obligations: args.obligations.clone(), transform: true, wait: false };
        // If there is nothing to look up, a preset scope prevents the request.
        let is_identity_known = args.token.is_none() || (agent.is_some() && tenant.is_some() && !needs_gateway);
        let key_scope = OnceCell::new_with(is_identity_known.then(KeyScope::default));
        let schemas = SchemaCollector::new(args.save_tools.clone());
        let nodes = Vec::new();
        let server_name = args.server_name();
        let withheld = Mutex::default();
        Self {
            cluster,
            nodes,
            capabilities,
            agent,
            tenant,
            key_scope,
            session,
            caller_reader,
            needs_gateway,
            schemas,
            server_name,
            pins,
            paused_calls: PausedCalls::default(),
            task: None,
            home_directories: Vec::new(),
            local_files: None,
            withheld,
        }
    }

    /// Looks up the tenant and agents of the API key, unless they are already known. Call this
    /// before building an action.
    ///
    /// Errors are ignored: if no node responds, the decision that follows also fails and reports
    /// the cause.
    pub async fn load_key_scope(&self) {
        if self.key_scope.initialized() || self.nodes.is_empty() {
            return;
        }
        let caller_request = |node: &AdminClient| node.prepare(&GetCaller {}).with_timeout(ATTEMPT_TIMEOUT).probe();
        let first_response = select_ok(self.nodes.iter().map(|node| Box::pin(caller_request(node).json::<KeyScope>())));
        if let Ok((key_scope, _)) = first_response.await {
            let _ = self.key_scope.set(key_scope);
        }
    }

    fn shared_session(&self) -> &str {
        self.session.as_deref().unwrap_or(SESSION_DEFAULT)
    }

    /// Identifies the caller of an HTTP request from the headers that the server will receive.
    ///
    /// # Errors
    /// Returns `no-quorum` if the role of the API key is needed but no node has reported it, and the
    /// errors of [`CallerReader::identify`].
    pub async fn identify(&self, headers: &HeaderMap) -> Result<ProxiedCaller, Problem> {
        if !self.needs_gateway {
            return self.caller_reader.identify(headers, false);
        }
        self.load_key_scope().await;
        let Some(key_scope) = self.key_scope.get() else {
            let detail = "no node has confirmed the guard's API key; check the key and the endpoints";
            return Err(Problem::new(Code::NoQuorum, detail));
        };
        // Without a key, only a development cluster responds, and it treats the guard as a gateway.
        let is_gateway = key_scope.role.is_none_or(|role| role.has_permission(Permission::Assert));
        self.caller_reader.identify(headers, is_gateway)
    }

    /// Sets an action's agent, user and session to those of its caller. `--session` takes precedence.
    pub fn assign_caller(&self, caller: &ProxiedCaller, mut action: Action) -> Action {
        if let Some(agent) = &caller.agent {
            action.agent.clone_from(agent);
        }
        if let Some(session) = self.session.as_ref().or(caller.session.as_ref()) {
            action.session.clone_from(session);
        }
        // The cluster refuses a context that is not an object, so such an action needs no user.
        if let Ok(mut context) = serde_json::from_str::<BTreeMap<String, Box<RawValue>>>(&action.context_json) {
            for (name, value) in caller.context() {
                context.insert(name, to_raw_value(&value).expect("JSON serialises"));
            }
            action.context_json = serde_json::to_string(&context).expect("JSON serialises");
        }
        action
    }

    /// Requests a decision for an action. Returns the ruling and an explanation for the model.
    pub async fn decide(&self, action: Action) -> (Ruling, String) {
        let name = action.name.clone();
        let answers = self.cluster.decide(vec![action]).await;
        let Some(answer) = answers.first() else { return no_response_ruling() };
        let (ruling, explanation) = ruling_for(answer, &self.capabilities);

        // The user of a local server is usually also its approver.
        let with_wait = Capabilities { wait: true, ..self.capabilities.clone() };
        if self.local_files.is_some()
            && let Some(node) = self.nodes.first()
            && let (Ruling::Wait(approval), _) = ruling_for(answer, &with_wait)
        {
            let is_system = local::laptop_at(&node.origin()).is_some_and(|(layout, _)| layout.is_system);
            let sudo = if is_system { "sudo " } else { "" };
            let command = format!("{sudo}nethical approval approve {} --endpoint {}", approval.id, node.origin());
            let instructions = approval_instructions(&name, &command, approval.is_grantable);
            return (ruling, with_instructions(&explanation, &instructions));
        }
        (ruling, explanation)
    }

    /// Checks whether the server may send the client a request with this method. The error is the
    /// reason for the denial.
    ///
    /// The request's parameters are inspected separately instead of being sent as the action's
    /// arguments. A server can ask the client to call a model with messages that have the role
    /// `user`. If those messages were arguments, the cluster would trust them as the user's own
    /// prompt.
    pub async fn authorize_server_request(&self, caller: &ProxiedCaller, method: &str) -> Result<(), String> {
        let kind = match method.split('/').next() {
            Some("sampling") => ActionKind::ModelCall,
            Some("elicitation") => ActionKind::Message,
            Some("roots") => ActionKind::DataAccess,
            _ => ActionKind::ToolCall,
        };
        let (ruling, explanation) =
            self.decide(self.assign_caller(caller, Action { kind, ..self.method_action(method) })).await;
        if ruling.allows() { Ok(()) } else { Err(explanation) }
    }

    /// Submits JSON output of the server for inspection. Returns the version that the model may
    /// read, or the reason why it is withheld.
    pub async fn inspect_output(&self, source: &Action, content: &str) -> Result<String, String> {
        self.inspect(source, Source::External, content).await
    }

    /// Like [`Self::inspect_output`], but for content of any origin.
    pub async fn inspect(&self, source: &Action, from: Source, content: &str) -> Result<String, String> {
        let action = observation(source, from, content);
        let answer = self.cluster.decide(vec![action]).await.pop().ok_or(NO_RESPONSE_DENIAL)?;
        inspected(content, &answer)
    }

    /// Submits the answers that the client gave to a tool's request for input. Fails with the reason unless the
    /// server may receive them unchanged, because redaction would silently alter a person's input.
    pub async fn check_answers(&self, source: &Action, answers: &str) -> Result<(), String> {
        let action = observation(source, Source::InputResponse, answers);
        let answer = self.cluster.decide(vec![action]).await.pop().ok_or(NO_RESPONSE_DENIAL)?;
        let (ruling, explanation) =
            ruling_for(&answer, &Capabilities { transform: false, ..self.capabilities.clone() });
        if ruling.allows() { Ok(()) } else { Err(explanation) }
    }

    /// Like [`Self::inspect_output`], but for a description of the server or its features.
    pub async fn inspect_description(&self, source: &Action, content: &str) -> Result<String, String> {
        let results = self.inspect_descriptions(vec![(source.clone(), content.to_owned())]).await;
        results.map_err(|error| format!("{error:#}"))?.pop().unwrap_or_else(|| Err(NO_RESPONSE_DENIAL.to_owned()))
    }

    /// Submits descriptions of the server or its features for inspection in one batch, each with
    /// the action that produced it. Returns one result per description.
    ///
    /// # Errors
    /// Fails if the pin file cannot be read or written, or if a description cannot be recorded in
    /// its caller's session.
    pub async fn inspect_descriptions(
        &self,
        descriptions: Vec<(Action, String)>,
    ) -> anyhow::Result<Vec<Result<String, String>>> {
        // All callers get the same descriptions, so they are decided and approved in the shared session.
        let mut shared = Vec::new();
        for (source, content) in &descriptions {
            let Action { agent, session, context_json, .. } = self.method_action("");
            shared.push(Action {
                agent,
                session,
                context_json,
                ..observation(source, Source::ToolDescription, content)
            });
        }
        let digests: Vec<String> = shared.iter().map(action_digest).collect();
        let rulings = self.decide_with_saved_approvals(shared).await?;

        // A description that no person has reviewed must also taint the session that reads it. That
        // takes a second observation, because a request id identifies only one action.
        let pins = self.pins.read()?;
        let own = self.method_action("");
        let mut unreviewed = Vec::new();
        for (((source, content), key), (ruling, _)) in descriptions.iter().zip(&digests).zip(&rulings) {
            let is_shared = source.session == own.session && source.agent == own.agent;
            if !is_shared && ruling.allows() && !pins.is_approved(key) {
                unreviewed.push(observation(source, Source::ToolDescription, content));
            }
        }
        for batch in unreviewed.chunks(SESSION_PENDING_MAX) {
            let answers = self.cluster.decide(batch.to_vec()).await;
            anyhow::ensure!(answers.len() == batch.len(), NO_RESPONSE_DENIAL);
            if let Some(failed) = answers.iter().find(|answer| answer.result.is_err()) {
                let (_, explanation) = ruling_for(failed, &self.capabilities);
                anyhow::bail!("{explanation}");
            }
        }

        Ok(descriptions
            .iter()
            .zip(rulings)
            .map(|((_, content), (ruling, explanation))| readable(content, ruling, explanation))
            .collect())
    }

    /// Requests a person's approval for the changed tool definitions in `args_json`. The request is
    /// not tied to a session, because all sessions share the same pinned tool definitions.
    ///
    /// # Errors
    /// Fails if the pin file cannot be read or written.
    pub async fn request_change_approval(&self, args_json: String) -> anyhow::Result<ChangeOutcome> {
        let kind = ActionKind::Lifecycle;
        let name = CHANGE_TOOLS.to_owned();
        let action = Action { kind, name, args_json, session: String::new(), ..self.method_action("") };
        let key = action_digest(&action);
        if self.pins.read()?.is_approved(&key) {
            return Ok(ChangeOutcome::Approved);
        }

        let Some(answer) = self.cluster.decide(vec![action.clone()]).await.pop() else {
            return Ok(ChangeOutcome::Refused(NO_RESPONSE_DENIAL.to_owned()));
        };
        let (ruling, explanation) = ruling_for(&answer, &self.capabilities);
        Ok(match answer.result {
            Ok(decision) if is_approved(&decision, &action, &ruling) => {
                self.pins.update(|pinned| pinned.set_approved(key))?;
                ChangeOutcome::Approved
            }
            Ok(decision) if ruling.allows() && decision.observed.is_some() => ChangeOutcome::Observed,
            _ if ruling.allows() => ChangeOutcome::Refused(UNAPPROVED_CHANGE_DENIAL.to_owned()),
            _ => ChangeOutcome::Refused(explanation),
        })
    }

    /// Requests decisions for actions, and records in the pin file which of them a person has
    /// approved. Such an action is not submitted again. Returns a ruling and an explanation for
    /// each action.
    async fn decide_with_saved_approvals(&self, actions: Vec<Action>) -> anyhow::Result<Vec<(Ruling, String)>> {
        let saved = self.pins.read()?;
        let mut rulings = vec![no_response_ruling(); actions.len()];
        let mut undecided: Vec<(usize, Action)> = Vec::new();
        for (index, action) in actions.into_iter().enumerate() {
            if saved.is_approved(&action_digest(&action)) {
                rulings[index] = (Ruling::Go, String::new());
            } else {
                undecided.push((index, action));
            }
        }
        if undecided.is_empty() {
            return Ok(rulings);
        }

        let batch: Vec<Action> = undecided.iter().map(|(_, action)| action.clone()).collect();
        let answers: Vec<ItemAnswer> = self.cluster.decide(batch).await;
        let mut approved: Vec<String> = Vec::new();
        for ((index, action), answer) in undecided.into_iter().zip(answers) {
            rulings[index] = ruling_for(&answer, &self.capabilities);
            if answer.result.is_ok_and(|decision| is_approved(&decision, &action, &rulings[index].0)) {
                approved.push(action_digest(&action));
            }
        }
        if !approved.is_empty() {
            self.pins.update(|pinned| approved.into_iter().for_each(|key| pinned.set_approved(key)))?;
        }
        Ok(rulings)
    }

    /// Builds the action for a tool call. The action's name includes the server name, so that a
    /// rule can match the tool on one server or on all servers.
    pub fn tool_action(&self, tool: &str, args: &str) -> Action {
        let id = id::resolve(None, None);
        let key_scope = self.key_scope.get();
        let tenant = self.tenant.as_deref().or(key_scope.and_then(|key_scope| key_scope.tenant.as_deref()));
        // A key names the agent only if it is restricted to exactly one.
        let key_agent = match key_scope.map(|key_scope| key_scope.agents.as_slice()) {
            Some([agent]) if !agent.contains('*') => agent,
            _ => AGENT_DEFAULT,
        };
        Action {
            tenant: tenant.unwrap_or(TENANT_DEFAULT).to_owned(),
            agent: self.agent.as_deref().unwrap_or(key_agent).to_owned(),
            session: self.shared_session().to_owned(),
            request_id: id.text,
            client_chosen: true,
            issued_at_ms: id.issued_at_ms,
            name: action_name(&self.server_name, tool),
            resource_type: "mcp_tool".to_owned(),
            resource_id: format!("{}/{tool}", self.server_name),
            args_json: args.to_owned(),
            context_json: "{}".to_owned(),
            ..Action::default()
        }
    }

    /// Builds an action without arguments for an MCP method. The action is named in the same way as
    /// a tool call.
    pub fn method_action(&self, method: &str) -> Action {
        Action {
            resource_type: "mcp_server".to_owned(),
            resource_id: self.server_name.clone(),
            ..self.tool_action(method, "{}")
        }
    }

    /// Builds the action for a client request. `target` is the resource or prompt that the request
    /// refers to.
    pub fn request_action(&self, method: &str, target: &str, args_json: String) -> Action {
        let action = Action { args_json, ..self.method_action(method) };
        let (resource_type, resource_id) = match method.split('/').next() {
            Some("resources") => ("mcp_resource", target.to_owned()),
            Some("prompts") => ("mcp_prompt", format!("{}/{target}", self.server_name)),
            _ => return action,
        };
        Action { kind: ActionKind::DataAccess, resource_type: resource_type.to_owned(), resource_id, ..action }
    }

    /// Records the reason why a tool is withheld from the tool list, or clears it if `reason` is
    /// `None`.
    pub fn set_withheld(&self, tool: &str, reason: Option<&String>) {
        let mut withheld = self.withheld.lock();
        withheld.remove(tool);
        if let Some(reason) = reason.filter(|_| withheld.len() < TOOLS_MAX && tool.len() <= NAME_BYTES_MAX) {
            withheld.insert(tool.to_owned(), reason.clone());
        }
    }

    /// Returns the reason why a tool was withheld from the latest tool list, if it was.
    pub fn withheld_reason(&self, tool: &str) -> Option<String> {
        self.withheld.lock().get(tool).cloned()
    }

    /// Uses dry runs to determine, for each tool, whether the current policy could ever allow
    /// `agent` to call it. Returns `None` if no node gives a usable response. Each actual call still
    /// needs its own decision.
    pub async fn find_callable(&self, agent: &str, tools: &[String]) -> Option<Vec<bool>> {
        let body = json!({ "actions": tools.iter().map(|tool| self.dry_run_request(agent, tool)).collect::<Vec<_>>() });
        for node in &self.nodes {
            let request = node
                .request(Method::POST, &["v1", "decisions:batch"], &[])
                .body(&body)
                .with_timeout(ATTEMPT_TIMEOUT)
                .probe();
            let Ok(batch) = request.json::<Value>().await else { continue };
            let Some(answers) = batch["answers"].as_array() else { continue };
            let callable: Vec<bool> =
                answers.iter().map(|answer| answer["dry_run"]["always_blocked"].as_bool() != Some(true)).collect();
            return Some(callable).filter(|callable| callable.len() == tools.len());
        }
        None
    }

    fn dry_run_request(&self, agent: &str, tool: &str) -> Value {
        let Action { tenant, session, name, resource_type, resource_id, .. } = self.tool_action(tool, "{}");
        json!({
            "tenant": tenant, "agent_id": agent, "session": session, "kind": "tool_call", "name": name,
            "resource": { "type": resource_type, "id": resource_id }, "options": { "mode": "dry_run" }
        })
    }
}

fn no_response_ruling() -> (Ruling, String) {
    (Ruling::No { retry_after_ms: None }, NO_RESPONSE_DENIAL.to_owned())
}

/// Returns a digest that identifies an action among the actions of one server. It includes the
/// tenant, because tenants share the pin file, and a saved approval skips the tenant's policy.
fn action_digest(action: &Action) -> String {
    digest(&[action.tenant.as_str(), action.session.as_str(), action.name.as_str(), action.args_json.as_str()])
}

/// Returns `true` if the action was allowed by a person's approval.
///
/// A server's description that had to be redacted is not recorded as approved. The guard does not
/// inspect approved descriptions again, so it would forward the unredacted text next time.
fn is_approved(decision: &Decision, action: &Action, ruling: &Ruling) -> bool {
    let is_unredacted = *ruling == Ruling::Go || action.kind != ActionKind::Observation;
    ruling.allows()
        && is_unredacted
        && decision.approval.as_ref().is_some_and(|approval| approval.state == ApprovalState::Used)
}
