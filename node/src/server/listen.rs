//! Listens for HTTP/1.1 and HTTP/2, in clear text or under TLS, and hands requests to a router.
//!
//! Everything that a client could keep busy is bounded: permits, headers, and the time for which a
//! connection may rest, begin or not read. [`ConnectionTable`] says who has to go when all permits
//! are taken.

use std::error::Error;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::Request;
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming};
use hyper::rt::Executor;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_io_timeout::TimeoutWriter;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use nethical_env::Scope;

use super::admission::bans::{BanReason, Bans};
use super::admission::connections::{Buffered, ConnectionPermit, ConnectionTable};
use super::tls::names_in;
use super::{Stop, stopped};

/// Protocols of the listener under TLS (ALPN), the preferred one first.
pub const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// Default maximum number of open connections.
pub const CONNECTIONS_MAX: usize = 6_144;
/// Memory of a request in progress, beside its body: headers, stream state and its task.
const REQUEST_BYTES: usize = 8 * 1024;
/// Maximum number of streams of an HTTP/2 connection; each may hold one body.
const STREAMS_PER_CONNECTION_MAX: u32 = 128;
/// Maximum size of a request's header, which each connection may buffer.
const HEADER_BYTES_MAX: usize = 32 * 1024;
/// First bytes of an HTTP/2 connection with prior knowledge (RFC 9113 §3.4).
const HTTP2_PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// First byte of a TLS connection (RFC 8446 §5.1).
const TLS_HANDSHAKE: u8 = 0x16;
/// Answer to clients that speak clear text to a listener with TLS.
const SPEAK_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\
    content-length: 43\r\n\r\nThis port speaks TLS: begin with https://.\n";

/// The bounds of a listener, and their cost.
#[derive(Debug, Clone)]
pub struct Options {
    /// Name of the listener in metrics.
    pub name: &'static str,
    /// Maximum number of open connections (about 40 KB each).
    pub connections_max: usize,
    /// Time limit for the start of a connection, and for each request's header from the first byte
    /// to the last.
    pub header_wait: Duration,
    /// Time for which a client may leave an answer unread.
    pub write_wait: Duration,
    /// Time without a request after which a connection ends; up to twice as long.
    pub idle_wait: Duration,
    /// Time for running requests to finish when the node stops.
    pub drain_wait: Duration,
    /// TLS for new connections; `None` for clear text.
    pub tls: Option<watch::Receiver<Arc<rustls::ServerConfig>>>,
    /// Addresses that are ignored.
    pub bans: Arc<Bans>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: "http",
            connections_max: CONNECTIONS_MAX,
            header_wait: Duration::from_secs(10),
            write_wait: Duration::from_secs(15),
            idle_wait: Duration::from_secs(60),
            drain_wait: Duration::from_secs(10),
            tls: None,
            bans: Arc::default(),
        }
    }
}

/// The connection of a request.
#[derive(Clone)]
pub struct Link {
    /// Address of the client.
    pub address: SocketAddr,
    /// Its permit at the listener.
    pub permit: Arc<ConnectionPermit>,
    /// Names in the client's certificate; empty if it has shown none.
    pub names: Arc<[String]>,
    /// True if its address is banned at the time of the request.
    pub is_banned: bool,
    /// True if the listener speaks TLS.
    pub has_tls: bool,
    /// Scope of the node's tasks.
    pub scope: Scope,
    /// Turns true when the node stops.
    pub stop: Stop,
}

/// Serves until `stop` turns true, then finishes running requests. Connections run in `scope`.
pub async fn serve(listener: TcpListener, router: Router, options: Options, scope: Scope, mut stop: Stop) {
    let permits = ConnectionTable::new(options.name, options.connections_max);
    let host = Host { router, options, scope, stop: stop.clone() };
    loop {
        let accepted = tokio::select! {
            biased;
            () = stopped(&mut stop) => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                let permit = tokio::select! {
                    biased;
                    () = stopped(&mut stop) => break,
                    permit = permits.wait(address.ip()) => permit,
                };
                host.scope.spawn(host.clone().connection(stream, address, permit));
            }
            Err(error) => pause_after(error).await,
        }
    }
    drop(listener);
    let drained = tokio::time::timeout(host.options.drain_wait, permits.emptied()).await.is_ok();
    tracing::info!(drained, "{} listener closed", host.options.name);
}

