//! Reports the model calls in the transcripts of Claude Code and Codex, so that budgets count them.
//!
//! Each session has a state file with a cursor for each of its transcripts, and an outbox. A hook
//! moves new calls into the outbox, saves the file, and sends the calls with its request. A call
//! leaves the outbox when a node has acknowledged it.
//!
//! Delivery is at least once, and the cluster deduplicates calls by an id that is derived from the
//! transcript. Parallel hooks, retries, forked sessions and a lost state file therefore charge
//! nothing twice. The user is told once per session about anything that cannot be counted.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use itertools::Itertools;
use nethical_protocol::sha256::Sha256;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use nethical_protocol::hook::{MODEL_CALLS_MAX, ModelCall, UsageStatus};
use nethical_protocol::limits::BODY_BYTES_DEFAULT;
use nethical_protocol::request::Mode;

use super::client::HookClient;
use super::coding_agent::CodingAgent;
use super::event::Event;
use crate::files::{FileLock, replace_durably};

mod claude_code;
mod codex;
mod cursor;
mod entry;
#[cfg(test)]
mod tests;

use cursor::{Cursor, Scan};

/// The name of the directory with the state files.
pub const SPEND_DIRECTORY: &str = "spend";
/// Maximum size of an event to which model calls are attached, in bytes.
const PIGGYBACK_EVENT_BYTES_MAX: usize = BODY_BYTES_DEFAULT / 4;
/// Maximum time for which a backlog delays a decision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for another hook's lock before a request, and after it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const FINAL_LOCK_TIMEOUT: Duration = Duration::from_millis(150);
/// Maximum number of directory entries that one search visits.
const DIRECTORY_ENTRIES_MAX: usize = 4_096;
/// Maximum number of distinct messages per session.
const NOTICES_MAX: usize = 32;
/// Age at which an unchanged state file is deleted.
const STATE_TTL: Duration = Duration::from_secs(60 * 86_400);

/// The contents of a session's state file.
#[derive(Debug, Default, Serialize, Deserialize)]
struct MeterState {
    /// When this state was created, in milliseconds since the Unix epoch.
    created_ms: u64,
    /// The cursors, by the path of their transcript.
    cursors: BTreeMap<String, Cursor>,
    outbox: Vec<ModelCall>,
    /// The messages for the user, and whether each has been shown.
    notices: BTreeMap<String, bool>,
}

impl MeterState {
    fn notify(&mut self, text: String) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.entry(text).or_default();
        }
    }
}

/// The calls to send in one request.
#[derive(Debug, Default)]
struct Batch {
    calls: Vec<ModelCall>,
    /// The latest model in the session's main transcript. May be empty.
    model: String,
    /// Whether the outbox or the transcripts may contain further calls.
    has_more: bool,
}

/// Reads the transcripts of one session, and maintains its state file.
#[derive(Debug)]
struct Meter {
    coding_agent: CodingAgent,
    transcript: PathBuf,
    state_path: PathBuf,
    since_ms: u64,
    /// Whether the transcript may not exist yet, as at the first prompt of a session.
    may_be_missing: bool,
}

impl Meter {
    /// Returns the meter for the event's transcript, or `None` if the event names none. For a stop
    /// event that is an error, because the session's last calls would go uncounted.
    fn new(hook: &HookClient, event: &Event) -> anyhow::Result<Option<Self>> {
        let Some(main_transcript) = event.field::<PathBuf>("transcript_path") else {
            anyhow::ensure!(!event.is_stop(), "the session has no transcript");
            return Ok(None);
        };
        // A subagent's transcript that is stored apart from its parent's has its own state.
        let subagent_transcript = event.field::<PathBuf>("agent_transcript_path");
        let transcript = subagent_transcript
            .filter(|path| !path.starts_with(subagents_directory(&main_transcript)))
            .unwrap_or(main_transcript);

        let directory = hook.metering.directory.as_ref().context("HOME is not set")?;
        // The key omits the agent's name. The cluster deduplicates calls per agent, so reading the transcript
        // again under a new name would charge its calls twice.
        let key = json!([transcript.to_string_lossy(), hook.profile.endpoints, hook.profile.tenant]);
        Ok(Some(Self {
            coding_agent: hook.coding_agent,
            state_path: directory.join(digest(key.to_string().as_bytes())).with_extension("json"),
            transcript,
            since_ms: hook.metering.since_ms,
            may_be_missing: event.is_named("UserPromptSubmit") || event.is_named("SessionEnd"),
        }))
    }

