//! Recovers a log's directory at startup. Recovery handles intact segments, corrupt or missing
//! segments, and the open segment.
//!
//! The manifest file stores the seal of each closed segment, so the Merkle tree can be rebuilt even
//! if a segment is corrupt. The segment's footer also contains these tree hashes, and either source
//! is sufficient. If a segment has lost both its seal and its footer, all later segments are
//! renamed to `*.aside` and fetched again from other replicas.

use std::collections::{BTreeMap, BTreeSet};

use nethical_audit::segment::stub::STUB_SUFFIX;
use nethical_audit::segment::warm::{WARM_HEADER_BYTES, check_warm_file};
use nethical_audit::segment::{Corruption, DefectKind, HEADER_BYTES, ScanEnd, SegmentScan, WarmHeader};
use nethical_protocol::sometimes;

use super::*;

/// Name of the file that lists the seals of all closed segments, in order.
pub(super) const MANIFEST: &str = "manifest";
const HOT_SUFFIX: &str = ".seg";
const WARM_SUFFIX: &str = ".warm";
/// Suffix of a file that is being copied from another replica. The file name starts with the
/// segment's first leaf index.
pub(super) const PART_SUFFIX: &str = ".part";

/// Logs why the last `cut` bytes of the open segment are being truncated.
fn log_truncation(name: &str, scan: &SegmentScan<'_>, cut: u64) {
    match scan.end() {
        Some(ScanEnd::Corrupt { offset, leaf_index, corruption }) if scan.is_corrupt_before_end() => {
            let advice = "check this disk, and run `nethical audit fsck`";
            tracing::error!(name, offset, leaf_index, cut, %corruption, advice, "truncating a corrupt audit segment");
        }
        Some(ScanEnd::Corrupt { corruption: corruption @ (Corruption::Index | Corruption::Footer), .. }) => {
            tracing::warn!(
                name,
                cut,
                %corruption,
                "truncating an audit segment's invalid index or footer; records are intact"
            );
        }
        _ => tracing::warn!(name, cut, "truncating an incomplete write at the end of an audit segment"),
    }
}

/// Loads the segments in a log's directory into `inner`, which must not contain any segments yet.
pub(super) async fn recover(disk: &dyn Disk, cluster: &str, log: LogId, inner: Inner) -> io::Result<Inner> {
    let dir = log_dir(log);
    disk.create_dir(&dir).await?;
    nethical_env::sync_dir_if_exists(disk, &dir).await?;

    let mut hot_files = BTreeMap::new();
    let mut warm_files = BTreeSet::new();
    let mut partial_copies = Vec::new();
    let mut stubs = BTreeSet::new();
    for name in disk.list(&dir).await? {
        if [HOT_SUFFIX, WARM_SUFFIX, STUB_SUFFIX].iter().any(|suffix| name.ends_with(&format!("{suffix}.tmp"))) {
            // This file was left behind by an interrupted repair or an interrupted move to another
            // storage tier.
            disk.remove(&format!("{dir}/{name}")).await?;
        } else if name.ends_with(PART_SUFFIX) {
            partial_copies.push(name);
        } else if let Some(first) = name.strip_suffix(WARM_SUFFIX).and_then(|first| first.parse().ok()) {
            warm_files.insert(first);
        } else if let Some(first) = name.strip_suffix(STUB_SUFFIX).and_then(|first| first.parse().ok()) {
            stubs.insert(first);
        } else if let Some(first) = name.strip_suffix(HOT_SUFFIX).and_then(|first| first.parse().ok()) {
            hot_files.insert(first, name);
        }
    }

    let (manifest, seals) = read_manifest(disk, cluster, log, &dir).await?;
    let mut recovery = Recovery { disk, cluster, log, dir, hot_files, warm_files, stubs, seals, inner };
    recovery.load_closed().await?;
    // The remaining stubs are unusable, or were not used because the segment's file exists.
    for first in &recovery.stubs {
        recovery.remove(&format!("{}/{}", recovery.dir, SegmentStub::file_name(*first))).await?;
    }
    recovery.load_open().await?;
    let mut inner = recovery.inner;

    // Remove partial downloads that cannot be resumed. Only the download of the next segment, which
    // starts at the current end of the log, is kept.
    let resumable_prefix = format!("{:020}-", inner.tree.size());
    for name in partial_copies.iter().filter(|name| !name.starts_with(&resumable_prefix)) {
        disk.remove(&format!("{}/{name}", log_dir(log))).await?;
    }

    // The manifest must list exactly the recovered segments, without torn or superseded records.
    let expected_manifest: Vec<u8> = inner.closed.iter().flat_map(|segment| inner.seal_of(segment).encode()).collect();
    if manifest.as_deref() != Some(&expected_manifest[..]) {
        nethical_env::replace_atomically(disk, &log_dir(log), MANIFEST, Bytes::from(expected_manifest.clone())).await?;
    }
    inner.manifest_bytes = expected_manifest.len() as u64;
    Ok(inner)
}

