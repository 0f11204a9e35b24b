//! `nethical cluster`: commands that apply to the whole cluster.

pub mod master_key;
pub(crate) mod upgrade;

use clap::Subcommand;

use nethical_protocol::api::{
    BlockAddresses, BlockSpec, ConfirmClock, ConfirmDisks, Confirmed, ListBlockedAddresses, NetworkQuery,
    UnblockAddresses,
};

use crate::connect::endpoint::EndpointArgs;
use crate::node::{home, partition};
use crate::output::{Exit, Format, exit_error, format_ids, report_ack};
use crate::time_args;

/// The subcommands of `nethical cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Manage homes, which keep agents' data in chosen regions.
    #[command(subcommand)]
    Home(home::HomeCommand),
    /// List partitions (shards) and move their replicas between nodes.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Manage the IP addresses that are blocked from using the cluster.
    #[command(subcommand)]
    Block(BlockCommand),
    /// Tell a restarted cluster that its disks or clocks can be trusted.
    #[command(subcommand)]
    Confirm(ConfirmCommand),
    /// Check that the replicas of every partition have the same state.
    #[command(
        after_help = "The cluster also does this once per hour. A replica that differs from the majority stops. \
        Exits with 10 if replicas differ or one of them does not respond.\n\n\
        Example:\n  nethical cluster checksum"
    )]
    Checksum(EndpointArgs),
    /// Complete a rolling upgrade. Afterwards, the nodes cannot be rolled back.
    #[command(after_help = "Until you run this command, upgraded nodes keep the formats and rules of the previous \
        release. Exits with 3 if a node is unreachable or has not been upgraded, or if replicas differ.\n\n\
        Examples:\n  nethical cluster finalize --dry-run\n  nethical cluster finalize")]
    Finalize(upgrade::FinalizeArgs),
    /// Replace the master key and the backup key of every home, without downtime.
    #[command(after_help = "Nodes that have been removed cannot decrypt what is backed up from now on. Earlier keys \
        are kept for reading earlier data. Exits with 3 if a member is unreachable or is still leaving, and with 10 if \
        the rotation is incomplete.\n\n\
        Examples:\n  nethical cluster rotate-keys\n  nethical cluster rotate-keys --new-ca ca.pem")]
    RotateKeys(master_key::RotateArgs),
}

/// The subcommands of `nethical cluster confirm`, with which an operator confirms facts that a
/// restarted cluster cannot verify. Both require the admin token.
#[derive(Debug, Subcommand)]
pub enum ConfirmCommand {
    /// Skip the startup check for outdated disks, if you know that all nodes have current data.
    #[command(after_help = "After a restart, the cluster compares the nodes' data directories with the backup to \
        check that they are up to date. If the backup is unreachable, use this command to continue without the check. \
        If a data directory was in fact restored from an older copy, the audit trail splits into two conflicting \
        histories.\n\n\
        Example:\n  nethical cluster confirm disks")]
    Disks(EndpointArgs),
    /// Confirm that the nodes' clocks are correct after a large time jump.
    #[command(
        after_help = "Use this when the nodes' clocks are far ahead of the last time that the cluster recorded. Check \
        the clocks first, because the cluster's time never goes backwards. For example, if you confirm clocks that are \
        a week ahead and then correct them, the cluster has to wait a week for the clocks to catch up.\n\n\
        Example:\n  nethical cluster confirm clock"
    )]
    Clock(EndpointArgs),
}

/// Manage the IP addresses that are blocked from using the cluster.
#[derive(Debug, Subcommand)]
pub enum BlockCommand {
    /// Block an IP address or network until you unblock it.
    #[command(after_help = "Example:\n  nethical cluster block add 203.0.113.0/24 --reason scans")]
    Add {
        /// IP address, or network in CIDR notation.
        network: String,
        /// Reason for the block, shown to other administrators.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Unblock an IP address or network.
    #[command(after_help = "Example:\n  nethical cluster block remove 203.0.113.0/24")]
    Remove {
        /// Network to unblock, as shown by `nethical cluster block list`.
        network: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// List the blocked IP addresses and networks.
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
        ClusterCommand::Checksum(endpoint) => upgrade::checksum(&endpoint, format).await,
        ClusterCommand::RotateKeys(args) => master_key::rotate(args, format).await,
        ClusterCommand::Finalize(args) => upgrade::finalize(args, format).await,
    }
}

async fn confirm(command: ConfirmCommand, format: Format) -> anyhow::Result<()> {
    let confirmed = match command {
        ConfirmCommand::Disks(endpoint) => endpoint.call(ConfirmDisks {}).await?,
        ConfirmCommand::Clock(endpoint) => endpoint.call(ConfirmClock {}).await?,
    };
    format.line(&confirmed, &describe_confirmation(&confirmed)?)
}

/// Describes the effect of a confirmation. Fails if it had none, but did not reach every node.
fn describe_confirmation(Confirmed { partitions, missing_nodes }: &Confirmed) -> anyhow::Result<String> {
    let resumed =
        format!("these partitions were waiting for the confirmation and are resuming: {}", format_ids(partitions));
    let missed = format!(
        "these nodes did not respond, and may still be waiting for the confirmation: {}; run `nethical status`",
        format_ids(missing_nodes)
    );
    match (partitions.is_empty(), missing_nodes.is_empty()) {
        (true, true) => Ok("no partition was waiting for this confirmation; nothing has changed".to_owned()),
        (true, false) => Err(exit_error(Exit::Unhealthy, missed)),
        (false, true) => Ok(resumed),
        (false, false) => Ok(format!("{resumed}\n{missed}")),
    }
}

async fn block(command: BlockCommand, format: Format) -> anyhow::Result<()> {
    match command {
        BlockCommand::Add { network, reason, endpoint } => {
            let description = format!("block of {network}");
            let body = BlockSpec { network, reason: reason.unwrap_or_default() };
            report_ack(&endpoint.call(BlockAddresses { body }).await?, &description, format)
        }
        BlockCommand::Remove { network, endpoint } => {
            let description = format!("block of {network} removed");
            report_ack(
                &endpoint.call(UnblockAddresses { query: NetworkQuery { network } }).await?,
                &description,
                format,
            )
        }
        BlockCommand::List(endpoint) => {
            let entries = endpoint.call(ListBlockedAddresses {}).await?;
            let rows = entries
                .iter()
                .map(|entry| row![entry.network, time_args::format_time(entry.since_ns), entry.by, entry.reason]);
            format.list(&entries, &["NETWORK", "SINCE", "BY", "REASON"], rows, "no network is blocked")
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::GroupId;

    use super::*;
    use crate::output::exit_code;

    #[test]
    fn a_confirmation_names_the_nodes_that_it_did_not_reach() {
        let mut confirmed = Confirmed { partitions: Vec::new(), missing_nodes: vec![3] };
        let error = describe_confirmation(&confirmed).expect_err("node 3 may be waiting");
        assert_eq!(exit_code(&error), Exit::Unhealthy as u8);

        confirmed.partitions.push(GroupId(1));
        let text = describe_confirmation(&confirmed).expect("partition 1 resumes");
        assert!(text.contains("resuming: 1") && text.contains("confirmation: 3"), "{text}");
    }
}
