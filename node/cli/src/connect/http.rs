//! The HTTP client of administrative commands. It sends one request, parses the JSON response and
//! maps errors to exit codes.
//!
//! While the cluster elects a leader or the node is starting, the client repeats a request that had no
//! effect. It never repeats one whose outcome is unknown. It does not follow HTTP redirects (3xx), but it
//! follows `residency-redirect` errors, in which a node that may not access the requested data lists other
//! nodes. Sending the request to one of them is safe, because the first attempt had no effect.
//!
//! Actions are submitted through the SDK instead of this client.

use std::io::IsTerminal;
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use itertools::Itertools;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use rustls_pki_types::CertificateDer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use nethical_client::http::cluster_client_builder;
use nethical_protocol::api::{BodyKind, Operation, RequestParts, Route, STALE_HEADER};
use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::{Class, Code, Problem};

use crate::connect::certificates::read_certificates;
use crate::connect::current::{self, Source};
use crate::connect::on_demand::REPAIR_ADVICE;
use crate::connect::trust::trusted_roots;
use crate::connect::{listener, local};
use crate::output::{Exit, ExitError, eprint_line, exit_error};

/// The request timeout. It is slightly longer than the server's longest deadline, because the
/// server responds to a configuration change only after waiting for every partition to apply it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for checking whether one of several nodes is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for streaming responses, which is effectively unlimited.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 86_400);
/// How long a request is retried after an error in [`TRANSIENT_CODES`].
const RETRY_PERIOD: Duration = Duration::from_secs(15);
/// Delay before a retry, if the node suggests none.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The errors that an election or the start of a node causes. They all mean that the request had no effect.
const TRANSIENT_CODES: [Code; 5] =
    [Code::NoQuorum, Code::NotLeader, Code::NotReady, Code::ControlGroupUnreachable, Code::ClockUncertain];
/// Maximum number of redirects that one request follows.
const REDIRECTS_MAX: usize = 3;

/// A client for the administrative HTTP API of one node, which may be chosen from several.
#[derive(Debug, Clone)]
pub struct AdminClient {
    client: reqwest::Client,
    base: Url,
    token: Option<String>,
    /// Whether to fall back to the user's stored credential when `token` is `None`.
    may_use_stored_credential: bool,
    /// The nodes from which to choose, if the user listed several. `base` is the first of them.
    candidates: Option<Arc<Candidates>>,
    /// How the user selected the cluster, or `None` if the program selected it.
    source: Option<Source>,
}

/// Several nodes of a cluster. One is chosen before the first request, and receives all requests.
///
/// The choice uses `/readyz`, because a frozen node still accepts connections, and a request that timed
/// out there cannot safely be repeated elsewhere.
#[derive(Debug)]
struct Candidates {
    nodes: Vec<AdminClient>,
    chosen: OnceCell<AdminClient>,
}

impl Candidates {
    /// Returns the first node that is ready, or else the first that responds, or else the first.
    async fn choose(&self) -> AdminClient {
        let mut fallback = None;
        for node in &self.nodes {
            match node.client.get(node.url(&["readyz"])).timeout(READY_TIMEOUT).send().await {
                Ok(response) if response.status().is_success() => return node.clone(),
                Ok(_) => {
                    eprint_line(&format!("warning: {} is not ready", node.address()));
                    fallback = fallback.or(Some(node));
                }
                Err(error) => eprint_line(&format!(
                    "warning: cannot reach {} ({})",
                    node.address(),
                    describe_transport_error(&error)
                )),
            }
        }
        fallback.unwrap_or(&self.nodes[0]).clone()
    }
}

impl AdminClient {
    /// Combines the clients of one or more nodes into a client that uses the first ready node.
    /// Like a redirect, it never falls back from `https` to `http`.
    pub(super) fn first_ready(mut nodes: Vec<Self>) -> Self {
        let first = nodes[0].clone();
        nodes.retain(|node| ["https", first.base.scheme()].contains(&node.base.scheme()));
        let candidates = (nodes.len() > 1).then(|| Arc::new(Candidates { nodes, chosen: OnceCell::new() }));
        Self { candidates, ..first }
    }

    /// Creates a client for `endpoint`. No connection is made until the first request.
    pub fn new(endpoint: &str, token: Option<String>) -> anyhow::Result<Self> {
        Self::with_ca(endpoint, token, None)
    }

    /// Creates a client like [`AdminClient::new`]. If `ca` is given, the client trusts only the CA
    /// certificates in that file.
    pub fn with_ca(endpoint: &str, token: Option<String>, ca: Option<&Path>) -> anyhow::Result<Self> {
        Self::with_roots(endpoint, token, || {
            ca.map_or_else(|| trusted_roots(&[endpoint.to_owned()]), read_certificates)
        })
    }

