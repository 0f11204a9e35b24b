//! Collects the hook's [local facts](nethical_analysis::local) for the file tools of a server on this machine.
//!
//! `destructiveHint` only means that a tool *may* destroy something. The facts show whether a call does, so
//! they replace the hint. That is safe only for tools whose meaning is known, and for paths on this machine.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use nethical_analysis::local::LOCAL_FACTS;
use nethical_client::Action;
use nethical_client::request::id;
use nethical_policy::tools::ANNOTATIONS_FIELD;

use crate::connect::layout::data_directory;
use crate::enforcement::hook::{Event, SESSIONS_DIRECTORY, add_file_facts};

/// The tools of the protocol's reference servers that the analysis understands, with their path arguments.
const FILE_TOOLS: [(&str, &[&str]); 6] = [
    ("edit_file", &["path"]),
    ("git_reset", &["repo_path"]),
    ("move_file", &["source", "destination"]),
    ("read_file", &["path"]),
    ("read_text_file", &["path"]),
    ("write_file", &["path"]),
];

/// The files that one run of the guard has read and written.
pub struct LocalFiles {
    /// A new id for each run, because a later run cannot know what happened to the files in between.
    session: String,
    /// The directory of the session's state, or `None` if the user has no home directory.
    directory: Option<PathBuf>,
}

impl LocalFiles {
    pub fn new() -> Self {
        let directory = data_directory().ok().map(|directory| directory.join(SESSIONS_DIRECTORY));
        Self { session: id::resolve(None, None).text, directory }
    }

    /// Adds the facts to the context of a call that is about to run, if it is a call of a file tool.
    pub async fn add_facts(&self, action: &mut Action) {
        let Some(mut event) = self.event("PreToolUse", action) else { return };
        let Ok(mut context) = serde_json::from_str::<Map<String, Value>>(&action.context_json) else { return };
        Box::pin(add_file_facts(&mut event, self.directory.as_deref(), false)).await;

        if let Some(facts) = event.field::<Value>(LOCAL_FACTS) {
            context.insert(LOCAL_FACTS.to_owned(), facts);
        }
        if let Some(workspace) = event.field::<Value>("workspace").or_else(|| event.field("cwd")) {
            context.insert("workspace".to_owned(), workspace);
        }
        if let Some(Value::Object(annotations)) = context.get_mut(ANNOTATIONS_FIELD) {
            annotations.remove("destructiveHint");
        }
        action.context_json = Value::Object(context).to_string();
    }

    /// Records that a call has ended, so that the agent may later replace a file that it has read or created.
    pub async fn record_result(&self, action: &Action, has_failed: impl FnOnce() -> bool) {
        if let Some(mut event) = self.event("PostToolUse", action) {
            event.set("error", has_failed().then_some(true));
            Box::pin(add_file_facts(&mut event, self.directory.as_deref(), false)).await;
        }
    }

    /// Returns the hook event for a call, or `None` unless it is a call of a file tool with local paths.
    fn event(&self, name: &str, action: &Action) -> Option<Event> {
        if action.resource_type != "mcp_tool" {
            return None;
        }
        let (_, tool) = action.resource_id.split_once('/')?;
        let (_, path_arguments) = FILE_TOOLS.iter().find(|(known, _)| *known == tool)?;
        let arguments: Value = serde_json::from_str(&action.args_json).ok()?;
        if !path_arguments.iter().all(|name| arguments[name].as_str().is_some_and(is_local_path)) {
            return None;
        }
        let event = json!({
            "hook_event_name": name, "session_id": self.session, "cwd": std::env::current_dir().ok()?.to_str()?,
            "tool_name": action.name, "tool_input": arguments, "tool_use_id": action.request_id,
        });
        Event::parse(&event.to_string()).ok()
    }
}

/// Returns `true` for an absolute path in a directory that exists here. The server resolves a relative path by
/// its own rules, and may run in a container.
fn is_local_path(path: &str) -> bool {
    let path = Path::new(path);
    path.is_absolute() && path.parent().is_some_and(Path::is_dir)
}
