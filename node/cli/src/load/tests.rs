//! Tests the load generator against a fake [`Decider`].

use futures::future::BoxFuture;

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ItemAnswer, Verdict};
use nethical_protocol::error::Code;

use super::*;
use crate::load::latency::tests::{decided, failed};

/// A fake decider that responds after `delay` and fails every `fail_every`-th request.
struct Slow {
    delay: Duration,
    fail_every: u64,
    calls: std::sync::atomic::AtomicU64,
}

impl Decider for Slow {
    fn decide(&self, actions: Vec<Action>) -> BoxFuture<'_, Vec<ItemAnswer>> {
        let call = self.calls.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1;
        let bad = self.fail_every > 0 && call.is_multiple_of(self.fail_every);
        Box::pin(async move {
            tokio::time::sleep(self.delay).await;
            let answer = |action: &Action| match bad {
                true => failed(&action.request_id, Code::NoQuorum),
                false => decided(&action.request_id, 1, Verdict::Restrict),
            };
            actions.iter().map(answer).collect()
        })
    }
}

fn slow(delay_ms: u64, fail_every: u64) -> Arc<Slow> {
    Arc::new(Slow { delay: Duration::from_millis(delay_ms), fail_every, calls: Default::default() })
}

fn plan(rps: f64, batch: u64, in_flight: usize, duration_ms: u64) -> LoadPlan {
    LoadPlan {
        generator: Generator::new(1, 10),
        tenant: "t".to_owned(),
        rps,
        batch,
        in_flight,
        warmup: Duration::ZERO,
        duration: Duration::from_millis(duration_ms),
        first_sequence: 0,
    }
}

#[tokio::test]
async fn open_loop_latency_includes_the_time_spent_behind_schedule() {
    // Only one request may be in flight and each takes 20 ms, but 200 requests are due per second.
    // The generator therefore falls further and further behind.
    let result = run_load(slow(20, 0), plan(200.0, 1, 1, 400), Arc::default()).await.expect("driven");
    let latency = result.summary.latency_ms;
    assert!(latency.max > 100.0, "the queueing before sending is hidden: {latency:?}");
    let hint = bottleneck_advice(&build_report(result, 200.0), 1).expect("the load was the limit");
    assert!(hint.contains("raise --in-flight"), "{hint}");
}

#[tokio::test]
async fn large_batches_do_not_hide_that_the_generator_was_the_bottleneck() {
    // As above, 200 requests are due per second, but each has 200 actions.
    let result = run_load(slow(20, 0), plan(40_000.0, 200, 1, 400), Arc::default()).await.expect("driven");
    let hint = bottleneck_advice(&build_report(result, 40_000.0), 1).expect("the load was the limit");
    assert!(hint.contains("raise --in-flight"), "{hint}");
}

#[tokio::test]
async fn the_rate_counts_actions_and_not_requests() {
    let LoadResult { summary, .. } =
        run_load(slow(0, 0), plan(500.0, 10, 64, 500), Arc::default()).await.expect("driven");
    assert_eq!(summary.submitted, 250);
    assert_eq!(summary.verdicts["restrict"], 250);
}

#[tokio::test]
async fn failures_are_counted_and_written_to_the_journal_and_the_csv_file() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let journal = dir.path().join("journal");
    let csv = dir.path().join("rows.csv");
    let files = LoadFiles {
        journal: Some(Journal::create(&journal).expect("new")),
        rows: Some(CsvFile::create(&csv).expect("new")),
    };
    let files = Arc::new(files);
    let result = run_load(slow(0, 4), plan(100.0, 1, 8, 200), files.clone()).await.expect("driven");
    files.rows.as_ref().expect("given").finish().expect("written");
    let report = build_report(result, 100.0);
    assert_eq!((report.summary.submitted, report.summary.failed), (20, 5));
    assert!(!report.pass && report.missed.iter().any(|line| line.contains("25.00 %")), "{:?}", report.missed);
    assert_eq!(crate::load::journal::read(&journal).expect("own journal").len(), 40);
    let text = std::fs::read_to_string(&csv).expect("own file");
    assert!(text.starts_with("agent_id,action_id,timestamp,latency_ms,status,error,violation_detected\n"), "{text}");
    assert_eq!(text.lines().count(), 21);
    assert!(text.contains(",error,no-quorum: test,false") && text.contains(",success,,true"), "{text}");
}

#[tokio::test]
async fn a_closed_loop_respects_the_in_flight_limit() {
    let result = run_load(slow(10, 0), plan(0.0, 1, 4, 200), Arc::default()).await.expect("driven");
    assert!(result.summary.submitted <= 4 * 22, "{}", result.summary.submitted);
    assert!(build_report(result, 0.0).pass);
}

#[tokio::test]
async fn a_closed_loop_is_not_held_back_by_the_timer() {
    // The loop is polled only once, so it would stop at its first wait for a timer.
    let decider = slow(60_000, 0);
    let mut driving = Box::pin(run_load(decider.clone(), plan(0.0, 1, 16, 60_000), Arc::default()));
    assert!(futures::poll!(&mut driving).is_pending());

    // Give each request's task a turn.
    for _ in 0..16 {
        tokio::task::yield_now().await;
    }
    assert_eq!(decider.calls.load(std::sync::atomic::Ordering::Relaxed), 16);
}

#[test]
fn a_run_passes_only_within_its_targets() {
    let good = Latency { p50: 1.0, p95: 199.0, p99: 499.0, max: 900.0 };
    assert!(missed_thresholds(&good, 100.0, 91.0, 0.009).is_empty());
    assert_eq!(missed_thresholds(&Latency { p95: 200.0, ..good }, 100.0, 100.0, 0.0).len(), 1);
    assert_eq!(missed_thresholds(&Latency { p99: 500.0, ..good }, 100.0, 100.0, 0.0).len(), 1);
    assert_eq!(missed_thresholds(&good, 100.0, 89.0, 0.0).len(), 1);
    assert_eq!(missed_thresholds(&good, 100.0, 100.0, 0.01).len(), 1);
}
