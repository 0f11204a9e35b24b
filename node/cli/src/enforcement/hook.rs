//! `nethical hook`: installs and runs the hook for coding agents. The hook is a command in the
//! agent's settings, and it requests a decision from the cluster before each tool call.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use nethical_protocol::request::Mode;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::AdminClient;
use crate::connect::layout::{Layout, data_directory};
use crate::output::{Exit, Format, exit_error};

mod binary;
mod client;
mod codex;
mod coding_agent;
mod connection;
pub(crate) mod doctor;
mod event;
mod facts;
mod gemini;
mod install;
mod installed;
mod laptop;
mod policy;
mod ports;
mod respond;
mod runner;
mod sandbox;
mod sandbox_setup;
mod service;
mod settings;
mod spend;
mod summary;
mod system;
mod withhold;

use client::{HookClient, HookOptions, Metering};
use coding_agent::CodingAgent;
use connection::ConnectionArgs;
pub(super) use event::Event;
pub use facts::child as facts_child;
pub(super) use facts::{SESSIONS_DIRECTORY, add_file_facts};
use installed::Installation;
pub use installed::watch;
pub(crate) use summary::describe_hooks;
pub use withhold::{copilot_replacement, withheld_result};

/// Authorize the tool calls of coding agents such as Claude Code.
#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// Install a hook that checks each tool call of your coding agents.
    #[command(
        after_help = "The command copies this binary to a stable path, saves the connection in the profile, and adds \
        the hook to the coding agent's settings file. The file's other settings are preserved, and a backup is saved \
        next to it. Finally, the command checks the hook with a test tool call.\n\n\
        Unless you have chosen a cluster with --endpoint, the command sets up a local node, which hooks and \
        commands start whenever they need it. On that node, it activates the policy for coding agents, and creates \
        the tenant `coding` and an API key that can only request decisions.\n\n\
        Run the command again to upgrade or repair the installation. It keeps the saved connection and options, \
        and moves your own rules to the newest version of the shipped rules. Without --observe, it ends observe mode.\n\n\
        Examples:\n  nethical hook install\n  \
        nethical hook install --sandbox\n  \
        sudo nethical hook install --system\n  \
        nethical hook install claude-code --observe\n  \
        nethical hook install codex --endpoint https://n1:8000,https://n2:8000 --token-variable NETHICAL_TOKEN\n  \
        nethical hook install claude-code --headless --settings .claude/settings.json"
    )]
    Install(install::InstallArgs),
    /// Remove Nethical's hook from the settings of coding agents.
    #[command(after_help = "Removing the last hook also deletes the profile, and stops the node that `nethical hook \
        install` started. The node's data is deleted only with --purge.\n\n\
        Examples:\n  nethical hook uninstall claude-code\n  nethical hook uninstall --purge")]
    Uninstall(install::UninstallArgs),
    /// Show whether the hook would let an agent run a shell command.
    #[command(
        after_help = "The shell command is not executed, and the request is a dry run: it is not recorded, creates \
        no approval, and does not count against limits or the agent's risk score.\n\n\
        Example:\n  nethical hook test claude-code --command 'git push --force'"
    )]
    Test(TestArgs),
    /// Handle one hook event. Coding agents run this command.
    #[command(
        after_help = "`nethical hook install` adds this command to the agent's settings. The command reads an event \
        from standard input, requests a decision, and prints the response in the agent's format. If no node returns a \
        decision, the tool call is denied.\n\n\
        Example:\n  nethical hook run codex --endpoint http://127.0.0.1:8001,http://127.0.0.1:8002 < event.json"
    )]
    Run(HookArgs),
}

/// See `nethical hook run --help`.
#[derive(Debug, Args)]
pub struct HookArgs {
    /// Coding agent that calls the hook.
    #[arg(value_enum, value_name = "CODING_AGENT")]
    coding_agent: CodingAgent,
    /// Profile that contains the hook's connection and options. Default: the profile that
    /// `nethical hook install` saved.
    #[arg(long, value_name = "FILE")]
    profile: Option<PathBuf>,
    /// Use the options of the hook that is installed in this settings file. Default: the coding
    /// agent's first hook in the profile.
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    options: HookOptions,
}

/// See `nethical hook test --help`.
#[derive(Debug, Args)]
pub struct TestArgs {
    #[command(flatten)]
    hook: HookArgs,
    /// Shell command to request a decision for.
    #[arg(long, default_value = "echo hello", value_name = "TEXT")]
    command: String,
}

/// Runs a subcommand of `nethical hook`. It uses a single-threaded runtime, because the hook starts
/// for every tool call and must start quickly.
pub fn run(command: HookCommand, format: Format) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = match command {
        HookCommand::Install(args) => runtime.block_on(install::install(args, format)),
        HookCommand::Uninstall(args) => runtime.block_on(install::uninstall(args, format)),
        HookCommand::Test(args) => runtime.block_on(test(args, format)),
        HookCommand::Run(hook) => runtime.block_on(resolve_hook(hook)?.run()),
    };
    // Do not wait for background tasks, because a slow DNS lookup would delay the agent.
    runtime.shutdown_background();
    result
}

/// Combines the flags with the profile. If neither has endpoints, the default endpoints of the other
/// `nethical` commands are used. With `--profile`, there is no such fallback.
fn resolve_hook(args: HookArgs) -> anyhow::Result<HookClient> {
    let HookArgs { coding_agent, profile, settings, mut connection, options } = args;
    let path = profile.clone().or_else(|| Layout::installed().into_iter().next().map(|layout| layout.profile));
    let saved = path.as_deref().map(Installation::load).transpose()?.unwrap_or_default();
    let settings = settings.map(std::path::absolute).transpose()?;
    let installed = match &settings {
        Some(settings) => saved.find_hook(coding_agent, settings),
        None => saved.hooks.iter().find(|candidate| candidate.coding_agent == coding_agent),
    };

    // Any option or endpoint on the command line replaces all of the installed hook's options.
    let has_no_options = options == HookOptions::default() && connection.endpoints.is_empty();
    let effective_options = match installed {
        Some(installed) if has_no_options => &installed.options,
        _ => &options,
    };
    let mut hook = saved.hook_client(coding_agent, effective_options);
    // Only root can write to the directory of the system installation's profile.
    let profile_directory = path.as_deref().filter(|_| !hook.is_system).and_then(Path::parent).map(Path::to_owned);
    hook.metering = Metering {
        directory: profile_directory
            .or_else(|| data_directory().ok())
            .map(|directory| directory.join(spend::SPEND_DIRECTORY)),
        since_ms: installed.map_or(0, |candidate| candidate.installed_at_s.saturating_mul(1_000)),
    };

    hook.profile = connection.apply(hook.profile)?;
    if hook.profile.endpoints.is_empty() {
        if let Some(path) = profile {
            let message = format!("the profile {} is missing; run `{}`", path.display(), hook.install_command());
            return Err(exit_error(Exit::Usage, message));
        }
        connection.endpoints =
            EndpointArgs::from_flags(None, None).clients()?.iter().map(AdminClient::origin).collect();
        hook.profile = connection.apply(hook.profile)?;
    }
    Ok(hook)
}

/// Requests a decision for a shell command in the same way as the installed hook, and prints the
/// result.
async fn test(TestArgs { hook, command }: TestArgs, format: Format) -> anyhow::Result<()> {
    let hook = resolve_hook(hook)?;
    let response = hook.try_command(&command, Mode::DryRun).await;
    let response = response.map_err(|failure| {
        exit_error(Exit::Failed, format!("no decision was made ({failure}). {}", hook.advice_for_failure(&failure)))
    })?;
    let outcome = coding_agent::describe_response(&response);
    format.line(&response, &format!("{command}: {outcome}"))
}
