//! Verifies the audit trail of a running cluster through any node.
//!
//! The Merkle root of every log is recomputed from its leaves and compared with the signed
//! checkpoint. Verification relies on the logs' public keys, and does not trust the data that the
//! node returns.

use std::collections::{BTreeSet, VecDeque};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use nethical_audit::body;
use nethical_audit::leaf::LeafV1;
use nethical_audit::note::VerifierKey;
use nethical_audit::tree::{self, Frontier};
use nethical_audit::verify::cluster::Claim;
use nethical_audit::verify::eras::Eras;
use nethical_audit::verify::erased::Erased;
use nethical_protocol::api::{GetRawLeaves, GetStatus, GetVerifierKeys, RawLeavesQuery};
use nethical_protocol::ids::{GroupId, LogId};

use super::{BodyCounts, LogKeys, VerifyReport, cluster_log};
use crate::connect::http::Admin;
use crate::output::{Exit, exit_code};

pub mod files;

/// Number of audit leaves per request. A leaf is at most 1 KiB, because it does not include the
/// record's body.
const PAGE_LEAVES: u64 = 1_000;

/// Verifies the logs of the partitions in `only`, or of all partitions if `only` is empty.
pub async fn verify(admin: &Admin, only: &[u32]) -> anyhow::Result<VerifyReport> {
    let keys = admin.call(GetVerifierKeys {}).await?;
    let log_keys = LogKeys::of(&keys)?;
    let groups = if only.is_empty() { logs(&super::keys_of(&keys.vkeys)?, admin).await? } else { only.to_vec() };
    let bar = crate::output::bar(groups.len() as u64, "verifying logs");
    let mut report = VerifyReport { ok: true, ..VerifyReport::default() };
    // First read the cluster log, which contains checkpoints of the partition logs. Logs only grow,
    // so a partition log that is read afterwards contains every leaf that those checkpoints cover.
    let claims = cluster_log::verify(admin, &keys.cluster, &log_keys, &mut report).await?;
    for group in groups {
        let mut log = Log::new(group);
        for era in claims.logs().filter(|id| id.group.0 == group) {
            log.claims.extend(claims.of(era).iter().map(|claim| (era.era, *claim)));
        }
        let fault = verify_log(admin, &mut log, &log_keys).await?;
        report.checkpoints_matched += log.covered;
        report.checkpoints_lost += log.lost;
        let id = LogId { group: GroupId(group), era: log.eras.current() };
        report.add_fetched(id, &log.tree, BodyCounts { erased: log.erased.count(), ..log.bodies }, fault);
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(report)
}

/// Lists the partitions that have an audit log. The partitions are taken from the names of the
/// public keys, which have the form `<cluster>/p/<partition>/<era>`. If no key has such a name,
/// they are taken from the cluster status.
async fn logs(keys: &[VerifierKey], admin: &Admin) -> anyhow::Result<Vec<u32>> {
    let named: BTreeSet<u32> = keys.iter().filter_map(|key| Some(log_of(key.name())?.0)).collect();
    if !named.is_empty() {
        return Ok(named.into_iter().collect());
    }
    let status = admin.call(GetStatus {}).await?;
    Ok(status.groups.iter().map(|group| group.id).filter(|id| *id >= 2).collect())
}

/// Extracts the partition and era from a log's name (its origin), which has the form
/// `<cluster>/p/<partition>/<era>`.
fn log_of(origin: &str) -> Option<(u32, u32)> {
    let mut parts = origin.rsplit('/');
    let era = parts.next()?;
    let group = parts.next()?;
    let p = parts.next()?;
    if p == "p" { Some((group.parse().ok()?, era.parse().ok()?)) } else { None }
}

/// Fetches and verifies one log. Stops at the first entry that fails verification and returns the
/// reason.
async fn verify_log(admin: &Admin, log: &mut Log, keys: &LogKeys) -> anyhow::Result<Option<String>> {
    let name = log.group.to_string();
    let note = admin.request(reqwest::Method::GET, &["v1", "audit", "checkpoint", &name], &[]).text().await?;
    let checkpoint = match keys.open(&note) {
        Ok(checkpoint) => checkpoint,
        Err(error) => {
            return Ok(Some(format!(
                "the log's checkpoint (its signed size and root hash) is invalid: \
            {error}"
            )));
        }
    };
    let Some((_, era)) = log_of(&checkpoint.origin).filter(|(group, _)| *group == log.group) else {
        return Ok(Some(format!(
            "the checkpoint returned for this log belongs to a different log: \
            {}",
            checkpoint.origin
        )));
    };
    let mut most = PAGE_LEAVES;
    while log.entries < checkpoint.size {
        let count = most.min(checkpoint.size - log.entries);
        let query = RawLeavesQuery { from: log.entries, count: Some(count) };
        let page = match admin.call(GetRawLeaves { partition: GroupId(log.group), query }).await {
            Ok(page) => page,
            // The page may contain an entry that no replica can read. Halve the page size to locate
            // that entry.
            Err(error) if exit_code(&error) == Exit::Unhealthy as u8 => match count {
                1 => return Ok(Some(format!("no replica can read this entry: {error}"))),
                _ => {
                    most = count / 2;
                    continue;
                }
            },
            Err(error) => return Err(error),
        };
        if page.from != log.entries || page.leaves.is_empty() || page.leaves.len() as u64 > count {
            let leaves = page.leaves.len();
            let from = page.from;
            return Ok(Some(format!(
                "the node returned the wrong audit records: requested {count}, received {leaves} \
                starting at record {from}"
            )));
        }
        for (position, leaf) in page.leaves.iter().enumerate() {
            if let Err(reason) = log.append(leaf, page.bodies.get(position)) {
                return Ok(Some(reason));
            }
        }
    }
    if log.eras.current() != era {
        return Ok(Some(format!(
            "the checkpoint returned for this log belongs to a different log: \
            {}",
            checkpoint.origin
        )));
    }
    if let Some((_, claim)) = log.claims.front() {
        let reason = format!(
            "audit records are missing: record {} of the cluster log says that this log had {} records, but this log \
             is shorter",
            claim.index, claim.size
        );
        return Ok(Some(reason));
    }
    let differs = log.tree.root() != checkpoint.root;
    Ok(differs.then(|| {
        "the audit records up to this point do not match the signed root hash, so they are corrupt or \
        were altered"
            .to_owned()
    }))
}

/// The state of a log during verification.
#[derive(Default)]
struct Log {
    group: u32,
    eras: Eras,
    entries: u64,
    tree: Frontier,
    /// This log's checkpoints that were found in the cluster log and still have to be checked, in
    /// order. Each is paired with its era, a number that increases with each restore from backup.
    claims: VecDeque<(u32, Claim)>,
    /// Number of checkpoints from the cluster log that match this log.
    covered: u64,
    /// Number of checkpoints from the cluster log that cover leaves which were lost in a restore
    /// from backup.
    lost: u64,
    erased: Erased,
    bodies: BodyCounts,
}

impl Log {
    /// Creates the initial verification state for a partition's log: no leaves have been read, and
    /// there are no checkpoints from the cluster log to check.
    fn new(group: u32) -> Self {
        Self { group, ..Self::default() }
    }

    fn append(&mut self, leaf: &str, stored: Option<&String>) -> Result<(), String> {
        let bytes = STANDARD.decode(leaf).map_err(|_| "the audit record is not valid base64".to_owned())?;
        let decoded = LeafV1::decode(&bytes).map_err(|error| format!("malformed audit record: {error}"))?;
        if (decoded.group, decoded.leaf_index) != (self.group, self.entries) {
            return Err(format!(
                "the wrong audit record is at this position: found record {} of partition \
                {}",
                decoded.leaf_index, decoded.group
            ));
        }
        self.eras.admit(&decoded, &self.tree)?;
        while self.claims.front().is_some_and(|(era, _)| *era < decoded.era) {
            self.claims.pop_front();
            self.lost += 1;
        }
        let stored =
            stored.map(|stored| STANDARD.decode(stored)).transpose().map_err(|_| "the record's body is not base64")?;
        let stored = stored.unwrap_or_default();
        self.erased.take(&decoded, &stored);
        match body::dropped(&stored).map(|dropped| dropped.reason) {
            Some(body::Reason::Erased) => self.bodies.dropped += 1,
            Some(body::Reason::Expired) => self.bodies.expired += 1,
            None => {}
        }
        self.tree.append(tree::leaf_hash(&bytes));
        self.entries += 1;
        if let Some((_, claim)) = self.claims.front().filter(|(_, claim)| claim.size == self.entries) {
            claim.check(&self.tree).map_err(|unheld| unheld.reason)?;
            self.claims.pop_front();
            self.covered += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nethical_audit::leaf::LeafEvent;

    fn leaf(group: u32, leaf_index: u64) -> String {
        let event = LeafEvent::Control { from_rev: 0, to_rev: 1 };
        let leaf = LeafV1 { group, era: 1, leaf_index, now_ns: 1, term: 1, body_commitment: [0; 32], event };
        STANDARD.encode(leaf.encode())
    }

    #[test]
    fn a_leaf_with_the_wrong_index_or_partition_is_reported() {
        let mut log = Log::new(3);
        log.append(&leaf(3, 0), None).expect("the first leaf");
        assert!(log.append(&leaf(3, 2), None).expect_err("a hole").contains("record 2"));
        assert!(log.append(&leaf(4, 1), None).expect_err("a stranger").contains("partition 4"));
        assert!(log.append("AAAA", None).is_err() && log.append("?", None).is_err());
        assert_eq!(log.entries, 1);
    }

    #[test]
    fn the_partition_and_era_are_parsed_from_an_origin() {
        assert_eq!(log_of("demo/p/17/1"), Some((17, 1)));
        assert_eq!(log_of("demo/17/1"), None);
        assert_eq!(log_of("x"), None);
    }
}
