//! `nethical hook`: lets a coding agent ask the cluster before it runs a tool, through the hook in
//! the agent's own settings.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use reqwest::{Method, Url};
use serde::Serialize;
use serde_json::{Value, json};

use crate::connect::endpoint::EndpointArgs;
use crate::files::with_suffix;
use crate::output::{self, Exit, Format, print_line, remark, stop, unreadable};

mod coder;
mod settings;

use coder::{CodingAgent, Hook};

/// Let a coding agent ask before it runs a tool.
#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// Add the hook to the settings of a coding agent.
    #[command(after_help = "Shows each line that it changes, keeps everything else, and leaves a copy of the old \
        file beside it. A second run changes nothing.\n\n\
        The cluster's policy decides. For coding agents, start with config/policies/coding-agent.cedar.\n\n\
        Examples:\n  nethical hook install claude-code --agent ann-laptop\n  nethical hook install codex --dry-run\n  \
        nethical hook install claude-code --headless --settings .claude/settings.json")]
    Install(InstallArgs),
    /// Remove the hook from the settings of a coding agent.
    #[command(after_help = "Example:\n  nethical hook uninstall claude-code")]
    Uninstall {
        /// The coding agent.
        #[arg(value_enum, value_name = "CODER")]
        coder: CodingAgent,
        #[command(flatten)]
        place: PlaceArgs,
    },
    /// Send a command through the hook, and show the answer that the agent would get.
    #[command(
        after_help = "The command does not run. The decision is real: it is recorded, and counts for limits.\n\n\
        Example:\n  nethical hook test claude-code --command 'git push --force'"
    )]
    Test(TestArgs),
}

