//! `nethical node join`: creates the directory of an invited node and runs the node.

use std::path::PathBuf;

use clap::Args;

use nethical_cli::output::{Exit, remark, stop, unreadable};

use crate::bootstrap::invitation::JoinFile;
use crate::bootstrap::join;

/// See `nethical node join --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Writes the configuration, certificates and keys to an empty directory, and runs the node until \
    Ctrl-C. To restart the node later, run `nethical node --config DIR/config.toml`.\n\n\
    The node immediately accepts requests and forwards them to the other nodes, while the cluster starts moving \
    partitions to the new node. To follow the progress, run `nethical node list`.\n\n\
    Examples:\n  nethical node join node-4.join --data /var/lib/nethical\n  \
    nethical node join node-4.join --data zoo/node-4 --no-start"
)]
pub struct JoinArgs {
    /// Invitation file written by `nethical node invite`.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Empty or new directory for the node's configuration, keys and data.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Set up the --data directory without starting the node, so that the node can be started
    /// another way or on another host.
    #[arg(long)]
    pub no_start: bool,
}

/// Creates the node directory. Returns the path of the node's configuration file, or `None` if
/// `--no-start` is set.
pub fn prepare(args: &JoinArgs) -> anyhow::Result<Option<PathBuf>> {
    let text = std::fs::read_to_string(&args.file).map_err(|error| unreadable(&args.file, &error))?;
    let invitation: JoinFile = serde_json::from_str(&text).map_err(|error| {
        let hint = "specify the file written by `nethical node invite`";
        stop(Exit::Usage, format!("{} is not an invitation ({error}); {hint}", args.file.display()))
    })?;
    let config = join::write(&args.data, &invitation)?;
    let status = if args.no_start { "is set up. Start it" } else { "is starting. Next time, start it" };
    remark(&format!(
        "node {} {status} with: nethical node --config {}\n\
        Delete {}, because it contains secrets and is no longer needed.",
        invitation.id,
        config.display(),
        args.file.display()
    ));
    Ok((!args.no_start).then_some(config))
}
