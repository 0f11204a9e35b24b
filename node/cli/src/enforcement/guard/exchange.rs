//! Checks the messages between one MCP client and one server.
//!
//! Requests in either direction need a decision from the cluster. The server's output is submitted
//! to the cluster for inspection before the client receives it. Only the methods listed below are
//! exempt, so an unknown method always requires a decision and inspection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use nethical_analysis::paths::HOME_DIRECTORIES_FIELD;
use nethical_client::Action;
use nethical_client::ruling::Ruling;
use nethical_client::ruling::observation::Source;
use nethical_client::ruling::result::{CALL_BYTES_MAX, NOT_REPLACED, source_of};
use nethical_protocol::proxied_caller::ProxiedCaller;
use nethical_protocol::request::merge_objects;

use super::authorizer::Authorizer;
use super::continuation::{AllowedCall, Continuation, Progress};
use super::message::{
    Message, denied_response, has_only_fields, input_request_methods, is_error_result, may_be_tool_list,
    parse_error_response, per_request_params, replace_field, replace_in_message, restore_fields, tool_denial_result,
};
use super::{annotations, listing, task};
use crate::output::eprint_line;

/// Maximum number of in-flight requests to track. The oldest request is evicted first.
const IN_FLIGHT_MAX: usize = 1_024;
/// Placeholder method name for a response whose request is unknown, for example in a resumed
/// stream.
const UNKNOWN_METHOD: &str = "unknown";
const TOOLS_CALL: &str = "tools/call";
const TOOLS_LIST: &str = "tools/list";
/// The method prefix of notifications, which are messages that expect no response.
const NOTIFICATION_PREFIX: &str = "notifications/";
/// Requests whose responses describe the server or its features. These requests need no decision.
const DISCOVERY_METHODS: [&str; 6] =
    ["initialize", "server/discover", TOOLS_LIST, "resources/list", "resources/templates/list", "prompts/list"];
/// Protocol housekeeping requests, which also need no decision.
const HOUSEKEEPING_METHODS: [&str; 3] = ["ping", "logging/setLevel", "subscriptions/listen"];
/// Server messages that are forwarded without inspection if all their parameters are in
/// [`CLIENT_ONLY_PARAMS`].
const SIGNAL_METHODS: [&str; 6] = [
    "ping",
    "notifications/progress",
    "notifications/cancelled",
    "notifications/tools/list_changed",
    "notifications/resources/list_changed",
    "notifications/prompts/list_changed",
];
/// Parameters that are read only by the client software, and are not shown to the model.
const CLIENT_ONLY_PARAMS: [&str; 4] = ["progressToken", "progress", "total", "requestId"];
/// Opaque fields that the client sends back to the server unchanged. They are never redacted, even
/// if they look like secrets.
const OPAQUE_FIELDS: [&str; 3] = ["nextCursor", "requestState", "progressToken"];

/// What to do with a message after it has been checked.
#[derive(Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Forward this line to the recipient. The line is empty if the message is dropped.
    Forward(String),
    /// Send this line back to the sender instead of forwarding the message.
    Reply(String),
}

/// A client request that is waiting for its response.
struct InFlightRequest {
    id: String,
    method: String,
    action: Action,
    /// The call that the request belongs to. `None` if the request needs no decision, or is unknown.
    call: Option<AllowedCall>,
}

/// A client request that may be forwarded.
struct AuthorizedRequest {
    /// The line to forward to the server.
    line: String,
    action: Action,
    /// `None` if the request needs no decision.
    call: Option<AllowedCall>,
}

/// The state of one connection between a client and a server.
pub struct Exchange {
    authorizer: Arc<Authorizer>,
    /// The client of an HTTP request. It is empty for a local server, which has only one client.
    pub caller: ProxiedCaller,
    in_flight: Mutex<VecDeque<InFlightRequest>>,
}

impl Exchange {
    pub fn new(authorizer: &Arc<Authorizer>) -> Self {
        Self { authorizer: authorizer.clone(), caller: ProxiedCaller::default(), in_flight: Mutex::default() }
    }

    fn assign_caller(&self, action: Action) -> Action {
        self.authorizer.assign_caller(&self.caller, action)
    }

