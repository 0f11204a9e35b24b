//! Tests the verdicts that the default bundle and the bundle for coding agents give to commands.

mod approvable;
mod commands;
mod credentials;
mod disk_scripts;
mod dotenv;
mod local_facts;
mod scripts;
mod uploads;
mod wrappers;

use std::sync::LazyLock;

use nethical_analysis::Finding;
use nethical_analysis::detect::Detectors;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::Verdict;
use serde_json::{Value, json};

use crate::offline::OfflineSession;
use crate::tests::action;
use crate::{Bundle, default_bundle_text};

const WORKSPACE: &str = "/home/ann/shop";

static DETECTORS: LazyLock<Detectors> = LazyLock::new(Detectors::new);
static BUNDLES: LazyLock<[Bundle; 2]> = LazyLock::new(|| {
    let coding = include_str!("../../../config/policies/coding-agent.cedar");
    [coding, default_bundle_text()].map(|text| Bundle::parse(text).expect("a bundle"))
});

/// Returns a tool call of a coding agent that works in [`WORKSPACE`].
fn call(kind: ActionKind, tool: &str, args: &Value) -> Action {
    Action { resource_type: "cwd".into(), resource_id: WORKSPACE.into(), ..action(kind, tool, &args.to_string()) }
}

fn bash(command: &str) -> Action {
    call(ActionKind::CodeExecution, "Bash", &json!({ "command": command }))
}

fn write(path: &str, content: &str) -> Action {
    call(ActionKind::DataAccess, "Write", &json!({"file_path": path, "content": content}))
}

/// Runs the actions as one session under each bundle, and checks the verdict of the last action.
/// `restrict` counts as `allow`. Returns the findings of the last action.
#[track_caller]
fn check_session(actions: &[Action], expected: Verdict) -> Vec<Finding> {
    let (last, earlier) = actions.split_last().expect("an action");
    let mut findings = Vec::new();
    for bundle in BUNDLES.iter() {
        let mut session = OfflineSession::default();
        for action in earlier {
            session.evaluate(&DETECTORS, bundle, action);
        }
        let evaluated = session.evaluate_and_check_eviction(&DETECTORS, bundle, last, None);
        let verdict = evaluated.evaluation.verdict.0;
        let verdict = if verdict == Verdict::Restrict { Verdict::Allow } else { verdict };
        findings = evaluated.analysis.footprint.findings;
        assert_eq!(verdict, expected, "{}: {findings:?}", last.args_json);
    }
    findings
}

/// Checks the verdict of each shell command in a session of its own.
#[track_caller]
fn check(expected: Verdict, commands: &[&str]) {
    for command in commands {
        check_session(&[bash(command)], expected);
    }
}
