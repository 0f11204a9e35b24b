//! An HTTP client for administrators: one request, one JSON answer, and an exit code for each
//! problem.
//!
//! The client never retries, so that an administrator sees every failure. Actions are submitted
//! through the SDK instead. It follows `residency-redirect`, after which nothing has happened.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;

use nethical_client::tls::config_with_roots;
use nethical_protocol::api::{BodyKind, ListTenants, Operation, RequestParts, Route};
use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::{Class, Code, Problem};

use crate::connect::certificates::{in_file, trusted};
use crate::connect::local;
use crate::output::{Exit, ExitError, remark, stop};

/// Time limit of a request. A control change waits for every partition; this is a little more than
/// the server's longest deadline.
const REQUEST_WAIT: Duration = Duration::from_secs(40);
const CONNECT_WAIT: Duration = Duration::from_secs(3);
/// Time limit of a stream: practically none.
const STREAM_WAIT: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Maximum number of redirects that one request follows.
const REDIRECTS_MAX: usize = 3;

/// A client of a node's HTTP listener.
#[derive(Debug, Clone)]
pub struct Admin {
    client: reqwest::Client,
    base: Url,
    token: Option<String>,
    /// True to use the stored credential of this machine's user if there is no token.
    may_be_logged_in: bool,
}

impl Admin {
    /// Creates a client for the listener at `endpoint`. Sends nothing yet.
    pub fn new(endpoint: &str, token: Option<String>) -> anyhow::Result<Self> {
        Self::with_ca(endpoint, token, None)
    }

    /// Creates a client like [`Admin::new`]. With `ca`, it trusts only that file's authorities.
    pub fn with_ca(endpoint: &str, token: Option<String>, ca: Option<&Path>) -> anyhow::Result<Self> {
        let text = if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") };
        let base: Url = text.parse().map_err(|error| {
            stop(Exit::Usage, format!("{endpoint:?} is not an endpoint ({error}); write http://127.0.0.1:8001"))
        })?;
        if !["http", "https"].contains(&base.scheme()) || base.host_str().is_none() {
            return Err(stop(Exit::Usage, format!("{endpoint:?}: write http://host:port or https://host:port")));
        }
        let authorities = if base.scheme() == "https" { ca.map_or_else(trusted, in_file)? } else { Vec::new() };
        let tls = config_with_roots(&authorities, None).map_err(|why| stop(Exit::Usage, why))?;
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .connect_timeout(CONNECT_WAIT)
            .timeout(REQUEST_WAIT)
            .no_proxy()
            .build()
            .context("making the HTTP client")?;
        Ok(Self { client, base, token, may_be_logged_in: true })
    }

    /// Returns the same client without any credential.
    pub fn anonymous(self) -> Self {
        Self { token: None, may_be_logged_in: false, ..self }
    }

    /// Returns the same client with this credential.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Returns the listener's address as `http://host:port`, by which logins are kept.
    pub fn origin(&self) -> String {
        format!("{}://{}", self.base.scheme(), self.address())
    }

    /// Returns a client of another node's listener at `host:port`, with the same scheme and token.
    pub fn of_other(&self, address: &str) -> Self {
        let base = format!("{}://{address}", self.base.scheme()).parse();
        Self { base: base.unwrap_or_else(|_| self.base.clone()), ..self.clone() }
    }

    /// Returns the listener's address as `host:port`.
    pub fn address(&self) -> String {
        let port = self.base.port_or_known_default().unwrap_or(80);
        format!("{}:{port}", self.base.host_str().unwrap_or("127.0.0.1"))
    }

    /// Calls an operation. A problem becomes an error with its exit code.
    pub async fn call<O: Operation>(&self, operation: O) -> anyhow::Result<O::Response> {
        let request = self.prepare(&operation);
        request.json().await
    }

    /// Builds the request of an operation, for a caller that needs another timeout or the status.
    pub fn prepare<O: Operation>(&self, operation: &O) -> Request {
        self.route_request(&O::ROUTE, operation.encode())
    }

