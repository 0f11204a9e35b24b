//! The `scenarios` command runs the named scenarios and compares each outcome with the expected
//! result defined in `nethical_sim::scenario`.

use std::ops::Range;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use nethical_sim::run::Report;
use nethical_sim::run::runner;
use nethical_sim::scenario::{self, Scenario};

use super::fuzz;
use crate::Output;

/// Maximum number of reasons printed for a failed run. Later reasons are usually consequences of
/// the earlier ones.
const REASONS_SHOWN: usize = 3;
/// Maximum number of consecutive seeds within which a scenario must reach its expected events.
const COVERAGE_SEEDS_MAX: u64 = 8;

/// Options of the `scenarios` command.
#[derive(Args, Clone)]
pub struct Arguments {
    /// Run only the scenarios (predefined tests) whose names contain one of these words.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// List the scenarios without running them.
    #[arg(long)]
    list: bool,
    /// First random seed to run each scenario with.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of seeds to run for each scenario.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of runs to execute in parallel.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// The results of one scenario over all seeds.
#[derive(Serialize)]
struct ScenarioResult {
    name: &'static str,
    what: &'static str,
    expected: String,
    as_expected: bool,
    simulated_s: f64,
    cpu_s: f64,
    /// Longest time from the end of the last fault until all groups had leaders, in milliseconds.
    healed_ms_max: u64,
    leader_changes: u64,
    decided: u64,
    /// Failed seeds, each with its replay command and its violations.
    failures: Vec<Failure>,
}

#[derive(Serialize)]
struct Failure {
    seed: u64,
    replay: String,
    wrong: Vec<String>,
}

/// Tracks which scenarios have finished, and releases them in order.
struct Completion {
    /// Number of unfinished runs of each scenario.
    remaining: Vec<u64>,
    /// Number of scenarios that have been released.
    released: usize,
}

impl Completion {
    /// Records the end of one run, and returns the positions of the scenarios that this releases.
    fn finish_run(&mut self, position: usize) -> Range<usize> {
        self.remaining[position] -= 1;
        let first = self.released;
        self.released = self.remaining.iter().take_while(|runs| **runs == 0).count();
        first..self.released
    }
}

/// Finds a scenario by name. If there is no such scenario, the error suggests similar names.
pub fn find(name: &str) -> anyhow::Result<&'static Scenario> {
    scenario::find(name).ok_or_else(|| {
        let words: Vec<&str> = name.split('-').filter(|word| word.len() > 3).collect();
        let similar = scenario::all().iter().map(|candidate| candidate.name);
        let similar: Vec<&str> =
            similar.filter(|candidate| words.iter().any(|word| candidate.contains(word))).collect();
        let hint = if similar.is_empty() { String::new() } else { format!(" (similar: {})", similar.join(", ")) };
        anyhow::anyhow!("unknown scenario {name:?}{hint}; run `nethical-sim scenarios --list` to see all scenarios")
    })
}

/// Runs the selected scenarios and prints their results. The exit code is 1 if any result is not as
/// expected.
pub fn scenarios(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let selected: Vec<&'static Scenario> =
        scenario::all().iter().filter(|scenario| arguments.selects(scenario.name)).collect();
    anyhow::ensure!(!selected.is_empty(), "no scenario's name contains {}", arguments.names.join(" or "));
    if arguments.list {
        list(&selected, arguments.output)?;
        return Ok(ExitCode::SUCCESS);
    }
    let rows = run_all(arguments, &selected);
    match arguments.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&rows)?),
        Output::Text => print_summary(&rows),
    }
    Ok(ExitCode::from(u8::from(rows.iter().any(|row| !row.as_expected))))
}

impl Arguments {
    fn selects(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|pattern| name.contains(pattern.as_str()))
    }
}

