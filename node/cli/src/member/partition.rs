//! `nethical cluster partition`: shows partitions with their replicas, and moves replicas between
//! nodes.

use itertools::Itertools;

use nethical_protocol::api::{
    CancelMove, DryRun, ListMembers, ListPartitions, MovePartition, MoveRequest, MoveStep, Operation, PartitionList,
    PartitionQuery, PartitionView, ReleasePartition,
};
use nethical_protocol::ids::GroupId;

use super::*;

/// Show partitions with their replicas, and move replicas between nodes.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// List the partitions with their replicas, leaders and moves.
    #[command(
        after_help = "BEHIND lists replicas that lack more than 64 entries of the leader's log, as NODE:ENTRIES. Partition 0 is \
        the meta group, partition 1 the control group. The others host agents.\n\n\
        Examples:\n  nethical cluster partition list\n  \
        nethical cluster partition list --tenant airline --agent booking-bot"
    )]
    List {
        /// Tenant of --agent.
        #[arg(long, requires = "agent")]
        tenant: Option<String>,
        /// List only the partition that hosts this agent.
        #[arg(long, requires = "tenant")]
        agent: Option<String>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Move a replica of a partition to another node.
    #[command(
        after_help = "The new node first gets all data, then the vote. Nobody waits meanwhile. Balancing leaves the \
        partition there, until one of its nodes leaves or `nethical cluster partition release`.\n\n\
        Exits with 3 if the partition could not decide meanwhile, would be in fewer regions, or is moving \
        already.\n\n\
        Examples:\n  nethical cluster partition move 7 --to 4 --dry-run\n  \
        nethical cluster partition move 7 --to 4 --from 2 --wait"
    )]
    Move {
        #[command(flatten)]
        group: PartitionArgs,
        /// Id of the node that gets the replica.
        #[arg(long, value_name = "ID")]
        to: u64,
        /// Id of the node that loses its replica; the cluster chooses if omitted.
        #[arg(long, value_name = "ID")]
        from: Option<u64>,
        /// Wait until it is done, for at most an hour or for --wait=TIME. The cluster continues after
        /// that.
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "1h",
            value_parser = when::seconds, conflicts_with = "dry_run")]
        wait: Option<u64>,
    },
    /// End a move that is not complete. The partition stays where it votes now.
    #[command(after_help = "Balancing would begin some moves again, so it leaves the partition alone until \
        `nethical cluster partition release`.\n\n\
        Exits with 3 if the partition is not moving, or has changed its voters already.\n\n\
        Example:\n  nethical cluster partition cancel 7")]
    Cancel(PartitionArgs),
    /// Return a partition that was moved by hand to automatic balancing.
    #[command(after_help = "Example:\n  nethical cluster partition release 7")]
    Release(PartitionArgs),
}

#[derive(Debug, Args)]
pub struct PartitionArgs {
    /// Number of the partition.
    #[arg(value_name = "PARTITION")]
    group: u32,
    /// Only check if the cluster would accept this.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(command: PartitionCommand, format: Format) -> anyhow::Result<()> {
    match command {
        PartitionCommand::List { tenant, agent, endpoint } => {
            list(&endpoint, PartitionQuery { tenant, agent }, format).await
        }
        PartitionCommand::Move { group, to, from, wait } => {
            let body = MoveRequest { to: NodeId(to), from: from.map(NodeId), dry_run: group.dry_run };
            order(&group, |partition, _| MovePartition { partition, body }, wait, format).await
        }
        PartitionCommand::Cancel(args) => {
            order(&args, |partition, body| CancelMove { partition, body }, None, format).await
        }
        PartitionCommand::Release(args) => {
            order(&args, |partition, body| ReleasePartition { partition, body }, None, format).await
        }
    }
}

