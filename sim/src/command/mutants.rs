//! The `mutants` command performs mutation testing. It verifies that the checks detect every
//! injected bug within a given number of seeds. It also verifies that the seed that revealed a bug
//! passes all checks without that bug.
//!
//! A bug that is listed in [`regressions`] must cause the listed failure of its scenario. All other
//! bugs are tested with random plans, where a bug counts as detected only if it violates an
//! invariant or a check of the client history. It does not count as detected if it merely makes a
//! node exit, panic or fail to recover.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use nethical_sim::catalog::PLANTED;
use nethical_sim::plan::Plan;
use nethical_sim::regressions::{self, Regression};
use nethical_sim::run::Report;
use nethical_sim::runner;

use super::fuzz::{now, progress};
use crate::{MutantArguments, Output};

/// Checks that indicate a failure without identifying its cause. Their violations do not count as
/// detecting a bug.
const NOT_COUNTED: [&str; 7] = ["no-panic", "no-exit", "no-leak", "liveness", "convergence", "restart", "setup"];

/// The result for one injected bug.
#[derive(Debug, Clone, Default, Serialize)]
struct Verdict {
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
        PLANTED.iter().for_each(|(bug, what)| println!("{bug:<40} {what}"));
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(bug) = &arguments.bug {
        let known = PLANTED.iter().any(|(name, _)| name == bug);
        anyhow::ensure!(known, "unknown injected bug {bug:?}; run `mutants --list` to see all bugs");
    }
    let wanted =
        PLANTED.iter().map(|(bug, _)| *bug).filter(|bug| arguments.bug.as_deref().is_none_or(|only| only == *bug));
    let bugs: Vec<&'static str> = wanted.collect();
    let bar = progress(bugs.len() as u64, arguments.output);
    let clean = Clean::default();
    let mut verdicts = Vec::new();
    for bug in bugs {
        bar.set_message(bug);
        verdicts.push(match regressions::of(bug) {
            Some(regression) => run_scenario(regression)?,
            None => run_random_plans(bug, arguments, &clean),
        });
        bar.inc(1);
    }
    bar.finish_and_clear();
    match arguments.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&verdicts)?),
        Output::Text => print(&verdicts),
    }
    Ok(ExitCode::from(u8::from(verdicts.iter().any(|verdict| verdict.seed.is_none()))))
}

/// Caches whether each seed passes without an injected bug, so that the result can be reused for
/// all bugs.
#[derive(Default)]
struct Clean {
    seeds: Mutex<BTreeMap<u64, bool>>,
}

impl Clean {
    fn is_clean(&self, plan: &Plan) -> bool {
        if let Some(known) = self.seeds.lock().expect("no worker panics").get(&plan.seed) {
            return *known;
        }
        let plan = Plan { planted: None, ..plan.clone() };
        let is_clean = runner::execute(&plan).is_ok_and(|done| done.report.violations.is_empty());
        self.seeds.lock().expect("no worker panics").insert(plan.seed, is_clean);
        is_clean
    }
}

/// Finds the first seed with which the scenario fails because of the bug.
fn run_scenario(regression: &Regression) -> anyhow::Result<Verdict> {
    let begun = now();
    let scenario = super::scenarios::find(regression.scenario)?;
    let mut verdict = Verdict { bug: regression.bug, scenario: Some(scenario.name), ..Verdict::default() };

    for seed in 1..=regressions::SEEDS {
        let plan = scenario.plan(seed);
        let planted = Plan { planted: Some(regression.bug.to_owned()), ..plan.clone() };
        verdict.runs += 1;
        let Ok(done) = runner::execute(&planted) else { continue };
        let failures = scenario.judge(&done.report);
        let Some(failure) = failures.into_iter().find(|failure| failure.starts_with(regression.failure)) else {
            continue;
        };

        if runner::execute(&plan).is_ok_and(|done| scenario.judge(&done.report).is_empty()) {
            verdict.seed = Some(seed);
            verdict.failure = Some(failure);
            break;
        }
        verdict.unclean.push(seed);
    }

    verdict.seconds = now().duration_since(begun).as_secs_f64();
    Ok(verdict)
}

/// Finds the first seed whose random plan fails because of the bug.
fn run_random_plans(bug: &'static str, arguments: &MutantArguments, clean: &Clean) -> Verdict {
    let begun = now();
    let next = AtomicU64::new(arguments.from);
    let runs = AtomicU64::new(0);
    let is_found = AtomicBool::new(false);
    let found: Mutex<Option<(u64, String)>> = Mutex::new(None);
    let unclean: Mutex<Vec<u64>> = Mutex::default();
    let work = || {
        while !is_found.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= arguments.from + arguments.seeds {
                return;
            }
            let plan = nethical_sim::plan::swarm::draw(seed, arguments.seconds);
            let planted = Plan { planted: Some(bug.to_owned()), ..plan.clone() };
            runs.fetch_add(1, Ordering::Relaxed);
            // A bug that aborts the whole run does not count as detected.
            let Ok(done) = runner::execute(&planted) else { continue };
            let Some(failure) = detection(&done.report) else { continue };
            if !clean.is_clean(&plan) {
                unclean.lock().expect("no worker panics").push(seed);
                continue;
            }
            is_found.store(true, Ordering::Relaxed);
            let mut found = found.lock().expect("no worker panics");
            if found.as_ref().is_none_or(|(earlier, _)| seed < *earlier) {
                *found = Some((seed, failure));
            }
        }
    };
    std::thread::scope(|scope| {
        (0..arguments.jobs.max(1)).for_each(|_| drop(scope.spawn(work)));
    });
    let (seed, failure) = found.into_inner().expect("no worker panics").unzip();
    let unclean = unclean.into_inner().expect("no worker panics");
    let seconds = now().duration_since(begun).as_secs_f64();
    Verdict { bug, scenario: None, seed, failure, runs: runs.into_inner(), unclean, seconds }
}

fn detection(report: &Report) -> Option<String> {
    let counted = report.violations.iter().find(|violation| !NOT_COUNTED.contains(&violation.check));
    counted.map(|violation| format!("{}: {}", violation.check, violation.what))
}

fn print(verdicts: &[Verdict]) {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["injected bug", "scenario", "seed", "runs", "seconds", "failure"]);
    for verdict in verdicts {
        let failure: String = verdict.failure.as_deref().unwrap_or("NOT FOUND").chars().take(120).collect();
        let seed = verdict.seed.map_or_else(|| "-".to_owned(), |seed| seed.to_string());
        let scenario = verdict.scenario.unwrap_or("random plans");
        let runs = verdict.runs.to_string();
        let seconds = format!("{:.0}", verdict.seconds);
        table.add_row([verdict.bug, scenario, &seed, &runs, &seconds, &failure]);
    }
    println!("{table}");
    let found = verdicts.iter().filter(|verdict| verdict.seed.is_some()).count();
    println!("{found} of {} injected bugs were detected; the same seeds pass without the bugs", verdicts.len());
}
