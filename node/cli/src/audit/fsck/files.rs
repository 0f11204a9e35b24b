//! Checks the audit segment files of stopped nodes. When a segment is complete, its hashes are
//! recorded in the log's manifest file. This record is called the segment's *seal*, and each
//! segment is compared with its seal.
//!
//! The segment that is still being written has no seal. If a log has no manifest, its segments in
//! the hot storage tier have no seals either. Segments without a seal are only checked for internal
//! consistency. No file is modified, because a node can start with corrupt segments and repairs
//! them itself.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, ensure};
use serde::Serialize;

use nethical_audit::segment::stub::SegmentStub;
use nethical_audit::segment::warm::check_warm;
use nethical_audit::segment::{ScanEnd, SegmentScan, SegmentSeal, check_file};

use crate::audit::verify::files::{is_segment, log_directories, offloaded_stub, paths_in, warm_seal};
use crate::output::{self, Format};

/// The output of `audit fsck --data -o json`.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// Whether all segments are present and intact.
    pub ok: bool,
    /// Number of log directories checked. Each is one replica's copy of a log.
    pub replicas: u64,
    /// Number of segments that should be present.
    pub segments: u64,
    /// Number of segments that were checked against their recorded hashes (their seals).
    pub sealed: u64,
    /// Number of segments that exist only in the backup. For these segments, only the local
    /// placeholder files (stubs) were checked.
    pub offloaded: u64,
    /// The corrupt or missing segments.
    pub damage: Vec<DamagedSegment>,
}

/// A corrupt or missing segment.
#[derive(Debug, Serialize)]
pub struct DamagedSegment {
    /// The segment's directory.
    pub directory: String,
    /// The segment's partition, or 0 if it is unknown.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The log's era, a number that increases each time the cluster is restored from a backup.
    pub era: u32,
    /// The segment's file name.
    pub segment: String,
    /// Index of the first affected entry.
    pub first: u64,
    /// Index of the last affected entry, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<u64>,
    /// Description of the damage.
    pub reason: String,
}

/// Runs `nethical audit fsck --data`.
pub fn run(dir: &Path, format: Format) -> anyhow::Result<()> {
    let report = check(dir)?;
    format.print(&report, || print(&report))?;
    ensure!(
        report.ok,
        "{} segments are damaged or missing (a segment is a file of audit \
        records)",
        report.damage.len()
    );
    Ok(())
}

