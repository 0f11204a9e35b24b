//! A Kubernetes operator that scales one Nethical cluster.
//!
//! The Helm chart creates a `NethicalCluster` and a StatefulSet with the same name. `kubectl scale` and
//! autoscalers change the former. The operator then resizes the StatefulSet, but first creates a join
//! token for new pods, or waits until the nodes of surplus pods have left the cluster.
//!
//! The operator keeps no state. In each round, [`reconcile`] reads both APIs, [`plan`] chooses the steps,
//! and [`reconcile`] performs them.

mod nethical;
mod plan;
mod reconcile;
mod resource;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use futures::StreamExt;
use kube::runtime::controller::Action;
use kube::runtime::{Controller, watcher};

use crate::reconcile::Reconciler;

/// Delay after a round in which the Kubernetes API failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Scales the Nethical cluster of one Helm release.
#[derive(Parser)]
#[command(version)]
struct Args {
    /// Name of the NethicalCluster, in the operator's own namespace.
    name: String,
    /// URL of the cluster's client service.
    #[arg(long, env = "NETHICAL_ENDPOINT")]
    endpoint: String,
    /// File with the certificate of the cluster's CA.
    #[arg(long, env = "NETHICAL_CA")]
    ca: PathBuf,
    /// File with an API key that has the role cluster-admin. The file is read again for each request.
    #[arg(long)]
    token_file: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    tracing_subscriber::fmt().init();
    rustls::crypto::ring::default_provider().install_default().expect("no other provider is installed");

    let nethical = nethical::Client::new(args.endpoint, &args.ca, args.token_file)?;
    let kubernetes = kube::Client::try_default().await.context("connecting to Kubernetes")?;
    let reconciler = Arc::new(Reconciler::new(args.name.clone(), &kubernetes, nethical));

    let own = watcher::Config::default().fields(&format!("metadata.name={}", args.name));
    let controller = Controller::new(reconciler.clusters.clone(), own).shutdown_on_signal();
    let rounds = controller.run(
        |cluster, reconciler| async move { reconciler.reconcile(&cluster).await.map(Action::requeue) },
        |_, _, _| Action::requeue(RETRY_INTERVAL),
        reconciler,
    );
    let errors = rounds.filter_map(async |round| round.err());
    errors.for_each(async |error| tracing::warn!("{:#}", anyhow::Error::new(error))).await;
    Ok(())
}
