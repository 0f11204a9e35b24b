//! Delivers the events in one partition's audit log to all channels while this node leads the
//! partition.
//!
//! Each channel runs at most one delivery round at a time. The rounds of different channels run
//! concurrently, so an unresponsive receiver delays only its own channel.
//!
//! This module uses the following terms:
//!
//! - A *leaf* is the unencrypted part of an audit record. Leaves are numbered consecutively.
//! - A channel's *cursor* records up to which leaf its events have been delivered.
//! - The *feed* is an in-memory cache of the most recent events.
//! - A *slot* is the dispatcher's state for one channel. One more slot belongs to the *watcher*,
//!   the task that looks for nearly exhausted budgets and expiring approvals.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use metrics::gauge;

use nethical_env::timeout;
use nethical_ledger::command::HeaderV1;
use nethical_ledger::delivery::{CursorV1, WATCHER};
use nethical_protocol::api::{ChannelKind, EventType};
use nethical_protocol::ids::{ControlRevision, LogId};
use nethical_protocol::topology::Topology;

use crate::decide::replica::PartitionReplica;
use crate::notifications::approvals::{self, Status};
use crate::notifications::feed::{self, Feed, Found, Topic};
use crate::notifications::round::{Progress, Round};
use crate::notifications::term::Term;
use crate::notifications::{Notifications, notices};
use crate::rules::channels::ChannelV1;
use crate::rules::view::ControlView;
use crate::runtime::rpc::REQUEST_TIMEOUT;

pub use crate::notifications::round::DELIVERIES_TOTAL;

/// Number of events awaiting delivery, per partition.
pub const WAITING: &str = "nethical_deliveries_waiting";
/// Age in seconds of the oldest event awaiting delivery, per partition.
pub const OLDEST_SECONDS: &str = "nethical_deliveries_oldest_seconds";

/// Polling interval while the log is growing or deliveries are due.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// Polling interval while there is nothing to deliver.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two saves of a cursor to the Raft log. After a failover, the events
/// delivered since the last save are delivered again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// A cursor is saved once it has advanced by this many audit leaves, even if they contained no
/// events.
const SAVE_AFTER_LEAVES: u64 = 16_384;
/// Maximum number of audit log reads per round for a channel that lags so far that its events are
/// not in the in-memory feed.
const READS_PER_ROUND: usize = 16;

/// Runs the dispatcher during each Raft term in which this node leads the partition. Returns when
/// the replica is shut down.
pub async fn run(notifications: Arc<Notifications>, replica: Arc<PartitionReplica>) {
    let clock = notifications.env.clock.clone();
    while !replica.has_retired() {
        timeout(&*clock, Duration::from_secs(60), notifications.await_channels()).await;
        if notifications.rules.view().channels().is_empty() {
            continue;
        }
        match replica.leader_state() {
            Some(leader) => {
                let log = replica.machine.lock().log();
                let term =
                    Arc::new(Term { notifications: notifications.clone(), replica: replica.clone(), leader, log });
                Dispatcher { feed: Feed::new(replica.store.trail.end()), term, slots: BTreeMap::new() }.run().await;
                publish(log, 0, Duration::ZERO);
            }
            None => clock.tick(IDLE_INTERVAL / 2).await,
        }
    }
}

fn publish(log: LogId, waiting: u64, oldest: Duration) {
    gauge!(WAITING, "partition" => log.group.to_string()).set(waiting as f64);
    gauge!(OLDEST_SECONDS, "partition" => log.group.to_string()).set(oldest.as_secs_f64());
}

/// The dispatcher's state for one channel, or for the watcher that checks budgets and approvals.
#[derive(Default)]
struct Slot {
    progress: Progress,
    /// The last committed cursor, and the monotonic time of the last attempt to save the cursor.
    saved: (CursorV1, Duration),
    /// The version of the channel's settings under which the current retry delays were computed.
    /// The delays are reset when the channel is updated.
    version: ControlRevision,
    /// Timestamp in the audit log of the oldest event awaiting delivery.
    oldest_ns: Option<u64>,
    /// Monotonic time at which the backlog was last counted.
    counted_at: Duration,
    is_busy: bool,
}

