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
use crate::server::http::problem::Document;
use crate::server::{Stop, stopped};

/// The polling and heartbeat intervals of a tail.
#[derive(Debug, Clone, Copy)]
pub struct Intervals {
    /// Polling interval once the tail has sent all existing entries. Polling delays a new entry by
    /// at most this long. Each poll queries every partition once.
    pub idle: Duration,
    /// Idle time after which a heartbeat is sent to the client.
    pub beat: Duration,
}

impl Default for Intervals {
    fn default() -> Self {
        Self { idle: Duration::from_millis(250), beat: Duration::from_secs(15) }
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
    correlation: String,
    /// Events from the last page that have not been sent yet.
    ready: VecDeque<Event>,
    /// The request for the next page. It does not start until it is polled.
    asking: PageFuture,
    /// Partitions that did not respond to the last request.
    missing: Vec<u32>,
    intervals: Intervals,
    beat: Interval,
    scope: Scope,
    stop: Stop,
    is_over: bool,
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
        correlation: String,
        intervals: Intervals,
        scope: Scope,
        stop: Stop,
        permit: TailPermit,
    ) -> Result<Self, Problem> {
        let page = api.call_from_tail(ListEntries { query: query.clone() }).await?;
        let mut beat = tokio::time::interval(intervals.beat);
        beat.reset();
        let mut follow = Self {
            api,
            query,
            correlation,
            ready: VecDeque::new(),
            asking: futures::future::pending().boxed(),
            missing: Vec::new(),
            intervals,
            beat,
            scope,
            stop,
            is_over: false,
            _permits: permit,
        };
        // Send the starting cursor, so that a client that is disconnected before the first entry
        // can still resume.
        if page.entries.is_empty() {
            follow.ready.push_back(Event::Alive { id: page.cursor.clone() });
        }
        follow.take(Ok(page));
        Ok(follow)
    }

    /// Returns the next event, or `None` when the tail has ended.
    pub async fn next(&mut self) -> Option<Event> {
        loop {
            if self.is_over && self.ready.is_empty() || *self.stop.borrow() {
                return None;
            }
            if let Some(event) = self.ready.pop_front() {
                self.beat.reset();
                return Some(event);
            }
            tokio::select! {
                biased;
                () = stopped(&mut self.stop) => return None,
                _ = self.beat.tick() => return self.query.cursor.clone().map(|id| Event::Alive { id }),
                answer = &mut self.asking => self.take(answer),
            }
        }
    }

    fn take(&mut self, answer: Result<EntryPage, Problem>) {
        let whole = answer.and_then(|page| match page.cursors.len() == page.entries.len() {
            true => Ok(page),
            false => Err(Problem::new(
                Code::Internal,
                "internal error: cannot continue the live audit stream, because \
                some records have no cursor to resume from",
            )),
        });
        let page = match whole {
            Ok(page) => page,
            Err(problem) => {
                self.ready.push_back(Event::Problem(Box::new(Document::new(&problem, &self.correlation))));
                self.is_over = true;
                return;
            }
        };
        let entries = page.cursors.into_iter().zip(page.entries);
        self.ready.extend(entries.map(|(id, entry)| Event::Entry { id, entry: Box::new(entry) }));
        if page.missing_partitions != self.missing {
            self.missing.clone_from(&page.missing_partitions);
            let id = page.cursor.clone();
            let groups = page.missing_partitions;
            let remote_homes = page.remote_homes;
            self.ready.push_back(Event::Incomplete { id, groups, remote_homes });
        }
        self.query.cursor = Some(page.cursor);
        self.query.from_end = false;
        self.asking = self.fetch_page(if page.more { Duration::ZERO } else { self.intervals.idle });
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
            let (mut answer, page) = oneshot::channel();
            scope.spawn(async move {
                tokio::select! {
                    biased;
                    () = answer.closed() => {}
                    page = api.call_from_tail(ListEntries { query }) => drop(answer.send(page)),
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