    /// The part of [`Admin::prepare`] that is compiled only once.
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
        let mut request = self.start(route.method.parse().expect("a route's method is an identifier"), url);
        let is_change = route.method != "GET"
            && !matches!(route.permission, None | Some(Permission::Decide | Permission::Assert | Permission::Read));
        request.change = is_change.then(|| format!("{} /{}", route.method, segments.join("/")));
        let content_type = match route.body {
            BodyKind::Json | BodyKind::OptionalJson => "application/json",
            BodyKind::Text => "text/plain; charset=utf-8",
            BodyKind::None | BodyKind::Grpc => return request,
        };
        Request { builder: request.builder.header("content-type", content_type).body(parts.body), ..request }
    }

    /// Starts a request to a route that is no [`Operation`]. `segments` make up the path.
    pub fn request(&self, method: Method, segments: &[&str], query: &[(&str, String)]) -> Request {
        let mut url = self.url(segments);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        self.start(method, url)
    }

    /// Returns the URL of a path, with each segment escaped.
    fn url(&self, segments: &[&str]) -> Url {
        let mut url = self.base.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.clear().extend(segments);
        }
        url
    }

    fn start(&self, method: Method, url: Url) -> Request {
        let mut builder = self.client.request(method, url);
        if let Some(token) = &self.token {
            builder = builder.bearer_auth(token.trim());
        }
        let is_open = self.token.is_none() && self.may_be_logged_in;
        Request { builder, address: self.address(), server: is_open.then(|| self.origin()), change: None }
    }

    /// Fails if the tenant does not exist. Commands call this after an empty result, so that a
    /// misspelt name is noticed.
    pub async fn require_tenant(&self, tenant: Option<&str>) -> anyhow::Result<()> {
        let Some(tenant) = tenant else { return Ok(()) };
        let exists = self.call(ListTenants {}).await?.iter().any(|spec| spec.tenant == tenant);
        ensure!(exists, "there is no tenant {tenant:?}; `nethical tenant list` names them");
        Ok(())
    }
}

/// The reason why a stream did not open.
#[derive(Debug)]
pub struct OpenError {
    /// The failure, or the node's refusal.
    pub error: anyhow::Error,
    /// True if the node refused with a status of 4xx: asking again would not help.
    pub is_permanent: bool,
}

/// A request that is being built.
#[derive(Debug)]
pub struct Request {
    builder: RequestBuilder,
    address: String,
    /// Listener whose login is used. `None` if the request has its credential, or needs none.
    server: Option<String>,
    /// Method and path of an operation that may change something.
    change: Option<String>,
}

impl Request {
    /// Sets a JSON body.
    pub fn body(self, body: &impl Serialize) -> Self {
        Self { builder: self.builder.json(body), ..self }
    }

    /// Sets a text as the body.
    pub fn text_body(self, text: &'static str) -> Self {
        Self { builder: self.builder.header("content-type", "text/plain; charset=utf-8").body(text), ..self }
    }

    /// Marks a request as one that only a person may make with the stored credential.
    pub fn changing(self, what: &str) -> Self {
        Self { change: Some(what.to_owned()), ..self }
    }

    /// Adds a header.
    pub fn header(self, name: &'static str, value: &str) -> Self {
        Self { builder: self.builder.header(name, value), ..self }
    }

    /// Replaces the usual time limit by `wait`.
    pub fn within(self, wait: Duration) -> Self {
        Self { builder: self.builder.timeout(wait), ..self }
    }

    /// Sends the request, with the user's stored credential if it has none yet. Follows redirects
    /// to the first endpoint that accepts a connection.
    async fn send(self) -> reqwest::Result<Answer> {
        let token = match &self.server {
            // Renewing is rare, and large.
            Some(server) => Box::pin(local::stored_credential(server, self.change.as_deref())).await,
            None => None,
        };
        let builder = token.into_iter().fold(self.builder, RequestBuilder::bearer_auth);
        let (client, request) = builder.build_split();
        let request = request?;
        let mut redirects = 0;
        let Some(first) = request.try_clone() else { return Answer::of(client.execute(request).await?).await };
        let mut answer = Answer::of(client.execute(first).await?).await?;
        while let Answer::Misdirected(problem) = &answer
            && redirects < REDIRECTS_MAX
        {
            let Some(response) = follow(&client, &request, redirected(request.url(), problem)).await? else { break };
            answer = Answer::of(response).await?;
            redirects += 1;
        }
        Ok(answer)
    }

    /// Sends the request. Returns status and body, whatever the status is.
    pub async fn answer(self) -> reqwest::Result<(u16, String)> {
        let answer = self.send().await?;
        Ok((answer.status().as_u16(), String::from_utf8_lossy(&answer.bytes().await?).into_owned()))
    }

    /// Sends the request. Returns the response with its body unread, whatever the status is; `None`
    /// after a redirect to nodes that do not answer.
    pub async fn response(self) -> reqwest::Result<Option<Response>> {
        Ok(match self.send().await? {
            Answer::Unread(response) => Some(response),
            Answer::Misdirected(_) => None,
        })
    }

    /// Like [`Request::answer`], but a failure has advice and an exit code.
    pub async fn raw(self) -> anyhow::Result<(u16, String)> {
        let address = self.address.clone();
        self.answer().await.map_err(|error| unreachable(&address, &error))
    }

