//! Offers the coding agents' sandboxes during `nethical hook install`, and keeps the profile's list
//! of enabled sandboxes up to date.

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::Context;
use itertools::Itertools;
use reqwest::Url;

use super::coding_agent::CodingAgent;
use super::installed::Installation;
use super::sandbox::{self, EnabledSandbox, ProtectedResources};
use super::settings;
use crate::connect::layout::{Layout, private_directories};
use crate::connect::{local, user_presence};
use crate::output::eprint_line;

/// Returns the paths and ports that a sandbox must protect in this installation.
///
/// # Errors
/// Fails if the environment names no home directory, or if sandbox settings cannot express a path.
pub fn protected_resources(installation: &Installation) -> anyhow::Result<ProtectedResources> {
    let mut hidden = private_directories()?;
    let clusters = installation.profile.endpoints.iter().filter_map(|url| local::development_cluster(url));
    hidden.extend(clusters.map(|cluster| cluster.data));

    let mut read_only = Vec::new();
    for coding_agent in [CodingAgent::ClaudeCode, CodingAgent::Codex] {
        read_only.push(sandbox::settings_path(coding_agent)?);
    }
    read_only.extend(installation.hooks.iter().map(|hook| hook.settings.clone()));

    let urls = installation.profile.endpoints.iter().filter_map(|endpoint| endpoint.parse::<Url>().ok());
    let local = urls.filter(|url| matches!(url.host_str(), Some("127.0.0.1" | "localhost" | "[::1]")));
    let ports = local.filter_map(|url| url.port()).collect();
    Ok(ProtectedResources { hidden: to_literal_paths(&hidden)?, read_only: to_literal_paths(&read_only)?, ports })
}

/// Converts paths to text without duplicates. Fails if an agent would read a path as a glob.
fn to_literal_paths(paths: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let mut texts = Vec::new();
    for path in paths.iter().unique() {
        let text = path.to_str().filter(|text| !text.contains(['*', '?', '[', '\\']));
        texts.push(text.with_context(|| format!("sandbox settings cannot name {}", path.display()))?.to_owned());
    }
    Ok(texts)
}

/// Enables, refreshes or disables an agent's sandbox after its hook has been installed, and tells the
/// user what is protected. `choice` is the value of `--sandbox`. Without it, an enabled sandbox
/// stays enabled, and otherwise a user at a terminal is asked.
///
/// # Errors
/// Fails if the agent's settings are malformed or cannot be written.
pub fn configure(
    coding_agent: CodingAgent,
    choice: Option<bool>,
    layout: &Layout,
    installation: &mut Installation,
) -> anyhow::Result<()> {
    let name = coding_agent.name();
    if !sandbox::is_supported(coding_agent) {
        eprint_line(&format!("note: Nethical cannot sandbox {name}, so its commands can read the admin token"));
        return Ok(());
    }

    let was_enabled = installation.sandbox(coding_agent).is_some();
    let should_enable = choice.unwrap_or_else(|| was_enabled || prompt_to_enable(coding_agent));
    if !should_enable {
        restore(coding_agent, layout, installation)?;
        eprint_line(&format!("to hide Nethical's files from commands, run `nethical hook install {name} --sandbox`"));
        return Ok(());
    }

    let path = enable(coding_agent, layout, installation)?;
    let caveat = if coding_agent == CodingAgent::Codex {
        "or if you start Codex with its own --sandbox flag or without a sandbox"
    } else {
        "or if a project's settings switch the sandbox off"
    };
    eprint_line(&format!(
        "the sandbox is enabled in {}; restart {name}. It hides the admin token from shell commands. It cannot hide \
         the token from MCP servers, from commands that you let leave the sandbox, {caveat}",
        path.display()
    ));
    Ok(())
}

/// Asks the user whether to enable an agent's sandbox. Returns `false` without a terminal.
fn prompt_to_enable(coding_agent: CodingAgent) -> bool {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return false;
    }
    if let Err(error) = sandbox::require_available(coding_agent) {
        eprint_line(&format!("the sandbox of {} cannot start: {error}", coding_agent.name()));
        return false;
    }
    user_presence::prompt_confirmation(&format!(
        "Enable the sandbox of {}? Its shell commands can then write only to the project, cannot read Nethical's \
         files, and need permission to use the network.",
        coding_agent.name()
    ))
}

/// Writes the sandbox settings, and returns the path of their file.
fn enable(coding_agent: CodingAgent, layout: &Layout, installation: &mut Installation) -> anyhow::Result<PathBuf> {
    let path = sandbox::settings_path(coding_agent)?;
    if installation.sandbox(coding_agent).is_some_and(|old| old.settings != path) {
        restore(coding_agent, layout, installation)?;
    }
    let mut enabled =
        installation.sandbox(coding_agent).cloned().unwrap_or_else(|| EnabledSandbox::new(coding_agent, path.clone()));
    let text = enabled.edit_settings(&protected_resources(installation)?)?;

    // Record the changes first, so that they can be undone even if this process is interrupted.
    installation.sandboxes.retain(|sandbox| sandbox.coding_agent != coding_agent);
    installation.sandboxes.push(enabled);
    installation.save(layout)?;
    settings::write_settings(&path, false, &text).with_context(|| format!("writing {}", path.display()))?;
    Ok(path)
}

/// Undoes the sandbox settings that [`configure`] wrote for this agent, if any.
///
/// # Errors
/// Fails if the agent's settings are malformed or cannot be written.
pub fn restore(coding_agent: CodingAgent, layout: &Layout, installation: &mut Installation) -> anyhow::Result<()> {
    let Some(enabled) = installation.sandbox(coding_agent) else { return Ok(()) };
    enabled.undo()?;
    installation.sandboxes.retain(|sandbox| sandbox.coding_agent != coding_agent);
    installation.save(layout)
}
