//! The request and response types of HTTP handlers.

use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::header::{CONTENT_TYPE, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use nethical_client::request::json::check_depth;
use nethical_protocol::api::{BodyKind, Route, decode_body, decode_parameter, decode_query};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{JSON_DEPTH_MAX, REQUEST_ID_BYTES_MAX};
use nethical_protocol::media::Media;

use super::field_validation::FieldValidator;
use super::state::HttpServer;
use crate::server::authorized::Authorized;
use crate::server::listen::ConnectionInfo;

/// Maximum number of JSON nesting levels that a request body may wrap around an action's arguments
/// and context. For example, the batch, the item, `action` and `properties` each add a level.
const ENVELOPE_DEPTH_MAX: usize = 8;
/// Base limit on the number of JSON values in a body that is parsed into a tree. The limit grows
/// with the size of the body. A parsed value takes 80 bytes, so this many values need 1 MB of
/// memory. An object counts as eight values, because its map needs an additional allocation.
const VALUES_MAX: usize = 12_288;
/// Typical size of the JSON result for one action, rounded up.
const RESULT_BYTES_TYPICAL: usize = 1_024;
/// Typical number of response headers, rounded up.
const HEADER_COUNT_TYPICAL: usize = 12;

type Handler = Box<dyn Fn(Call) -> BoxFuture<'static, HandlerResult> + Send + Sync>;

/// A route together with its handler and the server that it belongs to.
pub struct BoundRoute {
    /// The server's state.
    pub server: Arc<HttpServer>,
    /// The route.
    pub route: &'static Route,
    handler: Handler,
    fields: OnceLock<FieldValidator>,
}

impl BoundRoute {
    /// Binds a route to a server.
    pub fn new(
        server: Arc<HttpServer>,
        route: &'static Route,
        handler: impl Fn(Call) -> BoxFuture<'static, HandlerResult> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { server, route, handler: Box::new(handler), fields: OnceLock::new() })
    }

    /// Runs the route's handler.
    pub fn handle(&self, call: Call) -> BoxFuture<'static, HandlerResult> {
        (self.handler)(call)
    }

    fn fields(&self) -> &FieldValidator {
        self.fields.get_or_init(|| FieldValidator::for_route(self.route))
    }
}

/// Information that the middleware has collected about an admitted request.
#[derive(Clone)]
pub struct AdmittedRequest {
    /// The request's route.
    pub bound_route: Arc<BoundRoute>,
    /// A handle that calls the service on behalf of the caller.
    pub api: Authorized,
}

/// A request that has passed admission control, together with its body.
pub struct Call {
    /// The server that received the request.
    pub server: Arc<HttpServer>,
    /// A handle that calls the service on behalf of the caller.
    pub api: Authorized,
    /// The authenticated caller.
    pub caller: Arc<Caller>,
    /// The request's headers.
    pub headers: HeaderMap,
    /// The request URI.
    pub uri: Uri,
    /// The request's HTTP version.
    pub version: Version,
    /// The path parameters as name-value pairs, in path order.
    pub params: Vec<(String, String)>,
    /// The body as a string. It is empty if the route accepts no body.
    pub body: String,
    /// The media that was removed from `body`, on a route that has extra room for it. The handler
    /// restores it in redacted content.
    pub media: Media,
    /// The body of a gRPC call.
    pub grpc_message: Vec<u8>,
    /// The WebSocket upgrade, if the client requested one.
    pub websocket_upgrade: Option<Result<WebSocketUpgrade, Problem>>,
    /// The connection that the request arrived on.
    pub connection_info: ConnectionInfo,
    bound_route: Arc<BoundRoute>,
}

/// The result of a handler.
pub type HandlerResult = Result<Reply, Problem>;

/// The response that a handler returns.
pub struct Reply(Response);

impl Reply {
    /// Creates a JSON reply with status 200.
    pub fn json<T: Serialize>(value: &T) -> HandlerResult {
        Self::json_of_batch(value, 1)
    }

