//! Tests the recovery of audit segments at startup, and the detection of a hung disk.

use std::time::Duration;

use nethical_audit::segment::SegmentThresholds;
use nethical_env::Clock;
use nethical_fakes::{DiskLatency, MemoryDisk};
use nethical_protocol::ids::GroupId;

use super::*;
use crate::drop_criteria::DropCriteria;

const LOG: LogId = LogId { group: GroupId(7), era: 1 };

/// Creates a closed segment of 256 leaves. Returns its name and bytes.
fn closed() -> (String, Vec<u8>) {
    closed_at(0)
}

fn closed_at(first: u64) -> (String, Vec<u8>) {
    let thresholds = SegmentThresholds { frame_raw_bytes: 1_024, segment_leaves: 256, ..SegmentThresholds::PRODUCTION };
    let meta = SegmentMeta { thresholds, ..SegmentMeta::new("test", LOG, first) };
    let (mut writer, header) = SegmentWriter::create(meta);
    let mut bytes = header.to_vec();
    while !writer.is_full() {
        let leaf = writer.next_index().to_le_bytes();
        bytes.extend(writer.push(&leaf, &[7; 40]).unwrap_or_default());
    }
    bytes.extend(writer.close().0);
    (meta.file_name(), bytes)
}

async fn opened(bytes: &[u8], name: &str) -> Arc<AuditStore> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    disk.create_dir(&log_dir(LOG)).await.expect("a directory");
    let file = disk.open(&format!("{}/{name}", log_dir(LOG)), true).await.expect("a file");
    file.write_and_sync(0, Bytes::copy_from_slice(bytes)).await.expect("written");
    AuditStore::open(disk, "test", LOG).await.expect("it opens")
}

#[tokio::test]
async fn a_footer_is_not_trusted_if_its_frames_were_lost() {
    let (name, mut bytes) = closed();
    let intact = opened(&bytes, &name).await;
    assert_eq!(intact.size_and_root().0, 256);
    assert_eq!(intact.read(0, 256).await.expect("all are there").len(), 256);
    // Simulate a power failure before the sync: the end of the file reached the disk, but a sector
    // in the middle did not.
    let middle = bytes.len() / 2;
    bytes[middle..middle + 512].fill(0);
    let torn = opened(&bytes, &name).await;
    let (stored, _) = torn.size_and_root();
    assert!((1..256).contains(&stored), "{stored} leaves were accepted as intact");
    assert_eq!(torn.read(0, stored).await.expect("what is stored reads").len() as u64, stored);
}

#[tokio::test]
async fn a_segment_that_was_full_before_its_footer_was_written_is_closed_by_the_next_record() {
    let (name, intact) = closed();
    let end = intact.last_chunk::<TRAILER_BYTES>().expect("a footer");
    let footer = footer_bytes(end).expect("a footer's end");
    let store = opened(&intact[..intact.len() - footer], &name).await;
    assert_eq!(store.size_and_root().0, 256, "every record is there");
    let clock = nethical_env::clock::RealClock::new();
    let records: Vec<(&[u8], &[u8])> = vec![(&[1; 8], &[2; 8]), (&[3; 8], &[])];
    store.write_raw_records(&records, &clock).await.expect("it is written");
    assert_eq!(store.size_and_root().0, 258);
    let read = store.read(255, 3).await.expect("they read across the segments");
    assert_eq!((read.len(), &read[2].0), (3, &vec![3; 8]));
}

#[tokio::test(start_paused = true)]
async fn a_store_is_stalled_only_while_a_disk_operation_hangs() {
    let disk = MemoryDisk::new();
    let clock = Arc::new(nethical_env::clock::RealClock::new());
    // The disk needs a clock in order to stall.
    let instant = Duration::ZERO..Duration::ZERO;
    disk.set_latency(clock.clone(), DiskLatency { access: instant.clone(), sync: instant }, 1);
    let store = AuditStore::open(Arc::new(disk.clone()), "test", LOG).await.expect("it opens");
    let later = || clock.now() + Duration::from_secs(60);

    // Use a small segment, so that the second write closes it, which requires a sync.
    let thresholds = SegmentThresholds { segment_leaves: 256, ..SegmentThresholds::PRODUCTION };
    let (writer, _) = SegmentWriter::create(SegmentMeta { thresholds, ..SegmentMeta::new("test", LOG, 0) });
    store.inner.lock().open.as_mut().expect("an open segment").writer = writer;
    let records: Vec<(&[u8], &[u8])> = vec![(&[1; 8], &[2; 8]); 255];
    store.write_raw_records(&records, &*clock).await.expect("it is written");
    assert!(!store.is_stalled(later()), "the writer is idle");

    disk.stall_syncs(true);
    let began = clock.now();
    let mut write = Box::pin(store.write_raw_records(&records, &*clock));
    assert!(nethical_env::timeout(&*clock, Duration::from_millis(50), write.as_mut()).await.is_none());
    assert!(!store.is_stalled(began + Duration::from_secs(4)));
    assert!(store.is_stalled(later()));

    drop(write);
    assert!(!store.is_stalled(later()), "the write was cancelled");
}

