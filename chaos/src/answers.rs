//! Computes the latency and the failures that clients observed during a chaos run. There are
//! statistics for the whole run, for each step (an injected fault or a planned change), and for the
//! steady state, in which no step is running.

use std::io::Read;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::steps::Done;

/// Maximum number of time intervals in the latency chart.
const SECTIONS_MAX: i64 = 300;

/// A row of the CSV file that `nethical load --out` writes.
#[derive(Deserialize)]
struct Row {
    /// Time of the response, in RFC 3339 format.
    timestamp: String,
    latency_ms: f64,
    status: String,
}

/// Request counts and latency percentiles for one period of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Period {
    /// Number of requests.
    pub requests: u64,
    /// Number of requests that ended without a decision.
    pub failed: u64,
    /// Median latency, in milliseconds.
    pub p50_ms: f64,
    /// 95th percentile of the latency, in milliseconds.
    pub p95_ms: f64,
    /// 99th percentile of the latency, in milliseconds.
    pub p99_ms: f64,
    /// Maximum latency, in milliseconds.
    pub worst_ms: f64,
}

/// The maximum latency and the failures in one time interval of the latency chart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Section {
    /// Maximum latency, in milliseconds.
    pub worst_ms: f64,
    /// Number of requests that ended without a decision.
    pub failed: u64,
}

/// Statistics about the responses that clients received during a run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Answers {
    /// All requests of the run.
    pub all: Period,
    /// Requests in steady state: those that were not in flight during any fault or planned change.
    pub calm: Period,
    /// Requests during steps that move partitions between nodes.
    pub moving: Period,
    /// Requests during steps in which the cluster is expected to be unavailable.
    pub outages: Period,
    /// Statistics for the requests during each step of the plan, in the order of the steps.
    pub steps: Vec<Period>,
    /// Time of the first response, in milliseconds since the Unix epoch.
    pub from_ms: i64,
    /// Length of each interval in `curve`, in milliseconds.
    pub section_ms: i64,
    /// The data of the latency chart: the run divided into intervals of equal length.
    pub curve: Vec<Section>,
}

/// Collects the latencies and failures from which a [`Period`] is computed.
#[derive(Default)]
struct Samples {
    latencies_ms: Vec<f32>,
    failed: u64,
}

impl Samples {
    fn add(&mut self, latency_ms: f64, is_failed: bool) {
        self.latencies_ms.push(latency_ms as f32);
        self.failed += u64::from(is_failed);
    }

    fn finish(mut self) -> Period {
        self.latencies_ms.sort_by(f32::total_cmp);
        let all = &self.latencies_ms;
        // Nearest-rank method: a percentile is the smallest latency that the given percentage of
        // requests did not exceed.
        let rank = |percent: usize| all.get((all.len() * percent).div_ceil(100).max(1) - 1);
        let at = |percent| rank(percent).copied().map_or(0.0, f64::from);
        let p50_ms = at(50);
        let p95_ms = at(95);
        let p99_ms = at(99);
        let worst_ms = at(100);
        Period { requests: all.len() as u64, failed: self.failed, p50_ms, p95_ms, p99_ms, worst_ms }
    }
}

/// Reads the CSV files of one or more clients and groups their requests by step. `steps` must be in
/// chronological order.
///
/// A request is attributed to the last step that overlapped with it, because that step may have
/// delayed the request.
pub fn read(files: Vec<impl Read>, steps: &[Done]) -> anyhow::Result<Answers> {
    let [mut all, mut calm, mut moving, mut outages]: [Samples; 4] = Default::default();
    let mut during: Vec<Samples> = steps.iter().map(|_| Samples::default()).collect();
    let mut points = Vec::new();
    for row in files.into_iter().flat_map(|file| csv::Reader::from_reader(file).into_deserialize::<Row>()) {
        let Row { timestamp, latency_ms, status } = row.context("reading the responses")?;
        let answered: jiff::Timestamp = timestamp.parse().context("parsing the timestamp of a response")?;
        let answered_ms = answered.as_millisecond();
        let is_failed = status != "success";
        let sent_ms = answered_ms - latency_ms as i64;
        let last = steps.partition_point(|step| step.from_ms <= answered_ms).checked_sub(1);
        let step = last.filter(|last| sent_ms <= steps[*last].until_ms);
        step.map_or(&mut calm, |step| &mut during[step]).add(latency_ms, is_failed);
        if step.is_some_and(|step| steps[step].deed.moves_groups()) {
            moving.add(latency_ms, is_failed);
        }
        if step.is_some_and(|step| steps[step].deed.is_outage()) {
            outages.add(latency_ms, is_failed);
        }
        all.add(latency_ms, is_failed);
        points.push((answered_ms, latency_ms as f32, is_failed));
    }
    let (from_ms, section_ms, curve) = curve(&points);
    let steps = during.into_iter().map(Samples::finish).collect();
    let [all, calm, moving, outages] = [all, calm, moving, outages].map(Samples::finish);
    Ok(Answers { all, calm, moving, outages, steps, from_ms, section_ms, curve })
}