    /// Like [`Reply::json`], but preallocates space for the results of `count` actions. The buffer
    /// then rarely has to be reallocated and copied.
    pub fn json_of_batch<T: Serialize>(value: &T, count: usize) -> HandlerResult {
        let mut body: Vec<u8> = Vec::with_capacity(count * RESULT_BYTES_TYPICAL);
        serde_json::to_writer(&mut body, value).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        Ok(Self::text("application/json", body))
    }

    /// Creates a text reply with status 200.
    pub fn text(content_type: &'static str, text: impl Into<Body>) -> Self {
        let mut response: Response = Response::new(text.into());
        response.headers_mut().reserve(HEADER_COUNT_TYPICAL);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        Self(response)
    }

    /// Wraps a response that a library has built, such as a WebSocket upgrade.
    pub fn from_response(response: Response) -> Self {
        Self(response)
    }

    /// Returns the body. Panics if the reply is a stream.
    #[cfg(test)]
    pub fn body(self) -> bytes::Bytes {
        let body = futures::FutureExt::now_or_never(axum::body::to_bytes(self.0.into_body(), usize::MAX));
        body.expect("it is not a stream").expect("it is in memory")
    }

    /// Sets the status.
    pub fn status(mut self, status: StatusCode) -> Self {
        *self.0.status_mut() = status;
        self
    }

    /// Sets a header. Does nothing if `value` is not a valid header value.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.0.headers_mut().insert(name, value);
        }
        self
    }

    /// Sets the `Retry-After` header if `wait_ms` is given.
    pub fn retry_after(self, wait_ms: Option<u64>) -> Self {
        match wait_ms {
            Some(wait_ms) => self.header("retry-after", &retry_after_s(wait_ms).to_string()),
            None => self,
        }
    }
}

/// Converts a delay in milliseconds to a `Retry-After` value. The result is rounded up to whole
/// seconds and is at least 1.
pub fn retry_after_s(wait_ms: u64) -> u64 {
    wait_ms.div_ceil(1_000).max(1)
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        self.0
    }
}

impl Call {
    /// Builds a call after validating the query parameters and the format of the body. `body` must
    /// be complete and already decompressed.
    ///
    /// # Errors
    /// Returns `malformed-request`, `unsupported-media-type` or `too-large`.
    pub async fn new(admitted: AdmittedRequest, mut parts: Parts, body: Vec<u8>) -> Result<Self, Problem> {
        let AdmittedRequest { bound_route, api } = admitted;
        let connection_info: ConnectionInfo = parts.extensions.remove().expect("the listener attaches the connection");
        let route = bound_route.route;
        // The console and unknown paths have a route without a path, which declares no parameters.
        if let Some(query) = parts.uri.query().filter(|query| !query.is_empty() && !route.path.is_empty()) {
            bound_route.fields().check_query(query)?;
        }

        let mut params = Vec::new();
        if route.path.contains('{') {
            let raw = RawPathParams::from_request_parts(&mut parts, &()).await;
            let raw = raw.map_err(|error| Problem::new(Code::MalformedRequest, error.body_text()))?;
            params.extend(raw.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
        }

        let mut websocket_upgrade = None;
        if parts.headers.get(UPGRADE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket")) {
            let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
            websocket_upgrade = Some(upgrade.map_err(|error| Problem::new(Code::MalformedRequest, error.body_text())));
        }

        let (body, grpc_message) = if route.body == BodyKind::Grpc { (Vec::new(), body) } else { (body, Vec::new()) };
        let body = String::from_utf8(body).map_err(|error| {
            let offset = error.utf8_error().valid_up_to();
            let detail = format!("the request body is not valid UTF-8: invalid byte at offset {offset}");
            Problem::new(Code::MalformedRequest, detail)
        })?;
        if route.body != BodyKind::Text && !body.is_empty() {
            check_json_type(&parts.headers, route)?;
            check_depth("the body", &body, JSON_DEPTH_MAX + ENVELOPE_DEPTH_MAX)?;
        }

        let server = bound_route.server.clone();
        let caller = api.caller.clone();
        let headers = parts.headers;
        let uri = parts.uri;
        let version = parts.version;
        let media = Media::default();
        Ok(Self {
            server,
            api,
            caller,
            headers,
            uri,
            version,
            params,
            body,
            media,
            grpc_message,
            websocket_upgrade,
            connection_info,
            bound_route,
        })
    }

    /// Returns the caller's tenant, which is the default for requests that do not specify a tenant.
    pub fn caller_tenant(&self) -> Option<&str> {
        self.caller.tenant.as_deref()
    }

    /// Returns the value of a header, if it is present and contains only printable ASCII.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns a path parameter. The route must declare a parameter with this name.
    pub fn param(&self, name: &str) -> &str {
        self.params.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str()).unwrap_or_default()
    }