/// Waits after an error such as a lack of file descriptors: accepting again at once would
/// busy-loop.
#[allow(clippy::disallowed_methods, reason = "the node's outermost layer waits for the operating system")]
async fn pause_after(error: std::io::Error) {
    tracing::warn!(%error, "http accept failed");
    tokio::time::sleep(Duration::from_millis(50)).await;
}

/// Everything that a connection needs.
#[derive(Clone)]
struct Host {
    router: Router,
    options: Options,
    scope: Scope,
    stop: Stop,
}

impl Host {
    /// Serves one client until it leaves, breaks a bound or loses its permit to somebody else.
    async fn connection(self, stream: TcpStream, peer: SocketAddr, permit: Arc<ConnectionPermit>) {
        let bans = self.options.bans.clone();
        let mut stop = self.stop.clone();
        let begun = tokio::select! {
            begun = tokio::time::timeout(self.options.header_wait, self.begin(stream)) => begun,
            () = permit.taken() => return,
            () = stopped(&mut stop) => return,
        };
        let builder = bounded(&self.scope, self.options.header_wait);
        let served = match begun {
            Ok(Ok(Accepted::Clear(stream))) => self.serve_requests(stream, builder, peer, (&permit, Vec::new())).await,
            Ok(Ok(Accepted::Tls(stream))) => {
                let session = stream.get_ref().1;
                let names = names_in(session.peer_certificates().unwrap_or_default());
                let speaks_http2 = session.alpn_protocol() == Some(PROTOCOLS[0]);
                let builder = if speaks_http2 { builder.http2_only() } else { builder.http1_only() };
                self.serve_requests(*stream, builder, peer, (&permit, names)).await
            }
            _ => return,
        };
        if let Err(error) = served {
            tracing::debug!(error, "http connection ended early");
            if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
                bans.count(peer.ip(), BanReason::Protocol);
            }
        }
    }

    /// Waits for the client's first bytes, and agrees on keys if the listener has TLS.
    async fn begin(&self, mut stream: TcpStream) -> std::io::Result<Accepted> {
        let _ = stream.set_nodelay(true);
        let write_wait = self.options.write_wait;
        let Some(tls) = &self.options.tls else {
            let sniff_protocol = sniff_protocol(&stream).await?;
            return if sniff_protocol {
                Ok(Accepted::Clear(with_write_timeout(stream, write_wait)))
            } else {
                Ok(Accepted::Over)
            };
        };
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE {
            // What is left unread would cut the answer off.
            let _ = stream.try_read(&mut [0; 4_096]);
            stream.write_all(SPEAK_TLS).await?;
            return Ok(Accepted::Over);
        }
        let config = tls.borrow().clone();
        let stream = TlsAcceptor::from(config).accept(with_write_timeout(stream, write_wait)).await?;
        Ok(Accepted::Tls(Box::new(stream)))
    }

    /// Answers requests until the client leaves, rests for too long or has to go, or the node
    /// stops.
    async fn serve_requests(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        builder: auto::Builder<InScope>,
        peer: SocketAddr,
        (permit, names): (&Arc<ConnectionPermit>, Vec<String>),
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Self { router, options, mut stop, scope } = self;
        let names = names.into();
        let has_tls = options.tls.is_some();
        let link =
            Link { address: peer, permit: permit.clone(), names, is_banned: false, has_tls, scope, stop: stop.clone() };
        let service = ConnectionService { router, link, bans: options.bans.clone() };
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let over = async {
            tokio::select! {
                () = stopped(&mut stop) => options.drain_wait,
                () = wait_until_idle(permit, options.idle_wait) => options.header_wait,
            }
        };
        let wait = tokio::select! {
            result = &mut connection => return result,
            () = permit.taken() => return Ok(()),
            wait = over => wait,
        };
        connection.as_mut().graceful_shutdown();
        tokio::time::timeout(wait, connection).await.unwrap_or(Ok(()))
    }
}

/// A stream whose writes fail if the other side takes no byte for a while. Reading is not limited.
type WriteLimited<T> = Pin<Box<TimeoutWriter<T>>>;

fn with_write_timeout<T: AsyncWrite>(stream: T, wait: Duration) -> WriteLimited<T> {
    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(wait));
    Box::pin(stream)
}

