//! The command line: commands, shared flags and dispatch.
//!
//! Exit codes: 0 ok, 1 failed, 2 usage, 3 refused by a safety check, 4 outcome unknown, 5 order
//! matches nobody, 10 unhealthy.

use clap::{Parser, Subcommand};

use nethical_cli::block_on;
use nethical_cli::output::Format;

use crate::demo;

pub mod config;
pub mod dev;
pub mod init;
pub mod node;

/// Govern AI agents: decide on each action before it happens, charge it to its limits and record it
/// in the audit trail.
#[derive(Debug, Parser)]
#[command(
    name = "nethical",
    version,
    arg_required_else_help = true,
    after_help = "Start here:\n  nethical demo      see it work, and survive a killed node, in under a minute\n  \
        nethical dev       run a cluster of three nodes on this machine\n  \
        nethical status    see how that cluster is\n  \
        nethical init      found a cluster for real use (docs/run.md)\n\n\
        Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused by a safety check, 4 outcome unknown, \
        5 order matches nobody, 10 unhealthy"
)]
pub struct Cli {
    /// Print tables for people or JSON for programs.
    #[arg(short = 'o', long = "format", global = true, value_enum, default_value_t, value_name = "FORMAT")]
    pub format: Format,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node, or list, add, drain and remove nodes of a cluster.
    Node(node::NodeCommandArgs),
    /// Found a cluster for real use: make keys, certificates and a folder for each node.
    Init(init::InitArgs),
    /// Run a cluster of several nodes on this machine.
    Dev(dev::DevCommandArgs),
    /// Run a demonstration: quarantine, quotas, a killed leader and a verified audit trail.
    Demo(demo::DemoArgs),
    #[command(flatten)]
    Client(nethical_cli::Command),
    /// Check and print configuration.
    #[command(subcommand)]
    Config(config::ConfigCommand),
}

impl Cli {
    /// Runs the command. Commands that talk to a cluster share one runtime; a node makes its own.
    pub fn run(self) -> anyhow::Result<()> {
        let format = self.format;
        match self.command {
            Command::Node(args) => node::run(args, format),
            Command::Init(args) => init::run(args, format),
            Command::Config(command) => config::run(command, format),
            Command::Dev(args) => block_on(dev::run(args, format)),
            Command::Demo(args) => block_on(demo::run(args, format)),
            Command::Client(command) => command.run(format),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn no_flag_conflicts_with_what_the_environment_says() {
        fn walk(command: &clap::Command) {
            for flag in command.get_arguments() {
                let others = command.get_arg_conflicts_with(flag).into_iter().filter(|other| other.get_env().is_some());
                let named: Vec<&str> = others.map(|other| other.get_id().as_str()).collect();
                assert!(named.is_empty(), "{}: --{} conflicts with {named:?}", command.get_name(), flag.get_id());
            }
            command.get_subcommands().for_each(walk);
        }
        let mut whole = Cli::command();
        whole.build();
        walk(&whole);
    }

    #[test]
    fn every_command_shows_an_example() {
        fn walk(command: &clap::Command) {
            let leaf = command.get_subcommands().next().is_none();
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(!leaf || help.contains("nethical "), "{} has no example", command.get_name());
            command.get_subcommands().for_each(walk);
        }
        walk(&Cli::command());
    }
}
