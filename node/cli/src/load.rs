//! `nethical load`: generates open-loop load. Latency counts from the time at which an action
//! *should* have been sent, so that a stalled cluster cannot hide its stall by slowing down the
//! generator (coordinated omission).
//!
//! The thresholds and CSV columns match the load generator of V1B3hR/nethical, so that results
//! can be compared.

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
use crate::load::actions::{AGENT_PREFIX, Generator, stamp};
use crate::output::{self, Format};

pub mod actions;
pub mod journal;
pub mod latency;
mod rows;

use journal::Journal;
use latency::{Latency, Summary, Tally};
use rows::Rows;

use crate::when;

/// Delay after which a request counts as sent late.
const LATE: Duration = Duration::from_millis(5);
/// Shortest sleep of the schedule's thread. Requests that become due meanwhile leave together.
const PAUSE_MIN: Duration = Duration::from_micros(200);
/// Maximum number of due requests that wait for a permit in flight. The schedule's thread waits
/// beyond that.
const MOMENTS_MAX: usize = 1_024;
/// Default number of requests in flight of a closed loop.
const IN_FLIGHT_CLOSED: u64 = 256;
/// Default number of requests in flight of an open loop: enough for 10,000 answers a second that
/// take 100 ms each.
const IN_FLIGHT_OPEN: u64 = 1_024;

/// See `nethical load --help`.
#[derive(Debug, Args)]
#[command(after_help = "Passes (exit 0) if p95 is below 200 ms, p99 is below 500 ms, the rate is within 10 % of the \
    target and fewer than 1 % of the requests fail.\n\n\
    --rps 0 sends as fast as --in-flight requests allow. The rate is then no criterion.\n\n\
    Examples:\n  nethical load --agents 1000 --rps 500 --duration 60 --out perf_results.csv\n  \
    nethical load --rps 20000 --batch 100 --protocol quic --endpoint http://127.0.0.1:8001 --endpoint http://127.0.0.1:8002\n  \
    nethical load --rps 0 --in-flight 32 --batch 256 --duration 30 -o json")]
pub struct LoadArgs {
    /// Number of agents.
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    agents: u64,
    /// Beginning of the agents' names. A number follows it.
    #[arg(long, default_value = AGENT_PREFIX, value_name = "TEXT")]
    agent_prefix: String,
    /// Actions a second over all agents; 0 sends as fast as possible.
    #[arg(long, default_value_t = 50.0, value_name = "R", value_parser = rate)]
    rps: f64,
    /// Length of the measurement: 60, 90s, 5m.
    #[arg(long, default_value = "60", value_name = "TIME", value_parser = when::seconds_within(1, 86_400))]
    duration: u64,
    /// Length of the warm-up before the measurement, which is not counted.
    #[arg(long, default_value = "0", value_name = "TIME", value_parser = when::seconds_within(0, 3_600))]
    warmup: u64,
    #[command(flatten)]
    target: TargetArgs,
    /// Ask the first endpoint that answers, instead of all in turns and then the leaders. One that
    /// has failed is tried again after 1 to 30 seconds.
    #[arg(long)]
    in_order: bool,
    /// Maximum number of requests in flight. Further requests wait, and the wait counts as latency
    /// [default: 1024, or 256 with --rps 0].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=65_536))]
    in_flight: Option<u64>,
    /// Tenant of the actions. An administrator creates it if it does not exist [default: the key's
    /// tenant, or load-test].
    #[arg(long)]
    tenant: Option<String>,
    /// Seed of the generator: the same seed gives the same actions.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// CSV file to write, with one row for each action.
    #[arg(long, value_name = "FILE.csv")]
    out: Option<PathBuf>,
    /// Journal to write, for `nethical audit compare`.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
}

fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "write a number of actions a second".to_owned())?;
    if (0.0..=10_000_000.0).contains(&rate) { Ok(rate) } else { Err("must be from 0 to 10,000,000".to_owned()) }
}

/// The load to send.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Generates the actions.
    pub generator: Generator,
    /// Tenant of the actions.
    pub tenant: String,
    /// Actions a second; 0 for as fast as possible.
    pub rps: f64,
    /// Number of actions in one request.
    pub batch: u64,
    /// Maximum number of requests in flight.
    pub in_flight: usize,
    /// Length of the warm-up, which is not counted.
    pub warmup: Duration,
    /// Length of the measurement.
    pub duration: Duration,
    /// Sequence number of the first action. A second run with another one sends other actions.
    pub first: u64,
}

/// The files that record every action.
#[derive(Debug, Default)]
pub struct LoadFiles {
    /// The client's journal.
    pub journal: Option<Journal>,
    /// The CSV rows.
    pub rows: Option<Rows>,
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

/// The results of a plan.
#[derive(Debug)]
pub struct LoadResult {
    /// Counts of answers, and their latency.
    pub summary: Summary,
    /// Time from the end of the warm-up to the last answer.
    pub elapsed: Duration,
    /// Delays in the schedule.
    pub schedule: ScheduleDelays,
}

/// Delays in the schedule of an open loop. Each of them counts as latency.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct ScheduleDelays {
    /// Number of requests that had to wait for a permit in flight.
    pub waited_for_place: u64,
    /// Number of requests that left more than 5 ms after their time, for whatever reason.
    pub sent_late: u64,
}

