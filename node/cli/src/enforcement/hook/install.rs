//! `nethical hook install` installs the binary and the profile, sets up a local node if one is
//! needed, and adds the hook to the settings of coding agents. `nethical hook uninstall` reverses
//! these steps.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use itertools::Itertools;
use serde::Serialize;
use serde_json::Value;

use nethical_protocol::request::Mode;

use super::client::{HookClient, HookOptions};
use super::coding_agent::{self, CodingAgent};
use super::connection::ConnectionArgs;
use super::installed::{self, Installation, InstalledHook};
use super::laptop::{self, LaptopNode};
use super::runner::{self, Runner};
use super::settings::BACKUP_SUFFIX;
use super::{binary, codex, sandbox, sandbox_setup, service, settings, system};
use crate::connect::layout::{Layout, config_directory, data_directory};
use crate::connect::on_demand::{OnDemandNode, check_node_format};
use crate::connect::profile::Profile;
use crate::connect::{local, user_presence};
use crate::files::with_suffix;
use crate::output::{Exit, Format, eprint_line, exit_error, print_line, unreadable_file_error};

const USER_INSTALL_NOTE: &str = "note: coding agents run as you. Nethical blocks the tampering that it recognises, but \
    an agent outside a sandbox can run code that reads your credentials, approves its own actions, changes the policy \
    or removes the hook. To prevent this on Linux, use `sudo nethical hook install --system`";
const SYSTEM_INSTALL_NOTE: &str = "note: approve actions with `sudo nethical approval approve ID --approver NAME`. \
    This installation protects itself only from agents that cannot become root, so sudo must ask for a password";

/// See `nethical hook install --help`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    #[command(flatten)]
    settings_args: SettingsArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    options: HookOptions,
    /// Put the local node's tenant into observe mode, in which verdicts are recorded but only holds
    /// (kill switches) are enforced. This affects all of its hooks and MCP guards.
    #[arg(long)]
    observe: bool,
    /// Enable the built-in sandboxes of Claude Code and Codex, and hide Nethical's files from them.
    /// `--sandbox=false` undoes this. Default: keep an enabled sandbox, or else ask on a terminal.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(conflicts_with_all = ["system", "dry_run"])]
    sandbox: Option<bool>,
}

/// See `nethical hook uninstall --help`.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    #[command(flatten)]
    settings_args: SettingsArgs,
    /// Remove all hooks, and also delete the installed binary, the profile, your stored logins, the
    /// pinned MCP tool definitions, and the local node with its audit trail and keys.
    #[arg(long, conflicts_with = "coding_agent")]
    purge: bool,
}

/// The flags that select which settings files to change.
#[derive(Debug, Args)]
pub struct SettingsArgs {
    /// Coding agent whose settings to change. Default: all coding agents installed for this user.
    #[arg(value_enum, value_name = "CODING_AGENT")]
    coding_agent: Option<CodingAgent>,
    /// Path of the coding agent's settings file. Default: its user-level settings file.
    #[arg(long, value_name = "FILE", requires = "coding_agent")]
    settings: Option<PathBuf>,
    /// Change the system installation, which governs all users of this machine and which only root
    /// can change. Requires Linux with systemd. Supports claude-code, codex and gemini.
    #[arg(long, conflicts_with = "settings")]
    system: bool,
    /// Show how the coding agent's settings would change, without changing them.
    #[arg(long)]
    dry_run: bool,
}

/// A change to a settings file, as printed by `-o json`.
#[derive(Debug, Serialize)]
struct SettingsChange {
    settings: PathBuf,
    changed: bool,
    /// Path of the backup of the original file, if one was made.
    backup: Option<PathBuf>,
    #[serde(skip)]
    lines: Vec<String>,
}

impl SettingsArgs {
    /// Returns the selected installation, and checks that this process may change it.
    fn layout(&self) -> anyhow::Result<Layout> {
        if !self.system {
            return Layout::user();
        }
        if !self.dry_run {
            system::prepare_as_root()?;
        }
        Ok(Layout::system())
    }

