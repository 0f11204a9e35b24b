//! Verifies the audit trail's files (segments) in a data directory, without contacting a node. The
//! directory may belong to one node or to a whole development cluster.
//!
//! Each replica's copy of a log is verified separately, and the copies are then compared. If two
//! copies contain different records at the same index, this is reported even if each copy is
//! internally consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::num::NonZero;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use indicatif::ProgressBar;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::cluster::ClusterLeaf;
use nethical_audit::keys::keyring::parse_kek;
use nethical_audit::keys::{KEY_BYTES, Keyring, seeds};
use nethical_audit::note::VerifierKey;
use nethical_audit::report::renamed;
use nethical_audit::segment::stub::{STUB_ENDING, SegmentStub};
use nethical_audit::segment::warm::check_warm;
use nethical_audit::segment::{SegmentMeta, SegmentScan, SegmentSeal, WarmFooter, WarmHeader};
use nethical_audit::signing_keys::Generations;
use nethical_audit::tree::{Frontier, Hash};
use nethical_audit::verify::cluster::{Claim, Claims, FalseClaim};
use nethical_audit::verify::eras::Eras;
use nethical_audit::verify::{BadEntry, GroupLog, LogVerification, Verifier};
use nethical_os::read_ahead::read_ahead;
use nethical_protocol::ids::{GroupId, LogId};

use crate::audit::{BodyCounts, VerifyReport};
use crate::output::{Exit, stop};

/// Maximum directory depth to search for logs.
const DEPTH_MAX: usize = 8;

/// Maximum length of a segment header, in bytes.
const HEAD_BYTES: u64 = 4_096;

/// One replica's copy of one log.
struct Copy {
    log: LogId,
    directory: PathBuf,
    /// The segment files, ordered by the index of their first leaf.
    files: Vec<PathBuf>,
    /// The signed checkpoints stored in the log's directory.
    checkpoints: Vec<String>,
    /// The keyring in the nearest ancestor directory. It provides the cluster name and decrypts the
    /// files that `generations` is read from.
    keyring: Option<Keyring>,
    /// The versions (generations) of the cluster's signing key that the node has stored.
    generations: Generations,
}

/// Verifies every log below `dir`, and counts the records that a `trusted` key or a successor has signed.
/// If there are such keys, a log fails if only other keys have signed it.
pub fn verify(dir: &Path, trusted: &[VerifierKey]) -> anyhow::Result<VerifyReport> {
    let mut report = VerifyReport { ok: true, ..VerifyReport::default() };
    let mut logs: BTreeMap<LogId, Longest> = BTreeMap::new();
    let mut copies: Vec<Copy> = Vec::new();
    for directory in &log_directories(dir, is_segment)? {
        if paths_in(directory).unwrap_or_default().iter().any(|path| offloaded_stub(path).is_some()) {
            let why = "has segments that exist only in the backup; omit --data to verify the running cluster";
            return Err(stop(Exit::Usage, format!("{} {why}", directory.display())));
        }
        match open(directory, dir) {
            Ok(copy) => copies.push(copy),
            Err(bad) => report.blame(bad),
        }
    }
    // A node that was down or has just crashed may have missed the latest key rotation, so use the
    // most recent key generations that any node has stored.
    let known = copies.iter().map(|copy| copy.generations.clone()).max_by_key(|known| {
        (known.0.len(), known.0.iter().filter(|generation| !generation.is_currently_active()).count())
    });
    copies.iter_mut().for_each(|copy| copy.generations = known.clone().unwrap_or_default());
    // First read the cluster log, which contains checkpoints of the partition logs. The logs of
    // running nodes only grow, so a partition log that is read afterwards contains every leaf that
    // those checkpoints cover.
    copies.sort_by_key(|copy| copy.log);
    let (spoken, others) = copies.split_at(copies.partition_point(|copy| copy.log.group == GroupId::CONTROL));
    let bar = crate::output::bar(copies.iter().map(|copy| copy.files.len() as u64).sum(), "verifying segments");
    for copies in [spoken, others] {
        verify_copies(copies, &bar, &mut logs, &mut report)?;
    }
    bar.finish_and_clear();
    let claims = hold_claims(&mut logs, &mut report);
    let trusted = known.unwrap_or_default().endorsed_by(trusted);
    // Each restore from backup increases the era of all logs together. The cluster log's leaves do
    // not record an era, so use the highest era found in any log.
    let era = logs.values().map(|longest| longest.eras.current()).max().unwrap_or(1);
    for (log, longest) in logs {
        let mut tree = Frontier::default();
        longest.hashes.iter().for_each(|hash| tree.append(*hash));
        let notes: Vec<&String> =
            copies.iter().filter(|copy| copy.log == log).flat_map(|copy| &copy.checkpoints).collect();
        // The checkpoints of a valid log are known to match its leaves.
        let signed = notes.iter().filter_map(|note| signed_size(note, &trusted)).max().filter(|_| !longest.bad);
        let is_foreign = !trusted.is_empty() && !notes.is_empty() && signed.is_none();
        if is_foreign {
            let reason = "the log's checkpoint is not signed by --key or by one of its successors".to_owned();
            report.blame_leaf(log, 0, reason);
        }
        report.add(LogId { era, ..log }, &tree, signed.unwrap_or(0), longest.bodies, !longest.bad && !is_foreign);
    }
    claims.iter().for_each(|claims| report.note_absent(claims));
    Ok(report)
}