/// Divides the run into intervals for the latency chart. Returns the time of the first response,
/// the interval length in milliseconds, and the intervals.
fn curve(points: &[(i64, f32, bool)]) -> (i64, i64, Vec<Section>) {
    let times = || points.iter().map(|(at_ms, ..)| *at_ms);
    let (Some(from_ms), Some(until_ms)) = (times().min(), times().max()) else { return (0, 1_000, Vec::new()) };
    let seconds = (until_ms - from_ms) / 1_000 + 1;
    let section_ms = (seconds + SECTIONS_MAX - 1) / SECTIONS_MAX * 1_000;
    let mut sections = vec![Section::default(); ((until_ms - from_ms) / section_ms + 1) as usize];
    for (at_ms, latency_ms, is_failed) in points {
        let section = &mut sections[((at_ms - from_ms) / section_ms) as usize];
        section.worst_ms = section.worst_ms.max(f64::from(*latency_ms));
        section.failed += u64::from(*is_failed);
    }
    (from_ms, section_ms, sections)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::StepKind;

    fn step(from_s: i64, until_s: i64) -> Done {
        let from_ms = from_s * 1_000;
        let until_ms = until_s * 1_000;
        let told = String::new();
        Done { deed: StepKind::Kill, node: Some(1), from_ms, until_ms, took_effect: true, told, back_s: None }
    }

    fn rows(answers: &[(&str, &str, &str)]) -> String {
        let head = "agent_id,action_id,timestamp,latency_ms,status,error,violation_detected\n".to_owned();
        let line = |(time, latency, status): &(&str, &str, &str)| {
            format!("a,r,1970-01-01T00:00:{time}Z,{latency},{status},,false\n")
        };
        head + &answers.iter().map(line).collect::<String>()
    }

    #[test]
    fn a_request_is_attributed_to_the_last_step_that_overlapped_it() {
        let answers =
            rows(&[("05.0", "4.000", "success"), ("12.5", "2000.000", "success"), ("16.0", "3000.000", "error")]);
        let other = rows(&[("19.9", "5.000", "success")]);
        let answers =
            read(vec![answers.as_bytes(), other.as_bytes()], &[step(12, 14), step(30, 31)]).expect("good rows");
        assert_eq!((answers.all.requests, answers.calm.requests), (4, 2));
        assert_eq!((answers.steps[0].requests, answers.steps[0].failed, answers.steps[1].requests), (2, 1, 0));
        assert_eq!((answers.all.p50_ms, answers.all.worst_ms, answers.calm.worst_ms), (5.0, 3_000.0, 5.0));
        assert_eq!((answers.from_ms, answers.section_ms, answers.curve.len()), (5_000, 1_000, 15));
        assert_eq!(answers.curve[11], Section { worst_ms: 3_000.0, failed: 1 });
    }

    #[test]
    fn a_file_without_responses_is_not_an_error() {
        let answers = read(vec![rows(&[]).as_bytes()], &[]).expect("a header is enough");
        assert_eq!(answers.all, Period::default());
        assert!(answers.curve.is_empty());
    }

    #[test]
    fn percentiles_use_the_nearest_rank_method() {
        let mut collected = Samples::default();
        (1..=200).rev().for_each(|latency| collected.add(f64::from(latency), false));
        let Period { p50_ms, p95_ms, p99_ms, worst_ms, .. } = collected.finish();
        assert_eq!((p50_ms, p95_ms, p99_ms, worst_ms), (100.0, 190.0, 198.0, 200.0));
    }
}