    /// Moves new calls from the transcripts to the outbox, and returns the oldest calls in it.
    fn collect_calls(&self, now_ms: u64) -> anyhow::Result<Batch> {
        self.update_state(LOCK_TIMEOUT, |state| {
            if state.created_ms == 0 {
                state.created_ms = now_ms;
            }
            let outbox = std::mem::take(&mut state.outbox);
            let mut scan = Scan::new(outbox, self.since_ms, state.created_ms, now_ms);
            let subagents = files_under(&subagents_directory(&self.transcript));
            let subagents =
                subagents.iter().filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
            for path in std::iter::once(&self.transcript).chain(subagents) {
                let cursor = state.cursors.entry(path.to_string_lossy().into_owned()).or_default();
                match cursor.read_calls(self.coding_agent, path, &mut scan) {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound && self.may_be_missing => {}
                    Err(error) => scan.notify(&format!("A transcript cannot be read ({error}), so it is not counted.")),
                    Ok(()) => {}
                }
            }

            // One request carries only part of a large outbox.
            let has_more = scan.is_full() || scan.calls.len() > MODEL_CALLS_MAX;
            state.outbox = scan.calls;
            scan.notices.into_iter().for_each(|text| state.notify(text));
            let main_cursor = state.cursors.get(&*self.transcript.to_string_lossy());
            let model = main_cursor.map(|cursor| cursor.model.clone()).unwrap_or_default();
            Batch { calls: state.outbox.iter().take(MODEL_CALLS_MAX).cloned().collect(), model, has_more }
        })
    }

    /// Removes the calls that a node has dealt with from the outbox. `statuses` is the node's usage
    /// header for `sent`. Returns `true` if none of the calls must be sent again.
    fn acknowledge(&self, sent: &[ModelCall], statuses: &str) -> bool {
        let statuses = statuses.split(',').map(|word| UsageStatus::from_word(word).unwrap_or(UsageStatus::Retry));
        let acknowledged: Vec<_> =
            sent.iter().zip(statuses).filter(|(_, status)| *status != UsageStatus::Retry).collect();

        if acknowledged.is_empty() {
            return sent.is_empty();
        }
        let saved = self.update_state(FINAL_LOCK_TIMEOUT, |state| {
            state.outbox.retain(|call| acknowledged.iter().all(|(other, _)| other.id != call.id));
            for text in acknowledged.iter().filter_map(|(call, status)| usage_notice(*status, &call.model)) {
                state.notify(text);
            }
        });
        saved.is_ok() && acknowledged.len() == sent.len()
    }

    /// Returns the messages that the user has not seen yet, and marks them as shown.
    fn take_notices(&self) -> Vec<String> {
        let taken = self.update_state(FINAL_LOCK_TIMEOUT, |state| {
            let mut texts = Vec::new();
            for (text, is_shown) in &mut state.notices {
                if !std::mem::replace(is_shown, true) {
                    texts.push(text.clone());
                }
            }
            texts
        });
        taken.unwrap_or_default()
    }

    /// Changes the state file under an exclusive lock. A missing or corrupt file counts as empty.
    fn update_state<T>(&self, lock_timeout: Duration, change: impl FnOnce(&mut MeterState) -> T) -> anyhow::Result<T> {
        let directory = self.state_path.parent().unwrap_or(&self.state_path);
        let context = || format!("writing to {}", directory.display());
        DirBuilder::new().recursive(true).mode(0o700).create(directory).with_context(context)?;
        let deadline = Instant::now() + lock_timeout;
        let _lock = loop {
            let file = File::create(self.state_path.with_extension("lock")).with_context(context)?;
            if let Some(lock) = FileLock::try_acquire(file).with_context(context)? {
                break lock;
            }
            anyhow::ensure!(Instant::now() < deadline, "another hook is still reading the transcript");
            std::thread::sleep(Duration::from_millis(5));
        };

        let old = std::fs::read(&self.state_path).unwrap_or_default();
        if old.is_empty() {
            remove_expired(directory);
        }
        let mut state: MeterState = serde_json::from_slice(&old).unwrap_or_default();
        let result = change(&mut state);
        let new = serde_json::to_vec(&state)?;
        if new != old {
            replace_durably(&self.state_path, &new, 0o600).with_context(context)?;
        }
        Ok(result)
    }
}

/// The reporting of spend during one hook event.
#[derive(Debug, Default)]
pub struct SpendReport {
    meter: Option<Meter>,
    /// The calls that are attached to the event.
    sent: Vec<ModelCall>,
    /// A message that applies only to this event.
    failure: Option<String>,
    /// Whether the agent shows a message in the response to this event.
    is_visible: bool,
}

impl SpendReport {
    /// Adds the session's new model calls and its model to `event`, whose size is `event_bytes`.
    /// Calls that do not fit in the event are first sent in separate requests.
    pub async fn begin(hook: &HookClient, event: &mut Event, event_bytes: usize) -> Self {
        let mut report = Self { is_visible: !event.is_named("SessionEnd"), ..Self::default() };
        if hook.coding_agent.reports_usage()
            && let Err(error) = report.prepare(hook, event, event_bytes).await
        {
            report.failure = Some(format!("The latest model calls have not been counted: {error:#}."));
        }
        event.set("model_calls", (!report.sent.is_empty()).then_some(&report.sent));
        report
    }

