//! The middleware that wraps every HTTP and gRPC route. The layers are, from outermost to
//! innermost:
//!
//! 1. [`admit`] enforces bans, the IP block list and rate limits, authenticates the caller, checks
//!    the route's permission and charges CPU time to the caller. It also encodes every error in the
//!    format that the route's clients expect.
//! 2. tower-http compresses responses and decompresses requests with gzip.
//! 3. [`read_body_and_handle`] reads the request body, limited by the caller's fair share of
//!    memory.
//!
//! The layers call each other directly. If they were registered on the axum router, each one would
//! allocate a boxed clone of all inner layers for every request.
//!
//! The tower-http layers cannot pass errors through. An inner layer therefore returns an error as
//! an empty response, and attaches the error to that response as an extension.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, HeaderName, HeaderValue, RETRY_AFTER,
    STRICT_TRANSPORT_SECURITY, VARY,
};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http_body_util::Limited;
use tower::{ServiceExt, service_fn};
use tower_http::CompressionLevel;
use tower_http::compression::Compression;
use tower_http::compression::predicate::{DefaultPredicate, Predicate, SizeAbove};
use tower_http::decompression::{DecompressionBody, RequestDecompression};
use tracing::{Instrument, Span};

use nethical_protocol::api::{BodyKind, Route};
use nethical_protocol::control::caller::{Caller, Permission, Role, forbidden};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{BODY_BYTES_MAX, MEDIA_BYTES_MAX, OBSERVATION_BYTES_MAX, POLICY_BYTES_MAX};
use nethical_protocol::media::Media;

use super::call::{AdmittedRequest, BoundRoute, Call, HandlerResult, Reply, correlation_id, retry_after_s};
use super::state::HttpServer;
use super::{adapters, authentication, health, problem};
use crate::server::admission::cpu;
use crate::server::admission::fair_share::{Permit, holder_key};
use crate::server::authorized::{Authorized, RequestOrigin};
use crate::server::listen::ConnectionInfo;
use crate::telemetry::{metrics, traces};

/// Minimum size of a response that is compressed. The response for a single decision is smaller
/// than this.
const COMPRESSED_BYTES_MIN: u16 = 2_048;

/// Default security headers, added to every response that does not set them itself. They stop
/// browsers from caching a response, showing it in a frame or loading it into a page of another
/// origin.
static SECURITY_HEADERS: [(HeaderName, HeaderValue); 6] = [
    header("cache-control", "no-store"),
    header("content-security-policy", "default-src 'none'; frame-ancestors 'none'"),
    header("cross-origin-resource-policy", "same-origin"),
    header("referrer-policy", "no-referrer"),
    header("x-content-type-options", "nosniff"),
    header("x-frame-options", "DENY"),
];

const fn header(name: &'static str, value: &'static str) -> (HeaderName, HeaderValue) {
    (HeaderName::from_static(name), HeaderValue::from_static(value))
}

/// Passes a request through all middleware layers to the handler of its route.
pub fn serve(bound_route: Arc<BoundRoute>, request: Request) -> BoxFuture<'static, Response> {
    admit(bound_route, request).boxed()
}

