//! `nethical cluster rebalance status`: says if all nodes have their shares of replicas and
//! leaders.

use nethical_protocol::api::{ListMembers, ListPartitions, MoveStep, PartitionList, PartitionQuery, PartitionView};

use super::*;

/// Follow the moves by which all nodes get equal shares.
#[derive(Debug, Subcommand)]
pub enum RebalanceCommand {
    /// Say if the cluster is balanced, and list the moves that remain.
    #[command(after_help = "The cluster balances itself. Exits with 10 while it is not balanced.\n\n\
        Examples:\n  nethical cluster rebalance status\n  nethical cluster rebalance status --wait=10m")]
    Status {
        /// Wait until it is balanced, for at most an hour or for --wait=TIME.
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "1h",
            value_parser = when::seconds)]
        wait: Option<u64>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

/// Runs the command.
pub async fn run(RebalanceCommand::Status { wait, endpoint }: RebalanceCommand, format: Format) -> anyhow::Result<()> {
    let admin = endpoint.connect()?;
    let mut found = admin.call(ListMembers {}).await?;
    let list_groups = ListPartitions { query: PartitionQuery::default() };
    let groups = match wait.map(|wait_s| Instant::now() + Duration::from_secs(wait_s)) {
        None => admin.call(list_groups).await?,
        Some(end) => {
            found = wait::until(ServerPool::new(admin, &found), ListMembers {}, end, pending_move).await?;
            let servers = ServerPool::new(endpoint.connect()?, &found);
            wait::until(servers, list_groups, end, |groups| pending_leader(groups, &found)).await?
        }
    };
    let why = pending_move(&found).or_else(|| pending_leader(&groups, &found));
    format.print(&json!({ "balanced": why.is_none(), "waits": why, "moves": found.moves }), || {
        print_shares(&found, &groups)
    })?;
    match why {
        Some(why) => Err(stop(Exit::Unhealthy, format!("not balanced yet: {why}"))),
        None if format == Format::Table => output::print_line("The cluster is balanced."),
        None => Ok(()),
    }
}

fn print_shares(found: &MemberList, groups: &PartitionList) -> anyhow::Result<()> {
    let mut table = output::table(&["NODE", "REGION", "STATE", "REPLICAS", "LEADS"]);
    for MemberView { member, replicas, .. } in
        found.members.iter().filter(|view| view.member.state != MemberState::Left)
    {
        let leads = groups.groups.iter().filter(|group| group.leader == Some(member.node)).count().to_string();
        table.add_row(row![member.node, member.region, member.state.as_str(), replicas, leads]);
    }
    output::print_table(&table, "no members")?;
    output::print_line("")?;
    if found.moves.is_empty() { Ok(()) } else { print_moves(&found.moves).and_then(|()| output::print_line("")) }
}

/// Returns the reason why replicas are not in their places yet. Old copies on dead nodes are none.
fn pending_move(found: &MemberList) -> Option<String> {
    if let Some(view) = found.members.iter().find(|view| view.member.state == MemberState::Invited) {
        return Some(format!(
            "node {0} has not joined; `nethical node leave {0}` ends its invitation",
            view.member.node
        ));
    }
    let is_present = |node: &NodeId| found.members.iter().any(|view| view.member.node == *node && view.present);
    let is_open = |one: &&MoveView| one.step != MoveStep::Delete || one.from.iter().any(is_present);
    let open: Vec<&MoveView> = found.moves.iter().filter(is_open).collect();
    open.first().map(|first| format!("{} to go; partition {}: {}", open.len(), first.group, first.waits))
}

/// Names a partition that its preferred node does not lead yet.
fn pending_leader(groups: &PartitionList, found: &MemberList) -> Option<String> {
    let is_up = |node: &&NodeId| {
        found.members.iter().any(|view| view.member.node == **node && view.member.state == MemberState::Up)
    };
    groups.groups.iter().find_map(|PartitionView { group, wanted, leader, .. }| {
        let preferred = wanted.iter().find(is_up).filter(|preferred| *leader != Some(**preferred))?;
        Some(format!("node {preferred} does not lead partition {group} yet"))
    })
}
