//! Checks the segments of stopped nodes against the seals in the log's manifest.
//!
//! Segments without a seal (the open segment, or a log without a manifest) are only checked for
//! consistency. Nothing is changed: a node starts with damaged segments and repairs them itself.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;

use nethical_audit::segment::warm::check_warm;
use nethical_audit::segment::{ScanEnd, SegmentScan, SegmentSeal, WarmFooter, WarmHeader, check_file};

use crate::audit::verify::files::{DEPTH_MAX, search};
use crate::output::{self, Exit, Format, stop};

/// The output of `audit fsck --data -o json`.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// True if nothing is damaged.
    pub ok: bool,
    /// Number of replicas' copies of logs.
    pub copies: u64,
    /// Number of segments that should be present.
    pub segments: u64,
    /// Number of segments that were checked against a seal.
    pub sealed: u64,
    /// The damaged segments.
    pub damage: Vec<DamagedSegment>,
}

/// A damaged segment.
#[derive(Debug, Serialize)]
pub struct DamagedSegment {
    /// The segment's directory.
    pub directory: String,
    /// The segment's partition; 0 if unknown.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The log's era.
    pub era: u32,
    /// The segment's file name.
    pub segment: String,
    /// First entry affected.
    pub first: u64,
    /// Last entry affected, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<u64>,
    /// Description of the damage.
    pub why: String,
}

/// Runs the command.
pub fn run(dir: &Path, format: Format) -> anyhow::Result<()> {
    let report = check(dir)?;
    format.print(&report, || print(&report))?;
    if report.ok { Ok(()) } else { Err(stop(Exit::Failed, format!("{} segments are damaged", report.damage.len()))) }
}

/// Checks everything below `dir`.
pub fn check(dir: &Path) -> anyhow::Result<Report> {
    let mut directories = BTreeSet::new();
    search(dir, DEPTH_MAX, &mut directories)?;
    manifests(dir, DEPTH_MAX, &mut directories)?;

    if directories.is_empty() {
        let message =
            format!("there are no audit segments below {}; name a node's or cluster's directory", dir.display());
        return Err(stop(Exit::Usage, message));
    }
    let bar = output::bar(directories.len() as u64, "reading logs");
    let mut report = Report { copies: directories.len() as u64, ..Report::default() };
    for directory in &directories {
        check_directory(directory, &mut report)?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    report.ok = report.damage.is_empty();
    Ok(report)
}

/// Finds directories that hold only a manifest.
fn manifests(dir: &Path, depth: usize, found: &mut BTreeSet<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && depth > 0 {
            manifests(&entry.path(), depth - 1, found)?;
        } else if entry.file_name() == "manifest" {
            found.insert(dir.to_owned());
        }
    }
    Ok(())
}

fn check_directory(directory: &Path, report: &mut Report) -> anyhow::Result<()> {
    let seals = SegmentSeal::decode_all(&std::fs::read(directory.join("manifest")).unwrap_or_default());
    let mut seals: BTreeMap<u64, SegmentSeal> = seals.into_iter().map(|seal| (seal.meta.first_index, seal)).collect();
    take_warm(directory, &mut seals)?;
    let files = segment_files(directory)?;
    let firsts: BTreeSet<u64> = seals.keys().chain(files.keys()).copied().collect();
    let mut end = 0;
    for first in firsts {
        let seal = seals.get(&first);
        // Read the warm file only if the hot one is gone. An interrupted move leaves both, and the
        // hot file is the older.
        let is_warm = !files.contains_key(&first) && seal.is_some_and(|seal| seal.warm.is_some());
        let path = directory.join(if is_warm { format!("{first:020}.warm") } else { format!("{first:020}.seg") });
        let bytes = std::fs::read(&path);
        report.segments += 1;
        if first > end {
            report.damage.push(found(directory, None, end, Some(first - 1), "no file and no seal is left of these"));
        }
        match seal {
            Some(seal) => {
                report.sealed += 1;
                end = seal.next_index();
                let fault = match &bytes {
                    Ok(bytes) => hold(seal, bytes, is_warm).err(),
                    Err(error) => Some((first, end - 1, format!("the file does not read: {error}"))),
                };
                if let Some((from, last, why)) = fault {
                    let segment = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
                    let found = found(directory, Some(seal), from, Some(last), &why);
                    report.damage.push(DamagedSegment { segment, ..found });
                }
            }
            None => end = check_unsealed(directory, first, &bytes.unwrap_or_default(), report),
        }
    }
    Ok(())
}