/// Runs all seeds of the scenarios. In text mode, prints each scenario's result as soon as it and
/// all earlier scenarios have finished, so that the order does not depend on timing.
fn run_all(arguments: &Arguments, selected: &[&'static Scenario]) -> Vec<ScenarioResult> {
    let seeds = arguments.from..arguments.from + arguments.seeds;
    let runs: Vec<(usize, u64)> =
        (0..selected.len()).flat_map(|position| seeds.clone().map(move |seed| (position, seed))).collect();
    let is_text = arguments.output == Output::Text;
    if is_text {
        println!("{:<34} {:<24} {:<16} {:>11} {:>7}", "scenario", "expected", "outcome", "simulated s", "CPU s");
    }

    let bar = progress_bar(runs.len() as u64, arguments.output);
    let rows = Mutex::new(selected.iter().map(|scenario| ScenarioResult::new(scenario)).collect::<Vec<_>>());
    let completion = Mutex::new(Completion { remaining: vec![arguments.seeds; selected.len()], released: 0 });
    let next_run = AtomicUsize::new(0);
    let worker = || {
        while let Some((position, seed)) = runs.get(next_run.fetch_add(1, Ordering::Relaxed)) {
            let scenario = selected[*position];
            let results = run_until_covered(scenario, *seed);
            let reports = reports_of(&results);
            let mut rows = rows.lock().expect("no worker panics");
            for (seed, results) in (*seed..).zip(&results) {
                rows[*position].add(scenario, seed, results, &reports);
            }
            let finished = completion.lock().expect("no worker panics").finish_run(*position);
            if is_text {
                bar.suspend(|| rows[finished].iter().for_each(print_row));
            }
            bar.inc(1);
        }
    };
    std::thread::scope(|scope| {
        (0..arguments.jobs.max(1)).for_each(|_| drop(scope.spawn(worker)));
    });
    bar.finish_and_clear();
    rows.into_inner().expect("no worker panics")
}

/// Runs a scenario with `first_seed`, and with the following seeds until it has reached all its
/// expected events.
///
/// Many events depend on where a fault happens to strike, so any change to the cluster can make one
/// seed miss them. An event therefore needs to occur in only one run. Every run must still pass all
/// checks and bounds.
fn run_until_covered(scenario: &Scenario, first_seed: u64) -> Vec<anyhow::Result<runner::RunResult>> {
    let mut runs = Vec::new();
    for seed in first_seed..first_seed.saturating_add(COVERAGE_SEEDS_MAX) {
        runs.push(runner::execute(&scenario.plan(seed)));
        if scenario.missing_events(&reports_of(&runs)).next().is_none() {
            break;
        }
    }
    runs
}

fn reports_of(runs: &[anyhow::Result<runner::RunResult>]) -> Vec<&Report> {
    runs.iter().flatten().map(|result| &result.report).collect()
}

impl ScenarioResult {
    fn new(scenario: &Scenario) -> Self {
        Self {
            name: scenario.name,
            what: scenario.description,
            expected: scenario.expected.summary(),
            as_expected: true,
            simulated_s: 0.0,
            cpu_s: 0.0,
            healed_ms_max: 0,
            leader_changes: 0,
            decided: 0,
            failures: Vec::new(),
        }
    }

    fn add(&mut self, scenario: &Scenario, seed: u64, result: &anyhow::Result<runner::RunResult>, others: &[&Report]) {
        let reasons = match result {
            Ok(result) => {
                self.simulated_s += result.report.seconds;
                self.cpu_s += result.cpu_ns as f64 / 1e9;
                self.healed_ms_max = self.healed_ms_max.max(result.report.healed_after_ms.unwrap_or(0));
                self.leader_changes += result.report.leader_changes;
                self.decided += result.report.decided;
                scenario.check_with_others(&result.report, others)
            }
            Err(error) => vec![format!("{error:#}")],
        };
        if reasons.is_empty() {
            return;
        }
        self.as_expected = false;
        let replay = format!("nethical-sim run --scenario {} --seed {seed}", self.name);
        self.failures.push(Failure { seed, replay, wrong: reasons });
        self.failures.sort_by_key(|failure| failure.seed);
    }
}

fn list(selected: &[&Scenario], output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let rows: Vec<serde_json::Value> = selected.iter().map(|scenario| scenario_json(scenario)).collect();
        println!("{}", serde_json::to_string_pretty(&rows)?);
        return Ok(());
    }
    for scenario in selected {
        println!("{:<34} {}", scenario.name, scenario.expected.summary());
        println!("    {}", scenario.description);
    }
    println!("{} scenarios; run one with `nethical-sim run --scenario NAME`", selected.len());
    Ok(())
}

fn scenario_json(scenario: &Scenario) -> serde_json::Value {
    serde_json::json!({
        "name": scenario.name,
        "what": scenario.description,
        "expected": scenario.expected.summary(),
        "seen": scenario.expected_events,
    })
}

fn print_row(row: &ScenarioResult) {
    let outcome = if row.as_expected { "as expected" } else { "NOT AS EXPECTED" };
    let simulated_s = row.simulated_s;
    let cpu_s = row.cpu_s;
    println!("{:<34} {:<24} {outcome:<16} {simulated_s:>11.1} {cpu_s:>7.2}", row.name, row.expected);

    for failure in &row.failures {
        println!("FAILED  {}  commit {}", failure.replay, fuzz::git_commit());
        failure.wrong.iter().take(REASONS_SHOWN).for_each(|reasons| println!("    {}", fuzz::truncate(reasons)));
        if failure.wrong.len() > REASONS_SHOWN {
            println!("    … and {} more", failure.wrong.len() - REASONS_SHOWN);
        }
    }
}

fn print_summary(rows: &[ScenarioResult]) {
    let (simulated_s, cpu_s): (f64, f64) =
        rows.iter().fold((0.0, 0.0), |(simulated, cpu), row| (simulated + row.simulated_s, cpu + row.cpu_s));
    let failed = rows.iter().filter(|row| !row.as_expected).count();
    let verdict = if failed == 0 { "all as expected".to_owned() } else { format!("{failed} NOT AS EXPECTED") };
    println!("{} scenarios, {simulated_s:.0} simulated s in {cpu_s:.1} s of CPU: {verdict}", rows.len());
}

fn progress_bar(length: u64, output: Output) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:32} {pos}/{len} runs, {per_sec}, {eta} left");
    fuzz::progress_bar(length, output).with_style(style.expect("the template is well formed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_released_after_all_its_runs_and_all_earlier_scenarios() {
        let mut completion = Completion { remaining: vec![2, 1, 1], released: 0 };
        assert!(completion.finish_run(1).is_empty());
        assert!(completion.finish_run(0).is_empty());
        assert_eq!(completion.finish_run(0), 0..2);
        assert_eq!(completion.finish_run(2), 2..3);
    }
}
