//! Tests `nethical apply` against real clusters.

use nethical_tests::machines::{Machines, endpoint, node_variables};

const EXAMPLE: &str = include_str!("../../../config/apply-example.toml");

/// Starts a cluster of one node, and points the commands at it.
fn create(machines: &mut Machines, name: &str) {
    let host = Machines::new_host();
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    let own = node_variables(name, &host);
    machines.start_with(name, &format!("{own} NETHICAL_LISTENER_ADMIN_TOKEN=$NETHICAL_TOKEN"));
    machines.wait_until_healthy();
}

fn with_example() -> Machines {
    let mut machines = Machines::for_nodes(2);
    machines.set_variable("NETHICAL_TOKEN", "0123456789abcdef0123456789abcdef");
    machines.set_variable("CHANNEL_OPS_URL", "https://192.0.2.1/hunter2");
    machines.set_variable("CHANNEL_OPS_SECRET", format!("whsec_{}", "abcd".repeat(8)));
    std::fs::write(machines.path("example.toml"), EXAMPLE).expect("written");
    create(&mut machines, "first");
    machines
}

/// Returns the verdicts for actions that depend on both policies and on a limit.
fn verdicts(machines: &Machines) -> Vec<String> {
    let verdict = |tool: &str| {
        let action = format!(r#"{{"tenant":"shop","agent_id":"a","kind":"tool_call","name":"{tool}"}}"#);
        let curl = "curl -s --noproxy '*' -H \"Authorization: Bearer $NETHICAL_TOKEN\" $NETHICAL_ENDPOINT/v1/decisions";
        let decision: serde_json::Value =
            serde_json::from_str(&machines.run_ok(&format!("{curl} -H content-type:application/json -d '{action}'")))
                .expect("JSON");
        decision["verdict"].as_str().unwrap_or_else(|| panic!("{decision}")).to_owned()
    };
    ["refund", "export", "search", "search", "search"].map(verdict).to_vec()
}

/// Checks that whatever changes the verdicts of a cluster that matches `export.toml` is shown as drift.
fn check_drift(machines: &Machines) {
    machines.run_ok("nethical apply -f export.toml --check");
    machines
        .run_ok("nethical hold place --tenant shop --tool wire --allow-unmatched && nethical agent quarantine shop a");
    let (code, printed) = machines.run("nethical apply -f export.toml --prune --check");
    assert!(code == 1 && !printed.contains("no changes"), "{code}: {printed}");
    assert!(printed.contains("hold on tool `wire`") && printed.contains("hold on agent `a`"), "{printed}");

    machines.run_ok("nethical tenant put shop --privacy-mode differential");
    std::fs::write(machines.path("tenant.toml"), "[[tenants]]\ntenant = 'shop'\n").expect("written");
    let printed = machines.run_ok("nethical apply -f tenant.toml --prune --diff");
    assert!(printed.contains("never pruned: setting privacy_mode of tenant shop"), "{printed}");

    // The example has no policy for the cluster, and this one names no base.
    let printed = machines.run_ok("nethical apply -f example.toml --prune --diff");
    assert!(printed.contains("never pruned: policy of the cluster"), "{printed}");
    let policy = r#"@id("no-export") forbid (principal, action, resource == Tool::"export");"#;
    std::fs::write(machines.path("bare.toml"), format!("[[policies]]\ntext = '{policy}'\n")).expect("written");
    let printed = machines.run_ok("nethical apply -f bare.toml --diff --force");
    assert!(printed.contains("base `coding-agent` of the policy of the cluster"), "{printed}");
}

#[test]
fn a_shorter_retention_period_must_be_confirmed() {
    let machines = with_example();
    machines.run_ok("nethical tenant put shop --retention routine=30d");
    let file = "[[tenants]]\ntenant = 'shop'\nretention = { routine = '30h' }\n";
    std::fs::write(machines.path("typo.toml"), file).expect("written");

    for command in ["tenant put shop --retention routine=30h </dev/null", "apply -f typo.toml"] {
        let (code, printed) = machines.run(&format!("nethical {command}"));
        assert!(code != 0 && printed.contains("routine from 30d to 30h"), "{command}: {code}: {printed}");
    }
    machines.run_ok("nethical apply -f typo.toml --force");
    machines.run_ok("nethical tenant put shop --retention routine=1h --yes");
}

#[test]
fn an_export_gives_an_empty_cluster_the_same_verdicts_and_an_empty_diff() {
    let mut machines = with_example();
    assert!(machines.run_ok("nethical apply -f example.toml").contains("made 8 of 8 changes"));
    let rule = r#"@id("no-export") forbid (principal, action, resource == Tool::"export");"#;
    machines.run_ok(&format!("printf '//@ base = \"coding-agent\"\\n%s' '{rule}' >own.cedar"));
    machines.run_ok("nethical policy put own.cedar --activate --force");
    let expected = verdicts(&machines);
    assert_eq!(expected, ["block", "block", "allow", "allow", "block"]);
    let exported = machines.run_ok("nethical apply --export | tee export.toml");
    assert!(exported.contains("cap = 12.5") && !exported.contains("hunter2"), "{exported}");
    assert_eq!(machines.run_ok("nethical apply -f - --prune --diff <export.toml 2>/dev/null"), "no changes\n");

    create(&mut machines, "second");
    machines.run_ok("nethical apply -f export.toml");
    assert_eq!(verdicts(&machines), expected);
    assert_eq!(machines.run_ok("nethical apply -f export.toml --prune 2>/dev/null"), "no changes\n");
    assert_eq!(machines.run_ok("nethical apply --export"), exported);

    check_drift(&machines);

    let rotated = machines.run_ok("CHANNEL_OPS_URL=https://192.0.2.1/hunter3 \"$BINARY\" apply -f export.toml");
    assert!(rotated.contains("+ url = (a new value)") && !rotated.contains("hunter"), "{rotated}");
}

#[test]
fn an_invalid_file_changes_nothing_and_only_pruning_removes_items() {
    let machines = with_example();
    let empty = machines.run_ok("nethical apply --export");
    for (edit, reason) in [
        ("s/period_s = 3600/period_s = 0/", "limit pace of tenant shop: period"),
        ("s/Tool::/Tol::/", "policy of tenant shop: "),
        ("s/id = .pace./id = \"daily\"/", "limit daily of tenant shop is listed twice"),
        ("s/audience = .*/audience = []/", "issuer corp: "),
        ("s/time_zone/timezone/", "unknown field `timezone`"),
    ] {
        let (code, printed) = machines.run(&format!("sed '{edit}' example.toml >bad.toml; nethical apply -f bad.toml"));
        assert!(code != 0 && printed.contains(reason), "{edit}: {code}: {printed}");
    }
    machines.run_ok("nethical apply -f example.toml --diff");
    assert_eq!(machines.run_ok("nethical apply --export"), empty);

    machines.run_ok("nethical apply -f example.toml && printf '[[tenants]]\\ntenant = \"shop\"' >small.toml");
    machines.run_ok("nethical tenant put other && nethical limit set other own --rate 9 --period 1s --key agent");
    let kept = machines.run_ok("nethical apply -f small.toml");
    assert!(kept.contains("nothing to apply") && kept.contains("limit pace of tenant shop"), "{kept}");
    assert!(machines.run_ok("nethical apply -f small.toml --prune").contains("made 8 of 8 changes"));
    let left = machines.run_ok("nethical apply --export | grep '^\\[' | tr -d '\\n'");
    assert_eq!(left, "[[tenants]][[tenants]][[policies]][[limits]]");
}
