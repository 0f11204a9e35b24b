//! `nethical hook`: lets a coding agent ask the cluster before it runs a tool, through the hook in
//! the agent's own settings.

use clap::{Args, Subcommand};

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::output::{Exit, Format, stop};

mod client;
mod coder;
pub mod doctor;
mod event;
mod install;
mod installed;
mod laptop;
mod service;
mod settings;

use client::{Hook, HookOptions};
pub use installed::watch;

/// Let a coding agent ask before it runs a tool.
#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// Add the hook to the settings of coding agents, and set up a node for it.
    #[command(
        after_help = "Without --endpoint and without a running `nethical dev`, it starts one node as a service of \
        your user, gives the tenant `coding` the bundle for coding agents, and gives the hook a key that may only ask. \
        It ends with a test call.\n\n\
        Keeps everything else in the settings, and leaves a copy of the old file beside it. A second run only starts \
        the node if it is down. It never replaces a bundle that you have changed.\n\n\
        Examples:\n  nethical hook install\n  nethical hook install claude-code --observe\n  \
        nethical hook install codex --endpoint https://n1:8000,https://n2:8000 --token-variable NETHICAL_TOKEN\n  \
        nethical hook install claude-code --headless --settings .claude/settings.json"
    )]
    Install(install::InstallArgs),
    /// Remove the hook from the settings of coding agents.
    #[command(after_help = "The node of `nethical hook install` stops with its last hook. Its data stays.\n\n\
        Example:\n  nethical hook uninstall claude-code")]
    Uninstall(install::PlaceArgs),
    /// Send a command through the hook, and show the answer that the agent would get.
    #[command(
        after_help = "The command does not run. The decision is real: it is recorded, and counts for limits.\n\n\
        Example:\n  nethical hook test claude-code --command 'git push --force'"
    )]
    Test(TestArgs),
    /// Answer one event of a coding agent. This is the command that `install` puts into its settings.
    #[command(
        after_help = "Reads the event from standard input, asks the nodes, and prints the answer in the agent's \
        own form. Unless a node has decided, the answer stops the tool.\n\n\
        Example:\n  nethical hook run codex --endpoint http://127.0.0.1:8001,http://127.0.0.1:8002 < event.json"
    )]
    Run(Hook),
}

/// See `nethical hook test --help`.
#[derive(Debug, Args)]
pub struct TestArgs {
    #[command(flatten)]
    hook: Hook,
    /// Shell command to ask about.
    #[arg(long, default_value = "echo hello", value_name = "TEXT")]
    command: String,
}

/// Runs the command on the present thread, which is all that a hook has time for.
pub fn run(command: HookCommand, format: Format) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = match command {
        HookCommand::Install(args) => runtime.block_on(install::install(args, format)),
        HookCommand::Uninstall(place) => runtime.block_on(install::uninstall(place, format)),
        HookCommand::Test(args) => runtime.block_on(test(args, format)),
        HookCommand::Run(hook) => runtime.block_on(completed(hook)?.run()),
    };
    // The lookup of a slow node's name must not keep the agent waiting.
    runtime.shutdown_background();
    ended
}

/// Completes a hook without endpoints: by the installed one, else by the endpoints of other commands.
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

/// Asks about a command as the agent's hook does.
async fn test(TestArgs { hook, command }: TestArgs, format: Format) -> anyhow::Result<()> {
    let hook = completed(hook)?;
    let answer = hook.try_command(&command).await;
    let answer = answer.map_err(|why| stop(Exit::Failed, format!("nothing was decided ({why}). {}", hook.remedy())))?;
    format.line(&answer, &format!("{command}: {}", coder::describe_answer(&answer)))
}