/// A running task for one [`Slot`]. It yields the id of the `Slot`, the new delivery progress and
/// the cursor that the task saved, if any.
type Work = BoxFuture<'static, (ControlRevision, Progress, Option<CursorV1>)>;

struct Dispatcher {
    term: Arc<Term>,
    feed: Feed,
    slots: BTreeMap<ControlRevision, Slot>,
}

impl Dispatcher {
    async fn run(mut self) {
        let term = self.term.clone();
        let mut running = FuturesUnordered::<Work>::new();
        let notifications = &term.notifications;
        let trail = &term.replica.store.trail;
        let clock = &*notifications.env.clock;
        while !term.leader.has_ended() && !notifications.rules.view().channels().is_empty() {
            if self.feed.next < trail.end() {
                let scan = feed::scan(&notifications.reader, term.log.group, self.feed.next, trail.end());
                if let Ok((found, next)) = self.drive(&mut running, scan).await {
                    self.feed.extend(found, next);
                }
            }
            running.extend(self.plan());
            let is_behind = self.feed.next + 512 < trail.end();
            let is_idle =
                self.slots.values().all(|slot| slot.oldest_ns.is_none() && slot.progress.cursor.next >= self.feed.next);
            let next = self.feed.next;
            let pause = async {
                if is_idle {
                    timeout(clock, clock.until_tick(IDLE_INTERVAL), trail.reach(next + 1)).await;
                }
                clock.sleep(if is_behind { BUSY_INTERVAL / 20 } else { BUSY_INTERVAL }).await;
            };
            self.drive(&mut running, pause).await;
        }
    }

    /// Awaits `until` while continuing to poll the tasks in `running`.
    ///
    /// The dispatcher must use this for every wait. The tasks read the audit store, and a task that
    /// is not polled would keep holding the store's locks.
    async fn drive<T>(&mut self, running: &mut FuturesUnordered<Work>, until: impl Future<Output = T>) -> T {
        let mut until = std::pin::pin!(until);
        loop {
            tokio::select! {
                biased;
                Some((id, progress, saved)) = running.next() => self.finish(id, progress, saved),
                output = &mut until => return output,
            }
        }
    }

