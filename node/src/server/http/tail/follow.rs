//! Follows an audit query: fetches all existing pages, and then polls for new entries until the
//! client disconnects or the node shuts down.
//!
//! Each page is requested with the cursor of the previous page, so no entry is skipped or sent
//! twice. Unresponsive partitions are reported to the client, and their entries are delivered on a
//! later page. The next page is only requested after the previous page has been sent.

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Interval;

use nethical_env::Scope;
use nethical_protocol::api::{EntryPage, EntryQuery, ListEntries};
use nethical_protocol::error::{Code, Problem};

use super::event::Event;
use crate::server::admission::connections::PendingResponseGuard;
use crate::server::admission::fair_share::Permit;
use crate::server::authorized::Authorized;
use crate::server::http::problem::ProblemDocument;
use crate::server::{StopSignal, wait_for_stop};

/// The polling and heartbeat intervals of a tail.
#[derive(Debug, Clone, Copy)]
pub struct Intervals {
    /// Polling interval once the tail has sent all existing entries. Polling delays a new entry by
    /// at most this long. Each poll queries every partition once.
    pub poll: Duration,
    /// Idle time after which a heartbeat is sent to the client.
    pub heartbeat: Duration,
}

impl Default for Intervals {
    fn default() -> Self {
        Self { poll: Duration::from_millis(250), heartbeat: Duration::from_secs(15) }
    }
}

/// The permits that a tail holds: one of the node's tail permits, and the guard that marks the
/// client's connection as active.
type TailPermit = (Permit, PendingResponseGuard);

type PageFuture = BoxFuture<'static, Result<EntryPage, Problem>>;

/// The state of a running tail. [`TailFollower::next`] is cancel safe: dropping its future loses no
/// events.
pub struct TailFollower {
    api: Authorized,
    /// The query. Its cursor points past all pages that have been fetched so far.
    query: EntryQuery,
    /// The request id, which is included in error events.
    correlation_id: String,
    unsent: VecDeque<Event>,
    /// The request for the next page. It does not start until it is polled.
    next_page: PageFuture,
    /// Partitions that did not respond to the last request.
    missing_partitions: Vec<u32>,
    intervals: Intervals,
    heartbeat: Interval,
    scope: Scope,
    stop: StopSignal,
    is_finished: bool,
    _permits: TailPermit,
}

impl TailFollower {
    /// Starts a tail. The first page is fetched before this function returns, so that the client
    /// misses no entry written after the tail was opened.
    ///
    /// # Errors
    /// Returns the error of the first query, if it fails.
    pub async fn begin(
        api: Authorized,
        query: EntryQuery,
        correlation_id: String,
        intervals: Intervals,
        scope: Scope,
        stop: StopSignal,
        permit: TailPermit,
    ) -> Result<Self, Problem> {
        let page = api.call_from_tail(ListEntries { query: query.clone() }).await?;
        let mut heartbeat = tokio::time::interval(intervals.heartbeat);
        // The first tick of an interval would otherwise complete at once.
        heartbeat.reset();
        let mut follower = Self {
            api,
            query,
            correlation_id,
            unsent: VecDeque::new(),
            next_page: futures::future::pending().boxed(),
            missing_partitions: Vec::new(),
            intervals,
            heartbeat,
            scope,
            stop,
            is_finished: false,
            _permits: permit,
        };
        // A restore stops all nodes, so only the first page of a tail can list discarded records.
        if !page.discarded_records.is_empty() {
            follower.unsent.push_back(Event::Discarded(page.discarded_records.clone()));
        }
        // Send the starting cursor, so that a client that is disconnected before the first entry
        // can still resume.
        if page.entries.is_empty() {
            follower.unsent.push_back(Event::Heartbeat { id: page.cursor.clone() });
        }
        follower.process_page(Ok(page));
        Ok(follower)
    }

    /// Returns the next event, or `None` when the tail has ended.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            let has_sent_last_event = self.is_finished && self.unsent.is_empty();
            if has_sent_last_event || *self.stop.borrow() {
                return None;
            }
            if let Some(event) = self.unsent.pop_front() {
                self.heartbeat.reset();
                return Some(event);
            }
            tokio::select! {
                biased;
                () = wait_for_stop(&mut self.stop) => return None,
                _ = self.heartbeat.tick() => return self.query.cursor.clone().map(|id| Event::Heartbeat { id }),
                response = &mut self.next_page => self.process_page(response),
            }
        }
    }

    /// Queues the events of a page and prepares the request for the next one. An error becomes the
    /// last event of the tail.
    fn process_page(&mut self, response: Result<EntryPage, Problem>) {
        let checked = response.and_then(|page| {
            if page.cursors.len() == page.entries.len() {
                return Ok(page);
            }
            Err(Problem::new(
                Code::Internal,
                "internal error: cannot continue the live audit stream, because \
                some records have no cursor to resume from",
            ))
        });
        let page = match checked {
            Ok(page) => page,
            Err(problem) => {
                self.unsent.push_back(Event::Problem(Box::new(ProblemDocument::new(&problem, &self.correlation_id))));
                self.is_finished = true;
                return;
            }
        };

        let entries = page.cursors.into_iter().zip(page.entries);
        self.unsent.extend(entries.map(|(id, entry)| Event::Entry { id, entry: Box::new(entry) }));
        if page.missing_partitions != self.missing_partitions {
            self.missing_partitions.clone_from(&page.missing_partitions);
            let id = page.cursor.clone();
            let groups = page.missing_partitions;
            let remote_homes = page.remote_homes;
            self.unsent.push_back(Event::Incomplete { id, groups, remote_homes });
        }

        self.query.cursor = Some(page.cursor);
        self.query.from_end = false;
        self.next_page = self.fetch_page(if page.more { Duration::ZERO } else { self.intervals.poll });
    }

    /// Returns a future that waits for `wait` and then fetches the next page.
    ///
    /// The query holds locks on the audit store, so it runs in a separate task. Without that task,
    /// a slow client could keep the store locked, because the future is not polled while a
    /// heartbeat is being sent to the client. Dropping the future cancels the task.
    #[allow(clippy::disallowed_methods, reason = "the HTTP layer polls for new entries in real time")]
    fn fetch_page(&self, wait: Duration) -> PageFuture {
        let api = self.api.clone();
        let query = self.query.clone();
        let scope = self.scope.clone();
        async move {
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            let (mut sender, page) = oneshot::channel();
            scope.spawn(async move {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    page = api.call_from_tail(ListEntries { query }) => drop(sender.send(page)),
                }
            });
            page.await.unwrap_or_else(|_| Err(Problem::new(Code::NotReady, "the node is shutting down")))
        }
        .boxed()
    }
}

#[cfg(test)]
#[path = "follow/tests.rs"]
mod tests;