/// Checks a segment's file against its seal.
fn hold(seal: &SegmentSeal, bytes: &[u8], is_warm: bool) -> Result<(), (u64, u64, String)> {
    let found = match is_warm {
        true => check_warm(seal, bytes, |_, _, _| {}).map(drop),
        false => check_file(seal, bytes),
    };
    found.map_err(|it| (it.first, it.last, it.flaw.to_string()))
}

/// Checks a segment for consistency. Returns the index after its last intact record.
fn check_unsealed(directory: &Path, first: u64, bytes: &[u8], report: &mut Report) -> u64 {
    let mut scan = match SegmentScan::new(bytes) {
        Ok(scan) => scan,
        Err(error) => {
            report.damage.push(found(directory, None, first, None, &error.to_string()));
            return first;
        }
    };
    if let ScanEnd::Damaged { leaf_index, damage, .. } = scan.finish() {
        let why = match scan.is_damaged_inside() {
            true => format!("{damage}, and intact records follow: this is not a torn tail"),
            false => format!("{damage}; a torn tail of the segment that was written to is cut when the node starts"),
        };
        report.damage.push(DamagedSegment { segment: name(first), ..found(directory, None, leaf_index, None, &why) });
    }
    scan.next_index()
}

/// Reads the seals of warm segments from their own headers, for a log without a manifest.
fn take_warm(directory: &Path, seals: &mut BTreeMap<u64, SegmentSeal>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "warm") {
            continue;
        }
        let bytes = std::fs::read(&path).unwrap_or_default();
        if let (Ok(header), Ok(footer)) = (WarmHeader::decode(&bytes), WarmFooter::decode_end(&bytes)) {
            let first = header.meta.first_index;
            seals.entry(first).or_insert_with(|| SegmentSeal::of_warm(&header, &footer));
        }
    }
    Ok(())
}

fn segment_files(directory: &Path) -> anyhow::Result<BTreeMap<u64, PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))?;
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let first = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".seg")?.parse().ok();
    Ok(paths.filter_map(|path| Some((first(&path)?, path))).collect())
}

fn name(first: u64) -> String {
    format!("{first:020}.seg")
}

fn found(directory: &Path, seal: Option<&SegmentSeal>, first: u64, last: Option<u64>, why: &str) -> DamagedSegment {
    let (group, era) = seal.map_or((0, 0), |seal| (seal.meta.log.group.0, seal.meta.log.era));
    let segment = seal.map_or_else(|| name(first), |seal| seal.meta.file_name());
    let (directory, why) = (directory.display().to_string(), why.to_owned());
    DamagedSegment { directory, group, era, segment, first, last, why }
}

fn print(report: &Report) -> anyhow::Result<()> {
    let rows = report.damage.iter().map(|found| {
        let entries = format!("{}..{}", found.first, found.last.map_or(String::new(), |last| last.to_string()));
        row![found.directory, found.segment, entries, found.why]
    });
    output::print_rows(&["DIRECTORY", "SEGMENT", "ENTRIES", "WHAT"], rows, "no damage found")?;
    let Report { copies, segments, sealed, .. } = report;
    output::print_line(&format!(
        "{segments} segments of {copies} copies were read, {sealed} of them held against their seals"
    ))
}

#[cfg(test)]
mod tests;
