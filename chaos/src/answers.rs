//! The clients' view of a run: latency and failures, as a whole, in calm times and during each
//! step.

use std::io::Read;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::steps::Done;

/// Maximum number of sections of the curve.
const SECTIONS_MAX: i64 = 300;

/// A row that `nethical load --out` has written.
#[derive(Deserialize)]
struct Row {
    /// Time of the answer, as in RFC 3339.
    timestamp: String,
    latency_ms: f64,
    status: String,
}

/// The answers of a period.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Period {
    /// Number of requests.
    pub requests: u64,
    /// Number of requests that ended without a decision.
    pub failed: u64,
    /// Median latency, in milliseconds.
    pub p50_ms: f64,
    /// 95th percentile.
    pub p95_ms: f64,
    /// 99th percentile.
    pub p99_ms: f64,
    /// Longest wait for an answer.
    pub worst_ms: f64,
}

/// The worst of a short section of the run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Section {
    /// Longest wait for an answer, in milliseconds.
    pub worst_ms: f64,
    /// Number of requests that ended without a decision.
    pub failed: u64,
}

/// All answers of a run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Answers {
    /// The whole run.
    pub all: Period,
    /// Requests that no step overlapped.
    pub calm: Period,
    /// Requests during all steps that moved groups.
    pub moving: Period,
    /// Requests during all steps that are outages.
    pub outages: Period,
    /// Requests during each step.
    pub steps: Vec<Period>,
    /// Time of the first answer, in milliseconds since 1970.
    pub from_ms: i64,
    /// Length of a section, in milliseconds.
    pub section_ms: i64,
    /// The run in sections of equal length.
    pub curve: Vec<Section>,
}

/// Latencies that are being collected.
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
        // The nearest rank: the smallest latency that this share of the requests did not exceed.
        let rank = |percent: usize| all.get((all.len() * percent).div_ceil(100).max(1) - 1);
        let at = |percent| rank(percent).copied().map_or(0.0, f64::from);
        let p50_ms = at(50);
        let p95_ms = at(95);
        let p99_ms = at(99);
        let worst_ms = at(100);
        Period { requests: all.len() as u64, failed: self.failed, p50_ms, p95_ms, p99_ms, worst_ms }
    }
}

/// Reads the rows of some clients, and sorts them by the steps. The steps must be in the order of
/// time.
///
/// A request belongs to the last step that overlapped it, because it may have waited for that step.
pub fn read(files: Vec<impl Read>, steps: &[Done]) -> anyhow::Result<Answers> {
    let [mut all, mut calm, mut moving, mut outages]: [Samples; 4] = Default::default();
    let mut during: Vec<Samples> = steps.iter().map(|_| Samples::default()).collect();
    let mut points = Vec::new();
    for row in files.into_iter().flat_map(|file| csv::Reader::from_reader(file).into_deserialize::<Row>()) {
        let Row { timestamp, latency_ms, status } = row.context("reading the answers")?;
        let answered: jiff::Timestamp = timestamp.parse().context("reading the time of an answer")?;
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

/// Returns the time of the first answer, the length of a section, and all sections.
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
    fn a_request_belongs_to_the_step_that_it_may_have_waited_for() {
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
    fn no_answers_are_no_error() {
        let answers = read(vec![rows(&[]).as_bytes()], &[]).expect("a header is enough");
        assert_eq!(answers.all, Period::default());
        assert!(answers.curve.is_empty());
    }

    #[test]
    fn percentiles_are_those_of_the_nearest_rank() {
        let mut collected = Samples::default();
        (1..=200).rev().for_each(|latency| collected.add(f64::from(latency), false));
        let Period { p50_ms, p95_ms, p99_ms, worst_ms, .. } = collected.finish();
        assert_eq!((p50_ms, p95_ms, p99_ms, worst_ms), (100.0, 190.0, 198.0, 200.0));
    }
}
