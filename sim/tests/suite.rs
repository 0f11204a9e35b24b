//! The simulator's test suite: seeds determine runs, a swarm of seeds finds no violation, scenarios
//! end as expected, fixed bugs stay fixed, and planted bugs are found.
//!
//! Tests that simulate a run are ignored, because they need the optimised simulator. `.ci/run` builds it.

#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer")]

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Mutex;

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

fn run(arguments: &[&str]) -> Output {
    // `.ci/run` names a copy, because other Cargo commands replace the binary while these tests run.
    let simulator = std::env::var_os("NETHICAL_SIM_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_nethical-sim").into());
    Command::new(simulator).current_dir(workspace()).args(arguments).output().expect("the simulator runs")
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn succeeds(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "`nethical-sim {}` failed:\n{}", arguments.join(" "), said(&output));
    said(&output)
}

#[test]
#[ignore = "slow: simulates five seeds twice"]
fn slow_five_seeds_have_the_same_digest_in_two_processes() {
    assert!(succeeds(&["verify-determinism", "--from", "1", "--seeds", "5"]).contains("5 of 5 seeds"));
}

/// From seed 1,000 on, plans also have backups, disasters and webhooks.
#[test]
#[ignore = "slow: simulates ten seeds"]
fn slow_ten_fixed_seeds_find_nothing() {
    succeeds(&["fuzz", "--from", "1000", "--seeds", "10", "--seconds", "40"]);
}

/// The seeds differ each time. A failure is printed with its replay command. `just sim fuzz` draws
/// more of them.
#[test]
#[ignore = "slow: simulates ten new seeds"]
fn slow_ten_random_seeds_find_nothing() {
    succeeds(&["fuzz", "--seeds", "10", "--seconds", "40"]);
}

#[test]
#[ignore = "slow: simulates sixteen runs"]
fn slow_runs_with_a_runtime_for_each_node_find_nothing_and_are_as_repeatable() {
    succeeds(&["fuzz", "--runtime", "per-node", "--from", "1", "--seeds", "10", "--seconds", "40"]);
    // Seed 1 leaves tokio at another task id. Without precautions, this would change the order in
    // which seed 2 ends a node's tasks.
    let said =
        succeeds(&["verify-determinism", "--runtime", "per-node", "--from", "1", "--seeds", "3", "--seconds", "40"]);
    assert!(said.contains("3 of 3 seeds"), "{said}");
}

#[test]
#[ignore = "slow: simulates every scenario"]
fn slow_every_scenario_ends_as_expected() {
    succeeds(&["scenarios"]);
}

#[test]
#[ignore = "slow: replays every regression plan"]
fn slow_kept_plans_stay_repaired() {
    let entries = std::fs::read_dir(workspace().join("sim/regressions")).expect("the directory is there");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let plans = Mutex::new(paths.filter(|path| path.extension().is_some_and(|end| end == "json")));
    let next_plan = || plans.lock().expect("no thread panics with the lock").next();

    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(plan) = next_plan() {
                    succeeds(&["replay", &plan.to_string_lossy()]);
                }
            });
        }
    });
}

#[test]
#[ignore = "slow: simulates seeds for four planted bugs"]
fn slow_some_planted_bugs_are_found_at_once() {
    for bug in ["no-dedupe", "over-grant-by-one", "acknowledge-before-sync", "quarantine-lost-at-failover"] {
        succeeds(&["mutants", "--bug", bug, "--seeds", "12", "--seconds", "40"]);
    }
}

