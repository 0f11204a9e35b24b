//! Hourly aggregates of an audit log. They count decisions, approvals and spending by tenant,
//! agent, tool, region, verdict, rule and classification of detector findings.
//!
//! The aggregates are computed from the leaves alone, so they contain keyed ids (pseudonyms)
//! instead of names. The timestamps in a log do not decrease (except after a restore), so each hour
//! corresponds to one contiguous range of leaves. The current, *open* hour is kept in memory. Each
//! completed, *closed* hour is stored in a file. Each completed day also gets a file, so that a
//! query over a long period reads few files.
//!
//! A backdated adjustment is stored with the hour in which it was recorded, so closed files never
//! change. That hour's file name says how far back it reaches, and queries of earlier periods read it too.
//!
//! A missing or corrupt file is rebuilt from its leaves. If an hour's leaves exist only in the
//! backup, a new replica does not rebuild that hour's file but copies it from another replica.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_env::{BlockingPool, run_blocking};

use crate::AuditStore;
use files::Block;
use query::{Grouped, SumsQuery};
use table::{Key, Table};

pub mod files;
pub mod query;
pub mod table;
mod user;

/// Number of nanoseconds in an hour.
pub const HOUR_NS: u64 = 3_600_000_000_000;
/// Maximum number of leaves read in one batch.
const READ_AT_ONCE: u64 = 1_024;
/// Maximum size of one batch in bytes, including the bodies.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The hourly aggregates of one log.
pub(crate) struct Sums {
    /// The closed hours, in order. Together they cover all leaves before the open hour.
    hours: Vec<Block>,
    /// Closed days that have a file.
    days: Vec<Block>,
    /// The leaf index from which to continue building daily files. The hours that start before this
    /// index have already been processed.
    days_from: u64,
    /// The open hour and the range of its leaves that have been aggregated so far.
    open: Block,
    table: Table,
}

/// The aggregates file of a closed hour, in the form that is sent to another replica.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct HourFile {
    /// The hour, counted from the Unix epoch.
    pub hour: u64,
    /// The half-open range of leaf indexes that the file covers.
    pub leaves: (u64, u64),
    /// See [`Block::backdated_to`].
    pub backdated_to: Option<u64>,
    /// Content of the file.
    pub bytes: Vec<u8>,
}

