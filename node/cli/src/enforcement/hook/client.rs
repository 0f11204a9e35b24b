//! The hook process that a coding agent starts for each event, such as a tool call. It requests a
//! decision for the event, and denies the tool call if it gets no decision (fails closed).
//!
//! The hook must start quickly, so it uses a single thread and loads CA certificates only for
//! `https://` endpoints. It takes its configuration from the profile and never from the environment,
//! because the project that the agent works on can set environment variables.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use nethical_protocol::error::{Class, Code};
use nethical_protocol::hook::HOOK_USAGE_HEADER;
use nethical_protocol::ids::DecisionId;
use nethical_protocol::request::{HOOK_DECISION_HEADER, HOOK_DRY_RUN, HOOK_ERROR_HEADER, HOOK_REMOVED_EVENT, Mode};

use super::coding_agent::{self, CodingAgent, HOOK_TIMEOUT_S};
use super::event::Event;
use super::facts;
use crate::connect::certificates::{load_certificates, system_roots};
use crate::connect::http::{AdminClient, describe_transport_error};
use crate::connect::local;
use crate::connect::on_demand::StartError;
use crate::connect::profile::Profile;
use crate::enforcement::is_key_or_jwt;

/// If a node has not responded after this long, the request is also sent to the next node (hedged
/// requests).
const HEDGE_DELAY: Duration = Duration::from_millis(600);
/// Overall deadline across all nodes. It is shorter than the agent's hook timeout, so that the
/// agent receives a denial before it stops waiting.
pub(super) const DEADLINE: Duration = Duration::from_secs(HOOK_TIMEOUT_S - 2);
/// The part of the deadline that is kept for the request, while the hook waits for its node to start.
const REQUEST_RESERVE: Duration = Duration::from_secs(1);
/// The advice for an event that is too large.
pub(super) const TOO_LARGE_ADVICE: &str = "Read or write less at once, for example one range of lines at a time.";
/// The start of the message that the hook gives if it has no decision.
pub const NO_DECISION: &str = "Nethical could not make a decision";

/// The reason why a hook got no decision.
#[derive(Debug)]
pub struct Failure {
    /// The message for the user.
    pub(super) message: String,
    /// The next step as a sentence, if the cause is known. See [`HookClient::advice_for_failure`].
    pub(super) advice: Option<String>,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, advice: None }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

/// A node's response to an event.
#[derive(Debug)]
pub struct HookResponse {
    /// The response for the agent, a JSON object.
    pub body: String,
    /// The value of [`HOOK_USAGE_HEADER`], or empty if the response has none.
    pub usage: String,
}

/// The configuration of a hook.
#[derive(Debug, Clone)]
pub struct HookClient {
    /// The coding agent that calls the hook.
    pub coding_agent: CodingAgent,
    /// The cluster to request decisions from.
    pub profile: Profile,
    /// The options for this coding agent.
    pub options: HookOptions,
    /// Whether the hook belongs to the system installation.
    pub is_system: bool,
    /// The settings for counting the agent's spend.
    pub metering: Metering,
}

/// The settings for counting an agent's spend.
#[derive(Debug, Clone, Default)]
pub struct Metering {
    /// The directory of the state files, or `None` if the user has no home directory.
    pub directory: Option<PathBuf>,
    /// The time of the hook's installation, in milliseconds since the Unix epoch. Earlier calls are
    /// not charged.
    pub since_ms: u64,
}

/// The options of one hook. The profile stores them in `hooks[].options`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(default)]
pub struct HookOptions {
    /// Agent name under which tool calls are authorized and recorded. Default: the name of the
    /// coding agent.
    #[arg(long, value_name = "NAME")]
    pub agent: Option<String>,
    /// End the coding agent's run when a tool call requires approval. The run can be resumed later.
    /// Use this flag when nobody is watching the agent. It works only with `claude -p`.
    #[arg(long)]
    pub headless: bool,
    /// Declare that the coding agent's environment already meets this obligation, such as sandbox
    /// for an agent in a container. An obligation is a condition that a policy attaches to an
    /// allowed tool call. The agent's built-in sandbox needs no declaration. May be repeated.
    #[arg(long = "obligation", value_name = "OBLIGATION")]
    pub obligations: Vec<String>,
}