    /// Returns the selected coding agents, each with the absolute path of its settings file. If no
    /// agent is named, the result includes the `installed` hooks.
    fn targets(&self, installed: &[InstalledHook]) -> anyhow::Result<Vec<(CodingAgent, PathBuf)>> {
        let target = |coding_agent: CodingAgent| -> anyhow::Result<(CodingAgent, PathBuf)> {
            let path = match &self.settings {
                Some(path) => path.clone(),
                None if self.system => coding_agent.managed_settings_path()?,
                None => coding_agent.settings_path()?,
            };
            Ok((coding_agent, std::path::absolute(path)?))
        };
        if let Some(coding_agent) = self.coding_agent {
            return Ok(vec![target(coding_agent)?]);
        }

        // A system installation covers all supported agents, because any user may install one later.
        let is_selected = |coding_agent: &CodingAgent| {
            if self.system { coding_agent.managed_settings_path().is_ok() } else { coding_agent.is_installed() }
        };
        let detected = CodingAgent::value_variants().iter().copied().filter(is_selected).map(target);
        let detected = detected.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(detected
            .into_iter()
            .chain(installed.iter().map(|hook| (hook.coding_agent, hook.settings.clone())))
            .unique()
            .collect())
    }
}

/// Runs `nethical hook install`.
pub async fn install(args: InstallArgs, format: Format) -> anyhow::Result<()> {
    let layout = args.settings_args.layout()?;
    let is_dry_run = args.settings_args.dry_run;
    let _lock = (!is_dry_run).then(|| installed::lock(&layout)).transpose()?;
    let saved = Installation::load(&layout.profile)?;
    let (mut planned, hooks) = plan_installation(&args, &layout, &saved)?;

    // Fail on a malformed settings file before anything is changed.
    let apply = |is_dry_run: bool| -> anyhow::Result<Vec<SettingsChange>> {
        hooks
            .iter()
            .map(|hook| update_settings(hook.coding_agent, &hook.settings, &hook.entries(), is_dry_run))
            .collect()
    };
    let preview = apply(true)?;
    if is_dry_run {
        return print_changes(&preview, true, format);
    }

    // A coding agent may add a hook, but must not change an existing one or a sandbox, or start observe mode.
    if let Some(indicator) = user_presence::detect_coding_agent()
        && (args.sandbox.is_some() || args.observe || !is_additive(&layout, &saved, &planned, &hooks)?)
    {
        return Err(person_required_error(indicator));
    }
    if layout.is_system {
        let mut paths = [&layout.binary, &layout.profile].into_iter().chain(hooks.iter().map(|hook| &hook.settings));
        paths.try_for_each(|path| system::require_protected(path))?;
    }

    let coding_agents: Vec<CodingAgent> = hooks.iter().map(|hook| hook.coding_agent).unique().collect();
    if args.sandbox == Some(true) {
        require_sandboxes(&coding_agents)?;
    }
    Box::pin(require_working_connection(&saved, &planned)).await?;

    install_binary_and_node(&layout, &mut planned.profile).await?;
    planned.save(&layout)?;
    let changes = apply(false)?;
    if saved.profile.node_uid.is_some() && planned.profile.node_uid.is_none() {
        remove_node(&layout)?;
    }
    if layout.is_system {
        system::link_binary()?;
    }
    print_changes(&changes, false, format)?;

    if !layout.is_system && user_presence::detect_coding_agent().is_none() {
        for coding_agent in coding_agents {
            sandbox_setup::configure(coding_agent, args.sandbox, &layout, &mut planned)?;
        }
    }

    print_connection(&layout, &saved, &planned);
    if uses_local_node(&planned.profile) {
        Box::pin(apply_observe_flag(args.observe, &layout, &saved, &planned)).await?;
    }
    for hook in &hooks {
        eprint_line(&run_test_call(&planned.hook_client(hook.coding_agent, &hook.options)).await);
        activate_hook(&layout, hook)?;
    }
    eprint_line(if layout.is_system { SYSTEM_INSTALL_NOTE } else { USER_INSTALL_NOTE });
    if let Some(hook) = hooks.iter().find(|hook| !hook.is_currently_active()) {
        let message = format!(
            "the hook is installed but will not run: remove `disableAllHooks` from {}",
            hook.settings.display()
        );
        return Err(exit_error(Exit::Refused, message));
    }
    Ok(())
}

