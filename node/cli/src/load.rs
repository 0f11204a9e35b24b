//! `nethical load`: a load generator. By default, the load is *open-loop*: requests are sent on a
//! fixed schedule, whether or not earlier requests have completed. With `--rps 0`, the load is
//! *closed-loop*: a new request is sent whenever an earlier request completes.
//!
//! Open-loop latency is measured from the time at which an action *should* have been sent. This
//! avoids coordinated omission, in which a stalled cluster slows down the generator and so hides
//! the stall.
//!
//! The thresholds that a run must meet, and the CSV columns, match the load generator of
//! V1B3hR/nethical, so that results can be compared.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use nethical_protocol::api::{GetCaller, WhoAmI};
use nethical_protocol::control::caller::Role;

use crate::connect::sender::{Decider, TargetArgs};
use crate::load::actions::{AGENT_PREFIX, Generator, assign_request_id};
use crate::output::{self, Format};

pub mod actions;
mod csv_file;
pub mod journal;
pub mod latency;

use csv_file::CsvFile;
use journal::Journal;
use latency::{Latency, Summary, Tally};

use crate::time_args;

/// A request is counted as late if it is sent more than this long after its scheduled time.
const LATE_THRESHOLD: Duration = Duration::from_millis(5);
/// The minimum sleep time of the scheduler thread. Requests that become due during one sleep are
/// sent together.
const SLEEP_MIN: Duration = Duration::from_micros(200);
/// Capacity of the queue of overdue requests. A request waits there while the limit on in-flight
/// requests is reached. The scheduler thread blocks when the queue is full.
const OVERDUE_REQUESTS_MAX: usize = 1_024;
/// The default limit on in-flight requests for closed-loop load (`--rps 0`).
const IN_FLIGHT_CLOSED_LOOP: u64 = 256;
/// The default limit on in-flight requests for open-loop load. It is enough for 10,000 requests per
/// second at a latency of 100 ms.
const IN_FLIGHT_OPEN_LOOP: u64 = 1_024;

/// See `nethical load --help`.
#[derive(Debug, Args)]
#[command(after_help = "The test passes (exit code 0) if p95 latency is below 200 ms, p99 latency is below 500 ms, \
    the achieved rate is within 10 % of --rps, and fewer than 1 % of the requests fail.\n\n\
    With --rps 0, requests are sent as fast as --in-flight allows, and the rate is not checked.\n\n\
    Examples:\n  nethical load --agents 1000 --rps 500 --duration 60 --out perf_results.csv\n  \
    nethical load --rps 20000 --batch 100 --protocol quic --endpoint http://127.0.0.1:8001 --endpoint http://127.0.0.1:8002\n  \
    nethical load --rps 0 --in-flight 32 --batch 256 --duration 30 -o json")]
pub struct LoadArgs {
    /// Number of simulated agents.
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    agents: u64,
    /// Prefix of the simulated agents' names. Each name is this prefix followed by a number.
    #[arg(long, default_value = AGENT_PREFIX, value_name = "TEXT")]
    agent_prefix: String,
    /// Target rate in actions per second, across all agents. With 0, actions are sent as fast as
    /// possible.
    #[arg(long, default_value_t = 50.0, value_name = "R", value_parser = parse_rate)]
    rps: f64,
    /// Duration of the measurement, such as 60, 90s or 5m.
    #[arg(long, default_value = "60", value_name = "TIME", value_parser = time_args::seconds_in_range(1, 86_400))]
    duration: u64,
    /// How long to send load before the measurement starts. This warm-up is excluded from the
    /// results.
    #[arg(long, default_value = "0", value_name = "TIME", value_parser = time_args::seconds_in_range(0, 3_600))]
    warmup: u64,
    #[command(flatten)]
    target: TargetArgs,
    /// Send all requests to the first endpoint that responds. A failed endpoint is retried after 1
    /// to 30 seconds. Without this flag, requests first go to all endpoints round-robin. Once the
    /// command has learned which node decides an agent's actions, it sends that agent's requests
    /// directly to that node.
    #[arg(long)]
    in_order: bool,
    /// Maximum number of in-flight requests. Further requests are queued, and their time in the
    /// queue counts as latency [default: 1024, or 256 with --rps 0].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=65_536))]
    in_flight: Option<u64>,
    /// Tenant that owns the simulated agents. If the tenant does not exist and you are an
    /// administrator, it is created [default: the API key's tenant, or load-test].
    #[arg(long)]
    tenant: Option<String>,
    /// Random seed. The same seed generates the same actions.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write one row per action to this CSV file.
    #[arg(long, alias = "output", value_name = "FILE.csv")]
    out: Option<PathBuf>,
    /// Record all requests and responses in this file, so that `nethical audit compare` can check
    /// them against the audit trail.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "expected a number of actions per second".to_owned())?;
    if (0.0..=10_000_000.0).contains(&rate) { Ok(rate) } else { Err("must be from 0 to 10,000,000".to_owned()) }
}