    fn finish(&mut self, id: ControlRevision, progress: Progress, saved: Option<CursorV1>) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        slot.progress = progress;
        slot.is_busy = false;
        if let Some(saved) = saved {
            slot.saved.0 = saved;
        }
    }

    /// Returns the tasks that are due to start, and updates the backlog gauges.
    fn plan(&mut self) -> Vec<Work> {
        let notifications = self.term.notifications.clone();
        let view = notifications.rules.view();
        let channels: BTreeMap<ControlRevision, Option<&Arc<ChannelV1>>> =
            view.channels().all().map(|channel| (channel.id, Some(channel))).chain([(WATCHER, None)]).collect();
        self.slots.retain(|id, _| channels.contains_key(id));
        let work = channels.into_iter().filter_map(|(id, channel)| self.plan_one(&view, id, channel)).collect();
        self.feed.forget_before(self.slots.values().map(|slot| slot.progress.cursor.next).min().unwrap_or(0));
        let of_channels = || self.slots.iter().filter(|(id, _)| **id != WATCHER).map(|(_, slot)| slot);
        let oldest_ns = of_channels().filter_map(|slot| slot.oldest_ns).min();
        let oldest =
            Duration::from_nanos(oldest_ns.map_or(0, |at_ns| notifications.env.clock.wall_ns().saturating_sub(at_ns)));
        publish(self.term.log, of_channels().map(|slot| slot.progress.cursor.waiting).sum(), oldest);
        work
    }

    fn plan_one(
        &mut self,
        view: &Arc<ControlView>,
        id: ControlRevision,
        channel: Option<&Arc<ChannelV1>>,
    ) -> Option<Work> {
        let term = self.term.clone();
        let now = self.term.notifications.env.clock.now();
        if let Entry::Vacant(vacant) = self.slots.entry(id) {
            let machine = term.replica.machine.lock();
            let first = view.channels().all().map(|channel| channel.id).min()?;
            if machine.ledger.control_revision() < id.max(first) {
                return None;
            }
            let cursor = machine.ledger.deliveries().cursor(id).cloned().unwrap_or_default();
            vacant.insert(Slot { progress: Progress::at(cursor.clone()), saved: (cursor, now), ..Slot::default() });
        }
        let slot = self.slots.get_mut(&id).filter(|slot| !slot.is_busy)?;
        let version = channel.map_or(WATCHER, |channel| channel.version);
        let former = std::mem::replace(&mut slot.version, version);
        if former != version {
            slot.progress = Progress::at(slot.progress.cursor.clone());
            // An error describes the channel's former settings. A new slot has no former version.
            if former != ControlRevision::default() {
                slot.progress.cursor.error.clear();
            }
        }
        // Counting a channel's undelivered events is expensive. While the channel is waiting for
        // its next round, count them at most once per `SAVE_INTERVAL`.
        if channel.is_some() && now < slot.progress.not_before.min(slot.counted_at + SAVE_INTERVAL) {
            return None;
        }
        slot.counted_at = now;
        let selection = Selection::of(&term, view, channel);
        let known = self.feed.since(slot.progress.cursor.next);
        let new: Option<Vec<&Found>> = known.map(|found| found.filter(|found| selection.has(found)).collect());
        let cursor = &mut slot.progress.cursor;
        if let Some(new) = &new {
            cursor.next = new.first().map_or(self.feed.next.max(cursor.next), |first| first.index);
            cursor.waiting = if channel.is_some() { (new.len() + cursor.pending.len()) as u64 } else { 0 };
        }
        let first_new = new.iter().flatten().take(1).map(|found| found.at_ns);
        slot.oldest_ns = cursor.pending.iter().map(|(_, at_ns)| *at_ns).chain(first_new).min();
        let capacity = channel.map_or(usize::MAX, |channel| slot.progress.capacity(channel.spec.kind));
        let has_new = capacity > 0 && new.as_ref().is_none_or(|new| !new.is_empty());
        let may_begin = now >= slot.progress.not_before && slot.progress.cursor.gone != Some(version);
        let is_due = may_begin && (has_new || channel.is_none() || !slot.progress.due(now).is_empty());
        let cursor = &slot.progress.cursor;
        let (saved, saved_at) = &mut slot.saved;
        let has_changed =
            *cursor != CursorV1 { next: cursor.next, ..saved.clone() } || cursor.next >= saved.next + SAVE_AFTER_LEAVES;
        let unsaved = (has_changed && now >= *saved_at + SAVE_INTERVAL).then(|| cursor.clone());
        if unsaved.is_some() {
            *saved_at = now;
        }
        if !is_due && unsaved.is_none() {
            return None;
        }
        let batch = new.map(|new| limited(new.into_iter().cloned(), capacity, self.feed.next));
        let mut progress = slot.progress.clone();
        slot.is_busy = true;
        let work = async move {
            let saved = term.save(id, unsaved).await;
            if is_due {
                term.serve(&selection, &mut progress, batch, capacity).await;
            }
            (id, progress, saved)
        };
        Some(work.boxed())
    }
}

/// Takes events from `found` until they span `leaves` audit leaves. Returns the events and the leaf
/// index at which to continue, which is `end` if all events were taken.
fn limited(found: impl Iterator<Item = Found>, leaves: usize, end: u64) -> (Vec<Found>, u64) {
    let mut taken = Vec::<Found>::new();
    let mut count = 0;
    for found in found {
        count += usize::from(taken.last().is_none_or(|last| last.index != found.index));
        if count > leaves {
            return (taken, found.index);
        }
        taken.push(found);
    }
    (taken, end)
}

/// A filter that selects the audit log events for one channel, or for the watcher that checks
/// budgets and approvals.
struct Selection {
    view: Arc<ControlView>,
    topology: Arc<Topology>,
    /// The channel to select events for, or `None` for the watcher that checks budgets and
    /// approvals.
    channel: Option<Arc<ChannelV1>>,
    tells_changes: bool,
}

impl Selection {
    fn of(term: &Term, view: &Arc<ControlView>, channel: Option<&Arc<ChannelV1>>) -> Self {
        let tenant = channel.map_or("", |channel| &channel.spec.tenant);
        let tells_changes = notices::first_partition(&term.notifications, view, tenant) == Some(term.log.group);
        Self {
            view: view.clone(),
            topology: term.notifications.topology.now(),
            channel: channel.cloned(),
            tells_changes,
        }
    }