/// Tells the user which cluster the hooks and guards now use, and warns if their tenant has changed.
fn print_connection(layout: &Layout, saved: &Installation, planned: &Installation) {
    let endpoints = planned.profile.endpoints.join(",");
    eprint_line(&format!(
        "all hooks use {endpoints}, as saved in {}. By default, so do `nethical` commands, and MCP guards from their \
         next start",
        layout.profile.display()
    ));

    if !saved.hooks.is_empty() && planned.profile.tenant != saved.profile.tenant {
        let tenant = planned.profile.tenant.as_ref();
        let tenant = tenant.map_or("the tenant of their API key".to_owned(), |name| format!("the tenant {name}"));
        eprint_line(&format!(
            "warning: all hooks now use {tenant}, so the policy, limits and holds of their previous \
             tenant no longer apply"
        ));
    }
}

/// Sets the mode of the local node's tenant. Without `observe`, the tenant is enforced again, so that repeating
/// the command cannot leave agents unenforced by accident.
async fn apply_observe_flag(
    observe: bool,
    layout: &Layout,
    saved: &Installation,
    planned: &Installation,
) -> anyhow::Result<()> {
    let tenant = planned.profile.tenant.as_deref().unwrap_or(laptop::DEFAULT_TENANT);
    let has_changed = laptop::set_observe_mode(layout, tenant, observe).await?;
    if observe {
        eprint_line(&format!(
            "warning: tenant {tenant} is in observe mode, so only holds are enforced; to enforce all verdicts, omit \
             --observe"
        ));
    } else if has_changed {
        eprint_line(&format!("tenant {tenant} now enforces verdicts; to only record them, pass --observe again"));
    }

    // A switch to observe mode ends enforcement, so it is reported like a removal.
    if observe && has_changed {
        for hook in &saved.hooks {
            planned.hook_client(hook.coding_agent, &hook.options).report_removal().await;
        }
    }
    Ok(())
}

/// Prints what the user must still do before the agent runs `hook`, unless Codex already trusts it.
/// For Codex in a system installation, makes hooks mandatory instead.
fn activate_hook(layout: &Layout, hook: &InstalledHook) -> anyhow::Result<()> {
    if hook.coding_agent != CodingAgent::Codex {
        eprint_line(hook.coding_agent.next_step());
    } else if layout.is_system {
        codex::enforce()?;
        codex::require_enforcement().context("Codex is not protected")?;
    } else if codex::require_trust(&hook.settings, &hook.entries()).is_err() {
        eprint_line(hook.coding_agent.next_step());
    }
    Ok(())
}

/// Returns `true` if `profile` names the laptop node, or names no cluster and so needs that node.
fn uses_local_node(profile: &Profile) -> bool {
    profile.node_uid.is_some() || profile.endpoints.is_empty()
}

/// Refuses to replace a connection that gets decisions with one that does not, because every tool
/// call would then be denied. The local node is not checked, because it has yet to be started.
async fn require_working_connection(saved: &Installation, planned: &Installation) -> anyhow::Result<()> {
    let Some(hook) = saved.hooks.first() else { return Ok(()) };
    // The variable may be set only in the coding agent's environment.
    let is_key_missing = planned.profile.token_variable.as_ref().is_some_and(|name| std::env::var_os(name).is_none());
    if uses_local_node(&planned.profile) || is_key_missing || planned.profile == saved.profile {
        return Ok(());
    }

    // A dry run would fail for a tenant that the cluster creates on first use.
    let Err(failure) = planned.hook_client(hook.coding_agent, &hook.options).try_command("ls", Mode::Enforce).await
    else {
        return Ok(());
    };
    // If the saved connection does not work either, replacing it loses nothing.
    if saved.hook_client(hook.coding_agent, &hook.options).try_command("ls", Mode::DryRun).await.is_err() {
        return Ok(());
    }
    let message = format!(
        "the new connection got no decision ({failure}), so nothing was changed. Correct the flags, or run \
         `nethical hook uninstall` first to install it anyway"
    );
    Err(exit_error(Exit::Refused, message))
}