    /// Creates a client that trusts only the CA certificates that `roots` returns. `roots` is called
    /// only for an `https://` endpoint.
    pub fn with_roots(
        endpoint: &str,
        token: Option<String>,
        roots: impl FnOnce() -> anyhow::Result<Vec<CertificateDer<'static>>>,
    ) -> anyhow::Result<Self> {
        let text = if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") };
        let base: Url = text.parse().map_err(|error| {
            exit_error(Exit::Usage, format!("invalid endpoint {endpoint:?} ({error}); example: http://127.0.0.1:8001"))
        })?;
        if !["http", "https"].contains(&base.scheme()) || base.host_str().is_none() {
            return Err(exit_error(
                Exit::Usage,
                format!("{endpoint:?}: expected http://host:port or https://host:port"),
            ));
        }

        let certificates = if base.scheme() == "https" { roots()? } else { Vec::new() };
        let client = cluster_client_builder(&certificates)
            .map_err(|reason| exit_error(Exit::Usage, reason))?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build()
            .context("creating the HTTP client")?;
        Ok(Self { client, base, token, may_use_stored_credential: true, candidates: None, source: None })
    }

    /// Records how the user selected the cluster. The client then names the cluster after a change.
    pub(super) fn selected_by(self, source: Source) -> Self {
        Self { source: Some(source), ..self }
    }

    /// Returns a client for the same endpoint that sends no credential, not even a stored one.
    pub fn anonymous(self) -> Self {
        Self { token: None, may_use_stored_credential: false, ..self }
    }

    /// Returns a client for the same endpoint that authenticates with `token`.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Returns the endpoint as `scheme://host:port`. Stored logins are looked up by this string.
    pub fn origin(&self) -> String {
        format!("{}://{}", self.current_url().scheme(), self.address())
    }

    /// Returns a client for another node at `address` (`host:port`), with the same scheme and
    /// token.
    pub fn for_node(&self, address: &str) -> Self {
        let base = format!("{}://{address}", self.current_url().scheme()).parse();
        Self { base: base.unwrap_or_else(|_| self.base.clone()), candidates: None, ..self.clone() }
    }

    /// Returns the endpoint as `host:port`.
    pub fn address(&self) -> String {
        let port = self.current_url().port_or_known_default().unwrap_or(80);
        format!("{}:{port}", self.current_url().host_str().unwrap_or("127.0.0.1"))
    }

    /// Returns the URL of the chosen node, or of the first node if no request has been sent yet.
    fn current_url(&self) -> &Url {
        self.candidates.as_ref().and_then(|candidates| candidates.chosen.get()).map_or(&self.base, |node| &node.base)
    }

    /// Calls an API operation. An error response is converted to an error with the matching exit
    /// code.
    pub async fn call<O: Operation>(&self, operation: O) -> anyhow::Result<O::Response> {
        let request = self.prepare(&operation);
        request.json().await
    }

    /// Builds the request for an operation without sending it, for callers that need a different
    /// timeout or the HTTP status.
    pub fn prepare<O: Operation>(&self, operation: &O) -> Request {
        self.route_request(&O::ROUTE, operation.encode())
    }

    /// The non-generic part of [`AdminClient::prepare`], split out so that it is compiled only
    /// once.
    fn route_request(&self, route: &Route, parts: RequestParts) -> Request {
        let mut parameters = parts.path.iter().map(String::as_str);
        let segments: Vec<&str> = route
            .path
            .split('/')
            .skip(1)
            .map(|segment| if segment.starts_with('{') { parameters.next().unwrap_or_default() } else { segment })
            .collect();
        let mut url = self.url(&segments);
        url.set_query(Some(parts.query.as_str()).filter(|query| !query.is_empty()));
        let mut request = self.new_request(route.method.parse().expect("a route's method is an identifier"), url);

        // Some requests other than GET only decide or read, and coding agents may send those.
        let is_change = route.method != "GET"
            && !matches!(route.permission, None | Some(Permission::Decide | Permission::Assert | Permission::Read));
        request.change = is_change.then(|| describe_operation(route, &parts.path));

        let content_type = match route.body {
            BodyKind::Json | BodyKind::OptionalJson => "application/json",
            BodyKind::Text => "text/plain; charset=utf-8",
            BodyKind::None | BodyKind::Grpc => return request,
        };
        Request { builder: request.builder.header("content-type", content_type).body(parts.body), ..request }
    }

