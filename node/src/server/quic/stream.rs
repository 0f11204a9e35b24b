//! Serves one QUIC stream. Responses are written in the order in which they complete, and several
//! responses may be combined into one write.
//!
//! A single task dispatches the frames in the order in which they arrive, so that a session's
//! actions stay in order.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quinn::{RecvStream, SendStream, VarInt};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tracing::{Instrument, Span};

use nethical_client::request::id;
use nethical_protocol::action::Action;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::frame::encode_into;
use nethical_protocol::limits::{BATCH_ACTIONS_MAX, FRAME_BYTES_MAX};
use nethical_protocol::message::{
    DecideV1, DecidedV1, IdentifiedV1, IdentifyV1, KIND_DECIDE, KIND_DECIDED, KIND_IDENTIFIED, KIND_IDENTIFY,
    KIND_PROBLEM, KIND_SETTLE, KIND_SETTLED, ProblemV1, SettleV1, SettledV1,
};

use super::frames::{Frame, StreamCaller, frames};
use super::{Client, QuicServer, client_ip};
use crate::server::admission::cpu;
use crate::server::admission::fair_share::Permit;
use crate::server::authorized::Authorized;
use crate::server::submit;
use crate::server::{token, wait_for_stop};
use crate::telemetry::{metrics, traces};

/// Maximum number of in-flight frames per stream.
const FRAMES_IN_FLIGHT_MAX: usize = 64;
/// Responses are combined into one write until it reaches this size.
const WRITE_BYTES_MAX: usize = 256 * 1024;
/// Timeout for a write. A client that reads nothing for this long is considered disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a refused client has to read the error before its connection is closed.
const LINGER: Duration = Duration::from_secs(1);
/// The QUIC close code for a client that violated the framing.
const CLOSE_CODE_FRAMING: VarInt = VarInt::from_u32(1);

/// An encoded response together with its request's memory permit, which is held until the response
/// is written.
type EncodedResponse = (Vec<u8>, Option<Permit>);

/// Serves a stream until it closes or the node shuts down.
pub(super) async fn run(server: QuicServer, client: Arc<Client>, mut send: SendStream, receive: RecvStream) {
    let connection = &client.connection;
    let mut stop = server.stop.clone();
    let stream_caller = Arc::new(Mutex::new(server.stream_caller(server.initial_caller.clone(), connection)));
    let frames = frames(receive, stream_caller.clone());
    tokio::pin!(frames);
    let mut in_flight = FuturesUnordered::new();
    let mut framing_error: Option<Problem> = None;
    loop {
        let is_writable = tokio::select! {
            Some(response) = in_flight.next() => write_responses(&mut send, response, &mut in_flight).await,
            frame = frames.next(), if in_flight.len() < FRAMES_IN_FLIGHT_MAX => match frame {
                Some(Ok(frame)) => {
                    let api = stream_caller.lock().api.next_request();
                    let identified = if frame.kind == KIND_IDENTIFY {
                        Some(identify(&server, &client, &frame, &stream_caller))
                    } else {
                        None
                    };
                    // Check the client's address against the block list for every frame. A QUIC
                    // connection can migrate to a new address, and a new API key can change whether
                    // the caller is exempt.
                    let address = client_ip(connection);
                    let blocked = stream_caller.lock().api.check_address(address).err();
                    let rate_limited = server.admission.admit_address(address).err();
                    // A new API key has already taken effect, so only a block replaces its result.
                    let known_result = blocked.map(Err).or(identified).or(rate_limited.map(Err));
                    in_flight.push(handle_frame(api, frame, known_result));
                    true
                }
                Some(Err(problem)) => {
                    framing_error = Some(problem);
                    break;
                }
                None => break,
            },
            () = wait_for_stop(&mut stop) => break,
        };
        if !is_writable {
            return;
        }
    }

    // No more frames are read. Report a framing error, and then respond to the frames in flight.
    if let Some(problem) = &framing_error {
        stream_caller.lock().api.record_refusal(problem, "", "", "");
        write_responses(&mut send, (problem_frame(0, problem), None), &mut in_flight).await;
    }
    while let Some(response) = in_flight.next().await {
        if !write_responses(&mut send, response, &mut in_flight).await {
            return;
        }
    }
    // Wait briefly until the client has received everything.
    if send.finish().is_ok() {
        let _ = tokio::time::timeout(LINGER, send.stopped()).await;
    }
    if let Some(problem) = framing_error {
        connection.close(CLOSE_CODE_FRAMING, problem.code.as_str().as_bytes());
    }
}

