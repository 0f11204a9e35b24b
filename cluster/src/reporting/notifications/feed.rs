//! Finds notification events in a partition's audit log. It reads only leaves, and decrypts no
//! bodies.
//!
//! The leader reads each new leaf once on behalf of all channels, and caches the most recent events
//! in a [`Feed`]. A channel that needs older events than the feed contains reads the audit log
//! directly.

use std::collections::VecDeque;
use std::sync::Arc;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1, QuotaLeaf, reason};
use nethical_ledger::approval::ApprovalKey;
use nethical_ledger::delivery::NoticeKind;
use nethical_protocol::api::EventType;
use nethical_protocol::control::LimitKind;
use nethical_protocol::decision::{AgentStatus, ApprovalEvent, Obligation, Verdict};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{GroupId, KeyedId, LimitNumber, Slot};
use nethical_protocol::topology::Topology;

use crate::audit::reader::entry::internal_error;
use crate::audit::reader::{AuditReader, details};
use crate::control::state::channels::ChannelV1;
use crate::control::state::view::ControlView;

/// Maximum number of leaves that one scan reads.
const SCAN_LEAVES_MAX: u64 = 1_024;
/// Maximum number of events in a feed.
const EVENTS_MAX: usize = 65_536;

/// An event, or a hint about budget usage, that was found in an audit leaf and may lead to a
/// notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Topic {
    /// An event about an agent or an alarm. If the event is about an approval, the list contains
    /// the approver groups named by the policy rules that required the approval.
    Event(EventType, Vec<Arc<str>>),
    /// A change to the cluster's configuration, with its revision number. Every partition records
    /// the same change in its audit log.
    Change(EventType, u64),
    /// A budget may be nearly exhausted. The flag is `true` if the budget refused the action.
    Usage(LimitNumber, bool),
}

/// A [`Topic`] and the audit leaf in which it was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedItem {
    /// Index of the leaf.
    pub index: u64,
    /// Timestamp of the audit leaf, in nanoseconds.
    pub at_ns: u64,
    /// Name of the tenant. Empty for a change that affects all tenants.
    pub tenant: Arc<str>,
    /// The topic that the leaf contains.
    pub topic: Topic,
    /// The partitions whose records the event is built from: that of the leaf, and that of the
    /// decision that the leaf refers to. They differ for a notice about a shared budget.
    pub sources: [GroupId; 2],
    /// The key of the event's approval. It has a meaning only for approval events.
    pub approval: Option<ApprovalKey>,
    /// Whether the approval is known to have expired without an answer. It is set just before the
    /// event is sent to people.
    pub is_unanswered: bool,
}

impl FeedItem {
    /// Returns an event of the given type for tests. All samples refer to the same approval.
    #[cfg(test)]
    pub(super) fn sample(kind: EventType) -> Self {
        Self {
            index: 1,
            at_ns: 0,
            tenant: "shop".into(),
            topic: Topic::Event(kind, Vec::new()),
            sources: [GroupId(2); 2],
            approval: Some(ApprovalKey { slot: Slot(0), leaf_index: 1 }),
            is_unanswered: false,
        }
    }

    /// Returns the event type, or `None` if the topic is only a budget usage hint.
    pub fn kind(&self) -> Option<EventType> {
        match self.topic {
            Topic::Event(kind, _) | Topic::Change(kind, _) => Some(kind),
            Topic::Usage(..) => None,
        }
    }

    /// Returns `true` if data residency allows this event to be sent to the region of `channel`.
    /// Configuration changes may be sent anywhere, because the configuration is global.
    pub fn may_reach(&self, channel: &ChannelV1, topology: &Topology) -> bool {
        let allows =
            |group: &GroupId| topology.home_of(*group).is_some_and(|home| home.spec.allows(&channel.spec.region));
        matches!(self.topic, Topic::Change(..)) || self.sources.iter().all(allows)
    }