    /// Builds a request for a route that has no [`Operation`] type. `segments` are the segments of
    /// the URL path.
    pub fn request(&self, method: Method, segments: &[&str], query: &[(&str, String)]) -> Request {
        let mut url = self.url(segments);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        self.new_request(method, url)
    }

    /// Builds a URL from path segments, percent-encoding each segment.
    fn url(&self, segments: &[&str]) -> Url {
        let mut url = self.base.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.clear().extend(segments);
        }
        url
    }

    fn new_request(&self, method: Method, url: Url) -> Request {
        let mut builder = self.client.request(method, url);
        if let Some(token) = &self.token {
            builder = builder.bearer_auth(token.trim());
        }
        let uses_stored_credential = self.token.is_none() && self.may_use_stored_credential;
        let credential_origin = uses_stored_credential.then(|| self.origin());
        let selection = self.source.map(|source| (source, self.origin()));
        Request {
            builder,
            address: self.address(),
            credential_origin,
            change: None,
            candidates: self.candidates.clone(),
            selection,
            is_probe: false,
        }
    }
}

/// Describes an operation by its summary in the API reference and the values of its path parameters,
/// as in `Remove a limit (tenant shop, id daily)`.
fn describe_operation(route: &Route, values: &[String]) -> String {
    let summary = route.doc.split("\n\n").next().unwrap_or_default().split_whitespace().join(" ");
    let summary = summary.trim_end_matches('.');
    if values.is_empty() {
        return summary.to_owned();
    }

    let names = route.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let parameters = names.zip(values).map(|(name, value)| format!("{name} {value}")).join(", ");
    format!("{summary} ({parameters})")
}

/// The error returned when a streaming response cannot be opened.
#[derive(Debug)]
pub struct OpenError {
    /// The transport error, or the error that the node returned.
    pub error: anyhow::Error,
    /// Whether the node responded with a 4xx status, in which case retrying will not help.
    pub is_permanent: bool,
}

/// A request that has not been sent yet.
#[derive(Debug)]
pub struct Request {
    builder: RequestBuilder,
    address: String,
    /// The endpoint whose stored credential is added when the request is sent. `None` if the
    /// request already has a credential or is anonymous.
    credential_origin: Option<String>,
    /// If the request may modify state, a description of it in the imperative. Otherwise `None`.
    change: Option<String>,
    candidates: Option<Arc<Candidates>>,
    /// How the user selected the cluster, and its endpoint. `None` if the program selected it.
    selection: Option<(Source, String)>,
    /// See [`Request::probe`].
    is_probe: bool,
}

impl Request {
    /// Sets a JSON body.
    pub fn body(self, body: &impl Serialize) -> Self {
        Self { builder: self.builder.json(body), ..self }
    }

    /// Marks the request as one that modifies state, so that a coding agent cannot send it with the
    /// user's stored credential. `description`, such as `Deny request 2.1.7`, is shown if the user is
    /// asked to confirm the change.
    pub fn describe_change(self, description: &str) -> Self {
        Self { change: Some(description.to_owned()), ..self }
    }

    /// Adds a header.
    pub fn header(self, name: &'static str, value: &str) -> Self {
        Self { builder: self.builder.header(name, value), ..self }
    }

