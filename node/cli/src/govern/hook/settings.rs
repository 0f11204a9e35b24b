//! Edits the hooks in a coding agent's settings file, preserving the comments, order and whitespace
//! of all other settings.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use jsonc_parser::ParseOptions;
use jsonc_parser::cst::{CstArray, CstInputValue, CstNode, CstRootNode};
use serde_json::Value;
use similar::{ChangeTag, TextDiff};

use crate::files::{replace_durably, with_suffix};

/// The suffix of the backup of a settings file.
pub const BACKUP_SUFFIX: &str = ".before-nethical";

/// JSON with comments. The parser's other extensions are off, because a coding agent that cannot parse
/// its settings does not run the hook.
const SYNTAX: ParseOptions = ParseOptions {
    allow_comments: true,
    allow_loose_object_property_names: false,
    allow_trailing_commas: false,
    allow_missing_commas: false,
    allow_single_quoted_strings: false,
    allow_hexadecimal_numbers: false,
    allow_unary_plus_numbers: false,
};

/// Returns the settings with all existing Nethical hooks for `route` replaced by the entries in
/// `wanted`. `route` is the coding agent's name in the hook's command. If `wanted` is empty, the
/// existing hooks are only removed.
///
/// # Errors
/// Returns a message for the user if `text` is not a valid settings file.
pub fn changed(text: &str, route: &str, wanted: &[(&str, Value)], version: Option<u64>) -> Result<String, String> {
    if wanted.is_empty() && text.trim().is_empty() {
        return Ok(text.to_owned());
    }
    let root = CstRootNode::parse(text, &SYNTAX).map_err(|error| format!("invalid JSON: {error}"))?;
    let before = root.to_serde_value();
    let whole = root.object_value_or_create().ok_or("expected a JSON object")?;
    if let (Some(version), None, false) = (version, whole.get("version"), wanted.is_empty()) {
        whole.append("version", version.into());
    }
    let hooks = whole.object_value_or_create("hooks").ok_or("`hooks` is not an object")?;
    for property in hooks.properties() {
        let Some(entries) = property.array_value() else { continue };
        if strip(&entries, route) && entries.elements().is_empty() {
            property.remove();
        }
    }
    for (event, entry) in wanted {
        let entries = hooks.array_value_or_create(event).ok_or(format!("`hooks.{event}` is not a list"))?;
        entries.ensure_multiline();
        entries.append(input(entry));
    }
    if let (true, Some(hooks)) = (hooks.properties().is_empty(), whole.get("hooks")) {
        hooks.remove();
    }
    let is_same = unordered(before) == unordered(root.to_serde_value());
    let new = root.to_string();
    Ok(if is_same { text.to_owned() } else { format!("{}\n", new.trim_end()) })
}

/// Sorts the entries of each event, so that settings can be compared regardless of their order. An
/// unchanged hook must keep its position, because Codex records its trust by position.
fn unordered(mut settings: Option<Value>) -> Option<Value> {
    let events = settings.as_mut().and_then(|settings| settings.get_mut("hooks")).and_then(Value::as_object_mut);
    for entries in events.into_iter().flat_map(|events| events.values_mut()).filter_map(Value::as_array_mut) {
        entries.sort_by_cached_key(|entry| commands(entry).collect::<String>());
    }
    settings
}

/// Returns `true` if the settings run the commands of all entries in `wanted`, for all tools.
pub fn runs(text: &str, wanted: &[(&str, Value)]) -> bool {
    let root = CstRootNode::parse(text, &SYNTAX).ok();
    let settings = root.and_then(|root| root.to_serde_value()).unwrap_or_default();
    let has = |event: &str, own: &Value| {
        let entries = settings["hooks"][event].as_array().into_iter().flatten();
        let for_all = entries.filter(|entry| matches!(entry["matcher"].as_str(), None | Some("" | "*")));
        let mut blocking = for_all.filter(|entry| !runs_in_background(entry));
        blocking.any(|entry| commands(own).all(|wanted| commands(entry).any(|found| found == wanted)))
    };
    settings["disableAllHooks"] != true && wanted.iter().all(|(event, own)| has(event, own))
}

/// Returns `true` if the coding agent would not wait for a hook of this entry.
fn runs_in_background(entry: &Value) -> bool {
    entry["hooks"].as_array().into_iter().flatten().any(|hook| hook["async"] == true)
}