    fn has(&self, found: &Found) -> bool {
        match &self.channel {
            Some(channel) => found.is_for(channel, &self.view, &self.topology, self.tells_changes),
            None => matches!(found.topic, Topic::Usage(..)),
        }
    }
}

impl Term {
    /// Proposes `cursor` to the Raft log. Returns the cursor if it was committed.
    async fn save(&self, id: ControlRevision, cursor: Option<CursorV1>) -> Option<CursorV1> {
        let header = HeaderV1::MoveCursor(id, Box::new(cursor.clone()?));
        self.replica.propose(&self.leader, header, Vec::new(), REQUEST_TIMEOUT).await.ok().and(cursor)
    }

    /// Runs one delivery round. `batch` contains the events if they were cached in the feed.
    /// Otherwise, the events are read from the audit log.
    async fn serve(
        &self,
        selection: &Selection,
        progress: &mut Progress,
        batch: Option<(Vec<Found>, u64)>,
        capacity: usize,
    ) {
        let notifications = &*self.notifications;
        let now = self.notifications.env.clock.now();
        let (new, next) = match batch {
            Some(batch) => batch,
            None => self.read(selection, progress.cursor.next, capacity).await,
        };
        let Some(channel) = &selection.channel else { return notices::watch(self, progress, &new, next).await };
        let is_permitted = |found: &Found| found.may_reach(channel, &selection.topology);
        let (new, withheld): (Vec<Found>, Vec<Found>) = new.into_iter().partition(is_permitted);
        let new = self.current(channel, new);
        let mut again = Vec::new();
        for index in progress.due(now) {
            match feed::scan(&notifications.reader, self.log.group, index, index + 1).await {
                Ok((mut found, next)) if next > index => {
                    found.retain(|found| selection.has(found));
                    // The channel may have been updated, and may now have other subscriptions or
                    // another region.
                    progress.cursor.withheld += found.iter().filter(|found| !is_permitted(found)).count() as u64;
                    found.retain(is_permitted);
                    let found = self.current(channel, found);
                    progress.cursor.pending.retain(|(pending, _)| *pending != index || !found.is_empty());
                    again.extend(found);
                }
                _ => drop(progress.retry_at.insert(index, now + IDLE_INTERVAL)),
            }
        }
        if new.is_empty() && again.is_empty() {
            progress.cursor.next = next;
            // The events that failed were skipped, so no retry would ever clear their error.
            if progress.cursor.pending.is_empty() {
                progress.cursor.error.clear();
            }
        } else {
            Round { notifications, log: self.log, channel, progress }.run(new, next, again).await;
        }
        // The next round finds the events from the cursor onwards again, so count only earlier ones.
        let passed = withheld.partition_point(|found| found.index < progress.cursor.next);
        progress.cursor.withheld += passed as u64;
    }

    /// Brings approval events up to date if the channel's recipients are people.
    fn current(&self, channel: &ChannelV1, events: Vec<Found>) -> Vec<Found> {
        if channel.spec.kind == ChannelKind::Webhook {
            return events;
        }
        let now_ns = self.notifications.env.clock.wall_ns();
        approvals::current(events, channel.takes(EventType::ApprovalExpired, ""), |key| {
            let machine = self.replica.machine.lock();
            machine.ledger.approval(key).map_or(Status::Ended, |approval| Status::of(&approval, now_ns))
        })
    }

    /// Reads the selected events from the audit log, starting at leaf index `from`. Returns them
    /// with the index at which to continue.
    async fn read(&self, selection: &Selection, from: u64, capacity: usize) -> (Vec<Found>, u64) {
        let mut found = Vec::new();
        let mut next = from;
        let end = self.replica.store.trail.end();
        for _ in 0..READS_PER_ROUND {
            if found.len() >= capacity || next >= end {
                break;
            }
            let Ok((more, reached)) = feed::scan(&self.notifications.reader, self.log.group, next, end).await else {
                break;
            };
            found.extend(more.into_iter().filter(|found| selection.has(found)));
            next = reached;
        }
        limited(found.into_iter(), capacity, next)
    }
}
