//! `nethical node join`: makes the directory of an invited node, and runs the node.

use std::path::PathBuf;

use clap::Args;

use nethical_cli::output::{Exit, remark, stop, unreadable};

use crate::bootstrap::invitation::JoinFile;
use crate::bootstrap::join;

/// See `nethical node join --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Writes configuration, certificates and keys into an empty directory, and runs the node until Ctrl-C. \
    Start it again with `nethical node --config DIR/config.toml`.\n\n\
    The node answers and forwards at once, and gets its share of the partitions: `nethical node list`.\n\n\
    Examples:\n  nethical node join node-4.join --data /var/lib/nethical\n  \
    nethical node join node-4.join --data zoo/node-4 --no-start"
)]
pub struct JoinArgs {
    /// File that `nethical node invite` has written.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Empty or new directory for the node.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Only make the directory, for a node that is started in another way or elsewhere.
    #[arg(long)]
    pub no_start: bool,
}

/// Makes the directory. Returns the node's configuration file, or `None` if it is not to start.
pub fn prepare(args: &JoinArgs) -> anyhow::Result<Option<PathBuf>> {
    let text = std::fs::read_to_string(&args.file).map_err(|error| unreadable(&args.file, &error))?;
    let invitation: JoinFile = serde_json::from_str(&text).map_err(|error| {
        let hint = "name the file that `nethical node invite` has written";
        stop(Exit::Usage, format!("{} is not an invitation ({error}); {hint}", args.file.display()))
    })?;
    let config = join::write(&args.data, &invitation)?;
    let starts = if args.no_start { "has its directory. S" } else { "starts. Later, s" };
    remark(&format!(
        "node {} {starts}tart it with: nethical node --config {}\nDelete {}: it is secret, and not needed again.",
        invitation.id,
        config.display(),
        args.file.display()
    ));
    Ok((!args.no_start).then_some(config))
}