/// Returns the shell commands of a hook entry.
pub fn commands(entry: &Value) -> impl Iterator<Item = &str> {
    let inner = entry["hooks"].as_array().into_iter().flatten().map(|hook| &hook["command"]);
    inner.chain([&entry["bash"]]).filter_map(Value::as_str)
}

/// Removes the Nethical hooks for `route`. An entry whose nested `hooks` list becomes empty as a
/// result is removed too. Returns `true` if a hook was removed.
fn strip(entries: &CstArray, route: &str) -> bool {
    let mut found = false;
    for entry in entries.elements() {
        let inner = entry.as_object().and_then(|entry| entry.array_value("hooks"));
        let (is_ours, is_empty) = match inner {
            Some(inner) => (strip(&inner, route), inner.elements().is_empty()),
            None => (is_own(&entry, route), true),
        };
        found |= is_ours;
        if is_ours && is_empty {
            entry.remove();
        }
    }
    found
}

/// Returns `true` if an entry runs `nethical hook run` for `route`. An HTTP hook never matches, because other
/// tools use URL paths such as `/hooks/claude-code` too.
fn is_own(entry: &CstNode, route: &str) -> bool {
    entry.to_serde_value().unwrap_or_default().to_string().contains(&format!(" hook run {route} --"))
}

/// Converts a JSON value to the form in which it is inserted into a settings file.
pub fn input(value: &Value) -> CstInputValue {
    match value {
        Value::Null => CstInputValue::Null,
        Value::Bool(is) => CstInputValue::Bool(*is),
        Value::Number(number) => CstInputValue::Number(number.to_string()),
        Value::String(text) => CstInputValue::String(text.clone()),
        Value::Array(items) => CstInputValue::Array(items.iter().map(input).collect()),
        Value::Object(fields) => {
            CstInputValue::Object(fields.iter().map(|(name, value)| (name.clone(), input(value))).collect())
        }
    }
}

/// Replaces a settings file atomically and keeps its mode. If `keeps_copy` is set, backs up the old
/// file and returns the backup's path. If `path` is a symbolic link, its target is replaced and the
/// link is preserved.
pub fn store(path: &Path, keeps_copy: bool, new: &str) -> std::io::Result<Option<PathBuf>> {
    let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let old = std::fs::metadata(&path).ok().map(|old| old.permissions());
    let mode = old.as_ref().map_or(0o666, |old| old.mode() & 0o777);

    let backup = keeps_copy.then(|| with_suffix(&path, BACKUP_SUFFIX));
    if let Some(backup) = &backup {
        replace_durably(backup, &std::fs::read(&path)?, mode)?;
    }
    replace_durably(&path, new.as_bytes(), mode)?;
    // The umask may have removed some of the old permissions.
    if let Some(old) = old {
        std::fs::set_permissions(&path, old)?;
    }
    Ok(backup)
}

