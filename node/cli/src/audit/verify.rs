//! Verifies the audit trail of a running cluster through any node.
//!
//! The Merkle root of every log is recomputed from its leaves and compared with the signed
//! checkpoint. That checkpoint covers every acknowledged record. Without a leader, a partition is
//! verified as far as one of its replicas has it, and is reported as missing.
//!
//! A restore can leave a gap of lost records. The roots of the gap's tiles (blocks of 256 leaves)
//! survive and take the place of its leaves, so the other records are still checked against the
//! signed root. A gap is always reported, and is accepted only if the log records a later restore.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use nethical_audit::body;
use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_audit::note::VerifierKey;
use nethical_audit::publish::Resource;
use nethical_audit::tree::{self, Frontier, Hash, TILE_LEAVES};
use nethical_audit::verify::cluster::Claim;
use nethical_audit::verify::eras::Eras;
use nethical_audit::verify::erased::ErasureTracker;
use nethical_protocol::api::{GetRawLeaves, GetStatus, GetVerifierKeys, LostRecords, RawLeaves, RawLeavesQuery};
use nethical_protocol::error::Code;
use nethical_protocol::ids::{GroupId, LogId};

use super::{BodyCounts, LogKeys, VerifyReport, cluster_log};
use crate::connect::http::AdminClient;
use crate::connect::outages::Retries;
use crate::output::{Exit, ExitError, eprint_line, exit_code};

pub mod files;

/// Number of audit leaves per request. A leaf is at most 1 KiB, because it does not include the
/// record's body.
const PAGE_LEAVES: u64 = 1_000;

/// Verifies the logs of the partitions in `selected`, or of all partitions if `selected` is empty. If there are
/// `trusted` keys, every log must be signed by one of them or by a successor.
pub async fn verify(admin: &AdminClient, selected: &[u32], trusted: &[VerifierKey]) -> anyhow::Result<VerifyReport> {
    let keys = admin.call(GetVerifierKeys {}).await?;
    let mut log_keys = LogKeys::from_verifier_keys(&keys)?;
    if !trusted.is_empty() {
        log_keys.restrict_to(trusted);
    }
    let groups = if selected.is_empty() {
        list_partitions(&super::parse_verifier_keys(&keys.vkeys)?, admin).await?
    } else {
        selected.to_vec()
    };

    let bar = crate::output::progress_bar(groups.len() as u64, "verifying logs");
    let mut report = VerifyReport { ok: true, ..VerifyReport::default() };
    // First read the cluster log, which contains checkpoints of the partition logs. Logs only grow,
    // so a partition log that is read afterwards contains every leaf that those checkpoints cover.
    let claims = cluster_log::verify(admin, &keys.cluster, &log_keys, &mut report).await?;

    let mut retries = Retries::default();
    for group in groups {
        let mut log = LogVerifier::new(group);
        for era_log in claims.logs().filter(|id| id.group.0 == group) {
            log.claims.extend(claims.for_log(era_log).iter().map(|claim| (era_log.era, *claim)));
        }
        let verified = verify_log(admin, &mut log, &log_keys, &mut retries).await;
        bar.inc(1);

        if verified.is_err() || log.may_lag {
            report.missing_partitions.push(group);
        }
        let failure = match verified {
            Err(error) if is_temporary(&error) => {
                eprint_line(&format!("warning: partition {group} was not verified: {error:#}"));
                continue;
            }
            verified => verified?,
        };

        if log.may_lag {
            report.checkpoints_unchecked += log.claims.len() as u64;
        }
        report.checkpoints_matched += log.matched_claims;
        report.checkpoints_lost += log.lost_claims;
        report.lost_records.append(&mut log.gaps);
        report.lost_records.append(&mut log.placeholders);
        let id = LogId { group: GroupId(group), era: log.eras.current() };
        report.add_fetched(id, &log.tree, BodyCounts { erased: log.erased.erased_count(), ..log.bodies }, failure);
    }
    bar.finish_and_clear();

    if selected.is_empty() {
        report.record_absent_partitions(&claims);
    }
    // With trusted keys, no other key was accepted, so a log that passed is authenticated entirely.
    for log in report.logs.iter_mut().filter(|log| log.ok && !trusted.is_empty()) {
        log.authenticated_entries = log.entries;
    }
    Ok(report)
}

