//! `nethical node list`, `drain`, `leave` and related commands, which show and change cluster
//! membership.
//!
//! The cluster carries out each change on its own. `--wait` only polls the progress, and fails over
//! to other members if the contacted node stops responding.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};

use serde_json::Value;

use nethical_protocol::api::{
    DrainMember, DryRun, ForgetMember, ForgetRequest, GetStatus, ListMembers, MemberList, MemberView, MoveView,
    Operation, RemoveMember, ReplaceMember, ReplaceRequest, UndrainMember,
};
use nethical_protocol::error::Code;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::status::{ClusterStatus, PartitionStatus};
use nethical_protocol::topology::MemberState;
use nethical_protocol::version::Release;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::{Admin, refusal};
use crate::connect::person::confirms;
use crate::output::{self, Exit, ExitError, Format, numbers, stop};
use crate::when;

pub mod home;
pub mod partition;
pub mod rebalance;
mod servers;
mod tasks;
mod token;
mod wait;
pub mod watch;

use servers::ServerPool;
pub use wait::led;

/// The interval between polls while waiting for a change.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to keep retrying an operation while the cluster elects a leader.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

/// List, drain and remove members of the cluster.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the cluster's nodes and any data being moved between them.
    #[command(after_help = "Exits with 10 if a node in the state `active` is unreachable.\n\n\
        Examples:\n  nethical node list\n  nethical node list --endpoint http://127.0.0.1:8002 -o json")]
    List(EndpointArgs),
    /// Prepare a node to be stopped, by moving its work to other nodes.
    #[command(after_help = "Other nodes become the leaders of the node's partitions (shards). The node keeps its \
        data. Exits with 3 if stopping the node would leave a partition unable to make decisions.\n\n\
        Examples:\n  nethical node drain 2 --dry-run\n  nethical node drain 2 --wait")]
    Drain(OrderArgs),
    /// Undo `node drain`, or cancel an unfinished `node leave`.
    #[command(after_help = "Example:\n  nethical node undrain 2")]
    Undrain(MemberArgs),
    /// Move a node's data to other nodes and remove the node permanently.
    #[command(
        after_help = "The removed node deletes its data and cryptographic keys, and its process exits with code \
        3. The node's id is never reused. A node that is still joining is removed immediately.\n\n\
        Exits with 3 if the remaining nodes cannot host all replicas of the cluster's data.\n\n\
        Examples:\n  nethical node leave 4 --dry-run\n  nethical node leave 4 --wait"
    )]
    Leave(OrderArgs),
    /// Decommission a node and move its data to a node that you choose.
    #[command(
        after_help = "The replacement node must already have joined (see `nethical node token`). For each partition \
        (shard) on the old node, the replacement gets a replica unless it already has one. If the old node is dead, it \
        remains in the state `leaving` until you run `nethical node forget`.\n\n\
        Exits with 3 if a partition's replicas would end up in fewer regions than before, or if the nodes cannot host \
        all replicas.\n\n\
        Examples:\n  nethical node replace 2 --with 5 --dry-run\n  nethical node replace 2 --with 5 --wait"
    )]
    Replace {
        #[command(flatten)]
        order: OrderArgs,
        /// Id of the replacement node, which takes over the old node's data.
        #[arg(long, value_name = "ID")]
        with: u64,
    },
    /// Remove a dead node whose disk has been destroyed.
    #[command(after_help = "The cluster rebuilds the node's replicas on other nodes and never accepts the node \
        again. Destroy the node's disk first, because the cluster cannot confirm that a dead node has deleted its data \
        and keys.\n\n\
        A partition (shard) is lost if a majority of its nodes is forgotten. If a partition that a tenant has used \
        would have no quorum, the command names what is affected and asks for a confirmation.\n\n\
        Exits with 3 if the node is reachable and is not leaving, or if a loss is not confirmed. For a stolen node, \
        see docs/operations/stolen-node.md.\n\n\
        Examples:\n  nethical node forget 2 --dry-run\n  nethical node forget 2 --wait")]
    Forget {
        #[command(flatten)]
        order: OrderArgs,
        /// Accept the loss of partitions without a confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Create, list and revoke the tokens with which new nodes join the cluster.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// List each node's background tasks and their restart counts.
    #[command(after_help = "The node at --endpoint asks all other nodes for their background tasks, and reports any \
        nodes that it cannot reach.\n\n\
        Example:\n  nethical node tasks")]
    Tasks(EndpointArgs),
    /// Restart a background task on a node.
    #[command(after_help = "Exits with 3 if the task writes files, because such tasks cannot be interrupted safely. \
        Also exits with 3 if the node at --endpoint cannot reach the node that runs the task.\n\n\
        Example:\n  nethical node restart-task 2 rebalance")]
    RestartTask(tasks::RestartArgs),
}

