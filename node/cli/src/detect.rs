//! `nethical policy detect`: runs the detectors on one text. Needs no cluster.
//!
//! The detectors are those of `nethical-analysis`, which also run in the cluster. The text stays
//! on this machine.

use clap::Args;

use crate::output::Format;

mod explain;

/// See `nethical policy detect --help`.
#[derive(Debug, Args)]
#[command(after_help = "Offsets count characters of the text as given. The command prints the text itself.\n\n\
    Examples:\n  nethical policy detect 'call me at 041 123 45 67'\n  \
    nethical policy detect - -o json < letter.txt")]
pub struct DetectArgs {
    /// Text to examine; `-` reads standard input.
    #[arg(value_name = "TEXT")]
    text: String,
}

/// Runs the command.
pub fn run(args: DetectArgs, format: Format) -> anyhow::Result<()> {
    explain::run(args.text, format)
}
