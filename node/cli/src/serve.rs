//! The HTTP/1.1 server of the commands that listen: the guard, the witness and the login.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::FutureExt;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Time limit for a client's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A response whose body is whole or a stream.
pub type Response = hyper::Response<UnsyncBoxBody<Bytes, Infallible>>;

/// Answers requests on at most `connections_max` connections at once. Returns only with an error.
pub async fn serve<T, F: Future<Output = Response> + Send + 'static>(
    listener: TcpListener,
    connections_max: usize,
    answer: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> anyhow::Result<T> {
    let permits = Arc::new(Semaphore::new(connections_max));
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    loop {
        let permit = permits.clone().acquire_owned().await.context("the semaphore is never closed")?;
        let (stream, _) = listener.accept().await.context("accepting a connection")?;
        // Otherwise an event waits until the client has acknowledged the headers.
        let _ = stream.set_nodelay(true);
        let answer = answer.clone();
        let service = service_fn(move |request: Request<Incoming>| answer(request).map(Ok::<Response, Infallible>));
        // Ignore errors: a client that disconnects early does not want its answer.
        tokio::spawn(builder.serve_connection(TokioIo::new(stream), service).map(move |_| drop(permit)));
    }
}

/// Returns a response with a whole body.
pub fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::<Bytes>::new(body.into()).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
