//! Rewrites a policy into the form that is evaluated. The validator has checked the original.
//!
//! - Tools are compared by their canonical names, in any spelling. `resource == Tool::"t"` becomes
//!   `resource in Tool::"t"`, because a tool has two names: with and without its server.
//! - A tool in the head is removed from it, because the index of slices makes that comparison.
//! - `context.action.name` is compared with canonical names too: `"GET"` means `get`.
//! - `context.args has x` asks the record `context.present`. An argument that is there but cannot
//!   be read is in this record, but not in `context.args`. Reading it is thus an evaluation error.
//! - A `forbid` about a tool's calls leaves out observations, which have the tool's name as well.
//!   Otherwise it would withhold the result of a call that has passed it.
//!
//! The rewriting uses Cedar's public syntax tree. Its decoder for the JSON form takes time and memory
//! that are quadratic in the depth: 250 MB for one condition with 350 alternatives.

use std::sync::Arc;

use cedar_policy::Policy;
use cedar_policy::pst::{
    self, ActionConstraint, BinaryOp, Clause, EntityOrSlot, EntityType, EntityUID, Expr, Literal, Name,
    PstConstructionError, ResourceConstraint, StaticPolicy, UnaryOp, Var,
};
use serde_json::Value as Json;

use nethical_analysis::names;
use nethical_protocol::action::ActionKind;

use crate::reads::{FactSet, is_given};

/// Name in the context of the record for `has`. The schema does not have it, so no bundle can.
pub const PRESENT: &str = "present";

/// The canonical name of the tool in a policy's head.
pub fn tool_in_head(json: &Json) -> Option<String> {
    let entity = &json["resource"]["entity"];
    entity["id"].as_str().filter(|_| entity["type"] == "Tool").map(names::with_server)
}

/// Returns the policy as it is evaluated. `tree` and `json` are its other forms.
pub fn prepared(policy: &Policy, tree: &pst::Policy, json: &Json) -> Result<Policy, PstConstructionError> {
    let mut template = tree.body().clone();

    template.resource = match template.resource {
        _ if tool_in_head(json).is_some() => ResourceConstraint::Any,
        ResourceConstraint::Eq(entity) => ResourceConstraint::In(entity),
        ResourceConstraint::IsIn(of_type, EntityOrSlot::Entity(mut entity)) => {
            name_tool_canonically(&mut entity);
            ResourceConstraint::IsIn(of_type, EntityOrSlot::Entity(entity))
        }
        other => other,
    };
    if forbids_calls(policy, json) {
        let action_type = EntityType::from_name(Name::unqualified("Action")?);
        let kinds = ActionKind::ALL.into_iter().filter(|kind| *kind != ActionKind::Observation);
        let actions = kinds.map(|kind| EntityUID { ty: action_type.clone(), eid: kind.as_str().into() });
        template.action = ActionConstraint::In(actions.collect());
    }
    // The rule keeps the annotations.
    template.annotations.clear();

    let mut clauses = template.clauses().clone();
    for Clause::When(condition) | Clause::Unless(condition) in &mut clauses {
        rewrite(condition);
    }
    let rewritten = StaticPolicy::try_from(template.try_with_clauses(clauses)?)?;
    Policy::from_pst(pst::Policy::Static(rewritten))
}

/// True for a `forbid` about one tool that neither names observations nor reads detectors.
fn forbids_calls(policy: &Policy, json: &Json) -> bool {
    json["effect"] == "forbid"
        && json["action"]["op"] == "All"
        && json["resource"]["entity"]["type"] == "Tool"
        && !json["conditions"].to_string().contains("\"observation\"")
        && !FactSet::of(policy, json).any(FactSet::DETECTIONS)
}

fn rewrite(expression: &mut Arc<Expr>) {
    let expression = Arc::make_mut(expression);
    match expression {
        Expr::Literal(Literal::EntityUID(entity)) => name_tool_canonically(entity),
        Expr::BinaryOp { op, left, right } => {
            rewrite(left);
            rewrite(right);
            if matches!(op, BinaryOp::Eq | BinaryOp::NotEq | BinaryOp::Contains) {
                name_action_canonically(left, right);
                name_action_canonically(right, left);
            }
            if let Some(test) = tool_test(*op, left, right).or_else(|| tool_test(*op, right, left)) {
                *expression = test;
            }
        }
        Expr::HasAttr { expr: record, attrs } => match context_path(record) {
            Some(mut path) => {
                path.extend(attrs.iter().map(|attribute| attribute.as_str()));
                if is_given(&path) {
                    move_into_present(record);
                }
            }
            None => rewrite(record),
        },
        Expr::UnaryOp { expr, .. } | Expr::GetAttr { expr, .. } | Expr::Like { expr, .. } => rewrite(expr),
        Expr::Is { expr, in_expr, .. } => std::iter::once(expr).chain(in_expr).for_each(rewrite),
        Expr::IfThenElse { cond, then_expr, else_expr } => [cond, then_expr, else_expr].into_iter().for_each(rewrite),
        Expr::Set(items) => items.iter_mut().for_each(rewrite),
        Expr::Record(fields) => fields.values_mut().for_each(rewrite),
        _ => {}
    }
}

fn is_tool(entity: &EntityUID) -> bool {
    entity.ty.0.id.as_str() == "Tool"
}

fn name_tool_canonically(entity: &mut EntityUID) {
    if is_tool(entity) {
        entity.eid = names::with_server(&entity.eid).into();
    }
}

/// Gives a text, or a set of texts, its canonical form if `other` is the name of the action.
fn name_action_canonically(texts: &mut Arc<Expr>, other: &Expr) {
    if context_path(other).is_none_or(|path| path != ["action", "name"]) {
        return;
    }
    let canonical = |text: &mut Arc<Expr>| {
        if let Expr::Literal(Literal::String(name)) = Arc::make_mut(text) {
            *name = names::canonical(name).into();
        }
    };
    match Arc::make_mut(texts) {
        Expr::Set(items) => items.iter_mut().for_each(canonical),
        _ => canonical(texts),
    }
}

/// Returns the replacement for `resource == Tool::"t"` or `resource != Tool::"t"`.
fn tool_test(op: BinaryOp, resource: &Arc<Expr>, tool: &Arc<Expr>) -> Option<Expr> {
    let (Expr::Var(Var::Resource), Expr::Literal(Literal::EntityUID(entity))) = (&**resource, &**tool) else {
        return None;
    };
    let is_in = Expr::BinaryOp { op: BinaryOp::In, left: resource.clone(), right: tool.clone() };
    match op {
        BinaryOp::Eq if is_tool(entity) => Some(is_in),
        BinaryOp::NotEq if is_tool(entity) => Some(Expr::UnaryOp { op: UnaryOp::Not, expr: Arc::new(is_in) }),
        _ => None,
    }
}

/// Returns `["agent", "tier"]` for `context.agent.tier`, and an empty path for `context`.
fn context_path(expression: &Expr) -> Option<Vec<&str>> {
    match expression {
        Expr::Var(Var::Context) => Some(Vec::new()),
        Expr::GetAttr { expr, attr } => {
            let mut path = context_path(expr)?;
            path.push(attr);
            Some(path)
        }
        _ => None,
    }
}

/// Turns `context.args` into `context.present.args`.
fn move_into_present(record: &mut Arc<Expr>) {
    match Arc::make_mut(record) {
        Expr::GetAttr { expr, .. } => move_into_present(expr),
        _ => *record = Arc::new(Expr::GetAttr { expr: record.clone(), attr: PRESENT.into() }),
    }
}
