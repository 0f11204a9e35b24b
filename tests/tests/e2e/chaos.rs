//! End-to-end tests under faults and overload. They run chaos plans (schedules of faults under
//! load), and let one tenant overload the cluster.

use std::process::Stdio;
use std::time::Duration;

use serde_json::json;

use nethical_chaos::goals::GoalStatus;
use nethical_chaos::plans;
use nethical_chaos::run::{Options, run};
use nethical_chaos::verdict::Verdict;
use nethical_tests::cluster::{Cluster, binary, nethical, pause};
use nethical_tests::permit::ClusterPermit;

#[tokio::test]
#[ignore = "slow: runs a chaos plan"]
async fn slow_a_leader_is_killed_under_load_and_no_decision_is_lost() {
    let _permit = ClusterPermit::for_nodes(3);
    let mut plan = plans::find("kill-leaders").expect("a built-in plan");
    // Drop the latency goal and lower the load. Tests share a busy host, and this test checks for
    // data loss rather than speed.
    plan.load.rps = 50;
    plan.goals.latency_ms_max = None;
    let length = Duration::from_secs(plan.round_s);
    let binary = Some(binary().to_owned());
    let report = run(Options { plan, length, binary, keep: false }, std::future::pending()).await.expect("a verdict");
    assert_eq!(report.verdict, Verdict::Good, "{}: {:?}", report.summary(), report.reasons);
    assert_eq!(report.effective_steps(), 1);
    assert!(report.results.journal.report["acknowledged"].as_u64() > Some(500), "{}", report.results.journal.report);
}

#[tokio::test]
#[ignore = "slow: runs a chaos plan"]
async fn slow_no_decision_is_lost_when_one_of_three_distant_regions_fails() {
    let _permit = ClusterPermit::for_nodes(3);
    let mut plan = plans::find("three-regions").expect("a built-in plan");
    // Remove the upper limits on latency, because the host is busy. The test checks only a lower
    // bound on latency.
    plan.round_s = 15;
    plan.load.rps = 30;
    plan.steps[0].at_s = 4;
    plan.steps[0].for_s = 5;
    let goals = &mut plan.goals;
    goals.p95_ms_max = None;
    goals.p99_ms_max = None;
    goals.latency_ms_max = None;
    goals.rate_deviation_percent_max = None;
    let length = Duration::from_secs(plan.round_s);
    let binary = Some(binary().to_owned());
    let report = run(Options { plan, length, binary, keep: false }, std::future::pending()).await.expect("a verdict");
    let tables = report.tables();
    assert_eq!((report.verdict, report.effective_steps()), (Verdict::Good, 1), "{:?}\n{tables}", report.reasons);
    assert_eq!(report.results.regions.len(), 3);
    for (region, nearest_ms) in report.results.regions.iter().zip([70.0, 70.0, 120.0]) {
        assert!(region.responses.all.p50_ms >= nearest_ms, "a quorum needs another region:\n{tables}");
    }
    let hour = report.goals.iter().find(|outcome| outcome.goal.contains("3600 s")).expect("a goal of an hour");
    assert_eq!(hour.status, GoalStatus::NotTested);
}

#[tokio::test]
#[ignore = "slow: runs a chaos plan"]
async fn slow_a_restore_under_load_loses_only_the_decisions_that_it_reports() {
    let _permit = ClusterPermit::for_nodes(3);
    let mut plan = plans::find("restore").expect("a built-in plan");
    plan.round_s = 60;
    plan.load.rps = 50;
    plan.steps[0].at_s = 2;
    let length = Duration::from_secs(plan.round_s);
    let binary = Some(binary().to_owned());
    let report = run(Options { plan, length, binary, keep: false }, std::future::pending()).await.expect("a verdict");
    let tables = report.tables();
    assert_eq!((report.verdict, report.effective_steps()), (Verdict::Good, 1), "{:?}\n{tables}", report.reasons);
    let losses = report.results.restored.expect("the results of the restore").losses;
    assert!(losses.decisions > 0, "the restore lost nothing, so its report was not tested");
}

#[tokio::test]
#[ignore = "slow: runs a chaos plan"]
async fn slow_a_freeze_lasts_until_the_resumed_node_is_ready() {
    let _permit = ClusterPermit::for_nodes(3);
    let mut plan = plans::find("freeze").expect("a built-in plan");
    plan.load.rps = 50;
    plan.goals.latency_ms_max = None;
    let length = Duration::from_secs(plan.round_s);
    let binary = Some(binary().to_owned());
    let report = run(Options { plan, length, binary, keep: false }, std::future::pending()).await.expect("a verdict");
    assert_eq!((report.verdict, report.effective_steps()), (Verdict::Good, 2), "{:?}", report.reasons);
    for step in &report.results.steps {
        assert!(step.recovery_s.is_some(), "{}", step.details);
    }
}

#[tokio::test]
#[ignore = "slow: floods a cluster"]
async fn slow_a_small_tenant_is_served_while_another_tenant_floods_the_cluster() {
    let options = ["--region=eu-west-1", "--partitions=12"];
    let cluster = Cluster::start_nodes(3, &options).expect("a cluster");
    let mut load = nethical();
    load.args(["load", "--rps", "0", "--batch", "16", "--in-flight", "16", "--duration", "70", "--protocol", "http"]);
    let mut flood = load.args(["--endpoint", &cluster.http(1)]).stdout(Stdio::null()).spawn().expect("it runs");
    let action = json!({ "tenant": "shop", "agent_id": "a", "kind": "tool_call", "name": "find" }).to_string();
    let mut statuses = Vec::new();
    for _ in 0..50 {
        pause(Duration::from_millis(200));
        statuses.push(cluster.post(2, "/v1/decisions", action.as_bytes()).ok().map(|response| response.0));
    }
    let exited = flood.try_wait().expect("a status");
    flood.kill().expect("killed");
    flood.wait().expect("ended");
    assert_eq!(exited, None, "the flood ended early");
    let flooded = cluster.get(1, "/v1/audit/entries?tenant=load-test&kind=decision&limit=1").expect("a page");
    assert!(flooded["entries"][0].is_object(), "the flood was not decided: {flooded}");
    assert_eq!(statuses, [Some(200); 50]);
}
