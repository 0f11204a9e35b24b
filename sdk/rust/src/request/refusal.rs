//! Refuses invalid actions, and actions beyond their bounds, before they reach the cluster.

use serde::Deserialize;
use serde_json::Value;

use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::settings::model::score_in;
use nethical_protocol::settings::privacy::{EPSILON_UNIT, EXPORT_SUBJECT};

use super::json;

/// A decoded item: an action or its refusal.
pub type Item = Result<Action, Refusal>;

/// A refused item, which never reaches the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Request id of the answer.
    pub request_id: String,
    /// The reason.
    pub problem: Problem,
    /// Tenant that the item names. Empty if it names none, or cannot be read.
    pub tenant: String,
    /// Agent that the item names, in the same way.
    pub agent: String,
}

impl Refusal {
    /// Adds whom the text of a refused request names, if it is JSON.
    pub fn naming(self, text: &str) -> Self {
        let named: ClaimedIdentity = serde_json::from_str(text).unwrap_or_default();
        let subject = named.subject;
        let first = |one: &Value, other: &Value| one.as_str().or(other.as_str()).unwrap_or_default().to_owned();
        let tenant = first(&named.tenant, &subject["properties"]["tenant"]);
        Self { tenant, agent: first(&named.agent_id, &subject["id"]), ..self }
    }
}

/// The fields of a request that name tenant and agent, whatever they hold.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ClaimedIdentity {
    tenant: Value,
    agent_id: Value,
    subject: Value,
}

impl From<Refusal> for ItemAnswer {
    fn from(refusal: Refusal) -> Self {
        Self { request_id: refusal.request_id, result: Err(refusal.problem) }
    }
}

impl From<Refusal> for DryRunAnswer {
    fn from(refusal: Refusal) -> Self {
        Self { request_id: refusal.request_id, result: Err(refusal.problem) }
    }
}

/// Returns the refusal of an item.
pub fn refuse(request_id: impl Into<String>, problem: Problem) -> Refusal {
    Refusal { request_id: request_id.into(), problem, tenant: String::new(), agent: String::new() }
}

/// Checks all bounds of an action, including its arguments, its context and the score in it.
pub fn check(action: &Action) -> Result<(), Problem> {
    action.check_bounds()?;
    check_reserved(action)?;
    match action.kind {
        // No tool reads a result as its arguments.
        ActionKind::Observation => json::check_object("args", &action.args_json)?,
        _ => json::check_arguments(&action.args_json)?,
    }
    json::check_object("context", &action.context_json)?;
    score_in(&action.context_json).map(|_| ())
}

/// Refuses actions that use the subject or the unit reserved for exports of noisy counts: only
/// exports may spend the privacy budget.
fn check_reserved(action: &Action) -> Result<(), Problem> {
    let detail = if action.agent == EXPORT_SUBJECT {
        format!("agent_id {EXPORT_SUBJECT:?} is kept for exports of noisy counts; use POST /v1/stats")
    } else if action.cost.iter().any(|cost| cost.unit == EPSILON_UNIT) {
        format!("cost: {EPSILON_UNIT} is spent by exports of noisy counts alone; use POST /v1/stats")
    } else {
        return Ok(());
    };
    Err(Problem::new(Code::MalformedRequest, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_spellings_of_a_name_are_refused_in_a_call_and_accepted_in_a_result() {
        for (kind, code) in [(ActionKind::ToolCall, Some(Code::MalformedRequest)), (ActionKind::Observation, None)] {
            let action = Action {
                request_id: "r".into(),
                tenant: "t".into(),
                agent: "a".into(),
                kind,
                name: "n".into(),
                args_json: r#"{"content":{"Path":"a","PATH":"b"}}"#.into(),
                context_json: "{}".into(),
                ..Action::default()
            };
            assert_eq!(check(&action).err().map(|problem| problem.code), code);
        }
    }
}
