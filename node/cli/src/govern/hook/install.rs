//! `nethical hook install` adds the hook to the settings of coding agents, and sets up a local node
//! if one is needed. `nethical hook uninstall` removes the hook and stops that node.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use itertools::Itertools;
use serde::Serialize;
use serde_json::Value;

use nethical_protocol::request::Mode;

use super::client::{Hook, HookOptions, quoted};
use super::coder::{self, CodingAgent};
use super::installed::{self, Installed};
use super::laptop::{self, Laptop};
use super::settings;
use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::connect::local::{self, LAPTOP_ENDPOINT};
use crate::connect::session;
use crate::files::with_suffix;
use crate::output::{Exit, Format, print_line, remark, stop, unreadable};

/// See `nethical hook install --help`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    options: HookOptions,
    /// Comma-separated HTTP URLs of the Nethical nodes that the hook requests decisions from.
    /// Default: the running `nethical dev` cluster, or else a local node that this command sets up.
    #[arg(long, env = "NETHICAL_ENDPOINT", value_name = "URLS")]
    endpoint: Option<String>,
}

/// The flags that select which settings files to change.
#[derive(Debug, Args)]
pub struct PlaceArgs {
    /// Coding agent whose settings to change. Default: all coding agents installed for this user.
    #[arg(value_enum, value_name = "CODING_AGENT")]
    coder: Option<CodingAgent>,
    /// Path of the coding agent's settings file. Default: its user-level settings file.
    #[arg(long, value_name = "FILE", requires = "coder")]
    settings: Option<PathBuf>,
    /// Change the coding agent's managed settings, which apply to all users of this machine and
    /// which only root can write. Supported for claude-code and gemini.
    #[arg(long, requires = "coder", conflicts_with = "settings")]
    managed: bool,
    /// Show how the coding agent's settings would change, without changing them.
    #[arg(long)]
    dry_run: bool,
}

/// A change to a settings file, as printed by `-o json`.
#[derive(Debug, Serialize)]
struct Change {
    settings: PathBuf,
    changed: bool,
    /// Path of the backup of the original file, if one was made.
    backup: Option<PathBuf>,
    #[serde(skip)]
    lines: Vec<String>,
}

impl PlaceArgs {
    /// Returns the selected coding agents, each with the absolute path of its settings file.
    fn targets(&self) -> anyhow::Result<Vec<(CodingAgent, PathBuf)>> {
        let found = || -> Vec<CodingAgent> {
            CodingAgent::value_variants().iter().copied().filter(|coder| coder.is_present()).collect()
        };
        let target = |coder: CodingAgent| -> anyhow::Result<(CodingAgent, PathBuf)> {
            let path = match &self.settings {
                Some(path) => path.clone(),
                None if self.managed => coder.managed_settings()?,
                None => coder.settings()?,
            };
            Ok((coder, std::path::absolute(path)?))
        };
        self.coder.map_or_else(found, |coder| vec![coder]).into_iter().map(target).collect()
    }
}

/// Runs `nethical hook install`.
pub async fn install(args: InstallArgs, format: Format) -> anyhow::Result<()> {
    let targets = args.place.targets()?;
    let binary = std::env::current_exe().context("finding this binary")?;
    check(&args.options, &targets)?;
    let endpoints = endpoints(args.endpoint.clone())?;
    let is_dry_run = args.place.dry_run;
    let sets_up_node = endpoints == [LAPTOP_ENDPOINT] && !is_dry_run;
    let laptop = if sets_up_node { Some(Laptop::start(&binary).await?) } else { None };
    let mut changes = Vec::<Change>::new();
    let mut remarks = Vec::<String>::new();
    for (coder, settings) in targets {
        let mut hook = Hook { coder, endpoints: endpoints.clone(), token_file: None, options: args.options.clone() };
        let agent = args.options.agent.as_deref().unwrap_or(coder.route());
        if hook.asks_laptop_node() && hook.options.token_variable.is_none() {
            hook.token_file = Some(laptop::token_file(agent)?);
        }
        if let Some(laptop) = &laptop {
            let tenant = args.options.tenant.as_deref().unwrap_or(laptop::TENANT);
            laptop.prepare_tenant(tenant).await?;
            laptop.prepare_key(tenant, agent).await?;
        }
        let new = Installed { settings, binary: binary.clone(), hook };
        changes.push(change(coder, &new.settings, &new.entries(), &args.place)?);
        if is_dry_run {
            continue;
        }
        remarks.extend([test_call(&new.hook).await, coder.next().to_owned()]);
        // A file given by `--settings` may belong to a project and be deleted with it, so it is
        // normally not added to the list of installed hooks. It is added only if its hook uses the
        // local node that this command sets up.
        if args.place.settings.is_none() || sets_up_node {
            installed::change(|all| {
                all.retain(|old| old.settings != new.settings);
                all.push(new);
            })?;
        }
    }
    show(&changes, is_dry_run, format)?;
    remarks.iter().for_each(|text| remark(text));
    Ok(())
}

