//! Opens the write-ahead log: recovers its state from disk and starts the writer task.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use nethical_env::{Disk, Scope};
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;

use super::index::Index;
use super::mark::{MarkState, Marker, Wanted};
use super::queue::{Closed, SegmentFile, Shared};
use super::recover::{self, End, Heads, RecoveredLog, Segment};
use super::segment::{DIRECTORY, Pool};
use super::writer::{Current, Writer};
use super::{Recovered, RecoveredGroup, Wal, WalError, WalOptions};

pub(super) async fn open(disk: Arc<dyn Disk>, scope: Scope, options: WalOptions) -> Result<(Wal, Recovered), WalError> {
    disk.create_dir(DIRECTORY).await?;
    let mut found = recover::recover(&*disk, options.segment_bytes).await?;
    if options.reset {
        drop_everything(&mut found);
    }
    let recovered = describe(&found);
    let files = readable(&found);
    let index = std::mem::take(&mut found.index);
    let shared = Arc::new(Shared::new(index, files, options.queue_bytes_max));
    let batch_bytes_max = options.batch_bytes_max;
    let clock = options.clock.clone();
    let on_fatal = options.on_fatal.clone();
    let wal = Wal { shared: shared.clone(), batch_bytes_max, clock, on_fatal };
    sometimes!(recovered.torn_bytes > 0, "a torn WAL tail was truncated at startup");
    sometimes!(recovered.rot.is_some(), "WAL corruption was found at startup");
    sometimes!(recovered.lost_tail, "the WAL's tail was missing at startup");
    if recovered.has_lost() {
        tracing::error!(
            ?recovered.rot,
            recovered.lost_tail,
            "the write-ahead log has lost acknowledged changes; rejecting writes"
        );
        let message = "the write-ahead log has lost acknowledged changes and must be reset";
        shared.state.lock().closed = Some(Closed::Failed(io::ErrorKind::InvalidData, message.to_owned()));
        shared.headroom.close();
        return Ok((wal, recovered));
    }
    start(disk, scope, options, found, shared, &wal).await?;
    Ok((wal, recovered))
}

/// Starts the writer task and the task that updates the high-water mark.
async fn start(
    disk: Arc<dyn Disk>,
    scope: Scope,
    options: WalOptions,
    found: RecoveredLog,
    shared: Arc<Shared>,
    wal: &Wal,
) -> Result<(), WalError> {
    let on_fatal = options.on_fatal.clone();
    let reset = options.reset;
    let mark = found.mark;
    let end = found.end;
    // When a damaged log is reset, rewrite the high-water mark files only after the new log's first
    // batch is durable. The old files may be the only evidence of the data loss. If they were
    // rewritten first and the node then crashed, the damaged log would look intact.
    let wanted: Arc<Wanted> = Arc::default();
    let early = if reset { None } else { Some(Marker::open(&*disk, mark, 0, wanted.clone()).await?) };
    let writer = build(disk.clone(), scope.clone(), options, found, shared.clone(), wanted.clone());
    let hook: Weak<Shared> = Arc::downgrade(&shared);
    scope.on_kill(move || {
        if let Some(shared) = hook.upgrade() {
            shared.kill();
        }
    });
    scope.spawn(writer.run());
    let marker = match early {
        Some(marker) => marker,
        None => {
            wal.flush().await?;
            Marker::open(&*disk, mark, end.map_or(0, |end| end.sequence), wanted).await?
        }
    };
    scope.spawn(async move {
        let error = marker.run().await;
        on_fatal(&error);
        shared.fail(&error, Vec::new());
    });
    Ok(())
}

fn build(
    disk: Arc<dyn Disk>,
    scope: Scope,
    options: WalOptions,
    found: RecoveredLog,
    shared: Arc<Shared>,
    mark: Arc<Wanted>,
) -> Writer {
    let end = found.end.unwrap_or_default();
    let mut pool = Pool::new(disk, scope.clone(), options.segment_bytes, found.next_number);
    found.free.into_iter().for_each(|file| pool.add_free(file));
    let mut current = None;
    for segment in found.chain {
        let epoch = segment.head.epoch;
        let seed = segment.head.seed();
        if epoch == end.epoch {
            current = Some(Current { epoch, seed, file: segment.file.clone(), end: end.position });
        }
        pool.add_live(epoch, segment.into_file());
    }
    *shared.heads.lock() = found.heads;
    Writer {
        shared,
        pool,
        current,
        end,
        highest_epoch: found.highest_epoch,
        floor: end.oldest_epoch,
        marked: end,
        mark,
        rng: scope.fork_rng(),
        scope,
        options,
    }
}

/// Discards the recovered state. The latest batch sequence number and segment epoch are kept,
/// because these numbers must not be reused.
fn drop_everything(found: &mut RecoveredLog) {
    let marked = if let MarkState::At { sequence, .. } = found.mark { sequence } else { 0 };
    let sequence = found.end.map_or(0, |end| end.sequence).max(marked);
    found.end = Some(End { sequence, ..End::default() });
    found.index = Index::default();
    found.heads.clear();
    found.free.extend(found.chain.drain(..).map(Segment::into_file));
    found.lost_tail = false;
    found.rot = None;
    found.torn_bytes = 0;
}

fn readable(found: &RecoveredLog) -> BTreeMap<u64, SegmentFile> {
    let file = |segment: &Segment| SegmentFile { file: segment.file.clone(), seed: segment.head.seed() };
    found.chain.iter().map(|segment| (segment.head.epoch, file(segment))).collect()
}

fn describe(found: &RecoveredLog) -> Recovered {
    let groups = describe_groups(&found.heads, &found.index);
    Recovered { groups, lost_tail: found.lost_tail, torn_bytes: found.torn_bytes, rot: found.rot.clone() }
}

pub(super) fn describe_groups(heads: &BTreeMap<GroupId, Heads>, index: &Index) -> BTreeMap<GroupId, RecoveredGroup> {
    let mut groups: BTreeMap<GroupId, RecoveredGroup> = BTreeMap::new();
    for (group, Heads { vote, committed, purged }) in heads {
        let entry = groups.entry(*group).or_default();
        entry.vote = vote.clone();
        entry.committed = committed.clone();
        entry.purged = purged.clone();
    }
    for group in index.groups() {
        let Some(bounds) = index.bounds(group) else { continue };
        let entry = groups.entry(group).or_default();
        entry.first_index = Some(bounds.first);
        entry.last_index = Some(bounds.last);
        entry.last_term = Some(bounds.last_term);
    }
    groups
}