/// Returns the size in a checkpoint if one of `keys` has signed it.
fn signed_size(note: &str, keys: &[VerifierKey]) -> Option<u64> {
    let origin = Checkpoint::parse_unverified(note).ok()?.origin;
    Checkpoint::open(note, &origin, &renamed(keys, &origin)).ok().map(|checkpoint| checkpoint.size)
}

/// Checks the partition checkpoints in the cluster log against the partition logs, and returns them.
fn hold_claims(logs: &mut BTreeMap<LogId, Longest>, report: &mut VerifyReport) -> Vec<Claims> {
    let claims: Vec<Claims> = logs.values_mut().map(|longest| std::mem::take(&mut longest.claims)).collect();
    for claims in &claims {
        for log in claims.logs() {
            // If a log failed verification, only its valid prefix was read, so its checkpoints
            // cannot be checked.
            let Some(longest) = logs.get_mut(&log.first_era()).filter(|longest| !longest.bad) else { continue };
            let end = longest.eras.end_of(log.era);
            let kept = end.and_then(|end| longest.hashes.get(..end as usize)).unwrap_or(&longest.hashes);
            let held = claims.hold(log, kept).and_then(|beyond| match beyond.first() {
                // A checkpoint may cover more leaves than the log contains. This is an error only
                // if several copies of the log were read, because a single copy may lag behind the
                // replica that produced the checkpoint.
                Some(claim) if longest.copies > 1 && end.is_none() => Err(longest.cut(*claim)),
                _ => Ok(beyond.len() as u64),
            });
            match held {
                Ok(beyond) => {
                    report.checkpoints_matched += claims.of(log).len() as u64 - beyond;
                    *if end.is_some() { &mut report.checkpoints_lost } else { &mut report.checkpoints_unchecked } +=
                        beyond;
                }
                Err(FalseClaim { claim, reason }) => {
                    longest.bad = true;
                    report.blame_leaf(log, claim.size.saturating_sub(1), reason);
                }
            }
        }
    }
    claims
}