/// Runs `nethical hook uninstall`. The local node that `nethical hook install` set up is stopped
/// when the last hook that uses it is removed.
pub async fn uninstall(place: PlaceArgs, format: Format) -> anyhow::Result<()> {
    let known = installed::load()?;
    let mut targets = place.targets()?;
    if place.coder.is_none() {
        targets.extend(known.iter().map(|one| (one.hook.coder, one.settings.clone())));
    }
    let mut changes = Vec::new();
    for (coder, settings) in targets.into_iter().unique() {
        changes.push(change(coder, &settings, &[], &place)?);
        let is_it = |one: &Installed| one.settings == settings && one.hook.coder == coder;
        if let Some(old) = known.iter().find(|one| is_it(one)).filter(|_| !place.dry_run) {
            old.hook.report_removal().await;
            installed::change(|all| all.retain(|one| !is_it(one)))?;
        }
    }
    show(&changes, place.dry_run, format)?;
    let needs_node = |all: &[Installed]| all.iter().any(|one| one.hook.asks_laptop_node());
    let had_node = needs_node(&known) || (place.coder.is_none() && local::has_laptop_node());
    if had_node && !place.dry_run && !needs_node(&installed::load()?) {
        laptop::shut_down().await?;
    }
    Ok(())
}

fn check(options: &HookOptions, targets: &[(CodingAgent, PathBuf)]) -> anyhow::Result<()> {
    let is_name = |name: &String| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    let refusal = if targets.is_empty() {
        "no coding agent was found; specify one of claude-code, codex, copilot or gemini"
    } else if options.headless && targets.iter().any(|(coder, _)| *coder != CodingAgent::ClaudeCode) {
        "--headless supports only claude-code, because other agents cannot pause for an approval and resume later"
    } else if !options.token_variable.iter().all(|name| is_name(name) && !name.starts_with("nth_")) {
        "--token-variable expects the name of an environment variable, not an API key"
    } else {
        return Ok(());
    };
    Err(stop(Exit::Usage, refusal))
}

/// Returns the endpoints for a new hook. If the first endpoint belongs to a development cluster,
/// all nodes of that cluster are included.
fn endpoints(given: Option<String>) -> anyhow::Result<Vec<String>> {
    let given = EndpointArgs::given(given, None);
    if given.is_default() {
        let has_node = installed::load()?.iter().any(|one| one.hook.asks_laptop_node());
        let running = local::running_development_cluster().filter(|_| !has_node);
        return Ok(running.map_or_else(|| vec![LAPTOP_ENDPOINT.to_owned()], |cluster| cluster.servers));
    }
    let mut named: Vec<String> = given.servers()?.iter().map(Admin::origin).collect();
    let cluster = named.first().and_then(|first| local::development_cluster(first));
    named.extend(cluster.into_iter().flat_map(|cluster| cluster.servers));
    Ok(named.into_iter().unique().collect())
}

async fn test_call(hook: &Hook) -> String {
    match hook.try_command("ls", Mode::Enforce).await {
        Ok(answer) => format!("test call of {}, `ls`: {}", hook.coder.route(), coder::describe_answer(&answer)),
        Err(why) => format!("warning: the test call got no decision ({why}). {}", hook.remedy()),
    }
}