    /// Parses a path parameter.
    pub fn parse_param<T: std::str::FromStr<Err: std::fmt::Display>>(&self, name: &str) -> Result<T, Problem> {
        decode_parameter(name, self.param(name))
    }

    /// Parses the query parameters.
    pub fn query<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        decode_query(self.uri.query().unwrap_or_default())
    }

    /// Refuses a body that contains duplicate fields or fields that the route does not declare.
    pub fn check_fields(&self) -> Result<(), Problem> {
        self.bound_route.fields().check_body(&self.body)
    }

    /// Refuses a body that would need far more memory as a parsed JSON tree than it does as text.
    pub fn check_size(&self) -> Result<(), Problem> {
        // Estimate the number of values from the punctuation, without parsing the body.
        let values: usize = self.body.bytes().map(estimated_values).sum();
        if values > VALUES_MAX + self.body.len() / 8 {
            return Err(Problem::new(
                Code::TooLarge,
                "the request body contains too many JSON values; send fewer array \
                items or object fields",
            ));
        }
        Ok(())
    }

    /// Parses the body as JSON, after [`Call::check_size`] and [`Call::check_fields`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        self.check_size().and_then(|()| self.check_fields())?;
        decode_body(BodyKind::Json, self.body.clone())
    }

    /// Returns `true` if the client wants the verdict mapped to the HTTP status, which it requests
    /// with `Prefer: status=strict` (RFC 7240).
    pub fn wants_strict_status(&self) -> bool {
        let values = self.headers.get_all("prefer").into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|preference| {
            let preference: String = preference.chars().filter(|c| !c.is_whitespace() && *c != '"').collect();
            preference.eq_ignore_ascii_case("status=strict")
        })
    }
}

/// Returns the number of JSON values that one byte of a body counts as.
fn estimated_values(byte: u8) -> usize {
    match byte {
        b',' | b':' | b'[' => 1,
        b'{' => 8,
        _ => 0,
    }
}

/// Checks that the content type is JSON, or has the suffix `+json`. A missing header is accepted.
fn check_json_type(headers: &HeaderMap, route: &Route) -> Result<(), Problem> {
    let Some(value) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let essence = value.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if essence == "application/json" || (essence.starts_with("application/") && essence.ends_with("+json")) {
        return Ok(());
    }
    // AuthZEN uses status 400 for all bad requests.
    let code = if route.path.starts_with("/access/") { Code::MalformedRequest } else { Code::UnsupportedMediaType };
    Err(Problem::new(code, format!("unsupported Content-Type {essence:?}; send application/json")))
}

/// Returns the client's `X-Request-ID` if it is short enough and printable.
pub fn correlation_id(headers: &HeaderMap) -> Option<&str> {
    let header = headers.get("x-request-id").and_then(|value| value.to_str().ok()).map(str::trim);
    header.filter(|id| !id.is_empty() && id.len() <= REQUEST_ID_BYTES_MAX)
}