/// Checks that at least one of the agents has a supported sandbox, and that all such sandboxes can
/// start. An agent whose sandbox is enabled but cannot start runs no commands.
fn require_sandboxes(coding_agents: &[CodingAgent]) -> anyhow::Result<()> {
    if !coding_agents.iter().copied().any(sandbox::is_supported) {
        return Err(exit_error(Exit::Usage, "--sandbox supports only claude-code and codex"));
    }
    for coding_agent in coding_agents.iter().copied().filter(|coding_agent| sandbox::is_supported(*coding_agent)) {
        let describe = |error: anyhow::Error| format!("the sandbox of {} cannot start: {error}", coding_agent.name());
        sandbox::require_available(coding_agent).map_err(|error| exit_error(Exit::Refused, describe(error)))?;
    }
    Ok(())
}

/// Returns the installation that the flags ask for, and those of its hooks that the flags select.
fn plan_installation(
    args: &InstallArgs,
    layout: &Layout,
    saved: &Installation,
) -> anyhow::Result<(Installation, Vec<InstalledHook>)> {
    let mut planned = saved.clone();
    // Forget the hooks of deleted projects, instead of creating their directories again.
    planned.hooks.retain(|installed| installed.settings.parent().is_some_and(Path::exists));
    let targets = args.settings_args.targets(&planned.hooks)?;
    if targets.is_empty() {
        return Err(exit_error(
            Exit::Usage,
            "no coding agent was found; specify one of claude-code, codex, copilot or gemini",
        ));
    }
    if args.options.headless && targets.iter().any(|(coding_agent, _)| *coding_agent != CodingAgent::ClaudeCode) {
        return Err(exit_error(
            Exit::Usage,
            "--headless supports only claude-code, because other agents cannot pause for an approval and resume later",
        ));
    }

    // Without options, a hook keeps its saved ones.
    let keeps_options = args.options == HookOptions::default();
    let mut hooks = Vec::new();
    for (coding_agent, settings) in targets {
        let previous = saved.find_hook(coding_agent, &settings).filter(|_| keeps_options);
        let options = previous.map_or_else(|| args.options.clone(), |old| old.options.clone());
        let mut hook = InstalledHook::new(layout, coding_agent, settings, options);
        if let Some(old) = saved.find_hook(coding_agent, &hook.settings) {
            hook.installed_at_s = old.installed_at_s;
        }
        match planned.hooks.iter().position(|old| old.coding_agent == coding_agent && old.settings == hook.settings) {
            Some(index) => planned.hooks[index] = hook.clone(),
            None => planned.hooks.push(hook.clone()),
        }
        hooks.push(hook);
    }

    // If the first endpoint belongs to a development cluster, include all of its nodes.
    let mut connection = args.connection.clone();
    let cluster = connection.endpoints.first().and_then(|first| local::development_cluster(first));
    connection.endpoints.extend(cluster.into_iter().flat_map(|cluster| cluster.servers));
    planned.profile = connection.apply(saved.profile.clone())?;
    if uses_local_node(&planned.profile) && args.connection.token_variable.is_some() {
        return Err(exit_error(
            Exit::Usage,
            "--token-variable needs the --endpoint of a cluster; the local node creates its own API key",
        ));
    }
    if args.observe && !uses_local_node(&planned.profile) {
        return Err(exit_error(
            Exit::Usage,
            "--observe applies only to the local node, because a cluster's tenant may have other users; its operator \
             can run `nethical tenant put TENANT --mode observe`",
        ));
    }
    Ok((planned, hooks))
}

