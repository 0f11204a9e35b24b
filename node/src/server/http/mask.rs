//! Masks personal data and secrets in the content of actions, in responses to users who are logged
//! in with a browser.
//!
//! The names of tenants, agents, sessions and approvers are not masked, because the purpose of the
//! audit trail is to identify them.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::value::RawValue;

use nethical_analysis::detect::Detectors;
use nethical_analysis::detect::redact::{Mode, Redactor};
use nethical_analysis::summary;
use nethical_analysis::text::normalise::Form;
use nethical_protocol::api::{
    ActionSummary, ApprovalList, ApprovalView, ApprovedTarget, ChangedField, EntryPage, EntryView, Explanation,
    NewTargets, TaintSource, Target, TargetList,
};
use nethical_protocol::control::Redaction;
use nethical_protocol::json::Json;

/// The fields of a stored action that contain its content, and that are therefore masked.
const CONTENT_FIELDS: [&str; 4] = ["args", "context", "harms", "resource"];

/// The built-in detectors.
pub(super) static DETECTORS: LazyLock<Detectors> = LazyLock::new(Detectors::new);

/// Masks the actions in an operation's response. Response types that contain no actions are left
/// unchanged.
pub fn response(response: &mut dyn Any) {
    if let Some(EntryPage { entries, provisional_entries, .. }) = response.downcast_mut() {
        entries.iter_mut().chain(provisional_entries).for_each(|entry| self::response(entry));
    } else if let Some(EntryView { body, details, .. }) = response.downcast_mut() {
        body.iter_mut().chain(&mut details.action).for_each(mask_action);
        mask_summaries(&mut details.summary, &mut details.source);
    } else if let Some(ApprovalList { approvals, .. }) = response.downcast_mut() {
        approvals.iter_mut().for_each(|approval| self::response(approval));
    } else if let Some(ApprovalView {
        action: stored_action,
        summary,
        source,
        targets,
        remembered,
        user_message,
        changes,
        ..
    }) = response.downcast_mut()
    {
        stored_action.iter_mut().for_each(mask_action);
        mask_summaries(summary, source);
        targets.iter_mut().for_each(mask_target);
        mask_approved_targets(remembered);
        for change in changes {
            mask_change(change);
        }
        *user_message = user_message.as_deref().map(|message| mask_text(message, Form::Plain));
    } else if let Some(TargetList { targets, .. }) = response.downcast_mut() {
        mask_approved_targets(targets);
    } else if let Some(NewTargets { targets }) = response.downcast_mut() {
        mask_approved_targets(targets);
    } else if let Some(Explanation { action: stored_action, rules, unmatched_rules, .. }) = response.downcast_mut() {
        stored_action.iter_mut().for_each(mask_action);
        for value in
            rules.iter_mut().chain(unmatched_rules).flat_map(|rule| &mut rule.facts).flat_map(|fact| &mut fact.value)
        {
            *value = mask_text(value, Form::Json);
        }
    }
}

fn mask_summaries(action_summary: &mut Option<ActionSummary>, source: &mut Option<TaintSource>) {
    let source_summary = source.as_mut().and_then(|source| source.summary.as_mut());
    action_summary.iter_mut().chain(source_summary).for_each(|unmasked| summary::mask(&DETECTORS, unmasked));
}

fn mask_text(plain: &str, form: Form) -> String {
    Redactor::new(&DETECTORS, Redaction::Standard, Mode::Review).redact(plain, form).0.into_owned()
}

/// Masks the values of a changed field. They are masked under the field's name, which can mark them as personal.
fn mask_change(change: &mut ChangedField) {
    let name = serde_json::Value::from(change.field.rsplit('.').next().unwrap_or_default()).to_string();
    for value in change.before.iter_mut().chain(&mut change.after) {
        let masked = mask_text(&format!("{{{name}:{value}}}"), Form::Json);
        let members: BTreeMap<String, Box<RawValue>> = serde_json::from_str(&masked).unwrap_or_default();
        *value = members.values().next().map_or("null", |member| member.get()).to_owned();
    }
    change.field = mask_text(&change.field, Form::Plain);
}

