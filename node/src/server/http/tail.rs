//! `GET /v1/audit/tail`: streams new audit entries as server-sent events or over a WebSocket.
//!
//! Each tail holds a permit, which limits the number of tails on a node. It also owns a
//! [`TailFollower`], which fetches successive pages of entries from the service. The two protocols
//! differ only in how events are encoded. A tail buffers at most one page and fetches no faster
//! than its client reads (backpressure). An open tail does not delay the node's shutdown.

use std::convert::Infallible;

use axum::body::Body;
use futures::stream;

use nethical_protocol::api::EntryQuery;
use nethical_protocol::error::{Code, Problem};

use super::call::{Call, HandlerResult, Reply};
use super::endpoint::endpoints;
use crate::server::admission::fair_share::holder_key;

mod event;
mod follow;
pub(super) mod socket;

use follow::{Intervals, TailFollower};

/// Maximum number of entries per page. A tail keeps one page in memory.
const PAGE_ENTRIES_MAX: usize = 100;

endpoints! {
    "audit";

    /// Stream new audit entries from all partitions, oldest first.
    ///
    /// By default, the stream starts at the current end of the audit trail. The event types are
    /// `entry`, `incomplete`, `discarded` and `problem`. An event's id is a cursor from which you can
    /// resume the stream. While the stream is idle, a heartbeat with an id but no data is sent every
    /// 15 seconds.
    TailEntries: GET "/v1/audit/tail" None, Read => tail,
        |description| {
            description.query::<EntryQuery>().remove_parameter("order").remove_parameter("limit");
            description.header("Last-Event-ID", "The cursor to resume from. It overrides the `cursor` parameter.");
            description.response::<String>("200", "text/event-stream", "Server-sent events.");
            description.empty(101, "With `Upgrade: websocket`, each event is a text frame: `{event, id, data}`.");
        };
}

/// Handles `GET /v1/audit/tail`.
pub async fn tail(call: Call) -> HandlerResult {
    let query = parse_query(&call)?;
    let permit = call.server.tails.try_acquire(&holder_key(&call.caller, None), 1).ok_or_else(too_many_tails)?;
    let socket = call.websocket_upgrade.transpose()?;
    let permits = (permit, call.connection_info.permit.mark_busy());
    let correlation_id = call.api.correlation_id().to_owned();
    let scope = call.connection_info.scope.clone();
    let stop = call.connection_info.stop.clone();
    let follower =
        TailFollower::begin(call.api, query, correlation_id, Intervals::default(), scope, stop, permits).await?;
    Ok(match socket {
        Some(upgrade) => {
            let stop = call.connection_info.stop.clone();
            Reply::from_response(socket::upgrade_in_scope(&call.connection_info.scope, upgrade, |websocket| {
                socket::serve(websocket, follower, stop)
            }))
        }
        None => sse_reply(follower),
    })
}

/// Parses the same query parameters as `GET /v1/audit/entries`. The order is always oldest first.
/// The `Last-Event-ID` header overrides the cursor in the URL, because browsers reuse the original
/// URL when they reconnect.
fn parse_query(call: &Call) -> Result<EntryQuery, Problem> {
    let query: EntryQuery = call.query()?;
    if query.order.is_some() || query.limit.is_some() {
        return Err(Problem::new(
            Code::MalformedRequest,
            "a live audit stream does not accept `order` or `limit`: it streams records indefinitely, oldest first",
        ));
    }
    let last_event_id = call.headers.get("last-event-id").map(|id| id.to_str().unwrap_or("?").trim().to_owned());
    let cursor = last_event_id.or(query.cursor.clone()).filter(|cursor| !cursor.is_empty());
    let from_end = cursor.is_none() && query.from_ns.is_none();
    Ok(EntryQuery {
        order: Some("asc".to_owned()),
        limit: Some(PAGE_ENTRIES_MAX),
        cursor,
        from_end,
        cursors: true,
        ..query
    })
}

fn too_many_tails() -> Problem {
    Problem::new(
        Code::Overloaded,
        "you have too many live audit streams open on this node; close one or use another \
        node",
    )
}

/// Streams the tail as server-sent events. Events are produced on demand, so a client that stops
/// reading causes no more queries.
fn sse_reply(follower: TailFollower) -> Reply {
    let chunks = stream::unfold(follower, |mut follower| async {
        let event = follower.next().await?;
        Some((Ok::<_, Infallible>(event.to_sse()), follower))
    });
    let reply = Reply::text("text/event-stream", Body::from_stream(chunks)).header("cache-control", "no-store");
    // Disable response buffering in proxies, which would delay events.
    reply.header("x-accel-buffering", "no")
}