/// Returns `true` if installing `hooks` changes neither an existing hook nor anything that such a hook
/// depends on.
///
/// The caller's environment selects `layout`, so `saved` may not be the profile of the existing
/// hooks. The settings files, the binary and the node are therefore checked as well.
fn is_additive(
    layout: &Layout,
    saved: &Installation,
    planned: &Installation,
    hooks: &[InstalledHook],
) -> anyhow::Result<bool> {
    for hook in hooks {
        // A dry run of the removal shows whether the file already has a Nethical hook.
        let has_hook = update_settings(hook.coding_agent, &hook.settings, &[], true)?.changed;
        let is_same = saved.find_hook(hook.coding_agent, &hook.settings) == Some(hook) && hook.is_currently_active();
        if has_hook && !is_same {
            return Ok(false);
        }
    }
    if !layout.profile.exists() {
        return Ok(!layout.binary.exists() && !layout.node.exists());
    }
    let has_own_node = saved.profile.node_uid.is_none() || layout.node.exists();
    Ok(planned.profile == saved.profile && has_own_node && binary::is_this_program(&layout.binary))
}

fn person_required_error(indicator: &str) -> anyhow::Error {
    let message =
        format!("this command was started by a coding agent ({indicator}); only a person may change or remove a hook");
    exit_error(Exit::Refused, message)
}

/// Installs this binary. If `profile` names no other cluster, also starts the laptop node with the
/// binary and completes `profile`. If that fails, the previous binary and service are restored.
async fn install_binary_and_node(layout: &Layout, profile: &mut Profile) -> anyhow::Result<()> {
    let is_local = uses_local_node(profile);
    if is_local {
        check_node_format(&layout.node, layout.is_system)
            .map_err(|error| exit_error(Exit::Refused, error.to_string()))?;
    }

    let source = std::env::current_exe().context("finding this binary")?;
    let is_upgrade = binary::install(&source, &layout.binary)?;
    if !is_local {
        return binary::commit(&layout.binary);
    }

    // Remember how the node ran so far, in case the new binary does not start.
    let previous = if layout.is_system {
        service::installed_unit().map(Runner::Service)
    } else {
        profile.on_demand.clone().map(Runner::OnDemand)
    };
    let Err(error) = Box::pin(connect_laptop(layout, is_upgrade, profile)).await else {
        return binary::commit(&layout.binary);
    };

    let is_restored = binary::roll_back(&layout.binary)?;
    match previous {
        None => runner::remove(layout)?,
        Some(previous) if is_restored || previous != Runner::for_layout(layout) => {
            previous.restart(|| Ok(()))?;
            match laptop::wait_until_ready(layout).await {
                Ok(_) => eprint_line("the upgrade failed, and the previous installation is running again"),
                Err(ready_error) => eprint_line(&format!(
                    "the upgrade failed, and the previous installation did not start: {ready_error:#}"
                )),
            }
        }
        // Neither the binary nor the service has changed, so there is nothing to restore.
        Some(_) => {}
    }
    Err(error)
}

/// Starts the laptop node, creates the tenant and the API key if necessary, and points `profile` at
/// the node.
async fn connect_laptop(layout: &Layout, is_upgrade: bool, profile: &mut Profile) -> anyhow::Result<()> {
    let laptop = LaptopNode::start(layout, is_upgrade).await?;
    let tenant = profile.tenant.get_or_insert_with(|| laptop::DEFAULT_TENANT.to_owned()).clone();
    laptop.prepare_tenant(&tenant).await?;
    profile.key = Some(laptop.prepare_key(&tenant, profile.key.clone()).await?);
    profile.endpoints = vec![laptop.endpoint()];
    profile.ca = Some(laptop::read_ca(layout)?);
    profile.node_uid = Some(laptop::user_id(layout)?);
    profile.on_demand = (!layout.is_system).then(|| OnDemandNode::from_layout(layout));
    Ok(())
}