/// The outermost layer. Identifies the caller, applies admission control, runs the inner layers,
/// and converts their result into a response.
async fn admit(bound_route: Arc<BoundRoute>, request: Request) -> Response {
    let BoundRoute { server, route, .. } = &*bound_route;
    let (mut request, body) = request.into_parts();
    let body = prepare_for_decompression(&mut request.headers, body);
    let connection_info = request.extensions.get::<ConnectionInfo>().expect("the listener attaches the connection");
    let address = connection_info.client_address();
    let has_credential = request.headers.contains_key(AUTHORIZATION);
    let is_probe = health::is_probe(route);
    // A reverse proxy may copy a denial to its own client, where HSTS would apply to another site.
    let sends_hsts = connection_info.has_tls && !authentication::is_proxied(&request.headers);

    let mut identified = authentication::identify(server, route, &request).await;
    // Count an invalid credential toward a ban of the client's address immediately. Counting it
    // later would be unreliable, because the client may disconnect early or the request may be
    // refused as `overloaded`.
    if !connection_info.is_banned
        && let Err(problem) = &identified
    {
        server.admission.bans.record_outcome(address, has_credential, Err(problem.code));
    }
    if connection_info.is_banned
        && !identified.as_ref().is_ok_and(|caller| server.admission.is_exempt_from_bans(caller))
    {
        if is_probe {
            // Treat the caller as unauthenticated, so that a banned client cannot use a health probe to
            // find out whether a guessed token is valid.
            identified = Ok(Arc::new(Caller::public()));
        } else if connection_info.forwarded_for.is_some() {
            // The proxy's connection may also carry the requests of other clients, so keep it open.
            identified = Err(forbidden(format!("the address {address} is banned after too many bad requests")));
        } else {
            // Send no response. Closing the connection drops this future.
            connection_info.permit.request_close();
            return std::future::pending().await;
        }
    }

    // If authentication failed, the request continues as a public one, so that it is throttled and
    // charged before `permitted` refuses it.
    let caller = identified.clone().unwrap_or_else(|_| Arc::new(Caller::public()));
    let is_authenticated = has_credential && caller.role != Role::Public;
    connection_info.permit.attribute_to(&caller);
    let origin = RequestOrigin { listener: "http", route: (route.method, route.path), address };
    let api = Authorized::new(&server.service, &server.admission, caller, origin);
    if let Some(id) = correlation_id(&request.headers) {
        api.set_correlation_id(id);
    }

    let permitted =
        identified.and_then(|caller| authentication::check_permission(server, &request, &caller, route.permission));
    let admitted = AdmittedRequest { bound_route: bound_route.clone(), api: api.clone() };
    let span =
        if route.permission == Some(Permission::Decide) { traces::request(&request.headers) } else { Span::none() };
    let estimate = estimate_cpu_time(route, &request, &body);
    let work = async {
        if !is_probe {
            api.throttle().await?;
            api.check_address(address)?;
            server.admission.admit_address(address)?;
        }
        permitted.and_then(|()| check_residency(&admitted.api, route))?;
        // The response to one small action is not worth compressing.
        let has_coding = request.headers.contains_key(CONTENT_ENCODING)
            || (estimate.is_none() && request.headers.contains_key(ACCEPT_ENCODING));
        let request = Request::from_parts(request, body);
        if has_coding {
            with_gzip(admitted, request).await
        } else {
            read_body_and_handle(admitted, request).await.map(uncompressed_response)
        }
    };
    let outcome = api.run(estimate, pin!(work)).instrument(span).await;
    server.admission.bans.record_outcome(
        address,
        is_authenticated,
        outcome.as_ref().map(drop).map_err(|problem| problem.code),
    );

    let mut response = outcome.unwrap_or_else(|refusal| {
        metrics::count_problem(refusal.code);
        let reply = adapters::protocol_error_reply(route, &refusal, api.correlation_id());
        reply.unwrap_or_else(|| problem::reply(&refusal, api.correlation_id())).into_response()
    });
    api.charge_response(response.body().size_hint().lower());
    add_default_headers(response.headers_mut(), &api, sends_hsts);
    response
}

/// If the request has a `Content-Encoding`, converts that header to lower case and limits the size of
/// the compressed body.
fn prepare_for_decompression(headers: &mut HeaderMap, body: Body) -> Body {
    let Some(coding) = headers.get_mut(CONTENT_ENCODING) else { return body };
    // Content codings are case-insensitive (RFC 9110 §8.4.1), but tower-http only recognizes them in
    // lower case.
    *coding = HeaderValue::from_bytes(&coding.as_bytes().to_ascii_lowercase()).unwrap_or_else(|_| coding.clone());
    // Empty gzip blocks decompress to nothing, so an endless stream of them would never reach the
    // limit on the decompressed size.
    Body::new(Limited::new(body, BODY_BYTES_MAX))
}