    /// Overrides the default timeout.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { builder: self.builder.timeout(timeout), ..self }
    }

    /// Marks the request as one attempt of a caller that polls or fails over by itself. It is not
    /// retried, and a stale response causes no warning.
    pub fn probe(self) -> Self {
        Self { is_probe: true, ..self }
    }

    /// Sends the request, adding the user's stored credential if no token was given. Transient errors
    /// are retried for `retry_period`.
    async fn send(mut self, retry_period: Duration) -> reqwest::Result<SendOutcome> {
        if let Some(candidates) = &self.candidates {
            // The request was built for the first node, so point it at the chosen one.
            let node = Box::pin(candidates.chosen.get_or_init(|| candidates.choose())).await;
            let mut request = self.builder.build()?;
            let url = with_path_and_query(node.base.clone(), request.url());
            *request.url_mut() = url;
            self.builder = RequestBuilder::from_parts(node.client.clone(), request);
            // A stored credential must only be sent to the node for which it was stored.
            self.credential_origin = self.credential_origin.map(|_| node.origin());
        }

        let token = match &self.credential_origin {
            // The future of `stored_credential` is large, because it includes the token refresh.
            // Box it to keep the future of `send` small.
            Some(server) => match Box::pin(local::stored_credential(server, self.change.as_deref())).await {
                Ok(token) => token,
                Err(advice) => return Ok(SendOutcome::Withheld(advice)),
            },
            None => None,
        };
        let builder = match token {
            Some(token) => self.builder.bearer_auth(token),
            None => self.builder,
        };
        let (client, request) = builder.build_split();
        let request = request?;

        let deadline = Instant::now() + retry_period;
        let mut should_report_wait = std::io::stderr().is_terminal();
        loop {
            let Some(attempt) = request.try_clone() else {
                // A request with a streaming body can be sent only once.
                return SendOutcome::from_response(client.execute(request).await?).await;
            };
            let response = match Box::pin(follow_redirects(&client, attempt, &request)).await? {
                SendOutcome::Response(response)
                    if response.status() == StatusCode::SERVICE_UNAVAILABLE && !retry_period.is_zero() =>
                {
                    response
                }
                outcome => return Ok(outcome),
            };

            let body = response.bytes().await?;
            let Some(problem) = transient_problem(&body) else { return Ok(SendOutcome::Unavailable(body)) };
            let delay = problem.retry_after_ms.map_or(RETRY_DELAY, Duration::from_millis);
            if delay >= deadline.saturating_duration_since(Instant::now()) {
                return Ok(SendOutcome::Unavailable(body));
            }
            if should_report_wait {
                eprint_line(&format!("waiting for up to {} s: {}", retry_period.as_secs(), problem.detail));
                should_report_wait = false;
            }
            tokio::time::sleep(delay).await;
        }
    }

    fn retry_period(&self) -> Duration {
        if self.is_probe { Duration::ZERO } else { RETRY_PERIOD }
    }

    /// Sends the request once, and returns the HTTP status and body, including for error statuses.
    pub async fn status_and_text(self) -> reqwest::Result<(u16, String)> {
        let outcome = self.send(Duration::ZERO).await?;
        Ok((outcome.status().as_u16(), String::from_utf8_lossy(&outcome.bytes().await?).into_owned()))
    }

    /// Sends the request once, and returns the response without reading its body, including for error
    /// statuses. Returns `None` if the request was redirected to nodes that are unreachable.
    pub async fn response(self) -> reqwest::Result<Option<Response>> {
        Ok(match self.send(Duration::ZERO).await? {
            SendOutcome::Response(response) => Some(response),
            SendOutcome::Misdirected(_) | SendOutcome::Unavailable(_) | SendOutcome::Withheld(_) => None,
        })
    }

    /// Like [`Request::status_and_text`], but retries transient errors, and converts a transport
    /// failure to an error with advice and an exit code.
    pub async fn status_and_text_with_advice(self) -> anyhow::Result<(u16, String)> {
        let (status, bytes) = Box::pin(self.exchange()).await?;
        Ok((status.as_u16(), String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Sends the request and reads the response. For a change to a cluster that the user selected,
    /// first checks that the selection is unambiguous, and afterwards names the cluster.
    async fn exchange(self) -> anyhow::Result<(StatusCode, Bytes)> {
        let changed_cluster = self.selection.clone().filter(|_| self.change.is_some());
        if let Some((Source::Profile, server)) = &changed_cluster {
            current::require_unambiguous(server)?;
        }

        let address = self.address.clone();
        let warns_if_stale = !self.is_probe;
        let retry_period = self.retry_period();
        let to_error = |error: reqwest::Error| transport_error(&address, &error);
        let outcome = self.send(retry_period).await.map_err(to_error)?;
        let status = outcome.status();
        if let SendOutcome::Response(response) = &outcome
            && warns_if_stale
            && response.headers().contains_key(STALE_HEADER)
        {
            warn_stale(response.url().authority());
        }
        if let SendOutcome::Response(response) = &outcome
            && changed_cluster.is_some()
            && status.is_success()
        {
            current::report_change(&response.url().origin().ascii_serialization());
        }
        Ok((status, outcome.bytes().await.map_err(to_error)?))
    }

    /// Sends the request and returns a successful response for streaming. Reading the body has no
    /// effective timeout, so the caller must enforce its own idle timeout.
    pub async fn open_stream(self) -> Result<Response, OpenError> {
        let address = self.address.clone();
        let retry_period = self.retry_period();
        let opening = self.with_timeout(STREAM_TIMEOUT).send(retry_period);
        let error = match tokio::time::timeout(REQUEST_TIMEOUT, opening).await {
            Ok(Ok(SendOutcome::Response(response))) if response.status().is_success() => return Ok(response),
            Ok(Ok(outcome)) => {
                let status = outcome.status();
                let body = outcome.bytes().await.unwrap_or_default();
                let error = response_error(status.as_u16(), &String::from_utf8_lossy(&body));
                return Err(OpenError { error, is_permanent: status.is_client_error() });
            }
            Ok(Err(error)) => transport_error(&address, &error),
            Err(_) => anyhow::anyhow!("{address} did not respond in time"),
        };
        Err(OpenError { error, is_permanent: false })
    }

    /// Sends the request and returns the body of a successful response. An error response is
    /// converted to an error with the matching exit code.
    pub async fn bytes(self) -> anyhow::Result<Bytes> {
        let selection = self.selection.clone();
        let (status, bytes) = Box::pin(self.exchange()).await?;
        if status.is_success() {
            return Ok(bytes);
        }

        let mut error = response_error(status.as_u16(), &String::from_utf8_lossy(&bytes));
        // An error such as `unknown-tenant` may mean that the user expected another cluster.
        if let Some((Source::Profile, server)) = selection
            && let Some(error_with_exit) = error.downcast_mut::<ExitError>()
        {
            error_with_exit.message =
                format!("{} The request went to {}.", error_with_exit.message, current::describe(&server));
        }
        Err(error)
    }

    /// Like [`Request::bytes`], but returns the body as a string.
    pub async fn text(self) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes().await?).into_owned())
    }

    /// Sends the request and parses the body of a successful response as JSON.
    pub async fn json<T: DeserializeOwned>(self) -> anyhow::Result<T> {
        parse_json(&self.text().await?)
    }
}

