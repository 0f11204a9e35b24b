//! Tests the service level counters of real nodes.

use serde_json::json;

use nethical_tests::cluster::Cluster;

#[test]
fn a_tenant_with_targets_has_its_own_counters_and_other_tenants_are_not_named() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    assert_eq!(cluster.cli(1, &["tenant", "put", "bank", "--sla", "99.5,20000,30000"]).expect("it runs").0, 0);
    for (tenant, kind, status) in
        [("bank", "tool_call", 200), ("bank", "no-such-kind", 400), ("shop", "tool_call", 200)]
    {
        let action = json!({ "tenant": tenant, "agent_id": "a", "kind": kind, "name": "find" }).to_string();
        assert_eq!(cluster.post(1, "/v1/decisions", action.as_bytes()).expect("an answer").0, status);
    }

    let metrics = cluster.get(1, "/metrics").expect("the metrics");
    let metrics = metrics.as_str().expect("text");
    for line in [
        r#"nethical_slo_events_total{region="us-east-1",tenant="bank",objective="availability"} 1"#,
        r#"nethical_slo_violations_total{region="us-east-1",tenant="bank",objective="p99"} 0"#,
        r#"nethical_slo_budget_ratio{region="us-east-1",tenant="bank",objective="availability"} 0.005"#,
        r#"nethical_slo_events_total{region="us-east-1",tenant="",objective="availability"} 1"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}\n{metrics}");
    }
    assert!(!metrics.contains("shop"));
}