/// Adds the request id, the retry delay and the security headers, unless the handler has set them.
fn add_default_headers(headers: &mut HeaderMap, api: &Authorized, sends_hsts: bool) {
    if !headers.contains_key("x-request-id")
        && let Ok(value) = api.correlation_id().parse()
    {
        headers.insert("x-request-id", value);
    }
    // Batches, hooks and gRPC report `overloaded` in a response with status 200.
    if let Some(wait_ms) = api.retry_after_ms() {
        headers.entry(RETRY_AFTER).or_insert(HeaderValue::from(retry_after_s(wait_ms)));
    }
    for (name, value) in &SECURITY_HEADERS {
        headers.entry(name).or_insert_with(|| value.clone());
    }
    if sends_hsts {
        headers.insert(STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=31536000"));
    }
}

/// Estimates the CPU time of a request for one small action. Returns `None` for other requests, whose
/// size does not bound their cost.
fn estimate_cpu_time(route: &Route, request: &Parts, body: &Body) -> Option<Duration> {
    let is_plain = request.uri.query().is_none() && !request.headers.contains_key(CONTENT_ENCODING);
    if !is_plain || !matches!(route.name, "Decide" | "Observe") {
        return None;
    }
    cpu::estimate(usize::try_from(body.size_hint().exact()?).ok()?)
}

/// Redirects a request that submits actions, if data residency forbids this node to process the
/// actions. This check uses only the caller's credential, so it can run before the body is read.
fn check_residency(api: &Authorized, route: &Route) -> Result<(), Problem> {
    let has_actions = matches!(route.permission, Some(Permission::Decide | Permission::Assert));
    if has_actions { api.check_residency() } else { Ok(()) }
}

/// Calls [`read_body_and_handle`] with gzip decompression of the request and gzip compression of
/// the response.
fn with_gzip(admitted: AdmittedRequest, request: Request) -> BoxFuture<'static, Result<Response, Problem>> {
    let inner = service_fn(move |request: Request<DecompressionBody<Body>>| {
        read_body_and_handle(admitted.clone(), request.map(Body::new)).map(to_response).boxed()
    });
    let service = RequestDecompression::new(inner).pass_through_unaccepted(true);
    let service = Compression::new(service).quality(CompressionLevel::Fastest).compress_when(compression_predicate());
    let response_future = service.oneshot(request).map(|Ok(response)| response.map(Body::new)).boxed();
    async move {
        let mut response = response_future.await;
        match response.extensions_mut().remove::<Problem>() {
            Some(problem) => Err(problem),
            None => buffer_compressed(response).await,
        }
    }
    .boxed()
}

fn compression_predicate() -> impl Predicate {
    DefaultPredicate::new().and(SizeAbove::new(COMPRESSED_BYTES_MIN)).and(may_be_buffered)
}

/// Returns `false` for a streamed response, which has a header that disables buffering in proxies.
/// It must not be compressed, because [`buffer_compressed`] would wait for its end.
fn may_be_buffered(_: StatusCode, _: Version, headers: &HeaderMap, _: &Extensions) -> bool {
    !headers.contains_key("x-accel-buffering")
}

fn to_response(result: HandlerResult) -> Result<Response, Infallible> {
    Ok(result.map_or_else(|problem| axum::Extension(problem).into_response(), IntoResponse::into_response))
}

/// Builds the response for a client that sent no `Accept-Encoding` header. Adds
/// `Vary: Accept-Encoding` if other clients would receive the response compressed.
fn uncompressed_response(reply: Reply) -> Response {
    let mut response = reply.into_response();
    if compression_predicate().should_compress(&response) {
        response.headers_mut().append(VARY, ACCEPT_ENCODING.into());
    }
    response
}

