//! Compares the reports of restores with the clients' journal.
//!
//! The reports split the journal in two. The audit trail must have every decision outside of their
//! gaps, and none within.
#![allow(clippy::disallowed_methods, reason = "reads and writes the files of a run")]

use std::collections::BTreeSet;
use std::io::{BufRead, Write};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Time by which a decision may be dated before the backup that lacks it: it was not committed yet.
const COMMIT_NS: u64 = 1_000_000_000;

/// A restore that has begun an era.
#[derive(Debug, Clone, Serialize)]
pub struct Restore {
    /// Time at which the nodes were killed, in milliseconds since 1970.
    pub disaster_ms: i64,
    /// Time from then until an action was allowed again, in seconds; `None` if none was.
    pub first_verdict_s: Option<f64>,
    /// Its report.
    pub report: RestoreReport,
}

/// The part of `restore-report.json` that is checked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreReport {
    /// The new era.
    pub era: u64,
    partitions: Vec<Gap>,
    limits: Vec<LimitAtRisk>,
}

/// The end of a partition's log in the former era.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Gap {
    partition: u64,
    /// Index of the first entry that is lost.
    kept: u64,
    /// Time up to which the backup had everything.
    until_ns: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct LimitAtRisk {
    tenant: String,
    /// A number and its unit.
    excess_max: String,
}

/// What the gaps have of a journal.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Losses {
    /// Number of decisions in the gaps.
    pub decisions: u64,
    /// Number of allowed actions among them.
    pub allowed: u64,
    /// Number of requests without an answer. Each may have been allowed in a gap.
    pub unanswered: u64,
    /// Longest time from a lost decision to its disaster, in seconds.
    pub longest_s: f64,
    /// A lost decision from a time of which its report says that the backup had everything.
    pub too_early: Option<String>,
    /// Number of actions that were allowed after the last restore.
    pub allowed_since: u64,
}

/// Copies a journal to `kept`, but for the answers in the gaps. Their requests go to `lost`.
pub fn split(
    journal: impl BufRead,
    restores: &[Restore],
    mut kept: impl Write,
    mut lost: impl Write,
) -> anyhow::Result<Losses> {
    let mut losses = Losses::default();
    let mut open = BTreeSet::new();
    let last_era = restores.iter().map(|restore| restore.report.era).max();
    for line in journal.lines() {
        let record: Value = serde_json::from_str(&line?).context("reading the journal")?;
        let request = record["request_id"].as_str().context("a line of the journal has no request")?;
        let Some(id) = record["decision_id"].as_str() else {
            open.insert(request.to_owned());
            writeln!(kept, "{record}")?;
            continue;
        };
        open.remove(request);
        let numbers = id.split('.').map(str::parse).collect::<Result<Vec<u64>, _>>().unwrap_or_default();
        let [partition, era, index] = numbers[..] else { anyhow::bail!("{id} is not the id of a decision") };
        let allowed = u64::from(record["verdict"] == "allow" || record["verdict"] == "restrict");
        let found = restores.iter().filter(|restore| restore.report.era == era + 1).find_map(|restore| {
            let mut gaps = restore.report.partitions.iter();
            gaps.find(|gap| gap.partition == partition && index >= gap.kept).map(|gap| (restore, gap))
        });
        let Some((restore, gap)) = found else {
            losses.allowed_since += if Some(era) == last_era { allowed } else { 0 };
            writeln!(kept, "{record}")?;
            continue;
        };
        let decided_ns = record["decided_at_ns"].as_u64().context("a decision has no time")?;
        losses.decisions += 1;
        losses.allowed += allowed;
        losses.longest_s = losses.longest_s.max(restore.disaster_ms as f64 / 1e3 - decided_ns as f64 / 1e9);
        if gap.until_ns.is_some_and(|until_ns| decided_ns + COMMIT_NS < until_ns) {
            losses.too_early.get_or_insert_with(|| id.to_owned());
        }
        writeln!(lost, "{}", json!({ "event": "sent", "request_id": request, "tenant": "", "agent": "" }))?;
    }
    kept.flush().and(lost.flush())?;
    Ok(Losses { unanswered: open.len() as u64, ..losses })
}