/// Returns `true` if a node could not serve a request for a reason other than damaged data.
fn is_temporary(error: &anyhow::Error) -> bool {
    let exit_cause = error.chain().find_map(|cause| cause.downcast_ref::<ExitError>());
    exit_cause.is_some_and(|exit_cause| {
        exit_cause.exit == Exit::Unhealthy && exit_cause.code.as_deref() != Some(Code::Internal.as_str())
    })
}

/// Fetches a checkpoint that covers all acknowledged records of a log. If the retries end without one, it
/// returns the published checkpoint of any replica, and marks the log as possibly lagging.
async fn fetch_checkpoint(admin: &AdminClient, log: &mut LogVerifier, retries: &mut Retries) -> anyhow::Result<String> {
    let partition = log.group.to_string();
    loop {
        let request = admin.request(reqwest::Method::GET, &["v1", "audit", "checkpoint", &partition], &[]);
        // All logs share `retries`, so that an outage does not delay the command once for each partition.
        let fetched = request.probe().text().await;
        if !fetched.as_ref().is_err_and(is_temporary) {
            return fetched;
        }
        if !retries.pause().await {
            log.may_lag = true;
            return admin.request(reqwest::Method::GET, &["log", &partition, "checkpoint"], &[]).probe().text().await;
        }
    }
}

/// Lists the partitions that have an audit log. The partitions are taken from the names of the
/// public keys, which have the form `<cluster>/p/<partition>/<era>`. If no key has such a name,
/// they are taken from the cluster status.
async fn list_partitions(keys: &[VerifierKey], admin: &AdminClient) -> anyhow::Result<Vec<u32>> {
    let partitions: BTreeSet<u32> = keys.iter().filter_map(|key| Some(parse_origin(key.name())?.0)).collect();
    if !partitions.is_empty() {
        return Ok(partitions.into_iter().collect());
    }
    let status = admin.call(GetStatus {}).await?;
    // Groups 0 and 1 are not partitions.
    Ok(status.groups.iter().map(|group| group.id).filter(|id| *id >= 2).collect())
}

/// Extracts the partition and era from a log's name (its origin), which has the form
/// `<cluster>/p/<partition>/<era>`.
fn parse_origin(origin: &str) -> Option<(u32, u32)> {
    let mut parts = origin.rsplit('/');
    let era = parts.next()?;
    let group = parts.next()?;
    let marker = parts.next()?;
    if marker == "p" { Some((group.parse().ok()?, era.parse().ok()?)) } else { None }
}