    /// Returns `true` if this event is addressed to `channel`, even if data residency withholds it.
    /// Every partition records each configuration change, but only one partition sends the
    /// notification for it. `sends_changes` is `true` only in that partition.
    ///
    /// If a rule assigns an approval to an approver group, the event goes to that group's channels.
    /// If the group has no channel in a permitted region, the event goes to every channel that has
    /// no approver group. This way, the approval does not go unnoticed.
    pub fn is_for(&self, channel: &ChannelV1, view: &ControlView, topology: &Topology, sends_changes: bool) -> bool {
        let is_general = channel.spec.approvers.is_empty();
        match &self.topic {
            Topic::Event(kind, groups) if channel.is_subscribed_to(*kind, &self.tenant) => {
                let has_group_channel = || {
                    view.channels()
                        .subscribed_to(*kind, &self.tenant)
                        .any(|other| other.notifies_any_group(groups) && self.may_reach(other, topology))
                };
                channel.notifies_any_group(groups) || is_general && (groups.is_empty() || !has_group_channel())
            }
            Topic::Change(kind, _) => sends_changes && is_general && channel.is_subscribed_to(*kind, &self.tenant),
            Topic::Event(..) | Topic::Usage(..) => false,
        }
    }
}

/// A cache of the most recent events in an audit log.
pub struct Feed {
    /// The feed contains all events from this leaf index up to `next`.
    from: u64,
    /// Index of the first leaf that has not been read yet.
    pub next: u64,
    events: VecDeque<FeedItem>,
}

impl Feed {
    /// Creates an empty feed that starts at leaf index `next`.
    pub fn new(next: u64) -> Self {
        Self { from: next, next, events: VecDeque::new() }
    }

    /// Appends the result of a [`scan`] that started at `self.next`.
    pub fn extend(&mut self, items: Vec<FeedItem>, next: u64) {
        self.events.extend(items);
        self.next = next;
        // Discard all events of a leaf together, so that the feed has no partial leaf.
        if let Some(excess) = self.events.len().checked_sub(EVENTS_MAX + 1) {
            self.discard_before(self.events[excess].index + 1);
        }
    }

    /// Discards the events before leaf `index`.
    pub fn discard_before(&mut self, index: u64) {
        self.from = self.from.max(index.min(self.next));
        self.events.drain(..self.events.partition_point(|item| item.index < self.from));
    }

    /// Returns the events from leaf `index` onwards, or `None` if the feed does not reach back that
    /// far.
    pub fn since(&self, index: u64) -> Option<impl Iterator<Item = &FeedItem>> {
        (index >= self.from).then(|| self.events.range(self.events.partition_point(|item| item.index < index)..))
    }
}

