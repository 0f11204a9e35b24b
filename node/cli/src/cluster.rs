//! `nethical cluster`: commands about the cluster as a whole.

use clap::Subcommand;

use crate::member::{partition, rebalance};
use crate::output::Format;

/// The commands of `nethical cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show partitions with their replicas, and move replicas between nodes.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Follow the moves by which all nodes get equal shares.
    #[command(subcommand)]
    Rebalance(rebalance::RebalanceCommand),
}

/// Runs the command.
pub async fn run(command: ClusterCommand, format: Format) -> anyhow::Result<()> {
    match command {
        ClusterCommand::Partition(command) => partition::run(command, format).await,
        ClusterCommand::Rebalance(command) => rebalance::run(command, format).await,
    }
}
