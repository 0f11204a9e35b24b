//! The guard in front of a server that listens on HTTP: the Streamable HTTP transport of the Model
//! Context Protocol. An answer is one message, or a stream of events with a message each.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::Stream;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN};
use hyper::{Request, StatusCode};
use itertools::Itertools;
use reqwest::Url;
use tokio::net::TcpListener;

use nethical_client::tls::config_with_roots;

use super::MESSAGE_BYTES_MAX;
use super::exchange::{Exchange, Step};
use super::judge::Judge;
use crate::connect::certificates::of_machine;
use crate::output::remark;
use crate::serve::{self, Response, respond};

/// Maximum number of connections at once.
const CONNECTIONS_MAX: usize = 256;
/// Time limit for connecting to the server.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Headers that concern one connection, or that the guard's changes make wrong.
const OWN_HEADERS: [&str; 6] =
    ["accept-encoding", "connection", "content-length", "host", "keep-alive", "transfer-encoding"];

struct Proxy {
    judge: Arc<Judge>,
    client: reqwest::Client,
    upstream: Url,
}

/// Serves until the process ends.
pub async fn serve(judge: Arc<Judge>, listen: SocketAddr, upstream: Url) -> anyhow::Result<u8> {
    let listener = TcpListener::bind(listen).await.with_context(|| format!("listening on {listen}"))?;
    remark(&format!("guarding {upstream} on http://{}{}", listener.local_addr()?, upstream.path()));
    let tls = config_with_roots(&of_machine(), None).map_err(anyhow::Error::msg)?;
    let client =
        reqwest::Client::builder().tls_backend_preconfigured(tls).connect_timeout(TIMEOUT).no_proxy().build()?;
    let proxy = Arc::new(Proxy { judge, client, upstream });
    serve::serve(listener, CONNECTIONS_MAX, move |request| answer(proxy.clone(), request)).await
}

async fn answer(proxy: Arc<Proxy>, request: Request<Incoming>) -> Response {
    let answer = forward(&proxy, request).await;
    answer.unwrap_or_else(|error| respond(StatusCode::BAD_GATEWAY, "text/plain", format!("{error:#}\n")))
}

async fn forward(proxy: &Proxy, request: Request<Incoming>) -> anyhow::Result<Response> {
    let (parts, body) = request.into_parts();
    if !is_own(&parts.headers) {
        return Ok(respond(StatusCode::FORBIDDEN, "text/plain", "a web page may not use this guard\n"));
    }
    let body = Limited::new(body, MESSAGE_BYTES_MAX).collect().await.map_err(|error| anyhow::anyhow!(error))?;
    let mut body = String::from_utf8(body.to_bytes().into()).context("the message is not UTF-8")?;
    let exchange = Exchange::new(&proxy.judge);
    match exchange.request(&body).await {
        Step::Pass(line) => body = line,
        Step::Answer(line) => return Ok(respond(StatusCode::OK, "application/json", line)),
    }
    let mut headers = passed(&parts.headers);
    if !body.is_empty() {
        // With another charset or encoding, the server would read another message than the guard.
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.remove(CONTENT_ENCODING);
    }
    let request = proxy.client.request(parts.method, proxy.upstream.clone()).headers(headers);
    let answer = request.body(body).send().await.context("the server does not answer")?;
    let (status, headers) = (answer.status(), passed(answer.headers()));
    let body = match media(&headers).to_ascii_lowercase().as_str() {
        "text/event-stream" => BodyExt::boxed_unsync(StreamBody::new(events(answer, exchange))),
        "application/json" => {
            let line = String::from_utf8(read(answer).await?).context("the server's answer is not UTF-8")?;
            Full::<Bytes>::from(exchange.answer(line).await).boxed_unsync()
        }
        _ => Full::<Bytes>::from(read(answer).await?).boxed_unsync(),
    };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

/// True if no page of others sends this request. Browsers name the page in `Origin`, and a page
/// that has its own name point to this machine is known by that name.
fn is_own(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return true };
    let text = |value: &HeaderValue| value.to_str().map(str::to_ascii_lowercase).ok();
    let Some(page) = text(origin).and_then(|origin| origin.parse::<Url>().ok()) else { return false };
    let name = page.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_here = name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    is_here && headers.get(HOST).and_then(text).as_deref() == Some(page.authority())
}

