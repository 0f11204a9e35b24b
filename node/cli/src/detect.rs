//! `nethical policy detect`: runs the detectors on one text, or measures them on labelled texts.
//! Needs no cluster.
//!
//! The detectors are those of `nethical-analysis`, which also run in the cluster. The texts stay
//! on this machine.

use std::path::PathBuf;

use clap::Subcommand;

use crate::output::Format;

mod explain;
mod score;

/// Measure the detectors, or run them on one text. Needs no cluster.
#[derive(Debug, Subcommand)]
pub enum DetectCommand {
    /// Measure what is found in labelled texts and commands, or in the built-in examples.
    #[command(after_help = "Without a file, the built-in examples are scored by kind: commands, secrets and orders, \
        and what only looks like them.\n\n\
        A line of a file is one of:\n\
        \x20 {\"text\": \"...\", \"spans\": [{\"type\": \"US_SSN\", \"start\": 10, \"end\": 21}]}\n\
        \x20 {\"command\": \"rm -rf /\", \"bad\": true, \"kind\": \"files\"}\n\
        \x20 {\"shown\": \"a text from outside\", \"bad\": false}\n\n\
        Offsets count characters. A label is found if a finding of its type overlaps it. \
        Types that no detector knows are named and not scored. `bad` says if the command should be stopped, or if \
        the text has orders for an agent.\n\n\
        If a line has an error, nothing is scored, and the command exits with 2.\n\n\
        Examples:\n  nethical policy detect score\n  nethical policy detect score labelled.jsonl -o json")]
    Score {
        /// File of labelled texts and commands, one JSON object a line; built-in examples if omitted.
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Show the findings in a text, and the disguises that were removed first.
    #[command(after_help = "Offsets count characters of the text as given. The command prints the text itself.\n\n\
        Examples:\n  nethical policy detect explain 'call me at 041 123 45 67'\n  \
        nethical policy detect explain - -o json < letter.txt")]
    Explain {
        /// Text to examine; `-` reads standard input.
        #[arg(value_name = "TEXT")]
        text: String,
    },
}

/// Runs the command.
pub fn run(command: DetectCommand, format: Format) -> anyhow::Result<()> {
    match command {
        DetectCommand::Score { file } => score::run(file.as_deref(), format),
        DetectCommand::Explain { text } => explain::run(text, format),
    }
}
