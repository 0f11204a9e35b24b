//! `nethical audit key rotate`: gives the cluster's logs or one node a new key, and waits until
//! that key signs.

use std::time::{Duration, Instant};

use clap::Args;

use nethical_protocol::api::{ClusterKeyView, GetVerifierKeys, RotateKeys, RotateSpec, VerifierKeys};

use super::super::EndpointArgs;
use crate::output::{self, Exit, Format, stop};
use crate::when;

/// Time limit for the answer: a node stores its new key before it asks the control group.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(12);
/// Interval between two looks at the keys.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The text below `nethical audit key rotate --help`.
pub const EXAMPLES: &str = "Without --node, rotates the cluster's key. Every node gets a new key. Both keys then sign each \
    checkpoint for a week, or for --overlap. Verifiers that know the old key continue to work in \
    that time. Give them the new one: `nethical audit key vkey`. Afterwards every node destroys the \
    old key. A node that is down is named, and destroys it when it is back.\n\n\
    With --node, replaces that node's own key at once. The key never leaves the node.\n\n\
    Old checkpoints and receipts still verify, because the public keys of all generations are kept.\n\n\
    Examples:\n  nethical audit key rotate --reason yearly\n  \
    nethical audit key rotate --overlap 30d\n  \
    nethical audit key rotate --now --reason 'the key has leaked'    (no overlap; ends one that is under way)\n  \
    nethical audit key rotate --node 2";

#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Reason for the rotation, for the record.
    #[arg(long, default_value = "")]
    reason: String,
    /// Time in which the old key signs beside the new one: 90s, 30m, 12h, 7d [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = when::seconds, conflicts_with_all = ["now", "node"])]
    overlap: Option<u64>,
    /// Rotate without overlap. If two keys sign already, the old one ends now.
    #[arg(long, conflicts_with = "node")]
    now: bool,
    /// Rotate the cosigning key of this node instead of the cluster's key.
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// Time to wait until the new key signs, such as 60 or 2m. With --now: until the old key is
    /// destroyed.
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = when::seconds)]
    wait: u64,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: RotateArgs, format: Format) -> anyhow::Result<()> {
    let overlap_s = if args.now { Some(0) } else { args.overlap };
    let body = RotateSpec { reason: args.reason, overlap_s, node: args.node };
    let client = args.endpoint.connect()?;
    let asked = client.prepare(&RotateKeys { body });
    let mut keys: VerifierKeys = asked.within(ROTATE_TIMEOUT).json().await?;
    let spinner = output::spinner("");
    let until = Instant::now() + Duration::from_secs(args.wait);
    while let Some(open) = open(&keys, args.now).filter(|_| Instant::now() < until) {
        spinner.set_message(super::pending(open).unwrap_or_default());
        tokio::time::sleep(POLL_INTERVAL).await;
        keys = client.call(GetVerifierKeys {}).await?;
    }
    spinner.finish_and_clear();
    super::list(&keys, format)?;
    match open(&keys, args.now) {
        Some(open) if args.wait > 0 => {
            let words = super::pending(open).unwrap_or_default();
            Err(stop(Exit::Unhealthy, format!("{words}; look again: nethical audit key list")))
        }
        _ => Ok(()),
    }
}

/// Returns the generation that still has to become active, or with `now` to be destroyed.
fn open(keys: &VerifierKeys, now: bool) -> Option<&ClusterKeyView> {
    let is_open = |view: &&ClusterKeyView| match view.state.as_str() {
        "distributing" => true,
        "overlapping" | "retiring" => now,
        _ => false,
    };
    keys.signing.iter().find(is_open)
}
