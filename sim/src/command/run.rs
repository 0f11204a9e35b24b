//! The `run` and `replay` commands execute one plan and print its result. They can also write the
//! trace, an HTML timeline or the plan to a file.

use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use nethical_sim::engine::runtimes::Runtime;
use nethical_sim::engine::trace::Trace;
use nethical_sim::plan::swarm::{Shape, generate_with_shape};
use nethical_sim::plan::{Net, Plan};
use nethical_sim::run::Report;
use nethical_sim::run::html::{self, Page};
use nethical_sim::run::runner::{self, RunResult};

use crate::{Output, OutputOptions};

/// Maximum number of violations printed in text output. Later violations are usually consequences
/// of the earlier ones.
const VIOLATIONS_SHOWN: usize = 20;
/// Real time between two progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Runs a plan and prints its result. The exit code is 1 if there is a violation.
///
/// `replay` is the command that repeats the run, which the timeline shows.
pub fn run(plan: &Plan, replay: &str, output_options: &OutputOptions) -> anyhow::Result<ExitCode> {
    start_logging(output_options.log.as_deref());
    if let Some(path) = &output_options.plan {
        write_file(path, &plan.to_json())?;
    }

    let trace = Trace::new(output_options.trace.is_some() || output_options.html.is_some());
    let result = if output_options.output == Output::Text && output_options.log.is_none() {
        execute_with_progress(plan, &trace)?
    } else {
        seed_and_execute(plan, trace)?
    };

    if let Some(path) = &output_options.trace {
        let lines: Vec<String> = result.events.iter().map(ToString::to_string).collect();
        write_file(path, &(lines.join("\n") + "\n"))?;
    }
    if let Some(path) = &output_options.html {
        write_file(path, &render_timeline(plan, replay, &result))?;
    }
    match output_options.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&result.report)?),
        Output::Text => print_report(plan, &result.report, result.cpu_ns),
    }
    if let (Some(path), Output::Text) = (&output_options.html, output_options.output) {
        println!("timeline: {}", path.display());
    }
    Ok(ExitCode::from(u8::from(!result.report.violations.is_empty())))
}

/// Like [`seed_and_execute`], but prints the run's progress to standard error.
fn execute_with_progress(plan: &Plan, trace: &Trace) -> anyhow::Result<RunResult> {
    let (running, finished) = mpsc::sync_channel::<()>(0);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while finished.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let Some(now) = trace.try_latest() else { continue };
                if now >= plan.length() {
                    eprintln!("checking the results");
                    return;
                }
                eprintln!("simulated {} of {} s", now.as_secs(), plan.length().as_secs());
            }
        });
        let result = seed_and_execute(plan, trace.clone());
        drop(running);
        result
    })
}

/// Seeds this process's source of randomness from the plan, and runs the plan in this process.
fn seed_and_execute(plan: &Plan, trace: Trace) -> anyhow::Result<RunResult> {
    #[cfg(not(test))]
    crate::entropy::seed(plan.seed);
    runner::execute_in_process(plan, trace)
}

/// Reads a plan from standard input, runs it, and prints the result as JSON.
pub fn run_from_stdin() -> anyhow::Result<ExitCode> {
    let plan = std::io::read_to_string(std::io::stdin()).context("reading a plan from the standard input")?;
    let result = seed_and_execute(&Plan::from_json(&plan)?, Trace::new(false))?;
    println!("{}", serde_json::to_string(&result)?);
    Ok(ExitCode::SUCCESS)
}

/// Renders the run as an HTML timeline.
fn render_timeline(plan: &Plan, replay: &str, result: &RunResult) -> String {
    let report = &result.report;
    let summary = [
        ("seed", report.seed.to_string()),
        ("simulated", format!("{:.1} s", report.seconds)),
        ("fleet", format!("{} nodes, {} partitions", report.fleet.0, report.fleet.1)),
        ("faults", report.faults.to_string()),
        ("decided", format!("{} of {} requests", report.decided, report.requests)),
        ("leader changes", report.leader_changes.to_string()),
        ("digest", report.digest.chars().take(16).collect()),
    ];
    let summary: Vec<(String, String)> = summary.into_iter().map(|(label, value)| (label.to_owned(), value)).collect();
    let violations: Vec<String> =
        report.violations.iter().map(|violation| format!("{}: {}", violation.check, violation.what)).collect();
    let title = format!("seed {}", report.seed);
    let commit = super::fuzz::git_commit();
    let events = timeline_events(plan, result);
    let page =
        Page { title: &title, replay, commit: &commit, summary: &summary, events: &events, violations: &violations };
    html::render(&page)
}

