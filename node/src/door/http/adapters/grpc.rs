//! Unary gRPC calls on the HTTP port. tonic frames the messages. Admission control and callers are
//! those of every other route.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request};
use parking_lot::Mutex;
use prost::Message;
use tonic::codec::CompressionEncoding;
use tonic::server::Grpc;
use tonic::{Code as GrpcCode, Status};

use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::limits::DEADLINE_DEFAULT_MS;

use super::super::call::{Call, Handled, Reply};

/// Decodes a call's message, runs a method on it, and encodes the method's answer.
pub async fn unary<Q, A, F>(mut call: Call, method: fn(Call, Q) -> F) -> Handled
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    F: Future<Output = Result<A, Problem>> + Send,
{
    let mut request = Request::new(Body::from(std::mem::take(&mut call.message)));
    request.headers_mut().clone_from(&call.headers);
    let mut grpc = Grpc::new(tonic_prost::ProstCodec::<A, Q>::default())
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(call.door.options.body_bytes_max);
    let (mut call, failure) = (Some(call), &Mutex::new(None));
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        let answer = method(call.take().expect("a unary call has one message"), request.into_inner());
        async move {
            answer.await.map(tonic::Response::new).map_err(|problem| {
                *failure.lock() = Some(problem);
                Status::unknown("")
            })
        }
    });
    let response = grpc.unary(service, request).await;
    let undecoded = Status::from_header_map(response.headers());
    let undecoded = undecoded.map(|status| Problem::new(Code::MalformedRequest, status.message()));
    failure.lock().take().or(undecoded).map_or_else(|| Ok(Reply::live(response.map(Body::new))), Err)
}

/// Returns the gRPC status that says the same as a problem.
pub fn refusal(problem: &Problem) -> Reply {
    let code = match (problem.code, problem.code.class()) {
        (Code::Unauthenticated, _) => GrpcCode::Unauthenticated,
        (Code::Forbidden, _) => GrpcCode::PermissionDenied,
        (_, Class::Refused | Class::Redirect) => GrpcCode::InvalidArgument,
        (_, Class::Retry) => GrpcCode::Unavailable,
        (_, Class::Unknown) => GrpcCode::DeadlineExceeded,
        (_, Class::Broken) => GrpcCode::Internal,
    };
    Reply::live(Status::new(code, problem.to_string()).into_http())
}

/// Returns the time that the client waits, by `grpc-timeout`: at most eight digits and a unit. tonic
/// does not show its own reading to handlers.
pub fn timeout(headers: &HeaderMap) -> Duration {
    let given = headers.get("grpc-timeout").and_then(|value| value.to_str().ok());
    let read = given.and_then(|text| {
        let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let units = [
            ("H", 3_600_000_000_000),
            ("M", 60_000_000_000),
            ("S", 1_000_000_000),
            ("m", 1_000_000),
            ("u", 1_000),
            ("n", 1),
        ];
        let (_, unit_ns) = units.into_iter().find(|(name, _)| *name == unit)?;
        Some(Duration::from_nanos(unit_ns).saturating_mul(number.parse().ok()?))
    });
    let longest = Duration::from_millis(DEADLINE_DEFAULT_MS);
    read.map_or(longest, |timeout| timeout.min(longest))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_clients_timeout_is_read_and_bounded() {
        let of = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_bytes(text.as_bytes()).expect("a value"));
            timeout(&headers).as_millis()
        };
        assert_eq!((of("200m"), of("2S"), of("50000u")), (200, 2_000, 50));
        for odd in ["", "m", "é", "99999999H", "-5S", "5 S"] {
            assert_eq!(of(odd), u128::from(DEADLINE_DEFAULT_MS), "{odd}");
        }
    }
}