    /// Sends the request. Returns a success, whose body is read as it arrives. The caller limits
    /// the silence within it.
    pub async fn open(self) -> Result<Response, OpenError> {
        let address = self.address.clone();
        let error = match tokio::time::timeout(REQUEST_WAIT, self.within(STREAM_WAIT).send()).await {
            Ok(Ok(Answer::Unread(response))) if response.status().is_success() => return Ok(response),
            Ok(Ok(answer)) => {
                let status = answer.status();
                let body = answer.bytes().await.unwrap_or_default();
                let error = refusal(status.as_u16(), &String::from_utf8_lossy(&body));
                return Err(OpenError { error, is_permanent: status.is_client_error() });
            }
            Ok(Err(error)) => unreachable(&address, &error),
            Err(_) => anyhow::anyhow!("{address} did not answer in time"),
        };
        Err(OpenError { error, is_permanent: false })
    }

    /// Sends the request. Returns the bytes of a success; a problem becomes an error with its exit
    /// code.
    pub async fn bytes(self) -> anyhow::Result<Bytes> {
        let address = self.address.clone();
        let lost = |error: reqwest::Error| unreachable(&address, &error);
        let answer = self.send().await.map_err(lost)?;
        let status = answer.status();
        let bytes = answer.bytes().await.map_err(lost)?;
        if status.is_success() { Ok(bytes) } else { Err(refusal(status.as_u16(), &String::from_utf8_lossy(&bytes))) }
    }

    /// Like [`Request::bytes`], for a text.
    pub async fn text(self) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes().await?).into_owned())
    }

    /// Sends the request. Returns the JSON of a success.
    pub async fn json<T: DeserializeOwned>(self) -> anyhow::Result<T> {
        parsed(&self.text().await?)
    }
}

/// A response to a request.
enum Answer {
    Unread(Response),
    /// The body of a response with the status 421.
    Misdirected(Bytes),
}

impl Answer {
    async fn of(response: Response) -> reqwest::Result<Self> {
        match response.status() {
            StatusCode::MISDIRECTED_REQUEST => response.bytes().await.map(Self::Misdirected),
            _ => Ok(Self::Unread(response)),
        }
    }

    fn status(&self) -> StatusCode {
        match self {
            Self::Unread(response) => response.status(),
            Self::Misdirected(_) => StatusCode::MISDIRECTED_REQUEST,
        }
    }

    async fn bytes(self) -> reqwest::Result<Bytes> {
        match self {
            Self::Unread(response) => response.bytes().await,
            Self::Misdirected(bytes) => Ok(bytes),
        }
    }
}

/// Returns the URLs at which a problem says to ask again. The request has a credential, so it never
/// goes from `https` to `http`.
fn redirected(asked: &Url, problem: &[u8]) -> Vec<Url> {
    let redirect = serde_json::from_slice::<Problem>(problem).ok().and_then(|problem| problem.redirect);
    let endpoints = redirect.into_iter().flat_map(|redirect| redirect.endpoints);
    let bases = endpoints.filter_map(|endpoint| endpoint.parse::<Url>().ok());
    let with_target = |mut url: Url| {
        url.set_path(asked.path());
        url.set_query(asked.query());
        url
    };
    bases.filter(|base| ["https", asked.scheme()].contains(&base.scheme())).map(with_target).collect()
}

/// Sends a request to the first URL that accepts a connection. `None` if none does.
async fn follow(
    client: &reqwest::Client,
    request: &reqwest::Request,
    urls: Vec<Url>,
) -> reqwest::Result<Option<Response>> {
    for url in urls {
        let Some(mut again) = request.try_clone() else { break };
        let origin = url.origin().ascii_serialization();
        *again.url_mut() = url;
        match client.execute(again).await {
            Err(error) if error.is_connect() => remark(&format!("no node answers at {origin} ({})", cause(&error))),
            sent => return sent.map(Some),
        }
    }
    Ok(None)
}

/// Parses the JSON of a success.
pub fn parsed<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    serde_json::from_str(text).with_context(|| format!("the node answered with JSON of another shape: {}", short(text)))
}

/// Returns the first cause of a failure.
pub fn cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "did not answer in time".to_owned();
    }
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let why = causes.last().map_or_else(|| error.to_string(), ToString::to_string);
    match why.contains("UnknownIssuer") {
        true => "its certificate is not trusted: name the authority's file in NETHICAL_CA".to_owned(),
        false => why,
    }
}

fn unreachable(address: &str, error: &reqwest::Error) -> anyhow::Error {
    // The request may have been redirected.
    let why = cause(error);
    let address = error.url().map_or(address, Url::authority);
    if error.is_connect() {
        let hint = "is a node running there? Start one with `nethical dev`, or name another with --endpoint";
        return anyhow::anyhow!("no node answers at {address} ({why}): {hint}");
    }
    let what = match error.is_timeout() {
        true => "did not answer in time".to_owned(),
        false => format!("broke off before it answered ({why}); is it the HTTP listener of a node?"),
    };
    let hint = "What was asked may have happened: look with `nethical status` before trying again";
    stop(Exit::Unknown, format!("{address} {what} {hint}"))
}

