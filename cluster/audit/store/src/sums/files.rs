//! The files of closed hours and days. The name says which hours and leaves a file covers. Its content
//! is the rows in rkyv's encoding, as one zstd frame with a checksum.

use std::io::{self, Read, Write};
use std::ops::Range;

use rkyv::rancor::Error;

use nethical_env::{BlockingPool, run_blocking};
use nethical_protocol::ids::LogId;

use super::table::Rows;
use crate::AuditStore;

/// Most bytes of the rows of one file.
const ROWS_BYTES_MAX: u64 = 1 << 30;

/// An hour or a day of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// Its hours since 1970.
    pub hours: Range<u64>,
    /// Its leaves.
    pub leaves: Range<u64>,
}

impl Block {
    /// True for a day.
    pub fn is_day(&self) -> bool {
        self.hours.end - self.hours.start > 1
    }

    fn file_name(&self) -> String {
        format!("{:08}-{:08}-{}-{}.sums1", self.hours.start, self.hours.end, self.leaves.start, self.leaves.end)
    }

    fn of_file(name: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> =
            name.strip_suffix(".sums1")?.split('-').map(|number| number.parse().ok()).collect();
        let [first, end, from, to] = numbers?[..] else { return None };
        (first < end && from < to).then_some(Self { hours: first..end, leaves: from..to })
    }
}

/// The directory of a log's sums. It may be deleted at any time.
pub fn dir_of(log: LogId) -> String {
    format!("sums/{:05}-{}", log.group.0, log.era)
}

/// Encodes rows.
pub fn encode(rows: &Rows) -> Vec<u8> {
    rkyv::api::high::to_bytes_in::<_, Error>(rows, Vec::new()).expect("encoding into memory cannot fail")
}

/// The blocks that have files, in order of their leaves.
pub(super) async fn list(store: &AuditStore) -> io::Result<Vec<Block>> {
    let mut blocks: Vec<_> =
        store.disk.list(&dir_of(store.log)).await?.iter().filter_map(|name| Block::of_file(name)).collect();
    blocks.sort_by_key(|block| block.leaves.start);
    Ok(blocks)
}

pub(super) async fn write(store: &AuditStore, pool: &dyn BlockingPool, block: &Block, rows: Rows) -> io::Result<()> {
    let compress = move || {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
        encoder.include_checksum(true)?;
        encoder.write_all(&encode(&rows))?;
        encoder.finish()
    };
    write_compressed(store, block, run_blocking(pool, compress).await.ok_or_else(ended)??).await
}

pub(super) async fn write_compressed(store: &AuditStore, block: &Block, bytes: Vec<u8>) -> io::Result<()> {
    let dir = dir_of(store.log);
    store.disk.create_dir(&dir).await?;
    nethical_env::replace(&*store.disk, &dir, &block.file_name(), bytes.into()).await
}

pub(super) async fn read_compressed(store: &AuditStore, block: &Block) -> io::Result<bytes::Bytes> {
    nethical_env::read_all(&*store.disk, &format!("{}/{}", dir_of(store.log), block.file_name())).await
}

/// Reads the encoded rows of a block.
pub(super) async fn read(store: &AuditStore, pool: &dyn BlockingPool, block: &Block) -> io::Result<Vec<u8>> {
    let bytes = read_compressed(store, block).await?;
    let decompress = move || {
        let mut rows = Vec::new();
        zstd::Decoder::with_buffer(&bytes[..])?.take(ROWS_BYTES_MAX).read_to_end(&mut rows)?;
        if rows.is_empty() { Err(io::Error::other("the file is empty")) } else { Ok(rows) }
    };
    run_blocking(pool, decompress).await.ok_or_else(ended)?
}

fn ended() -> io::Error {
    io::Error::other("the computation has ended early")
}
