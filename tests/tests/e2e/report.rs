//! End-to-end tests for what a report tells an auditor about policies and holds.

use nethical_tests::shared;

#[test]
fn a_report_shows_the_rules_of_a_policy_and_tenant_wide_holds() {
    let cluster = &shared::cluster();
    let run = |args: &[&str]| assert_eq!(cluster.cli(1, args).expect("the command line runs").0, 0, "{args:?}");
    run(&["tenant", "put", "foundry"]);
    let rule = r#"@id("no-smelting") @reason("the furnace is closed")
        forbid (principal, action, resource == Tool::"smelt");"#;
    let (status, answer) =
        cluster.send("PUT", 1, "/v1/policy?tenant=foundry&force=true", rule.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
    run(&["hold", "place", "--tenant", "foundry", "--allow-unmatched", "--reason", "drill"]);

    let policy = cluster.get(1, "/v1/policy?tenant=foundry").expect("the policy");
    let author = policy["author"].as_str().expect("an author");
    let date = &policy["created_at"].as_str().expect("a time")[..10];
    let path = cluster.data().join("foundry.html");
    run(&["audit", "report", "--tenant", "foundry", "--since", date, "--out", path.to_str().expect("a path")]);
    let html = std::fs::read_to_string(path).expect("a report");
    let (before, changes) = html.split_once(". Policy and key changes</h2>").expect("a section on changes");
    assert!(changes.contains(&format!(" of {date} by {author} (now active)")), "{changes}");
    assert!(changes.contains(">the furnace is closed<"), "{changes}");
    assert!(changes.contains(r#"">eu-west-1</td><td class="text">Any<"#), "the region and its residency: {changes}");
    assert!(before.contains(">hold placed in foundry<"), "{before}");
}
