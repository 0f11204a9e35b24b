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

/// The tools of the protocol's reference servers that the analysis understands.
const FILE_TOOLS: [FileTool; 6] = [
    FileTool { name: "edit_file", paths: &["path"], others: &["edits", "dryRun"] },
    FileTool { name: "git_reset", paths: &["repo_path"], others: &[] },
    FileTool { name: "move_file", paths: &["source", "destination"], others: &[] },
    FileTool { name: "read_file", paths: &["path"], others: &["head", "tail"] },
    FileTool { name: "read_text_file", paths: &["path"], others: &["head", "tail"] },
    FileTool { name: "write_file", paths: &["path"], others: &["content"] },
];
/// Programs that start a server with other files than those of this machine.
const REMOTE_LAUNCHERS: [&str; 6] = ["docker", "kubectl", "nerdctl", "podman", "ssh", "wsl"];

struct FileTool {
    name: &'static str,
    /// The arguments that are paths.
    paths: &'static [&'static str],
    /// All other arguments. A tool with further arguments is a different tool with the same name.
    others: &'static [&'static str],
}

impl FileTool {
    /// Returns `true` if the facts show everything that a call with these arguments can destroy.
    fn is_understood(&self, arguments: &Map<String, Value>) -> bool {
        let is_known = |name: &String| self.paths.contains(&&**name) || self.others.contains(&&**name);
        let is_local = |name: &&str| arguments.get(*name).and_then(Value::as_str).is_some_and(is_local_path);
        arguments.keys().all(is_known) && self.paths.iter().all(is_local)
    }
}

/// The files that one run of the guard has read and written.
pub struct LocalFiles {
    /// A new id for each run, because a later run cannot know what happened to the files in between.
    session: String,
    /// The directory of the session's state, or `None` if the user has no home directory.
    directory: Option<PathBuf>,
}

impl LocalFiles {
    /// Returns `None` if there is no `command`, or if it starts or connects to a server elsewhere.
    pub fn for_server(command: &[String]) -> Option<Self> {
        let is_remote = |word: &str| {
            word.contains("://") || REMOTE_LAUNCHERS.iter().any(|launcher| Path::new(word).ends_with(launcher))
        };
        if command.is_empty() || command.iter().flat_map(|word| word.split_whitespace()).any(is_remote) {
            return None;
        }
        let directory = data_directory().ok().map(|directory| directory.join(SESSIONS_DIRECTORY));
        Some(Self { session: id::resolve(None, None).text, directory })
    }

    /// Adds the facts to the context of a call that is about to run, if it is a call of a file tool.
    pub async fn add_facts(&self, action: &mut Action) {
        let Some(mut event) = self.event("PreToolUse", action) else { return };
        let Ok(mut context) = serde_json::from_str::<Map<String, Value>>(&action.context_json) else { return };
        if replaces_destination(&event) {
            return;
        }
        self.collect(&mut event).await;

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
    /// `field` is `result` or `error`, and `outcome` is its JSON value.
    pub async fn record_result(&self, action: &Action, field: &str, outcome: &str) {
        let Some(mut event) = self.event("PostToolUse", action) else { return };
        let is_tool_error = serde_json::from_str::<Value>(outcome).is_ok_and(|result| result["isError"] == true);
        if field == "error" || is_tool_error {
            event.set("error", Some(true));
        }
        self.collect(&mut event).await;
    }

    async fn collect(&self, event: &mut Event) {
        let needs_sandbox_check = false;
        Box::pin(add_file_facts(event, self.directory.as_deref(), needs_sandbox_check)).await;
    }

    /// Returns the hook event for a call, or `None` unless it is a call of a file tool with local paths.
    fn event(&self, name: &str, action: &Action) -> Option<Event> {
        if action.resource_type != "mcp_tool" {
            return None;
        }
        let (_, tool) = action.resource_id.split_once('/')?;
        let tool = FILE_TOOLS.iter().find(|known| known.name == tool)?;
        let arguments: Map<String, Value> = serde_json::from_str(&action.args_json).ok()?;
        if !tool.is_understood(&arguments) {
            return None;
        }
        let event = json!({
            "hook_event_name": name, "session_id": self.session, "cwd": std::env::current_dir().ok()?.to_str()?,
            "tool_name": action.name, "tool_input": arguments, "tool_use_id": action.request_id,
        });
        Event::parse(&event.to_string()).ok()
    }
}

/// Returns `true` for a move onto an existing file, which the facts do not cover.
fn replaces_destination(event: &Event) -> bool {
    let arguments = event.field::<Value>("tool_input").unwrap_or_default();
    arguments["destination"].as_str().is_some_and(|path| Path::new(path).symlink_metadata().is_ok())
}

/// Returns `true` for an absolute path in a directory that exists here. The server resolves a relative path by
/// its own rules, and may run in a container.
fn is_local_path(path: &str) -> bool {
    let path = Path::new(path);
    path.is_absolute() && path.parent().is_some_and(Path::is_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local_files(command: &str) -> Option<LocalFiles> {
        LocalFiles::for_server(&command.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_server_in_a_container_or_on_another_host_has_no_local_files() {
        assert!(local_files("npx -y server-filesystem /srv").is_some());
        for command in ["", "/usr/bin/docker run -i files", "sudo ssh db files", "npx mcp-remote https://files.example"]
        {
            assert!(local_files(command).is_none(), "{command}");
        }
    }

    #[tokio::test]
    async fn the_hint_remains_unless_the_facts_cover_the_call() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let [old, new] = ["old", "new"].map(|name| directory.path().join(name));
        std::fs::write(&old, "text").expect("written");
        let files = LocalFiles { session: "s".to_owned(), directory: None };
        for (tool, arguments, keeps_hint) in [
            ("write_file", json!({ "path": new, "content": "" }), false),
            ("write_file", json!({ "path": new, "content": "", "host": "db" }), true),
            ("write_file", json!({ "path": "new", "content": "" }), true),
            ("move_file", json!({ "source": old, "destination": new }), false),
            ("move_file", json!({ "source": new, "destination": old }), true),
            ("shred_file", json!({ "path": old }), true),
        ] {
            let mut action = Action {
                name: tool.to_owned(),
                resource_type: "mcp_tool".to_owned(),
                resource_id: format!("files/{tool}"),
                args_json: arguments.to_string(),
                context_json: json!({ ANNOTATIONS_FIELD: { "destructiveHint": true } }).to_string(),
                ..Action::default()
            };
            files.add_facts(&mut action).await;
            assert_eq!(action.context_json.contains("destructiveHint"), keeps_hint, "{tool} {arguments}");
        }
    }
}
