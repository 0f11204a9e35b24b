//! `nethical audit key rotate`: replaces the cluster's signing key or one node's cosigning key, and
//! waits until the new key is active.

use std::time::{Duration, Instant};

use clap::Args;

use nethical_protocol::api::{ClusterKeyView, GetVerifierKeys, RotateKeys, RotateSpec, SigningKeyState, VerifierKeys};

use super::super::EndpointArgs;
use crate::output::{self, Exit, Format, exit_error};
use crate::time_args;

/// Timeout of the rotation request. It includes the time that the node needs to store its new key
/// before it submits the rotation to the cluster.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(12);
/// Interval for polling the state of the keys.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The description and examples at the end of `nethical audit key rotate --help`.
pub const EXAMPLES: &str = "Without --node, rotates the cluster's signing key and distributes the new key to every \
    node. During an overlap period, the old and new keys both sign each audit checkpoint. Verifiers that only have the \
    old key therefore keep working. The overlap lasts a week unless you set --overlap. During the overlap, give the \
    verifiers the new key from `nethical audit key vkey`. After the overlap, every node destroys the old key. If a \
    node is down, the output lists it, and the node destroys the old key when it comes back.\n\n\
    With --node, immediately replaces that node's own key, which it uses to cosign checkpoints. The private key never \
    leaves the node.\n\n\
    Old checkpoints and proofs of decisions can still be verified, because all earlier public keys are kept.\n\n\
    Examples:\n  nethical audit key rotate --reason yearly\n  \
    nethical audit key rotate --overlap 30d\n  \
    nethical audit key rotate --now --reason 'the key has leaked'    (skips or ends the overlap)\n  \
    nethical audit key rotate --node 2";

#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Reason for the rotation, which is recorded.
    #[arg(long, default_value = "")]
    reason: String,
    /// How long to sign the audit logs with both keys, such as 90s, 30m, 12h or 7d. The old key is
    /// then destroyed [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = time_args::parse_seconds, conflicts_with_all = ["now", "node"])]
    overlap: Option<u64>,
    /// Stop signing with the old key immediately, instead of signing with both keys for a while.
    /// If an earlier rotation is still in its --overlap period, that period ends too.
    #[arg(long, conflicts_with = "node")]
    now: bool,
    /// Rotate the key of the node with this id instead of the cluster's key. A node uses its key to
    /// add its own signature to the audit logs.
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// How long to wait for the new key to become active, such as 60 or 2m. With --now, also wait
    /// for the old key to be destroyed.
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = time_args::parse_seconds)]
    wait: u64,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs `nethical audit key rotate`.
pub async fn run(args: RotateArgs, format: Format) -> anyhow::Result<()> {
    let overlap_s = if args.now { Some(0) } else { args.overlap };
    let body = RotateSpec { reason: args.reason, overlap_s, node: args.node };
    let client = args.endpoint.connect()?;
    let request = client.prepare(&RotateKeys { body });
    let mut keys: VerifierKeys = request.with_timeout(ROTATE_TIMEOUT).json().await?;
    let spinner = output::spinner("");
    let deadline = Instant::now() + Duration::from_secs(args.wait);
    while let Some(generation) = unfinished_rotation(&keys, args.now).filter(|_| Instant::now() < deadline) {
        spinner.set_message(super::describe_rotation_step(generation).unwrap_or_default());
        tokio::time::sleep(POLL_INTERVAL).await;
        keys = client.call(GetVerifierKeys {}).await?;
    }
    spinner.finish_and_clear();
    super::print_keys(&keys, format)?;
    match unfinished_rotation(&keys, args.now) {
        Some(generation) if args.wait > 0 => {
            let pending_text = super::describe_rotation_step(generation).unwrap_or_default();
            Err(exit_error(Exit::Unhealthy, format!("{pending_text}; check progress: nethical audit key list")))
        }
        _ => Ok(()),
    }
}

/// Returns a generation of the signing key whose rotation the command must still wait for. The
/// command always waits until a new key has reached the nodes. If `waits_for_retirement` is set, it
/// also waits until the old key is destroyed.
fn unfinished_rotation(keys: &VerifierKeys, waits_for_retirement: bool) -> Option<&ClusterKeyView> {
    let is_unfinished = |view: &&ClusterKeyView| match view.state {
        SigningKeyState::Distributing => true,
        SigningKeyState::Overlapping | SigningKeyState::Retiring => waits_for_retirement,
        SigningKeyState::Current | SigningKeyState::Retired => false,
    };
    keys.signing.iter().find(is_unfinished)
}
