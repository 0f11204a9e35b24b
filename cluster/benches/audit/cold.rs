//! Measures the size of a log's first segment as a cold file with decrypted bodies, and the cost of
//! writing and reading it.

use std::path::Path;

use bytes::Bytes;

use nethical_audit::body::{self, dropped};
use nethical_audit::keys::BodyKeys;
use nethical_audit::segment::SegmentScan;
use nethical_audit_store::cold::file::{self, Body, Record, Tail};
use nethical_audit_store::dir_of;
use nethical_protocol::ids::LogId;

use crate::prove::on_core_ns;

const KEY: [u8; 32] = [7; 32];

/// Records of the first segment, closed or open.
pub fn records(directory: &Path, log: LogId) -> Vec<Record> {
    let file = directory.join(dir_of(log)).join(format!("{:020}.seg", 0));
    let (bytes, keys) = (std::fs::read(file).expect("a segment"), BodyKeys::new(&[9; 32], None));
    let opened = |stored: &[u8]| Body::Clear {
        head: dropped::split(stored).0.to_vec(),
        plaintext: body::open(&keys, stored).expect("it opens").0,
    };
    let scan = SegmentScan::new(&bytes).expect("a segment");
    scan.map(|record| Record { leaf: record.leaf.to_vec(), body: opened(record.body) }).collect()
}

/// Writes and reads the file, and prints size and time. Uses CPU time, so other processes do not
/// affect the result.
pub fn measure(directory: &Path, log: LogId) {
    let records = records(directory, log);
    let raw = |record: &Record| match &record.body {
        Body::Clear { plaintext, .. } => record.leaf.len() + plaintext.len(),
        Body::Stored(stored) => record.leaf.len() + stored.len(),
    };
    let raw: usize = records.iter().map(raw).sum();
    let begun = on_core_ns();
    let file = Bytes::from(file::encode(0, &records, &KEY).expect("it is encoded"));
    let (encoded, mut read) = (on_core_ns(), 0);
    file::decode(&file, &KEY, |index, record| {
        assert_eq!(record, records[index as usize], "it comes back");
        read += 1;
    })
    .expect("it is decoded");
    let decoded = on_core_ns();
    assert_eq!(read, records.len(), "all come back");
    let each = |bytes: u64| bytes as f64 / records.len() as f64;
    let rate = |from: u64, to: u64| records.len() as f64 * 1e9 / (to - from).max(1) as f64;
    let bytes = file.len() as u64;
    println!("as a cold file, {} records: {:.1} B a record, {:.2}:1", read, each(bytes), raw as f64 / bytes as f64);
    println!("       encoding {:.0} records/s, decoding {:.0} records/s", rate(begun, encoded), rate(encoded, decoded));
    let Ok(Tail::Read(footer)) = file::footer(&file, bytes, &KEY) else { panic!("its own footer") };
    let mut columns = footer.column_bytes();
    columns.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let most = columns.iter().take(12).map(|(name, bytes)| format!("{name} {:.1}", each(*bytes)));
    println!("       most of it: {}", most.collect::<Vec<_>>().join(", "));
}
