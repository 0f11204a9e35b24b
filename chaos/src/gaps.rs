//! Compares the reports of restores from backup with the clients' journal.
//!
//! A restore report lists a gap for each partition: the last log records, which the restore could
//! not recover. A decision inside a gap must be absent from the audit trail. Every other decision
//! in the journal must be present.
//!
//! Each restore starts a new era, and a decision id contains the era in which the decision was
//! made.
#![allow(clippy::disallowed_methods, reason = "reads and writes the files of a run")]

use std::collections::BTreeSet;
use std::io::{BufRead, Write};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Allowance for commit latency, in nanoseconds. A decision that is made just before a backup may
/// be committed just after it, and is then missing from the backup. The checks accept the loss of a
/// decision that was made up to this long before the backup.
const COMMIT_LATENCY_NS: u64 = 1_000_000_000;

/// One restore of the cluster from its backup.
#[derive(Debug, Clone, Serialize)]
pub struct Restore {
    /// Time at which the nodes were killed, in milliseconds since the Unix epoch.
    pub disaster_ms: i64,
    /// Seconds from killing the nodes until an action was allowed again, or `None` if no action was
    /// allowed.
    pub first_verdict_s: Option<f64>,
    /// The report that the restore wrote.
    pub report: RestoreReport,
}

/// The fields of `restore-report.json` that the checks need.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreReport {
    /// Number of the era that the restore started. An era lasts until the next restore.
    pub era: u64,
    /// Number of the era that the restore ended.
    pub former_era: u64,
    partitions: Vec<Gap>,
    limits: Vec<LimitAtRisk>,
}

/// The records at the end of a partition's log that were lost in a restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Gap {
    partition: u64,
    /// Number of recovered entries, which is also the index of the first lost entry.
    recovered: u64,
    /// Time up to which the backup was complete, in nanoseconds since the Unix epoch.
    until_ns: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct LimitAtRisk {
    tenant: String,
    /// Maximum amount by which the limit can be exceeded because the restore lost some of its
    /// usage. The value is a number followed by its unit.
    excess_max: String,
}

/// Statistics about the decisions that clients received but that were lost in a restore.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Losses {
    /// Number of lost decisions.
    pub decisions: u64,
    /// Number of lost decisions that allowed their action.
    pub allowed: u64,
    /// Number of requests without a response. The cluster may have allowed any of these requests
    /// and then lost the decision in a restore.
    pub unanswered: u64,
    /// Age of the oldest lost decision at the time when the nodes were killed, in seconds.
    pub oldest_age_s: f64,
    /// The id of a lost decision that should have been in the backup. The restore report claims
    /// that the backup was still complete after this decision was made.
    pub lost_despite_backup: Option<String>,
    /// Number of actions that were allowed after the last restore.
    pub allowed_after_restore: u64,
}

/// Splits the journal of `tenant` into two. For each decision that was lost in one of the `restores`,
/// writes only the request to `lost`. All other lines are copied to `retained`.
pub fn split_journal(
    journal: impl BufRead,
    tenant: &str,
    restores: &[Restore],
    mut retained: impl Write,
    mut lost: impl Write,
) -> anyhow::Result<Losses> {
    let mut losses = Losses::default();
    let mut unanswered_requests = BTreeSet::new();
    let last_era = restores.iter().map(|restore| restore.report.era).max();
    for line in journal.lines() {
        let record: Value = serde_json::from_str(&line?).context("reading the journal")?;
        let request = record["request_id"].as_str().context("a journal line has no request id")?;
        let Some(id) = record["decision_id"].as_str() else {
            unanswered_requests.insert(request.to_owned());
            writeln!(retained, "{record}")?;
            continue;
        };
        unanswered_requests.remove(request);
        let numbers = id.split('.').map(str::parse).collect::<Result<Vec<u64>, _>>().unwrap_or_default();
        let [partition, era, index] = numbers[..] else { anyhow::bail!("{id} is not a valid decision id") };
        let allowed = u64::from(record["verdict"] == "allow" || record["verdict"] == "restrict");
        let containing_gap = restores.iter().filter(|restore| restore.report.former_era == era).find_map(|restore| {
            let mut gaps = restore.report.partitions.iter();
            gaps.find(|gap| gap.partition == partition && index >= gap.recovered).map(|gap| (restore, gap))
        });
        let Some((restore, gap)) = containing_gap else {
            losses.allowed_after_restore += if Some(era) == last_era { allowed } else { 0 };
            writeln!(retained, "{record}")?;
            continue;
        };
        let decided_ns = record["decided_at_ns"].as_u64().context("a decision has no timestamp")?;
        losses.decisions += 1;
        losses.allowed += allowed;
        losses.oldest_age_s = losses.oldest_age_s.max(restore.disaster_ms as f64 / 1e3 - decided_ns as f64 / 1e9);
        if gap.until_ns.is_some_and(|until_ns| decided_ns + COMMIT_LATENCY_NS < until_ns) {
            losses.lost_despite_backup.get_or_insert_with(|| id.to_owned());
        }
        writeln!(lost, "{}", json!({ "event": "sent", "request_id": request, "tenant": tenant, "agent": "" }))?;
    }
    retained.flush().and(lost.flush())?;
    Ok(Losses { unanswered: unanswered_requests.len() as u64, ..losses })
}

