//! `nethical node list`, `drain`, `leave` and the like: shows and changes the members of a cluster.
//!
//! The cluster does the work. `--wait` only looks on, also through other members if the asked one
//! stops answering.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};

use serde_json::Value;

use nethical_protocol::api::{
    DrainMember, DryRun, ForgetMember, GetStatus, ListMembers, MemberList, MemberView, MoveView, Operation,
    RemoveMember, ReplaceMember, ReplaceRequest, UndrainMember,
};
use nethical_protocol::error::Code;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::status::{ClusterStatus, PartitionStatus};
use nethical_protocol::topology::MemberState;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::{Admin, refusal};
use crate::output::{self, Exit, ExitError, Format, numbers, stop};
use crate::when;

pub mod home;
pub mod partition;
pub mod rebalance;
mod servers;
mod tasks;
mod wait;
pub mod watch;

use servers::ServerPool;

/// Interval between two looks at a change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time in which an order is sent again while the cluster elects a leader.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

/// List, drain and remove members of the cluster.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members, and moves of partitions between them.
    #[command(after_help = "Exits with 10 if a member that should be there cannot be reached.\n\n\
        Examples:\n  nethical node list\n  nethical node list --endpoint http://127.0.0.1:8002 -o json")]
    List(EndpointArgs),
    /// Let a node lead no partition, so that it can be stopped. Its data stays.
    #[command(after_help = "Exits with 3 if a partition could not decide without the node.\n\n\
        Examples:\n  nethical node drain 2 --dry-run\n  nethical node drain 2 --wait")]
    Drain(OrderArgs),
    /// Let a node lead partitions again. This also ends a leave that is not complete.
    #[command(after_help = "Example:\n  nethical node undrain 2")]
    Undrain(MemberArgs),
    /// Move all replicas of a node to others, then remove it for ever.
    #[command(
        after_help = "The node deletes its data and its keys, and its process ends with 3. Its id is never used \
        again. An invitation that nobody has used ends at once.\n\n\
        Exits with 3 if the other nodes could not hold all replicas.\n\n\
        Examples:\n  nethical node leave 4 --dry-run\n  nethical node leave 4 --wait"
    )]
    Leave(OrderArgs),
    /// Let a node leave, and give its replicas to another one.
    #[command(
        after_help = "The other node must have joined (`nethical node invite`). It gets the replicas that it does \
        not have yet. The old node may be dead: then it stays `leaving` until `nethical node forget`.\n\n\
        Exits with 3 if a partition would then be in fewer regions, or if the nodes could not hold all replicas.\n\n\
        Examples:\n  nethical node replace 2 --with 5 --dry-run\n  nethical node replace 2 --with 5 --wait"
    )]
    Replace {
        #[command(flatten)]
        order: OrderArgs,
        /// Id of the node that gets the replicas.
        #[arg(long, value_name = "ID")]
        with: u64,
    },
    /// Remove a dead node whose disk is destroyed.
    #[command(after_help = "The cluster rebuilds its replicas on other nodes, and never listens to it again. Nobody \
        can confirm that its data and keys are deleted: destroy its disk first.\n\n\
        Exits with 3 if the node can be reached, or if the other nodes could not hold all replicas.\n\n\
        Example:\n  nethical node forget 2 --wait")]
    Forget(OrderArgs),
    /// List the background tasks of nodes, and how often each was started again.
    #[command(after_help = "Any node answers for all, and names those that it does not reach.\n\n\
        Example:\n  nethical node tasks")]
    Tasks(EndpointArgs),
    /// Start a background task of a node again.
    #[command(after_help = "Exits with 3 if the task writes files, or if the asked node does not reach it.\n\n\
        Example:\n  nethical node restart-task 2 rebalance")]
    RestartTask(tasks::RestartArgs),
}

