//! Reads frames from a stream. Allocates memory for a body only after its header is checked, and
//! within the listener's budget.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use parking_lot::Mutex;
use quinn::{ReadExactError, RecvStream};

use nethical_protocol::control::caller::Role;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::frame::{FrameError, HEADER_BYTES, check_body, decode_header};
use nethical_protocol::limits::FRAME_BYTES_MAX;
use nethical_protocol::message::KIND_IDENTIFY;

use crate::server::admission::fair_share::{FairShare, Permit};
use crate::server::authorized::Authorized;

/// The caller of a stream's next frames. It changes once the client has shown a key.
#[derive(Clone)]
pub(super) struct User {
    pub(super) api: Authorized,
    /// The memory that its frames take, and its name there.
    pub(super) budget: Arc<FairShare>,
    pub(super) holder: Arc<str>,
}

/// Smallest budget that suffices for the largest frame.
pub(super) const BYTES_IN_FLIGHT_MIN: usize = FRAME_BYTES_MAX;
/// Size up to which a frame with a credential needs no capacity. Strangers could take all of it,
/// and every caller begins as one of them.
const IDENTIFY_BYTES_MAX: usize = 17 * 1024;
/// Time limit from a frame's header to its last byte. A stalled client occupies memory that others
/// need.
const BODY_WAIT: Duration = Duration::from_secs(10);

/// A complete frame. Its bytes count against the listener's budget until it is dropped.
pub(super) struct Frame {
    pub(super) kind: u16,
    pub(super) number: u32,
    pub(super) body: Vec<u8>,
    pub(super) permit: Option<Permit>,
}

/// Streams the frames of a QUIC stream. Ends after the first problem, when the client ends, or when
/// the connection breaks.
pub(super) fn frames(receive: RecvStream, user: Arc<Mutex<User>>) -> impl Stream<Item = Result<Frame, Problem>> {
    futures::stream::unfold(Some((receive, user)), |state| async {
        let (mut receive, user) = state?;
        match read(&mut receive, &user).await {
            Ok(Some(frame)) => Some((Ok(frame), Some((receive, user)))),
            Ok(None) => None,
            Err(problem) => Some((Err(problem), None)),
        }
    })
}

async fn read(receive: &mut RecvStream, user: &Mutex<User>) -> Result<Option<Frame>, Problem> {
    let mut head = [0; HEADER_BYTES];
    match receive.read_exact(&mut head).await {
        Ok(()) => {}
        Err(ReadExactError::FinishedEarly(0)) | Err(ReadExactError::ReadError(_)) => return Ok(None),
        // The received part may already be invalid. Report that rather than the truncation.
        Err(ReadExactError::FinishedEarly(_)) => {
            return Err(problem_of(decode_header(&head).err().unwrap_or(FrameError::Truncated)));
        }
    }
    let header = decode_header(&head).map_err(problem_of)?;
    let User { api, budget, holder } = user.lock().clone();
    let shows_credential = header.kind == KIND_IDENTIFY && header.length <= IDENTIFY_BYTES_MAX;
    // Backpressure: a caller without CPU time is not read from, which keeps its frames in order. Every
    // stream begins in the account that strangers share, so its credential does not wait for them.
    let is_exempt = shows_credential && api.caller.role == Role::Public;
    while !is_exempt && api.throttle().await.is_err() {}
    let bytes = if shows_credential { None } else { Some(budget.wait(&holder, header.length).await) };
    let mut body = vec![0; header.length];
    match tokio::time::timeout(BODY_WAIT, receive.read_exact(&mut body)).await {
        Ok(Ok(())) => {}
        Ok(Err(ReadExactError::ReadError(_))) => return Ok(None),
        Ok(Err(ReadExactError::FinishedEarly(_))) => return Err(problem_of(FrameError::Truncated)),
        Err(_) => return Err(Problem::new(Code::MalformedFrame, "the rest of the frame did not arrive in time")),
    }
    // Frames of several streams that were admitted together must not all be decoded together. This
    // wait is bounded, because the frame holds memory of its tenant.
    if !is_exempt {
        api.throttle().await.ok();
    }
    check_body(&header, &body).map_err(problem_of)?;
    Ok(Some(Frame { kind: header.kind, number: header.number, body, permit: bytes }))
}

fn problem_of(error: FrameError) -> Problem {
    let code = if matches!(error, FrameError::Version(_)) { Code::UnknownVersion } else { Code::MalformedFrame };
    Problem::new(code, error.to_string())
}
