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
use hyper::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN};
use hyper::{Request, StatusCode};
use reqwest::Url;
use tokio::net::TcpListener;

use nethical_client::tls::config_with_roots;

use super::MESSAGE_BYTES_MAX;
use super::exchange::{Exchange, Step};
use super::judge::Judge;
use super::message::Message;
use crate::connect::certificates::of_machine;
use crate::output::remark;
use crate::serve::{self, Response, respond};

/// Maximum number of connections at once.
const CONNECTIONS_MAX: usize = 256;
/// Time limit for connecting to the server, and for telling it that its request is denied.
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
    let request = proxy.client.request(parts.method, proxy.upstream.clone()).headers(headers.clone());
    let answer = request.body(body).send().await.context("the server does not answer")?;
    let sender = Sender { client: proxy.client.clone(), upstream: proxy.upstream.clone(), headers };
    relay(answer, exchange, sender).await
}

/// Returns what the client may see of the server's answer. No body passes unread.
async fn relay(answer: reqwest::Response, exchange: Exchange, sender: Sender) -> anyhow::Result<Response> {
    let status = answer.status();
    let mut headers = passed(answer.headers());
    let media = media(&headers).to_ascii_lowercase();
    // With another charset or encoding, the client would read another message than the guard.
    headers.remove(CONTENT_ENCODING);
    if !media.is_empty() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_str(&media)?);
    }
    let body = if status.is_success() && media == "text/event-stream" {
        BodyExt::boxed_unsync(StreamBody::new(events(answer, exchange, sender)))
    } else {
        let text = String::from_utf8(read(answer).await?).context("the server's answer is not UTF-8")?;
        let has_result = Message::read(&text).is_ok_and(|message| matches!(message.outcome, Some(("result", _))));
        let text = if status.is_success() || has_result || text.is_empty() {
            judged(&exchange, &sender, &text).await
        } else {
            exchange.http_error(&text).await
        };
        // The body is one line, so that no client finds events in it.
        Full::<Bytes>::from(if status.is_success() { one_line(&text) } else { text }).boxed_unsync()
    };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

/// Sends messages to the server in the name of one client.
struct Sender {
    client: reqwest::Client,
    upstream: Url,
    /// The client's headers, with its session and credential.
    headers: HeaderMap,
}

/// Returns what the client may see of a message of the server. A denied request is answered.
async fn judged(exchange: &Exchange, sender: &Sender, message: &str) -> String {
    let denial = match exchange.answer(message).await {
        Step::Pass(line) => return line,
        Step::Answer(line) => line,
    };
    let mut headers = sender.headers.clone();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(ACCEPT, HeaderValue::from_static("application/json, text/event-stream"));
    let request = sender.client.post(sender.upstream.clone()).headers(headers).timeout(TIMEOUT);
    if let Err(error) = request.body(denial).send().await {
        remark(&format!("nethical guard: a request of the server is denied, and the server is not told: {error}"));
    }
    String::new()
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

/// Cuts a stream into server-sent events, as the HTML standard defines them.
#[derive(Default)]
struct Events {
    /// Bytes of events that are not passed on yet. Every line ends with a line feed alone.
    held: Vec<u8>,
    /// Bytes of `held` in which no event ends.
    searched: usize,
    /// True if the last byte was a carriage return.
    is_after_return: bool,
}

impl Events {
    /// Adds bytes of the stream, whose lines end with CR, LF or both.
    fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if !(self.is_after_return && byte == b'\n') {
                self.held.push(if byte == b'\r' { b'\n' } else { byte });
            }
            self.is_after_return = byte == b'\r';
        }
    }

    /// Removes the first event, if an empty line has ended it.
    fn pop(&mut self) -> Option<String> {
        let Some(at) = self.held[self.searched..].windows(2).position(|pair| pair == b"\n\n") else {
            self.searched = self.held.len().saturating_sub(1);
            return None;
        };
        let end = std::mem::take(&mut self.searched) + at + 2;
        let event: Vec<u8> = self.held.drain(..end).collect();
        Some(String::from_utf8_lossy(&event).into_owned())
    }
}

/// Passes a stream of events on, each once it is whole. An endless event ends the stream.
fn events(
    answer: reqwest::Response,
    exchange: Exchange,
    sender: Sender,
) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    let state = (answer, Events::default(), exchange, sender);
    futures::stream::unfold(state, |(mut answer, mut events, exchange, sender)| async move {
        let event = loop {
            if let Some(event) = events.pop() {
                break event;
            }
            if events.held.len() > MESSAGE_BYTES_MAX {
                return None;
            }
            let chunk = answer.chunk().await.ok()??;
            events.push(&chunk);
        };
        let (mut text, message) = fields(&event);
        if let Some(message) = message {
            let shown = judged(&exchange, &sender, &message).await;
            if message.is_empty() || !shown.is_empty() {
                text.push_str(&format!("data: {}\n", one_line(&shown)));
            }
        }
        text.push('\n');
        Some((Ok(Frame::data(Bytes::from(text))), (answer, events, exchange, sender)))
    })
}

/// Returns the lines of an event that the protocol needs beside the data, and the data. The event
/// is written again from these, so that nothing passes that another reader could take for data.
fn fields(event: &str) -> (String, Option<String>) {
    let mut kept = String::new();
    let mut data = Vec::new();
    for line in event.trim_start_matches('\u{feff}').split_terminator('\n') {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let is_plain = value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
        match name {
            "data" => data.push(value.trim_start()),
            "id" | "event" | "retry" if is_plain => kept.push_str(&format!("{line}\n")),
            // A comment keeps the connection alive.
            "" if !line.is_empty() => kept.push_str(":\n"),
            _ => {}
        }
    }
    (kept, (!data.is_empty()).then(|| data.join("\n")))
}

/// Returns a JSON text without any character at which some reader ends a line.
fn one_line(json: &str) -> String {
    let line = json.trim().replace(['\n', '\r'], " ");
    line.replace('\u{85}', "\\u0085").replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_found_however_its_lines_end_and_its_chunks_are_cut() {
        for end in ["\n", "\r", "\r\n"] {
            let stream = format!("\u{feff}data: {{{end}id: 7{end}: hi{end}Data: x{end}data:}}{end}{end}data: cut");
            let mut events = Events::default();
            let mut found = Vec::new();
            for byte in stream.bytes() {
                events.push(&[byte]);
                found.extend(events.pop().map(|event| fields(&event)));
            }
            assert_eq!(found, [("id: 7\n:\n".to_owned(), Some("{\n}".to_owned()))], "{end:?}");
        }
    }

    #[test]
    fn nothing_passes_at_which_a_lenient_reader_begins_a_line() {
        assert_eq!(fields("id: 7\u{2028}data: {}\n\n"), (String::new(), None));
        assert_eq!(one_line("{\n\"a\":\"\u{2028}\"}\n"), r#"{ "a":"\u2028"}"#);
    }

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