/// Checks every log below `dir`.
pub fn check(dir: &Path) -> anyhow::Result<Report> {
    // Search for manifests too, because all segment files of a log may be missing.
    let directories = log_directories(dir, |path| is_segment(path) || path.ends_with("manifest"))?;
    let bar = output::bar(directories.len() as u64, "reading logs");
    let mut report = Report { replicas: directories.len() as u64, ..Report::default() };
    for directory in &directories {
        check_directory(directory, &mut report)?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    report.ok = report.damage.is_empty();
    Ok(report)
}

fn check_directory(directory: &Path, report: &mut Report) -> anyhow::Result<()> {
    let seals = SegmentSeal::decode_all(&std::fs::read(directory.join("manifest")).unwrap_or_default());
    let mut seals: BTreeMap<u64, SegmentSeal> = seals.into_iter().map(|seal| (seal.meta.first_index, seal)).collect();
    let mut hot = BTreeSet::new();
    let mut offloaded = BTreeSet::new();
    for path in paths_in(directory).with_context(|| format!("reading {}", directory.display()))? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        hot.extend(name.strip_suffix(".seg").and_then(|first| first.parse::<u64>().ok()));
        // A segment file in the warm storage tier contains its own hashes, so it can be checked
        // without a manifest.
        if name.ends_with(".warm")
            && let Some(seal) = warm_seal(&std::fs::read(&path).unwrap_or_default())
        {
            seals.entry(seal.meta.first_index).or_insert(seal);
        }
        if let Some(SegmentStub { seal, .. }) = offloaded_stub(&path) {
            let sealed = seals.entry(seal.meta.first_index).or_insert_with(|| seal.clone());
            offloaded.extend((*sealed == SegmentSeal { warm: sealed.warm, ..seal }).then_some(sealed.meta.first_index));
        }
    }
    let damaged = |segment: String, first: u64, last: Option<u64>, reason: String| DamagedSegment {
        directory: directory.display().to_string(),
        group: 0,
        era: 0,
        segment,
        first,
        last,
        reason,
    };
    let firsts: BTreeSet<u64> = seals.keys().chain(&hot).copied().collect();
    let mut end = 0;
    for first in firsts {
        let seal = seals.get(&first);
        // An interrupted move from the hot to the warm storage tier leaves a file in both tiers.
        // The hot file is the original, so read the warm file only if there is no hot file.
        let is_warm = !hot.contains(&first) && seal.is_some_and(|seal| seal.warm.is_some());
        let segment = if is_warm { format!("{first:020}.warm") } else { name(first) };
        let bytes = std::fs::read(directory.join(&segment));
        report.segments += 1;
        if first > end {
            let reason =
                "these audit entries are missing: their segment file and its recorded hashes were not found".to_owned();
            report.damage.push(damaged(name(end), end, Some(first - 1), reason));
        }
        let Some(seal) = seal else {
            let (next, fault) = check_unsealed(first, &bytes.unwrap_or_default());
            report.damage.extend(fault.map(|(from, reason)| damaged(segment, from, None, reason)));
            end = next;
            continue;
        };
        end = seal.next_index();
        if offloaded.contains(&first) {
            report.offloaded += 1;
            continue;
        }
        report.sealed += 1;
        let checked = bytes.map(|bytes| match is_warm {
            true => check_warm(seal, &bytes, |_, _, _| {}).map(drop),
            false => check_file(seal, &bytes),
        });
        let (from, last, reason) = match checked {
            Ok(Ok(())) => continue,
            Ok(Err(damage)) => (damage.first, damage.last, damage.flaw.to_string()),
            Err(error) => (first, end - 1, format!("the file cannot be read: {error}")),
        };
        let group = seal.meta.log.group.0;
        let era = seal.meta.log.era;
        report.damage.push(DamagedSegment { group, era, ..damaged(segment, from, Some(last), reason) });
    }
    Ok(())
}

/// Checks the internal consistency of a segment that has no recorded hashes (no seal). Returns the
/// index after the last intact record. If the segment is corrupt, also returns the index of the
/// first corrupt record and a description of the damage.
fn check_unsealed(first: u64, bytes: &[u8]) -> (u64, Option<(u64, String)>) {
    let mut scan = match SegmentScan::new(bytes) {
        Ok(scan) => scan,
        Err(error) => return (first, Some((first, error.to_string()))),
    };
    let ScanEnd::Damaged { leaf_index, damage, .. } = scan.finish() else { return (scan.next_index(), None) };
    let reason = match scan.is_damaged_inside() {
        true => format!("{damage}; intact records follow, so the cause is not an interrupted write"),
        false => format!(
            "{damage}; if a write to the end of the newest segment file was interrupted, the node removes the \
             incomplete data at startup"
        ),
    };
    (scan.next_index(), Some((leaf_index, reason)))
}

fn name(first: u64) -> String {
    format!("{first:020}.seg")
}

fn print(report: &Report) -> anyhow::Result<()> {
    let rows = report.damage.iter().map(|found| {
        let entries = format!("{}..{}", found.first, found.last.map_or(String::new(), |last| last.to_string()));
        row![found.directory, found.segment, entries, found.reason]
    });
    output::print_rows(&["DIRECTORY", "SEGMENT", "ENTRIES", "PROBLEM"], rows, "no damage found")?;
    let Report { replicas, segments, sealed, offloaded, .. } = report;
    if *offloaded > 0 {
        output::print_line(&format!(
            "{offloaded} segments are stored only in the backup and were not checked; check them with `nethical backup \
             verify`"
        ))?;
    }
    output::print_line(&format!(
        "read {segments} segments in {replicas} log replicas, and checked {sealed} segments against their recorded \
            hashes"
    ))
}

#[cfg(test)]
mod tests;