/// The parameters of a load run.
#[derive(Debug, Clone)]
pub struct LoadPlan {
    /// The generator that produces the actions.
    pub generator: Generator,
    /// Tenant of the actions.
    pub tenant: String,
    /// The target rate in actions per second, or 0 to send as fast as possible.
    pub rps: f64,
    /// Number of actions per request.
    pub batch: u64,
    /// Maximum number of in-flight requests.
    pub in_flight: usize,
    /// The duration of the warm-up, which is excluded from the results.
    pub warmup: Duration,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The sequence number of the first action. Runs that start at different numbers send different
    /// actions.
    pub first_sequence: u64,
}

/// The optional output files that record every action.
#[derive(Debug, Default)]
pub struct LoadFiles {
    /// The journal of requests and responses (`--journal`).
    pub journal: Option<Journal>,
    /// The CSV file (`--out`).
    pub rows: Option<CsvFile>,
}

/// The output of `load -o json`.
#[derive(Debug, Serialize)]
pub struct LoadReport {
    #[serde(flatten)]
    summary: Summary,
    target_rps: f64,
    achieved_rps: f64,
    elapsed_s: f64,
    errors: u64,
    error_rate: f64,
    #[serde(flatten)]
    schedule: ScheduleDelays,
    pass: bool,
    missed: Vec<String>,
}

/// The results of a load run.
#[derive(Debug)]
pub struct LoadResult {
    /// The response counts and latency percentiles.
    pub summary: Summary,
    /// The time from the end of the warm-up to the last response.
    pub elapsed: Duration,
    /// How often the generator fell behind its schedule.
    pub schedule: ScheduleDelays,
}

/// Counts the requests that an open-loop run sent behind schedule. These delays are included in the
/// measured latency.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct ScheduleDelays {
    /// Number of requests that were sent. Like the other counts, it includes the warm-up.
    #[serde(skip)]
    pub sent: u64,
    /// Number of requests that had to wait because the limit on in-flight requests had been
    /// reached.
    pub waited_for_permit: u64,
    /// Number of requests that were sent more than 5 ms after their scheduled time, for any reason.
    pub sent_late: u64,
}

/// The state shared by all requests of a load run.
struct LoadRun {
    decider: Arc<dyn Decider>,
    plan: LoadPlan,
    files: Arc<LoadFiles>,
    /// The response counts and the latency histogram. All requests share this one instance, because
    /// the histogram takes 200 KiB.
    tally: Mutex<Tally>,
}

/// Runs the load described by `plan` and counts the responses. Returns when the measurement has
/// ended and all in-flight requests have completed.
pub async fn run_load(decider: Arc<dyn Decider>, plan: LoadPlan, files: Arc<LoadFiles>) -> anyhow::Result<LoadResult> {
    let bar = output::progress_bar((plan.warmup + plan.duration).as_secs(), "load (seconds)");
    let permits = Arc::new(Semaphore::new(plan.in_flight));
    let started = Instant::now();
    let measured_from = started + plan.warmup;
    let end = measured_from + plan.duration;
    // A closed-loop run has no schedule.
    let mut schedule = (plan.rps > 0.0).then(|| spawn_scheduler(started, end, plan.batch as f64 / plan.rps));
    let run = Arc::new(LoadRun { decider, plan, files, tally: Mutex::default() });

    let mut tasks = JoinSet::new();
    let mut delays = ScheduleDelays::default();
    let mut sequence = run.plan.first_sequence;
    loop {
        // Open-loop latency is measured from the scheduled time, and closed-loop latency from the
        // actual send time.
        let mut scheduled = None;
        if let Some(schedule) = &mut schedule {
            let Some(send_at) = schedule.recv().await else { break };
            scheduled = Some(send_at);
        }
        delays.waited_for_permit += u64::from(scheduled.is_some() && permits.available_permits() == 0);
        let permit = permits.clone().acquire_owned().await.context("the semaphore is never closed")?;
        let now = Instant::now();
        let intended_at = scheduled.unwrap_or(now);
        // If the cluster is too slow, give up on the overdue requests after twice the duration.
        let is_far_behind = now >= end + run.plan.duration;
        if intended_at >= end || is_far_behind {
            break;
        }
        delays.sent += 1;
        delays.sent_late += u64::from(now > intended_at + LATE_THRESHOLD);

        let first_sequence = sequence;
        let run = run.clone();
        sequence += run.plan.batch;
        tasks.spawn(async move {
            let _permit = permit;
            run.send_batch(first_sequence, intended_at, intended_at >= measured_from).await
        });
        while let Some(joined) = tasks.try_join_next() {
            joined.context("a request task failed")??;
        }
        bar.set_position(started.elapsed().as_secs());
    }

    while let Some(joined) = tasks.join_next().await {
        joined.context("a request task failed")??;
    }
    bar.finish_and_clear();
    let elapsed = measured_from.elapsed().max(run.plan.duration);
    let summary = std::mem::take(&mut *run.tally.lock()).finish();
    Ok(LoadResult { summary, elapsed, schedule: delays })
}