#[derive(Debug, Args)]
pub struct InstallArgs {
    /// The coding agent.
    #[arg(value_enum, value_name = "CODER")]
    coder: CodingAgent,
    #[command(flatten)]
    who: WhoArgs,
    /// Nobody sits in front of the agent: a call that needs a person ends the run, which can be
    /// resumed. For `claude -p` only.
    #[arg(long)]
    headless: bool,
    /// Obligation that the agent's surroundings fulfil, such as sandbox. May be repeated.
    #[arg(long = "can", value_name = "OBLIGATION")]
    obligations: Vec<String>,
    /// Environment variable of the agent that holds its key. `nethical key create` makes keys.
    #[arg(long, value_name = "NAME")]
    key_variable: Option<String>,
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

#[derive(Debug, Args)]
pub struct TestArgs {
    /// The coding agent.
    #[arg(value_enum, value_name = "CODER")]
    coder: CodingAgent,
    /// Shell command to ask about.
    #[arg(long, default_value = "echo hello", value_name = "TEXT")]
    command: String,
    #[command(flatten)]
    who: WhoArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The names under which the cluster knows the agent.
#[derive(Debug, Args)]
pub struct WhoArgs {
    /// Name of the agent in decisions. Default: the coding agent's.
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Tenant of the agent. Default: that of its key, else `default`.
    #[arg(long)]
    tenant: Option<String>,
}

impl WhoArgs {
    /// Returns the names that were given, as query parameters.
    fn query(&self) -> Vec<(&'static str, String)> {
        let names = [("agent", &self.agent), ("tenant", &self.tenant)];
        names.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect()
    }
}

/// The settings to change.
#[derive(Debug, Args)]
pub struct PlaceArgs {
    /// Settings file. Default: the user's own one.
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
    /// Show the change without making it.
    #[arg(long)]
    dry_run: bool,
}

/// The change to a settings file, as `-o json` prints it.
#[derive(Debug, Serialize)]
struct Change {
    settings: PathBuf,
    changed: bool,
    /// The copy of the old file.
    backup: Option<PathBuf>,
    next: &'static str,
}

/// Runs the command.
pub async fn run(command: HookCommand, format: Format) -> anyhow::Result<()> {
    match command {
        HookCommand::Install(args) => {
            let key_variable = args.key_variable.clone();
            let hook = Hook { url: url(&args)?, is_headless: args.headless, key_variable };
            change(args.coder, &args.place, Some(&hook), format)
        }
        HookCommand::Uninstall { coder, place } => change(coder, &place, None, format),
        HookCommand::Test(args) => test(&args, format).await,
    }
}

/// Returns the address of the hook, with everything that the agent does not say itself.
fn url(args: &InstallArgs) -> anyhow::Result<String> {
    if args.headless && args.coder != CodingAgent::ClaudeCode {
        return Err(stop(Exit::Usage, "--headless is for claude-code: the others cannot be resumed at a tool call"));
    }
    let is_name = |name: &String| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    if !args.key_variable.iter().all(|name| is_name(name) && !name.starts_with("nth_")) {
        return Err(stop(Exit::Usage, "--key-variable takes the name of a variable, and no key"));
    }
    let server = args.endpoint.connect()?.origin();
    let mut url: Url =
        server.parse().map_err(|error| stop(Exit::Usage, format!("{server:?} is not an endpoint: {error}")))?;
    url.set_path(&format!("/hooks/{}", args.coder.route()));
    let mut query = args.who.query();
    query.extend(args.headless.then(|| ("headless", "1".to_owned())));
    query.extend((!args.obligations.is_empty()).then(|| ("can", args.obligations.join(","))));
    for (name, value) in query {
        url.query_pairs_mut().append_pair(name, &value);
    }
    Ok(url.into())
}

/// Adds or removes the hook, and shows the change.
fn change(coder: CodingAgent, place: &PlaceArgs, hook: Option<&Hook>, format: Format) -> anyhow::Result<()> {
    let path = place.settings.clone().map_or_else(|| coder.settings(), Ok)?;
    let old = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        read => Some(read.map_err(|error| unreadable(&path, &error))?),
    };
    let before = old.as_deref().unwrap_or_default();
    let wanted = hook.map(|hook| coder.entries(hook)).unwrap_or_default();
    let new = settings::changed(before, coder.route(), &wanted, coder.version());
    let new = new.map_err(|why| stop(Exit::Refused, format!("{}: {why}", path.display())))?;
    let changed = before != new;
    let backup = (changed && !place.dry_run).then(|| store(&path, old.as_deref(), &new)).transpose()?.flatten();
    let next = if hook.is_some() { coder.next() } else { "" };
    if format == Format::Json {
        return output::print_json(&Change { settings: path, changed, backup, next });
    }
    print_line(&format!("{}{}", path.display(), if changed { ":" } else { ": nothing to change" }))?;
    settings::differences(before, &new).iter().try_for_each(|line| print_line(line))?;
    backup.iter().for_each(|backup| remark(&format!("the old file is {}", backup.display())));
    let message = if place.dry_run { "nothing was changed: this is a dry run" } else { next };
    if !message.is_empty() {
        remark(message);
    }
    Ok(())
}

/// Replaces a settings file. Returns the copy of the old one. A link stays a link.
fn store(path: &Path, old: Option<&str>, new: &str) -> anyhow::Result<Option<PathBuf>> {
    let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    let backup = old.map(|_| with_suffix(&path, ".before-nethical"));
    if let Some(backup) = &backup {
        std::fs::copy(&path, backup)?;
    }
    let draft = with_suffix(&path, ".nethical-draft");
    std::fs::write(&draft, new)?;
    if old.is_some() {
        std::fs::set_permissions(&draft, std::fs::metadata(&path)?.permissions())?;
    }
    std::fs::rename(&draft, &path)?;
    Ok(backup)
}

/// Asks about a command as the agent's hook does.
async fn test(args: &TestArgs, format: Format) -> anyhow::Result<()> {
    let directory = std::env::current_dir()?.display().to_string();
    let event = json!({
        "hook_event_name": "PreToolUse", "session_id": "nethical-hook-test", "cwd": directory,
        "tool_name": "Bash", "tool_input": { "command": args.command },
    });
    let request = args.endpoint.connect()?.request(Method::POST, &["hooks", args.coder.route()], &args.who.query());
    let (status, text) = request.body(&event).raw().await?;
    let answer = serde_json::from_str::<Value>(&text)
        .ok()
        .filter(|_| status == 200)
        .with_context(|| format!("the hook fails with status {status}: {text}"))?;
    format.line(&answer, &format!("{}: {}", args.command, coder::describe_answer(&answer)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(subcommand)]
        hook: HookCommand,
    }

    fn run_line(words: &[&str], settings: &Path) -> anyhow::Result<()> {
        let file = settings.display().to_string();
        let words = [&["hook"][..], words, &["--settings", &file]].concat();
        let line = Line::try_parse_from(words)?;
        tokio::runtime::Builder::new_current_thread().build()?.block_on(run(line.hook, Format::Json))
    }

    #[test]
    fn no_key_and_no_unusable_address_gets_into_the_settings() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("settings.json");
        let install = |flag, value| run_line(&["install", "codex", flag, value], &file);
        assert!(install("--key-variable", "nth_abc").is_err() && install("--endpoint", "quic://n1:9001").is_err());
        install("--endpoint", "localhost:8002").expect("installed");
        assert!(std::fs::read_to_string(&file).expect("written").contains("'http://localhost:8002/hooks/codex'"));
    }

    #[test]
    fn a_hook_comes_once_and_leaves_everything_as_it_was() {
        let directory = tempfile::tempdir().expect("a directory");
        for (coder, event, url) in [
            ("claude-code", "PreToolUse", "/hooks/claude-code?agent=ann+x&headless=1"),
            ("codex", "PreToolUse", "/hooks/codex?agent=ann+x"),
            ("copilot", "PreToolUse", "/hooks/copilot?agent=ann+x"),
            ("gemini", "BeforeTool", "/hooks/gemini?agent=ann+x"),
        ] {
            let file = directory.path().join(coder).join("settings.json");
            let install = [&["install", coder, "--agent", "ann x"][..], &["--headless"]].concat();
            let install = if coder == "claude-code" { &install[..] } else { &install[..4] };
            let read = || std::fs::read_to_string(&file).expect("it was written");
            run_line(&[install, &["--dry-run"]].concat(), &file).expect("shown");
            assert!(!file.exists(), "a dry run writes nothing");
            run_line(install, &file).expect("installed");
            let first = read();
            let hooks = serde_json::from_str::<Value>(&first).expect("JSON")["hooks"].take();
            assert!(hooks[event].to_string().contains(url), "{hooks}");
            assert_eq!(first.contains("$CLAUDE_CODE_ENTRYPOINT"), coder == "claude-code");
            run_line(install, &file).expect("installed again");
            assert_eq!(read(), first);
            run_line(&["uninstall", coder], &file).expect("removed");
            assert!(!read().contains("/hooks/"), "{}", read());
        }
    }
}