/// Finds the directories below `top` that contain a file for which `is_wanted` returns `true`.
/// Symbolic links are not followed. Fails if no directory is found, or if a directory entry cannot
/// be examined.
pub(crate) fn log_directories(top: &Path, is_wanted: fn(&Path) -> bool) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    let mut open = vec![(top.to_owned(), 0)];
    while let Some((dir, depth)) = open.pop() {
        for path in paths_in(&dir).with_context(|| format!("reading {}", dir.display()))? {
            // Skip the write-ahead log, whose segment files are not part of the audit trail.
            if path.ends_with("wal") {
                continue;
            }
            let metadata = match std::fs::symlink_metadata(&path) {
                // A running node may have renamed or removed the file since the directory was
                // listed.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                read => read.with_context(|| format!("reading {}", path.display()))?,
            };
            if metadata.is_dir() && depth < DEPTH_MAX {
                open.push((path, depth + 1));
            } else if metadata.is_file() && is_wanted(&path) {
                found.insert(dir.clone());
            }
        }
    }
    if found.is_empty() {
        let hint = "specify the data directory of a node or cluster";
        return Err(stop(
            Exit::Usage,
            format!(
                "there are no audit segments (files of audit records) below {}; \
            {hint}",
                top.display()
            ),
        ));
    }
    Ok(found)
}

/// Lists the entries of a directory, sorted by name.
pub(crate) fn paths_in(dir: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

fn open(directory: &Path, top: &Path) -> Result<Copy, BadEntry> {
    let blame = |path: &Path, reason: String| BadEntry {
        group: 0,
        era: 0,
        leaf_index: 0,
        segment: path.display().to_string(),
        reason,
    };
    let paths = paths_in(directory).map_err(|error| blame(directory, error.to_string()))?;
    let files = segment_files(&paths);
    let first = files.first().ok_or_else(|| blame(directory, "no segment files were found".to_owned()))?;
    let mut head = Vec::new();
    let read = std::fs::File::open(first).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    read.map_err(|error| blame(first, error.to_string()))?;
    let meta = meta_of(&head).map_err(|reason| blame(first, reason))?;
    // Ignore `checkpoint.tmp`. It is an incomplete write left by a crash, and never took effect.
    let checkpoints = std::fs::read_to_string(directory.join("checkpoint")).into_iter().collect();
    let limit = top.parent().unwrap_or(top);
    let above = || directory.ancestors().take_while(|dir| dir.starts_with(limit));
    let keyring = above().find_map(keyring_in);
    let generations = keyring.as_ref().and_then(|keyring| above().find_map(|dir| generations_in(dir, keyring)));
    let directory = directory.to_owned();
    let generations = generations.unwrap_or_default();
    Ok(Copy { log: meta.log, directory, files, checkpoints, keyring, generations })
}

/// Reads the versions (generations) of the cluster's signing key from the node's key files,
/// `seeds-0` and `seeds-1`. The node's keyring decrypts these files.
fn generations_in(dir: &Path, keyring: &Keyring) -> Option<Generations> {
    let slots: Vec<Vec<u8>> =
        seeds::SLOTS.iter().filter_map(|slot| std::fs::read(dir.join(seeds::DIR).join(slot)).ok()).collect();
    Some(seeds::newest(&slots, keyring)?.published)
}

/// Returns `true` if `path` names a segment file of the hot (`.seg`) or warm (`.warm`) storage
/// tier.
pub(crate) fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg" || extension == "warm")
}

/// Reads the placeholder file (stub) of a segment that was offloaded to the backup. Returns `None`
/// if `path` is not a stub, if the stub is corrupt, or if the segment still has a local file.
pub(crate) fn offloaded_stub(path: &Path) -> Option<SegmentStub> {
    let has_file = || ["seg", "warm"].iter().any(|ending| path.with_extension(ending).exists());
    let is_stub = path.to_string_lossy().ends_with(STUB_ENDING) && !has_file();
    SegmentStub::decode(&is_stub.then(|| std::fs::read(path).ok())??)
}

/// Selects one file for each segment.
///
/// An interrupted move from the hot to the warm storage tier leaves a file in both tiers. The warm
/// file is selected if it is intact, which is the same choice that a node makes at startup.
fn segment_files(paths: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
    let is_intact_warm = |path: &Path| {
        let bytes = std::fs::read(path).unwrap_or_default();
        warm_seal(&bytes).is_some_and(|seal| check_warm(&seal, &bytes, |_, _, _| {}).is_ok())
    };
    let mut files = BTreeMap::new();
    // The hot file (`.seg`) sorts before the warm file (`.warm`) of the same segment.
    for path in paths.iter().filter(|path| is_segment(path)) {
        if !files.contains_key(&path.file_stem()) || is_intact_warm(path) {
            files.insert(path.file_stem(), path.clone());
        }
    }
    files.into_values().collect()
}