/// Stands in for the hashes of a segment's bodies when they are unknown. This happens if the
/// segment's file is corrupt and its seal is missing from the manifest.
pub(super) const UNKNOWN_BODY_HASH: Hash = [0; 32];

type Seals = BTreeMap<u64, SegmentSeal>;

/// Returns the manifest's bytes (`None` if there is no manifest) and its valid seals of this log,
/// by first leaf index.
async fn read_manifest(disk: &dyn Disk, cluster: &str, log: LogId, dir: &str) -> io::Result<(Option<Bytes>, Seals)> {
    if !disk.list(dir).await?.iter().any(|name| name == MANIFEST) {
        return Ok((None, Seals::new()));
    }
    let path = format!("{dir}/{MANIFEST}");
    disk.open(&path, false).await?.sync_and_evict().await?;
    let bytes = nethical_env::read_all(disk, &path).await?;
    let cluster_hash = SegmentMeta::new(cluster, log, 0).cluster_hash;
    let seals = SegmentSeal::decode_all(&bytes).into_iter();
    let seals = seals.filter(|seal| seal.meta.log == log.first_era() && seal.meta.cluster_hash == cluster_hash);
    let seals = seals.map(|seal| (seal.meta.first_index, seal)).collect();
    Ok((Some(bytes), seals))
}

/// The state of a recovery in progress.
struct Recovery<'a> {
    disk: &'a dyn Disk,
    cluster: &'a str,
    log: LogId,
    dir: String,
    /// Names of the hot segment files, keyed by the first leaf index in the name.
    hot_files: BTreeMap<u64, String>,
    /// First leaf index of each warm file.
    warm_files: BTreeSet<u64>,
    /// The stub files that recovery has not loaded, by first leaf index. A stub stores the metadata
    /// of an offloaded segment.
    stubs: BTreeSet<u64>,
    seals: Seals,
    inner: Inner,
}

