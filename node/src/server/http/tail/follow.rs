//! Follows a query of the audit trail: page after page, and then again and again for new entries,
//! until the reader or the node stops.
//!
//! Each page is requested with the cursor of the previous one, so no entry is skipped or sent
//! twice. Partitions that do not answer are named, and their entries follow on a later page. The
//! next page is requested once the last one is sent.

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

/// The intervals of a tail.
#[derive(Debug, Clone, Copy)]
pub struct Intervals {
    /// Interval between two requests if there are no more entries, and so the maximum delay of an
    /// entry. Each request asks every partition once.
    pub idle: Duration,
    /// Silence after which the reader gets a sign of life.
    pub beat: Duration,
}

impl Default for Intervals {
    fn default() -> Self {
        Self { idle: Duration::from_millis(250), beat: Duration::from_secs(15) }
    }
}

/// One of the node's few tails, and the client's permit at the listener.
type TailPermit = (Permit, PendingResponseGuard);

type PageFuture = BoxFuture<'static, Result<EntryPage, Problem>>;

/// A tail in progress. [`TailFollower::next`] can be cancelled at any await without loss.
pub struct TailFollower {
    api: Authorized,
    /// The query, with the cursor after all pages requested so far.
    query: EntryQuery,
    /// The request's id, for problems.
    correlation: String,
    /// Events of the last page that are not sent yet.
    ready: VecDeque<Event>,
    /// The request for the next page, which starts when it is polled.
    asking: PageFuture,
    /// Partitions that did not answer the last request.
    missing: Vec<u32>,
    intervals: Intervals,
    beat: Interval,
    scope: Scope,
    stop: Stop,
    is_over: bool,
    _permits: TailPermit,
}

impl TailFollower {
    /// Requests the first page, so that the reader misses nothing from the moment at which the tail
    /// is open.
    ///
    /// # Errors
    /// Errors of the query.
    pub async fn begin(
        api: Authorized,
        query: EntryQuery,
        correlation: String,
        intervals: Intervals,
        scope: Scope,
        stop: Stop,
        permit: TailPermit,
    ) -> Result<Self, Problem> {
        let page = api.call(ListEntries { query: query.clone() }).await?;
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
        // Send the starting cursor, for readers that lose the connection before the first entry.
        if page.entries.is_empty() {
            follow.ready.push_back(Event::Alive { id: page.cursor.clone() });
        }
        follow.take(Ok(page));
        Ok(follow)
    }

    /// Returns the next event; `None` at the end of the tail.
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
            false => Err(Problem::new(Code::Internal, "a page has entries without cursors")),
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

    /// The query runs as a task, which ends with the returned future. Nobody polls that future while
    /// a reader is slow to take a sign of life, and the query holds locks of the audit store.
    #[allow(clippy::disallowed_methods, reason = "the node's outermost layer waits for more to come")]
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
                    page = api.call(ListEntries { query }) => drop(answer.send(page)),
                }
            });
            page.await.unwrap_or_else(|_| Err(Problem::new(Code::NotReady, "the node stops")))
        }
        .boxed()
    }
}

#[cfg(test)]
#[path = "follow/tests.rs"]
mod tests;