/// Scans one batch of audit leaves from the start of `from..to`. Returns the events found and the
/// index at which to continue.
///
/// The scan stops early at a leaf that refers to a configuration revision that this node has not
/// applied yet. It skips records that were lost in a restore, so the returned index can exceed `to`.
pub async fn scan(reader: &AuditReader, group: GroupId, from: u64, to: u64) -> Result<(Vec<FeedItem>, u64), Problem> {
    let batch = reader.leaves(group, from, to.saturating_sub(from).min(SCAN_LEAVES_MAX)).await?;
    if let Some(lost) = batch.lost {
        tracing::warn!(%lost, "skipping notifications for lost audit records");
        return Ok((Vec::new(), batch.next));
    }

    let view = reader.control_cache.view();
    let mut items = Vec::new();
    let mut next = from;
    let mut last_tenant: Option<(KeyedId, Option<Arc<str>>)> = None;
    for (bytes, _) in batch.records {
        let leaf = LeafV1::decode(&bytes).map_err(internal_error)?;
        let referenced = details::referenced_decision(&view, &leaf);
        let sources = [group, referenced.map_or(group, |id| id.log.group)];
        // An approval is identified by the decision that opened it.
        let leaf_index = referenced.map_or(next, |id| id.leaf_index);
        let approval = leaf.event.slot_tenant_agent().map(|(slot, _, _)| ApprovalKey { slot: Slot(slot), leaf_index });
        let mut add = |tenant: Arc<str>, topic| {
            items.push(FeedItem {
                index: next,
                at_ns: leaf.now_ns,
                tenant,
                topic,
                sources,
                approval,
                is_unanswered: false,
            })
        };
        let topics = match &leaf.event {
            LeafEvent::Decision(decided) if decided.control_rev > view.revision().0 => break,
            LeafEvent::Control { to_rev, .. } if *to_rev > view.revision().0 => break,
            LeafEvent::Control { from_rev, to_rev } => {
                for change in (*from_rev..=*to_rev).skip(1).filter_map(|revision| view.change_summary(revision)) {
                    if let Some(kind) = change.notification_type {
                        add(change.tenant.as_str().into(), Topic::Change(kind, change.revision.0));
                    }
                }
                Vec::new()
            }
            _ => topics_of(reader, &view, &leaf).await?,
        };
        if let Some((_, id, _)) = leaf.event.slot_tenant_agent().filter(|_| !topics.is_empty()) {
            // Consecutive leaves often have the same tenant. An unknown tenant gets no
            // notifications.
            let look_up = || (id, view.record_tenant(id).ok().map(|tenant| tenant.spec.tenant.as_str().into()));
            let cached = last_tenant.clone().filter(|(last_id, _)| *last_id == id);
            let (_, name) = last_tenant.insert(cached.unwrap_or_else(look_up));
            if let Some(name) = name {
                topics.iter().for_each(|topic| add(name.clone(), topic.clone()));
            }
        }
        next += 1;
    }
    Ok((items, next))
}

/// Returns the topics in a leaf that concerns an agent or an alarm. Fails if the decision behind an
/// approval event cannot be read.
async fn topics_of(reader: &AuditReader, view: &ControlView, leaf: &LeafV1) -> Result<Vec<Topic>, Problem> {
    let kind = match &leaf.event {
        LeafEvent::Decision(decided) => return Ok(decision_topics(view, decided)),
        LeafEvent::ReservationClosed(closed) => {
            let near_cap = closed.quota.iter().filter(|(quota, _)| is_near_budget_cap(view, quota));
            return Ok(near_cap.map(|(quota, _)| Topic::Usage(LimitNumber(quota.limit), false)).collect());
        }
        LeafEvent::Charge(charge) => {
            let near_cap = charge.quota.iter().filter(|(quota, _)| is_near_budget_cap(view, quota));
            return Ok(near_cap.map(|(quota, _)| Topic::Usage(LimitNumber(quota.limit), false)).collect());
        }
        LeafEvent::HoldPlaced(_) => EventType::AgentQuarantined,
        LeafEvent::HoldLifted(hold) if hold.missing_approvers == 0 => EventType::AgentReleased,
        LeafEvent::ApprovalDecided(decided) if decided.event == ApprovalEvent::Expired as u8 => {
            EventType::ApprovalExpired
        }
        LeafEvent::ApprovalDecided(_) => EventType::ApprovalDecided,
        LeafEvent::Notice(notice) => match NoticeKind::ALL[usize::from(notice.kind)] {
            NoticeKind::ApprovalExpiring => EventType::ApprovalExpiring,
            NoticeKind::Limit80 | NoticeKind::Limit95 | NoticeKind::LimitDenied => EventType::LimitWarning,
            NoticeKind::LimitExhausted => EventType::LimitExhausted,
            NoticeKind::Alarm => EventType::AlarmRaised,
            NoticeKind::Revealed => return Ok(Vec::new()),
        },
        _ => return Ok(Vec::new()),
    };

    // The approver groups follow from the rules of the decision that opened the approval.
    let is_approval =
        matches!(kind, EventType::ApprovalExpiring | EventType::ApprovalDecided | EventType::ApprovalExpired);
    let mut groups = Vec::new();
    if let Some(id) = details::referenced_decision(view, leaf).filter(|_| is_approval)
        && let Some(leaf) = reader.surviving_leaf(id.log.group, id.leaf_index).await?
        && let LeafEvent::Decision(escalated) = leaf.event
    {
        groups = approvers_of(view, &escalated);
    }
    Ok(vec![Topic::Event(kind, groups)])
}

