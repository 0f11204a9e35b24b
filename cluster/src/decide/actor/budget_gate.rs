//! Builds an action's *budget gate*. Some agents' model calls are charged only after they have
//! happened, so no decision can deny them. Such an agent's other actions name its model in
//! `context.budget_model`, and are denied while a money or token budget for that model is
//! exhausted. An empty name selects only the budgets that cover all models.
//!
//! The field can only restrict an action, so it does not matter who sets it.

use serde::Deserialize;

use nethical_ledger::command::BudgetGateV1;
use nethical_protocol::action::Action;
use nethical_protocol::action::price::{TOKENS, UNITS};
use nethical_protocol::api::check_bytes;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::NAME_BYTES_MAX;

use crate::control::state::view::{ControlView, Tenant};

/// Returns the action's budget gate, or `None` if the action has none.
///
/// # Errors
/// Returns `malformed-request` or `too-large` if `context.budget_model` is not a valid name.
pub(super) fn from_action(
    view: &ControlView,
    tenant: &Tenant,
    action: &Action,
) -> Result<Option<Box<BudgetGateV1>>, Problem> {
    let Some(name) = budget_model(&action.context_json)? else { return Ok(None) };
    let model = view.tool_matcher(tenant, &name);
    let units = UNITS.into_iter().filter(|unit| unit.starts_with(TOKENS));
    let token_units = units.map(|unit| tenant.keys.keyed_id("unit", unit)).collect();
    Ok(Some(Box::new(BudgetGateV1 { model: model.id, model_aliases: model.other_ids, token_units })))
}

fn budget_model(context_json: &str) -> Result<Option<String>, Problem> {
    #[derive(Deserialize)]
    struct Context {
        budget_model: Option<String>,
    }
    if !context_json.contains("\"budget_model\"") {
        return Ok(None);
    }
    let context: Context = serde_json::from_str(context_json)
        .map_err(|error| Problem::new(Code::MalformedRequest, format!("context.budget_model: {error}")))?;
    check_bytes("context.budget_model", context.budget_model.as_deref().unwrap_or_default(), NAME_BYTES_MAX)?;
    Ok(context.budget_model)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_top_level_string_names_the_model() {
        let model = |context: &str| budget_model(context).map_err(|problem| problem.code);
        assert_eq!(model(r#"{"budget_model":"large"}"#), Ok(Some("large".to_owned())));
        assert_eq!(model(r#"{"budget_model":""}"#), Ok(Some(String::new())));
        assert_eq!(model(r#"{"call":{"budget_model":7}}"#), Ok(None));
        assert_eq!(model(r#"{"budget_model":7}"#), Err(Code::MalformedRequest));
    }
}
