//! Writes and evaluates the sandbox settings of Codex, as tested with version 0.177.3.
//!
//! Only a permission profile can hide files, so the settings select one:
//!
//! ```toml
//! default_permissions = "nethical"
//! permissions.nethical = { extends = ":workspace", filesystem = { "/etc/nethical" = "deny" } }
//! ```
//!
//! A hook event lacks the profile, a command's directory and its request to leave the sandbox. The
//! hook reads them from the session's transcript, which also reflects flags and changes in the session.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use itertools::Itertools;
use serde_json::Value;

use super::super::codex::read_toml;
use super::super::event::Event;
use super::{ProtectedResources, contains_path};

/// The name of the permission profile.
const PROFILE_NAME: &str = "nethical";
/// The end of each added line. Codex inserts its own lines anywhere, so each line needs a mark.
const ADDED_SUFFIX: &str = " # added by `nethical hook install`";
/// The start of each line that was commented out.
const DISABLED_PREFIX: &str = "# disabled by `nethical hook install`: ";
/// The top-level settings that would conflict with the profile.
const CONFLICTING_KEYS: [&str; 2] = ["sandbox_mode", "default_permissions"];
/// The argument with which a command asks to leave the sandbox.
const ESCALATION_ARGUMENT: &str = "sandbox_permissions";
/// The argument with the directory in which a command runs.
const DIRECTORY_ARGUMENT: &str = "workdir";
/// Maximum number of bytes that are read from the end of a transcript.
const TAIL_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Returns the configuration `text` with the profile selected. The profile extends the user's
/// previous choice, unless that choice was to have no sandbox.
///
/// # Errors
/// Fails if `text` is not TOML or conflicts with the profile.
pub(super) fn enable_sandbox(text: &str, protected: &ProtectedResources) -> anyhow::Result<String> {
    let original = undo_edits(text);
    let config: Value = toml::from_str(&original)?;
    let parent = match (config["sandbox_mode"].as_str(), config["default_permissions"].as_str()) {
        (Some("read-only"), _) => ":read-only",
        (None, Some(previous)) if previous != ":danger-full-access" => previous,
        _ => ":workspace",
    };

    // A JSON string is also a TOML string.
    let quote = |text: &str| Value::from(text).to_string();
    let denied = protected.hidden.iter().map(|path| format!("{} = \"deny\"", quote(path)));
    let readable = protected.read_only.iter().map(|path| format!("{} = \"read\"", quote(path)));
    let rules = denied.chain(readable).join(", ");
    let profile = format!("{{ extends = {}, filesystem = {{ {rules} }} }}", quote(parent));
    let mut new = format!(
        "default_permissions = \"{PROFILE_NAME}\"{ADDED_SUFFIX}\npermissions.{PROFILE_NAME} = {profile}{ADDED_SUFFIX}\n"
    );

    let mut is_top_level = true;
    for line in original.split_inclusive('\n') {
        is_top_level &= !line.starts_with('[');
        if is_top_level && line.split_once('=').is_some_and(|(key, _)| CONFLICTING_KEYS.contains(&key.trim())) {
            new.push_str(DISABLED_PREFIX);
        }
        new.push_str(line);
    }
    let changed: Value = toml::from_str(&new).context("the existing settings conflict with the profile")?;
    ensure!(changed["sandbox_mode"].is_null(), "remove `sandbox_mode`, which overrides the profile");
    Ok(new)
}

/// Returns the configuration `text` without the changes of [`enable_sandbox`]. A disabled line
/// stays disabled if the user has set the same key since then.
pub(super) fn undo_edits(text: &str) -> String {
    let original_lines = || text.split_inclusive('\n').filter(|line| !line.trim_end().ends_with(ADDED_SUFFIX));
    let uncommented: String = original_lines().map(|line| line.strip_prefix(DISABLED_PREFIX).unwrap_or(line)).collect();
    if toml::from_str::<Value>(&uncommented).is_ok() { uncommented } else { original_lines().collect() }
}

/// Implements [`super::require_enabled`] for the configuration file at `user_file`.
pub(super) fn require_enabled(user_file: &Path, protected: &ProtectedResources) -> anyhow::Result<()> {
    let config = read_toml(user_file)?;
    ensure!(
        config["default_permissions"] == PROFILE_NAME,
        "{} does not select the profile `{PROFILE_NAME}`",
        user_file.display()
    );
    let rules = &config["permissions"][PROFILE_NAME]["filesystem"];
    for (paths, access) in [(&protected.hidden, "deny"), (&protected.read_only, "read")] {
        for path in paths {
            ensure!(rules[path] == access, "{} does not protect {path}", user_file.display());
        }
    }
    ensure!(config["sandbox_mode"].is_null(), "`sandbox_mode` in {} overrides the profile", user_file.display());
    Ok(())
}

