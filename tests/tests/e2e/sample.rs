//! End-to-end test for the history that `nethical dev --sample` records.

use nethical_tests::cluster::Cluster;

#[test]
#[ignore = "slow: records four weeks of sample activity"]
fn slow_the_sample_has_spending_on_many_days_and_its_audit_trail_verifies() {
    let cluster = Cluster::start_nodes(3, &["--sample"]).expect("a cluster");
    assert!(!cluster.data().join("clock-behind").exists(), "the clock has reached the present");

    let stats = cluster.get(1, "/v1/stats?tenant=maple-shop&step=day").expect("statistics");
    let days = stats["rows"].as_array().expect("rows");
    assert!(days.iter().filter(|day| day["spend"]["usd_micros"].as_i64() > Some(0)).count() >= 7, "{stats}");

    let (code, verified) = cluster.cli(1, &["audit", "verify"]).expect("the command line runs");
    assert_eq!(code, 0, "{verified}");
}
