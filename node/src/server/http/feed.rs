//! `GET /v1/feed`: the most recent decisions and the decision rates, as a single response or as a
//! WebSocket stream.
//!
//! Unlike `GET /v1/audit/tail`, the feed skips decisions when there are many per second. In
//! exchange, readers share the queries that compute the feed, so an additional reader costs only a
//! connection. The number of readers is therefore limited only by the listener's maximum number of
//! connections.

use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};

use nethical_protocol::api::TenantQuery;
use nethical_protocol::control::caller::Permission;

use super::call::{Call, HandlerResult, Reply};
use super::endpoint::endpoints;
use super::loopback_console::WEBSOCKET_PROTOCOL;
use super::problem::ProblemDocument;
use super::tail::socket;
use super::topics::{LiveFeed, Subscription};
use crate::server::authorized::Authorized;
use crate::server::listen::ConnectionInfo;
use crate::server::wait_for_stop;

/// Interval at which a reader's credential is revalidated.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for sending one frame. A reader that does not accept the frame in time is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

endpoints! {
    "audit";

    /// Get the most recent decisions and the decision rates of the last two minutes.
    ///
    /// Sensitive values in the decisions are masked. Over a WebSocket, each update is sent as a
    /// text frame, at most once per second. If an error occurs, it is sent as the last frame. The
    /// feed may skip decisions; to receive every audit entry, use `/v1/audit/tail`.
    GetFeed: GET "/v1/feed" None, Read => feed,
        |description| {
            description.query::<TenantQuery>().json::<LiveFeed>(200, "The current state of the feed.");
            description.empty(101, "With `Upgrade: websocket`, the current state and then every update.");
        };
}

/// Handles `GET /v1/feed`. Responds with the next frame, or streams all frames over a WebSocket.
async fn feed(call: Call) -> HandlerResult {
    let tenant = call.caller.resolve_tenant(Permission::Read, call.query::<TenantQuery>()?.tenant)?;
    let mut frames =
        call.server.feeds.subscribe(&call.api.service, &call.connection_info.scope, &call.caller, tenant)?;
    let Some(upgrade) = call.websocket_upgrade.transpose()? else {
        let text = frames.next().await?;
        return Ok(Reply::text("application/json", bytes::Bytes::from(text)));
    };
    let reader = Reader { api: call.api, frames };
    let connection_info = call.connection_info;
    Ok(Reply::from_response(socket::upgrade_in_scope(
        &connection_info.scope.clone(),
        upgrade.protocols([WEBSOCKET_PROTOCOL]),
        |socket| reader.serve(socket, connection_info),
    )))
}

struct Reader {
    api: Authorized,
    frames: Subscription,
}

impl Reader {
    /// Sends frames until the reader disconnects, the listener evicts the reader's connection or
    /// the node shuts down.
    async fn serve(self, socket: WebSocket, mut connection_info: ConnectionInfo) {
        let _busy = connection_info.permit.mark_busy();
        tokio::select! {
            () = self.send_frames(socket) => {}
            () = connection_info.permit.wait_for_close_request() => {}
            () = wait_for_stop(&mut connection_info.stop) => {}
        }
    }

    /// Sends frames until the reader disconnects. If the feed fails or the reader is no longer
    /// authorized, sends the error as the last frame.
    async fn send_frames(mut self, mut socket: WebSocket) {
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        let problem = loop {
            // `None` means that there is nothing to send: the check passed, or the reader sent a
            // message, which is ignored.
            let frame = tokio::select! {
                biased;
                _ = checks.tick() => self.api.check_still_authorized().err().map(Err),
                frame = self.frames.next() => Some(frame),
                received = socket.recv() => if matches!(received, Some(Ok(_))) { None } else { return },
            };
            match frame {
                Some(Ok(text)) if !send(&mut socket, Message::Text(text.clone())).await => return,
                Some(Err(problem)) => break ProblemDocument::new(&problem, self.api.correlation_id()),
                _ => {}
            }
        };
        send(&mut socket, Message::text(serde_json::json!(problem).to_string())).await;
        send(&mut socket, Message::Close(None)).await;
    }
}

/// Sends one message. Returns `false` if the reader has disconnected or does not read the message
/// in time.
async fn send(socket: &mut WebSocket, message: Message) -> bool {
    matches!(tokio::time::timeout(SEND_TIMEOUT, socket.send(message)).await, Ok(Ok(())))
}