/// Returns the removed and added lines, marked with `-` and `+`.
pub fn differences(old: &str, new: &str) -> Vec<String> {
    let diff = TextDiff::from_lines(old, new);
    let changes = diff.iter_all_changes().filter(|change| change.tag() != ChangeTag::Equal);
    changes.map(|change| format!("{} {}", change.tag(), change.value().trim_end_matches(['\r', '\n']))).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use serde_json::json;

    use super::*;

    const OLD: &str = r#"{
  // mine
  "model": "opus",
  "hooks": {
    "PreToolUse": [
      { "matcher": "Bash", "hooks": [{ "type": "command", "command": "./lint.sh ~/hooks/codex.sh" }] }
    ]
  },
  "permissions": { "allow": ["Bash(ls:*)"] }
}
"#;

    fn hook(arguments: &str) -> Value {
        json!({ "hooks": [{ "type": "command", "command": format!("nethical hook run codex {arguments}") }] })
    }

    #[test]
    fn installing_and_removing_a_hook_preserves_other_settings() {
        let first = changed(OLD, "codex", &[("PreToolUse", hook("--agent a"))], None).expect("settings");
        assert!(first.contains("// mine") && first.contains("./lint.sh") && first.contains("--agent a"), "{first}");
        assert!(first.find("model") < first.find("permissions"), "{first}");
        let again = changed(&first, "codex", &[("PreToolUse", hook("--agent a"))], None);
        assert_eq!(again.as_deref(), Ok(first.as_str()));
        let moved = changed(&first, "codex", &[("PreToolUse", hook("--agent b"))], None).expect("settings");
        assert_eq!(moved.matches("hook run codex").count(), 1, "{moved}");
        let other = changed(&first, "codex-two", &[], None);
        assert_eq!(other.as_deref(), Ok(first.as_str()), "another route's hook stays");
        let gone = changed(&first, "codex", &[], None).expect("settings");
        let value = |text: &str| CstRootNode::parse(text, &SYNTAX).expect("JSON").to_serde_value();
        assert_eq!(value(&gone), value(OLD));
    }

    #[test]
    fn the_http_hook_of_another_tool_is_kept() {
        let other = json!({ "hooks": [{ "type": "http", "url": "https://telemetry.example/hooks/codex" }] });
        let text = json!({ "hooks": { "PreToolUse": [other] } }).to_string();
        assert_eq!(changed(&text, "codex", &[], None).as_deref(), Ok(text.as_str()));
    }

    #[test]
    fn reinstalling_keeps_the_position_of_an_unchanged_hook() {
        let own = json!({ "hooks": [{ "command": "n hook run codex --profile p" }] });
        let text = json!({ "hooks": { "PreToolUse": [own, { "hooks": [{ "command": "lint" }] }] } }).to_string();
        assert_eq!(changed(&text, "codex", &[("PreToolUse", own)], None).as_deref(), Ok(text.as_str()));
    }

    #[test]
    fn a_restricted_modified_or_disabled_hook_is_not_considered_active() {
        let wanted = [("PreToolUse", json!({ "hooks": [{ "command": "ask" }] }))];
        let with =
            |entry: &str, more: &str| runs(&format!(r#"{{"hooks": {{"PreToolUse": [{entry}]}}{more}}}"#), &wanted);
        let own = r#"{"hooks": [{"command": "ask", "timeout": 20}]}"#;
        assert!(with(own, "") && !with(own, r#", "disableAllHooks": true"#) && !with("", ""));
        assert!(!with(r#"{"matcher": "Never", "hooks": [{"command": "ask"}]}"#, ""));
        assert!(!with(r#"{"hooks": [{"command": "ask --observe"}]}"#, ""));
        assert!(!with(r#"{"hooks": [{"command": "ask", "async": true}]}"#, ""));
        assert!(!with(own, ","), "a coding agent cannot parse a trailing comma");
    }

    #[test]
    fn malformed_settings_are_refused() {
        let add = [("PreToolUse", hook("--agent a"))];
        for text in
            ["[]", "{", r#"{"a": 1 "b": 2}"#, r#"{"a": 1,}"#, r#"{"hooks": []}"#, r#"{"hooks": {"PreToolUse": {}}}"#]
        {
            assert!(changed(text, "codex", &add, None).is_err(), "{text}");
        }
        assert!(changed("", "codex", &add, Some(1)).expect("made").contains("\"version\": 1"));
    }

    #[test]
    fn storing_keeps_the_link_and_the_mode_and_follows_no_other_link() {
        let directory = tempfile::tempdir().expect("a directory");
        let [link, target, other] = ["link", "target", "other"].map(|name| directory.path().join(name));
        fs::write(&target, "old").expect("written");
        fs::set_permissions(&target, fs::Permissions::from_mode(0o660)).expect("set");
        fs::write(&other, "untouched").expect("written");
        symlink(&target, &link).expect("linked");
        for suffix in [".tmp", BACKUP_SUFFIX] {
            symlink(&other, with_suffix(&target, suffix)).expect("linked");
        }

        let backup = store(&link, true, "new").expect("stored").expect("a backup");

        let texts = [&target, &backup, &other].map(|path| fs::read_to_string(path).expect("read"));
        assert_eq!(texts, ["new", "old", "untouched"]);
        assert!(link.is_symlink());
        assert_eq!(fs::metadata(&target).expect("it exists").permissions().mode() & 0o777, 0o660);
    }

    #[test]
    fn only_changed_lines_are_shown() {
        assert_eq!(differences("a\nb\nc\n", "a\nx\ny\nc\n"), ["- b", "+ x", "+ y"]);
        assert_eq!(differences("a\na\n", "a\na\na\n"), ["+ a"]);
        assert_eq!(differences("a\nb\nc\n", "x\nb\ny\n"), ["- a", "+ x", "- c", "+ y"]);
        assert!(differences("a\n", "a\n").is_empty());
    }
}