/// Runs `nethical hook uninstall`. Removing the last hook also deletes the profile, and stops the
/// local node that `nethical hook install` set up.
pub async fn uninstall(UninstallArgs { settings_args, purge }: UninstallArgs, format: Format) -> anyhow::Result<()> {
    let layout = settings_args.layout()?;
    if let Some(indicator) = user_presence::detect_coding_agent().filter(|_| !settings_args.dry_run) {
        return Err(person_required_error(indicator));
    }
    if !settings_args.system && !purge && !layout.profile.exists() && Layout::system().profile.exists() {
        let message = "this machine has a system installation; remove it with `sudo nethical hook uninstall --system`";
        return Err(exit_error(Exit::Refused, message));
    }

    let _lock = (!settings_args.dry_run).then(|| installed::lock(&layout)).transpose()?;
    let mut installation = match Installation::load(&layout.profile) {
        // --purge must also clean up after a corrupt profile.
        Err(_) if purge => Installation::default(),
        loaded => loaded?,
    };

    let had_hooks = !installation.hooks.is_empty();
    let mut changes = Vec::new();
    for (coding_agent, settings) in settings_args.targets(&installation.hooks)? {
        changes.push(update_settings(coding_agent, &settings, &[], settings_args.dry_run)?);
        if settings_args.dry_run {
            continue;
        }
        if let Some(old) = installation.find_hook(coding_agent, &settings) {
            installation.hook_client(coding_agent, &old.options).report_removal().await;
            installation.hooks.retain(|hook| hook.coding_agent != coding_agent || hook.settings != settings);
            installation.save(&layout)?;
        }
        if installation.hooks.iter().all(|hook| hook.coding_agent != coding_agent) {
            sandbox_setup::restore(coding_agent, &layout, &mut installation)?;
        }
        if layout.is_system && coding_agent == CodingAgent::Codex {
            codex::stop_enforcing()?;
        }
    }
    print_changes(&changes, settings_args.dry_run, format)?;

    if settings_args.dry_run || !installation.hooks.is_empty() {
        return Ok(());
    }
    // A profile that never listed a hook was written by the user.
    if had_hooks {
        // A sandbox can outlast the hook of a deleted project.
        for enabled in installation.sandboxes.clone() {
            sandbox_setup::restore(enabled.coding_agent, &layout, &mut installation)?;
        }
        std::fs::remove_file(&layout.profile).with_context(|| format!("removing {}", layout.profile.display()))?;
    }
    if !purge {
        return remove_node(&layout);
    }
    runner::remove(&layout)?;
    delete_files(&layout, &changes)?;
    eprint_line("the binary, the profile and the node's data are deleted");
    Ok(())
}

/// Stops the node for good. Its directory is not deleted, because it contains the audit trail.
fn remove_node(layout: &Layout) -> anyhow::Result<()> {
    runner::remove(layout)?;
    if layout.node.exists() {
        eprint_line(&format!("the node is stopped; its audit trail and keys stay in {}", layout.node.display()));
    }
    Ok(())
}

/// Deletes an installation's files and the backups of the settings files in `changes`. A settings
/// file is deleted too if it was created for the hook and has no other contents.
fn delete_files(layout: &Layout, changes: &[SettingsChange]) -> anyhow::Result<()> {
    let mut files = vec![installed::lock_path(layout)];
    for SettingsChange { settings, changed, .. } in changes {
        let backup = with_suffix(&std::fs::canonicalize(settings).unwrap_or_else(|_| settings.clone()), BACKUP_SUFFIX);
        // Whitespace is removed, so that an empty object is recognised in any layout.
        let text: String = std::fs::read_to_string(settings).unwrap_or_default().split_whitespace().collect();
        if backup.exists() {
            files.push(backup);
        } else if *changed && ["{}", r#"{"version":1}"#].contains(&text.as_str()) {
            files.push(settings.clone());
        }
    }
    for file in files {
        std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
    }

    if layout.is_system {
        return system::purge();
    }
    for directory in [data_directory()?, config_directory()?].into_iter().filter(|directory| directory.exists()) {
        std::fs::remove_dir_all(&directory).with_context(|| format!("removing {}", directory.display()))?;
    }
    Ok(())
}