#[tokio::test]
async fn leaves_covered_by_a_snapshot_are_reported_as_a_gap_until_they_are_synced() {
    let store = AuditStore::open(Arc::new(MemoryDisk::new()), "test", LOG).await.expect("it opens");
    let mut growth = crate::append::LogAppender::new(store.clone());
    let clock = nethical_env::clock::RealClock::new();
    store.write_raw_records(&[(&[1; 8], &[2; 8])], &clock).await.expect("it is written");
    assert_eq!(store.durable_gap(), None, "the log can replay the leaf");
    growth.restore(1, vec![store.size_and_root().1]).expect("one leaf has one hash");
    assert_eq!((store.gap(), store.durable_gap()), (None, Some((0, 1))));
}

#[tokio::test]
async fn a_backup_with_an_empty_leaf_is_refused() {
    let seed = crate::backup::RestoredLog { seals: Vec::new(), tail: vec![(Vec::new(), vec![2; 8])] };
    let clock = nethical_env::clock::RealClock::new();
    let restored = AuditStore::restore(Arc::new(MemoryDisk::new()), "test", LOG, &seed, &clock).await;
    assert_eq!(restored.err().map(|error| error.kind()), Some(std::io::ErrorKind::InvalidData));
}

/// Creates a disk with three closed segments and an open segment. Also returns the size and Merkle
/// root of the log.
async fn populated_disk() -> (Arc<MemoryDisk>, (u64, Hash)) {
    let disk = Arc::new(MemoryDisk::new());
    disk.create_dir(&log_dir(LOG)).await.expect("a directory");
    for first in [0, 256, 512] {
        let (name, bytes) = closed_at(first);
        put(&*disk, &name, &bytes).await;
    }
    let store = AuditStore::open(disk.clone(), "test", LOG).await.expect("it opens");
    let clock = nethical_env::clock::RealClock::new();
    store.write_raw_records(&[(&[1; 8], &[2; 8]), (&[3; 8], &[])], &clock).await.expect("it is written");
    assert_eq!((store.size_and_root().0, store.damages()), (770, Vec::new()));
    let file = store.inner.lock().open.as_ref().expect("an open segment").file.clone();
    file.sync().await.expect("synced");
    (disk, store.size_and_root())
}

async fn put(disk: &dyn Disk, name: &str, bytes: &[u8]) {
    let file = disk.open(&format!("{}/{name}", log_dir(LOG)), true).await.expect("a file");
    file.set_len(0).await.expect("emptied");
    file.write_and_sync(0, Bytes::copy_from_slice(bytes)).await.expect("written");
    disk.sync_dir(&log_dir(LOG)).await.expect("synced");
}

async fn reopen(disk: &Arc<MemoryDisk>) -> Arc<AuditStore> {
    AuditStore::open(disk.clone(), "test", LOG).await.expect("it opens whatever is damaged")
}

#[tokio::test]
async fn recovery_rebuilds_the_full_tree_despite_a_corrupt_or_missing_segment() {
    type Corruption = fn(Vec<u8>) -> Option<Vec<u8>>;
    let harms: [(&str, Corruption); 5] = [
        ("missing", |_| None),
        ("header", |mut bytes| {
            bytes[9] ^= 1;
            Some(bytes)
        }),
        ("footer", |mut bytes| {
            let at = bytes.len() - 40;
            bytes[at] ^= 1;
            Some(bytes)
        }),
        ("truncated", |mut bytes| {
            bytes.truncate(5_000);
            Some(bytes)
        }),
        ("empty", |_| Some(Vec::new())),
    ];
    for (what, harm) in harms {
        for first in [0, 256, 512] {
            let (disk, stored) = populated_disk().await;
            let (name, bytes) = closed_at(first);
            let path = format!("{}/{name}", log_dir(LOG));
            match harm(bytes) {
                Some(bytes) => put(&*disk, &name, &bytes).await,
                None => disk.remove(&path).await.expect("removed"),
            }
            let store = reopen(&disk).await;
            assert_eq!(store.size_and_root(), stored, "{what} at {first}");
            let damages = store.damages();
            assert_eq!((damages.len(), damages[0].first, damages[0].last), (1, first, first + 255), "{what}");
            assert!(!store.is_intact(770) && store.is_intact(first), "{what}");
            let other = if first == 0 { 256 } else { 0 };
            assert_eq!(store.read(other, 256).await.expect("others read").len(), 256, "{what}");
            assert_eq!(store.read(768, 5).await.expect("the tail reads").len(), 2, "{what}");
            assert_eq!(reopen(&disk).await.size_and_root(), stored, "a second start finds the same: {what}");
        }
    }
}