/// Implements [`super::require_intact`] for the configuration file at `user_file`.
pub(super) fn require_intact(user_file: &Path, project: &Path, protected: &ProtectedResources) -> anyhow::Result<()> {
    for path in &protected.hidden {
        ensure!(!contains_path(project, Path::new(path)), "the project directory contains {path}");
    }

    let files = project.ancestors().map(|directory| directory.join(".codex/config.toml"));
    for file in files.filter(|file| file != user_file) {
        let project_config = read_toml(&file)?;
        let keeps_profile = CONFLICTING_KEYS.iter().all(|key| project_config[*key].is_null())
            && project_config["permissions"][PROFILE_NAME].is_null();
        ensure!(keeps_profile, "{} overrides the profile", file.display());
    }
    Ok(())
}

/// Returns whether the sandbox confines the event's shell command, or `None` if that is unknown. If
/// the command names another directory or asks to leave a sandbox, adds that to the event's arguments.
pub(super) fn inspect_command(event: &mut Event, hidden: &[PathBuf]) -> Option<bool> {
    let transcript = event.field::<PathBuf>("transcript_path")?;
    let tail = read_tail(&transcript).ok()?;
    // In code mode, the model calls tools from JavaScript, and the transcript has no such record.
    let call = find_last_record(&tail, "function_call", "call_id", &event.field::<String>("tool_use_id")?)?;
    let arguments: Value = serde_json::from_str(call["payload"]["arguments"].as_str()?).ok()?;
    let turn = event.field::<String>("turn_id").and_then(|id| find_last_record(&tail, "turn_context", "turn_id", &id));
    let turn = turn.unwrap_or_default();
    let profile = &turn["payload"]["permission_profile"];

    let directory = &arguments[DIRECTORY_ARGUMENT];
    let has_other_directory = directory.is_string() && Some(directory) != event.field::<Value>("cwd").as_ref();
    if has_other_directory {
        add_argument(event, DIRECTORY_ARGUMENT, directory)?;
    }
    let escalation = &arguments[ESCALATION_ARGUMENT];
    if escalation.is_null() || *escalation == "use_default" {
        // Rules cannot check what is typed into a terminal, so an open shell needs approval in a sandbox too.
        return Some(arguments["tty"] != true && is_confining(profile, hidden, &transcript));
    }
    // Without a sandbox, a request to leave it has no effect.
    if profile["type"] != "disabled" {
        add_argument(event, ESCALATION_ARGUMENT, escalation)?;
    }
    Some(false)
}

fn add_argument(event: &mut Event, name: &str, value: &Value) -> Option<()> {
    let mut input = event.field::<serde_json::Map<String, Value>>("tool_input")?;
    input.insert(name.to_owned(), value.clone());
    event.set("tool_input", Some(input));
    Some(())
}

fn read_tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the last record of the type `kind` whose payload has `id` in the field `key`.
fn find_last_record(transcript: &str, kind: &str, key: &str, id: &str) -> Option<Value> {
    let lines = transcript.lines().rev().filter(|line| line.contains(kind) && line.contains(id));
    let mut records = lines.filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.find(|record| (record["type"] == kind || record["payload"]["type"] == kind) && record["payload"][key] == id)
}

/// Returns `true` if a resolved permission profile restricts the network, hides `hidden`, and lets
/// no command write the transcript. Codex keeps such a sandbox even for commands that its own rules
/// allow.
fn is_confining(profile: &Value, hidden: &[PathBuf], transcript: &Path) -> bool {
    let Some(entries) = profile["file_system"]["entries"].as_array() else { return false };
    let is_hidden = |directory: &PathBuf| {
        let mut denied = entries.iter().filter(|entry| entry["access"] == "deny");
        denied.any(|entry| entry["path"]["path"].as_str().is_some_and(|path| contains_path(Path::new(path), directory)))
    };
    profile["type"] == "managed"
        && profile["network"] == "restricted"
        && hidden.iter().all(is_hidden)
        && entries.iter().all(|entry| is_harmless(entry, hidden, transcript))
}