/// Returns a channel that yields each request's scheduled time when that time arrives.
///
/// A dedicated thread does the sleeping, because Tokio's timer has a resolution of one millisecond
/// and fires late when the runtime is busy. The thread exits at `end` or when the receiver is
/// dropped.
fn spawn_scheduler(started: Instant, end: Instant, interval_s: f64) -> mpsc::Receiver<Instant> {
    let (sender, send_times) = mpsc::channel(OVERDUE_REQUESTS_MAX);
    std::thread::spawn(move || {
        let send_times = (0u64..).map(|number| started + Duration::from_secs_f64(number as f64 * interval_s));
        for send_at in send_times.take_while(|send_at| *send_at < end) {
            let remaining = send_at.saturating_duration_since(Instant::now());
            if !remaining.is_zero() {
                std::thread::sleep(remaining.max(SLEEP_MIN));
            }
            if sender.blocking_send(send_at).is_err() {
                break;
            }
        }
    });
    send_times
}

impl LoadRun {
    /// Sends one batch of actions, starting at sequence number `first_sequence`. Latency is
    /// measured from `intended_at`, the time at which the request was due.
    async fn send_batch(&self, first_sequence: u64, intended_at: Instant, is_measured: bool) -> anyhow::Result<()> {
        let Self { decider, plan, files, tally } = self;
        let range = first_sequence..first_sequence + plan.batch;
        let mut actions: Vec<_> = range.map(|sequence| plan.generator.action(&plan.tenant, sequence)).collect();
        actions.iter_mut().for_each(assign_request_id);
        if let Some(journal) = &files.journal {
            journal.record_sent(&actions)?;
        }
        let agents: Vec<String> = actions.iter().map(|action| action.agent.clone()).collect();
        let answers = decider.decide(actions).await;
        let latency = intended_at.elapsed();
        if let Some(journal) = &files.journal {
            journal.record_responses(&answers)?;
        }
        if is_measured {
            let mut tally = tally.lock();
            answers.iter().for_each(|answer| tally.record_response(answer, latency));
            drop(tally);
            if let Some(rows) = &files.rows {
                rows.write(&agents, &answers, latency)?;
            }
        }
        Ok(())
    }
}

/// Returns a message for each latency, throughput or error threshold that the run missed. The
/// result is empty if the run met all thresholds.
fn missed_thresholds(latency: &Latency, target_rps: f64, achieved_rps: f64, error_rate: f64) -> Vec<String> {
    let mut missed = Vec::new();
    if latency.p95 >= 200.0 {
        missed.push(format!("p95 latency is {:.1} ms, but must be below 200 ms", latency.p95));
    }
    if latency.p99 >= 500.0 {
        missed.push(format!("p99 latency is {:.1} ms, but must be below 500 ms", latency.p99));
    }
    if target_rps > 0.0 && (achieved_rps - target_rps).abs() > target_rps / 10.0 {
        missed.push(format!(
            "the achieved rate is {achieved_rps:.1} actions/s, but must be within 10 % of \
            {target_rps:.1}"
        ));
    }
    if error_rate >= 0.01 {
        missed.push(format!("{:.2} % of actions failed, but the failure rate must be below 1 %", error_rate * 100.0));
    }
    missed
}

fn build_report(result: LoadResult, target_rps: f64) -> LoadReport {
    let LoadResult { summary, elapsed, schedule } = result;
    let achieved_rps = summary.submitted as f64 / elapsed.as_secs_f64();
    let error_rate = summary.failed as f64 / (summary.submitted.max(1)) as f64;
    let mut missed = missed_thresholds(&summary.latency_ms, target_rps, achieved_rps, error_rate);
    if summary.decided == 0 {
        missed.push("no action received a decision".to_owned());
    }
    LoadReport {
        target_rps,
        achieved_rps,
        elapsed_s: elapsed.as_secs_f64(),
        errors: summary.failed,
        error_rate,
        schedule,
        pass: missed.is_empty(),
        missed,
        summary,
    }
}

