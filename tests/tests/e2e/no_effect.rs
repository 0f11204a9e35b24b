//! Checks that a command says so when it changes nothing or when a name in it matches nothing.

use serde_json::json;

use nethical_tests::cluster::{Cluster, nethical};
use nethical_tests::shared;

use Expected::{Fails, Succeeds, Unchanged, Warns};

/// What a command must report.
#[derive(Debug, Clone, Copy)]
enum Expected {
    /// Exit code 0, without a warning or the word "unchanged".
    Succeeds,
    /// Exit code 0 and the word "unchanged".
    Unchanged,
    /// Exit code 0 and a warning that contains this text.
    Warns(&'static str),
    /// Another exit code and a message that contains this text.
    Fails(&'static str),
}

/// The commands run in this order. The agent `picker` of the tenant `orchard` has called the tool
/// `weigh` for the user `noor`.
const CASES: &[(&str, Expected)] = &[
    ("tenant put orchard", Unchanged),
    ("tenant put orchard --timezone Europe/Rome", Succeeds),
    ("tenant put-rules orchard", Unchanged),
    ("cluster block add 203.0.113.0/24", Succeeds),
    ("cluster block add 203.0.113.0/24", Unchanged),
    ("node undrain 1", Unchanged),
    ("cluster partition release 2", Unchanged),
    ("limit set orchard crates --lifetime 9 --agent picker --tool weigh", Succeeds),
    ("limit set orchard crates --lifetime 9 --agent picker --tool weigh", Unchanged),
    ("limit set orchard early --lifetime 9 --agent pickre", Warns("`pickre`")),
    ("limit set orchard scales --lifetime 9 --tool wiegh", Warns("`wiegh`")),
    ("limit set orchard shift --lifetime 9 --cohort night", Warns("`night`")),
    ("limit set orchrad crates --lifetime 9", Fails("unknown-tenant")),
    ("limit remove orchard crate", Fails("not-found")),
    ("limit usage orchard picker", Succeeds),
    ("limit usage orchard pikcer", Warns("`pikcer`")),
    ("hold place --tenant orchard --tool weigh --allow-unmatched", Succeeds),
    ("hold place --tenant orchard --tool weigh --allow-unmatched", Unchanged),
    ("hold lift --tenant orchard --tool weigh", Succeeds),
    ("hold lift --tenant orchard --tool weigh", Fails("not-held")),
    ("hold place --tenant orchard --session s-9", Fails("hold-target-not-found")),
    ("hold place --tenant orchard --session s-9 --allow-unmatched", Warns("`s-9`")),
    ("agent quarantine orchard packer --allow-unmatched", Warns("`packer`")),
    ("audit legal-hold list --tenant orchard", Succeeds),
    ("audit legal-hold set --tenant orchard --person noor --reason suit", Succeeds),
    ("audit legal-hold set --tenant orchard --person noor --reason suit", Unchanged),
    ("audit legal-hold set --tenant orchard --person nour --reason suit", Warns("no audit record")),
    ("audit legal-hold set --tenant orchard --agent pikcer --reason suit", Warns("no audit record")),
    ("audit legal-hold list --tenant orchrad", Fails("unknown-tenant")),
    ("limit list --tenant orchrad", Fails("unknown-tenant")),
    ("key list --tenant orchrad", Fails("unknown-tenant")),
    ("audit refusals --tenant orchrad", Fails("unknown-tenant")),
    ("audit key vkey --partition 900", Fails("partition 900")),
    ("audit query --tenant orchard --agent picker --verdict terminate", Succeeds),
    ("audit query --tenant orchard --agent pikcer", Warns("agent `pikcer`")),
    ("audit query --tenant orchard --agent picker --session s-0", Warns("session `s-0`")),
    ("audit query --rule no-such-rule", Warns("rule `no-such-rule`")),
    ("audit export --tenant orchard --tool wiegh", Warns("tool `wiegh`")),
    ("stats --tenant orchard --agent picker --verdict terminate", Succeeds),
    ("stats --tenant orchard --agent pikcer", Warns("agent `pikcer`")),
];

#[test]
fn a_command_without_an_effect_or_a_match_says_so() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    assert_eq!(cluster.cli(1, &["tenant", "put", "orchard"]).expect("it runs").0, 0);
    let action = json!({
        "tenant": "orchard", "agent_id": "picker", "kind": "tool_call", "name": "weigh", "context": { "user": "noor" }
    });
    let (status, decision) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{decision}");

    let mut wrong = Vec::new();
    for (line, expected) in CASES {
        let mut command = nethical();
        command.args(line.split(' ')).args(["--endpoint", &cluster.http(1)]).env("NETHICAL_TOKEN", cluster.token());
        let output = command.output().expect("it runs");
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        let warning = text.lines().find(|printed| printed.starts_with("warning:"));
        let is_success = output.status.success();
        let is_right = match *expected {
            Succeeds => is_success && warning.is_none() && !text.contains("unchanged"),
            Unchanged => is_success && warning.is_none() && text.contains("unchanged"),
            Warns(part) => is_success && warning.is_some_and(|warning| warning.contains(part)),
            Fails(part) => !is_success && text.contains(part),
        };
        if !is_right {
            wrong.push(format!("{line}: expected {expected:?}, but got {}: {text}", output.status));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn putting_a_tenant_says_whether_it_was_created_or_updated() {
    let cluster = shared::cluster();
    for (line, expected) in [
        ("tenant put vineyard", "tenant vineyard created: "),
        ("tenant put vineyard --timezone Europe/Rome", "tenant vineyard updated: "),
        ("tenant put vineyard", "tenant vineyard: unchanged"),
    ] {
        let mut command = nethical();
        command.args(line.split(' ')).args(["--endpoint", &cluster.http(1)]).env("NETHICAL_TOKEN", cluster.token());
        let output = command.output().expect("it runs");
        assert!(String::from_utf8_lossy(&output.stdout).starts_with(expected), "{line}: {output:?}");
    }
}
