//! Checks that every event is delivered to the notification channel at least once, and always with
//! the same id (docs/how-to/notifications.md). Also checks that only one notice is written when a
//! shared budget reaches a threshold.
//!
//! The simulated channel covers the whole cluster and is active before the first action is sent.
//! It declares no region, so it must not receive the events of a home that has a residency.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use nethical_audit::leaf::{LeafEvent, LeafV1, reason};
use nethical_cluster::control::state::view::ControlView;
use nethical_protocol::api::EventType;
use nethical_protocol::control::{KeyPart, LimitKind};
use nethical_protocol::decision::ApprovalEvent;
use nethical_protocol::ids::{DecisionId, GroupId, LimitNumber, LogId};
use nethical_protocol::topology::Topology;

use super::CheckInput;

/// Shortest budget window that is checked for duplicate notices, in seconds. With a shorter window,
/// a fault can delay a notice until the next window.
const WINDOW_S_MIN: u64 = 3_600;

/// Identifies an event by its type and its source, which is an audit record id or a control
/// revision.
pub type EventKey = (String, String);

/// Returns the events that must be delivered. They come from all audit logs and from the history of
/// changes that the control state still retains.
pub fn expected_events(input: &CheckInput<'_>, view: &ControlView, topology: &Topology) -> BTreeSet<EventKey> {
    let leaf_events =
        input.leaves_by_time().into_iter().filter(|leaf| !has_residency(leaf, topology)).filter_map(key_of_leaf);
    let channel_rev = view.channels().all().map(|channel| channel.id.0).min().unwrap_or(u64::MAX);
    let control_events = (channel_rev..=view.revision().0).filter_map(|revision| {
        Some((view.change_summary(revision)?.notification_type?.as_str().to_owned(), revision.to_string()))
    });
    leaf_events.chain(control_events).collect()
}

/// Finds events that were delivered although data residency forbids it. `delivered` maps the id of
/// each delivered event to its body.
pub fn check_residency(
    input: &CheckInput<'_>,
    topology: &Topology,
    delivered: &BTreeMap<String, String>,
) -> Vec<String> {
    let delivered: BTreeSet<EventKey> = delivered.values().filter_map(|body| key_of_body(body)).collect();
    let restricted =
        input.leaves_by_time().into_iter().filter(|leaf| has_residency(leaf, topology)).filter_map(key_of_leaf);
    restricted
        .filter(|key| delivered.contains(key))
        .map(|(kind, source)| format!("event {kind} from {source} was sent outside its home's residency"))
        .collect()
}

/// Returns `true` if a leaf, or the decision that it is a notice about, is in a home with a
/// residency.
fn has_residency(leaf: &LeafV1, topology: &Topology) -> bool {
    let subject_group = if let LeafEvent::Notice(notice) = &leaf.event { notice.partition } else { leaf.group };
    let mut homes = [leaf.group, subject_group].into_iter().filter_map(|group| topology.home_of(GroupId(group)));
    homes.any(|home| !home.spec.residency.is_empty())
}

fn key_of_leaf(leaf: &LeafV1) -> Option<EventKey> {
    let id = DecisionId { log: LogId { group: GroupId(leaf.group), era: leaf.era }, leaf_index: leaf.leaf_index };
    Some((event_type_of(leaf)?.as_str().to_owned(), id.to_string()))
}

fn event_type_of(leaf: &LeafV1) -> Option<EventType> {
    Some(match &leaf.event {
        LeafEvent::Decision(decision) if decision.reason_value(reason::APPROVAL_OPENED).is_some() => {
            EventType::ApprovalOpened
        }
        LeafEvent::ApprovalDecided(approval_leaf) if approval_leaf.event == ApprovalEvent::Expired as u8 => {
            EventType::ApprovalExpired
        }
        LeafEvent::ApprovalDecided(_) => EventType::ApprovalDecided,
        LeafEvent::HoldPlaced(_) => EventType::AgentQuarantined,
        LeafEvent::HoldLifted(hold) if hold.missing_approvers == 0 => EventType::AgentReleased,
        LeafEvent::Notice(notice) => match notice.kind {
            0 => EventType::ApprovalExpiring,
            1 | 2 | 6 => EventType::LimitWarning,
            3 => EventType::LimitExhausted,
            4 => EventType::AlarmRaised,
            _ => return None,
        },
        _ => return None,
    })
}

/// Finds expected events that were not delivered, and events that were delivered with more than one
/// id. `delivered` maps the id of each delivered event to its body.
pub fn check_delivery(expected: &BTreeSet<EventKey>, delivered: &BTreeMap<String, String>) -> Vec<String> {
    let mut ids = BTreeMap::new();
    let mut violations = Vec::new();
    for (id, body) in delivered {
        let Some(key) = key_of_body(body) else { continue };
        if let Some(other) = ids.insert(key.clone(), id) {
            violations
                .push(format!("event {} from {} was delivered with two different ids: {other} and {id}", key.0, key.1));
        }
    }
    let missing = expected.iter().filter(|key| !ids.contains_key(*key));
    violations
        .extend(missing.map(|(kind, source)| format!("the notification of event {kind} from {source} never arrived")));
    violations
}

/// Extracts the key from the body of a delivered event. Returns `None` if the event has neither an
/// audit record nor a revision, such as an event about the cluster's state.
fn key_of_body(body: &str) -> Option<EventKey> {
    let event: Value = serde_json::from_str(body).ok()?;
    let source = match event["data"]["revision"].as_u64() {
        Some(revision) => revision.to_string(),
        None => event["data"]["entry"].as_str()?.to_owned(),
    };
    Some((event["type"].as_str()?.to_owned(), source))
}

/// Finds thresholds of shared budgets for which two notices were recorded in the same window,
/// whether in one log or in different logs.
pub fn check_repeated_notices(input: &CheckInput<'_>, view: &ControlView) -> Vec<String> {
    let mut first_positions = BTreeMap::new();
    let mut violations = Vec::new();
    for leaf in input.leaves_by_time() {
        let LeafEvent::Notice(notice) = &leaf.event else { continue };
        let Some(spec) = view.limit(LimitNumber(notice.number)).filter(|_| (1..=3).contains(&notice.kind)) else {
            continue;
        };
        let window = match spec.kind {
            _ if !view.is_shared(spec) || spec.key.iter().any(|part| *part != KeyPart::Tenant) => continue,
            LimitKind::Budget { window_s, .. } if window_s >= WINDOW_S_MIN => leaf.now_ns / 1_000_000_000 / window_s,
            LimitKind::Lifetime { .. } => 0,
            _ => continue,
        };
        let position = format!("leaf {} of partition {}", leaf.leaf_index, leaf.group);
        if let Some(earlier) = first_positions.insert((notice.number, notice.kind, window), position.clone()) {
            violations
                .push(format!("{position} repeats the notice about limit {} that is already in {earlier}", spec.id));
        }
    }
    violations
}
