//! Waits until an order is done. Tells each new reason for waiting on standard error.

use std::time::Instant;

use itertools::Itertools;

use nethical_protocol::api::{ListMembers, MoveStep, Operation};

use super::*;

/// Asks again until `why` finds no reason to wait. Returns the last answer.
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
                format!("not done yet: {why}. The cluster continues; `nethical node list` shows how far it is");
            return Err(stop(Exit::Unhealthy, message));
        }
        if description != why {
            output::remark(&format!("waiting: {why}"));
            description = why;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a node has left, or is dead and has no replica any more. Returns the members.
///
/// # Errors
/// Fails with exit code 3 if somebody calls the leave off after the epoch `ordered`.
pub async fn until_left(servers: ServerPool, node: NodeId, ordered: u64, end: Instant) -> anyhow::Result<MemberList> {
    let stays = |found: &MemberList| {
        found.epoch > ordered
            && found.members.iter().any(|view| (view.member.node, view.member.state) == (node, MemberState::Up))
    };
    let found = until(servers, ListMembers {}, end, |found| held(found, node).filter(|_| !stays(found))).await?;
    if stays(&found) {
        Err(stop(Exit::Refused, format!("node {node} stays: its leave was called off")))
    } else {
        Ok(found)
    }
}

/// Returns the reason why a node cannot be stopped yet.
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

/// Returns the reason why a node has not left yet.
pub fn held(found: &MemberList, node: NodeId) -> Option<String> {
    let view = found.members.iter().find(|view| view.member.node == node)?;
    let is_copied = |one: &MoveView| !one.from.contains(&node) || one.step == MoveStep::Delete;
    let is_replaced = view.replicas == 0 && !view.pending_deletions.is_empty() && found.moves.iter().all(is_copied);
    if view.member.state == MemberState::Left || (is_replaced && !view.reachable) {
        return None;
    }
    let left = view.replicas + view.pending_deletions.len();
    if left == 0 {
        return Some(format!("node {node} holds no partition any more, and is about to leave"));
    }
    let own = found.moves.iter().find(|one| one.from.contains(&node));
    let why = own
        .map_or("its next move begins soon".to_owned(), |one| format!("partition {}: {}", one.group, one.waiting_for));
    Some(format!("node {node} still holds {left} partitions; {why}"))
}