/// Replaces the agent's existing Nethical hook in the settings file with the entries in `wanted`.
fn change(coder: CodingAgent, path: &Path, wanted: &[(&str, Value)], place: &PlaceArgs) -> anyhow::Result<Change> {
    let old = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.map_err(|error| unreadable(path, &error))?),
    };
    let before = old.as_deref().unwrap_or_default();
    let with = |entries: &[(&str, Value)]| {
        let new = settings::changed(before, coder.route(), entries, coder.version());
        new.map_err(|why| stop(Exit::Refused, format!("{}: {why}", path.display())))
    };
    let new = with(wanted)?;
    let mut backup = None;
    if before != new && !place.dry_run {
        // Make a backup only if the file has no Nethical hook yet, so that the backup always shows
        // the file as it was before Nethical changed it.
        let is_original = old.is_some() && with(&[])? == before;
        backup = match store(path, is_original, &new) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(leave_to_root(path, &new)?),
            stored => stored.with_context(|| format!("writing {}", path.display()))?,
        };
    }
    Ok(Change { settings: path.to_owned(), changed: before != new, backup, lines: settings::differences(before, &new) })
}

/// Saves the new contents of a settings file to a draft file, because this user has no permission
/// to write the settings file. Returns an error whose message contains the `sudo` command that
/// installs the draft.
fn leave_to_root(path: &Path, new: &str) -> anyhow::Result<anyhow::Error> {
    let _lock = session::lock()?;
    let draft = session::directory()?.join("managed-settings.json");
    std::fs::write(&draft, new).with_context(|| format!("writing {}", draft.display()))?;
    let [draft, directory, path] =
        [draft.as_path(), path.parent().unwrap_or(path), path].map(|path| quoted(&path.to_string_lossy()));
    let copy = format!("sudo mkdir -p {directory} && sudo install -m 644 {draft} {path}");
    Ok(stop(
        Exit::Refused,
        format!(
            "only root may write {path}. Run the following, then repeat this command:\n  \
                                    {copy}"
        ),
    ))
}

/// Replaces a settings file atomically. If `keeps_copy` is set, backs up the old file and returns
/// the backup's path. If `path` is a symbolic link, its target is replaced and the link is
/// preserved.
fn store(path: &Path, keeps_copy: bool, new: &str) -> std::io::Result<Option<PathBuf>> {
    let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let backup = keeps_copy.then(|| with_suffix(&path, ".before-nethical"));
    if let Some(backup) = &backup {
        std::fs::copy(&path, backup)?;
    }
    let draft = with_suffix(&path, ".nethical-draft");
    std::fs::write(&draft, new)?;
    if let Ok(old) = std::fs::metadata(&path) {
        std::fs::set_permissions(&draft, old.permissions())?;
    }
    std::fs::rename(&draft, &path)?;
    Ok(backup)
}

/// Prints the changed files. In a dry run, also prints the changed lines.
fn show(changes: &[Change], is_dry_run: bool, format: Format) -> anyhow::Result<()> {
    format.print(&changes, || {
        for Change { settings, changed, backup, lines } in changes {
            let what = match (*changed, is_dry_run) {
                (false, _) => " nothing to change".to_owned(),
                (true, true) => format!("\n{}", lines.join("\n")),
                (true, false) => " changed".to_owned(),
            };
            let copy = backup.as_ref().map(|backup| format!("; backup saved to {}", backup.display()));
            print_line(&format!("{}:{what}{}", settings.display(), copy.unwrap_or_default()))?;
        }
        Ok(())
    })?;
    if is_dry_run {
        remark("nothing was changed: this is a dry run");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_keys_and_unusable_endpoints_are_not_written_to_the_settings() {
        let options = HookOptions { token_variable: Some("nth_abc".into()), ..HookOptions::default() };
        assert!(check(&options, &[(CodingAgent::Codex, PathBuf::new())]).is_err());
        assert!(endpoints(Some("quic://n1:9001".into())).is_err());
        assert_eq!(endpoints(Some("n1:1,n2:2".into())).expect("two nodes"), ["http://n1:1", "http://n2:2"]);
    }

    #[test]
    fn installing_is_idempotent_and_uninstalling_removes_the_hook() {
        let directory = tempfile::tempdir().expect("a directory");
        for &coder in CodingAgent::value_variants() {
            let settings = directory.path().join(coder.route());
            let original = "{\"version\": 1}\n";
            std::fs::write(&settings, original).expect("written");
            let hook = Hook {
                coder,
                endpoints: vec!["http://n1:1".into()],
                token_file: None,
                options: HookOptions::default(),
            };
            let new = Installed { settings, binary: "/bin/nethical".into(), hook };
            let changes = |entries: &[(&str, Value)], dry_run: bool| {
                let place = PlaceArgs { coder: None, settings: None, managed: false, dry_run };
                change(coder, &new.settings, entries, &place).expect("settings").changed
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