async fn list(endpoint: &EndpointArgs, query: PartitionQuery, format: Format) -> anyhow::Result<()> {
    let found = endpoint.call(ListPartitions { query }).await?;
    let header = ["PARTITION", "HOME", "NODES", "VOTERS", "LEADER", "BEHIND", "MOVE"];
    let rows = found.groups.iter().map(|view| {
        let by_hand = if view.pinned { " (by hand)" } else { "" };
        let behind = view.behind.iter().map(|one| format!("{}:{}", one.node, one.entries)).collect_vec();
        let moving = view.moving.as_ref().map(|one| format!("{}: {}", one.step.as_str(), one.waiting_for));
        row![
            view.group,
            output::text_or_dash(&view.home),
            format!("{}{by_hand}", numbers(&view.desired_nodes)),
            numbers(&view.voters),
            view.leader.map_or("none".to_owned(), |leader| leader.to_string()),
            numbers(&behind),
            output::or_dash(moving)
        ]
    });
    format.list(&found, &header, rows, "no partitions")
}

async fn order<O: Operation<Response = PartitionView>>(
    args: &PartitionArgs,
    operation: impl FnOnce(GroupId, DryRun) -> O,
    wait: Option<u64>,
    format: Format,
) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let group = GroupId(args.group);
    let mut view = send(&admin, operation(group, DryRun { dry_run: args.dry_run })).await?;
    if let Some(wait_s) = wait {
        let members = admin.call(ListMembers {}).await?;
        let servers = ServerPool::new(admin, &members);
        let until = Instant::now() + Duration::from_secs(wait_s);
        let list_groups = ListPartitions { query: PartitionQuery::default() };
        let found = wait::until(servers, list_groups, until, |found| moves(found, group)).await?;
        view = found.groups.into_iter().find(|one| one.group == group).unwrap_or(view);
    }
    format.line(&view, &describe_partition(&view))
}

/// Returns the reason why a partition has not moved yet.
fn moves(found: &PartitionList, group: GroupId) -> Option<String> {
    let moving = found.groups.iter().find(|view| view.group == group)?.moving.as_ref()?;
    Some(format!("{}: {}", moving.step.as_str(), moving.waiting_for))
}

/// Returns the sentence about a partition after an order.
fn describe_partition(view: &PartitionView) -> String {
    let PartitionView { group, desired_nodes, pinned, moving, .. } = view;
    let stays = if *pinned { ", and balancing leaves it there" } else { "" };
    match moving {
        Some(planned) if planned.step == MoveStep::Planned => {
            let from = numbers(&planned.from);
            let to = numbers(&planned.to);
            format!("partition {group} would leave node {from} and be on nodes {to}; nothing has changed")
        }
        Some(moving) => {
            format!("partition {group} moves to nodes {}{stays}. {}", numbers(desired_nodes), moving.waiting_for)
        }
        None => format!("partition {group} is on nodes {}{stays}", numbers(desired_nodes)),
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::api::MoveView;

    use super::*;

    fn view(step: Option<MoveStep>, pinned: bool) -> PartitionView {
        let desired_nodes = [1, 2, 4].map(NodeId).to_vec();
        let moving = step.map(|step| MoveView {
            group: GroupId(7),
            from: vec![NodeId(3)],
            to: desired_nodes.clone(),
            step,
            waiting_for: "node 4 fetches the log".to_owned(),
        });
        let group = GroupId(7);
        let home = "eu".to_owned();
        PartitionView { group, home, voters: vec![], desired_nodes, leader: None, behind: vec![], pinned, moving }
    }

    #[test]
    fn an_order_is_told_in_one_sentence() {
        let planned = "partition 7 would leave node 3 and be on nodes 1 2 4; nothing has changed";
        assert_eq!(describe_partition(&view(Some(MoveStep::Planned), false)), planned);
        let moving = "partition 7 moves to nodes 1 2 4, and balancing leaves it there. node 4 fetches the log";
        assert_eq!(describe_partition(&view(Some(MoveStep::Copy), true)), moving);
        assert_eq!(describe_partition(&view(None, false)), "partition 7 is on nodes 1 2 4");
    }

    #[test]
    fn a_move_waits_until_its_former_node_has_deleted_everything() {
        let list = |step| PartitionList { epoch: 1, groups: vec![view(step, true)] };
        assert!(moves(&list(Some(MoveStep::Delete)), GroupId(7)).is_some_and(|why| why.starts_with("delete: ")));
        assert_eq!(moves(&list(None), GroupId(7)), None);
    }
}
