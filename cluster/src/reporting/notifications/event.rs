//! Formats events as human-readable text and as structured fields. An event names the agent, the
//! tool, the reason and any expiry time.
//!
//! Action arguments are omitted unless the channel opts in, because a message that has been sent
//! cannot be erased.

use std::collections::BTreeMap;

use futures::StreamExt;
use itertools::Itertools;
use serde_json::{Value, json};

use nethical_analysis::detect::redact::{Mode, Redactor};
use nethical_analysis::summary;
use nethical_analysis::text::normalise::Form;
use nethical_audit::leaf::{LeafEvent, reason};
use nethical_audit_store::body::BodyV1;
use nethical_env::notification_sender::DeliveryError;
use nethical_protocol::action::money;
use nethical_protocol::api::{EntryDetails, EventType};
use nethical_protocol::control::Redaction;
use nethical_protocol::ids::{LimitNumber, LogId};
use nethical_protocol::time::rfc3339;

use crate::audit::reader::decrypt_body::DecryptedBody;
use crate::audit::reader::details::{self, DecryptedRecord, RecordDescriber, id_of};
use crate::control::state::channels::ChannelV1;
use crate::control::state::view::ControlView;
use crate::decide::reply::{NameSources, dry_run_of};
use crate::governance::quota::counters::key_values;
use crate::reporting::notifications::Notifications;
use crate::reporting::notifications::feed::{FeedItem, Topic};

/// Maximum length of the action arguments in a message, in characters.
const ARGUMENT_CHARS_MAX: usize = 2_000;
/// Number of events that a summary lists individually.
pub const SUMMARY_SAMPLE: usize = 10;

/// An event, formatted for delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event id. It is the same for every delivery attempt from any node, and contains no dots.
    pub id: String,
    /// The event type.
    pub kind: EventType,
    /// When the event occurred, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
    /// A one-sentence description of what happened.
    pub text: String,
    /// Additional human-readable lines.
    pub lines: Vec<String>,
    /// URL of the console page with details. Opening it has no side effects.
    pub link: String,
    /// The same information as a JSON object, for programs.
    pub data: Value,
}

impl Event {
    /// Creates an event that is not based on an audit record. It has no additional lines or fields.
    pub fn unlogged(kind: EventType, id: String, at_ns: u64, text: String, link: String) -> Self {
        Self { id, kind, at_ns, text, lines: Vec::new(), link, data: json!({}) }
    }

    /// Combines a burst of events into one message. The message gives the number of events per type
    /// in `all`, and lists the events in `first` individually. Returns `None` if `first` is empty.
    pub fn summary(all: &[FeedItem], first: &[Event], link: String) -> Option<Self> {
        let mut counts: BTreeMap<EventType, usize> = BTreeMap::new();
        all.iter().filter_map(FeedItem::kind).for_each(|kind| *counts.entry(kind).or_default() += 1);
        let omitted = all.len().saturating_sub(first.len());
        let more = (omitted > 0).then(|| format!("and {omitted} more"));
        let line = |event: &Event| {
            let labels =
                ["tenant", "approval"].into_iter().filter_map(|field| Some((field, event.data[field].as_str()?)));
            format!(
                "- {}{}",
                event.text,
                labels.map(|(field, value)| format!("; {field} {}", replace_invisible(value))).join("")
            )
        };
        Some(Self {
            id: format!("{}_of_{}", first.first()?.id, all.len()),
            text: counts.iter().map(|(kind, count)| headline(*kind, *count)).join(", "),
            lines: first.iter().map(line).chain(more).collect(),
            link,
            ..first.first()?.clone()
        })
    }

    /// Adds a field to `data`, and a human-readable line unless `label` is empty. Null and empty
    /// values are skipped.
    fn add(&mut self, field: &str, label: &str, value: impl Into<Value>) {
        let value = value.into();
        if value.is_null() || value == "" || value == json!([]) {
            return;
        }
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), replace_invisible);
        if !label.is_empty() {
            let shown = value.as_array().map_or_else(|| text(&value), |items| items.iter().map(text).join("; "));
            self.lines.push(format!("{label}: {shown}"));
        }
        self.data[field] = value;
    }
}