/// The conditions of these bugs seldom coincide in a seed's own plan, but do in a scenario.
/// Without its bug, each of them ends as expected ([`slow_every_scenario_ends_as_expected`]).
#[test]
#[ignore = "slow: simulates a scenario for each bug"]
fn slow_planted_bugs_that_seeds_seldom_show_are_found_by_scenarios() {
    for (bug, scenario, words) in [
        ("repair-believes-peers", "a-peer-repairs-with-other-bytes", "repaired-is-what-was-sealed"),
        ("source-goes-before-its-copy-is-durable", "power-goes-behind-each-move", ".warm is damaged"),
        ("tier-ages-ignored", "tenants-keep-bodies-at-home", "does not want it to"),
        ("erased-words-kept", "erased-words-leave-indexes", "has words of"),
        ("vote-without-audit-trail", "a-group-is-moved-by-hand", "new-voter"),
        ("vote-without-log", "a-group-is-moved-by-hand", "new-voter"),
        ("former-holders-not-asked", "a-node-leaves", "remembers key-encryption key"),
        ("silent-node-forgotten", "a-silent-node-is-replaced", "remembers key-encryption key"),
        ("residency-ignored", "records-stay-at-home", "is outside of home"),
        ("forward-outside-residency", "records-stay-at-home", "is outside of home"),
        ("query-outside-residency", "records-stay-at-home", "is outside of home"),
        ("zones-ignored", "a-zone-dies", "could be in more zones"),
        ("revocation-counts-partitions", "quarantine-during-a-split", "callers: node"),
        ("contact-of-the-node-counts", "a-hold-on-a-silent-partition", "during a hold"),
        ("partition-opens-without-rules", "a-partition-splits", "was allowed more than"),
        ("holds-not-handed-over", "a-partition-splits", "during a hold"),
        ("source-keeps-deciding", "slow-handoffs", "was allowed more than"),
        ("requests-not-handed-over", "slow-handoffs", "has 2 leaves"),
        ("failed-delivery-forgotten", "events-outlive-leader-kill", "never arrived"),
        ("veto-judges-alone", "orders-that-would-stop-groups", "are drained at the same time"),
        ("repair-forgets-the-end", "rot-on-every-node", "log time goes back"),
        ("names-not-settled", "kill-before-a-name-is-synced", "Cannot re-apply logs"),
        ("era-not-raised", "all-disks-are-lost", "does not read: it is of partition 2 era 1"),
        ("approvals-survive-restore", "all-disks-are-lost", "is still open"),
        ("ring-key-stays-in-backup", "the-backup-is-away", "has a destroyed key-encryption key"),
        ("old-disks-unnoticed", "disks-from-the-past", "disks from the past have decided"),
        ("only-copy-forgotten", "old-segments-leave-the-disks", "the backup lacks the segment"),
    ] {
        // Some of these bugs need a race, which not every seed of their scenario wins.
        let is_found = |seed: u64| {
            let planted = run(&["run", "--scenario", scenario, "--seed", &seed.to_string(), "--planted", bug]);
            !planted.status.success() && said(&planted).contains(words)
        };
        assert!((1..=8).any(is_found), "{bug} is not found by eight seeds of {scenario}");
    }
}

/// The end-to-end tests verify that a node does not contain these words.
#[test]
fn the_simulator_is_marked_as_what_it_is() {
    let bytes = std::fs::read(env!("CARGO_BIN_EXE_nethical-sim")).expect("the binary reads");
    let mark = b"this binary answers getrandom itself";
    assert!(bytes.windows(mark.len()).any(|part| part == mark));
}

#[test]
fn what_cannot_be_run_is_refused_in_words() {
    let refused = |arguments: &[&str], words: &str| {
        let output = run(arguments);
        assert!(!output.status.success(), "{arguments:?} was accepted");
        assert!(said(&output).contains(words), "{arguments:?} says: {}", said(&output));
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let other = directory.path().join("other.json");
    let broken = directory.path().join("broken.json");
    std::fs::write(&other, "{\"format\":\"nethical-sim-plan/9\"}").expect("a temporary file");
    std::fs::write(&broken, "not a plan").expect("a temporary file");
    refused(&["replay", &other.to_string_lossy()], "nethical-sim-plan/9");
    refused(&["replay", &broken.to_string_lossy()], "not JSON");
    refused(&["replay", "no-such-file.json"], "no-such-file.json");
    refused(&["run", "--seconds", "3"], "--seconds");
    refused(&["run", "--scenario", "no-such-scenario"], "no-such-scenario");
    refused(&["mutants", "--bug", "no-such-bug"], "no-such-bug");
}