    /// Checks a message from the client.
    pub async fn check_client_message(&self, line: &str) -> Disposition {
        let message = match Message::parse(line) {
            Ok(message) => message,
            Err(_) if line.trim().is_empty() => return Disposition::Forward(line.to_owned()),
            Err(error) => return Disposition::Reply(parse_error_response(&error.detail)),
        };
        let (method, id) = match (message.method.as_deref(), message.id) {
            (Some(method), Some(id)) => (method, id.get()),
            (Some(method), None) if !method.starts_with(NOTIFICATION_PREFIX) => {
                return Disposition::Reply(parse_error_response("the JSON-RPC request has no id"));
            }
            // Notifications and the client's responses need no decision.
            _ => return Disposition::Forward(line.to_owned()),
        };
        self.authorizer.load_key_scope().await;
        let authorized = if DISCOVERY_METHODS.contains(&method) || HOUSEKEEPING_METHODS.contains(&method) {
            Ok(AuthorizedRequest { line: line.to_owned(), action: self.authorizer.method_action(method), call: None })
        } else {
            self.authorize_request(line, method, &message).await
        };
        match authorized {
            Ok(AuthorizedRequest { line, action, call }) => {
                self.track_request(InFlightRequest { id: id.to_owned(), method: method.to_owned(), action, call });
                Disposition::Forward(line)
            }
            Err(reason) if method == TOOLS_CALL => Disposition::Reply(tool_denial_result(id, &reason)),
            Err(reason) => Disposition::Reply(denied_response(id, &reason)),
        }
    }

    /// Authorizes a client request, which starts or continues a call. The error is the reason for the
    /// denial.
    async fn authorize_request(
        &self,
        line: &str,
        method: &str,
        message: &Message<'_>,
    ) -> Result<AuthorizedRequest, String> {
        let mut action = self.action_for(method, message)?;
        if let Some(local_files) = &self.authorizer.local_files {
            local_files.add_facts(&mut action).await;
        }
        let mut params = message.params().to_owned();
        let mut resumed = None;
        if let Some(continuation) = Continuation::parse(method, message.params()).map_err(parse_denial)? {
            resumed = self.continue_call(&action, &continuation).await?;
            if resumed.is_none() {
                params = continuation.first_round_params();
            }
        }
        let call = match resumed {
            Some(call) => call,
            None => self.start_call(&action).await?,
        };

        if let Some(args) = &call.redacted_args {
            let redacted = if method == TOOLS_CALL {
                replace_field(&params, &["arguments"], args)
            } else {
                restore_fields(args, &params, per_request_params(method))
            };
            params = redacted.ok_or(NOT_REPLACED)?;
            action.args_json.clone_from(args);
        }
        let line = if params == message.params() {
            line.to_owned()
        } else {
            replace_in_message(line, &["params"], &params).ok_or(NOT_REPLACED)?
        };
        Ok(AuthorizedRequest { line, action, call: Some(call) })
    }

    /// Builds the action for a client request. The error is the reason for the denial.
    fn action_for(&self, method: &str, message: &Message<'_>) -> Result<Action, String> {
        let action = if method == TOOLS_CALL {
            let (tool, arguments) = message.tool_call().map_err(parse_denial)?;
            if let Some(reason) = self.authorizer.withheld_reason(&tool) {
                return Err(format!(
                    "Denied: the tool is withheld until the MCP client requests the list of tools again. {reason}"
                ));
            }
            let context = annotations::call_context(&self.authorizer.pins, &tool);
            let context_json = context.map_err(|error| format!("Denied: {error:#}."))?;
            Action { context_json, ..self.authorizer.tool_action(&tool, arguments) }
        } else {
            let (target, params) = message.target_and_params(method).map_err(parse_denial)?;
            self.authorizer.request_action(method, &target, params)
        };

        let mut action = self.assign_caller(action);
        if let Some(scope) = &self.authorizer.task {
            action = scope.apply(method, action).map_err(parse_denial)?;
        }
        if !self.authorizer.home_directories.is_empty() {
            let homes = json!({ HOME_DIRECTORIES_FIELD: self.authorizer.home_directories }).to_string();
            action.context_json =
                merge_objects("context", &action.context_json, &homes).map_err(parse_denial)?.into_owned();
        }
        Ok(action)
    }