#[derive(Debug, Args)]
pub struct OrderArgs {
    #[command(flatten)]
    member: MemberArgs,
    /// Wait until the operation on the node completes. The timeout is one hour, unless you pass
    /// --wait=TIME. A timeout does not cancel the operation.
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "1h",
        value_parser = when::seconds, conflicts_with = "dry_run")]
    wait: Option<u64>,
}

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Id of the node, as shown by `nethical node list`.
    #[arg(value_name = "ID")]
    id: u64,
    /// Check whether the cluster would accept the operation, without changing anything.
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
        MemberCommand::Forget { order: OrderArgs { member, wait }, yes } => {
            let body = ForgetRequest { dry_run: member.dry_run, confirm: confirmed_losses(&member, yes).await? };
            order(&member, "forget", |node, _| ForgetMember { node, body }, wait, format).await
        }
        MemberCommand::Token(command) => token::run(command, format).await,
        MemberCommand::Tasks(endpoint) => tasks::list(&endpoint, format).await,
        MemberCommand::RestartTask(args) => tasks::restart(&args, format).await,
    }
}

async fn list(endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let found = endpoint.call(ListMembers {}).await?;
    format.print(&found, || print(&found))?;
    let missing = missing(&found).join(", ");
    if missing.is_empty() { Ok(()) } else { Err(stop(Exit::Unhealthy, format!("unreachable: {missing}"))) }
}

/// Lists the members that are unreachable. Skips members that are still joining, that
/// have left, or that were removed because their disk was destroyed.
fn missing(found: &MemberList) -> Vec<String> {
    let takes_part =
        |view: &&MemberView| !matches!(view.member.state, MemberState::Joining | MemberState::Lost | MemberState::Left);
    let missing = found.members.iter().filter(takes_part).filter(|view| !view.reachable);
    missing.map(|view| format!("node {}", view.member.node)).collect()
}

fn print(found: &MemberList) -> anyhow::Result<()> {
    let mut table = output::table(&["NODE", "REGION", "ZONE", "STATE", "REACHABLE", "REPLICAS", "RELEASE", "HTTP"]);
    for MemberView { member, reachable, replicas, .. } in &found.members {
        let state = member.state.shown(*reachable);
        let reachable = match (reachable, member.state) {
            (true, _) => "yes",
            (false, MemberState::Joining | MemberState::Lost | MemberState::Left) => "-",
            (false, _) if member.presumed_dead => "PRESUMED DEAD",
            (false, _) => "NO",
        };
        let [zone, address] = [&member.zone, &member.addresses.http].map(|text| output::text_or_dash(text));
        let release = member.release.as_ref().map_or_else(|| "-".to_owned(), |release| describe(release, found));
        table.add_row(row![member.node, member.region, zone, state, reachable, replicas, release, address]);
    }
    output::print_table(&table, "no members")?;
    if is_upgraded(found) {
        output::remark(&format!(
            "all nodes support cluster version {}, but the cluster still uses version {}; when you no longer need to \
             roll back, run `nethical cluster finalize`",
            found.version.next(),
            found.version
        ));
    }
    if found.moves.is_empty() {
        return Ok(());
    }
    output::print_line("")?;
    print_moves(&found.moves)
}

/// Returns a release's number, and its newest cluster version if that is not the one in use.
fn describe(Release { number, versions }: &Release, found: &MemberList) -> String {
    if versions.newest == found.version { number.clone() } else { format!("{number} (version {})", versions.newest) }
}

/// Returns `true` if all members support the next cluster version.
fn is_upgraded(found: &MemberList) -> bool {
    let members = found.members.iter().map(|view| &view.member);
    let mut present = members.filter(|member| !matches!(member.state, MemberState::Lost | MemberState::Left));
    present.all(|member| member.release.as_ref().is_some_and(|release| release.versions.newest > found.version))
}

fn print_moves(moves: &[MoveView]) -> anyhow::Result<()> {
    let mut table = output::table(&["PARTITION", "FROM", "TO", "STEP", "WAITING FOR"]);
    for MoveView { group, from, to, step, waiting_for } in moves {
        table.add_row(row![group, numbers(from), numbers(to), step.as_str(), waiting_for]);
    }
    output::print_table(&table, "no partition moves")
}