impl AuditStore {
    /// Locks the aggregates. On first use, this also scans the disk for their hourly and daily
    /// files.
    async fn lock_sums(&self) -> io::Result<tokio::sync::MappedMutexGuard<'_, Sums>> {
        let mut guard = self.sums.lock().await;
        if self.retired.load(Ordering::SeqCst) {
            return Err(io::Error::other("this node's replica of the partition was stopped"));
        }
        if guard.is_none() {
            *guard = Some(self.load_sums().await?);
        }
        Ok(tokio::sync::MutexGuard::map(guard, |sums| sums.as_mut().expect("they are loaded")))
    }

    /// Returns the first leaf index of the open hour if the next leaf to aggregate exists only in
    /// the backup. Returns `None` otherwise.
    pub async fn offloaded_hour(&self) -> Option<u64> {
        let leaves = self.lock_sums().await.ok()?.open.leaves.clone();
        self.is_offloaded(leaves.end).then_some(leaves.start)
    }

    /// Returns the file of the closed hour that starts at leaf `first`, if this replica has it.
    pub async fn hour_file(&self, first: u64) -> Option<HourFile> {
        let sums = self.lock_sums().await.ok()?;
        let block = &sums.hours[sums.hours.binary_search_by_key(&first, |hour| hour.leaves.start).ok()?];
        let bytes = files::read_compressed(self, block).await.ok()?.to_vec();
        Some(HourFile {
            hour: block.hours.start,
            leaves: (first, block.leaves.end),
            backdated_to: block.backdated_to,
            bytes,
        })
    }

    /// Closes the open hour with a file copied from another replica, instead of aggregating the
    /// hour's leaves locally. Returns `false` if the file does not start at the hour's first leaf,
    /// or if it covers leaves that are not in the local log.
    ///
    /// # Errors
    /// Fails on a disk I/O error or if this replica has been stopped.
    pub async fn adopt_hour(&self, file: HourFile) -> io::Result<bool> {
        let HourFile { hour, leaves: (first, next), backdated_to, bytes } = file;
        let mut sums = self.lock_sums().await?;
        if first != sums.open.leaves.start || next <= first || next > self.trail.end() {
            return Ok(false);
        }
        let block = Block { hours: hour..hour.saturating_add(1), leaves: first..next, backdated_to };
        files::write_compressed(self, &block, bytes).await?;
        sums.open = Block::new(block.hours.clone(), next..next);
        sums.hours.push(block);
        sums.table.clear_rows();
        Ok(true)
    }

    /// Aggregates the next batch of leaves. Returns `true` if the aggregates have caught up with
    /// the log.
    ///
    /// # Errors
    /// Fails on a disk I/O error, if this replica does not have the next leaf, or if it has been
    /// stopped.
    pub async fn advance_sums(&self, pool: &dyn BlockingPool) -> io::Result<bool> {
        let sums = &mut *self.lock_sums().await?;
        let end = self.trail.end();
        if let Some(lost) = self.lost_with(sums.open.leaves.end) {
            // The open hour absorbs the lost leaves, so that the hours remain contiguous.
            sums.open.leaves.end = lost.end;
            return Ok(lost.end >= end);
        }
        for leaf in self.leaves_in(sums.open.leaves.end..end).await? {
            let hour = leaf.now_ns / HOUR_NS;
            // A restore from a backup can set log time back, so the same hour can occur in several
            // separate ranges of leaves.
            if hour != sums.open.hours.start && !sums.open.leaves.is_empty() {
                files::write(self, pool, &sums.open, sums.table.rows()).await?;
                sums.hours.push(sums.open.clone());
                sums.open.leaves.start = leaf.leaf_index;
                sums.open.backdated_to = None;
                sums.table.clear_rows();
            }
            self.add_to_sums(&mut sums.table, &leaf).await?;
            sums.open.hours = hour..hour + 1;
            sums.open.backdated_to = sums.open.backdated_to.into_iter().chain(table::effective_hour(&leaf)).min();
            sums.open.leaves.end = leaf.leaf_index + 1;
        }
        self.close_days(pool, sums).await?;
        Ok(sums.open.leaves.end >= end)
    }

    /// Runs a query over the leaves that have been aggregated so far.
    ///
    /// # Errors
    /// Fails on a disk I/O error or if a corrupt file cannot be rebuilt.
    pub async fn query_sums(&self, pool: &dyn BlockingPool, query: SumsQuery) -> io::Result<Grouped> {
        let (blocks, open) = {
            let guard = self.sums.lock().await;
            let sums =
                guard.as_ref().ok_or_else(|| io::Error::other("the hourly audit statistics are not loaded yet"))?;
            let is_within = |block: &&Block| query.hours.0 <= block.hours.start && block.hours.end <= query.hours.1;
            let is_undivided =
                |day: &&Block| query.buckets.start_of(day.hours.start) == query.buckets.start_of(day.hours.end - 1);
            let days: Vec<&Block> = sums.days.iter().filter(is_within).filter(is_undivided).collect();
            let is_alone = |hour: &&Block| days.iter().all(|day| !day.leaves.contains(&hour.leaves.start));
            let is_needed = |hour: &&Block| {
                query.hours.0 <= hour.hours.start && hour.backdated_to.unwrap_or(hour.hours.start) < query.hours.1
            };
            let hours = sums.hours.iter().filter(is_needed).filter(is_alone);
            let blocks: Vec<Block> = hours.chain(days.iter().copied()).cloned().collect();
            (
                blocks,
                Some(&sums.open).filter(is_needed).map(|open| (open.hours.start, files::encode(&sums.table.rows()))),
            )
        };
        let mut grouped = Grouped::new(query);
        for block in blocks {
            let bytes = self.rows_of(pool, &block).await?;
            grouped = compute(pool, move || grouped.add(block.hours.start, &bytes).map(|()| grouped)).await?;
        }
        compute(pool, move || open.iter().try_for_each(|(hour, bytes)| grouped.add(*hour, bytes)).map(|()| grouped))
            .await
    }

    async fn load_sums(&self) -> io::Result<Sums> {
        let mut hours = Vec::new();
        let mut days = Vec::new();
        let mut next = 0;
        let size = self.trail.end();
        let blocks = files::list(self).await?;
        for block in blocks.into_iter().filter(|block| block.leaves.end <= size) {
            if block.is_day() {
                days.push(block);
            } else if block.leaves.start == next {
                next = block.leaves.end;
                hours.push(block);
            }
        }
        days.retain(|day| day.leaves.end <= next);
        Ok(Sums { hours, days, days_from: 0, open: Block::new(0..1, next..next), table: Table::default() })
    }

    /// Writes a daily file for each closed day that has records in more than one hour.
    async fn close_days(&self, pool: &dyn BlockingPool, sums: &mut Sums) -> io::Result<()> {
        let today = sums.open.hours.start / 24 * 24;
        let waiting = &sums.hours[sums.hours.partition_point(|hour| hour.leaves.start < sums.days_from)..];
        for hours in waiting.chunk_by(|one, other| one.hours.start / 24 == other.hours.start / 24) {
            let start = hours[0].hours.start / 24 * 24;
            let day = Block::new(start..start + 24, hours[0].leaves.start..hours[hours.len() - 1].leaves.end);
            if start == today && day.leaves.end == sums.open.leaves.start {
                break;
            }
            let end = day.leaves.end;
            if hours.len() > 1 && !sums.days.contains(&day) {
                let mut table = Table::default();
                for hour in hours {
                    let bytes = self.rows_of(pool, hour).await?;
                    table = compute(pool, move || table.merge(&bytes).map(|()| table)).await?;
                }
                // A day with too many rows gets no daily file. Queries use its hourly files
                // instead.
                if !table.has_overflowed() {
                    files::write(self, pool, &day, table.rows()).await?;
                    sums.days.push(day);
                }
            }
            sums.days_from = end;
        }
        Ok(())
    }

    /// Returns the encoded rows of a closed hour or day. If its file is unreadable, the file is
    /// rebuilt from the leaves.
    async fn rows_of(&self, pool: &dyn BlockingPool, block: &Block) -> io::Result<Vec<u8>> {
        if let Ok(bytes) = files::read(self, pool, block).await {
            return Ok(bytes);
        }
        tracing::warn!(
            partition = self.log.group.0,
            leaves = ?block.leaves,
            "rebuilding an unreadable file of hourly audit statistics"
        );
        let mut table = Table::default();
        let mut next = block.leaves.start;
        while next < block.leaves.end {
            if let Some(lost) = self.lost_with(next) {
                next = lost.end;
                continue;
            }
            for leaf in self.leaves_in(next..block.leaves.end).await? {
                self.add_to_sums(&mut table, &leaf).await?;
                next = leaf.leaf_index + 1;
            }
        }
        let _turn = self.begin_rewrite().await?;
        files::write(self, pool, block, table.rows()).await?;
        Ok(files::encode(&table.rows()))
    }

    /// Adds a leaf to a table. A leaf that refers to an earlier decision, such as a report of the
    /// action's actual cost, is counted in that decision's row.
    async fn add_to_sums(&self, table: &mut Table, leaf: &LeafV1) -> io::Result<()> {
        let decision = match &leaf.event {
            LeafEvent::Decision(_) | LeafEvent::Charge(_) => leaf.leaf_index,
            LeafEvent::ReservationEnded(ended) => ended.decision,
            LeafEvent::ApprovalDecided(decided) => decided.decision,
            LeafEvent::DenialsRepeated(repeats) => repeats.decision,
            _ => return Ok(()),
        };
        let key = match Key::of(leaf).or_else(|| table.key_of(decision)) {
            Some(key) => Some(key),
            None if self.lost_with(decision).is_some() => None,
            None => self.leaves_in(decision..decision + 1).await?.first().and_then(Key::of),
        };
        key.into_iter().for_each(|key| table.add(key, decision, &leaf.event));
        Ok(())
    }

    /// Reads one batch of leaves from the start of `range`. Returns at least one leaf unless the
    /// range is empty.
    async fn leaves_in(&self, range: Range<u64>) -> io::Result<Vec<LeafV1>> {
        let count = range.end.saturating_sub(range.start).min(READ_AT_ONCE);
        let records = self.read_within(range.start, count, READ_BYTES_MAX).await?;
        if records.is_empty() && count > 0 {
            return Err(io::Error::other(format!("audit record {} is not on this replica yet", range.start)));
        }
        records.iter().map(|(leaf, _)| LeafV1::decode(leaf).map_err(io::Error::other)).collect()
    }
}

async fn compute<T: Send + 'static>(
    pool: &dyn BlockingPool,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    run_blocking(pool, work)
        .await
        .unwrap_or_else(|| Err(io::Error::other("the task that computes hourly audit statistics did not complete")))
}

#[cfg(test)]
mod tests;
