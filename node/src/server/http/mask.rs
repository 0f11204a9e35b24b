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
const CONTENT_FIELDS: [&str; 3] = ["args", "context", "resource"];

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
        let masked_action = serde_json::to_string(stored_action).unwrap_or_default();
        for change in changes {
            mask_change(change, &masked_action);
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

/// Masks the values of a changed field. A value can be personal only because of its surroundings, so both are
/// hidden unless the new one is visible in `masked_action`, the JSON text of the masked action.
fn mask_change(change: &mut ChangedField, masked_action: &str) {
    for value in change.before.iter_mut().chain(&mut change.after) {
        *value = mask_text(value, Form::Json);
    }
    if !change.after.as_ref().is_some_and(|after| masked_action.contains(after.as_str())) {
        for value in change.before.iter_mut().chain(&mut change.after) {
            r#""[MASKED]""#.clone_into(value);
        }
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
    // The summary has the same harms, and masks them.
    fields.remove("harms");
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
    fn the_changes_and_harms_of_an_approval_are_masked() {
        let json = r#"{"id": "2.1.1", "state": "pending", "reasons": [], "opened_at_ns": 1, "expires_at_ns": 2,
            "action": {"args": {"to": 900, "contact": {"key": "phone", "value": "4155552671"}},
                       "harms": ["targets 14155552671"]},
            "summary": {"harms": ["targets 14155552671, which the user did not name"]},
            "changes": [{"field": "args.to", "before": "\"ann@example.com\"", "after": "900"},
                        {"field": "args.contact.value", "before": "\"4155552672\"", "after": "\"4155552671\""},
                        {"field": "args.phone.home", "before": "\"4155552673\""}]}"#;
        let mut shown: ApprovalView = serde_json::from_str(json).expect("an approval");
        response(&mut shown);
        assert_eq!(shown.changes[0].before.as_deref(), Some(r#""[EMAIL_ADDRESS]@example.com""#));
        assert_eq!(shown.changes[0].after.as_deref(), Some("900"));
        let shown = serde_json::to_string(&shown).expect("JSON");
        assert!(!shown.contains("415555"), "{shown}");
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