impl Losses {
    /// Fails unless the gaps are as the reports say. `recorded` is the number of their requests
    /// that the audit trail has.
    pub fn require_lost(&self, recorded: u64) -> anyhow::Result<()> {
        ensure!(recorded == 0, "the audit trail has {recorded} of the {} decisions in the gaps", self.decisions);
        let early = self.too_early.as_deref();
        early.map_or(Ok(()), |id| anyhow::bail!("decision {id} is lost, and is older than its gap"))
    }

    /// Fails unless a tenant's limit has counted the `recorded` actions that were allowed, at most
    /// those in the gaps beyond them, and lacks no more than the reports' bounds.
    pub fn require_counted(&self, restores: &[Restore], tenant: &str, used: u64, recorded: u64) -> anyhow::Result<()> {
        let most = recorded + self.allowed + self.unanswered;
        ensure!((recorded..=most).contains(&used), "{used} are charged, and {recorded} to {most} were allowed");
        let limits = restores.iter().flat_map(|restore| &restore.report.limits).filter(|limit| limit.tenant == tenant);
        let bound: u64 = limits.filter_map(|limit| limit.excess_max.split(' ').next()?.parse::<u64>().ok()).sum();
        let lacking = (recorded + self.allowed).saturating_sub(used);
        ensure!(lacking <= bound, "the limit lacks {lacking} actions, and the report's bound is {bound}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restores(excess_max: &str) -> [Restore; 1] {
        let partitions = vec![Gap { partition: 2, kept: 10, until_ns: Some(95_000_000_000) }];
        let limits = vec![LimitAtRisk { tenant: "t".to_owned(), excess_max: excess_max.to_owned() }];
        [Restore { disaster_ms: 100_000, first_verdict_s: None, report: RestoreReport { era: 2, partitions, limits } }]
    }

    /// Splits a journal of allowed actions with these ids and times in seconds.
    fn split_of(decisions: &[(&str, u64)]) -> (Losses, String, String) {
        let line = |(id, at_s): &(&str, u64)| {
            let at_ns = at_s * 1_000_000_000;
            json!({ "request_id": id, "decision_id": id, "verdict": "allow", "decided_at_ns": at_ns }).to_string()
                + "\n"
        };
        let journal: String = decisions.iter().map(line).collect();
        let mut kept = Vec::new();
        let mut lost = Vec::new();
        let losses = split(journal.as_bytes(), &restores("9 actions"), &mut kept, &mut lost).expect("a good journal");
        (losses, String::from_utf8(kept).expect("text"), String::from_utf8(lost).expect("text"))
    }

    #[test]
    fn a_gap_begins_at_its_index_and_has_one_partition_of_one_era() {
        let (losses, kept, lost) = split_of(&[("2.1.9", 94), ("2.1.10", 96), ("3.1.10", 96), ("2.2.10", 120)]);
        assert_eq!(losses, Losses { decisions: 1, allowed: 1, longest_s: 4.0, allowed_since: 1, ..Losses::default() });
        assert_eq!((kept.lines().count(), lost.lines().count()), (3, 1));
        assert!(lost.contains("2.1.10") && !kept.contains("2.1.10"));
    }

    #[test]
    fn a_gap_that_is_too_wide_or_dated_too_late_is_found() {
        let (losses, ..) = split_of(&[("2.1.10", 96)]);
        assert!(losses.require_lost(0).is_ok() && losses.require_lost(1).is_err());
        assert!(split_of(&[("2.1.10", 90)]).0.require_lost(0).is_err());
    }

    #[test]
    fn a_limit_lacks_only_what_the_gaps_have_and_the_report_admits() {
        let losses = Losses { allowed: 5, unanswered: 1, ..Losses::default() };
        let is_good = |used, bound| losses.require_counted(&restores(bound), "t", used, 100).is_ok();
        assert_eq!([99, 100, 106, 107].map(|used| is_good(used, "5 actions")), [false, true, true, false]);
        assert!(!is_good(100, "4 actions"));
    }
}