/// Writes the response `first`, along with any responses that complete in the meantime. Returns
/// `false` if the client has disconnected or the write times out.
///
/// In-flight requests are still polled while the write is blocked, because they may hold locks that
/// other clients need.
async fn write_responses(
    send: &mut (impl AsyncWrite + Unpin),
    first: EncodedResponse,
    in_flight: &mut FuturesUnordered<impl Future<Output = EncodedResponse>>,
) -> bool {
    let mut ready = VecDeque::from([first]);
    while let Some((mut out, _permit)) = ready.pop_front() {
        // Append the responses that are already complete, and hold their permits until the write
        // ends.
        let mut merged_permits = Vec::new();
        while out.len() < WRITE_BYTES_MAX
            && let Some((next_response, permit)) = ready.pop_front().or_else(|| in_flight.next().now_or_never()?)
        {
            out.extend_from_slice(&next_response);
            merged_permits.extend(permit);
        }

        let mut writing = std::pin::pin!(tokio::time::timeout(WRITE_TIMEOUT, send.write_all(&out)));
        loop {
            tokio::select! {
                biased;
                written = &mut writing => match written {
                    Ok(Ok(())) => break,
                    Ok(Err(_)) | Err(_) => return false,
                },
                Some(response) = in_flight.next() => ready.push_back(response),
            }
        }
    }
    true
}

/// Returns the error for a frame whose body cannot be decoded as the expected message.
fn malformed_body(expected: &str, error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::MalformedFrame, format!("failed to decode the frame body as {expected}: {error}"))
}

/// Authenticates the API key in `frame`, and attributes the stream's subsequent frames to that key.
/// If the key is refused, the stream keeps its previous permissions.
fn identify(
    server: &QuicServer,
    client: &Client,
    frame: &Frame,
    stream_caller: &Mutex<StreamCaller>,
) -> Result<Vec<u8>, Problem> {
    let admission = &server.admission;
    let address = client_ip(&client.connection);
    let key = IdentifyV1::from_bytes(&frame.body).map_err(|error| malformed_body("an IdentifyV1", error));
    let mut caller = key.and_then(|IdentifyV1 { key }| token::identify(&server.service, &admission.settings, &key));

    // A banned client gets the same error for every key that does not exempt it.
    if admission.bans.is_banned(address) && !caller.as_ref().is_ok_and(|caller| admission.is_exempt_from_bans(caller)) {
        let detail = "your IP address is temporarily banned after too many bad requests; present a valid API key, \
            token or certificate";
        caller = Err(Problem::new(Code::Unauthenticated, detail));
    }

    admission.bans.record_outcome(address, true, caller.as_ref().map(drop).map_err(|problem| problem.code));
    client.attribute_to(caller.as_ref().unwrap_or(&Caller::public()), admission);
    let caller = Arc::new(caller?);
    *stream_caller.lock() = server.stream_caller(caller.clone(), &client.connection);
    Ok(IdentifiedV1 { name: caller.name.clone() }.to_bytes())
}

/// Returns the response to a frame. `known_result` is set if the frame presented an API key or was
/// refused by admission control.
async fn handle_frame(
    api: Authorized,
    frame: Frame,
    known_result: Option<Result<Vec<u8>, Problem>>,
) -> EncodedResponse {
    let work = async {
        match (known_result, frame.kind) {
            (Some(result), _) => result.map(|body| (KIND_IDENTIFIED, body)),
            (None, KIND_DECIDE) => decide(&api, &frame).await.map(|body| (KIND_DECIDED, body)),
            (None, KIND_SETTLE) => settle(&api, &frame).await.map(|body| (KIND_SETTLED, body)),
            (None, kind) => Err(Problem::new(
                Code::MalformedFrame,
                format!(
                    "frame kind {kind} is not a valid request type in \
                    Nethical's QUIC protocol"
                ),
            )),
        }
    };
    let span = if frame.kind == KIND_DECIDE { traces::request(&Default::default()) } else { Span::none() };
    // A frame has no request id.
    api.set_correlation_id("");
    let estimate = if frame.kind == KIND_DECIDE { cpu::estimate(frame.body.len()) } else { None };
    let outcome = api.run(estimate, api.parse(frame.body.len(), pin!(work))).instrument(span).await;
    let bytes = match outcome {
        Ok((kind, body)) => encode_frame(kind, frame.number, &body),
        Err(problem) => problem_frame(frame.number, &problem),
    };
    (bytes, frame.permit)
}