/// Returns the events sorted by time, with the `fleet` event converted to the format that the HTML
/// page expects.
fn timeline_events(plan: &Plan, result: &RunResult) -> Vec<Value> {
    let time_of = |event: &Value| event["at"].as_f64().unwrap_or(0.0);
    let mut events: Vec<Value> = result.events.iter().filter(|event| event["kind"] != "fleet").cloned().collect();
    events.sort_by(|left, right| time_of(left).total_cmp(&time_of(right)));
    let regions: serde_json::Map<String, Value> = plan
        .nodes()
        .iter()
        .zip(&plan.fleet.regions)
        .map(|(node, region)| (node.to_string(), region.as_str().into()))
        .collect();
    let length = result.report.seconds;
    events.insert(
        0,
        serde_json::json!({ "at": 0.0, "node": null, "kind": "fleet", "regions": regions, "length": length }),
    );
    events
}

/// Prints the trace digest of each seed in the given order, one per line.
pub fn print_digests(seconds: u64, net: Net, runtime: Runtime, seeds: &[u64]) -> anyhow::Result<ExitCode> {
    for seed in seeds {
        let shape = Shape { net, runtime, ..Shape::default() };
        println!("{}", runner::execute(&generate_with_shape(*seed, seconds, &shape))?.report.digest);
    }
    Ok(ExitCode::SUCCESS)
}

fn print_report(plan: &Plan, report: &Report, cpu_ns: u64) {
    let recovery = report
        .healed_after_ms
        .map_or_else(|| "never".to_owned(), |wait_ms| format!("{wait_ms} ms after the last fault"));
    let cpu_s = cpu_ns as f64 / 1e9;
    println!(
        "seed {}: {:.1} simulated seconds in {cpu_s:.2} s of CPU, {} events",
        report.seed, report.seconds, report.events
    );
    println!("  digest     {}", report.digest);
    let (nodes, partitions) = report.fleet;
    println!(
        "  fleet      {nodes} nodes, {partitions} partitions with {} replicas each, {} faults",
        plan.fleet.replicas, report.faults
    );
    println!(
        "  requests   {}: {} decided ({} allowed), {} unanswered, {} replayed",
        report.requests, report.decided, report.allowed, report.unanswered, report.replays
    );
    println!(
        "  logs       {} leaves, {} leader changes; all partitions had leaders again: {recovery}",
        report.leaves, report.leader_changes
    );
    for measurement in &report.measurements {
        println!(
            "  measured   {} running nodes, {} partitions: {} messages/s per node (busiest: {}), hold acknowledged in {} ms",
            measurement.nodes,
            measurement.partitions,
            measurement.messages_per_s_mean,
            measurement.messages_per_s_max,
            measurement.hold_ms
        );
    }
    if report.is_inconclusive {
        println!("  INCONCLUSIVE: too few decisions were made for the checks to be meaningful");
    }
    for violation in report.violations.iter().take(VIOLATIONS_SHOWN) {
        println!("  VIOLATION  {:.3} s {}: {}", violation.at_ms as f64 / 1e3, violation.check, violation.what);
    }
    if report.violations.len() > VIOLATIONS_SHOWN {
        println!("  … and {} more; use `-o json` to list all", report.violations.len() - VIOLATIONS_SHOWN);
    }
    if report.violations.is_empty() {
        println!("  no violations");
    }
}

/// Prefixes log lines with the simulated time.
struct SimulatedTime;

impl tracing_subscriber::fmt::time::FormatTime for SimulatedTime {
    #[allow(clippy::disallowed_methods, reason = "log lines show the simulated clock")]
    fn format_time(&self, w: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        static START: std::sync::OnceLock<tokio::time::Instant> = std::sync::OnceLock::new();
        if tokio::runtime::Handle::try_current().is_err() {
            return write!(w, "{:>10}", "-");
        }
        let now = tokio::time::Instant::now();
        write!(w, "{:>10.6}", now.duration_since(*START.get_or_init(|| now)).as_secs_f64())
    }
}

fn start_logging(filter: Option<&str>) {
    let Some(filter) = filter else { return };
    let format = tracing_subscriber::fmt().with_timer(SimulatedTime).with_writer(std::io::stderr).with_ansi(false);
    format.with_env_filter(filter).init();
}

/// Writes an output file that the user requested on the command line.
#[allow(clippy::disallowed_methods, reason = "the command line writes the file that it was told to write")]
pub fn write_file(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}
