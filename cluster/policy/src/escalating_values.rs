//! Collects the values on which an escalation depends. An approval is bound to them, so that it does not
//! apply once the reason for asking has changed.

use nethical_protocol::decision::{EnforcementMode, Verdict};

use crate::attributes::AttributeSource;
use crate::attributes::dynamic::{AttributeValue, Selected};
use crate::read_set::AttributeSet;
use crate::{Bundle, PolicyInput};

impl Bundle {
    /// Returns a canonical text of the arguments, facts, attributes and earlier results that the matching
    /// rules with the verdict `escalate` read. For a value that they only test with `has`, it states whether
    /// the value is present.
    pub fn escalating_values(&self, input: &PolicyInput<'_>) -> String {
        let reads = self.reads_by_kind[input.kind as usize];
        if !reads.intersects(AttributeSet::DYNAMIC) {
            return String::new();
        }

        // A decision records only some of the matching rules, so they are found again.
        let matches = self.evaluate(input).matches;
        let values = AttributeSource::new(input, &self.names, reads).dynamic_values(Selected::All);
        let mut lines = Vec::new();
        for index in matches.iter().map(|index| usize::from(*index)) {
            let is_escalating = self
                .rules
                .get(index)
                .is_some_and(|rule| rule.verdict == Verdict::Escalate && rule.mode == EnforcementMode::Enforce);
            if !is_escalating {
                continue;
            }
            let paths = &self.values_by_rule[index];
            for path in paths.read.union(&paths.tested) {
                let Some(found) = self.names.dynamic.look_up(&values, path) else { continue };
                // A record also has the fields that other rules read. This rule's fields have their own paths.
                let is_leaf = paths.read.contains(path) && !matches!(found.value, AttributeValue::Record(_));
                if is_leaf {
                    lines.push(format!("{path:?} = {:?}\n", found.value));
                } else {
                    lines.push(format!("{path:?} {}\n", *found.value != AttributeValue::Absent));
                }
            }
        }

        // The order of the rules in the bundle must not matter.
        lines.sort_unstable();
        lines.dedup();
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use nethical_analysis::detect::Detectors;
    use nethical_protocol::action::{Action, ActionKind};
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::action;
    use crate::{AgentAttributes, evaluate_action, policy_input};

    const RULES: &str = r#"@id("all") permit(principal, action, resource);
        @id("old") @verdict("escalate") forbid(principal, action, resource == Tool::"refund")
        when { context.facts.order.days > 2 && context.user.level < 5 && context.facts has note };
        @id("rare") @verdict("escalate") forbid(principal, action, resource == Tool::"refund")
        when { context.facts.order.items > 100 };
        @id("debt") forbid(principal, action, resource == Tool::"refund") when { context.facts.balance < 0 };"#;

    fn values(pointer: &str, value: Value) -> String {
        let mut context = json!({
            "user": { "id": "ann", "level": 1 },
            "facts": { "order": { "days": 3, "items": 1 }, "balance": 10, "note": "a" },
        });
        *context.pointer_mut(pointer).expect("a field") = value;
        let bundle = Bundle::parse(RULES).expect("a bundle");
        let refund = Action { context_json: context.to_string(), ..action(ActionKind::ToolCall, "refund", "{}") };
        let agent = AgentAttributes::default();
        let evaluated = evaluate_action(&Detectors::new(), &bundle, &refund, agent, &[]);
        assert_eq!(evaluated.evaluation.verdict.0, Verdict::Escalate);
        bundle.escalating_values(&policy_input(&refund, &evaluated.analysis, &evaluated.evaluation, agent, &[]))
    }

    #[test]
    fn only_the_values_that_a_matching_escalating_rule_reads_count() {
        let original = values("/facts/balance", json!(10));
        for (pointer, value, counts) in [
            ("/facts/order/days", json!(4), true),
            ("/user/level", json!(2), true),
            ("/facts/order/days", json!(3.0), false),
            ("/facts/order/items", json!(2), false),
            ("/facts/balance", json!(11), false),
            ("/facts/note", json!("b"), false),
        ] {
            assert_eq!(values(pointer, value) != original, counts, "{pointer}");
        }
    }
}