/// Describes `count` events of one type, such as `350 approvals are waiting`.
fn headline(kind: EventType, count: usize) -> String {
    let (one, many) = match kind {
        EventType::ApprovalOpened => ("approval is waiting", "approvals are waiting"),
        EventType::ApprovalExpiring => ("approval expires soon", "approvals expire soon"),
        EventType::ApprovalDecided => ("approval was answered", "approvals were answered"),
        EventType::ApprovalExpired => ("approval expired", "approvals expired"),
        EventType::HoldPlaced => ("hold was placed", "holds were placed"),
        EventType::HoldLifted => ("hold was lifted", "holds were lifted"),
        EventType::AgentQuarantined => ("agent was quarantined", "agents were quarantined"),
        EventType::AgentTerminated => ("agent was terminated", "agents were terminated"),
        EventType::AgentReleased => ("agent was released", "agents were released"),
        EventType::UserQuarantined => ("user or session was quarantined", "users or sessions were quarantined"),
        EventType::LimitWarning => ("budget warning", "budget warnings"),
        EventType::LimitExhausted => ("budget is exhausted", "budgets are exhausted"),
        EventType::AlarmRaised => ("alarm was raised", "alarms were raised"),
        EventType::PolicyActivated => ("policy was activated", "policies were activated"),
        EventType::ActionNotify => ("action was flagged", "actions were flagged"),
        EventType::ClusterDegraded | EventType::ClusterRecovered | EventType::ChannelTest => {
            ("other event", "other events")
        }
    };
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Removes the clauses that follow a statement and suggest a CLI command. A message has a link
/// instead.
fn without_commands(text: &str) -> String {
    let mut clauses = text.split("; ");
    let statement = clauses.next();
    statement.into_iter().chain(clauses.filter(|clause| !clause.contains("`nethical "))).join("; ")
}

/// Replaces control and invisible formatting characters, which an untrusted name could use to forge
/// a line or reverse the text direction.
fn replace_invisible(text: &str) -> String {
    let is_hidden = |character: char| {
        character.is_control()
            || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
    };
    text.replace(is_hidden, "\u{fffd}")
}

impl Notifications {
    /// Creates an event that is not based on an audit record, with the current time and a random
    /// id.
    pub(super) fn unlogged_event(&self, kind: EventType, text: String, path: &str) -> Event {
        let mut random = [0; 12];
        self.env.scope.fill_random(&mut random);
        let mut event = Event::unlogged(
            kind,
            format!("evt_{}", hex::encode(random)),
            self.env.clock.wall_ns(),
            text,
            self.link(path),
        );
        event.add("cluster", "", self.options.cluster.as_str());
        event
    }

    /// Reads the audit records for `items` and formats them as events, in the same order.
    ///
    /// # Errors
    /// Returns a transient error if a record cannot currently be read.
    pub(super) async fn format_events(
        &self,
        log: LogId,
        channel: &ChannelV1,
        items: &[FeedItem],
    ) -> Result<Vec<Event>, DeliveryError> {
        let id = |item: &FeedItem| self.topology.latest().decision_id(log.group, item.index);
        let ids = items.iter().map(id).dedup().collect();
        let records: BTreeMap<_, _> = details::read_each(&self.reader, ids).collect().await;
        let view = self.control_cache.view();
        let referenced: Vec<_> = records
            .values()
            .filter_map(|record| details::referenced_decision(&view, &record.leaf))
            .sorted()
            .dedup()
            .collect();
        let decisions: BTreeMap<_, _> = details::read_each(&self.reader, referenced).collect().await;
        // Do not delay an event for a decision in another partition, which only adds names to it.
        let is_unavailable =
            |record: &DecryptedRecord| record.leaf.group == log.group.0 && record.body.is_unavailable();
        if records.values().chain(decisions.values()).any(is_unavailable) {
            return Err(DeliveryError::transient("the content of the event's audit record cannot currently be read"));
        }

        let mut describer = RecordDescriber::new(&view, &self.reader.compile_cache.detectors);
        let format_item = |item: &FeedItem| {
            let record = records.get(&id(item))?;
            let decision = details::referenced_decision(&view, &record.leaf).and_then(|id| decisions.get(&id));
            let formatter =
                EventFormatter { notifications: self, view: &view, record, source: decision.unwrap_or(record) };
            let mut details = describer.describe(record, decision);
            // A summary contains parts of the arguments.
            details.summary = details.summary.filter(|_| channel.spec.arguments);
            if let Some(action_summary) = &mut details.summary {
                summary::mask(&self.reader.compile_cache.detectors, action_summary);
            }
            formatter.event(item, &details, channel.spec.arguments)
        };
        let events: Option<Vec<Event>> = items.iter().map(format_item).collect();
        events.ok_or_else(|| DeliveryError::transient("the event's audit record cannot currently be read"))
    }
}

/// Formats the event for one audit record.
struct EventFormatter<'a> {
    notifications: &'a Notifications,
    view: &'a ControlView,
    record: &'a DecryptedRecord,
    /// The audit record of the decision that `record` refers to. If `record` does not refer to
    /// another decision, this is `record` itself.
    source: &'a DecryptedRecord,
}