/// Fetches and verifies one log. Stops at the first entry that fails verification and returns the
/// reason.
async fn verify_log(
    admin: &AdminClient,
    log: &mut LogVerifier,
    keys: &LogKeys,
    retries: &mut Retries,
) -> anyhow::Result<Option<String>> {
    let partition = log.group.to_string();
    let note = fetch_checkpoint(admin, log, retries).await?;
    let checkpoint = match keys.verify_checkpoint(&note) {
        Ok(checkpoint) => checkpoint,
        Err(error) => {
            return Ok(Some(format!(
                "the log's checkpoint (its signed size and root hash) is invalid: \
            {error}"
            )));
        }
    };
    let Some((_, era)) = parse_origin(&checkpoint.origin).filter(|(group, _)| *group == log.group) else {
        return Ok(Some(format!(
            "the checkpoint returned for this log belongs to a different log: \
            {}",
            checkpoint.origin
        )));
    };

    let mut page_size = PAGE_LEAVES;
    while log.entries < checkpoint.size {
        let count = page_size.min(checkpoint.size - log.entries);
        let query = RawLeavesQuery { from: log.entries, count: Some(count) };
        let request = admin.prepare(&GetRawLeaves { partition: GroupId(log.group), query });
        let page: RawLeaves = match request.probe().json().await {
            Ok(page) => page,
            // The page may contain an entry that no replica can read. Halve the page size to locate
            // that entry.
            Err(error) if exit_code(&error) == Exit::Unhealthy as u8 => match count {
                1 if is_temporary(&error) => {
                    if !retries.pause().await {
                        return Err(error);
                    }
                    continue;
                }
                1 => return Ok(Some(format!("no replica can read this entry: {error}"))),
                _ => {
                    page_size = count / 2;
                    continue;
                }
            },
            Err(error) => return Err(error),
        };
        // A failure may have been temporary, so the page size grows again after each success.
        page_size = (page_size * 2).min(PAGE_LEAVES);

        if let Some(lost) = page.lost_records.first() {
            let skipped = match log.gap_tiles(lost, checkpoint.size) {
                Ok(tiles) => log.skip_gap(*lost, &fetch_tile_roots(admin, &partition, tiles).await?),
                Err(reason) => Err(reason),
            };
            if let Err(reason) = skipped {
                return Ok(Some(reason));
            }
            continue;
        }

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
    Ok(check_final_state(log, &checkpoint, era))
}

/// Compares a completely read log with its `checkpoint`, which is from `era`. Returns the reason if
/// they do not match.
fn check_final_state(log: &LogVerifier, checkpoint: &Checkpoint, era: u32) -> Option<String> {
    if let Err(reason) = log.check_gaps() {
        return Some(reason);
    }
    let last_era = log.eras.current();
    if last_era < era {
        return Some(format!(
            "audit records are missing: the log ends in era {last_era}, but its checkpoint is from era {era} (each \
             restore from backup starts an era)"
        ));
    }
    if last_era > era {
        return Some(format!(
            "the checkpoint returned for this log belongs to a different log: \
            {}",
            checkpoint.origin
        ));
    }
    // A checkpoint of the cluster log that is still unchecked covers more leaves than this log has.
    // That is expected only if the replica lags.
    if !log.may_lag
        && let Some((_, claim)) = log.claims.front()
    {
        let reason = format!(
            "audit records are missing: record {} of the cluster log says that this log had {} records, but this log \
             is shorter",
            claim.index, claim.size
        );
        return Some(reason);
    }
    let is_root_mismatch = log.tree.root() != checkpoint.root;
    is_root_mismatch.then(|| {
        "the audit records up to this point do not match the signed root hash, so they are corrupt or \
        were altered"
            .to_owned()
    })
}

/// Fetches the root hashes of a range of tiles. They are the hashes at level 1 of the published
/// tree. The result is shorter than the range if the node returns too few hashes.
async fn fetch_tile_roots(admin: &AdminClient, partition: &str, tiles: Range<u64>) -> anyhow::Result<Vec<Hash>> {
    let mut roots = Vec::new();
    for index in tiles.start / TILE_LEAVES..tiles.end.div_ceil(TILE_LEAVES) {
        let first = index * TILE_LEAVES;
        let width = (tiles.end - first).min(TILE_LEAVES);
        let path = Resource::Tile { level: 1, index, width: width as u16 }.path();
        let segments: Vec<&str> = ["log", partition].into_iter().chain(path.split('/')).collect();
        let bytes = admin.request(reqwest::Method::GET, &segments, &[]).bytes().await?;
        let hashes = bytes.chunks_exact(size_of::<Hash>()).filter_map(|hash| Hash::try_from(hash).ok());
        roots.extend(hashes.take(width as usize).skip(tiles.start.saturating_sub(first) as usize));
    }
    Ok(roots)
}

/// The state of a log during verification.
#[derive(Default)]
struct LogVerifier {
    group: u32,
    /// Whether the checkpoint is from a replica that may lack the newest records.
    may_lag: bool,
    eras: Eras,
    entries: u64,
    tree: Frontier,
    /// This log's checkpoints that were found in the cluster log and still have to be checked, in
    /// order. Each is paired with its era.
    claims: VecDeque<(u32, Claim)>,
    /// Number of checkpoints from the cluster log that match this log.
    matched_claims: u64,
    /// Number of checkpoints from the cluster log that cover leaves which were lost in a restore
    /// from backup.
    lost_claims: u64,
    /// The ranges that the node reported as permanently lost, in order.
    gaps: Vec<LostRecords>,
    /// The ranges for which the log has placeholders instead of records, in order.
    placeholders: Vec<LostRecords>,
    /// Index of the leaf that started the most recent era.
    era_opened_at: u64,
    erased: ErasureTracker,
    bodies: BodyCounts,
}

impl LogVerifier {
    /// Creates the initial verification state for a partition's log: no leaves have been read, and
    /// there are no checkpoints from the cluster log to check.
    fn new(group: u32) -> Self {
        Self { group, ..Self::default() }
    }

    /// Returns the tiles of a lost range. Fails unless the range consists of whole tiles, starts at
    /// the next leaf, and is within the `size` leaves that the checkpoint covers.
    fn gap_tiles(&self, lost: &LostRecords, size: u64) -> Result<Range<u64>, String> {
        let is_next = (lost.partition, lost.first) == (self.group, self.entries);
        let is_within = (lost.first..size).contains(&lost.last);
        let is_aligned = lost.first.is_multiple_of(TILE_LEAVES) && lost.last % TILE_LEAVES == TILE_LEAVES - 1;
        if !(is_next && is_within && is_aligned) {
            return Err(format!("the node reported an invalid range of lost records: {} to {}", lost.first, lost.last));
        }
        Ok(lost.first / TILE_LEAVES..(lost.last + 1) / TILE_LEAVES)
    }

    /// Skips a range that [`LogVerifier::gap_tiles`] has accepted, given the roots of its tiles.
    fn skip_gap(&mut self, lost: LostRecords, roots: &[Hash]) -> Result<(), String> {
        let end = lost.last + 1;
        if roots.len() as u64 != (end - lost.first) / TILE_LEAVES {
            return Err(format!("the node did not return the hashes of lost records {} to {}", lost.first, lost.last));
        }
        roots.iter().for_each(|root| self.tree.append_subtree(*root, TILE_LEAVES.ilog2()));
        self.entries = end;
        self.gaps.push(lost);

        // Checkpoints that end within the gap can no longer be checked.
        let claim_count = self.claims.len();
        self.claims.retain(|(_, claim)| claim.size > end);
        self.lost_claims += (claim_count - self.claims.len()) as u64;
        Ok(())
    }

    /// Fails unless a restore follows every gap. Only a restore can accept a loss, so a node cannot
    /// hide newer records by reporting them as lost.
    fn check_gaps(&self) -> Result<(), String> {
        match self.gaps.last() {
            Some(LostRecords { first, last, .. }) if *last >= self.era_opened_at => Err(format!(
                "the node reported records {first} to {last} as lost in a restore, but the log has no later restore"
            )),
            _ => Ok(()),
        }
    }

    /// Verifies the next leaf and adds it to the tree. The leaf and its body are in base64. If a
    /// checkpoint from the cluster log ends at this leaf, it is checked too.
    fn append(&mut self, leaf: &str, stored_body: Option<&String>) -> Result<(), String> {
        let bytes = STANDARD.decode(leaf).map_err(|_| "the audit record is not valid base64".to_owned())?;
        let decoded = LeafV1::decode(&bytes).map_err(|error| format!("malformed audit record: {error}"))?;
        if (decoded.group, decoded.leaf_index) != (self.group, self.entries) {
            return Err(format!(
                "the wrong audit record is at this position: found record {} of partition \
                {}",
                decoded.leaf_index, decoded.group
            ));
        }

        if let LeafEvent::Lost { hash } = decoded.event {
            LostRecords::add(&mut self.placeholders, self.group, self.entries);
            return self.append_hash(hash);
        }
        if [self.gaps.last(), self.placeholders.last()].into_iter().flatten().any(|gap| gap.last + 1 == self.entries) {
            self.eras.resume_after_gap(&decoded);
        }
        self.eras.check_next(&decoded, &self.tree)?;
        if matches!(decoded.event, LeafEvent::EraOpened { .. }) {
            self.era_opened_at = self.entries;
        }
        // A checkpoint of an earlier era that is still unchecked covers leaves that the restore
        // lost.
        while self.claims.front().is_some_and(|(era, _)| *era < decoded.era) {
            self.claims.pop_front();
            self.lost_claims += 1;
        }

        let stored_body = stored_body
            .map(|stored_body| STANDARD.decode(stored_body))
            .transpose()
            .map_err(|_| "the record's body is not base64")?;
        let stored_body = stored_body.unwrap_or_default();
        self.erased.process_record(&decoded, &stored_body);
        match body::decode_placeholder(&stored_body).map(|dropped| dropped.reason) {
            Some(body::DropReason::Erased) => self.bodies.dropped += 1,
            Some(body::DropReason::Expired) => self.bodies.expired += 1,
            None => {}
        }

        self.append_hash(tree::leaf_hash(&bytes))
    }

    fn append_hash(&mut self, hash: Hash) -> Result<(), String> {
        self.tree.append(hash);
        self.entries += 1;
        if let Some((_, claim)) = self.claims.front().filter(|(_, claim)| claim.size == self.entries) {
            claim.check(&self.tree).map_err(|false_claim| false_claim.reason)?;
            self.claims.pop_front();
            self.matched_claims += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nethical_audit::note::Signer;
    use nethical_protocol::api::RawLeaves;
    use parking_lot::Mutex;
    use reqwest::StatusCode;

    use super::*;
    use crate::serve::{Response, respond, serve};

    fn leaf(group: u32, leaf_index: u64) -> String {
        let event = LeafEvent::Control { from_rev: 0, to_rev: 1 };
        let leaf = LeafV1 { group, era: 1, leaf_index, now_ns: 1, term: 1, body_commitment: [0; 32], event };
        STANDARD.encode(leaf.encode())
    }

    #[test]
    fn a_leaf_with_the_wrong_index_or_partition_is_reported() {
        let mut log = LogVerifier::new(3);
        log.append(&leaf(3, 0), None).expect("the first leaf");
        assert!(log.append(&leaf(3, 2), None).expect_err("a hole").contains("record 2"));
        assert!(log.append(&leaf(4, 1), None).expect_err("a stranger").contains("partition 4"));
        assert!(log.append("AAAA", None).is_err() && log.append("?", None).is_err());
        assert_eq!(log.entries, 1);
    }

    #[test]
    fn a_log_that_ends_before_the_era_of_its_checkpoint_is_reported_as_incomplete() {
        let mut log = LogVerifier::new(3);
        log.append(&leaf(3, 0), None).expect("the first leaf");
        let checkpoint = Checkpoint { origin: "zoo/p/3/2".to_owned(), size: 1, root: log.tree.root() };
        let reason = check_final_state(&log, &checkpoint, 2).expect("a failure");
        assert!(reason.starts_with("audit records are missing"), "{reason}");
    }

    const GAP: LostRecords = LostRecords { partition: 3, first: 0, last: 255 };

    fn leaf_in(era: u32, leaf_index: u64, event: LeafEvent) -> String {
        let leaf = LeafV1 { group: 3, era, leaf_index, now_ns: 1, term: 1, body_commitment: [0; 32], event };
        STANDARD.encode(leaf.encode())
    }

    #[test]
    fn verification_continues_after_a_gap_only_with_the_right_hashes() {
        let mut whole = LogVerifier::new(3);
        (0..256).for_each(|index| whole.append(&leaf(3, index), None).expect("a leaf"));
        let root = whole.tree.root();
        let restore = leaf_in(2, 256, LeafEvent::EraOpened { old_size: 256, old_root: root });
        whole.append(&restore, None).expect("a restore");

        let mut log = LogVerifier::new(3);
        log.claims.push_back((1, Claim { index: 0, size: 100, root: [1; 32] }));
        log.claims.push_back((2, Claim { index: 1, size: 257, root: whole.tree.root() }));
        log.skip_gap(GAP, &[root]).expect("one tile");
        log.append(&restore, None).expect("the restore matches the tree");
        assert_eq!((log.check_gaps(), log.lost_claims, log.matched_claims), (Ok(()), 1, 1));

        let mut forged = LogVerifier::new(3);
        assert!(forged.skip_gap(GAP, &[]).is_err());
        forged.skip_gap(GAP, &[[9; 32]]).expect("one tile");
        assert!(forged.append(&restore, None).is_err());
    }

    #[test]
    fn a_gap_may_hide_the_start_of_an_era_but_needs_a_later_restore() {
        let control = || LeafEvent::Control { from_rev: 0, to_rev: 1 };
        let mut log = LogVerifier::new(3);
        log.skip_gap(GAP, &[[9; 32]]).expect("one tile");
        log.append(&leaf_in(2, 256, control()), None).expect("era 2 started in the gap");
        assert!(log.append(&leaf_in(3, 257, control()), None).is_err(), "era 3 did not start in the gap");
        assert!(log.check_gaps().expect_err("records are hidden").contains("no later restore"));

        let opened = LeafEvent::EraOpened { old_size: 257, old_root: log.tree.root() };
        log.append(&leaf_in(3, 257, opened), None).expect("a restore");
        assert_eq!(log.check_gaps(), Ok(()));
    }

    #[test]
    fn a_gap_must_consist_of_the_next_whole_tiles_within_the_checkpoint() {
        let mut log = LogVerifier::new(3);
        assert_eq!(log.gap_tiles(&GAP, 600), Ok(0..1));
        for (partition, first, last) in [(4, 0, 255), (3, 256, 511), (3, 0, 99), (3, 0, 767), (3, 0, u64::MAX)] {
            assert!(log.gap_tiles(&LostRecords { partition, first, last }, 600).is_err(), "{first} to {last}");
        }
        log.append(&leaf(3, 0), None).expect("a leaf");
        assert!(log.gap_tiles(&LostRecords { first: 1, ..GAP }, 600).is_err());
    }

    #[test]
    fn the_partition_and_era_are_parsed_from_an_origin() {
        assert_eq!(parse_origin("demo/p/17/1"), Some((17, 1)));
        assert_eq!(parse_origin("demo/17/1"), None);
        assert_eq!(parse_origin("x"), None);
    }

    /// Responds to a request for leaves of partition 3, and records its page size. The first request
    /// fails.
    fn serve_page(query: &str, page_sizes: &mut Vec<u64>) -> Response {
        let parameter = |prefix: &str| -> u64 {
            let value = query.split('&').find_map(|pair| pair.strip_prefix(prefix));
            value.expect("a parameter").parse().expect("a number")
        };
        let from = parameter("from=");
        let count = parameter("count=");
        page_sizes.push(count);
        if page_sizes.len() == 1 {
            return respond(StatusCode::SERVICE_UNAVAILABLE, "application/json", r#"{"code":"no-quorum"}"#);
        }

        let leaves = (from..from + count).map(|index| leaf(3, index)).collect();
        let page = RawLeaves { from, leaves, bodies: Vec::new(), lost_records: Vec::new() };
        respond(StatusCode::OK, "application/json", serde_json::to_string(&page).expect("JSON"))
    }

    #[tokio::test]
    async fn the_page_size_recovers_after_a_temporary_failure() {
        let mut whole = LogVerifier::new(3);
        (0..2_500).for_each(|index| whole.append(&leaf(3, index), None).expect("a leaf"));
        let origin = "demo/p/3/1";
        let signer = Signer::from_private_key(origin, &[7; 32]).expect("a valid name");
        let note = Checkpoint { origin: origin.to_owned(), size: whole.entries, root: whole.tree.root() }.sign(&signer);
        let keys = LogKeys { all: Vec::new(), active: vec![signer.verifier_key()], generations: Default::default() };

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let admin = AdminClient::new(&address, None).expect("an address").anonymous();
        let page_sizes = Arc::new(Mutex::new(Vec::<u64>::new()));
        let recorded = page_sizes.clone();
        tokio::spawn(serve::<(), _>(listener, 8, move |request| {
            std::future::ready(match request.uri().query() {
                Some(query) => serve_page(query, &mut recorded.lock()),
                None => respond(StatusCode::OK, "text/plain", note.clone()),
            })
        }));

        let failure = verify_log(&admin, &mut LogVerifier::new(3), &keys, &mut Retries::default()).await;

        assert_eq!(failure.expect("the log is readable"), None);
        assert_eq!(*page_sizes.lock(), [1_000, 500, 1_000, 1_000]);
    }
}
