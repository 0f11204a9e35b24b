//! Polls the cluster until an administrative operation completes, and prints progress to standard
//! error.

use std::time::Instant;

use itertools::Itertools;

use nethical_protocol::api::{ListMembers, MoveStep, Operation};

use super::*;

/// Polls `operation` until the callback `why` returns `None`, and returns the last response.
///
/// The callback returns the reason to keep waiting, which is printed whenever it changes. Fails
/// with exit code 10 after the deadline given by `until`.
pub async fn until<O: Operation + Clone>(
    mut servers: ServerPool,
    operation: O,
    until: Instant,
    why: impl Fn(&O::Response) -> Option<String>,
) -> anyhow::Result<O::Response> {
    let mut description = String::new();
    loop {
        let why = match servers.call(operation.clone()).await {
            Ok(found) => match why(&found) {
                Some(why) => why,
                None => return Ok(found),
            },
            Err(error) => error.to_string(),
        };
        if Instant::now() > until {
            let message =
                format!("timed out: {why}. The operation continues; check its progress with `nethical node list`");
            return Err(stop(Exit::Unhealthy, message));
        }
        if description != why {
            output::remark(&format!("waiting: {why}"));
            description = why;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a node has left the cluster, or until it is unreachable and all its replicas have
/// been replaced. Returns the final member list. `ordered` is the epoch (version number) of the
/// member list at the time the node was asked to leave.
///
/// # Errors
/// Fails with exit code 3 if a later member list shows that the request to leave was cancelled.
pub async fn until_left(servers: ServerPool, node: NodeId, ordered: u64, end: Instant) -> anyhow::Result<MemberList> {
    let stays = |found: &MemberList| {
        found.epoch > ordered
            && found.members.iter().any(|view| (view.member.node, view.member.state) == (node, MemberState::Up))
    };
    let found = until(servers, ListMembers {}, end, |found| held(found, node).filter(|_| !stays(found))).await?;
    if stays(&found) {
        Err(stop(Exit::Refused, format!("node {node} stays in the cluster: its request to leave was cancelled")))
    } else {
        Ok(found)
    }
}

/// Returns the reason why a draining node cannot be stopped yet, or `None` if every partition has
/// another leader.
pub fn led(status: &ClusterStatus, node: NodeId) -> Option<String> {
    let groups = |leader: Option<u64>| {
        let led = status.groups.iter().filter(|group| group.leader == leader);
        led.map(|group| group.id.to_string()).join(" ")
    };
    match (groups(Some(node.0)), groups(None)) {
        (led, _) if !led.is_empty() => Some(format!("node {node} still leads partitions {led}")),
        (_, headless) if !headless.is_empty() => Some(format!("partitions {headless} have no leader yet")),
        _ => None,
    }
}

/// Returns the reason why a node has not finished leaving, or `None` if there is nothing more to
/// wait for.
pub fn held(found: &MemberList, node: NodeId) -> Option<String> {
    let view = found.members.iter().find(|view| view.member.node == node)?;
    let is_copied = |one: &MoveView| !one.from.contains(&node) || one.step == MoveStep::Delete;
    let is_replaced = view.replicas == 0 && !view.pending_deletions.is_empty() && found.moves.iter().all(is_copied);
    if view.member.state == MemberState::Left || (is_replaced && !view.reachable) {
        return None;
    }
    let left = view.replicas + view.pending_deletions.len();
    if left == 0 {
        return Some(format!("node {node} no longer hosts any partitions and is about to leave"));
    }
    if view.member.state == MemberState::Lost && found.moves.is_empty() {
        return Some(format!("no node can take over the {left} partitions of node {node}; add a node"));
    }
    let own = found.moves.iter().find(|one| one.from.contains(&node));
    let why = own.map_or("the next partition will start moving soon".to_owned(), |one| {
        format!("partition {}: {}", one.group, one.waiting_for)
    });
    Some(format!("node {node} still hosts {left} partitions; {why}"))
}
