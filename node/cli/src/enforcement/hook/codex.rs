//! Determines whether Codex will run an installed hook.
//!
//! Codex silently skips a hook in a user's or a project's `hooks.json` until the user has trusted
//! it. It records that trust in its `config.toml`, as a hash of the hook's definition:
//!
//! ```toml
//! [hooks.state."/home/ann/.codex/hooks.json:pre_tool_use:0:0"]
//! trusted_hash = "sha256:…"
//! ```
//!
//! Hooks in `/etc/codex` need no trust. However, a user can switch off all hooks with
//! `features.hooks = false`, unless `/etc/codex/requirements.toml` requires that feature. This
//! describes Codex 0.177.3.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use nethical_protocol::sha256::Sha256;
use serde_json::{Value, json};

use super::coding_agent::CodingAgent;
use crate::files::{read_text, read_text_if_exists, replace_durably};

/// The file with settings that users of Codex cannot override.
pub const REQUIREMENTS_FILE: &str = "/etc/codex/requirements.toml";
const REQUIREMENTS_TEXT: &str = "# Written by `nethical hook install --system`.\n[features]\nhooks = true\n";
/// The path of a project's Codex configuration, relative to the current directory.
const PROJECT_CONFIG: &str = ".codex/config.toml";

/// Checks that the current user's Codex runs `entries`, which are in the file `settings`.
///
/// # Errors
/// Returns the reason why Codex would skip a hook, with a fix.
pub fn require_trust(settings: &Path, entries: &[(&str, Value)]) -> anyhow::Result<()> {
    // A project's hook is trusted in the user's configuration. Any other hook is in a directory that `CODEX_HOME`
    // can select, which may not be the current one.
    let project = settings.parent().filter(|directory| directory.ends_with(".codex")).and_then(Path::parent);
    let is_in_project = project.is_some_and(|project| std::env::var_os("HOME").is_none_or(|home| home != project));
    let user_settings = if is_in_project { CodingAgent::Codex.settings_path()? } else { settings.to_owned() };
    let config = user_settings.with_file_name("config.toml");
    for path in [config.as_path(), Path::new(PROJECT_CONFIG)] {
        let values = read_toml(path)?;
        ensure!(
            values["features"]["hooks"] != false && values["features"]["codex_hooks"] != false,
            "{} switches off all hooks. Remove the setting from [features].",
            path.display()
        );
    }

    let hooks: Value = serde_json::from_str(&read_text(settings)?).context("Codex cannot parse its hooks file")?;
    let config = read_toml(&config)?;
    // Codex resolves symbolic links in the path of its directory.
    let resolved = settings.parent().and_then(|directory| directory.canonicalize().ok());
    let resolved = resolved.zip(settings.file_name()).map(|(directory, name)| directory.join(name));
    for (event, entry) in entries {
        let mut paths = std::iter::once(settings).chain(resolved.as_deref());
        if !paths.any(|path| is_trusted(&config, path, &hooks, event, &entry["hooks"][0]["command"])) {
            bail!(
                "it has not trusted and enabled the {event} hook. Start Codex, and trust the hook when it asks or with /hooks."
            );
        }
    }
    Ok(())
}

/// Checks that no user can switch off Codex's hooks.
///
/// # Errors
/// Returns the setting that an administrator must add.
pub fn require_enforcement() -> anyhow::Result<()> {
    let requirements = read_toml(Path::new(REQUIREMENTS_FILE))?;
    ensure!(
        requirements["features"]["hooks"] == true,
        "any user can switch off its hooks. Add `hooks = true` under [features] in {REQUIREMENTS_FILE}."
    );
    Ok(())
}

/// Creates [`REQUIREMENTS_FILE`]. An existing file belongs to the administrator and is not changed.
pub fn enforce() -> anyhow::Result<()> {
    let path = Path::new(REQUIREMENTS_FILE);
    if !path.exists() {
        replace_durably(path, REQUIREMENTS_TEXT.as_bytes(), 0o644)
            .with_context(|| format!("writing {REQUIREMENTS_FILE}"))?;
    }
    Ok(())
}

/// Deletes [`REQUIREMENTS_FILE`] if [`enforce`] created it and it has not been edited.
pub fn stop_enforcing() -> anyhow::Result<()> {
    if read_text_if_exists(Path::new(REQUIREMENTS_FILE))?.as_deref() == Some(REQUIREMENTS_TEXT) {
        std::fs::remove_file(REQUIREMENTS_FILE).with_context(|| format!("removing {REQUIREMENTS_FILE}"))?;
    }
    Ok(())
}

/// Reads a TOML file as a JSON value, which is null if there is no such file.
pub fn read_toml(path: &Path) -> anyhow::Result<Value> {
    let Some(text) = read_text_if_exists(path)? else { return Ok(Value::Null) };
    toml::from_str(&text).with_context(|| format!("parsing {}", path.display()))
}

/// Returns `true` if `config` trusts a handler for `event` that runs `command`. `hooks` is the
/// content of the hooks file at `path`.
fn is_trusted(config: &Value, path: &Path, hooks: &Value, event: &str, command: &Value) -> bool {
    let name = snake_case(event);
    let mut groups = hooks["hooks"][event].as_array().into_iter().flatten().enumerate();
    groups.any(|(group_index, group)| {
        let mut handlers = group["hooks"].as_array().into_iter().flatten().enumerate();
        handlers.any(|(index, handler)| {
            let state = &config["hooks"]["state"][format!("{}:{name}:{group_index}:{index}", path.display())];
            handler["command"] == *command
                && state["enabled"] != false
                && state["trusted_hash"] == handler_hash(&name, handler)
        })
    })
}

/// Returns the hash that Codex computes for a synchronous handler without a matcher: the SHA-256 of
/// its definition as compact JSON with sorted keys.
fn handler_hash(event: &str, handler: &Value) -> String {
    let handler =
        json!({ "async": false, "command": handler["command"], "timeout": handler["timeout"], "type": "command" });
    let identity = json!({ "event_name": event, "hooks": [handler] });
    format!("sha256:{}", hex::encode(Sha256::digest(identity.to_string())))
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for character in name.chars() {
        if character.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(character.to_ascii_lowercase());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trust_applies_to_one_command_at_one_position() {
        // Codex 0.177.3 reported this hash for this command.
        let known = "sha256:cf76847715ba15dde18369190e8932a44c458f629b58f4c7a65fe0cf19cb566c";
        let command = "/opt/nethical hook run codex || exit 2";
        let trusts = |command: &str, position: &str, more: &str| {
            let text = format!("[hooks.state.\"/h.json:pre_tool_use:{position}\"]\ntrusted_hash = \"{known}\"\n{more}");
            let config: Value = toml::from_str(&text).expect("TOML");
            let own = json!({ "hooks": [{ "type": "command", "command": command, "timeout": 10 }] });
            let hooks = json!({ "hooks": { "PreToolUse": [{ "hooks": [{ "command": "lint" }] }, own] } });
            is_trusted(&config, Path::new("/h.json"), &hooks, "PreToolUse", &json!(command))
        };

        assert!(trusts(command, "1:0", ""));
        assert!(!trusts(command, "0:0", ""));
        assert!(!trusts(command, "1:0", "enabled = false"));
        assert!(!trusts("/new/nethical hook run codex || exit 2", "1:0", ""));
    }
}
