//! HTTP for object stores: hyper's client with rustls, ring and the certificates that this machine
//! trusts.
//!
//! object_store's own transport takes its TLS from reqwest. That either adds a second crypto
//! provider or makes every client of the process depend on the machine's certificates. This
//! transport follows no redirects and uses no proxy. It bounds the answers that object_store reads
//! into memory as a whole.

use std::error::Error as StdError;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as Tcp;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use rustls::ClientConfig;

/// Maximum time for making a connection, without TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle connections are closed after this time. A store might otherwise close one during a request.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// Maximum number of idle connections per store.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Maximum size of an answer other than a range of an object: a page of a listing, a token or an
/// error. A page of a thousand long names is about a megabyte.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Creates clients that all trust the same certificates.
#[derive(Debug)]
pub struct Transport {
    pub tls: ClientConfig,
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut tcp = Tcp::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let plain = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let tls = HttpsConnectorBuilder::new().with_tls_config(self.tls.clone());
        let tls = if plain { tls.https_or_http() } else { tls.https_only() };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(tls.enable_http1().wrap_connector(tcp));
        Ok(HttpClient::new(Hyper { client }))
    }
}

#[derive(Debug)]
struct Hyper {
    client: Client<HttpsConnector<Tcp>, HttpRequestBody>,
}

#[async_trait::async_trait]
impl HttpService for Hyper {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let asks_for_range = request.headers().contains_key("range");
        let answer = self.client.request(request).await.map_err(|error| {
            // Any request may be repeated: an object is stored as a whole and named by its content.
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            HttpError::new_boxed(kind, chain(&error).into())
        })?;
        let (head, body) = answer.into_parts();
        // Callers that ask for a range limit its size themselves. Other answers are read into
        // memory as a whole.
        let bytes_max = if asks_for_range && head.status.is_success() { usize::MAX } else { ANSWER_BYTES_MAX };
        let body = Limited::new(body, bytes_max)
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, chain(error.as_ref()).into()));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Joins an error with its causes. hyper's outermost message only says that something failed.
fn chain(error: &(dyn StdError + 'static)) -> String {
    let causes = std::iter::successors(error.source(), |cause: &&(dyn StdError + 'static)| (*cause).source());
    causes.fold(error.to_string(), |words, cause| format!("{words}: {cause}"))
}
