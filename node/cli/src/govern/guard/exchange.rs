//! The messages between one client and one server. Tool calls, their results and lists of tools are
//! judged; everything else passes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use serde_json::value::RawValue;

use nethical_client::ruling::Ruling;

use super::judge::Judge;
use super::message::{Message, denial, refusal, tools, with};
use crate::output::remark;

/// Requests whose answers are awaited. Older ones are forgotten.
const AWAITED_MAX: usize = 1_024;
/// Stands for the tool of an answer whose request is not known, as in a stream that was resumed.
const UNKNOWN: &str = "unknown";

/// The next step for a client's message.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Give this line to the server.
    Pass(String),
    /// Give this line back to the client.
    Answer(String),
}

/// A request whose answer has not come yet.
enum Awaited {
    ToolList,
    ToolCall(String),
    Other,
}

/// The exchange of one connection.
pub struct Exchange {
    judge: Arc<Judge>,
    awaited: Mutex<VecDeque<(String, Awaited)>>,
}

impl Exchange {
    pub fn new(judge: &Arc<Judge>) -> Self {
        Self { judge: judge.clone(), awaited: Mutex::default() }
    }

    /// Judges a message of the client.
    pub async fn request(&self, line: &str) -> Step {
        let message = match Message::read(line) {
            Ok(message) => message,
            Err(_) if line.trim().is_empty() => return Step::Pass(line.to_owned()),
            Err(error) => return Step::Answer(refusal(&error.detail)),
        };
        match (message.method.as_deref(), message.id) {
            (Some("tools/call"), Some(id)) => self.call(line, &message, id.get()).await,
            (Some("tools/call"), None) => Step::Answer(refusal("a tool call needs an id")),
            (Some(method), Some(id)) => {
                self.await_answer(id.get(), if method == "tools/list" { Awaited::ToolList } else { Awaited::Other });
                Step::Pass(line.to_owned())
            }
            _ => Step::Pass(line.to_owned()),
        }
    }

    async fn call(&self, line: &str, message: &Message<'_>, id: &str) -> Step {
        let (tool, arguments) = match message.call() {
            Ok(call) => call,
            Err(error) => return Step::Answer(denial(id, &format!("Denied: the call cannot be read: {error}."))),
        };
        let (ruling, text) = self.judge.call(&tool, arguments).await;
        let passed = match ruling {
            Ruling::Go => Some(line.to_owned()),
            Ruling::GoWith(args) => with(line, &["params", "arguments"], &args),
            Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => None,
        };
        let Some(passed) = passed else { return Step::Answer(denial(id, &text)) };
        self.await_answer(id, Awaited::ToolCall(tool));
        Step::Pass(passed)
    }

    fn await_answer(&self, id: &str, awaited: Awaited) {
        let mut all = self.awaited.lock();
        if all.len() >= AWAITED_MAX {
            all.pop_front();
        }
        all.push_back((id.to_owned(), awaited));
    }

    /// Judges a message of the server. Returns the line for the client.
    pub async fn answer(&self, line: String) -> String {
        let (id, outcome) = match Message::read(&line) {
            Ok(Message { id: Some(id), outcome: Some(outcome), .. }) => (id, outcome),
            // A more lenient client could find a result in it.
            Err(error) if line.trim_start_matches('\u{feff}').trim_start().starts_with(['{', '[']) => {
                remark(&format!("nethical guard: a message of the server is not passed on: {}", error.detail));
                return refusal("the server's message cannot be read");
            }
            _ => return line,
        };
        let awaited = {
            let mut all = self.awaited.lock();
            let position = all.iter().position(|(awaited, _)| awaited == id.get());
            position.and_then(|position| all.remove(position))
        };
        let changed = match awaited {
            Some((_, Awaited::ToolList)) => self.shorten(&line, outcome.1.get()).await,
            Some((_, Awaited::ToolCall(tool))) => self.report(&line, id.get(), &tool, outcome).await,
            Some((_, Awaited::Other)) => None,
            None => self.report(&line, id.get(), UNKNOWN, outcome).await,
        };
        changed.unwrap_or(line)
    }

    /// Reports a tool's result or error. Returns another answer if the model must not see this one.
    async fn report(&self, line: &str, id: &str, tool: &str, (field, result): (&str, &RawValue)) -> Option<String> {
        let (ruling, text) = self.judge.result(tool, result.get()).await;
        let redacted = match ruling {
            Ruling::Go => return None,
            Ruling::GoWith(args) => {
                let args: Value = serde_json::from_str(&args).unwrap_or_default();
                args["content"].is_object().then(|| with(line, &[field], &args["content"].to_string())).flatten()
            }
            Ruling::Wait(_) | Ruling::No { .. } | Ruling::Stop | Ruling::Fault(_) => None,
        };
        redacted.or_else(|| Some(denial(id, &format!("The tool has run, and its result is withheld. {text}"))))
    }

    /// Leaves out tools that the agent may never call. Returns `None` if there are none.
    async fn shorten(&self, line: &str, result: &str) -> Option<String> {
        let tools = tools(result)?;
        self.judge.schemas.keep(&tools);
        let names: Vec<&str> = tools.iter().map(|(name, _)| name.as_str()).collect();
        let open = self.judge.may_call(&names).await?;
        let kept = tools.iter().zip(open).filter(|(_, is_open)| *is_open).map(|((_, raw), _)| raw.get());
        let kept: Vec<&str> = kept.collect();
        let is_shorter = kept.len() < tools.len();
        is_shorter.then(|| with(line, &["result", "tools"], &format!("[{}]", kept.join(",")))).flatten()
    }
}
