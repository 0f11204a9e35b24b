//! `GET /v1/audit/tail`: new entries of the audit trail, as server-sent events or over a WebSocket.
//!
//! Each tail takes one of the node's few permits and a [`TailFollower`], which asks the service for page
//! after page. Only the encoding of events differs between the two protocols. A tail holds at most
//! one page and asks no faster than its reader reads. It does not delay the node's stop.

use std::convert::Infallible;

use axum::body::Body;
use futures::stream;

use nethical_protocol::api::EntryQuery;
use nethical_protocol::error::{Code, Problem};

use super::call::{Call, Handled, Reply};
use super::endpoint::endpoints;
use crate::server::admission::fair_share::holder_of;

mod event;
mod follow;
pub(super) mod socket;

use follow::{Intervals, TailFollower};

/// Number of entries of a page. A tail holds one page in memory.
const PAGE: usize = 100;

endpoints! {
    "audit";

    /// Follow new audit entries of all partitions, oldest first, from now on by default.
    ///
    /// The events are `entry`, `incomplete` and `problem`, and their ids are cursors. An id without
    /// data comes every 15 seconds.
    TailEntries: GET "/v1/audit/tail" None, Read => tail,
        |description| {
            description.query::<EntryQuery>().without("order").without("limit");
            description.header("Last-Event-ID", "The same as `cursor`, which it overrides.");
            description.response::<String>("200", "text/event-stream", "Server-sent events.");
            description.empty(101, "With `Upgrade: websocket`: the same events as text frames, `{event, id, data}`.");
        };
}

/// `GET /v1/audit/tail`
pub async fn tail(call: Call) -> Handled {
    let query = question(&call)?;
    let permit = call.server.tails.take(&holder_of(&call.caller, None), 1).ok_or_else(full)?;
    let socket = call.socket.transpose()?;
    let permits = (permit, call.link.permit.work());
    let scope = call.link.scope.clone();
    let stop = call.link.stop.clone();
    let follow =
        TailFollower::begin(call.api, query, call.correlation, Intervals::default(), scope, stop, permits).await?;
    Ok(match socket {
        Some(upgrade) => {
            let stop = call.link.stop.clone();
            Reply::live(socket::upgrade_in(&call.link.scope, upgrade, |open| socket::serve(open, follow, stop)))
        }
        None => events(follow),
    })
}

/// Parses the query like `GET /v1/audit/entries`, oldest entry first. The last event's id overrides
/// the cursor in the address, because browsers repeat the original address when they reconnect.
fn question(call: &Call) -> Result<EntryQuery, Problem> {
    let asked: EntryQuery = call.query()?;
    if asked.order.is_some() || asked.limit.is_some() {
        return Err(Problem::new(
            Code::MalformedRequest,
            "a tail takes neither order nor limit: it runs oldest first, without end",
        ));
    }
    let last = call.headers.get("last-event-id").map(|id| id.to_str().unwrap_or("?").trim().to_owned());
    let cursor = last.or(asked.cursor.clone()).filter(|cursor| !cursor.is_empty());
    let from_end = cursor.is_none() && asked.from_ns.is_none();
    Ok(EntryQuery { order: Some("asc".to_owned()), limit: Some(PAGE), cursor, from_end, cursors: true, ..asked })
}

fn full() -> Problem {
    Problem::new(Code::Overloaded, "you have too many live tails at this node; close one, or ask another node")
}

/// Streams events as the client reads them: a client that does not read causes no queries.
fn events(follow: TailFollower) -> Reply {
    let chunks = stream::unfold(follow, |mut follow| async {
        let event = follow.next().await?;
        Some((Ok::<_, Infallible>(event.to_sse()), follow))
    });
    let reply = Reply::text("text/event-stream", Body::from_stream(chunks)).header("cache-control", "no-store");
    // Buffering proxies would delay events.
    reply.header("x-accel-buffering", "no")
}
