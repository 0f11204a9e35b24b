//! Runs a plan in a process of its own, on one thread, in a runtime with a paused clock.
//!
//! tokio and the standard library count things for the whole process, such as runtimes and hash
//! maps, and derive random numbers from the counts. In a new process, these counts begin at the
//! same place. A plan therefore gives the same trace in every run.

use std::cell::Cell;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Once;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::engine::runtimes::{Incarnations, Runtime};
use crate::engine::{detectors, runtime};
use crate::plan::Plan;
use crate::run::{Report, run};
use crate::trace::Trace;
use crate::watch::Violation;

/// Stack size, enough for the deepest future of an unoptimised build.
const STACK_BYTES: usize = 16 * 1024 * 1024;

/// Real time in which a started run must add an event. Most runs add thousands a second, so this
/// only ends runs that hang.
const STILL: Duration = Duration::from_secs(120);

/// Hidden command of this program that runs the plan on its standard input ([`execute_here`]) and
/// writes the result as JSON.
pub const ONE: &str = "one";

/// The results of a plan.
#[derive(Serialize, Deserialize)]
pub struct Done {
    /// The verdict.
    pub report: Report,
    /// The events, if they were kept.
    pub events: Vec<Value>,
    /// CPU time of the run's thread, in nanoseconds.
    pub cpu_ns: u64,
}

/// Runs a plan in a new process.
///
/// # Errors
/// If the plan is invalid, or the run panics or hangs.
pub fn execute(plan: &Plan) -> anyhow::Result<Done> {
    plan.check().context("the plan cannot be run")?;
    let program = std::env::current_exe().context("finding this program")?;
    let mut command = Command::new(program);
    command.arg(ONE).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("running this program again")?;
    let mut input = child.stdin.take().context("the new process has no input")?;
    input.write_all(plan.to_json().as_bytes()).context("giving the plan to the new process")?;
    drop(input);
    let done = child.wait_with_output().context("waiting for the run")?;
    let stderr = String::from_utf8_lossy(&done.stderr);
    anyhow::ensure!(done.status.success(), "{}", stderr.trim().trim_start_matches("Error: "));
    serde_json::from_slice(&done.stdout).context("the run's result does not read")
}

/// Runs a plan in this process, which must not have run anything before. Keeps its events if `keep`
/// is set.
///
/// # Errors
/// Like [`execute`]. After a run that hangs, the process must end.
pub fn execute_here(plan: &Plan, keep: bool) -> anyhow::Result<Done> {
    plan.check().context("the plan cannot be run")?;
    detectors();
    let plan = plan.clone();
    let trace = Trace::new(keep);
    let name = format!("seed {}", plan.seed);
    let thread = std::thread::Builder::new().name(name.clone()).stack_size(STACK_BYTES);
    let watched = trace.clone();
    let (alive, ended) = mpsc::sync_channel::<()>(1);
    let running = thread.spawn(move || {
        let _alive = alive;
        on_this_thread(&plan, &trace)
    });
    let running = running.context("making a thread")?;
    wait_while_it_moves(&watched, &ended, STILL).with_context(|| format!("{name} stands still"))?;
    running.join().map_err(|panic| anyhow!("{name} panicked: {}", panic_message(&*panic)))?
}

/// Waits until the run's thread drops its end of `ended`.
///
/// # Errors
/// If the run adds no event to its trace for `still` of real time.
fn wait_while_it_moves(trace: &Trace, ended: &mpsc::Receiver<()>, still: Duration) -> anyhow::Result<()> {
    let mut before = 0;
    while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(still) {
        let now = trace.events_within(still).context("it holds its trace, and nobody else can add an event")?;
        anyhow::ensure!(
            now != before,
            "nothing more has happened after {now} events: two tasks may wait for one lock; attach a debugger meanwhile"
        );
        before = now;
    }
    Ok(())
}

fn on_this_thread(plan: &Plan, trace: &Trace) -> anyhow::Result<Done> {
    let begun = cpu_ns();
    install_panic_hook();
    let runtime = runtime().context("making the runtime")?;
    let incarnations = (plan.runtime == Runtime::PerNode).then(Incarnations::default);
    let running = run(plan, trace.clone(), incarnations.clone());
    let mut report = match incarnations {
        None => runtime.block_on(running),
        Some(incarnations) => incarnations.block_on(&runtime, running),
    };
    drop(runtime);
    for panic in PANICS.with(Cell::take) {
        // A panicking openraft core is restarted (ARCHITECTURE.md, 5). Our own code must not panic.
        match panic.contains("/openraft-") {
            true => *report.seen.entry("a core of openraft panicked".to_owned()).or_default() += 1,
            false => report.violations.push(Violation { check: "no-panic", at_ms: 0, what: panic }),
        }
    }
    Ok(Done { report, events: trace.take_events(), cpu_ns: cpu_ns() - begun })
}

thread_local! {
    /// The panics of this thread's run. Node tasks catch their panics, so the run continues.
    static PANICS: Cell<Vec<String>> = const { Cell::new(Vec::new()) };
}

/// Records panics for the report instead of printing them.
fn install_panic_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        std::panic::set_hook(Box::new(|panic| {
            let mut panics = PANICS.with(Cell::take);
            panics.push(panic.to_string());
            PANICS.with(|held| held.set(panics));
        }));
    });
}

/// Returns the CPU time of this thread.
fn cpu_ns() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no words".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_adds_no_event_stands_still_and_one_that_ended_does_not() {
        let trace = Trace::new(false);
        let still = Duration::from_millis(1);
        let (alive, ended) = mpsc::sync_channel(1);
        trace.event(Duration::ZERO, None, "begun", &[]);
        let message = wait_while_it_moves(&trace, &ended, still).expect_err("it stands still").to_string();
        assert!(message.contains("after 1 events"), "{message}");
        drop(alive);
        assert!(wait_while_it_moves(&trace, &ended, still).is_ok());
    }
}