/// Returns the partitions whose loss the user accepts, with `--yes` or at a prompt. Without either, the
/// cluster refuses a request that needs a confirmation, and describes the losses.
async fn confirmed_losses(args: &MemberArgs, yes: bool) -> anyhow::Result<Vec<GroupId>> {
    if args.dry_run || !(yes || std::io::stdin().is_terminal()) {
        return Ok(Vec::new());
    }
    let admin = args.endpoint.connect()?;
    let body = ForgetRequest { dry_run: true, confirm: Vec::new() };
    let mut losses = send(&admin, ForgetMember { node: NodeId(args.id), body }).await?.losses;
    losses.retain(|loss| loss.needs_confirmation);

    if !yes && !losses.is_empty() {
        losses.iter().for_each(|loss| output::remark(&loss.description));
        if !confirms(&format!("Forget node {}? This cannot be undone.", args.id)) {
            return Err(stop(Exit::Refused, "nothing has changed; use --yes to skip this prompt"));
        }
    }
    Ok(losses.iter().map(|loss| loss.group).collect())
}

/// Sends a membership operation for one node and prints the result. If `wait` is set, first waits
/// up to that many seconds for the operation to complete.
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
    output::remark_if_unchanged(found.unchanged);
    found.losses.iter().for_each(|loss| output::remark(&format!("warning: {}", loss.description)));
    if let Some(region) = emptied_region(&found, node).filter(|_| verb == "leave") {
        output::remark(&format!("node {node} is the last node in {region}, so no replicas will remain there"));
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

/// Returns the region of `node` if the node has replicas and no other member would remain in that
/// region.
fn emptied_region(found: &MemberList, node: NodeId) -> Option<&str> {
    let region = &found.members.iter().find(|view| view.member.node == node && view.replicas > 0)?.member.region;
    let mut others = found.members.iter().map(|view| &view.member).filter(|member| member.node != node);
    let stays = |state| matches!(state, MemberState::Up | MemberState::Draining);
    (!others.any(|member| member.region == *region && stays(member.state))).then_some(region)
}

/// Describes the result of an accepted membership operation.
fn describe_change(found: &MemberList, node: NodeId, verb: &str, dry_run: bool, waited: bool) -> String {
    let state = found.members.iter().find(|view| view.member.node == node).map(|view| view.member.state);
    match (dry_run, state) {
        (true, _) if found.losses.iter().any(|loss| loss.needs_confirmation) => {
            format!("node {node}: `{verb}` needs a confirmation, because data may be lost; nothing has changed")
        }
        (true, _) if found.moves.is_empty() => format!("node {node}: `{verb}` would be accepted; nothing has changed"),
        (true, _) => {
            format!("node {node}: `{verb}` would be accepted and would move {} partitions:", found.moves.len())
        }
        (_, Some(MemberState::Draining)) if waited => format!("node {node} is drained and can be stopped"),
        (_, Some(MemberState::Leaving)) if waited && verb != "drain" => format!(
            "all replicas of node {node} were moved, but the node is unreachable and still has its data.\n\
             If it will not return, destroy its disk and run: nethical node forget {node}"
        ),
        (_, Some(MemberState::Left)) => format!("node {node} has left"),
        (_, Some(state)) => format!("node {node} is {}", state.as_str()),
        (_, None) => format!("node {node}: `{verb}` was accepted"),
    }
}

/// Waits until `node` has left the cluster, printing progress, and returns a description of the
/// result. `admin` must be a client of a different node.
///
/// If the node is unreachable, the wait ends once its replicas have been rebuilt on other nodes.
/// The unreachable node's disk then still contains its data.
pub async fn until_left(admin: Admin, node: NodeId, wait: Duration) -> anyhow::Result<String> {
    let found = admin.call(ListMembers {}).await?;
    let servers = ServerPool::new(admin, &found);
    let found = wait::until_left(servers, node, found.epoch, Instant::now() + wait).await?;
    Ok(describe_change(&found, node, "leave", false, true))
}

/// Sends a request that changes the membership.
///
/// A 503 response means that the request had no effect, so the request is retried for up to 10
/// seconds. The retries matter because these requests often follow a node failure, when a leader
/// election may still be in progress.
///
/// # Errors
/// If the cluster refuses the change, fails with exit code 3 and the cluster's message.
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

/// Returns an error message if `group` is the control group and has lost its quorum. The control
/// group is the Raft group that stores the cluster's membership, so no membership operation can
/// succeed in that state.
fn no_majority(group: &PartitionStatus) -> Option<String> {
    let reached = group.reachable_replicas.len();
    let all = group.replicas.len();
    let why = format!(
        "only {reached} of {all} control group nodes respond, but a majority is needed to change the \
        cluster's configuration: start the others (see `nethical status`)"
    );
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
