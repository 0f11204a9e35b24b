//! `nethical status --watch`: prints changes to members and partitions as they happen. It polls the
//! cluster and compares each result with the previous one.

use std::collections::BTreeMap;

use serde_json::json;

use nethical_protocol::api::{GetStatus, ListMembers, ListTasks, MoveStep, TaskList, TaskView};
use nethical_protocol::status::NodeStatus;

use super::*;

/// The interval between polls.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// A snapshot of the cluster's state.
struct ClusterView {
    members: MemberList,
    status: ClusterStatus,
    tasks: TaskList,
}

/// A change between two snapshots.
#[derive(Debug, PartialEq, Eq)]
struct Event {
    /// The node or partition that changed, such as `node 4`.
    subject: String,
    /// What happened, worded to follow `subject` in a sentence, such as `has joined`.
    event: String,
}

/// Polls the cluster and prints events until standard output is closed.
pub async fn run(first: Admin, format: Format) -> anyhow::Result<()> {
    let members = first.call(ListMembers {}).await?;
    let mut servers = ServerPool::new(first, &members);
    output::remark(&format!("watching {} members; press Ctrl-C to stop", members.members.len()));
    let mut before = None;
    let mut is_silent = false;
    loop {
        let events = match fetch_view(&mut servers).await {
            Ok(now) => {
                is_silent = false;
                let events = before.as_ref().map(|before| events(before, &now)).unwrap_or_default();
                before = Some(now);
                events
            }
            Err(_) if is_silent => Vec::new(),
            Err(error) => {
                is_silent = true;
                vec![event("the cluster", format!("cannot be queried: {error}"))]
            }
        };
        let at = when::time(when::now_ns());
        for event in &events {
            let line = match format {
                Format::Json => json!({ "at": at, "subject": event.subject, "event": event.event }).to_string(),
                Format::Table => output::sanitize(&format!("{at}  {} {}", event.subject, event.event)),
            };
            if !output::try_print_line(&line)? {
                return Ok(());
            }
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

async fn fetch_view(servers: &mut ServerPool) -> anyhow::Result<ClusterView> {
    Ok(ClusterView {
        members: servers.call(ListMembers {}).await?,
        status: servers.call(GetStatus {}).await?,
        tasks: servers.call(ListTasks {}).await?,
    })
}

fn event(what: impl Into<String>, event: impl Into<String>) -> Event {
    Event { subject: what.into(), event: event.into() }
}

fn events(before: &ClusterView, now: &ClusterView) -> Vec<Event> {
    let mut found = Vec::new();
    for view in &now.members.members {
        let known = before.members.members.iter().find(|old| old.member.node == view.member.node);
        let became = new_state(known.map(|old| old.member.state), view.member.state);
        found.extend(became.map(|became| event(format!("node {}", view.member.node), became)));
    }
    for node in &now.status.nodes {
        let known = before.status.nodes.iter().find(|old| old.id == node.id);
        let happened = known.and_then(|old| process_event(old, node));
        found.extend(happened.map(|happened| event(format!("node {}", node.id), happened)));
    }
    found.extend(moves(&before.members.moves, &now.members.moves));
    found.extend(now.tasks.tasks.iter().filter_map(|task| restarted(&before.tasks, task)));
    found
}

fn restarted(before: &TaskList, TaskView { node, name, restarts, reason }: &TaskView) -> Option<Event> {
    before.tasks.iter().find(|old| old.node == *node && old.name == *name && old.restarts < *restarts)?;
    Some(event(format!("node {node}"), format!("restarted task `{name}`: {}", reason.as_deref()?)))
}

fn new_state(before: Option<MemberState>, now: MemberState) -> Option<&'static str> {
    use MemberState::{Draining, Joining, Leaving, Left, Lost, Up};
    match (before, now) {
        (Some(before), now) if before == now => None,
        (None | Some(Joining), Up) => Some("has joined"),
        (_, Up) => Some("is active again"),
        (_, Joining) => Some("is joining"),
        (_, Draining) => Some("is draining: it is handing off leadership and can be stopped soon"),
        (_, Leaving) => Some("is leaving: its replicas are moving to other nodes"),
        (_, Lost) => Some("is lost: its replicas are being rebuilt on other nodes"),
        (_, Left) => Some("has left"),
    }
}

fn process_event(before: &NodeStatus, now: &NodeStatus) -> Option<&'static str> {
    match (before.answers(), now.answers()) {
        (true, false) => Some("is unreachable"),
        (false, true) => Some("is reachable again"),
        (true, true) if before.started_ms != now.started_ms => Some("has restarted"),
        (true, true) if before.ready && !now.ready => Some("is not ready"),
        (true, true) if !before.ready && now.ready => Some("is ready"),
        _ => None,
    }
}

fn moves(before: &[MoveView], now: &[MoveView]) -> Vec<Event> {
    let by_group = |moves: &[MoveView]| {
        moves
            .iter()
            .filter(|one| one.step != MoveStep::Planned)
            .map(|one| (one.group, one.clone()))
            .collect::<BTreeMap<_, _>>()
    };
    let before = by_group(before);
    let now = by_group(now);
    let mut found = Vec::new();
    for (group, one) in &now {
        let known = before.get(group);
        let step = one.step.as_str();
        let description = match known {
            Some(old) if old.to == one.to && old.step == one.step => continue,
            Some(old) if old.to == one.to => format!("has reached the step `{step}`: {}", one.waiting_for),
            _ if one.from.is_empty() => format!("is being copied to nodes {}: {}", numbers(&one.to), one.waiting_for),
            _ => format!("moves from node {} to nodes {}: {}", numbers(&one.from), numbers(&one.to), one.waiting_for),
        };
        found.push(event(format!("partition {group}"), description));
    }
    let ended = before.iter().filter(|(group, _)| !now.contains_key(group));
    found.extend(
        ended.map(|(group, one)| event(format!("partition {group}"), format!("is on nodes {}", numbers(&one.to)))),
    );
    found
}

#[cfg(test)]
mod tests {
    use nethical_protocol::ids::GroupId;
    use nethical_protocol::topology::{Addresses, Member};

    use super::*;

    fn seen(nodes: &[(u64, MemberState, Option<u64>)], step: Option<MoveStep>) -> ClusterView {
        let view = |(node, state, _): &(u64, MemberState, Option<u64>)| MemberView {
            member: Member {
                zone: String::new(),
                presumed_dead: false,
                node: NodeId(*node),
                region: "eu-west-1".into(),
                state: *state,
                addresses: Addresses::default(),
                key_fingerprint: String::new(),
                release: None,
                revocation_extension_s: 0,
            },
            reachable: true,
            replicas: 0,
            pending_deletions: vec![],
        };
        let status = |(id, state, started_ms): &(u64, MemberState, Option<u64>)| NodeStatus {
            id: *id,
            region: String::new(),
            zone: String::new(),
            presumed_dead: false,
            state: *state,
            http: String::new(),
            quic: String::new(),
            pid: started_ms.map(|_| 1),
            started_ms: *started_ms,
            unreachable_since_ms: None,
            ready: started_ms.is_some(),
            fault: None,
            broken_links: vec![],
            leader_of: vec![],
            detector: None,
        };
        let group = GroupId(5);
        let from = vec![NodeId(3)];
        let to = vec![NodeId(1), NodeId(4)];
        let moves =
            step.map(|step| MoveView { group, from, to, step, waiting_for: "soon".into() }).into_iter().collect();
        ClusterView {
            tasks: TaskList::default(),
            members: MemberList {
                cluster_id: String::new(),
                keyring_id: String::new(),
                version: Default::default(),
                epoch: 0,
                members: nodes.iter().map(view).collect(),
                moves,
                losses: Vec::new(),
                unchanged: false,
            },
            status: ClusterStatus {
                nodes: nodes.iter().filter(|(_, state, _)| *state != MemberState::Joining).map(status).collect(),
                ..ClusterStatus::default()
            },
        }
    }

    fn event_lines(before: &ClusterView, now: &ClusterView) -> Vec<String> {
        events(before, now).into_iter().map(|event| format!("{} {}", event.subject, event.event)).collect()
    }

    #[test]
    fn joins_restarts_failures_and_moves_are_reported_once() {
        use MemberState::{Draining, Joining, Up};
        let steady = seen(&[(1, Up, Some(5)), (2, Up, Some(5))], None);
        assert!(event_lines(&steady, &steady).is_empty());
        let joining = seen(&[(1, Up, Some(9)), (2, Draining, None), (3, Joining, None)], None);
        let first = ["node 2 is draining: it is handing off leadership and can be stopped soon", "node 3 is joining"];
        assert_eq!(
            event_lines(&steady, &joining),
            [&first[..], &["node 1 has restarted", "node 2 is unreachable"]].concat()
        );
        let joined = seen(&[(1, Up, Some(9)), (2, Up, Some(7)), (3, Up, Some(8))], Some(MoveStep::Copy));
        let then = [
            "node 2 is active again",
            "node 3 has joined",
            "node 2 is reachable again",
            "partition 5 moves from node 3 to nodes 1 4: soon",
        ];
        assert_eq!(event_lines(&joining, &joined), then);
        let later = seen(&[], Some(MoveStep::Vote));
        assert_eq!(moves(&joined.members.moves, &later.members.moves)[0].event, "has reached the step `vote`: soon");
        assert_eq!(moves(&later.members.moves, &[])[0].event, "is on nodes 1 4");
    }
}
