//! `nethical hook`: the client crate's hook commands, plus `preview`, which needs the server's
//! parser for hook events.

use clap::Subcommand;

use nethical_cli::govern::hook as client;
use nethical_cli::output::Format;

use super::preview;

/// The commands of `nethical hook`.
#[allow(clippy::large_enum_variant, reason = "parsed once per process")]
#[derive(Debug, Subcommand)]
pub enum HookCommand {
    /// Show what a policy would have interrupted in your own transcripts.
    Preview(preview::PreviewArgs),
    #[command(flatten)]
    Client(client::HookCommand),
}

/// Runs the command.
pub fn run(command: HookCommand, format: Format) -> anyhow::Result<()> {
    match command {
        HookCommand::Preview(args) => preview::run(&args, format),
        HookCommand::Client(command) => client::run(command, format),
    }
}
