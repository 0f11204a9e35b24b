//! The simulator's test suite. It verifies that runs are deterministic, random plans cause no
//! violation, scenarios end as expected, fixed bugs stay fixed, and injected bugs are detected.
//!
//! `cargo test` runs the smoke test scenarios. The other simulations are marked `#[ignore]`, because they
//! need an optimised build. `.ci/run cluster` creates that build and runs them.

#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer")]

use std::path::Path;
use std::process::{Command, Output};

use nethical_sim::catalog::PLANTED;
use nethical_sim::run::Report;

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

fn run(arguments: &[&str]) -> Output {
    // `.ci/run` sets this variable to a copy of the binary, because other Cargo commands replace
    // the original while these tests run.
    let simulator = std::env::var_os("NETHICAL_SIM_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_nethical-sim").into());
    Command::new(simulator).current_dir(workspace()).args(arguments).output().expect("the simulator runs")
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn assert_succeeds(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "`nethical-sim {}` failed:\n{}", arguments.join(" "), output_text(&output));
    output_text(&output)
}

/// Runs one scenario in a new process, and returns its report.
fn report_of(scenario: &str, options: &[&str]) -> Report {
    let output = run(&[&["run", "--output", "json", "--scenario", scenario], options].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {}", output_text(&output)))
}

/// Asserts that `check` detects `bug`. `the_smoke_scenarios_end_as_expected` runs the same plan without it.
fn assert_detected(bug: &str, scenario: &str, check: &str) {
    let violations = report_of(scenario, &["--planted", bug]).violations;
    assert!(violations.iter().any(|violation| violation.check == check), "{bug} caused only {violations:?}");
}

#[test]
fn the_smoke_scenarios_end_as_expected() {
    assert_succeeds(&["scenarios", "smoke-", "--jobs", "4"]);
}

#[test]
fn a_run_is_deterministic_and_its_timeline_names_the_command_that_repeats_it() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("run.html");
    let first = report_of("smoke-leader-crash", &["--seed", "7", "--html", &path.to_string_lossy()]);

    let replay = ["run", "--seed", "7", "--scenario", "smoke-leader-crash"];
    assert!(std::fs::read_to_string(path).expect("a timeline").contains(&replay.join(" ")));
    let second = assert_succeeds(&replay);
    assert!(second.contains(&format!(" {}\n", first.digest)), "the first digest was {}:\n{second}", first.digest);
}

#[test]
fn a_retry_that_is_decided_twice_is_detected() {
    assert_detected("no-dedupe", "smoke-network-partition", "once");
}

#[test]
fn a_write_that_is_acknowledged_before_its_sync_is_detected() {
    assert_detected("acknowledge-before-sync", "smoke-power-loss", "log-durable");
}

#[test]
fn a_replica_that_reuses_its_id_after_losing_its_disk_is_detected() {
    assert_detected("incarnation-reused", "smoke-disk-replacement", "incarnation");
}

#[test]
fn risk_or_an_approval_that_reaches_another_user_is_detected() {
    assert_detected("users-share-risk", "smoke-many-users", "risk");
    assert_detected("approved-target-ignores-user", "smoke-many-users", "approval");
}

#[test]
fn a_key_that_survives_an_erasure_is_detected() {
    assert_detected("erasure-completes-early", "smoke-erasure", "erasure");
}

#[test]
#[ignore = "slow: simulates five seeds twice"]
fn slow_five_seeds_have_the_same_digest_in_two_processes() {
    assert!(assert_succeeds(&["verify-determinism", "--from", "1", "--seeds", "5"]).contains("5 of 5 seeds"));
}

/// Starts at seed 1,000, because only plans from that seed on can have backups, disasters and
/// webhooks.
#[test]
#[ignore = "slow: simulates ten seeds"]
fn slow_ten_fixed_seeds_find_no_violation() {
    assert_succeeds(&["fuzz", "--from", "1000", "--seeds", "10", "--seconds", "40"]);
}

/// Uses different seeds on every run. A failure is printed with the command that replays it. Use
/// `just sim fuzz` to try more seeds.
#[test]
#[ignore = "slow: simulates ten new seeds"]
fn slow_ten_random_seeds_find_no_violation() {
    assert_succeeds(&["fuzz", "--seeds", "10", "--seconds", "40"]);
}

#[test]
#[ignore = "slow: simulates sixteen runs"]
fn slow_runs_with_a_runtime_per_node_find_no_violation_and_are_deterministic() {
    assert_succeeds(&["fuzz", "--runtime", "per-node", "--from", "1", "--seeds", "10", "--seconds", "40"]);
    // Tokio's task ids keep increasing across the runs in one process, so the run of seed 1 changes
    // the task ids in the run of seed 2. Different task ids must not change the order in which a
    // node's tasks are cancelled.
    let output = assert_succeeds(&[
        "verify-determinism",
        "--runtime",
        "per-node",
        "--from",
        "1",
        "--seeds",
        "3",
        "--seconds",
        "40",
    ]);
    assert!(output.contains("3 of 3 seeds"), "{output}");
}

#[test]
#[ignore = "slow: simulates every scenario"]
fn slow_every_scenario_ends_as_expected() {
    assert_succeeds(&["scenarios"]);
}

#[test]
#[ignore = "slow: simulates seeds for each bug that has no scenario"]
fn slow_some_injected_bugs_are_detected_within_a_few_seeds() {
    for bug in PLANTED.iter().filter(|bug| bug.scenario.is_none()) {
        assert_succeeds(&["mutants", "--bug", bug.name, "--seeds", "12", "--seconds", "40"]);
    }
}

#[test]
#[ignore = "slow: simulates a scenario for each bug"]
fn slow_scenarios_detect_injected_bugs_that_random_plans_rarely_trigger() {
    for bug in PLANTED.iter().filter(|bug| bug.scenario.is_some()) {
        assert_succeeds(&["mutants", "--bug", bug.name]);
    }
}

/// The end-to-end tests verify that the production binary does not contain this marker string. This
/// test shows that their search would find the marker if simulator code were included.
#[test]
fn the_simulator_binary_contains_its_marker_string() {
    let bytes = std::fs::read(env!("CARGO_BIN_EXE_nethical-sim")).expect("the binary reads");
    let marker = b"this binary answers getrandom itself";
    assert!(bytes.windows(marker.len()).any(|part| part == marker));
}

#[test]
fn invalid_plans_and_arguments_are_rejected_with_a_reason() {
    let assert_rejected = |arguments: &[&str], expected: &str| {
        let output = run(arguments);
        assert!(!output.status.success(), "{arguments:?} was accepted");
        assert!(output_text(&output).contains(expected), "{arguments:?} printed: {}", output_text(&output));
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let other = directory.path().join("other.json");
    let broken = directory.path().join("broken.json");
    std::fs::write(&other, "{\"format\":\"nethical-sim-plan/9\"}").expect("a temporary file");
    std::fs::write(&broken, "not a plan").expect("a temporary file");
    assert_rejected(&["replay", &other.to_string_lossy()], "nethical-sim-plan/9");
    assert_rejected(&["replay", &broken.to_string_lossy()], "not JSON");
    assert_rejected(&["replay", "no-such-file.json"], "no-such-file.json");
    assert_rejected(&["run", "--seconds", "3"], "--seconds");
    assert_rejected(&["run", "--scenario", "no-such-scenario"], "no-such-scenario");
    assert_rejected(&["mutants", "--bug", "no-such-bug"], "no-such-bug");
}