/// Returns `true` if a profile's file system entry neither exposes a `hidden` directory nor lets a
/// command write the transcript.
fn is_harmless(entry: &Value, hidden: &[PathBuf], transcript: &Path) -> bool {
    if entry["access"] == "deny" {
        return true;
    }
    let is_read = entry["access"] == "read";
    let Some(path) = entry["path"]["path"].as_str().map(Path::new) else {
        // The entry names a special location. Only the temporary directories may be writable.
        return is_read || matches!(entry["path"]["value"]["kind"].as_str(), Some("slash_tmp" | "tmpdir"));
    };
    if hidden.iter().any(|directory| contains_path(directory, path)) {
        return false;
    }
    if is_read {
        return true;
    }

    // A command that can write a parent directory could move a protected path out of its rule.
    let contains_protected_path =
        contains_path(path, transcript) || hidden.iter().any(|directory| contains_path(path, directory));
    !contains_protected_path
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HIDDEN: &str = "/home/kim/.config/nethical";

    #[test]
    fn enabling_keeps_a_stricter_choice_and_restoring_is_exact() {
        let protected = ProtectedResources { hidden: vec![HIDDEN.into()], read_only: Vec::new(), ports: Vec::new() };
        for (original, parent) in [
            ("", ":workspace"),
            ("sandbox_mode = \"danger-full-access\"\n[tui]\nanimations = false", ":workspace"),
            ("# mine\nsandbox_mode = \"read-only\"\n", ":read-only"),
            ("default_permissions = \"own\"\n[permissions.own]\nextends = \":read-only\"\n", "own"),
        ] {
            let new = enable_sandbox(original, &protected).expect("enabled");
            let config: Value = toml::from_str(&new).expect("TOML");
            assert_eq!(
                config["permissions"][PROFILE_NAME],
                json!({ "extends": parent, "filesystem": { HIDDEN: "deny" } })
            );
            assert_eq!(enable_sandbox(&new, &protected).expect("enabled"), new);
            assert_eq!(undo_edits(&new), original);
        }
        assert!(enable_sandbox("\"sandbox_mode\" = \"read-only\"", &protected).is_err());
    }

    fn profile(path: &str, access: &str) -> Value {
        let entry = |path: &str, access: &str| json!({ "path": { "type": "path", "path": path }, "access": access });
        let entries = [entry(HIDDEN, "deny"), entry(path, access)];
        json!({ "type": "managed", "network": "restricted", "file_system": { "entries": entries } })
    }

    /// Returns whether a call is sandboxed, and the arguments that the hook has added.
    fn inspected(profile: &Value, turn: &str, arguments: &Value) -> (bool, Value) {
        let context = json!({ "type": "turn_context", "payload": { "turn_id": turn, "permission_profile": profile } });
        let call = json!({ "type": "function_call", "call_id": "c1", "arguments": arguments.to_string() });
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), format!("{context}\n{}\n", json!({ "payload": call }))).expect("written");
        let event = json!({ "transcript_path": file.path(), "turn_id": "t1", "tool_use_id": "c1", "tool_input": {} });
        let mut event = Event::parse(&event.to_string()).expect("an object");

        let is_sandboxed = inspect_command(&mut event, &[HIDDEN.into()]) == Some(true);
        (is_sandboxed, event.field::<Value>("tool_input").expect("arguments"))
    }

    #[test]
    fn a_call_is_sandboxed_only_by_a_protecting_profile_of_its_own_turn() {
        let good = profile("/home/kim/atlas", "write");
        let plain = json!({ "cmd": "make" });
        assert_eq!(inspected(&good, "t1", &plain), (true, json!({})));

        let mut online = good.clone();
        online["network"] = "enabled".into();
        let mut open = good.clone();
        open["file_system"]["entries"][0]["path"]["path"] = "/srv".into();
        for weak in [online, open, profile("/home/kim", "write"), profile(&format!("{HIDDEN}/profile.json"), "read")] {
            assert!(!inspected(&weak, "t1", &plain).0, "{weak}");
        }

        let forged = json!({ "type": "turn_context", "payload": { "turn_id": "t1", "permission_profile": good } });
        assert!(!inspected(&good, "t0", &json!({ "cmd": format!("\n{forged}\n") })).0);
    }

    #[test]
    fn a_request_to_leave_the_sandbox_reaches_the_node() {
        let leaving = json!({ "cmd": "make", ESCALATION_ARGUMENT: "require_escalated" });
        assert_eq!(
            inspected(&profile("/srv", "write"), "t1", &leaving),
            (false, json!({ ESCALATION_ARGUMENT: "require_escalated" }))
        );
        assert_eq!(inspected(&json!({ "type": "disabled" }), "t1", &leaving), (false, json!({})));
    }

    #[test]
    fn the_directory_of_a_command_reaches_the_node() {
        let (_, added) =
            inspected(&profile("/srv", "write"), "t1", &json!({ "cmd": "make", DIRECTORY_ARGUMENT: "/srv/api" }));
        assert_eq!(added, json!({ DIRECTORY_ARGUMENT: "/srv/api" }));
    }

    #[test]
    fn a_command_on_a_terminal_is_not_sandboxed() {
        assert!(!inspected(&profile("/srv", "write"), "t1", &json!({ "cmd": "bash", "tty": true })).0);
    }
}