/// The members of an RFC 9457 problem that commands use.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ProblemBody {
    code: String,
    title: String,
    detail: String,
    retry_after_ms: Option<u64>,
}

/// Turns a problem into an error with an exit code: 4 for unknown outcomes, 3 for refusals by
/// authority or residency, 5 for orders that match nobody.
pub fn refusal(status: u16, text: &str) -> anyhow::Error {
    let problem: ProblemBody = serde_json::from_str(text).unwrap_or_default();
    let code = Code::ALL.iter().find(|code| code.as_str() == problem.code);
    let exit = match code {
        Some(Code::HoldTargetNotFound | Code::NotHeld) => Exit::Nobody,
        Some(code) if code.class() != Class::Refused => Exit::of(code.class()),
        _ if status == 401 || status == 403 => Exit::Refused,
        _ => Exit::Failed,
    };
    let what = match (problem.detail.as_str(), problem.title.as_str()) {
        ("", "") => short(text.lines().next().unwrap_or("no text")),
        ("", title) => title.to_owned(),
        (detail, _) => detail.to_owned(),
    };
    let named = if problem.code.is_empty() { format!("HTTP {status}") } else { problem.code.clone() };
    let advice = match code {
        Some(Code::UnknownTenant) => {
            " `nethical tenant list` names the tenants; `nethical tenant put` creates one.".to_owned()
        }
        Some(code) => format!(" {}", code.advice()),
        // A node's port with TLS says so itself.
        None if problem.code.is_empty() && !what.contains("https://") => {
            " No Nethical node answers like this: name the HTTP listener of one with --endpoint.".to_owned()
        }
        None => String::new(),
    };
    let wait = problem.retry_after_ms.map(|wait_ms| format!(" Retry in {wait_ms} ms.")).unwrap_or_default();
    let end = if what.ends_with(['.', '!', '?']) { "" } else { "." };
    let message = format!("{named}: {what}{end}{advice}{wait}");
    let code = Some(problem.code).filter(|code| !code.is_empty());
    ExitError { exit, message, code, retry_after_ms: problem.retry_after_ms }.into()
}

fn short(text: &str) -> String {
    text.chars().take(300).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::exit_code;

    #[test]
    fn problems_become_exit_codes_and_advice() {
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
            assert_eq!(exit_code(&refusal(status, body)), exit, "{body}");
        }
        let problem = refusal(503, r#"{"code":"no-quorum","detail":"alone","retry_after_ms":500}"#).to_string();
        assert!(
            problem.starts_with("no-quorum: alone.") && problem.contains("majority") && problem.ends_with("500 ms."),
            "{problem}"
        );
    }

    #[test]
    fn names_are_escaped_into_the_path() {
        let admin = Admin::new("127.0.0.1:1", None).expect("an address");
        let request = admin.request(Method::GET, &["v1", "agents", "a/b", "c d?"], &[("x", "1&2".to_owned())]);
        let url = request.builder.build().expect("a request").url().to_string();
        assert_eq!(url, "http://127.0.0.1:1/v1/agents/a%2Fb/c%20d%3F?x=1%262");
    }

    #[test]
    fn an_operation_gives_the_method_path_query_and_body() {
        use nethical_protocol::api::{RemoveLimit, ReplayPolicy, ReplayQuery};

        let admin = Admin::new("127.0.0.1:1", None).expect("an address");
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

        let admin = Admin::new("127.0.0.1:1", None).expect("an address");
        let remove = RemoveLimit { tenant: "a".into(), id: "b".into() };
        assert_eq!(admin.prepare(&remove).change.as_deref(), Some("DELETE /v1/limits/a/b"));
        assert_eq!(admin.prepare(&ListKeys { query: TenantQuery { tenant: None } }).change, None);
    }

    #[test]
    fn a_redirect_keeps_the_target_and_never_weakens_the_scheme() {
        let problem = br#"{"code":"residency-redirect","detail":"d","home":"eu",
            "endpoints":["http://a:1","https://b:2","quic://c:3"]}"#;
        let urls = |asked: &str| -> Vec<String> {
            redirected(&asked.parse().expect("a URL"), problem).iter().map(Url::to_string).collect()
        };
        assert_eq!(urls("http://us:9/v1/a%2Fb?x=1"), ["http://a:1/v1/a%2Fb?x=1", "https://b:2/v1/a%2Fb?x=1"]);
        assert_eq!(urls("https://us:9/v1/holds"), ["https://b:2/v1/holds"]);
    }

    #[test]
    fn other_schemes_are_usage_errors() {
        assert_eq!(exit_code(&Admin::new("ftp://x", None).expect_err("refused")), 2);
    }
}
