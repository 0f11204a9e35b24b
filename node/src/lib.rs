//! The `nethical` binary: a node of the cluster, and all commands around it.
//!
//! Only this crate reads arguments, the environment and signals. It starts and connects the other
//! crates; it decides nothing.

use std::process::ExitCode;

use clap::FromArgMatches;

use nethical_cli::output;

mod backup;
mod ballast;
mod bootstrap;
mod certs;
mod cli;
mod config;
mod demo;
mod dev;
mod keyring;
mod policy_sandbox;
#[cfg(test)]
mod reference;
mod renewal;
mod run;
mod server;
mod supervisor;
mod telemetry;
mod undrain;

pub use cli::definition as command_line;

const _: () = assert!(
    !nethical_protocol::probe::ENABLED || cfg!(debug_assertions),
    "an optimised node must not have the simulator's probes: build it without the feature `probes`"
);

/// The parts of the program that the executable's build script provides.
pub struct Build {
    /// The files of the console and the documentation: URL paths, and contents in gzip. Empty if the
    /// build had no Node.js.
    pub console: &'static [(&'static str, &'static [u8])],
}

/// Runs the program.
pub fn main(build: Build) -> ExitCode {
    if policy_sandbox::is_child() {
        return policy_sandbox::serve();
    }

    server::http::console::install(build.console);
    let cli = cli::Cli::from_arg_matches(&cli::definition().get_matches()).unwrap_or_else(|error| error.exit());
    let format = cli.format;
    match cli.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::remark(&output::failure(&error, format));
            ExitCode::from(output::exit_code(&error))
        }
    }
}