/// Compresses the whole response eagerly instead of streaming it. This way the CPU time is charged
/// to the caller, and a client that stops reading does not keep a compressor allocated.
async fn buffer_compressed(response: Response) -> Result<Response, Problem> {
    if !response.headers().contains_key(CONTENT_ENCODING) {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await;
    Ok(Response::from_parts(parts, bytes.map_err(|error| Problem::new(Code::Internal, error.to_string()))?.into()))
}

/// The innermost layer. Reads the body within the limits on its size, its time and the caller's
/// memory, and then runs the route's handler.
async fn read_body_and_handle(admitted: AdmittedRequest, request: Request) -> HandlerResult {
    let bound_route = admitted.bound_route.clone();
    let api = admitted.api.clone();
    let BoundRoute { server, route, .. } = &*bound_route;
    let (parts, body) = request.into_parts();
    let mut bytes = Vec::new();
    let mut memory_permit = None;

    // Refuse a body on a route that accepts none. Otherwise the route would silently ignore a body
    // such as `{"dry_run": true}`, and make a real change.
    if route.body == BodyKind::None && route.permission.is_some() && route.method != "GET" {
        let read = tokio::time::timeout(server.options.body_timeout, axum::body::to_bytes(body, 16)).await;
        let is_empty = matches!(read, Ok(Ok(bytes)) if matches!(bytes.trim_ascii(), b"" | b"{}" | b"null"));
        if !is_empty {
            return Err(malformed(format!("{} {} does not accept a request body", route.method, route.path)));
        }
    } else if route.body != BodyKind::None {
        let bytes_max = body_limit(server, route) + if has_room_for_media(route) { MEDIA_BYTES_MAX } else { 0 };
        check_body_headers(&parts.headers, bytes_max)?;
        let timeout = server.options.body_timeout;
        let collected = collect_body(body, bytes_max, server, &api.caller, &mut memory_permit);
        let Ok(received) = tokio::time::timeout(timeout, collected).await else {
            return Err(malformed(format!("the request body was not received within {} ms", timeout.as_millis())));
        };
        bytes = received?;
        // Wait again until the caller has CPU time available. Otherwise many requests that were
        // admitted together would all be parsed at once.
        api.throttle().await?;
    }

    // Mark the connection as busy only now that the complete request has arrived. While the client
    // is still sending, the connection counts as idle.
    let _busy = parts.extensions.get::<ConnectionInfo>().map(|connection_info| connection_info.permit.mark_busy());
    let body_bytes = bytes.len();
    let work = pin!(async {
        let mut call = Call::new(admitted, parts, bytes).await?;
        if has_room_for_media(route) {
            // Remove the media before the body is parsed and copied.
            call.media = Media::extract(&mut call.body);
            if call.body.len() > body_limit(server, route) {
                return Err(too_large(body_limit(server, route)));
            }
        }
        bound_route.handle(call).await
    });
    api.parse(body_bytes, work).await
}

/// Returns the maximum size of a request body in bytes. The routes that SDKs and hooks send
/// observations to have room for one long observation in addition to the configured limit.
fn body_limit(server: &HttpServer, route: &Route) -> usize {
    if route.body == BodyKind::Text {
        return POLICY_BYTES_MAX;
    }
    let accepts_observations = matches!(route.name, "Observe" | "DecideBatch") || route.path.starts_with("/hooks/");
    server.options.body_bytes_max + if accepts_observations { OBSERVATION_BYTES_MAX } else { 0 }
}

/// Returns `true` for the routes whose bodies have content that a model reads, but no arguments for a tool.
fn has_room_for_media(route: &Route) -> bool {
    matches!(route.name, "Observe" | "SettleReservation" | "GuardPrompt")
}

fn check_body_headers(headers: &HeaderMap, bytes_max: usize) -> Result<(), Problem> {
    if let Some(encoding) = headers.get(CONTENT_ENCODING).filter(|encoding| *encoding != "identity") {
        return Err(Problem::new(
            Code::UnsupportedMediaType,
            format!("unsupported Content-Encoding {encoding:?}; send the body uncompressed or with gzip"),
        ));
    }
    let content_length = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if content_length.is_some_and(|bytes| bytes > bytes_max as u64) { Err(too_large(bytes_max)) } else { Ok(()) }
}

/// Reads a request body. Each chunk is charged to the caller's fair share of memory, and the
/// permits accumulate in `memory_permit`.
async fn collect_body(
    body: Body,
    bytes_max: usize,
    server: &HttpServer,
    caller: &Caller,
    memory_permit: &mut Option<Permit>,
) -> Result<Vec<u8>, Problem> {
    let holder = holder_key(caller, None);
    let mut stream = body.into_data_stream();
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        let chunk = chunk.map_err(|error| malformed(format!("failed to read the request body: {error}")))?;
        if bytes.len() + chunk.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        let chunk_permit = server.admission.request_bytes.try_acquire(&holder, chunk.len()).ok_or_else(|| {
            let detail = "your unfinished requests have used up your share of the node's memory; retry when they have \
                finished";
            Problem::new(Code::Overloaded, detail).retry_after_ms(200)
        })?;
        match memory_permit {
            Some(memory_permit) => memory_permit.merge(chunk_permit),
            None => *memory_permit = Some(chunk_permit),
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

fn malformed(detail: String) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

fn too_large(bytes_max: usize) -> Problem {
    Problem::new(Code::TooLarge, format!("the request body exceeds the limit of {bytes_max} bytes"))
}