impl Losses {
    /// Checks that the restore reports describe the losses accurately. The audit trail must not
    /// contain any decision that was reported as lost, and `recorded` is the number that it does
    /// contain. Also, no decision may be lost from the period for which the backup was reported as
    /// complete.
    pub fn require_lost(&self, recorded: u64) -> anyhow::Result<()> {
        ensure!(
            recorded == 0,
            "{recorded} of the {} decisions that a restore reported as lost are in the audit trail",
            self.decisions
        );
        let lost_id = self.lost_despite_backup.as_deref();
        lost_id.map_or(Ok(()), |id| {
            anyhow::bail!("decision {id} was lost, but it is older than the period that the restore reported as lost")
        })
    }

    /// Checks the usage `used` of a tenant's limit after a restore.
    ///
    /// `recorded` is the number of allowed actions in the audit trail. The usage must be at least
    /// `recorded`. It may be higher by one for each allowed action that was lost, and by one for
    /// each unanswered request. The restore reports also give an upper bound on the allowed actions
    /// that the limit failed to count, and that bound must hold.
    pub fn require_counted(&self, restores: &[Restore], tenant: &str, used: u64, recorded: u64) -> anyhow::Result<()> {
        let used_max = recorded + self.allowed + self.unanswered;
        ensure!(
            (recorded..=used_max).contains(&used),
            "the limit's usage is {used} actions, but between {recorded} and {used_max} actions were allowed"
        );
        let limits = restores.iter().flat_map(|restore| &restore.report.limits).filter(|limit| limit.tenant == tenant);
        let bound: u64 = limits.filter_map(|limit| limit.excess_max.split(' ').next()?.parse::<u64>().ok()).sum();
        let uncounted = (recorded + self.allowed).saturating_sub(used);
        ensure!(
            uncounted <= bound,
            "the limit did not count {uncounted} allowed actions, but the restores reported at most {bound}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restores(excess_max: &str) -> [Restore; 1] {
        let partitions = vec![Gap { partition: 2, recovered: 10, until_ns: Some(95_000_000_000) }];
        let limits = vec![LimitAtRisk { tenant: "t".to_owned(), excess_max: excess_max.to_owned() }];
        [Restore {
            disaster_ms: 100_000,
            first_verdict_s: None,
            report: RestoreReport { era: 2, former_era: 1, partitions, limits },
        }]
    }

    /// Runs `split` on a journal of allowed actions. Each action is a decision id and a time in
    /// seconds.
    fn split_of(decisions: &[(&str, u64)]) -> (Losses, String, String) {
        let line = |(id, at_s): &(&str, u64)| {
            let at_ns = at_s * 1_000_000_000;
            json!({ "request_id": id, "decision_id": id, "verdict": "allow", "decided_at_ns": at_ns }).to_string()
                + "\n"
        };
        let journal: String = decisions.iter().map(line).collect();
        let mut retained = Vec::new();
        let mut lost = Vec::new();
        let losses = split_journal(journal.as_bytes(), "t", &restores("9 actions"), &mut retained, &mut lost)
            .expect("a good journal");
        (losses, String::from_utf8(retained).expect("text"), String::from_utf8(lost).expect("text"))
    }

    #[test]
    fn a_gap_starts_at_its_index_and_covers_one_partition_in_one_era() {
        let (losses, retained, lost) = split_of(&[("2.1.9", 94), ("2.1.10", 96), ("3.1.10", 96), ("2.2.10", 120)]);
        assert_eq!(
            losses,
            Losses { decisions: 1, allowed: 1, oldest_age_s: 4.0, allowed_after_restore: 1, ..Losses::default() }
        );
        assert_eq!((retained.lines().count(), lost.lines().count()), (3, 1));
        assert!(lost.contains("2.1.10") && !retained.contains("2.1.10"));
    }

    #[test]
    fn a_lost_request_names_the_tenant_whose_records_are_compared() {
        let (_, _, lost) = split_of(&[("2.1.10", 96)]);
        let request: Value = serde_json::from_str(&lost).expect("one line");
        assert_eq!(request["tenant"], "t");
    }

    #[test]
    fn a_gap_that_is_too_wide_or_dated_too_late_is_detected() {
        let (losses, ..) = split_of(&[("2.1.10", 96)]);
        assert!(losses.require_lost(0).is_ok() && losses.require_lost(1).is_err());
        assert!(split_of(&[("2.1.10", 90)]).0.require_lost(0).is_err());
    }

    #[test]
    fn a_limit_may_only_omit_actions_in_the_gaps_up_to_the_reported_bound() {
        let losses = Losses { allowed: 5, unanswered: 1, ..Losses::default() };
        let passed = |used, bound| losses.require_counted(&restores(bound), "t", used, 100).is_ok();
        assert_eq!([99, 100, 106, 107].map(|used| passed(used, "5 actions")), [false, true, true, false]);
        assert!(!passed(100, "4 actions"));
    }
}
