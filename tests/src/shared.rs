//! A cluster that is shared by several tests. These tests must use their own tenants, and must not
//! stop nodes or change cluster-wide settings.

use std::process::{ChildStdin, Command, Stdio};
use std::sync::OnceLock;

use anyhow::Context;

use crate::cluster::Cluster;

/// A shell script that waits until its standard input is closed, and then stops the cluster and
/// removes its directory.
const END: &str = "read -r _; kill \"$1\"; while kill -0 \"$1\"; do sleep 0.1; done; rm -r \"$2\"";

/// Returns the shared cluster. The first caller starts it.
pub fn cluster() -> &'static Cluster {
    static SHARED: OnceLock<(Cluster, ChildStdin)> = OnceLock::new();
    &SHARED.get_or_init(|| start().expect("a cluster")).0
}

/// Starts the cluster, along with a watchdog process that stops it when the test process exits for
/// any reason. The watchdog is needed because Rust never drops statics.
fn start() -> anyhow::Result<(Cluster, ChildStdin)> {
    let mut cluster = Cluster::new(None, 3, &["--region=eu-west-1", "--partitions=6"])?;
    cluster.run_dev()?;
    let dev = cluster.dev_pid().context("it runs")?.to_string();
    let mut end = Command::new("sh");
    end.args(["-c", END, "sh", &dev]).arg(cluster.data()).stdin(Stdio::piped());
    let input = end.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?.stdin.take().context("it was piped")?;
    Ok((cluster, input))
}