impl HookOptions {
    fn query_parameters(&self, profile: &Profile) -> Vec<(&'static str, String)> {
        let obligations = (!self.obligations.is_empty()).then(|| self.obligations.join(","));
        let headless = self.headless.then(|| "1".to_owned());
        let parameters = [
            ("agent", self.agent.clone()),
            ("tenant", profile.tenant.clone()),
            ("obligations", obligations),
            ("headless", headless),
        ];
        parameters.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

impl HookClient {
    /// Returns the command that repairs this hook and restarts its laptop node, if it has one.
    pub fn install_command(&self) -> String {
        let (sudo, system) = if self.is_system { ("sudo ", " --system") } else { ("", "") };
        format!("{sudo}nethical hook install {}{system}", self.coding_agent.name())
    }

    /// Returns a sentence that tells the user what to do about `failure`. Without more specific advice,
    /// it explains how to get the hook's node running.
    pub fn advice_for_failure(&self, failure: &Failure) -> String {
        if let Some(advice) = &failure.advice {
            return advice.clone();
        }
        if self.profile.node_uid.is_some() {
            return self.repair_advice();
        }
        let command = match self.profile.endpoints.first().and_then(|first| local::development_cluster(first)) {
            Some(cluster) => format!("nethical dev --data {}", shell_quote(&cluster.data.to_string_lossy())),
            None => "nethical node --config FILE".to_owned(),
        };
        format!("Start the node in a terminal with `{command}`; run `nethical doctor` to check the setup.")
    }

    fn repair_advice(&self) -> String {
        format!("To repair the installation, run `{}` in a terminal.", self.install_command())
    }

    /// Returns the next step for an error that a running node has returned.
    fn advice_for_code(&self, code: Code) -> String {
        match code {
            Code::TooLarge => TOO_LARGE_ADVICE.to_owned(),
            // The installer creates the laptop node's tenant and key.
            Code::Unauthenticated | Code::UnknownTenant if self.profile.node_uid.is_some() => self.repair_advice(),
            Code::StorageFull if self.profile.node_uid.is_some() => {
                "Free disk space on this machine. Tool calls then resume automatically.".to_owned()
            }
            // The node's message already ends with the advice for this class.
            _ if code.class() == Class::Refused => "Run `nethical doctor` to check the setup.".to_owned(),
            _ => code.advice().to_owned(),
        }
    }

    /// Returns a client for one node. It authenticates with the hook's own API key, and never with
    /// the user's credential.
    ///
    /// # Errors
    /// Fails if the endpoint is malformed, or if the API key is missing or could be the admin token.
    pub fn connect(&self, endpoint: &str) -> anyhow::Result<AdminClient> {
        let roots = || self.profile.ca.as_deref().map_or_else(|| Ok(system_roots()), load_certificates);
        let node = AdminClient::with_roots(endpoint, None, roots)?.anonymous();
        let Some(key) = self.profile.credential()? else { return Ok(node) };
        anyhow::ensure!(
            is_key_or_jwt(&key),
            "{} is not an API key or a JWT. Do not use the admin token, which would let the agent approve its own \
             actions. Use a key from `nethical key create NAME --role agent --agent AGENT --tenant TENANT`",
            self.profile.token_variable.as_ref().map_or("the key in the profile".to_owned(), |name| format!("${name}"))
        );
        Ok(node.with_token(&key))
    }

    /// Sends the event to the nodes, and returns the first response that reports a decision. The
    /// next node is tried as soon as a node fails or has not responded within [`HEDGE_DELAY`].
    /// A laptop node that is not running is started first.
    ///
    /// # Errors
    /// If no node returns a decision by `deadline`, returns a message that lists the failure of each
    /// node.
    pub async fn request_decision(
        &self,
        event: &Event,
        mode: Mode,
        deadline: Instant,
    ) -> Result<HookResponse, Failure> {
        let started = self.profile.start_node(deadline.saturating_duration_since(Instant::now() + REQUEST_RESERVE));
        started.map_err(|StartError { message, advice }| Failure { message, advice })?;

        let mut untried = self.profile.endpoints.iter();
        let mut in_flight = FuturesUnordered::new();
        let mut failures = Vec::new();
        let mut advice = None;
        while Instant::now() < deadline {
            if let Some(endpoint) = untried.next() {
                in_flight.push(async move { (endpoint, self.request_from_node(endpoint, event, mode).await) });
            }
            match tokio::time::timeout(HEDGE_DELAY, in_flight.next()).await {
                Ok(Some((_, Ok(response)))) => return Ok(response),
                Ok(Some((endpoint, Err(failure)))) => {
                    failures.push(format!("{endpoint}: {failure}"));
                    advice = advice.or(failure.advice);
                }
                // Every node has been tried, and has failed.
                Ok(None) => return Err(Failure { message: failures.join("; "), advice }),
                // The hedge delay has passed, so also try the next node.
                Err(_) => {}
            }
        }
        failures.push("timed out".to_owned());
        Err(Failure { message: failures.join("; "), advice })
    }

    /// Sends the event to one node. A response counts only if its header shows that a node has
    /// handled the event as expected, so that another program on the port cannot allow a call by
    /// accident.
    async fn request_from_node(&self, endpoint: &str, event: &Event, mode: Mode) -> Result<HookResponse, Failure> {
        let node = self.connect(endpoint).map_err(|error| format!("{error:#}"))?;
        let mut query = self.options.query_parameters(&self.profile);
        query.push(("endpoint", endpoint.to_owned()));
        // Only root can read the admin token of the system installation's own node.
        if self.is_system && self.profile.node_uid.is_some() {
            query.push(("sudo", "1".to_owned()));
        }
        if mode == Mode::DryRun {
            query.push(("dry_run", "1".to_owned()));
        }
        let mut request = node.request(Method::POST, &["hooks", self.coding_agent.name()], &query).body(event);
        if self.options.headless {
            // In headless mode, a call that requires approval is deferred: the run ends and can be
            // resumed later. An interactive session cannot do that, so tell the node how Claude
            // Code was started.
            request =
                request.header("x-claude-entrypoint", &std::env::var("CLAUDE_CODE_ENTRYPOINT").unwrap_or_default());
        }

        let response = request.response().await.map_err(|error| describe_transport_error(&error))?;
        let response = response.ok_or_else(|| "the nodes that decide for this agent did not respond".to_owned())?;
        let Some(decision_header) = response.headers().get(HOOK_DECISION_HEADER).and_then(|value| value.to_str().ok())
        else {
            let status = response.status().as_u16();
            return Err(format!("the response (status {status}) is not from a Nethical node").into());
        };

        let is_expected_header = match mode {
            // A stop event only reports spend, and gets no decision.
            Mode::Enforce if event.is_stop() => decision_header == "none",
            Mode::Enforce => decision_header.parse::<DecisionId>().is_ok(),
            Mode::DryRun => decision_header == HOOK_DRY_RUN,
        };
        let is_decided = response.status().is_success() && is_expected_header;
        let code = response.headers().get(HOOK_ERROR_HEADER).and_then(|value| value.to_str().ok());
        let advice =
            Code::ALL.iter().find(|candidate| Some(candidate.as_str()) == code).map(|code| self.advice_for_code(*code));
        let usage = response.headers().get(HOOK_USAGE_HEADER).and_then(|value| value.to_str().ok());
        let usage = usage.unwrap_or_default().to_owned();

        let body = response.bytes().await.map_err(|error| describe_transport_error(&error))?;
        let body = String::from_utf8_lossy(&body).into_owned();
        if is_decided && Event::parse(&body).is_ok() {
            return Ok(HookResponse { body, usage });
        }
        let denial: Value = serde_json::from_str(&body).unwrap_or_default();
        Err(Failure { message: coding_agent::response_reason(&denial).unwrap_or("no decision").to_owned(), advice })
    }

    /// Requests a decision for a shell command without running it. Returns the response that the
    /// agent would receive. With [`Mode::DryRun`], no state changes, but the tenant must exist.
    ///
    /// # Errors
    /// Fails in the same cases as [`HookClient::request_decision`].
    pub async fn try_command(&self, command: &str, mode: Mode) -> Result<Value, Failure> {
        let event = json!({
            "hook_event_name": "PreToolUse", "session_id": "nethical-hook-test", "permission_mode": "default",
            "cwd": std::env::current_dir().unwrap_or_default().to_string_lossy(),
            "tool_name": "Bash", "tool_input": { "command": command },
        });
        let mut event = Event::parse(&event.to_string()).map_err(|error| error.to_string())?;
        Box::pin(facts::add_local_facts(self.coding_agent, &mut event, None)).await;
        let response = self.request_decision(&event, mode, Instant::now() + DEADLINE).await?;
        serde_json::from_str(&response.body).map_err(|error| Failure::from(error.to_string()))
    }

    /// Reports to the first reachable node that this hook was removed from its settings file. The
    /// node then raises an alarm.
    pub async fn report_removal(&self) {
        if self.profile.start_node(DEADLINE).is_err() {
            return;
        }
        let event = json!({ "hook_event_name": HOOK_REMOVED_EVENT });
        for node in self.profile.endpoints.iter().filter_map(|endpoint| self.connect(endpoint).ok()) {
            let request = node.request(
                Method::POST,
                &["hooks", self.coding_agent.name()],
                &self.options.query_parameters(&self.profile),
            );
            if request.body(&event).with_timeout(HEDGE_DELAY).status_and_text().await.is_ok() {
                return;
            }
        }
    }
}

/// Quotes a word for a POSIX shell if necessary.
pub fn shell_quote(word: &str) -> String {
    // Allowing NUL is harmless, because only paths and command-line arguments are quoted, and they
    // cannot contain NUL.
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(word).expect("quoting fails only if NUL is forbidden").into_owned()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::super::respond::SENT_BYTES_MAX;
    use super::*;

    const CALL: &str = r#"{"hook_event_name":"PreToolUse","tool_name":"Bash","tool_input":{"command":"ls"}}"#;
    const DECIDED: &str = "200 OK\r\nnethical-decision: 2.1.42";

    /// Returns a listener that never responds, and its endpoint.
    fn unresponsive_node() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
        (listener, endpoint)
    }

    /// Starts a server that sends the given response to one request, and returns its endpoint.
    fn responding_node(head: &'static str, body: &'static str) -> String {
        let (listener, endpoint) = unresponsive_node();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let _ = stream.read(&mut [0; 4096]);
            let _ = write!(stream, "HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            let _ = stream.read_to_end(&mut Vec::new());
        });
        endpoint
    }