/// The result of trying to send a request.
enum SendOutcome {
    Response(Response),
    /// The body of a 421 Misdirected Request response, which is how a node redirects a request.
    Misdirected(Bytes),
    /// The body of a 503 Service Unavailable response that is not retried again.
    Unavailable(Bytes),
    /// The request was not sent, because the stored credential was withheld. The text is the next step.
    Withheld(String),
}

impl SendOutcome {
    async fn from_response(response: Response) -> reqwest::Result<Self> {
        match response.status() {
            StatusCode::MISDIRECTED_REQUEST => response.bytes().await.map(Self::Misdirected),
            _ => Ok(Self::Response(response)),
        }
    }

    fn status(&self) -> StatusCode {
        match self {
            Self::Response(response) => response.status(),
            Self::Misdirected(_) => StatusCode::MISDIRECTED_REQUEST,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Withheld(_) => StatusCode::FORBIDDEN,
        }
    }

    async fn bytes(self) -> reqwest::Result<Bytes> {
        match self {
            Self::Response(response) => response.bytes().await,
            Self::Misdirected(bytes) | Self::Unavailable(bytes) => Ok(bytes),
            // This is not one of a node's codes, whose general advice would be to use an API key.
            Self::Withheld(advice) => {
                Ok(serde_json::json!({ "code": "person-required", "detail": advice }).to_string().into())
            }
        }
    }
}

/// Sends `attempt`, a copy of `request`. If the node responds with a redirect, sends the request again
/// to the first endpoint in the redirect that accepts a connection.
async fn follow_redirects(
    client: &reqwest::Client,
    attempt: reqwest::Request,
    request: &reqwest::Request,
) -> reqwest::Result<SendOutcome> {
    let mut outcome = SendOutcome::from_response(client.execute(attempt).await?).await?;
    for _ in 0..REDIRECTS_MAX {
        let SendOutcome::Misdirected(problem) = &outcome else { break };
        let urls = redirect_urls(request.url(), problem);
        let Some(response) = send_to_first_reachable(client, request, urls).await? else { break };
        outcome = SendOutcome::from_response(response).await?;
    }
    Ok(outcome)
}

/// Returns the error in the body of a response, if it has one of the [`TRANSIENT_CODES`].
fn transient_problem(body: &[u8]) -> Option<Problem> {
    let problem: Problem = serde_json::from_slice(body).ok()?;
    TRANSIENT_CODES.contains(&problem.code).then_some(problem)
}

/// Warns once per command that a node has responded from its last known configuration.
fn warn_stale(address: &str) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        eprint_line(&format!(
            "warning: {address} cannot reach the control group, so this result may be out of date; run `nethical status`"
        ));
    });
}

/// Returns the URLs that the error body `problem` redirects the request to. A redirect from `https`
/// to `http` is ignored because the request carries a credential.
fn redirect_urls(original: &Url, problem: &[u8]) -> Vec<Url> {
    let redirect = serde_json::from_slice::<Problem>(problem).ok().and_then(|problem| problem.redirect);
    let endpoints = redirect.into_iter().flat_map(|redirect| redirect.endpoints);
    let bases = endpoints.filter_map(|endpoint| endpoint.parse::<Url>().ok());
    bases
        .filter(|base| ["https", original.scheme()].contains(&base.scheme()))
        .map(|base| with_path_and_query(base, original))
        .collect()
}

