//! The `mutants` command performs mutation testing. It verifies that the checks detect every
//! injected bug within a given number of seeds. It also verifies that the seed that revealed a bug
//! passes all checks without that bug.
//!
//! A bug counts as detected only if all the checks that it lists in [`PLANTED`] fail in one run of its
//! scenario, or of a random plan if it has no scenario.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use nethical_sim::catalog::{self, InjectedBug, PLANTED};
use nethical_sim::plan::Plan;
use nethical_sim::run::Report;
use nethical_sim::run::runner;

use super::fuzz::{now, progress_bar};
use crate::{MutantArguments, Output};

/// Number of seeds of a scenario to try. Some bugs depend on a race that does not occur with every
/// seed.
const SCENARIO_SEEDS: u64 = 8;

/// The result for one injected bug.
#[derive(Debug, Clone, Default, Serialize)]
struct MutantResult {
    bug: &'static str,
    /// Scenario that was run, or `None` for random plans.
    scenario: Option<&'static str>,
    /// Seed that revealed the bug.
    seed: Option<u64>,
    /// The failure that the bug caused, starting with the name of the violated check.
    failure: Option<String>,
    /// Number of seeds that were run.
    runs: u64,
    /// Seeds that also failed without the bug, and therefore do not count as detections.
    unclean: Vec<u64>,
    seconds: f64,
}

/// Tests every selected injected bug. The exit code is 1 if any bug is not detected.
pub fn mutants(arguments: &MutantArguments) -> anyhow::Result<ExitCode> {
    if arguments.list {
        for bug in PLANTED {
            println!("{:<40} {}", bug.name, bug.description);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let bugs = match &arguments.bug {
        Some(name) => std::slice::from_ref(catalog::find_bug(name)?),
        None => PLANTED,
    };
    let bar = progress_bar(bugs.len() as u64, arguments.output);
    let baseline = BaselineCache::default();
    let mut results = Vec::new();
    for bug in bugs {
        bar.set_message(bug.name);
        results.push(match bug.scenario {
            Some(scenario) => run_scenario(bug, scenario)?,
            None => run_random_plans(bug, arguments, &baseline),
        });
        bar.inc(1);
    }
    bar.finish_and_clear();
    match arguments.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&results)?),
        Output::Text => print_results(&results),
    }
    Ok(ExitCode::from(u8::from(results.iter().any(|mutant| mutant.seed.is_none()))))
}

/// Caches whether each seed passes without an injected bug, so that the result can be reused for
/// all bugs.
#[derive(Default)]
struct BaselineCache {
    seeds: Mutex<BTreeMap<u64, bool>>,
}

impl BaselineCache {
    fn passes_without_bug(&self, plan: &Plan) -> bool {
        if let Some(cached) = self.seeds.lock().expect("no worker panics").get(&plan.seed) {
            return *cached;
        }
        let plan = Plan { planted: None, ..plan.clone() };
        let passes = runner::execute(&plan).is_ok_and(|result| result.report.violations.is_empty());
        self.seeds.lock().expect("no worker panics").insert(plan.seed, passes);
        passes
    }
}

/// Finds the first seed with which the scenario fails because of the bug.
fn run_scenario(bug: &InjectedBug, scenario_name: &str) -> anyhow::Result<MutantResult> {
    let started_at = now();
    let scenario = super::scenarios::find(scenario_name)?;
    let mut mutant = MutantResult { bug: bug.name, scenario: Some(scenario.name), ..MutantResult::default() };

    for seed in 1..=SCENARIO_SEEDS {
        let plan = scenario.plan(seed);
        let planted = Plan { planted: Some(bug.name.to_owned()), ..plan.clone() };
        mutant.runs += 1;
        let Ok(result) = runner::execute(&planted) else { continue };
        let Some(failure) = detected_failure(bug, &result.report) else { continue };

        if runner::execute(&plan).is_ok_and(|result| scenario.check(&result.report).is_empty()) {
            mutant.seed = Some(seed);
            mutant.failure = Some(failure);
            break;
        }
        mutant.unclean.push(seed);
    }

    mutant.seconds = now().duration_since(started_at).as_secs_f64();
    Ok(mutant)
}

/// Finds the first seed whose random plan fails because of the bug.
fn run_random_plans(bug: &InjectedBug, arguments: &MutantArguments, baseline: &BaselineCache) -> MutantResult {
    let started_at = now();
    let next_seed = AtomicU64::new(arguments.from);
    let runs = AtomicU64::new(0);
    let is_detected = AtomicBool::new(false);
    let first_detection: Mutex<Option<(u64, String)>> = Mutex::new(None);
    let unclean: Mutex<Vec<u64>> = Mutex::default();
    let worker = || {
        while !is_detected.load(Ordering::Relaxed) {
            let seed = next_seed.fetch_add(1, Ordering::Relaxed);
            if seed >= arguments.from + arguments.seeds {
                return;
            }
            let plan = nethical_sim::plan::swarm::generate(seed, arguments.seconds);
            let planted = Plan { planted: Some(bug.name.to_owned()), ..plan.clone() };
            runs.fetch_add(1, Ordering::Relaxed);
            // A bug that aborts the whole run does not count as detected.
            let Ok(result) = runner::execute(&planted) else { continue };
            let Some(failure) = detected_failure(bug, &result.report) else { continue };
            if !baseline.passes_without_bug(&plan) {
                unclean.lock().expect("no worker panics").push(seed);
                continue;
            }
            is_detected.store(true, Ordering::Relaxed);
            let mut first_detection = first_detection.lock().expect("no worker panics");
            if first_detection.as_ref().is_none_or(|(earlier, _)| seed < *earlier) {
                *first_detection = Some((seed, failure));
            }
        }
    };
    std::thread::scope(|scope| {
        (0..arguments.jobs.max(1)).for_each(|_| drop(scope.spawn(worker)));
    });
    let (seed, failure) = first_detection.into_inner().expect("no worker panics").unzip();
    let unclean = unclean.into_inner().expect("no worker panics");
    let seconds = now().duration_since(started_at).as_secs_f64();
    MutantResult { bug: bug.name, scenario: None, seed, failure, runs: runs.into_inner(), unclean, seconds }
}

/// Describes the violation of the bug's first check. Returns `None` unless all its checks have failed.
fn detected_failure(bug: &InjectedBug, report: &Report) -> Option<String> {
    let mut violations = Vec::new();
    for check in bug.checks {
        violations.push(report.violations.iter().find(|violation| violation.check == *check)?);
    }
    violations.first().map(|violation| format!("{}: {}", violation.check, violation.what))
}

fn print_results(results: &[MutantResult]) {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["injected bug", "scenario", "seed", "runs", "seconds", "failure"]);
    for mutant in results {
        let failure: String = mutant.failure.as_deref().unwrap_or("NOT FOUND").chars().take(120).collect();
        let seed = mutant.seed.map_or_else(|| "-".to_owned(), |seed| seed.to_string());
        let scenario = mutant.scenario.unwrap_or("random plans");
        let runs = mutant.runs.to_string();
        let seconds = format!("{:.0}", mutant.seconds);
        table.add_row([mutant.bug, scenario, &seed, &runs, &seconds, &failure]);
    }
    println!("{table}");
    let detected = results.iter().filter(|mutant| mutant.seed.is_some()).count();
    println!("{detected} of {} injected bugs were detected; the same seeds pass without the bugs", results.len());
}
