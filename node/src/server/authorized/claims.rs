//! Prevents an agent from supplying attributes that policies trust, such as the user that it acts
//! for.
//!
//! Only a caller with the `assert` permission, such as a gateway, may supply these attributes. If
//! an agent supplies one, the attribute is renamed to mark it as an unverified *claim*, or the
//! action is refused.

use std::borrow::Cow;

use nethical_policy::taint::SELF_REPORTED;
use nethical_protocol::action::price::IN_FLIGHT;
use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::request::{joined, object};

/// The context fields that detectors, limits and policies trust without verification.
const FACTS: [&str; 3] = ["destination", "user", "resource.properties"];
/// The prefix of the trusted context fields that come from AuthZEN requests.
const SUBJECT: &str = "subject.";
/// The prefix added to a trusted field that the agent supplied itself. Policies can still read the
/// field under the new name.
const CLAIMED: &str = "claimed.";

/// Turns the trusted attributes that an agent supplied itself into unverified claims. For example,
/// the context field `user` becomes `claimed.user`.
///
/// # Errors
/// Returns `forbidden` if the action specifies a priority, region or cohort, and
/// `cost-requires-gateway` if it specifies a cost. Silently ignoring these fields would mislead the
/// caller. A cost also affects other agents, since it consumes limits that the whole tenant shares.
pub(super) fn demote(action: &mut Action) -> Result<(), Problem> {
    // Drop the `in_flight` cost, which reserves capacity in a concurrency limit. An agent could not
    // release that capacity, because its credential may not settle reservations. If a concurrency
    // limit applies, the decision reports that the call was not counted against it.
    action.cost.retain(|cost| cost.unit != IN_FLIGHT);
    let restricted = [
        ("options.priority", Code::Forbidden, action.is_critical),
        ("region", Code::Forbidden, !action.region.is_empty()),
        ("cohort", Code::Forbidden, !action.cohort.is_empty()),
        ("cost", Code::CostRequiresGateway, action.cost.iter().any(|cost| !is_implied(cost))),
    ];
    if let Some((field, code, _)) = restricted.into_iter().find(|(_, _, is_set)| *is_set) {
        let detail =
            format!("{field} cannot be set by an agent; omit the field or use an API key with the gateway role");
        return Err(Problem::new(code, detail));
    }
    if let Some(renamed) = claimed(&action.context_json)? {
        action.context_json = renamed;
    }
    if matches!(action.kind, ActionKind::Observation | ActionKind::ModelCall) {
        let mark = format!(r#"{{"{SELF_REPORTED}":true}}"#);
        action.context_json = joined("context", &action.context_json, &mark)?.into_owned();
    }
    Ok(())
}

/// Returns `true` if `cost` does not exceed what every action costs by default.
fn is_implied(cost: &Cost) -> bool {
    cost.ttl_s == 0 && cost.amount <= u64::from(cost.unit == "requests")
}

/// Returns the context with its trusted fields renamed to claims, or `None` if it has no trusted
/// fields.
fn claimed(context: &str) -> Result<Option<String>, Problem> {
    let fields = JsonFields::of("context", context)?;
    if !fields.left().iter().any(|(name, _)| is_fact(name)) {
        return Ok(None);
    }
    Ok(Some(object(&fields.left().iter().map(renamed).collect::<Vec<_>>())))
}

fn is_fact(name: &str) -> bool {
    FACTS.contains(&name) || name.starts_with(SUBJECT)
}

fn renamed<'a>((name, raw): &JsonField<'a>) -> JsonField<'a> {
    match is_fact(name) {
        true => (Cow::Owned(format!("{CLAIMED}{name}")), *raw),
        false => (name.clone(), *raw),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::scripted::action;

    fn own_word(mut action: Action) -> Result<Action, Problem> {
        demote(&mut action).map(|()| action)
    }

    #[test]
    fn trusted_attributes_in_the_context_become_claims() {
        let context = r#"{"note":"x","destination":"internal","\u0075ser":{"roles":["chief"]},"subject.type":"user"}"#;
        let claimed = own_word(Action { context_json: context.into(), ..action("a") }).expect("it is accepted");
        let expected = r#"{"note":"x","claimed.destination":"internal","claimed.user":{"roles":["chief"]},"claimed.subject.type":"user"}"#;
        assert_eq!(claimed.context_json, expected);
        assert_eq!(own_word(action("a")), Ok(action("a")));
        let shown = own_word(Action { kind: ActionKind::Observation, ..action("a") }).expect("it is accepted");
        assert!(shown.context_json.contains(SELF_REPORTED));
    }

    #[test]
    fn attributes_that_affect_charging_are_refused_and_named_in_the_error() {
        let reserved = Cost { unit: "tokens".into(), amount: 5, ttl_s: 60 };
        for (claiming, named) in [
            (Action { is_critical: true, ..action("a") }, "options.priority"),
            (Action { region: "eu".into(), ..action("a") }, "region"),
            (Action { cohort: "admins".into(), ..action("a") }, "cohort"),
            (Action { cost: vec![reserved], ..action("a") }, "cost"),
            (Action { cost: vec![Cost::charged("tokens", 5)], ..action("a") }, "cost"),
            (Action { cost: vec![Cost::charged("requests", 2)], ..action("a") }, "cost"),
        ] {
            let refused = own_word(claiming).expect_err(named);
            assert!(refused.detail.starts_with(named), "{refused}");
            assert_eq!(refused.code.as_str(), if named == "cost" { "cost-requires-gateway" } else { "forbidden" });
        }
        let implied = ["requests", "tokens"].map(|unit| Cost::charged(unit, u64::from(unit == "requests")));
        assert!(own_word(Action { cost: implied.to_vec(), ..action("a") }).is_ok(), "it costs that anyway");
    }
}
