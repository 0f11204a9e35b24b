//! Tells the cluster's channels when nodes are missing or nothing is decided.
//!
//! Such a cluster may have no log to write to, so these events are sent straight from a node's memory:
//! by the node with the lowest id among those that reach each other. Each side of a network partition
//! reports what it sees.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;
use serde_json::json;

use nethical_protocol::api::EventType;
use nethical_protocol::ids::NodeId;

use crate::notifications::Notifications;
use crate::notifications::event::Event;
use crate::rules::channels::ChannelV1;

/// Pause between two looks.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time for which a state must last before it is told, so that a restart is no event.
const SETTLED_AFTER: Duration = Duration::from_secs(10);

/// What a node sees of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    /// Active members from which it hears nothing.
    missing: Vec<NodeId>,
    /// True if it has lost the control group, and so decides nothing.
    is_stalled: bool,
}

/// Watches the cluster. Runs until the node ends.
pub async fn run(notifications: Arc<Notifications>) {
    let clock = &notifications.env.clock;
    let mut told = State::default();
    let mut seen = State::default();
    let mut since = clock.now();
    let mut unsent: Vec<(Arc<ChannelV1>, Event)> = Vec::new();
    loop {
        notifications.await_channels().await;
        clock.tick(INTERVAL).await;
        let (state, is_first) = look(&notifications);
        if state != seen {
            seen = state;
            since = clock.now();
        }
        // The node that has told of the trouble also tells of its end.
        if seen != told && clock.now() - since >= SETTLED_AFTER && (is_first || seen == State::default()) {
            told = seen.clone();
            let view = notifications.rules.view();
            let event = event_of(&notifications, &told);
            let channels = view
                .channels()
                .of_tenant("")
                .filter(|channel| channel.takes(event.kind, "") && channel.spec.approvers.is_empty());
            unsent = channels.map(|channel| (channel.clone(), event.clone())).collect();
        }
        let mut results =
            join_all(unsent.iter().map(|(channel, event)| notifications.send(channel, event))).await.into_iter();
        unsent.retain(|_| results.next().is_some_and(|result| result.is_err()));
        if !unsent.is_empty() {
            tracing::warn!(channels = unsent.len(), "the state of the cluster was not delivered");
            clock.sleep(((clock.now() - since) / 4).min(SETTLED_AFTER * 3)).await;
        }
    }
}

/// The state, and true if this node is the one to tell it.
fn look(notifications: &Notifications) -> (State, bool) {
    let present = notifications.env.directory.present();
    let topology = notifications.topology.now();
    let missing = topology.active().map(|member| member.node).filter(|node| !present.contains(node)).collect();
    let silent_for = notifications.rules.contact.silent_for(notifications.env.clock.now());
    let is_stalled = silent_for.is_none_or(|silent_for| silent_for >= SETTLED_AFTER / 2);
    (State { missing, is_stalled }, present.first() == Some(&notifications.options.node))
}

fn event_of(notifications: &Notifications, state: &State) -> Event {
    let cluster = &notifications.options.cluster;
    let node = notifications.options.node;
    let missing = match state.missing.len() {
        0 => "it reaches all nodes".to_owned(),
        _ => format!("these nodes are missing: {}", state.missing.iter().join(", ")),
    };
    let (kind, text) = match state {
        State { is_stalled: true, .. } => (
            EventType::ClusterDegraded,
            format!("Node {node} of {cluster} has no quorum and decides nothing; {missing}"),
        ),
        _ if !state.missing.is_empty() => {
            (EventType::ClusterDegraded, format!("The cluster {cluster} is degraded; {missing}"))
        }
        _ => (EventType::ClusterRecovered, format!("The cluster {cluster} has all its nodes again")),
    };
    let mut event = notifications.unlogged(kind, text, "/cluster");
    (event.data["missing"], event.data["has_quorum"]) = (json!(state.missing), json!(!state.is_stalled));
    event.lines.push("`nethical status` says what to do.".to_owned());
    event
}