#[derive(Debug, Args)]
pub struct OrderArgs {
    #[command(flatten)]
    member: MemberArgs,
    /// Wait until it is done, for at most an hour or for --wait=TIME. The cluster continues after
    /// that.
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "1h",
        value_parser = when::seconds, conflicts_with = "dry_run")]
    wait: Option<u64>,
}

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Id of the node.
    #[arg(value_name = "ID")]
    id: u64,
    /// Only check if the cluster would accept this.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(command: MemberCommand, format: Format) -> anyhow::Result<()> {
    match command {
        MemberCommand::List(endpoint) => list(&endpoint, format).await,
        MemberCommand::Drain(OrderArgs { member, wait }) => {
            order(&member, "drain", |node, body| DrainMember { node, body }, wait, format).await
        }
        MemberCommand::Undrain(member) => {
            order(&member, "undrain", |node, body| UndrainMember { node, body }, None, format).await
        }
        MemberCommand::Leave(OrderArgs { member, wait }) => {
            order(&member, "leave", |node, body| RemoveMember { node, body }, wait, format).await
        }
        MemberCommand::Replace { order: OrderArgs { member, wait }, with } => {
            let body = ReplaceRequest { with: NodeId(with), dry_run: member.dry_run };
            order(&member, "replace", |node, _| ReplaceMember { node, body }, wait, format).await
        }
        MemberCommand::Forget(OrderArgs { member, wait }) => {
            order(&member, "forget", |node, body| ForgetMember { node, body }, wait, format).await
        }
        MemberCommand::Tasks(endpoint) => tasks::list(&endpoint, format).await,
        MemberCommand::RestartTask(args) => tasks::restart(&args, format).await,
    }
}

async fn list(endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let found = endpoint.call(ListMembers {}).await?;
    format.print(&found, || print(&found))?;
    let missing = missing(&found).join(", ");
    if missing.is_empty() { Ok(()) } else { Err(stop(Exit::Unhealthy, format!("cannot be reached: {missing}"))) }
}

/// Lists the members that take part and cannot be reached.
fn missing(found: &MemberList) -> Vec<String> {
    let takes_part =
        |view: &&MemberView| !matches!(view.member.state, MemberState::Invited | MemberState::Lost | MemberState::Left);
    let missing = found.members.iter().filter(takes_part).filter(|view| !view.reachable);
    missing.map(|view| format!("node {}", view.member.node)).collect()
}

fn print(found: &MemberList) -> anyhow::Result<()> {
    let mut table = output::table(&["NODE", "REGION", "ZONE", "STATE", "REACHABLE", "REPLICAS", "HTTP"]);
    for MemberView { member, reachable, replicas, .. } in &found.members {
        let reachable = match (reachable, member.state) {
            (true, _) => "yes",
            (false, MemberState::Invited | MemberState::Lost | MemberState::Left) => "-",
            (false, _) if member.presumed_dead => "PRESUMED DEAD",
            (false, _) => "NO",
        };
        let [zone, address] = [&member.zone, &member.addresses.http].map(|text| output::text_or_dash(text));
        table.add_row(row![member.node, member.region, zone, member.state.as_str(), reachable, replicas, address]);
    }
    output::print_table(&table, "no members")?;
    if found.moves.is_empty() {
        return Ok(());
    }
    output::print_line("")?;
    print_moves(&found.moves)
}

fn print_moves(moves: &[MoveView]) -> anyhow::Result<()> {
    let mut table = output::table(&["PARTITION", "FROM", "TO", "STEP", "WAITS FOR"]);
    for MoveView { group, from, to, step, waiting_for } in moves {
        table.add_row(row![group, numbers(from), numbers(to), step.as_str(), waiting_for]);
    }
    output::print_table(&table, "no partition moves")
}

/// Sends an order with further members of its body. Waits until it is done if asked to.
async fn order<O: Operation<Response = MemberList>>(
    args: &MemberArgs,
    verb: &str,
    operation: impl FnOnce(NodeId, DryRun) -> O,
    wait: Option<u64>,
    format: Format,
) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let node = NodeId(args.id);
    let mut found = send(&admin, operation(node, DryRun { dry_run: args.dry_run })).await?;
    if let Some(region) = emptied_region(&found, node).filter(|_| verb == "leave") {
        output::remark(&format!("node {node} is the last one in {region}: no partition will have a copy there"));
    }
    if let Some(wait_s) = wait {
        let servers = ServerPool::new(admin, &found);
        let until = Instant::now() + Duration::from_secs(wait_s);
        found = match verb {
            "drain" => {
                wait::until(servers, GetStatus {}, until, |status| wait::led(status, node)).await.map(|_| found)?
            }
            _ => wait::until_left(servers, node, found.epoch, until).await?,
        };
    }
    if format == Format::Json {
        return output::print_json(&found);
    }
    output::print_line(&describe_change(&found, node, verb, args.dry_run, wait.is_some()))?;
    if args.dry_run && !found.moves.is_empty() { print_moves(&found.moves) } else { Ok(()) }
}

