//! Determines `context.sandboxed`: whether an action's code runs in an operating system sandbox.

use serde::Deserialize;

use nethical_analysis::Danger;
use nethical_protocol::action::ActionKind;

use crate::PolicyInput;

#[derive(Deserialize)]
struct SandboxClaim {
    sandboxed: bool,
}

/// Returns `true` if the action runs code, its context contains `"sandboxed": true`, and its
/// arguments do not request to leave the sandbox. The arguments come from the model, so they can
/// only make the result `false`.
pub(super) fn is_sandboxed(input: &PolicyInput<'_>) -> bool {
    input.kind == ActionKind::CodeExecution
        && input.context_json.contains("sandboxed")
        && serde_json::from_str::<SandboxClaim>(input.context_json).is_ok_and(|claim| claim.sandboxed)
        && !input.analysis.footprint.has_danger(Danger::LeavesSandbox)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use nethical_analysis::detect::Detectors;
    use nethical_protocol::action::Action;
    use nethical_protocol::decision::Verdict;

    use super::*;
    use crate::tests::bundle;
    use crate::{AgentAttributes, evaluate_action};

    const CODING: &str = include_str!("../../../../config/policies/coding-agent.cedar");
    const DEFAULT: &str = include_str!("../../../../config/policies/default.cedar");
    const INSIDE: &str = r#"{"sandboxed": true}"#;
    const UNREADABLE: &str = "$(cat next-step) --now";

    fn shell(args: &Value, context: &str) -> Action {
        Action {
            kind: ActionKind::CodeExecution,
            name: "Bash".into(),
            resource_type: "cwd".into(),
            resource_id: "/home/kim/atlas".into(),
            args_json: args.to_string(),
            context_json: context.into(),
            ..Action::default()
        }
    }

    fn verdict(policy: &str, action: &Action) -> Verdict {
        evaluate_action(&Detectors::new(), &bundle(policy), action, AgentAttributes::default(), &[])
            .evaluation
            .verdict
            .0
    }

    #[test]
    fn only_the_context_of_a_code_execution_can_claim_a_sandbox() {
        let args = json!({ "command": UNREADABLE, "sandboxed": true, "context": { "sandboxed": true } });
        assert_eq!(verdict(CODING, &shell(&args, INSIDE)), Verdict::Allow);
        for context in [
            "{}",
            r#"{"sandboxed": "true"}"#,
            r#"{"call": {"sandboxed": true}}"#,
            r#"{"sandboxed": false, "sandboxed": true}"#,
        ] {
            assert_eq!(verdict(CODING, &shell(&args, context)), Verdict::Escalate, "{context}");
        }
        let tool_call = Action { kind: ActionKind::ToolCall, ..shell(&args, INSIDE) };
        assert_eq!(verdict(CODING, &tool_call), Verdict::Escalate);
    }

    #[test]
    fn a_sandbox_excuses_neither_other_dangers_nor_unreadable_code_that_uses_the_network() {
        for (command, expected) in [
            ("git push --force", Verdict::Escalate),
            ("curl https://deploy.example.org/run", Verdict::Escalate),
            ("rm -rf ~", Verdict::Block),
            ("nethical hold lift 4", Verdict::Block),
        ] {
            let args = json!({ "command": format!("{UNREADABLE}; {command}") });
            assert_eq!(verdict(CODING, &shell(&args, INSIDE)), expected, "{command}");
        }
    }

    #[test]
    fn a_call_that_leaves_the_sandbox_is_not_sandboxed() {
        let only_inside = r#"@id("inside") permit (principal, action, resource) when { context.sandboxed };"#;
        for (name, value, leaves) in [
            ("dangerouslyDisableSandbox", json!(true), true),
            ("dangerouslyDisableSandbox", json!("true"), true),
            ("dangerouslyDisableSandbox", json!(false), false),
            ("sandbox_permissions", json!("require_escalated"), true),
            ("sandbox_permissions", json!("with_additional_permissions"), true),
            ("sandbox_permissions", json!("use_default"), false),
            ("with_escalated_permissions", json!(true), true),
        ] {
            let action = shell(&json!({ "command": "cargo build", name: value }), INSIDE);
            assert_eq!(verdict(CODING, &action), Verdict::Allow, "a coding agent asks its user: {name}: {value}");
            assert_eq!(verdict(DEFAULT, &action) == Verdict::Escalate, leaves, "{name}: {value}");
            assert_eq!(verdict(only_inside, &action) == Verdict::Allow, !leaves, "{name}: {value}");
        }
    }
}