/// Returns `base` with the path and query of `original`.
fn with_path_and_query(mut base: Url, original: &Url) -> Url {
    base.set_path(original.path());
    base.set_query(original.query());
    base
}

/// Sends a request to the first URL that accepts a connection. Returns `None` if all URLs are
/// unreachable.
async fn send_to_first_reachable(
    client: &reqwest::Client,
    request: &reqwest::Request,
    urls: Vec<Url>,
) -> reqwest::Result<Option<Response>> {
    for url in urls {
        let Some(mut attempt) = request.try_clone() else { break };
        let origin = url.origin().ascii_serialization();
        *attempt.url_mut() = url;
        match client.execute(attempt).await {
            Err(error) if error.is_connect() => {
                eprint_line(&format!("cannot connect to {origin} ({})", describe_transport_error(&error)))
            }
            result => return result.map(Some),
        }
    }
    Ok(None)
}

/// Parses the JSON body of a successful response.
pub fn parse_json<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    serde_json::from_str(text).with_context(|| format!("the node returned unexpected JSON: {}", truncate(text)))
}

/// Describes the root cause of a transport error.
pub fn describe_transport_error(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "did not respond in time".to_owned();
    }
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let reason = causes.last().map_or_else(|| error.to_string(), ToString::to_string);
    let is_tls_failure = error.is_connect() && (reason.contains("certificate") || reason.contains("corrupt message"));
    if is_tls_failure && is_for_laptop_node(error) {
        format!("{}: {reason}", listener::UNVERIFIED)
    } else if reason.contains("UnknownIssuer") {
        "its certificate is not trusted: set NETHICAL_CA to the CA certificate file".to_owned()
    } else {
        reason
    }
}

/// Returns `true` if the request that failed was addressed to the laptop node.
fn is_for_laptop_node(error: &reqwest::Error) -> bool {
    error.url().is_some_and(|url| local::laptop_at(url.as_str()).is_some())
}

/// Converts a transport failure to an error with advice. Once a connection was made, the request
/// may have taken effect, so the exit code is then 4.
fn transport_error(address: &str, error: &reqwest::Error) -> anyhow::Error {
    // Prefer the address in the error, because the request may have been redirected.
    let reason = describe_transport_error(error);
    let address = error.url().map_or(address, Url::authority);
    if error.is_connect() && is_for_laptop_node(error) {
        return anyhow::anyhow!("cannot connect to the local node at {address} ({reason}). {REPAIR_ADVICE}");
    }
    if error.is_connect() {
        let hint = "is a node running there? Start one with `nethical dev`, or choose another with --endpoint";
        return anyhow::anyhow!("cannot connect to {address} ({reason}): {hint}");
    }
    let description = if error.is_timeout() {
        "did not respond in time.".to_owned()
    } else {
        format!("closed the connection without responding ({reason}); is it a node's HTTP endpoint?")
    };
    let hint = "The request may have taken effect: check with `nethical status` before you retry";
    exit_error(Exit::Unknown, format!("{address} {description} {hint}"))
}

/// The fields of an RFC 9457 problem details object that commands use.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ProblemBody {
    code: String,
    title: String,
    detail: String,
    retry_after_ms: Option<u64>,
}

/// Converts an error response to an error with advice and an exit code.
///
/// The exit code is:
/// - 3 for authentication, authorization and data residency errors.
/// - 4 if it is unknown whether the request took effect.
/// - 5 if the target of a hold (kill switch) was not found, or there is no hold to release.
/// - 10 for retryable and internal errors.
/// - 1 otherwise.
pub fn response_error(status: u16, text: &str) -> anyhow::Error {
    let problem: ProblemBody = serde_json::from_str(text).unwrap_or_default();
    let code = Code::ALL.iter().find(|code| code.as_str() == problem.code);
    let exit = match code {
        Some(Code::HoldTargetNotFound | Code::NotHeld) => Exit::NoMatch,
        Some(code) if code.class() != Class::Refused => Exit::from_class(code.class()),
        _ if status == 401 || status == 403 => Exit::Refused,
        _ => Exit::Failed,
    };
    let description = match (problem.detail.as_str(), problem.title.as_str()) {
        ("", "") => truncate(text.lines().next().unwrap_or("empty response")),
        ("", title) => title.to_owned(),
        (detail, _) => detail.to_owned(),
    };
    let label = if problem.code.is_empty() { format!("HTTP {status}") } else { problem.code.clone() };

    let advice = match code {
        Some(Code::UnknownTenant) => {
            " Run `nethical tenant list` to see all tenants, or `nethical tenant put` to create one.".to_owned()
        }
        // These codes have many causes, so their generic advice may contradict a specific next step.
        Some(Code::Internal | Code::NotReady) if description.contains("run `nethical ") => String::new(),
        Some(code) => format!(" {}", code.advice()),
        // When a TLS port receives plain HTTP, the node's response already tells the user to use
        // `https://`, so no advice is added in that case.
        None if problem.code.is_empty() && !description.contains("https://") => {
            " This is not a Nethical response: set --endpoint to the HTTP listener of a node.".to_owned()
        }
        None => String::new(),
    };

    let retry_advice = problem.retry_after_ms.map(|wait_ms| format!(" Retry in {wait_ms} ms.")).unwrap_or_default();
    let full_stop = if description.ends_with(['.', '!', '?']) { "" } else { "." };
    let message = format!("{label}: {description}{full_stop}{advice}{retry_advice}");
    let code = Some(problem.code).filter(|code| !code.is_empty());
    ExitError { exit, message, code, retry_after_ms: problem.retry_after_ms }.into()
}