#[tokio::test]
async fn footers_replace_a_lost_manifest_and_later_segments_are_set_aside_if_both_are_lost() {
    let (disk, stored) = populated_disk().await;
    let manifest = format!("{}/manifest", log_dir(LOG));
    let intact = nethical_env::read_all(&*disk, &manifest).await.expect("a manifest");
    disk.remove(&manifest).await.expect("removed");
    let store = reopen(&disk).await;
    assert_eq!((store.size_and_root(), store.damages()), (stored, Vec::new()));
    assert_eq!(nethical_env::read_all(&*disk, &manifest).await.expect("it is back"), intact);
    for at in [10, 100, 200] {
        assert!(disk.flip_bits(&manifest, at, 1));
        assert_eq!(reopen(&disk).await.size_and_root(), stored);
        assert_eq!(nethical_env::read_all(&*disk, &manifest).await.expect("it is repaired"), intact);
    }
    disk.remove(&manifest).await.expect("removed");
    disk.remove(&format!("{}/{}", log_dir(LOG), closed_at(256).0)).await.expect("removed");
    let store = reopen(&disk).await;
    assert_eq!(store.size_and_root().0, 256, "only what is before the hole can be placed in the tree");
    assert_eq!(store.read(0, 300).await.expect("it reads").len(), 256);
    let names = disk.list(&log_dir(LOG)).await.expect("a directory");
    assert_eq!(names.iter().filter(|name| name.ends_with(".aside")).count(), 2, "{names:?}");
}

#[tokio::test]
async fn recovery_keeps_a_copy_of_the_intact_records_in_a_corrupt_open_segment() {
    let (name, intact) = closed();
    for corrupt in [0..512, 2_000..2_001] {
        let mut bytes = intact[..5_000].to_vec();
        bytes[corrupt].iter_mut().for_each(|byte| *byte ^= 1);

        let store = opened(&bytes, &name).await;

        let copy = nethical_env::read_all(&*store.disk, &store.path(&format!("{name}.aside"))).await;
        assert!(copy.is_ok_and(|copy| copy == bytes));
    }
}

#[tokio::test]
async fn recovery_never_overwrites_a_file_that_it_has_set_aside() {
    let (name, intact) = closed();
    let disk = Arc::new(MemoryDisk::new());
    disk.create_dir(&log_dir(LOG)).await.expect("a directory");
    let mut corrupt_files = Vec::new();
    for corrupt in [2_000..2_001, 1_000..1_001, 0..512] {
        let mut bytes = intact[..5_000].to_vec();
        bytes[corrupt].iter_mut().for_each(|byte| *byte ^= 1);
        put(&*disk, &name, &bytes).await;
        corrupt_files.push(Bytes::from(bytes));
        reopen(&disk).await;
    }

    let mut kept = Vec::new();
    for name in disk.list(&log_dir(LOG)).await.expect("a directory") {
        kept.push(nethical_env::read_all(&*disk, &format!("{}/{name}", log_dir(LOG))).await.expect("a file"));
    }
    assert!(corrupt_files.iter().all(|file| kept.contains(file)));
}

#[tokio::test]
async fn reads_and_the_scrubber_record_corruption_and_a_clean_scrub_clears_it() {
    let (disk, _) = populated_disk().await;
    let (name, bytes) = closed_at(256);
    let path = format!("{}/{name}", log_dir(LOG));
    let store = reopen(&disk).await;
    let clock = nethical_env::clock::RealClock::new();
    let rate_limit = scrub::RateLimit { clock: &clock, bytes_per_s: u64::MAX };
    assert_eq!(store.closed_segments(), [0, 256, 512]);
    assert_eq!(store.scrub(256, &DropCriteria::default(), &rate_limit).await, Some((bytes.len() as u64, true)));
    assert!(disk.flip_bits(&path, 2_000, 0x20));
    assert!(store.read(256, 256).await.is_err());
    let noted = store.damages();
    assert!((256..512).contains(&noted[0].first) && noted[0].reason.contains("is unreadable"), "{noted:?}");
    assert_eq!(store.scrub(256, &DropCriteria::default(), &rate_limit).await.map(|(_, intact)| intact), Some(false));
    let noted = store.damages();
    assert!(noted.len() == 1 && noted[0].reason.contains("checksum"), "{noted:?}");
    assert!(disk.flip_bits(&path, 2_000, 0x20));
    assert_eq!(store.scrub(256, &DropCriteria::default(), &rate_limit).await.map(|(_, intact)| intact), Some(true));
    assert_eq!(store.damages(), []);
    assert_eq!(
        store.scrub(768, &DropCriteria::default(), &rate_limit).await,
        None,
        "the open segment has its own check"
    );
}