impl Recovery<'_> {
    /// Adds closed segments to the store in order, whether they are intact or corrupt. Stops at the
    /// first segment whose Merkle tree hashes are unknown.
    async fn load_closed(&mut self) -> io::Result<()> {
        let segment_starts: BTreeSet<u64> =
            self.hot_files.keys().chain(&self.warm_files).chain(self.seals.keys()).copied().collect();
        loop {
            let first = self.inner.tree.size();
            // The start of the next known segment. This segment must end there at the latest.
            let successor = segment_starts.range(first + 1..).next().copied();
            if self.warm_files.contains(&first) && self.load_warm(first, successor).await? {
                continue;
            }
            if self.load_stub(first).await? {
                continue;
            }

            let from_file =
                if self.hot_files.contains_key(&first) { self.read_hot(first, successor).await? } else { None };
            match (self.seals.remove(&first), from_file) {
                (None, None) => return Ok(()),
                (None, Some((seal, layout))) => self.push(&seal, Some(layout)),
                // The hot file matches the seal. It is also used if the manifest records a move to
                // the warm tier, because the warm file is then missing or unusable.
                (Some(seal), Some((from_file, layout)))
                    if from_file == (SegmentSeal { warm: None, ..seal.clone() }) =>
                {
                    self.push(&from_file, Some(layout));
                }
                (Some(seal), from_file) => {
                    let warm = seal.warm.filter(|_| !self.hot_files.contains_key(&first));
                    let seal = SegmentSeal { warm, ..seal };
                    // The file is missing or does not match the seal. The scrubber later determines
                    // which leaves are lost.
                    self.push_damaged(&seal, from_file.map(|(_, layout)| layout), self.hot_files.contains_key(&first));
                }
            }
        }
    }

    /// Adds an offloaded segment. Returns `false` if its stub is missing or corrupt, or if the
    /// segment file still exists.
    async fn load_stub(&mut self, first: u64) -> io::Result<bool> {
        if !self.stubs.contains(&first) || self.hot_files.contains_key(&first) {
            return Ok(false);
        }
        let bytes =
            nethical_env::read_all(self.disk, &format!("{}/{}", self.dir, SegmentStub::file_name(first))).await?;
        let stub = ClosedSegment::from_stub(&bytes, self.seals.get(&first));
        let Some((seal, closed)) = stub.filter(|(seal, _)| seal.meta.is_same_segment(&self.expected_meta(first)))
        else {
            return Ok(false);
        };
        self.stubs.remove(&first);
        seal.tile_hashes.iter().for_each(|tile| self.inner.tree.append_tile(*tile));
        self.inner.closed.push(Arc::new(closed));
        Ok(true)
    }

    fn push(&mut self, seal: &SegmentSeal, layout: Option<SegmentLayout>) {
        seal.tile_hashes.iter().for_each(|tile| self.inner.tree.append_tile(*tile));
        self.inner.closed.push(Arc::new(ClosedSegment::new(seal, layout)));
    }

    /// Adds a segment whose file is missing or does not match its seal.
    fn push_damaged(&mut self, seal: &SegmentSeal, layout: Option<SegmentLayout>, has_file: bool) {
        sometimes!(true, "a damaged audit segment was found at startup");
        self.push(seal, layout);
        let defect = seal.whole_segment_defect(DefectKind::Corrupt(Corruption::Footer));
        let reason = if has_file { defect.kind.to_string() } else { "the file is missing".to_owned() };
        self.inner.record_damage(self.log, defect.first, defect.first..=defect.last, false, &reason);
    }

    /// Returns the expected header of the segment that starts at leaf `first`.
    fn expected_meta(&self, first: u64) -> SegmentMeta {
        SegmentMeta::new(self.cluster, self.log, first)
    }

    /// Reads the seal and layout from a hot segment file. Returns `None` unless the header and
    /// footer are valid and match the segment's position in the log.
    ///
    /// The footer can be trusted if the next segment or the seal in the manifest exists, because
    /// both are written only after this segment has been synced. If neither exists, a power loss
    /// may have left the footer on disk without some of the frames.
    async fn read_hot(&self, first: u64, successor: Option<u64>) -> io::Result<Option<(SegmentSeal, SegmentLayout)>> {
        let path = self.hot_path(first);
        let file = self.disk.open(&path, false).await?;
        file.sync_and_evict().await?;
        let Ok(meta) = SegmentMeta::decode(&file.read_at(0, HEADER_BYTES).await?) else { return Ok(None) };
        if !meta.is_same_segment(&self.expected_meta(first)) {
            return Ok(None);
        }

        let is_synced = successor.is_some() || self.seals.contains_key(&first);
        let Some((footer_offset, footer)) = read_footer(self.disk, &path).await? else { return Ok(None) };
        let manifest_seal = self.seals.get(&first).filter(|seal| seal.content_digest == footer.content_digest);
        let body_hashes = match manifest_seal.filter(|_| is_synced) {
            Some(seal) => seal.body_roots.clone(),
            // The manifest has no seal for this file. Scan the whole file to compute the hashes of
            // its bodies and to confirm that it is complete.
            None => match read_body_roots(self.disk, &path).await? {
                Some(body_hashes) => body_hashes,
                None if is_synced => vec![UNKNOWN_BODY_HASH; footer.tile_hashes.len()],
                None => return Ok(None),
            },
        };

        let search = IndexSummary::read(self.disk, &path, footer.index).await?;
        let layout = SegmentLayout { footer_offset, ..SegmentLayout::hot(&footer, first, file.len().await?, search) };
        let seal = SegmentSeal::from_footer(meta, &footer, body_hashes);
        let seal = seal.filter(|seal| successor.is_none_or(|successor| seal.next_index() <= successor));
        Ok(seal.map(|seal| (seal, layout)))
    }

    /// Adds a warm segment. Returns `false` if the warm file is unusable and the original hot file
    /// must be used instead.
    async fn load_warm(&mut self, first: u64, successor: Option<u64>) -> io::Result<bool> {
        let path = format!("{}/{first:020}{WARM_SUFFIX}", self.dir);
        let has_hot_file = self.hot_files.contains_key(&first);
        if let Some((seal, layout)) = self.read_warm(first, &path, successor).await? {
            if has_hot_file {
                sometimes!(true, "a move to the warm tier was completed at startup");
                tracing::info!(
                    path,
                    partition = %self.log.group,
                    "completing an interrupted move of an audit segment to the warm (compressed) storage tier"
                );
                self.remove(&self.hot_path(first)).await?;
                self.hot_files.remove(&first);
            }
            self.seals.remove(&first);
            self.push(&seal, Some(layout));
            return Ok(true);
        }
        if has_hot_file {
            tracing::warn!(
                path,
                partition = %self.log.group,
                "rolling back an interrupted move of an audit segment to the warm (compressed) storage tier"
            );
            self.remove(&path).await?;
            self.warm_files.remove(&first);
            return Ok(false);
        }
        // The warm file is corrupt, and the original hot file no longer exists. Add the segment as
        // a damaged warm segment. If the manifest does not record the move to the warm tier, the
        // warm file's digest is unknown and is set to zeros.
        let Some(mut seal) = self.seals.remove(&first) else { return Ok(false) };
        let unknown = WarmSeal { digest: [0; 32], erased: 0, expired: 0 };
        seal.warm = Some(seal.warm.unwrap_or(unknown));
        self.push_damaged(&seal, None, true);
        Ok(true)
    }

    /// Reads the seal and layout from a warm file. Returns `None` if the file does not match the
    /// seal in the manifest. If the manifest records this warm file, its footer is trusted.
    /// Otherwise, the whole file is verified.
    async fn read_warm(
        &self,
        first: u64,
        path: &str,
        successor: Option<u64>,
    ) -> io::Result<Option<(SegmentSeal, SegmentLayout)>> {
        let file = self.disk.open(path, false).await?;
        file.sync_and_evict().await?;
        let Ok(header) = WarmHeader::decode(&file.read_at(0, WARM_HEADER_BYTES).await?) else { return Ok(None) };
        if !header.meta.is_same_segment(&self.expected_meta(first)) {
            return Ok(None);
        }
        let Some(footer) = read_warm_footer(&*file).await? else { return Ok(None) };
        let seal = SegmentSeal::from_warm_file(&header, &footer);

        // The manifest may predate the move to the warm tier, so compare all but the warm seal.
        let manifest_seal = self.seals.get(&first);
        let matches_manifest = manifest_seal
            .is_none_or(|manifest_seal| *manifest_seal == SegmentSeal { warm: manifest_seal.warm, ..seal.clone() });
        if !matches_manifest || successor.is_some_and(|successor| seal.next_index() > successor) {
            return Ok(None);
        }

        // If the hot file still exists, the move was interrupted. Verify the warm file before it
        // becomes the only copy.
        let is_in_manifest = manifest_seal.is_some_and(|manifest_seal| manifest_seal.warm == seal.warm)
            && !self.hot_files.contains_key(&first);
        if !is_in_manifest {
            let bytes = file.read_at(0, file.len().await? as usize).await?;
            if check_warm_file(&seal, &bytes, |_, _, _| {}).is_err() {
                return Ok(None);
            }
        }
        let search = IndexSummary::read(self.disk, path, footer.index).await?;
        let layout = SegmentLayout::warm(&header, footer, file.len().await?, search);
        Ok(Some((seal, layout)))
    }

    /// Resumes the open segment or creates a new one. Any later segment files are renamed to
    /// `*.aside`.
    async fn load_open(&mut self) -> io::Result<()> {
        let first = self.inner.tree.size();
        if let Some(name) = self.hot_files.remove(&first) {
            self.inner.open = self.resume_open(first, &name).await?;
        }
        for name in self.hot_files.split_off(&first).into_values() {
            self.set_aside(&name).await?;
        }
        if self.inner.open.is_none() {
            self.inner.open = Some(create_segment(self.disk, self.cluster, self.log, first).await?);
        }
        Ok(())
    }

    /// Reads the open segment and truncates it after its last valid record. Returns `None` if the
    /// file is unusable, in which case it has been deleted or set aside.
    async fn resume_open(&mut self, first: u64, name: &str) -> io::Result<Option<OpenSegment>> {
        let path = self.hot_path(first);
        let file = self.disk.open(&path, false).await?;
        file.sync_and_evict().await?;
        let mut bytes = nethical_env::read_all(self.disk, &path).await?;

        let expected = self.expected_meta(first);
        let has_header = SegmentMeta::decode(&bytes).is_ok_and(|meta| meta.is_same_segment(&expected));
        if let Some(records) = bytes.get(HEADER_BYTES..).filter(|_| !has_header) {
            // The header is corrupt. Substitute the expected header, because the records have their
            // own checksums and may be intact.
            bytes = Bytes::from([&expected.encode()[..], records].concat());
        }
        // With a substituted header, the file is used only if it contains a valid record.
        let Some(scan) = scan_to_end(&bytes).filter(|scan| has_header || scan.next_index() > first) else {
            if self.hot_files.is_empty() && bytes.len() <= HEADER_BYTES {
                // Power was lost while the file was being created. None of its content was ever
                // reported as durable, so the file can be deleted.
                tracing::warn!(name, "deleting an audit segment file that has no valid header");
                self.remove(&path).await?;
            } else {
                self.set_aside(name).await?;
            }
            return Ok(None);
        };

        let valid_bytes = scan.valid_bytes();
        if valid_bytes < bytes.len() as u64 {
            sometimes!(true, "an audit segment's torn tail was truncated");
            log_truncation(name, &scan, bytes.len() as u64 - valid_bytes);
        }
        if scan.is_corrupt_before_end() {
            // The intact records after the corruption may exist nowhere else.
            let aside = self.unused_aside_name(name).await?;
            nethical_env::replace_atomically(self.disk, &self.dir, &aside, bytes.clone()).await?;
        }
        let Some(writer) = scan.into_writer() else {
            // Records cannot be appended to this file, because it already has a footer. It was not
            // accepted as a closed segment either, so set it aside.
            self.set_aside(name).await?;
            return Ok(None);
        };

        if !has_header {
            file.write_at(0, Bytes::copy_from_slice(&expected.encode())).await?;
        }
        file.set_len(valid_bytes).await?;
        file.sync().await?;
        writer.leaf_hashes().iter().for_each(|hash| self.inner.tree.append(*hash));
        self.inner.initial_placeholders =
            crate::only_replica::find_placeholders(self.log.group, first, &bytes[HEADER_BYTES..valid_bytes as usize]);
        Ok(Some(OpenSegment { writer, file }))
    }

    /// Renames a file to `*.aside` so that it is no longer used. If a segment has lost both its
    /// footer and its seal, the Merkle tree cannot be rebuilt past that segment, so the later files
    /// are unusable. Their records are available from other replicas.
    async fn set_aside(&self, name: &str) -> io::Result<()> {
        tracing::error!(
            name,
            partition = %self.log.group,
            "cannot determine the segment's position in the audit log; renaming the file to *.aside"
        );
        let aside = self.unused_aside_name(name).await?;
        self.disk.rename(&format!("{}/{name}", self.dir), &format!("{}/{aside}", self.dir)).await?;
        self.disk.sync_dir(&self.dir).await
    }

    /// Returns the first unused name among `NAME.aside`, `NAME.2.aside` and so on. An existing file
    /// may be the only copy of its records.
    async fn unused_aside_name(&self, name: &str) -> io::Result<String> {
        let existing = self.disk.list(&self.dir).await?;
        let mut aside = format!("{name}.aside");
        let mut number = 1u64;
        while existing.contains(&aside) {
            number += 1;
            aside = format!("{name}.{number}.aside");
        }
        Ok(aside)
    }

    /// Removes a file durably.
    async fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path).await?;
        self.disk.sync_dir(&self.dir).await
    }

    fn hot_path(&self, first: u64) -> String {
        format!(
            "{}/{}",
            self.dir,
            self.hot_files.get(&first).cloned().unwrap_or_else(|| format!("{first:020}{HOT_SUFFIX}"))
        )
    }
}

/// Computes the hash over the bodies of each tile (256 leaves) in a segment file. Returns `None`
/// unless the entire file is valid, including the footer.
async fn read_body_roots(disk: &dyn Disk, path: &str) -> io::Result<Option<Vec<Hash>>> {
    let bytes = nethical_env::read_all(disk, path).await?;
    Ok(scan_to_end(&bytes).filter(|scan| scan.end() == Some(ScanEnd::Closed)).map(|scan| scan.body_roots().to_vec()))
}

/// Scans a hot segment up to its last valid byte. Returns `None` if the header is invalid.
pub(super) fn scan_to_end(bytes: &[u8]) -> Option<SegmentScan<'_>> {
    let mut scan = SegmentScan::new(bytes).ok()?;
    scan.finish();
    Some(scan)
}
