//! `nethical policy explain`: says in words why an action was decided as it was.

use clap::Args;
use itertools::Itertools;

use nethical_protocol::api::{ExplainDecision, ExplainedRule, Explanation};
use nethical_protocol::ids::DecisionId;

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Format};

#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Id of the decision, as answers and `nethical audit query` show it.
    #[arg(value_name = "DECISION")]
    id: DecisionId,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Asks the cluster for the reasons, and prints them.
pub async fn run(args: ExplainArgs, format: Format) -> anyhow::Result<()> {
    let found = args.endpoint.call(ExplainDecision { decision_id: args.id }).await?;
    format.line(&found, &render(&found))
}

/// The explanation as lines of text.
fn render(found: &Explanation) -> String {
    let decision = &found.decision;
    let word = |name: &str| found.action.as_ref().and_then(|action| action[name].as_str()).unwrap_or("?").to_owned();
    let verdict = decision.verdict.as_str();
    let mut lines = vec![format!(
        "{}: {verdict}. {}/{} wanted {} ({}).",
        decision.decision_id,
        word("tenant"),
        word("agent"),
        word("name"),
        word("kind")
    )];
    for reason in &decision.reasons {
        lines.push(format!("  {}: {}", reason.code, reason.detail));
    }
    lines.extend(found.incomplete_reason.iter().map(|why| format!("What its rules read is unknown: {why}.")));
    for rule in &found.rules {
        lines.push(String::new());
        lines.extend(rule_lines(rule));
    }
    lines.iter().map(|line| output::sanitize(line)).join("\n")
}

fn rule_lines(rule: &ExplainedRule) -> Vec<String> {
    let because = if rule.reason.is_empty() { String::new() } else { format!(", because {}", rule.reason) };
    let mut lines = vec![format!("Rule {} says {}{because}.", rule.rule, rule.verdict.as_str())];
    if rule.facts.is_empty() {
        lines.push("  It reads nothing but who does what with which tool.".to_owned());
    }
    for fact in &rule.facts {
        lines.push(match &fact.value {
            Some(value) => format!("  {} was {value}", fact.name),
            None => format!("  {} was absent, or of another type", fact.name),
        });
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_rules_are_told_with_what_they_read() {
        let fact = |name: &str, value: Option<&str>| json!({ "name": name, "value": value });
        let rule = json!({
            "rule": "refunds", "verdict": "escalate", "reason": "refunds above 500 need a person", "text": "forbid …",
            "facts": [fact("context.args.amount", Some("600")), fact("context.args.note", None)]
        });
        let rule: ExplainedRule = serde_json::from_value(rule).expect("a rule");
        assert_eq!(
            rule_lines(&rule),
            [
                "Rule refunds says escalate, because refunds above 500 need a person.",
                "  context.args.amount was 600",
                "  context.args.note was absent, or of another type",
            ]
        );
    }
}
