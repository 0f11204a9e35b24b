//! `nethical cluster`: commands about the cluster as a whole.

use clap::Subcommand;

use nethical_protocol::api::{
    BlockAddresses, BlockSpec, ConfirmClock, ConfirmDisks, ListBlockedAddresses, NetworkQuery, UnblockAddresses,
};

use crate::connect::endpoint::EndpointArgs;
use crate::member::{home, partition};
use crate::output::{Format, numbers, report};
use crate::{revert, when};

/// The commands of `nethical cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// List, create and change homes, which keep agents in their regions.
    #[command(subcommand)]
    Home(home::HomeCommand),
    /// Show partitions with their replicas, and move replicas between nodes.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Block networks at all listeners, list them, and unblock them.
    #[command(subcommand)]
    Block(BlockCommand),
    /// Vouch for what a restarted cluster cannot check, so that it decides again.
    #[command(subcommand)]
    Confirm(ConfirmCommand),
    /// Bring back the policies, limits and tenants' settings of an earlier time.
    Revert(revert::RevertArgs),
}

/// The commands of `nethical cluster confirm`. Both need the admin token.
#[derive(Debug, Subcommand)]
pub enum ConfirmCommand {
    /// Confirm that no disk was put back from a copy, while the backup cannot be reached.
    #[command(after_help = "If that is not true, the audit trail forks.\n\nExample:\n  nethical cluster confirm disks")]
    Disks(EndpointArgs),
    /// Confirm that the nodes' clocks are right, although the last log time is long ago.
    #[command(
        after_help = "Log time never goes back. If the clocks are ahead, the cluster will wait for as long once \
        they are corrected.\n\nExample:\n  nethical cluster confirm clock"
    )]
    Clock(EndpointArgs),
}

/// Block networks at all listeners, list them, and unblock them.
#[derive(Debug, Subcommand)]
pub enum BlockCommand {
    /// Block an address or a network until it is removed.
    #[command(after_help = "Example:\n  nethical cluster block add 203.0.113.0/24 --reason scans")]
    Add {
        /// An address, or a network in CIDR notation.
        network: String,
        /// Reason, for other administrators.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Remove a network from the block list.
    #[command(after_help = "Example:\n  nethical cluster block remove 203.0.113.0/24")]
    Remove {
        /// The network as it is listed.
        network: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// List the blocked networks.
    #[command(after_help = "Example:\n  nethical cluster block list")]
    List(EndpointArgs),
}

/// Runs the command.
pub async fn run(command: ClusterCommand, format: Format) -> anyhow::Result<()> {
    match command {
        ClusterCommand::Home(command) => home::run(command, format).await,
        ClusterCommand::Partition(command) => partition::run(command, format).await,
        ClusterCommand::Block(command) => block(command, format).await,
        ClusterCommand::Confirm(command) => confirm(command, format).await,
        ClusterCommand::Revert(args) => revert::run(args, format).await,
    }
}

async fn confirm(command: ConfirmCommand, format: Format) -> anyhow::Result<()> {
    let confirmed = match command {
        ConfirmCommand::Disks(endpoint) => endpoint.call(ConfirmDisks {}).await?,
        ConfirmCommand::Clock(endpoint) => endpoint.call(ConfirmClock {}).await?,
    };
    let text = match confirmed.partitions.as_slice() {
        [] => "no partition was waiting for that; nothing has changed".to_owned(),
        partitions => format!("these partitions go on: {}", numbers(partitions)),
    };
    format.line(&confirmed, &text)
}

async fn block(command: BlockCommand, format: Format) -> anyhow::Result<()> {
    match command {
        BlockCommand::Add { network, reason, endpoint } => {
            let what = format!("block of {network}");
            let body = BlockSpec { network, reason: reason.unwrap_or_default() };
            report(&endpoint.call(BlockAddresses { body }).await?, &what, format)
        }
        BlockCommand::Remove { network, endpoint } => {
            let what = format!("block of {network} removed");
            report(&endpoint.call(UnblockAddresses { query: NetworkQuery { network } }).await?, &what, format)
        }
        BlockCommand::List(endpoint) => {
            let entries = endpoint.call(ListBlockedAddresses {}).await?;
            let rows =
                entries.iter().map(|entry| row![entry.network, when::time(entry.since_ns), entry.by, entry.reason]);
            format.list(&entries, &["NETWORK", "SINCE", "BY", "REASON"], rows, "no network is blocked")
        }
    }
}
