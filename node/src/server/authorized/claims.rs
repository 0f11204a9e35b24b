//! Takes the force from what an agent says about itself: an enforcement point states these facts,
//! or nobody does.

use std::borrow::Cow;

use nethical_policy::taint::SELF_REPORTED;
use nethical_protocol::action::price::IN_FLIGHT;
use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::error::Problem;
use nethical_protocol::fields::{JsonField, JsonFields};
use nethical_protocol::request::{joined, object};

/// Fields of the context that detectors, limits and policies believe.
const FACTS: [&str; 3] = ["destination", "user", "resource.properties"];
/// Begins the names of such fields in AuthZEN requests.
const SUBJECT: &str = "subject.";
/// Begins the names under which the context keeps what an agent claims. Policies can read them.
const CLAIMED: &str = "claimed.";

/// Turns the facts that an agent may not state into claims.
///
/// # Errors
/// `forbidden` for a priority, region, cohort or cost. It would be wrong to leave them out in
/// silence. A cost decides about others too: it uses up what the whole tenant shares.
pub(super) fn demote(action: &mut Action) -> Result<(), Problem> {
    // Such a caller cannot settle. A limit that would have counted the call says so in the answer.
    action.cost.retain(|cost| cost.unit != IN_FLIGHT);
    let stated = [
        ("options.priority", action.is_critical),
        ("region", !action.region.is_empty()),
        ("cohort", !action.cohort.is_empty()),
        ("cost", action.cost.iter().any(|cost| !is_implied(cost))),
    ];
    if let Some((what, _)) = stated.into_iter().find(|(_, is_stated)| *is_stated) {
        return Err(forbidden(format!("{what} is stated by a gateway, not by the agent itself")));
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

/// True for what an action costs anyway.
fn is_implied(cost: &Cost) -> bool {
    cost.ttl_s == 0 && cost.amount <= u64::from(cost.unit == "requests")
}

/// Renames the fields of a context that would be believed. `None` if there are none.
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
    fn facts_in_the_context_become_claims() {
        let context = r#"{"note":"x","destination":"internal","\u0075ser":{"roles":["chief"]},"subject.type":"user"}"#;
        let claimed = own_word(Action { context_json: context.into(), ..action("a") }).expect("it is accepted");
        let expected = r#"{"note":"x","claimed.destination":"internal","claimed.user":{"roles":["chief"]},"claimed.subject.type":"user"}"#;
        assert_eq!(claimed.context_json, expected);
        assert_eq!(own_word(action("a")), Ok(action("a")));
        let shown = own_word(Action { kind: ActionKind::Observation, ..action("a") }).expect("it is accepted");
        assert!(shown.context_json.contains(SELF_REPORTED));
    }

    #[test]
    fn facts_that_change_what_is_charged_are_refused_by_name() {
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
        }
        let implied = ["requests", "tokens"].map(|unit| Cost::charged(unit, u64::from(unit == "requests")));
        assert!(own_word(Action { cost: implied.to_vec(), ..action("a") }).is_ok(), "it costs that anyway");
    }
}