/// Requests a real decision. Unlike the dry runs of `nethical doctor`, it creates the tenant if the
/// cluster creates tenants on first use.
async fn run_test_call(hook: &HookClient) -> String {
    match hook.try_command("ls", Mode::Enforce).await {
        Ok(response) => {
            format!("test call of {}, `ls`: {}", hook.coding_agent.name(), coding_agent::describe_response(&response))
        }
        Err(failure) => {
            format!("warning: the test call got no decision ({failure}). {}", hook.advice_for_failure(&failure))
        }
    }
}

/// Replaces the agent's existing Nethical hook in the settings file with the entries in `desired`.
fn update_settings(
    coding_agent: CodingAgent,
    path: &Path,
    desired: &[(&str, Value)],
    is_dry_run: bool,
) -> anyhow::Result<SettingsChange> {
    let old = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.map_err(|error| unreadable_file_error(path, &error))?),
    };
    let before = old.as_deref().unwrap_or_default();
    let with_entries = |entries: &[(&str, Value)]| {
        let new = settings::replace_hooks(before, coding_agent.name(), entries, coding_agent.settings_version());
        new.map_err(|message| exit_error(Exit::Refused, format!("{}: {message}", path.display())))
    };
    let new = with_entries(desired)?;

    let mut backup = None;
    if before != new && !is_dry_run {
        // Make a backup only if the file has no Nethical hook yet, so that the backup always shows
        // the file as it was before Nethical changed it.
        let is_original = old.is_some() && with_entries(&[])? == before;
        backup =
            settings::write_settings(path, is_original, &new).with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(SettingsChange {
        settings: path.to_owned(),
        changed: before != new,
        backup,
        lines: settings::diff_lines(before, &new),
    })
}

/// Prints the changed files. In a dry run, also prints the changed lines.
fn print_changes(changes: &[SettingsChange], is_dry_run: bool, format: Format) -> anyhow::Result<()> {
    format.print(&changes, || {
        for SettingsChange { settings, changed, backup, lines } in changes {
            let status = match (*changed, is_dry_run) {
                (false, _) => " nothing to change".to_owned(),
                (true, true) => format!("\n{}", lines.join("\n")),
                (true, false) => " changed".to_owned(),
            };
            let backup_note = backup.as_ref().map(|backup| format!("; backup saved to {}", backup.display()));
            print_line(&format!("{}:{status}{}", settings.display(), backup_note.unwrap_or_default()))?;
        }
        Ok(())
    })?;
    if is_dry_run {
        eprint_line("nothing was changed: this is a dry run");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installing_is_idempotent_and_uninstalling_removes_the_hook() {
        let directory = tempfile::tempdir().expect("a directory");
        for &coding_agent in CodingAgent::value_variants() {
            let settings = directory.path().join(coding_agent.name());
            let original = "{\"version\": 1}\n";
            std::fs::write(&settings, original).expect("written");
            let new = InstalledHook::new(&Layout::system(), coding_agent, settings, HookOptions::default());
            let changes = |entries: &[(&str, Value)], is_dry_run: bool| {
                update_settings(coding_agent, &new.settings, entries, is_dry_run).expect("settings").changed
            };
            assert!(changes(&new.entries(), true) && !new.is_currently_active(), "a dry run writes nothing");
            assert!(changes(&new.entries(), false) && new.is_currently_active());
            assert!(!changes(&new.entries(), false));
            assert!(changes(&[], false) && !new.is_currently_active());
            let read = |path: &Path| std::fs::read_to_string(path).expect("there");
            assert!(!read(&new.settings).contains("hook"));
            assert_eq!(read(&with_suffix(&new.settings, ".before-nethical")), original);
        }
    }
}