    /// Requests the decision for a new call. The error is the reason for the denial.
    async fn start_call(&self, action: &Action) -> Result<AllowedCall, String> {
        match self.authorizer.decide(action.clone()).await {
            (Ruling::Go, _) => Ok(AllowedCall::new(action, None)),
            (Ruling::GoWith(args), _) => Ok(AllowedCall::new(action, Some(args))),
            (Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_), reason) => {
                Err(task::explain_denial(reason))
            }
        }
    }

    /// Authorizes the next round of a paused call. Returns `None` if no such call is paused. The error
    /// is the reason for the denial.
    async fn continue_call(
        &self,
        action: &Action,
        continuation: &Continuation<'_>,
    ) -> Result<Option<AllowedCall>, String> {
        let Some(call) = self.authorizer.paused_calls.resume(action, continuation.state, Instant::now()) else {
            eprint_line(&format!(
                "nethical guard: a request for {:?} continues no call that is waiting for input, so it starts a new \
                 call without its requestState and inputResponses",
                action.name
            ));
            return Ok(None);
        };

        let args_json = call.redacted_args.as_ref().unwrap_or(&action.args_json).clone();
        let source = self.assign_caller(source_of(&Action { args_json, ..action.clone() }, false));
        // Even a round without answers is submitted, so that a hold stops it.
        self.authorizer.check_answers(&source, continuation.answers.unwrap_or("{}")).await?;
        Ok(Some(call))
    }

    /// Remembers a forwarded request, so that its response can be inspected together with the
    /// action that caused it. Large arguments are dropped to bound the memory.
    fn track_request(&self, mut request: InFlightRequest) {
        if request.action.args_json.len() > CALL_BYTES_MAX {
            request.action.args_json = String::new();
        }
        let mut in_flight = self.in_flight.lock();
        if in_flight.len() >= IN_FLIGHT_MAX {
            in_flight.pop_front();
        }
        in_flight.push_back(request);
    }

    /// Removes and returns the in-flight request with this id.
    fn take_request(&self, id: &str) -> InFlightRequest {
        let mut in_flight = self.in_flight.lock();
        let position = in_flight.iter().position(|request| request.id == id);
        position.and_then(|position| in_flight.remove(position)).unwrap_or_else(|| InFlightRequest {
            id: id.to_owned(),
            method: UNKNOWN_METHOD.to_owned(),
            action: self.authorizer.method_action(UNKNOWN_METHOD),
            call: None,
        })
    }

    /// Checks a message from the server.
    pub async fn check_server_message(&self, line: &str) -> Disposition {
        let message = match Message::parse(line) {
            Ok(message) => message,
            Err(_) if line.trim().is_empty() => return Disposition::Forward(line.to_owned()),
            // Do not forward a line that cannot be parsed, because a more lenient client might
            // accept it as a message.
            Err(error) => {
                eprint_line(&format!("nethical guard: dropped a message from the server: {}", error.detail));
                let is_json = line.trim_start_matches('\u{feff}').trim_start().starts_with(['{', '[']);
                return Disposition::Forward(if is_json {
                    parse_error_response("the MCP server's message cannot be parsed")
                } else {
                    String::new()
                });
            }
        };
        self.authorizer.load_key_scope().await;
        let id = message.id.map(RawValue::get);

        match (message.method.as_deref(), message.outcome) {
            (Some(method), _) => match (self.check_server_request(line, method, &message).await, id) {
                (Ok(line), _) => Disposition::Forward(line),
                (Err(reason), Some(id)) => Disposition::Reply(denied_response(id, &reason)),
                (Err(reason), None) => {
                    eprint_line(&format!("nethical guard: withheld a notification from the server. {reason}"));
                    Disposition::Forward(String::new())
                }
            },
            (None, Some((field, outcome))) => {
                Disposition::Forward(self.check_response(line, id.unwrap_or("null"), field, outcome.get()).await)
            }
            (None, None) => Disposition::Forward(line.to_owned()),
        }
    }

    /// Checks a request or notification from the server. Returns the line to forward to the client,
    /// or the reason why it is withheld.
    async fn check_server_request(&self, line: &str, method: &str, message: &Message<'_>) -> Result<String, String> {
        let params = message.params();
        if SIGNAL_METHODS.contains(&method) && has_only_fields(params, &CLIENT_ONLY_PARAMS) {
            return Ok(line.to_owned());
        }
        let is_notification = message.id.is_none() && method.starts_with(NOTIFICATION_PREFIX);
        if !is_notification {
            self.authorizer.authorize_server_request(&self.caller, method).await?;
        }
        let inspected =
            self.authorizer.inspect_output(&self.assign_caller(self.authorizer.method_action(method)), params).await?;
        replace_if_changed(line, "params", params, &inspected)
    }

    /// Checks the server's result or error for a request, and returns the line to forward to the
    /// client.
    async fn check_response(&self, line: &str, id: &str, field: &str, outcome: &str) -> String {
        let InFlightRequest { method, action, call, .. } = self.take_request(id);
        let action = self.assign_caller(action);
        if let Some(local_files) = &self.authorizer.local_files {
            local_files.record_result(&action, field, outcome).await;
        }
        let inspected = if field == "error" {
            self.authorizer.inspect_output(&self.assign_caller(source_of(&action, true)), outcome).await
        } else {
            self.inspect_result(&method, &action, outcome).await
        };
        match inspected.and_then(|inspected| replace_if_changed(line, field, outcome, &inspected)) {
            Ok(line) => {
                if field == "result"
                    && let Some(call) = call
                    && let Progress::InputRequired { state } = Progress::of(outcome)
                {
                    self.authorizer.paused_calls.pause(call, state, Instant::now());
                }
                line
            }
            Err(reason) if method == TOOLS_CALL || method == UNKNOWN_METHOD => {
                tool_denial_result(id, &format!("The tool has run, and its result is withheld. {reason}"))
            }
            Err(reason) => denied_response(id, &format!("The response to {method} is withheld. {reason}")),
        }
    }

    /// Inspects a result. Returns the version that the client may see, or the reason why it is
    /// withheld.
    async fn inspect_result(&self, method: &str, action: &Action, result: &str) -> Result<String, String> {
        // If a response has an unknown id but looks like a tool list, check it as a tool list. A
        // server could answer request `3` with the id `"3"`, and the client might accept that. The
        // response would then bypass the comparison with the pinned tool definitions.
        if method == TOOLS_LIST || (method == UNKNOWN_METHOD && may_be_tool_list(result)) {
            return listing::filter_tools(&self.authorizer, action, result).await.map_err(|error| format!("{error:#}"));
        }
        // An empty result has nothing to inspect.
        if has_only_fields(result, &[]) {
            return Ok(result.to_owned());
        }
        let input_methods = input_request_methods(result)
            .ok_or("Denied: the MCP server's result cannot be parsed, so Nethical cannot inspect it.")?;
        for input_method in input_methods {
            self.authorizer.authorize_server_request(&self.caller, &input_method).await?;
        }
        if DISCOVERY_METHODS.contains(&method) {
            return self.authorizer.inspect_description(action, result).await;
        }
        let from = if Progress::of(result) == Progress::Complete { Source::External } else { Source::InterimResult };
        self.authorizer.inspect(&self.assign_caller(source_of(action, is_error_result(result))), from, result).await
    }

    /// Inspects the body of an HTTP error response, because clients display it. Returns the body to
    /// send to the client.
    pub async fn inspect_http_error(&self, text: &str) -> String {
        self.authorizer.load_key_scope().await;
        let source = self.assign_caller(source_of(&self.authorizer.method_action("http"), true));
        let is_json = serde_json::from_str::<&RawValue>(text).is_ok();
        let content = if is_json { text.to_owned() } else { Value::from(text).to_string() };
        match self.authorizer.inspect_output(&source, &content).await {
            Ok(inspected) if is_json => inspected,
            Ok(inspected) => serde_json::from_str::<String>(&inspected).unwrap_or_else(|_| NOT_REPLACED.to_owned()),
            Err(reason) => denied_response("null", &format!("The server's error is withheld. {reason}")),
        }
    }
}

fn parse_denial(error: impl std::fmt::Display) -> String {
    format!("Denied: the request cannot be parsed: {error}.")
}

/// Returns the message `line` with the value of `field` changed from `original` to `inspected`. If
/// the two values are equal, the message is returned byte for byte.
fn replace_if_changed(line: &str, field: &str, original: &str, inspected: &str) -> Result<String, String> {
    if inspected == original {
        return Ok(line.to_owned());
    }
    let line = restore_fields(inspected, original, &OPAQUE_FIELDS)
        .and_then(|inspected| replace_in_message(line, &[field], &inspected));
    line.ok_or_else(|| NOT_REPLACED.to_owned())
}