/// Builds the seal (the expected hashes) of a segment in the warm storage tier from the header and
/// footer of its own file.
pub(crate) fn warm_seal(bytes: &[u8]) -> Option<SegmentSeal> {
    Some(SegmentSeal::of_warm(&WarmHeader::decode(bytes).ok()?, &WarmFooter::decode_end(bytes).ok()?))
}

/// Reads the metadata in the header of a segment file.
fn meta_of(bytes: &[u8]) -> Result<SegmentMeta, String> {
    match WarmHeader::has_magic(bytes) {
        true => WarmHeader::decode(bytes).map(|header| header.meta).map_err(|error| error.to_string()),
        false => SegmentMeta::decode(bytes).map_err(|error| error.to_string()),
    }
}

/// Reads the leaves of a segment file, stopping at the first corrupt record.
fn leaves_of(bytes: Vec<u8>) -> Vec<Vec<u8>> {
    if !WarmHeader::has_magic(&bytes) {
        let scan = SegmentScan::new(&bytes);
        return scan.map(|scan| scan.map(|record| record.leaf.to_vec()).collect()).unwrap_or_default();
    }
    let mut leaves = Vec::new();
    if let Some(seal) = warm_seal(&bytes) {
        // Ignore corruption here, because the verifier reports it.
        let _ = check_warm(&seal, &bytes, |_, leaf, _| leaves.push(leaf.to_vec()));
    }
    leaves
}

/// Reads and decrypts the keyring in `dir`. Returns `None` unless the key-encryption key is in the
/// same directory.
fn keyring_in(dir: &Path) -> Option<Keyring> {
    let kek: [u8; KEY_BYTES] = parse_kek(&std::fs::read_to_string(dir.join("kek")).ok()?)?;
    Keyring::decode_encrypted(&kek, &std::fs::read(dir.join("keyring")).ok()?).ok()
}

/// Verifies copies in parallel, one per CPU core. The results are merged in input order, so that
/// the report does not depend on thread timing.
fn verify_copies(
    copies: &[Copy],
    bar: &ProgressBar,
    logs: &mut BTreeMap<LogId, Longest>,
    report: &mut VerifyReport,
) -> anyhow::Result<()> {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    for copies in copies.chunks(cores) {
        let checked: Vec<anyhow::Result<LogVerification>> = std::thread::scope(|scope| {
            let checks: Vec<_> = copies.iter().map(|copy| scope.spawn(move || verify_copy(copy, bar))).collect();
            checks
                .into_iter()
                .map(|check| {
                    check.join().map_err(|_| {
                        anyhow!(
                            "internal error: the thread that verifies \
                a copy of an audit log panicked"
                        )
                    })?
                })
                .collect()
        });
        for (copy, checked) in copies.iter().zip(checked) {
            merge(copy, checked?, logs, report);
        }
    }
    Ok(())
}

fn verify_copy(copy: &Copy, bar: &ProgressBar) -> anyhow::Result<LogVerification> {
    let directory = copy.directory.as_path();
    let Some(keyring) = &copy.keyring else {
        let message = format!(
            "cannot verify {}: no parent directory contains the `keyring` and `kek` files, which are needed to read \
             the cluster name and signing key",
            directory.display()
        );
        return Err(stop(Exit::Usage, message));
    };
    let keys = keys_of(copy, keyring);
    let cluster = &keyring.cluster;
    let generations = &copy.generations;
    let verifier = Verifier { cluster, keys: &keys, generations, body_keys: None };
    // An unreadable file is treated as empty. A valid segment is never empty, so the verifier
    // reports the file.
    Ok(read_ahead(&copy.files, |contents| {
        let names = copy.files.iter().map(|path| {
            bar.inc(1);
            path.strip_prefix(directory.parent().unwrap_or(directory)).unwrap_or(path).display().to_string()
        });
        let log = copy.log;
        let segments = names.zip(contents);
        let checkpoints = copy.checkpoints.clone();
        verifier.verify_one(GroupLog { log, segments, checkpoints })
    }))
}

