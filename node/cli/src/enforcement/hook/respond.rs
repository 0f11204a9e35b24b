//! Responds to one event of a coding agent: reports the agent's spend, requests a decision, and
//! fails closed if there is none.

use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use nethical_protocol::error::Code;
use nethical_protocol::limits::{BODY_BYTES_DEFAULT, OBSERVATION_BYTES_MAX};
use nethical_protocol::request::Mode;

use super::client::{DEADLINE, Failure, HookClient, NO_DECISION, TOO_LARGE_ADVICE};
use super::coding_agent::{CodingAgent, HOOK_TIMEOUT_S};
use super::event::Event;
use super::spend::SpendReport;
use super::{facts, withhold};
use crate::output::{eprint_line, print_line};

/// Maximum size of an event, in bytes.
const EVENT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum size of an event that is sent to a node, in bytes. A node would close the connection
/// before it has received a larger event, and would then seem to be down.
pub(super) const SENT_BYTES_MAX: usize = BODY_BYTES_DEFAULT + OBSERVATION_BYTES_MAX;
/// Time after which the watchdog responds. It is between [`DEADLINE`] and the agent's own timeout.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(HOOK_TIMEOUT_S - 1);

impl HookClient {
    /// Reads an event from standard input, and prints the response for the agent.
    ///
    /// # Errors
    /// Fails if no thread can be started, or if the response cannot be printed.
    pub async fn run(&self) -> anyhow::Result<()> {
        let mut text = String::new();
        let read = std::io::stdin().take(EVENT_BYTES_MAX).read_to_string(&mut text);
        // Treat unreadable input as empty. An empty string is not a JSON object, so the call is
        // denied.
        let text = Arc::new(if read.is_ok() { text } else { String::new() });

        let (running, finished) = mpsc::sync_channel(0);
        let hook = self.clone();
        let event = Arc::clone(&text);
        let watchdog = std::thread::Builder::new().spawn(move || hook.run_watchdog(&event, &finished))?;
        let response = self.respond(&text).await;
        drop(running);
        // If the watchdog has begun to respond, the process exits here, so there is only one response.
        let _ = watchdog.join();
        print_line(&response)
    }

    /// Responds to the event in `text` and exits, unless the sender of `finished` is dropped in time.
    ///
    /// A file operation cannot be cancelled, and blocks on a named pipe, a hung mount or a long chain
    /// of links. An agent may run the tool if its hook times out, so the hook must respond before that.
    fn run_watchdog(&self, text: &str, finished: &Receiver<()>) {
        if finished.recv_timeout(WATCHDOG_TIMEOUT) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        let message = format!(
            "{NO_DECISION} (the hook timed out). Check that the session's transcript and the paths in the call are \
            on a disk that responds."
        );
        let printed = print_line(&self.fail_closed_response(Event::parse(text).ok(), &message));
        std::process::exit(i32::from(printed.is_err()));
    }

    /// Returns the response to the event in `text`.
    pub(super) async fn respond(&self, text: &str) -> String {
        let deadline = Instant::now() + DEADLINE;
        let mut event = Event::parse(text);
        // Media is not sent to the node. It is put back into the response below.
        let extracted_media = event.as_mut().ok().and_then(Event::take_media);
        let text = extracted_media.as_ref().map_or(text, |(_, text)| text.as_str());
        let spend_report = match &mut event {
            Ok(event) => Box::pin(SpendReport::begin(self, event, text.len())).await,
            Err(_) => SpendReport::default(),
        };
        let response = Box::pin(self.decide(text, event, &spend_report, deadline)).await;
        let mut response = spend_report.finish(self.coding_agent, response);
        if let Some((media, _)) = &extracted_media {
            media.restore(&mut response);
        }
        response
    }

    /// Returns the response to `event`, which was parsed from `text`.
    ///
    /// Without a decision, the response fails closed. The response `{}` leaves the call to the
    /// agent.
    async fn decide(
        &self,
        text: &str,
        mut event: serde_json::Result<Event>,
        spend_report: &SpendReport,
        deadline: Instant,
    ) -> String {
        let result = match &mut event {
            Ok(event) if event.needs_no_decision() => return "{}".to_owned(),
            Ok(_) if text.len() > SENT_BYTES_MAX => Err(Failure {
                message: format!(
                    "{}: the event has {} bytes; at most {SENT_BYTES_MAX} are accepted",
                    Code::TooLarge,
                    text.len()
                ),
                advice: Some(TOO_LARGE_ADVICE.to_owned()),
            }),
            Ok(event) if event.test_command().is_some() => {
                let response = self.try_command(&event.test_command().unwrap_or_default(), Mode::DryRun).await;
                response.map(|response| response.to_string())
            }
            Ok(event) => {
                let spend_directory = self.metering.directory.as_ref();
                let sessions = spend_directory.map(|directory| directory.with_file_name(facts::SESSIONS_DIRECTORY));
                Box::pin(facts::add_local_facts(self.coding_agent, event, sessions.as_deref())).await;
                let replaces_results = self.coding_agent == CodingAgent::ClaudeCode;
                event.set("replaces_results", replaces_results.then_some(true));
                self.request_decision(event, Mode::Enforce, deadline).await.map(|response| {
                    spend_report.acknowledge(&response.usage);
                    response.body
                })
            }
            Err(error) => Err(format!("the agent's event cannot be parsed: {error}").into()),
        };

        let message = match result {
            Ok(response) => return response,
            Err(failure) => format!("{NO_DECISION} ({failure}). {}", self.advice_for_failure(&failure)),
        };
        self.fail_closed_response(event.ok(), &message)
    }

    /// Returns the response to an event for which there is no decision. `event` is `None` if it is malformed.
    fn fail_closed_response(&self, event: Option<Event>, message: &str) -> String {
        if event.as_ref().is_some_and(Event::needs_no_decision) {
            eprint_line(message);
            return "{}".to_owned();
        }
        let response = if let Some(result) = event.as_ref().and_then(Event::tool_result) {
            withhold::response(self.coding_agent, result, message)
        } else if event.as_ref().is_some_and(Event::is_report) {
            json!({ "systemMessage": message })
        } else {
            self.coding_agent.denial_response(&format!("Denied, because {message}"))
        };
        response.to_string()
    }
}