/// The state that all requests of a plan share.
struct Run {
    decider: Arc<dyn Decider>,
    plan: Plan,
    notes: Arc<LoadFiles>,
    /// Shared by all requests, because a histogram takes 200 KiB.
    tally: Mutex<Tally>,
}

/// Sends the plan and counts the answers. Ends after warm-up and measurement, once no request is in
/// flight.
pub async fn drive(decider: Arc<dyn Decider>, plan: Plan, notes: Arc<LoadFiles>) -> anyhow::Result<LoadResult> {
    let bar = output::bar((plan.warmup + plan.duration).as_secs(), "load (seconds)");
    let permits = Arc::new(Semaphore::new(plan.in_flight));
    let started = Instant::now();
    let counted_from = started + plan.warmup;
    let end = counted_from + plan.duration;
    let mut schedule = (plan.rps > 0.0).then(|| schedule(started, end, plan.batch as f64 / plan.rps));
    let run = Arc::new(Run { decider, plan, notes, tally: Mutex::default() });
    let mut tasks = JoinSet::new();
    let mut kept = ScheduleDelays::default();
    let mut sequence = run.plan.first;
    loop {
        // An open loop measures from the time when a request is due, a closed one from sending.
        let mut due = None;
        if let Some(schedule) = &mut schedule {
            let Some(moment) = schedule.recv().await else { break };
            due = Some(moment);
        }
        kept.waited_for_place += u64::from(due.is_some() && permits.available_permits() == 0);
        let permit = permits.clone().acquire_owned().await.context("the semaphore is never closed")?;
        let now = Instant::now();
        let intended = due.unwrap_or(now);
        if intended >= end || now >= end + run.plan.duration {
            break;
        }
        kept.sent_late += u64::from(now > intended + LATE);
        let first = sequence;
        let run = run.clone();
        sequence += run.plan.batch;
        tasks.spawn(async move {
            let _place = permit;
            run.send(first, intended, intended >= counted_from).await
        });
        while let Some(done) = tasks.try_join_next() {
            done.context("a request of the load ended early")??;
        }
        bar.set_position(started.elapsed().as_secs());
    }
    while let Some(done) = tasks.join_next().await {
        done.context("a request of the load ended early")??;
    }
    bar.finish_and_clear();
    let elapsed = counted_from.elapsed().max(run.plan.duration);
    let summary = std::mem::take(&mut *run.tally.lock()).finish();
    Ok(LoadResult { summary, elapsed, schedule: kept })
}

/// Reports each request's time once it has come. A thread of its own sleeps in between, because
/// tokio's timer has a resolution of one millisecond and is late when tokio's threads are busy. The
/// thread ends with the plan, or when the receiver is dropped.
fn schedule(started: Instant, end: Instant, every_s: f64) -> mpsc::Receiver<Instant> {
    let (tell, moments) = mpsc::channel(MOMENTS_MAX);
    std::thread::spawn(move || {
        let moments = (0u64..).map(|number| started + Duration::from_secs_f64(number as f64 * every_s));
        for moment in moments.take_while(|moment| *moment < end) {
            let early = moment.saturating_duration_since(Instant::now());
            if !early.is_zero() {
                std::thread::sleep(early.max(PAUSE_MIN));
            }
            if tell.blocking_send(moment).is_err() {
                break;
            }
        }
    });
    moments
}

impl Run {
    /// Sends the request that begins with the action `first` and was due at `intended`.
    async fn send(&self, first: u64, intended: Instant, is_counted: bool) -> anyhow::Result<()> {
        let Self { decider, plan, notes, tally } = self;
        let range = first..first + plan.batch;
        let mut actions: Vec<_> = range.map(|sequence| plan.generator.action(&plan.tenant, sequence)).collect();
        actions.iter_mut().for_each(stamp);
        if let Some(journal) = &notes.journal {
            journal.sending(&actions)?;
        }
        let agents: Vec<String> = actions.iter().map(|action| action.agent.clone()).collect();
        let answers = decider.decide(actions).await;
        let latency = intended.elapsed();
        if let Some(journal) = &notes.journal {
            journal.record_answers(&answers)?;
        }
        if is_counted {
            let mut tally = tally.lock();
            answers.iter().for_each(|answer| tally.answer(answer, latency));
            drop(tally);
            if let Some(rows) = &notes.rows {
                rows.write(&agents, &answers, latency)?;
            }
        }
        Ok(())
    }
}