impl EventFormatter<'_> {
    /// Formats `item`, which was found in `self.record`. Returns `None` if it is not an event.
    fn event(&self, item: &FeedItem, details: &EntryDetails, with_arguments: bool) -> Option<Event> {
        let kind = item.kind()?;
        let entry = id_of(&self.record.leaf);
        // One leaf can contain several events, each of which needs its own id.
        let suffix = if let Topic::Change(_, revision) = item.topic { revision } else { kind as u64 };
        let id = format!("evt_{}_{suffix}", hex::encode(&self.record.leaf.hash()[..12]));
        let mut event = Event::unlogged(kind, id, item.at_ns, String::new(), String::new());

        event.add("harms", "Harm", details.summary.as_ref().map(|summary| summary.harms.clone()));
        event.add("cluster", "", self.notifications.options.cluster.as_str());
        event.add("tenant", "Tenant", &*item.tenant);
        event.add("agent", "", details.agent.clone());
        event.add("action", "", details.name.clone());
        event.add("summary", "", json!(details.summary));
        event.add("outcome", "", details.outcome.clone());
        let (text, path) = self.describe(&mut event, item, details);
        event.text = replace_invisible(&text);
        event.link = self.notifications.link(&path);
        if let Some(action) = self.source.action().filter(|_| with_arguments) {
            let detectors = self.view.detectors(&self.notifications.reader.compile_cache.detectors);
            let masked =
                Redactor::new(&detectors, Redaction::Standard, Mode::Review).redact(&action.args_json, Form::Json).0;
            event.add("arguments", "Arguments", masked.chars().take(ARGUMENT_CHARS_MAX).collect::<String>());
        }
        event.add("entry", "Audit entry", entry.to_string());
        Some(event)
    }

    /// Adds the fields that are specific to the event type. Returns the event's description and the
    /// path of its console page.
    fn describe(&self, event: &mut Event, item: &FeedItem, details: &EntryDetails) -> (String, String) {
        let or_unreadable = |name: &Option<String>, what: &str| {
            name.clone().unwrap_or_else(|| format!("({what} whose name cannot be read)"))
        };
        let agent = or_unreadable(&details.agent, "an agent");
        let summary = details.summary.as_ref().map(|summary| summary.text.clone());
        let action = summary.unwrap_or_else(|| or_unreadable(&details.name, "an action"));
        let tenant: String = url::form_urlencoded::byte_serialize(item.tenant.as_bytes()).collect();
        let outcome = details.outcome.as_deref().unwrap_or_default();
        let text = match (event.kind, &item.topic) {
            (_, Topic::Change(_, revision)) => return self.describe_change(event, *revision),
            (EventType::ApprovalOpened, _) => format!("{agent} is waiting for approval of {action}"),
            (EventType::ApprovalExpiring, _) => {
                format!("{agent} is still waiting for approval of {action}; the request expires soon")
            }
            (EventType::ApprovalExpired, _) if item.is_unanswered => {
                format!("The approval of {action} for {agent} expired unanswered")
            }
            (EventType::ApprovalExpired, _) => format!("The approval of {action} for {agent} has expired"),
            (EventType::ApprovalDecided, _) => {
                format!("The approval of {action} for {agent} was {}", outcome.replace('-', " "))
            }
            (EventType::AgentQuarantined, _) => format!("{agent} was quarantined"),
            (EventType::AgentTerminated, _) => format!("{agent} was terminated when it requested {action}"),
            (EventType::AgentReleased, _) => format!("{agent} was released"),
            (EventType::UserQuarantined, _) => format!("A user or session of {agent} was quarantined after {action}"),
            (EventType::ActionNotify, _) => format!("A policy rule flagged {action} by {agent}"),
            (EventType::AlarmRaised, _) => {
                return (without_commands(details.text.as_deref().unwrap_or_default()), format!("/?tenant={tenant}"));
            }
            // The remaining events are about budgets.
            _ => {
                self.add_limit(event);
                return (details.text.clone().unwrap_or_default(), format!("/spend?tenant={tenant}"));
            }
        };

        match &self.record.body {
            DecryptedBody::Body(BodyV1::Hold(hold)) => event.add("reason", "Reason", hold.reason.as_str()),
            DecryptedBody::Body(BodyV1::Approval(approval)) => event.add("approver", "By", approval.approver.as_str()),
            _ => {}
        }
        // A hold that was placed or lifted on request has no decision.
        let Some(decided) = self.source.decision() else { return (text, format!("/holds?tenant={tenant}")) };
        let cluster = &self.notifications.options.cluster;
        let dry_run = dry_run_of(NameSources { cluster, view: self.view }, "", decided, false);
        let id = id_of(&self.source.leaf);
        event.add("verdict", "", dry_run.verdict.as_str());
        event.add(
            "reasons",
            "Why",
            dry_run.reasons.iter().map(|reason| without_commands(&reason.detail)).collect::<Vec<_>>(),
        );

        // The remaining fields apply only if the decision opened an approval.
        let (Some(until_ns), Topic::Event(_, groups)) = (decided.reason_value(reason::APPROVAL_OPENED), &item.topic)
        else {
            return (text, format!("/decisions/{id}"));
        };
        event.add("approval", "", id.to_string());
        event.add("approvers", "", groups.iter().map(|group| group.to_string()).collect::<Vec<_>>());
        if matches!(event.kind, EventType::ApprovalOpened | EventType::ApprovalExpiring) {
            event.add("expires_at", "Expires", rfc3339(until_ns - until_ns % 1_000_000_000));
        }
        (text, format!("/approvals/{id}"))
    }

    /// Like [`Self::describe`], for a change to the cluster's configuration.
    fn describe_change(&self, event: &mut Event, revision: u64) -> (String, String) {
        let path = if event.kind == EventType::PolicyActivated { "/policy" } else { "/holds" };
        let change = self.view.change_summary(revision);
        event.add("revision", "Revision", revision);
        event.add("detail", "Effect", change.as_ref().map(|change| change.detail.clone()));
        event.add("by", "By credential", change.as_ref().map(|change| change.author.clone()));
        (change.map_or_else(|| event.kind.as_str().to_owned(), |change| change.description.clone()), path.to_owned())
    }

    /// Adds the budget, its amounts and its counter to the event of a budget notice. Does nothing
    /// if the limit no longer exists.
    fn add_limit(&self, event: &mut Event) {
        let LeafEvent::Notice(notice) = &self.record.leaf.event else { return };
        let Some(limit) = self.view.limit(LimitNumber(notice.number)) else { return };
        event.add("limit", "", limit.id.as_str());
        event.add("unit", "", money::format_amount(&limit.unit, 0).1);
        event.add("spent", "", money::format_amount(&limit.unit, notice.amount).0);
        event.add("cap", "", money::format_amount(&limit.unit, notice.bound).0);
        let values = self.source.action().map(|action| key_values(limit, action)).unwrap_or_default();
        event.add(
            "counter",
            "Counter",
            values.iter().map(|(suffix, value)| format!("{suffix}={value}")).collect::<Vec<_>>(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_counts_its_events_in_plain_words() {
        let mut all = vec![FeedItem::sample(EventType::ApprovalOpened); 120];
        all.push(FeedItem::sample(EventType::AgentQuarantined));
        let first = Event::unlogged(EventType::ApprovalOpened, "evt_1".to_owned(), 0, String::new(), String::new());
        let summary = Event::summary(&all, &[first], String::new()).expect("a summary");
        assert_eq!(summary.text, "120 approvals are waiting, 1 agent was quarantined");
    }

    #[test]
    fn advice_to_run_a_command_is_removed_but_the_statement_is_not() {
        assert_eq!(without_commands("alarm raised; 9 agents; run `nethical stats alarms`"), "alarm raised; 9 agents");
        assert_eq!(without_commands("the agent ran `nethical hold lift`"), "the agent ran `nethical hold lift`");
    }
}