/// Returns the region of a node with replicas, if no other member stays there.
fn emptied_region(found: &MemberList, node: NodeId) -> Option<&str> {
    let region = &found.members.iter().find(|view| view.member.node == node && view.replicas > 0)?.member.region;
    let mut others = found.members.iter().map(|view| &view.member).filter(|member| member.node != node);
    let stays = |state| matches!(state, MemberState::Up | MemberState::Draining);
    (!others.any(|member| member.region == *region && stays(member.state))).then_some(region)
}

/// Returns the sentence about an order that was accepted.
fn describe_change(found: &MemberList, node: NodeId, verb: &str, dry_run: bool, waited: bool) -> String {
    let state = found.members.iter().find(|view| view.member.node == node).map(|view| view.member.state);
    match (dry_run, state) {
        (true, _) if found.moves.is_empty() => format!("node {node}: {verb} would be accepted; nothing has changed"),
        (true, _) => format!("node {node}: {verb} would be accepted, and move {} partitions:", found.moves.len()),
        (_, Some(MemberState::Draining)) if waited => format!("node {node} leads no partition, and can be stopped"),
        (_, Some(MemberState::Leaving)) if waited => format!(
            "other nodes have all replicas of node {node}, which cannot be reached and still has its data.\n\
             If it never returns, destroy its disk and run: nethical node forget {node}"
        ),
        (_, Some(MemberState::Left)) => format!("node {node} has left"),
        (_, Some(state)) => format!("node {node} is {}", state.as_str()),
        (_, None) => format!("node {node}: {verb} is accepted"),
    }
}

/// Waits until a node has left, as a listener of another node says. Tells each new reason for
/// waiting. Returns a sentence about the end: a dead node has lost its replicas, but still has its
/// data.
pub async fn until_left(admin: Admin, node: NodeId, wait: Duration) -> anyhow::Result<String> {
    let found = admin.call(ListMembers {}).await?;
    let servers = ServerPool::new(admin, &found);
    let found = wait::until_left(servers, node, found.epoch, Instant::now() + wait).await?;
    Ok(describe_change(&found, node, "leave", false, true))
}

/// Sends an order or an invitation. Sends it again after a 503, which says that nothing happened:
/// orders often follow the death of a node.
///
/// # Errors
/// A refusal has exit code 3 and the cluster's own words.
pub async fn send<O: Operation>(admin: &Admin, operation: O) -> anyhow::Result<O::Response> {
    let end = Instant::now() + ELECTION_WAIT;
    let status = admin.call(GetStatus {}).await.ok();
    if let Some(why) = status.iter().flat_map(|status| &status.groups).find_map(no_majority) {
        return Err(stop(Exit::Refused, why));
    }
    loop {
        match admin.prepare(&operation).raw().await? {
            (200..300, text) => return Ok(serde_json::from_str(&text)?),
            (503, _) if Instant::now() < end => tokio::time::sleep(POLL_INTERVAL).await,
            (status, text) => return Err(refused(status, &text)),
        }
    }
}

/// Returns why no order can be carried out, if this is the control group and it cannot elect.
fn no_majority(group: &PartitionStatus) -> Option<String> {
    let reached = group.reachable_replicas.len();
    let all = group.replicas.len();
    let why = format!("only {reached} of the control group's {all} nodes answer: start the others (nethical status)");
    (group.id == GroupId::CONTROL.0 && all > 0 && reached * 2 <= all).then_some(why)
}

fn refused(status: u16, text: &str) -> anyhow::Error {
    let problem: Value = serde_json::from_str(text).unwrap_or_default();
    match (problem["code"].as_str(), problem["detail"].as_str()) {
        (Some(code), Some(detail)) if code == Code::InvalidChange.as_str() => {
            let message = detail.to_owned();
            let code = Some(code.to_owned());
            ExitError { exit: Exit::Refused, message, code, retry_after_ms: None }.into()
        }
        _ => refusal(status, text),
    }
}

#[cfg(test)]
mod tests;