fn media(headers: &HeaderMap) -> &str {
    let given = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    given.split(';').next().unwrap_or_default().trim()
}

fn passed(headers: &HeaderMap) -> HeaderMap {
    let is_passed = |name: &HeaderName| !OWN_HEADERS.contains(&name.as_str());
    headers.iter().filter(|(name, _)| is_passed(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

async fn read(mut answer: reqwest::Response) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = answer.chunk().await? {
        anyhow::ensure!(bytes.len() + chunk.len() <= MESSAGE_BYTES_MAX, "the server's answer is too long");
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// A stream of events from the server.
struct Events {
    answer: reqwest::Response,
    exchange: Exchange,
    held: Vec<u8>,
    /// Bytes of `held` in which no event ends.
    searched: usize,
}

/// Passes a stream of events on, each once it is whole. A broken or endless event ends the stream.
fn events(answer: reqwest::Response, exchange: Exchange) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    let events = Events { answer, exchange, held: Vec::new(), searched: 0 };
    futures::stream::unfold(events, |mut events| async move {
        let event = events.next().await?;
        let event = judged(&events.exchange, &event).await;
        Some((Ok(Frame::data(event.into())), events))
    })
}

impl Events {
    async fn next(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.end() {
                self.searched = 0;
                let event = self.held.drain(..end).collect();
                return String::from_utf8(event).ok();
            }
            self.searched = self.held.len().saturating_sub(3);
            let chunk = self.answer.chunk().await.ok()??;
            self.held.extend_from_slice(&chunk);
            if self.held.len() > MESSAGE_BYTES_MAX {
                return None;
            }
        }
    }

    /// Returns the end of the first event: an empty line.
    fn end(&self) -> Option<usize> {
        let new = &self.held[self.searched..];
        let find = |end: &[u8]| Some(new.windows(end.len()).position(|found| found == end)? + end.len());
        let end = [find(b"\n\n"), find(b"\r\n\r\n")].into_iter().flatten().min()?;
        Some(self.searched + end)
    }
}

/// Returns an event with the message that the client may see.
async fn judged(exchange: &Exchange, event: &str) -> String {
    let data = |line: &str| line.strip_prefix("data:").map(|data| data.trim_start().to_owned());
    let message = event.lines().filter_map(data).join("\n");
    let answer = exchange.answer(message.clone()).await;
    if answer == message {
        return event.to_owned();
    }
    let others = event.lines().filter(|line| !line.is_empty() && data(line).is_none());
    let others: String = others.map(|line| format!("{line}\n")).collect();
    format!("{others}data: {}\n\n", answer.trim_end().replace('\n', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_the_guard_itself_may_use_it() {
        let of = |host: &str, origin: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().expect("a value"));
            headers.insert(ORIGIN, origin.parse().expect("a value"));
            is_own(&headers)
        };
        assert!(is_own(&HeaderMap::new()), "programs send no origin");
        for host in ["localhost:8700", "127.0.0.1:8700", "[::1]:8700"] {
            assert!(of(host, &format!("http://{host}")), "{host}");
        }
        for (host, origin) in [
            ("localhost:8700", "http://evil.example"),
            ("evil.example", "http://evil.example"),
            ("localhost:8700", "http://localhost:3000"),
            ("localhost:8700", "null"),
            ("localhost:8700", "http://localhost.evil.example:8700"),
        ] {
            assert!(!of(host, origin), "{host} {origin}");
        }
    }
}