fn mask_approved_targets(approved: &mut [ApprovedTarget]) {
    approved.iter_mut().flat_map(|approved| &mut approved.target).for_each(mask_target);
}

fn mask_target(target: &mut Target) {
    target.object = if target.is_address() {
        summary::masked_address(&DETECTORS, &target.object)
    } else {
        mask_text(&target.object, Form::Plain)
    };
}

/// Masks the content of an action. It operates on the JSON text, because parsing into a tree of
/// values would round long numbers.
fn mask_action(action: &mut Json) {
    let fields = serde_json::to_string(action).and_then(|json| serde_json::from_str(&json));
    let mut fields: BTreeMap<String, Box<RawValue>> = fields.unwrap_or_default();
    for (_, value) in fields.iter_mut().filter(|(name, _)| CONTENT_FIELDS.contains(&name.as_str())) {
        *value =
            RawValue::from_string(mask_text(value.get(), Form::Json)).unwrap_or_else(|_| RawValue::NULL.to_owned());
    }
    *action = Json::from_serializable(&fields);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::scripted::entry;

    #[test]
    fn the_user_message_of_an_approval_is_masked() {
        let json = r#"{"id": "2.1.1", "state": "pending", "reasons": [], "opened_at_ns": 1, "expires_at_ns": 2,
            "user_message": "Write to ann@example.com"}"#;
        let mut shown: ApprovalView = serde_json::from_str(json).expect("an approval");
        response(&mut shown);
        assert_eq!(shown.user_message.as_deref(), Some("Write to [EMAIL_ADDRESS]@example.com"));
    }

    #[test]
    fn the_changes_of_an_approval_are_masked() {
        let json = r#"{"id": "2.1.1", "state": "pending", "reasons": [], "opened_at_ns": 1, "expires_at_ns": 2,
            "changes": [{"field": "args.to", "before": "\"ann@example.com\"", "after": "900"}]}"#;
        let mut shown: ApprovalView = serde_json::from_str(json).expect("an approval");
        response(&mut shown);
        assert_eq!(shown.changes[0].before.as_deref(), Some(r#""[EMAIL_ADDRESS]@example.com""#));
        assert_eq!(shown.changes[0].after.as_deref(), Some("900"));
    }

    #[test]
    fn the_addresses_among_the_targets_of_an_approval_are_masked() {
        let json = r#"{"id": "2.1.1", "state": "pending", "reasons": [], "opened_at_ns": 1, "expires_at_ns": 2,
            "targets": [{"danger": "address", "object": "nl91abna0417164300", "is_exact_call": false}]}"#;
        let mut shown: ApprovalView = serde_json::from_str(json).expect("an approval");
        response(&mut shown);
        assert_eq!(shown.targets[0].object, "****4300");
    }

    #[test]
    fn the_summaries_of_an_action_and_of_its_source_are_masked() {
        let summary = serde_json::json!({ "targets": [{ "kind": "recipient", "value": "ann@example.com" }] });
        let details = serde_json::json!({ "summary": summary, "source": { "entry": "2.1.1", "summary": summary } });
        let details = serde_json::from_str(&details.to_string()).expect("details");
        let mut shown = EntryView { details, ..entry(2) };
        response(&mut shown);
        let shown = serde_json::to_string(&shown.details).expect("JSON");
        assert_eq!(shown.matches("a***@example.com").count(), 2, "{shown}");
    }

    #[test]
    fn content_is_masked_but_names_and_long_numbers_are_preserved() {
        let body = r#"{"agent":"bot@example.com","args":{"to":"ann@example.com","n":0.12345678901234567890123}}"#;
        let body: Option<Json> = serde_json::from_str(body).expect("JSON");
        let mut page = EntryPage { entries: vec![EntryView { body, ..entry(1) }], ..EntryPage::default() };
        response(&mut page);
        let shown = serde_json::to_string(&page.entries[0].body).expect("JSON");
        assert_eq!(
            shown,
            r#"{"agent":"bot@example.com","args":{"to":"[EMAIL_ADDRESS]@example.com","n":0.12345678901234567890123}}"#
        );
    }
}