    fn hook(endpoints: Vec<String>) -> HookClient {
        let profile = Profile { endpoints, ..Profile::default() };
        HookClient {
            coding_agent: CodingAgent::Codex,
            profile,
            options: HookOptions::default(),
            is_system: false,
            metering: Metering::default(),
        }
    }

    #[tokio::test]
    async fn only_a_decision_lets_a_tool_run() {
        assert_eq!(hook(vec![responding_node(DECIDED, "{}")]).respond(CALL).await, "{}");
        for (head, body) in [
            ("200 OK", "{}"),
            ("200 OK", "<html>"),
            ("503 Service Unavailable", ""),
            ("200 OK\r\nnethical-decision: failed", "{}"),
            ("200 OK\r\nnethical-decision: none", "{}"),
            ("200 OK\r\nnethical-decision: dry-run", "{}"),
            (DECIDED, "<html>"),
        ] {
            let response = hook(vec![responding_node(head, body)]).respond(CALL).await;
            assert!(response.contains(r#""deny""#) && response.contains("Start the node"), "{head} {body}: {response}");
        }
        assert!(hook(Vec::new()).respond("[").await.contains(r#""deny""#));
    }

    #[tokio::test]
    async fn the_next_endpoint_is_tried_if_one_is_down_unresponsive_or_not_a_node() {
        let (_open, hanging) = unresponsive_node();
        let down = "http://127.0.0.1:1".to_owned();
        let all = vec![down, hanging, responding_node("200 OK", "{}"), responding_node(DECIDED, r#"{"last":1}"#)];
        assert_eq!(hook(all).respond(CALL).await, r#"{"last":1}"#);
    }

    #[tokio::test]
    async fn a_failed_report_without_a_result_denies_nothing() {
        let report = hook(Vec::new()).respond(r#"{"hook_event_name":"PostToolUse"}"#).await;
        assert!(report.starts_with(r#"{"systemMessage":"#), "{report}");
    }

    #[tokio::test]
    async fn a_stop_is_never_denied_and_reports_calls_that_no_node_has_confirmed() {
        let directory = tempfile::tempdir().expect("a directory");
        let transcript = directory.path().join("t.jsonl");
        let call = r#"{"type":"assistant","message":{"id":"a","model":"m","usage":{"output_tokens":3}}}"#;
        std::fs::write(&transcript, call).expect("written");
        let stop = json!({ "hook_event_name": "Stop", "transcript_path": transcript }).to_string();
        let at = |endpoints| {
            let metering = Metering { directory: Some(directory.path().join("spend")), since_ms: 0 };
            HookClient { coding_agent: CodingAgent::ClaudeCode, metering, ..hook(endpoints) }
        };

        let response = at(Vec::new()).respond(&stop).await;
        assert!(response.starts_with(r#"{"systemMessage":"#) && response.contains("not been counted"), "{response}");
        let node = responding_node("200 OK\r\nnethical-decision: none\r\nnethical-usage: counted", "{}");
        assert_eq!(at(vec![node]).respond(&stop).await, "{}");
    }

    #[tokio::test]
    async fn a_result_that_no_node_has_inspected_is_withheld() {
        let hook = HookClient { coding_agent: CodingAgent::ClaudeCode, ..hook(Vec::new()) };
        for (bytes, advice) in [(10, "Start the node"), (SENT_BYTES_MAX, TOO_LARGE_ADVICE)] {
            let event = json!({ "hook_event_name": "PostToolUse", "tool_response": { "stdout": "x".repeat(bytes) } });
            let response: Value = serde_json::from_str(&hook.respond(&event.to_string()).await).expect("JSON");
            assert_eq!(response["hookSpecificOutput"]["updatedToolOutput"], json!({ "stdout": "[withheld]" }));
            assert!(response["reason"].as_str().is_some_and(|reason| reason.contains(advice)), "{response}");
        }
    }

    #[tokio::test]
    async fn large_media_is_not_sent_and_returns_in_a_redacted_result() {
        let base64 = format!("JVBERi0xLjQK{}", "A".repeat(SENT_BYTES_MAX));
        let file = json!({ "type": "pdf", "file": { "base64": base64 } });
        let output = |file: &str| format!(r#"{{"hookSpecificOutput":{{"updatedToolOutput":{file}}}}}"#);
        let mut without_media = file.to_string();
        nethical_protocol::media::Media::extract(&mut without_media);
        let redacted = output(&without_media);
        let hook = HookClient {
            coding_agent: CodingAgent::ClaudeCode,
            ..hook(vec![responding_node(DECIDED, redacted.leak())])
        };

        let response =
            hook.respond(&json!({ "hook_event_name": "PostToolUse", "tool_response": file }).to_string()).await;

        assert!(response == output(&file.to_string()), "{response:.300}");
    }

    #[tokio::test]
    async fn the_advice_depends_on_the_error_code_and_not_on_the_message() {
        for (head, body, advice) in [
            ("200 OK\r\nnethical-decision: failed\r\nnethical-error: too-large", "{}", TOO_LARGE_ADVICE),
            (
                "200 OK\r\nnethical-decision: failed\r\nnethical-error: unknown-tenant",
                r#"{"hookSpecificOutput": {"permissionDecisionReason": "there is no tenant too-large"}}"#,
                "nethical doctor",
            ),
            ("200 OK\r\nnethical-decision: failed\r\nnethical-error: storage-full", "{}", "Free disk space"),
        ] {
            let response = hook(vec![responding_node(head, body)]).respond(CALL).await;
            assert!(response.contains(advice) && !response.contains("Start the node"), "{response}");
        }
    }

    #[test]
    fn a_variable_that_could_hold_the_admin_token_is_rejected() {
        // Any value that is not an API key or a JWT could be the admin token. `PATH` serves as the
        // example because it is always set.
        let profile = Profile { token_variable: Some("PATH".into()), ..Profile::default() };
        let hook = HookClient { profile, ..hook(Vec::new()) };
        let Err(error) = hook.connect("http://127.0.0.1:1") else { panic!("the variable was accepted") };
        assert!(error.to_string().contains("nethical key create"), "{error}");
    }

    #[test]
    fn a_saved_key_that_could_be_the_admin_token_is_rejected() {
        for (key, is_accepted) in [("0123456789abcdef", false), ("nth_0123", true)] {
            let hook =
                HookClient { profile: Profile { key: Some(key.into()), ..Profile::default() }, ..hook(Vec::new()) };
            assert_eq!(hook.connect("http://127.0.0.1:1").is_ok(), is_accepted, "{key}");
        }
    }
}