/// The beginning of a connection.
enum Accepted {
    Clear(WriteLimited<TcpStream>),
    Tls(Box<tokio_rustls::server::TlsStream<WriteLimited<TcpStream>>>),
    /// The client has left, or was told to speak TLS.
    Over,
}

/// Returns a builder of connections with the bounds of both versions of HTTP.
fn bounded(scope: &Scope, header_wait: Duration) -> auto::Builder<InScope> {
    let mut builder = auto::Builder::new(InScope(scope.clone()));
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(header_wait)
        .max_buf_size(HEADER_BYTES_MAX)
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Duration::from_secs(20))
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX);
    builder
}

/// Completes once a connection has rested between two looks.
#[allow(clippy::disallowed_methods, reason = "the node's outermost layer waits for a client's next request")]
async fn wait_until_idle(permit: &ConnectionPermit, wait: Duration) {
    let mut seen = None;
    loop {
        tokio::time::sleep(wait).await;
        let since = permit.idle_since();
        if since.is_some() && since == seen {
            return;
        }
        seen = since;
    }
}

/// Waits for the first bytes, which show the protocol. This limits the time of a client that sends
/// none, or only part of HTTP/2's preface; hyper's own detection has no time limit.
#[allow(clippy::disallowed_methods, reason = "the node's outermost layer waits for a client's next bytes")]
async fn sniff_protocol(stream: &TcpStream) -> std::io::Result<bool> {
    let mut first = [0; HTTP2_PREFACE.len()];
    loop {
        let count = stream.peek(&mut first).await?;
        match &first[..count] {
            [] => return Ok(false),
            bytes if bytes.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(bytes) => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            _ => return Ok(true),
        }
    }
}

/// Runs HTTP/2 streams in the node's scope.
#[derive(Clone)]
struct InScope(Scope);

impl<F> Executor<F> for InScope
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    fn execute(&self, work: F) {
        self.0.spawn(work);
    }
}

/// A router that knows its connection, and counts what the connection buffers.
struct ConnectionService {
    router: Router,
    link: Link,
    bans: Arc<Bans>,
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, std::io::Result<Response>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let permit = self.link.permit.clone();
        let Some(in_progress) = permit.buffer(REQUEST_BYTES) else {
            return ready(Err(ErrorKind::OutOfMemory.into())).boxed();
        };
        // Whoever asks has not rested, even if nobody says that the answer is work.
        drop(permit.work());
        request
            .extensions_mut()
            .insert(Link { is_banned: self.bans.is_banned(self.link.address.ip()), ..self.link.clone() });
        let responded = self.router.clone().oneshot(request);
        responded.map(move |Ok(response)| counted(response, &permit, in_progress)).boxed()
    }
}

/// Counts a whole response as buffered until its last byte is written. A stream is produced only as
/// fast as its client reads.
fn counted(response: Response, permit: &Arc<ConnectionPermit>, request: Buffered) -> std::io::Result<Response> {
    struct Unread {
        bytes: Bytes,
        _counted: Arc<[Buffered; 2]>,
    }
    impl AsRef<[u8]> for Unread {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    if response.body().is_end_stream() {
        return Ok(response);
    }
    let size = response.body().size_hint();
    let response_bytes = permit.buffer(size.lower() as usize).ok_or(ErrorKind::OutOfMemory)?;
    let counted = Arc::new([request, response_bytes]);
    let count = move |frame: Frame<Bytes>| {
        frame.map_data(|bytes| Bytes::from_owner(Unread { bytes, _counted: counted.clone() }))
    };
    let mut response = response.map(|body| Body::new(body.map_frame(count)));
    // The wrapper hides the length from hyper.
    if let Some(length) = size.exact() {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(length.into());
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_client_that_does_not_read_is_let_go_and_a_slow_one_is_not() {
        let (near, mut far) = tokio::io::duplex(4);
        let mut near = with_write_timeout(near, Duration::from_millis(50));
        let reads = async {
            let mut bytes = [0; 2];
            far.read_exact(&mut bytes).await.expect("sent");
            far.read_exact(&mut bytes).await.expect("sent");
        };
        let (written, ()) = tokio::join!(near.write_all(&[7; 8]), reads);
        written.expect("it reads");
        let late = near.write_all(&[7]).await.expect_err("it reads no more");
        assert_eq!(late.kind(), ErrorKind::TimedOut);
    }
}