/// Settles a reservation. If the client's deadline expires, the outcome is unknown, because the
/// service may still have applied the settlement.
async fn settle(api: &Authorized, frame: &Frame) -> Result<Vec<u8>, Problem> {
    let SettleV1 { deadline_ms, decision, outcome } =
        SettleV1::from_bytes(&frame.body).map_err(|error| malformed_body("a SettleV1", error))?;
    let deadline = submit::deadline(Some(deadline_ms).filter(|ms| *ms > 0));
    let Ok(settled) = tokio::time::timeout(deadline, api.settle(decision, outcome.checked()?)).await else {
        let detail = "the report of the action's actual usage timed out, but may still be applied; resend it unchanged";
        return Err(Problem::new(Code::OutcomeUnknown, detail));
    };
    Ok(SettledV1 { settlement: settled? }.to_bytes())
}

/// Decides the actions in a frame, and returns the body of the response.
async fn decide(api: &Authorized, frame: &Frame) -> Result<Vec<u8>, Problem> {
    api.check_residency()?;
    let DecideV1 { deadline_ms, actions } =
        DecideV1::from_bytes(&frame.body).map_err(|error| malformed_body("a DecideV1", error))?;
    if actions.len() > BATCH_ACTIONS_MAX {
        let detail = format!("the request has {} actions; at most {BATCH_ACTIONS_MAX} are accepted", actions.len());
        return Err(Problem::new(Code::TooLarge, detail));
    }
    let items = actions.into_iter().map(|action| Ok(resolve_request_id(action))).collect();
    let deadline = submit::deadline(Some(deadline_ms).filter(|ms| *ms > 0));
    let answers = api.decide(items, deadline).await;
    let leaders = api.leader_hints(&answers, |addresses| addresses.quic);
    let body = DecidedV1 { answers, leaders }.to_bytes();
    // The actions have been decided, but the client cannot learn the results.
    if body.len() > FRAME_BYTES_MAX {
        let detail = "the response is too large for one message; resend in smaller batches with the same request ids";
        return Err(Problem::new(Code::OutcomeUnknown, detail));
    }
    Ok(body)
}

/// Fills in the action's request id if it is empty, and determines the time of the request. As in
/// the HTTP listener, a timestamp embedded in the id takes precedence over `issued_at_ms`.
fn resolve_request_id(action: Action) -> Action {
    let stated_ms = Some(action.issued_at_ms).filter(|ms| *ms > 0);
    let id = id::resolve(Some(action.request_id), stated_ms);
    Action { request_id: id.text, client_chosen: id.client_chosen, issued_at_ms: id.issued_at_ms, ..action }
}

fn problem_frame(number: u32, problem: &Problem) -> Vec<u8> {
    metrics::count_problem(problem.code);
    encode_frame(KIND_PROBLEM, number, &ProblemV1 { problem: problem.clone() }.to_bytes())
}

fn encode_frame(kind: u16, number: u32, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(&mut out, kind, number, body);
    out
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::sync::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_client_that_does_not_read_cannot_hold_a_lock_that_others_need() {
        let (mut send, mut client) = tokio::io::duplex(4);
        let shared = Mutex::new(());
        let held = shared.lock().await;
        let mut in_flight = FuturesUnordered::from_iter([shared.lock().map(|_| (b", second".to_vec(), None))]);
        let other_client = async {
            drop(held);
            drop(shared.lock().await);
            let mut read = [0; 13];
            client.read_exact(&mut read).await.map(|_| read).expect("both answers")
        };
        let writer = async { assert!(write_responses(&mut send, (b"first".to_vec(), None), &mut in_flight).await) };
        let ((), read) = tokio::join!(biased; writer, other_client);
        assert_eq!(&read, b"first, second");
    }
}