/// Returns `true` if the limit usage recorded in an audit leaf may warrant a budget notification.
///
/// Rate and concurrency limits never cause notifications, because they fill up and drain
/// constantly. A budget is normally checked once it is 80% used. A budget that several partitions
/// share is checked from 50%, because the leaf may not include recent spending in other partitions.
fn is_near_budget_cap(view: &ControlView, quota: &QuotaLeaf) -> bool {
    let is_violated = quota.flags & 1 == 1;
    let remaining = u128::from(quota.remaining);
    let cap = u128::from(quota.cap);
    let is_half_used = is_violated || remaining * 2 <= cap;
    let is_mostly_used = is_violated || remaining * 5 <= cap;
    let Some(spec) = view.limit(LimitNumber(quota.limit)).filter(|_| is_half_used) else { return false };
    let is_budget = !matches!(spec.kind, LimitKind::Rate { .. } | LimitKind::Concurrency { .. });
    is_budget && (is_mostly_used || view.is_shared(spec))
}

fn approvers_of(view: &ControlView, escalated: &DecisionLeaf) -> Vec<Arc<str>> {
    view.rules_of(escalated).into_iter().flat_map(|rule| rule.approvers).collect()
}

/// Returns the topics in a decision: budgets near their caps, a quarantine or termination that the
/// action caused, and an opened approval or a rule's request to notify.
fn decision_topics(view: &ControlView, decided: &DecisionLeaf) -> Vec<Topic> {
    let near_cap = decided.quota.iter().filter(|quota| is_near_budget_cap(view, quota));
    let mut topics: Vec<Topic> = near_cap
        .map(|quota| Topic::Usage(LimitNumber(quota.limit), quota.flags & 1 == 1 && !decided.is_allowed()))
        .collect();
    if decided.verdict == Verdict::Allow as u8 && decided.policy_verdict == Verdict::Allow as u8 {
        return topics;
    }

    // Find out whether this action caused the agent's quarantine. An automatic hold that was
    // already active adds both `AUTOMATIC_HOLD` and `AGENT_STATE` to the reasons. A hold that this
    // action triggered adds only `AUTOMATIC_HOLD`.
    let count = |kind: u8| decided.reasons.iter().filter(|(candidate, _)| *candidate == kind).count();
    let was_terminated = decided.reason_value(reason::AGENT_STATE) == Some(AgentStatus::Terminated as u64);
    if count(reason::OFFENDER_HOLD_PLACED) > 0 {
        topics.push(Topic::Event(EventType::UserQuarantined, Vec::new()));
    } else if decided.verdict == Verdict::Terminate as u8
        && decided.status == AgentStatus::Terminated as u8
        && !was_terminated
    {
        topics.push(Topic::Event(EventType::AgentTerminated, Vec::new()));
    } else if count(reason::AUTOMATIC_HOLD) > count(reason::AGENT_STATE) {
        topics.push(Topic::Event(EventType::AgentQuarantined, Vec::new()));
    }

    if count(reason::APPROVAL_OPENED) > 0 {
        topics.push(Topic::Event(EventType::ApprovalOpened, approvers_of(view, decided)));
    } else if view.rules_of(decided).iter().flat_map(|rule| &rule.obligations).any(|id| **id == *Obligation::NOTIFY) {
        topics.push(Topic::Event(EventType::ActionNotify, Vec::new()));
    }
    topics
}
