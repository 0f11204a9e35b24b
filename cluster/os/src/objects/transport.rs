//! The HTTP transport for object stores. It uses hyper with rustls, the `ring` crypto provider and
//! the host's trusted root certificates.
//!
//! It replaces the default transport of `object_store`, which uses reqwest's TLS setup. That setup
//! would either add a second crypto provider or make every HTTP client in the process depend on the
//! host's certificates. This transport does not follow redirects or use a proxy. It limits the size
//! of the responses that `object_store` reads fully into memory.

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

/// Timeout for establishing a TCP connection, excluding the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle connections are closed after this time. Otherwise the store might close an idle connection
/// just as a request reuses it.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// Maximum number of idle connections per store.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Maximum size in bytes of a response other than object data, such as a listing page, a token or
/// an error. A page of 1,000 long names is about 1 MB.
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
            // Every request is safe to retry, because objects are written atomically and named by
            // their content.
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            HttpError::new_boxed(kind, chain(&error).into())
        })?;
        let (head, body) = answer.into_parts();
        // For a range request, the caller has already limited the size of the response. Other
        // responses are read fully into memory, so their size is limited here.
        let bytes_max = if asks_for_range && head.status.is_success() { usize::MAX } else { ANSWER_BYTES_MAX };
        let body = Limited::new(body, bytes_max)
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, chain(error.as_ref()).into()));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Formats an error with all of its causes, because hyper's top-level message contains no details.
fn chain(error: &(dyn StdError + 'static)) -> String {
    let causes = std::iter::successors(error.source(), |cause: &&(dyn StdError + 'static)| (*cause).source());
    causes.fold(error.to_string(), |words, cause| format!("{words}: {cause}"))
}