    /// Sends the backlog of calls in separate requests until the rest can be attached to the event
    /// (piggybacked), and stores that rest in `sent`. Also sets the event's model if it has none.
    /// Fails if a backlog remains.
    async fn prepare(&mut self, hook: &HookClient, event: &mut Event, event_bytes: usize) -> anyhow::Result<()> {
        self.meter = Meter::new(hook, event)?;
        let Some(meter) = &self.meter else { return Ok(()) };
        // An event that needs no decision is never sent to a node, so it cannot carry calls.
        let may_piggyback = !event.needs_no_decision() && event_bytes <= PIGGYBACK_EVENT_BYTES_MAX;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let mut model;
        let last_batch = loop {
            let mut batch = meter.collect_calls(now_ms())?;
            model = std::mem::take(&mut batch.model);
            let is_last = !batch.has_more && (may_piggyback || batch.calls.is_empty());
            if is_last || Instant::now() >= deadline || !send_calls(hook, meter, event, &batch.calls, deadline).await {
                break batch;
            }
        };

        if event.field::<String>("model").is_none() {
            event.set("model", Some(model));
        }
        let is_behind = last_batch.has_more || (!may_piggyback && !last_batch.calls.is_empty());
        if may_piggyback {
            self.sent = last_batch.calls;
        }
        anyhow::ensure!(!is_behind, "no node has confirmed them yet, and the hook will send them again");
        Ok(())
    }

    /// Processes the usage header of the node's response, which is empty if there was none.
    pub fn acknowledge(&self, statuses: &str) {
        if let Some(meter) = &self.meter {
            meter.acknowledge(&self.sent, statuses);
        }
    }

    /// Adds the messages for the user to the hook's response.
    pub fn finish(self, coding_agent: CodingAgent, response: String) -> String {
        // Codex ignores a whole response that it does not expect, so never extend its denials.
        let is_extensible = self.is_visible && (coding_agent == CodingAgent::ClaudeCode || response == "{}");
        let Some(mut fields) = Event::parse(&response).ok().filter(|_| is_extensible) else { return response };
        let mut notices = self.meter.as_ref().map(Meter::take_notices).unwrap_or_default();
        notices.extend(self.failure);
        if notices.is_empty() {
            return response;
        }
        let notices = notices.into_iter().map(|text| format!("Nethical: {text}"));
        let message = fields.field::<String>("systemMessage").into_iter().chain(notices).join("\n");
        fields.set("systemMessage", Some(message));
        serde_json::to_string(&fields).unwrap_or(response)
    }
}

/// Sends calls in a request that needs no decision. Returns `true` if a node acknowledged them all.
async fn send_calls(
    hook: &HookClient,
    meter: &Meter,
    original: &Event,
    calls: &[ModelCall],
    deadline: Instant,
) -> bool {
    if calls.is_empty() {
        return true;
    }
    let mut event = Event::default();
    event.set("hook_event_name", Some("Stop"));
    event.set("session_id", original.field::<String>("session_id"));
    event.set("model_calls", Some(calls));
    let response = hook.request_decision(&event, Mode::Enforce, deadline).await;
    response.is_ok_and(|response| meter.acknowledge(calls, &response.usage))
}

/// Returns the message for a call that was not counted exactly.
fn usage_notice(status: UsageStatus, model: &str) -> Option<String> {
    let set_price = "Set its price with `nethical limit price set`.";
    let adjust = "Add their cost with `nethical limit adjust`.";
    Some(match status {
        UsageStatus::Counted | UsageStatus::Retry => return None,
        UsageStatus::Approximated => {
            format!("The model {model:?} has no price, so its cost is estimated from its model family. {set_price}")
        }
        UsageStatus::Unpriced => {
            format!("The model {model:?} has no price, so only token budgets count its calls. {set_price}")
        }
        UsageStatus::Invalid => {
            format!("Calls with negative or implausible usage in the transcript were not counted. {adjust}")
        }
        UsageStatus::Expired => {
            format!("Some model calls were reported too late, and may not have been counted. {adjust}")
        }
    })
}

/// Returns the directory in which Claude Code stores the transcripts of a session's subagents.
fn subagents_directory(transcript: &Path) -> PathBuf {
    transcript.with_extension("").join("subagents")
}

/// Returns the regular files in a directory and its subdirectories, without following links.
fn files_under(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![directory.to_owned()];
    let mut visited = 0;
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten().take(DIRECTORY_ENTRIES_MAX - visited)
        {
            visited += 1;
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                Ok(kind) if kind.is_file() => files.push(entry.path()),
                _ => {}
            }
        }
    }
    files
}

/// Deletes the state files of old sessions.
fn remove_expired(directory: &Path) {
    for path in files_under(directory) {
        let age = std::fs::metadata(&path).and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        if age.is_some_and(|age| age > STATE_TTL) {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Returns the first 128 bits of the SHA-256 hash in hexadecimal.
fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..16])
}

fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}
