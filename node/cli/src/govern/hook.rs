//! `nethical hook`: installs and runs the hook for coding agents. The hook is a command in the
//! agent's settings, and it requests a decision from the cluster before each tool call.

use clap::{Args, Subcommand};

use nethical_protocol::request::Mode;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::output::{Exit, Format, stop};

mod client;
mod coder;
pub mod doctor;
mod event;
mod git;
mod install;
mod installed;
mod laptop;
mod policy;
mod service;
mod settings;
mod withhold;

use client::{Hook, HookOptions};
pub use installed::watch;
pub use withhold::withheld;

/// Authorize the tool calls of coding agents such as Claude Code.
#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// Install a hook that checks each tool call of your coding agents.
    #[command(
        after_help = "The hook gets its decisions from --endpoint, or else from a running `nethical dev` cluster. If \
        there is neither, the command starts a local node as a user service. On that node, it activates the policy for \
        coding agents, and creates the tenant `coding` and an API key that can only request decisions. Finally, the \
        command checks the hook with a test tool call.\n\n\
        The hook is added to the coding agent's settings file. The file's other settings are preserved, and a backup \
        is saved next to the settings file. It is safe to run the command again: it restarts the local node if the \
        node is down, and moves your own rules to the newest version of the shipped rules.\n\n\
        Examples:\n  nethical hook install\n  \
        nethical hook install claude-code --observe\n  \
        nethical hook install codex --endpoint https://n1:8000,https://n2:8000 --token-variable NETHICAL_TOKEN\n  \
        nethical hook install claude-code --headless --settings .claude/settings.json"
    )]
    Install(install::InstallArgs),
    /// Remove Nethical's hook from the settings of coding agents.
    #[command(after_help = "Removing the last hook also stops the node that `nethical hook install` started. The \
        node's data is not deleted.\n\n\
        Example:\n  nethical hook uninstall claude-code")]
    Uninstall(install::PlaceArgs),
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
    Run(Hook),
}

/// See `nethical hook test --help`.
#[derive(Debug, Args)]
pub struct TestArgs {
    #[command(flatten)]
    hook: Hook,
    /// Shell command to request a decision for.
    #[arg(long, default_value = "echo hello", value_name = "TEXT")]
    command: String,
}

/// Runs a subcommand of `nethical hook`. It uses a single-threaded runtime, because the hook starts
/// for every tool call and must start quickly.
pub fn run(command: HookCommand, format: Format) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = match command {
        HookCommand::Install(args) => runtime.block_on(install::install(args, format)),
        HookCommand::Uninstall(place) => runtime.block_on(install::uninstall(place, format)),
        HookCommand::Test(args) => runtime.block_on(test(args, format)),
        HookCommand::Run(hook) => runtime.block_on(completed(hook)?.run()),
    };
    // Do not wait for background tasks, because a slow DNS lookup would delay the agent.
    runtime.shutdown_background();
    ended
}

/// Fills in the endpoints of `hook` if none were given. If a hook is already installed for this
/// coding agent, its endpoints are used. Otherwise, the default endpoints of the other `nethical`
/// commands are used.
fn completed(hook: Hook) -> anyhow::Result<Hook> {
    if !hook.endpoints.is_empty() {
        return Ok(hook);
    }
    if let Some(known) = installed::load()?.into_iter().find(|one| one.hook.coder == hook.coder) {
        let options = if hook.options == HookOptions::default() { known.hook.options } else { hook.options };
        return Ok(Hook {
            options,
            endpoints: known.hook.endpoints,
            token_file: known.hook.token_file,
            coder: hook.coder,
        });
    }
    Ok(Hook { endpoints: EndpointArgs::given(None, None).servers()?.iter().map(Admin::origin).collect(), ..hook })
}

/// Requests a decision for a shell command in the same way as the installed hook, and prints the
/// result.
async fn test(TestArgs { hook, command }: TestArgs, format: Format) -> anyhow::Result<()> {
    let hook = completed(hook)?;
    let answer = hook.try_command(&command, Mode::DryRun).await;
    let answer =
        answer.map_err(|why| stop(Exit::Failed, format!("no decision was made ({why}). {}", hook.remedy())))?;
    format.line(&answer, &format!("{command}: {}", coder::describe_answer(&answer)))
}