/// Lists the targets that the run missed; empty if it passed.
fn missed(latency: &Latency, target_rps: f64, achieved_rps: f64, error_rate: f64) -> Vec<String> {
    let mut missed = Vec::new();
    if latency.p95 >= 200.0 {
        missed.push(format!("p95 is {:.1} ms, to be below 200", latency.p95));
    }
    if latency.p99 >= 500.0 {
        missed.push(format!("p99 is {:.1} ms, to be below 500", latency.p99));
    }
    if target_rps > 0.0 && (achieved_rps - target_rps).abs() > target_rps / 10.0 {
        missed.push(format!("{achieved_rps:.1} actions/s, to be within 10 % of {target_rps:.1}"));
    }
    if error_rate >= 0.01 {
        missed.push(format!("{:.2} % failed, to be below 1", error_rate * 100.0));
    }
    missed
}

fn report(driven: LoadResult, target_rps: f64) -> LoadReport {
    let LoadResult { summary, elapsed, schedule } = driven;
    let achieved_rps = summary.submitted as f64 / elapsed.as_secs_f64();
    let error_rate = summary.failed as f64 / (summary.submitted.max(1)) as f64;
    let mut missed = missed(&summary.latency_ms, target_rps, achieved_rps, error_rate);
    if summary.decided == 0 {
        missed.push("nothing was decided".to_owned());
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
pub async fn run(args: LoadArgs, format: Format) -> anyhow::Result<()> {
    let notes = LoadFiles {
        journal: args.journal.as_deref().map(Journal::create).transpose()?,
        rows: args.out.as_deref().map(Rows::create).transpose()?,
    };
    let tenant = prepare_tenant(&args).await?;
    let in_flight = args.in_flight.unwrap_or(if args.rps > 0.0 { IN_FLIGHT_OPEN } else { IN_FLIGHT_CLOSED });
    allow_connections()?;
    let decider = match args.in_order {
        true => args.target.connect_in_order().await?,
        false => args.target.connect_for(in_flight as usize).await?,
    };
    let plan = Plan {
        generator: Generator::new(args.seed, args.agents).with_agent_prefix(args.agent_prefix),
        tenant,
        rps: args.rps,
        batch: args.target.batch,
        in_flight: in_flight as usize,
        warmup: Duration::from_secs(args.warmup),
        duration: Duration::from_secs(args.duration),
        first: 0,
    };
    let notes = Arc::new(notes);
    // On a worker thread, the loop starts each request without waking another thread.
    let mut driver = JoinSet::new();
    driver.spawn(drive(decider, plan, notes.clone()));
    let driven = driver.join_next().await.context("the load has a task")?.context("the load ended early")??;
    if let Some(rows) = &notes.rows {
        rows.finish()?;
    }
    let report = report(driven, args.rps);
    format.print(&report, || print(&report))?;
    if let Some(hint) = bottleneck_advice(&report, in_flight) {
        output::remark(&hint);
    }
    ensure!(report.pass, "FAIL: {}", report.missed.join("; "));
    Ok(())
}

/// Returns the tenant of the actions. Creates it unless the caller is a gateway or an agent, which
/// may only have actions decided.
async fn prepare_tenant(args: &LoadArgs) -> anyhow::Result<String> {
    let caller: Option<WhoAmI> = match args.target.admin()? {
        Some(admin) => Some(admin.call(GetCaller {}).await?),
        None => None,
    };
    let own = caller.as_ref().and_then(|caller| caller.tenant.clone());
    let tenant = args.tenant.clone().or(own).unwrap_or_else(|| "load-test".to_owned());
    if !caller.is_some_and(|caller| matches!(caller.role, Role::Gateway | Role::Agent)) {
        args.target.create_tenants(&BTreeMap::from([(tenant.as_str(), 1)]), true).await?;
    }
    Ok(tenant)
}

/// Raises the limit of open files: over HTTP every request in flight has a connection.
fn allow_connections() -> anyhow::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).context("allowing more connections")
}

/// Returns advice if the load generator, and not the cluster, was the bottleneck.
fn bottleneck_advice(report: &LoadReport, in_flight: u64) -> Option<String> {
    let ScheduleDelays { waited_for_place, sent_late } = report.schedule;
    let is_much = |requests: u64| requests * 100 > report.summary.submitted;
    if is_much(waited_for_place) {
        let hint = "where the cluster could do more, raise --in-flight";
        return Some(format!("{waited_for_place} requests waited, since {in_flight} were in flight; {hint}"));
    }
    let hint = "this machine is too busy to measure; a part of the latency is its own";
    is_much(sent_late).then(|| format!("{sent_late} requests left more than {} ms late: {hint}", LATE.as_millis()))
}

fn print(report: &LoadReport) -> anyhow::Result<()> {
    let totals = [
        row!["elapsed s", format!("{:.1}", report.elapsed_s)],
        row!["actions/s target/achieved", format!("{:.1} / {:.1}", report.target_rps, report.achieved_rps)],
        row!["error rate %", format!("{:.3}", report.error_rate * 100.0)],
        row!["result", if report.pass { "PASS" } else { "FAIL" }],
    ];
    output::print_rows(&["", ""], latency::rows(&report.summary).into_iter().chain(totals), "")
}

#[cfg(test)]
mod tests;
