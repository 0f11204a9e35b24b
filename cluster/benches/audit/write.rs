//! Writes audit logs in the same way as a node does. The record bodies are compressed and
//! encrypted, records are written in full frames (blocks of records), and each segment file is
//! synced before it is counted as closed.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use nethical_audit::body::{self, BodyKeyIds};
use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::keys::BodyKeys;
use nethical_audit::note::Signer;
use nethical_audit::segment::search::{Dimension, IndexSection, SearchHead};
use nethical_audit::segment::{SegmentFooter, SegmentMeta, SegmentWriter};
use nethical_audit::tree::Frontier;
use nethical_audit_store::dir_of;
use nethical_protocol::ids::LogId;

use crate::made_up::Prose;
use crate::traffic::Traffic;
use crate::{CLUSTER, SEED};

/// Display names of the sections of a search index.
pub const PARTS: [&str; 11] =
    ["zones", "tenant", "agent", "session", "tool", "verdict", "risk", "rule", "kind", "user", "tag"];

/// Sizes and timings of the written data, summed over all logs.
#[derive(Default, Clone)]
pub struct Written {
    pub records: u64,
    pub raw_body_bytes: u64,
    pub body_bytes: u64,
    pub leaf_bytes: u64,
    pub file_bytes: u64,
    pub index_bytes: u64,
    pub part_bytes: [u64; PARTS.len()],
    /// Number of records in closed segments.
    pub closed: u64,
    /// Time spent closing segments, that is, building their search indexes, Merkle tile hashes and
    /// footers.
    pub closing: Duration,
}

impl Written {
    pub fn add(&mut self, other: &Self) {
        self.records += other.records;
        self.raw_body_bytes += other.raw_body_bytes;
        self.body_bytes += other.body_bytes;
        self.leaf_bytes += other.leaf_bytes;
        self.file_bytes += other.file_bytes;
        self.index_bytes += other.index_bytes;
        self.part_bytes.iter_mut().zip(other.part_bytes).for_each(|(sum, part)| *sum += part);
        self.closed += other.closed;
        self.closing += other.closing;
    }

    fn note(&mut self, ending: &[u8], footer: &SegmentFooter) {
        let before = ending.len() - footer.encode().len() - footer.index.length as usize;
        let head = SearchHead::decode(&ending[before..]).expect("own index");
        self.index_bytes += u64::from(footer.index.length);
        let parts = [IndexSection::Zones].into_iter().chain(Dimension::ALL.map(IndexSection::Postings));
        self.part_bytes.iter_mut().zip(parts).for_each(|(sum, part)| *sum += u64::from(head.span(part).length));
    }
}

/// The segment that is being written.
struct Open {
    writer: SegmentWriter,
    file: File,
}

impl Open {
    fn create(directory: &Path, log: LogId, first: u64) -> Self {
        let (writer, header) = SegmentWriter::create(SegmentMeta::new(CLUSTER, log, first));
        let file = File::create(directory.join(writer.meta().file_name())).expect("a file");
        let mut open = Self { writer, file };
        open.append(&header);
        open
    }

    fn append(&mut self, bytes: &[u8]) {
        self.file.write_all(bytes).expect("the disk has space");
    }

    /// Closes the segment. Returns the size of its file.
    fn close(mut self, written: &mut Written) -> u64 {
        let started = Instant::now();
        let (ending, footer) = self.writer.clone().close();
        written.closing += started.elapsed();
        written.note(&ending, &footer);
        self.append(&ending);
        self.file.sync_data().expect("it syncs");
        written.closed = self.writer.next_index();
        self.file.metadata().expect("its size").len()
    }
}

/// Writes a log of `records` decisions and its signed checkpoint under `directory`.
pub fn log(directory: &Path, log: LogId, prose: &Prose, records: u64, tick: &dyn Fn()) -> (Traffic, Written) {
    let directory = directory.join(dir_of(log));
    std::fs::create_dir_all(&directory).expect("a directory");
    let mut traffic = Traffic::new(log.group.0);
    let mut written = Written { records, ..Written::default() };
    let mut rng = StdRng::seed_from_u64(u64::from(log.group.0));
    let keys = BodyKeys::new(&[9; 32], None);
    let mut tree = Frontier::default();
    let mut open = Open::create(&directory, log, 0);
    for index in 0..records {
        let raw = prose.body(&mut rng);
        let id = body::command_id(1, u64::from(log.group.0), index);
        let (body, commitment) = body::seal(&keys, BodyKeyIds { generation: 0, person: None }, &id, &raw);
        let leaf = traffic.leaf(index, commitment).encode();
        tree.append(nethical_audit::tree::leaf_hash(&leaf));
        written.raw_body_bytes += raw.len() as u64;
        written.body_bytes += body.len() as u64;
        written.leaf_bytes += leaf.len() as u64;
        if let Some(frame) = open.writer.push(&leaf, &body) {
            open.append(&frame);
        }
        if open.writer.is_full() {
            let next = Open::create(&directory, log, index + 1);
            written.file_bytes += std::mem::replace(&mut open, next).close(&mut written);
        }
        tick();
    }
    let rest = open.writer.flush_frame().unwrap_or_default();
    open.append(&rest);
    open.file.sync_data().expect("it syncs");
    written.file_bytes += open.file.metadata().expect("its size").len();
    std::fs::write(directory.join("checkpoint"), signed(log, &tree)).expect("the disk has space");
    (traffic, written)
}

fn signed(log: LogId, tree: &Frontier) -> String {
    let origin = log.origin(CLUSTER);
    let signer = Signer::from_seed(&origin, &SEED).expect("a name");
    Checkpoint { origin, size: tree.size(), root: tree.root() }.sign(&signer)
}