/// Runs the command.
pub async fn run(mut args: LoadArgs, format: Format) -> anyhow::Result<()> {
    // The load generator of V1B3hR/nethical takes the URL of its route instead of the node's URL.
    for endpoint in &mut args.target.endpoint {
        endpoint.truncate(endpoint.trim_end_matches("/process_action").len());
    }

    let files = LoadFiles {
        journal: args.journal.as_deref().map(Journal::create).transpose()?,
        rows: args.out.as_deref().map(CsvFile::create).transpose()?,
    };
    let tenant = prepare_tenant(&args).await?;
    let in_flight = args.in_flight.unwrap_or(if args.rps > 0.0 { IN_FLIGHT_OPEN_LOOP } else { IN_FLIGHT_CLOSED_LOOP });
    raise_open_file_limit()?;
    let decider = if args.in_order {
        args.target.connect_in_order().await?
    } else {
        args.target.connect_with_capacity(in_flight as usize).await?
    };
    let plan = LoadPlan {
        generator: Generator::new(args.seed, args.agents).with_agent_prefix(args.agent_prefix),
        tenant,
        rps: args.rps,
        batch: args.target.batch,
        in_flight: in_flight as usize,
        warmup: Duration::from_secs(args.warmup),
        duration: Duration::from_secs(args.duration),
        first_sequence: 0,
    };

    let files = Arc::new(files);
    // Spawn `run_load` as a task, so that it runs on a Tokio worker thread. From there it can spawn
    // each request without waking another thread.
    let mut driver = JoinSet::new();
    driver.spawn(run_load(decider, plan, files.clone()));
    let result = driver.join_next().await.context("missing load task")?.context("the load task failed")??;
    if let Some(rows) = &files.rows {
        rows.finish()?;
    }

    let report = build_report(result, args.rps);
    format.print(&report, || print(&report))?;
    if let Some(hint) = bottleneck_advice(&report, in_flight) {
        output::eprint_line(&hint);
    }
    ensure!(report.pass, "FAIL: {}", report.missed.join("; "));
    Ok(())
}

/// Returns the tenant to use for the actions, creating it if necessary. The tenant is not created
/// if the credential has the gateway or agent role, because those roles may only request decisions.
async fn prepare_tenant(args: &LoadArgs) -> anyhow::Result<String> {
    let caller: Option<WhoAmI> = match args.target.admin_client()? {
        Some(admin) => Some(admin.call(GetCaller {}).await?),
        None => None,
    };
    let caller_tenant = caller.as_ref().and_then(|caller| caller.tenant.clone());
    let tenant = args.tenant.clone().or(caller_tenant).unwrap_or_else(|| "load-test".to_owned());
    if !caller.is_some_and(|caller| matches!(caller.role, Role::Gateway | Role::Agent)) {
        args.target.create_tenants(&BTreeMap::from([(tenant.as_str(), 1)]), true).await?;
    }
    Ok(tenant)
}

/// Raises the open file limit to its maximum, because every in-flight HTTP request needs its own
/// connection.
fn raise_open_file_limit() -> anyhow::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).context("raising the open file limit")
}

/// Returns advice if the bottleneck was the load generator rather than the cluster.
fn bottleneck_advice(report: &LoadReport, in_flight: u64) -> Option<String> {
    let ScheduleDelays { sent, waited_for_permit, sent_late } = report.schedule;
    let exceeds_one_percent = |requests: u64| requests * 100 > sent;
    if exceeds_one_percent(waited_for_permit) {
        let hint = "if the cluster has spare capacity, raise --in-flight";
        return Some(format!(
            "{waited_for_permit} requests had to wait because {in_flight} others were already in flight; {hint}"
        ));
    }
    let hint = "this machine is overloaded, which inflates the measured latency";
    exceeds_one_percent(sent_late)
        .then(|| format!("{sent_late} requests were sent over {} ms late: {hint}", LATE_THRESHOLD.as_millis()))
}

fn print(report: &LoadReport) -> anyhow::Result<()> {
    let totals = [
        row!["elapsed s", format!("{:.1}", report.elapsed_s)],
        row!["actions/s target/achieved", format!("{:.1} / {:.1}", report.target_rps, report.achieved_rps)],
        row!["error rate %", format!("{:.3}", report.error_rate * 100.0)],
        row!["result", if report.pass { "PASS" } else { "FAIL" }],
    ];
    output::print_rows(&["", ""], latency::summary_rows(&report.summary).into_iter().chain(totals), "")
}

#[cfg(test)]
mod tests;