fn truncate(text: &str) -> String {
    text.chars().take(300).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use nethical_protocol::api::{ListTenants, RemoveLimit};

    use super::*;
    use crate::output::exit_code;

    #[test]
    fn error_responses_map_to_exit_codes_and_advice() {
        for (status, body, exit) in [
            (504, r#"{"code":"outcome-unknown","detail":"gone"}"#, 4),
            (421, r#"{"code":"residency-redirect","detail":"elsewhere"}"#, 3),
            (503, r#"{"code":"no-quorum","detail":"alone","retry_after_ms":500}"#, 10),
            (404, r#"{"code":"unknown-tenant","detail":"no tenant x"}"#, 1),
            (404, r#"{"code":"hold-target-not-found","detail":"no agent x"}"#, 5),
            (409, r#"{"code":"not-held","detail":"agent x is not held"}"#, 5),
            (401, "", 3),
            (500, "<html>", 1),
        ] {
            assert_eq!(exit_code(&response_error(status, body)), exit, "{body}");
        }
        let problem = response_error(503, r#"{"code":"no-quorum","detail":"alone","retry_after_ms":500}"#).to_string();
        assert!(
            problem.starts_with("no-quorum: alone.") && problem.contains("majority") && problem.ends_with("500 ms."),
            "{problem}"
        );
    }

    #[test]
    fn the_advice_for_an_unknown_outcome_covers_configuration_changes() {
        let message = response_error(504, r#"{"code":"outcome-unknown","detail":"no response"}"#).to_string();
        assert!(message.contains("check whether it took effect"), "{message}");
    }

    #[test]
    fn generic_advice_is_omitted_if_the_error_names_a_command() {
        for code in [Code::Internal, Code::NotReady] {
            let message = |detail: &str| {
                response_error(code.status(), &format!(r#"{{"code":"{code}","detail":"{detail}"}}"#)).to_string()
            };
            assert!(message("it failed").contains(code.advice()));
            assert!(!message("it failed; run `nethical backup status`").contains(code.advice()));
        }
    }

    #[test]
    fn names_are_escaped_into_the_path() {
        let admin = AdminClient::new("127.0.0.1:1", None).expect("an address");
        let request = admin.request(Method::GET, &["v1", "agents", "a/b", "c d?"], &[("x", "1&2".to_owned())]);
        let url = request.builder.build().expect("a request").url().to_string();
        assert_eq!(url, "http://127.0.0.1:1/v1/agents/a%2Fb/c%20d%3F?x=1%262");
    }

    #[test]
    fn an_operation_determines_the_method_path_query_and_body() {
        use nethical_protocol::api::{RemoveLimit, ReplayPolicy, ReplayQuery};

        let admin = AdminClient::new("127.0.0.1:1", None).expect("an address");
        let remove = RemoveLimit { tenant: "a/b".into(), id: "{c} d?".into() };
        let request = admin.prepare(&remove).builder.build().expect("a request");
        assert_eq!(request.method().as_str(), "DELETE");
        assert_eq!(request.url().as_str(), "http://127.0.0.1:1/v1/limits/a%2Fb/%7Bc%7D%20d%3F");
        assert!(request.body().is_none());

        let query = ReplayQuery { from_ns: 1, to_ns: 2, cursor: Some("3&4".into()), tenant: None };
        let request = admin.prepare(&ReplayPolicy { query, body: "\"x\"".into() }).builder.build().expect("a request");
        assert_eq!(request.url().as_str(), "http://127.0.0.1:1/v1/policy/replay?from=1&to=2&cursor=3%264");
        assert_eq!(request.headers()["content-type"], "text/plain; charset=utf-8");
        assert_eq!(request.body().and_then(reqwest::Body::as_bytes), Some(b"\"x\"".as_slice()));
    }

    #[test]
    fn only_requests_that_may_change_something_count_as_changes() {
        use nethical_protocol::api::{ListKeys, RemoveLimit, TenantQuery};

        let admin = AdminClient::new("127.0.0.1:1", None).expect("an address");
        let remove = RemoveLimit { tenant: "a".into(), id: "b".into() };
        assert_eq!(admin.prepare(&remove).change.as_deref(), Some("Remove a limit (tenant a, id b)"));
        assert_eq!(admin.prepare(&ListKeys { query: TenantQuery { tenant: None } }).change, None);
    }

    #[test]
    fn a_redirect_keeps_the_path_and_query_and_never_downgrades_to_http() {
        let problem = br#"{"code":"residency-redirect","detail":"d","home":"eu",
            "endpoints":["http://a:1","https://b:2","quic://c:3"]}"#;
        let urls = |original: &str| -> Vec<String> {
            redirect_urls(&original.parse().expect("a URL"), problem).iter().map(Url::to_string).collect()
        };
        assert_eq!(urls("http://us:9/v1/a%2Fb?x=1"), ["http://a:1/v1/a%2Fb?x=1", "https://b:2/v1/a%2Fb?x=1"]);
        assert_eq!(urls("https://us:9/v1/holds"), ["https://b:2/v1/holds"]);
    }

    #[tokio::test]
    async fn an_http_redirect_is_not_followed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let admin =
            AdminClient::new(&listener.local_addr().expect("an address").to_string(), None).expect("an address");
        tokio::spawn(crate::serve::serve::<(), _>(listener, 1, |_| async {
            let mut response = crate::serve::respond(StatusCode::TEMPORARY_REDIRECT, "text/plain", "");
            response.headers_mut().insert("location", "http://127.0.0.1:1/".parse().expect("a value"));
            response
        }));

        let outcome = admin.anonymous().request(Method::POST, &["v1", "holds"], &[]).status_and_text().await;

        assert_eq!(outcome.expect("a response").0, 307);
    }

    /// Lists the tenants on a node whose first response is the error `code`. Returns whether that succeeded.
    async fn succeeds_after(code: Code) -> bool {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let has_failed = Arc::new(AtomicBool::new(false));
        tokio::spawn(crate::serve::serve::<(), _>(listener, 1, move |_| {
            let is_first = !has_failed.swap(true, Ordering::SeqCst);
            async move {
                if !is_first {
                    return crate::serve::respond(StatusCode::OK, "application/json", "[]");
                }
                let status = StatusCode::from_u16(code.status()).expect("a status");
                let problem = serde_json::to_string(&Problem::new(code, "failed").retry_after_ms(1)).expect("JSON");
                crate::serve::respond(status, "application/problem+json", problem)
            }
        }));

        let admin = AdminClient::new(&address, None).expect("an address").anonymous();
        admin.call(ListTenants {}).await.is_ok()
    }

    #[tokio::test]
    async fn a_request_is_repeated_after_an_election_but_never_if_it_may_have_had_an_effect() {
        for code in [Code::NoQuorum, Code::NotLeader, Code::NotReady, Code::ControlGroupUnreachable] {
            assert!(succeeds_after(code).await, "{code}");
        }
        for code in Code::ALL.iter().filter(|code| code.class() != Class::Retry) {
            assert!(!succeeds_after(*code).await, "{code}");
        }
    }

    #[test]
    fn failover_never_downgrades_to_http() {
        let node = |endpoint| AdminClient::with_roots(endpoint, None, || Ok(Vec::new())).expect("an address");
        let admin = AdminClient::first_ready(["https://a:1", "b:2", "https://c:3"].map(node).into());
        let origins: Vec<String> = admin.candidates.expect("two nodes").nodes.iter().map(AdminClient::origin).collect();
        assert_eq!(origins, ["https://a:1", "https://c:3"]);
    }

    #[test]
    fn other_schemes_are_usage_errors() {
        assert_eq!(exit_code(&AdminClient::new("ftp://x", None).expect_err("refused")), 2);
    }

    #[test]
    fn a_change_is_described_in_words() {
        let admin = AdminClient::new("127.0.0.1:1", None).expect("an address");
        let removal = RemoveLimit { tenant: "coding".to_owned(), id: "daily".to_owned() };
        assert_eq!(admin.prepare(&removal).change.as_deref(), Some("Remove a limit (tenant coding, id daily)"));
    }
}