/// Adds the result of one copy to the report, and compares the copy with the previously merged
/// copies of the same log.
fn merge(copy: &Copy, checked: LogVerification, logs: &mut BTreeMap<LogId, Longest>, report: &mut VerifyReport) {
    let LogVerification { report: checked, hashes, eras } = checked;
    let directory = copy.directory.display();
    report.replicas += 1;
    report.checkpoints += checked.checkpoints;
    if let Some(bad) = checked.first_bad {
        report.blame(BadEntry { segment: format!("{} in {directory}", bad.segment), ..bad });
    }
    let longest = logs.entry(copy.log).or_default();
    longest.bad |= !checked.ok;
    longest.copies += 1;
    if hashes.len() > longest.hashes.len() {
        longest.eras = eras;
    }
    let most = &mut longest.bodies;
    most.erased = most.erased.max(checked.bodies_erased);
    most.dropped = most.dropped.max(checked.bodies_dropped);
    most.expired = most.expired.max(checked.bodies_expired);
    if checked.claims.leaves() > longest.claims.leaves() {
        longest.claims = checked.claims;
    }
    if let Some(leaf_index) = longest.compare(hashes) {
        longest.bad = true;
        report.blame_leaf(
            copy.log,
            leaf_index,
            format!(
                "the audit log in {directory} differs from another replica's \
            copy"
            ),
        );
    }
}

/// Returns the public keys that verify a log's checkpoints. For the cluster log, the result also
/// includes the keys of the partition logs whose checkpoints it contains. The result is empty if no
/// node has stored any version of the cluster's signing key.
fn keys_of(copy: &Copy, keyring: &Keyring) -> Vec<VerifierKey> {
    let signed = copy.checkpoints.iter().filter_map(|note| Checkpoint::parse_unverified(note).ok());
    let signed = signed.filter_map(|checkpoint| LogId::of_origin(&keyring.cluster, &checkpoint.origin));
    let mut logs: BTreeSet<LogId> = signed.chain([copy.log]).collect();
    if copy.log.group == GroupId::CONTROL {
        for path in &copy.files {
            let bytes = std::fs::read(path).unwrap_or_default();
            let spoken =
                leaves_of(bytes).into_iter().filter_map(|leaf| ClusterLeaf::decode(&keyring.cluster, &leaf).ok());
            logs.extend(spoken.map(|leaf| leaf.log));
        }
    }
    logs.into_iter().flat_map(|log| copy.generations.keys(&log.origin(&keyring.cluster))).collect()
}

/// The merged results for one log, including the leaf hashes of the longest copy seen so far.
#[derive(Default)]
struct Longest {
    bad: bool,
    copies: u64,
    bodies: BodyCounts,
    hashes: Vec<Hash>,
    eras: Eras,
    /// For the cluster log, the partition checkpoints that it contains.
    claims: Claims,
}

impl Longest {
    /// Compares another copy with the longest copy, and replaces the longest copy if the other one
    /// extends it. Returns the index of the first leaf that differs.
    fn compare(&mut self, other: Vec<Hash>) -> Option<u64> {
        let differs = self.hashes.iter().zip(&other).position(|(mine, theirs)| mine != theirs);
        if other.len() > self.hashes.len() && differs.is_none() {
            self.hashes = other;
        }
        differs.map(|index| index as u64)
    }

    /// Builds the error for a checkpoint that covers more leaves than any copy of the log contains.
    fn cut(&self, claim: Claim) -> FalseClaim {
        let index = claim.index;
        let size = claim.size;
        let here = self.hashes.len();
        FalseClaim {
            claim,
            reason: format!(
                "audit records are missing: record {index} of the cluster log says that this log had {size} records, \
                 but only {here} were found"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
