//! The production [`HttpClient`], used for services outside the cluster.
//!
//! It does not follow redirects, use a proxy or store cookies. It limits the size of a response but
//! does not validate its content.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;

use nethical_env::{HTTP_RESPONSE_BYTES_MAX, HttpClient, HttpResponse};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// An [`HttpClient`] based on reqwest.
pub struct RealHttpClient {
    client: reqwest::Client,
    /// A client that trusts the host's root certificates. It is created on first use, because
    /// loading the certificates is slow.
    trusting: OnceLock<Result<reqwest::Client, String>>,
}

impl RealHttpClient {
    /// Creates a client without opening any connections.
    ///
    /// # Errors
    /// Fails if the HTTP client cannot be created.
    pub fn new() -> Result<Self, reqwest::Error> {
        // This client needs no root certificates, because it contacts audit log witnesses over
        // plain HTTP. The data sent to witnesses is public and signed.
        Ok(Self { client: client(rustls::RootCertStore::empty())?, trusting: OnceLock::new() })
    }

    fn trusting(&self) -> &Result<reqwest::Client, String> {
        self.trusting.get_or_init(|| client(native_root_certificates()).map_err(|error| error.to_string()))
    }
}

/// Returns a TLS client configuration that trusts the given certificate authorities.
pub(crate) fn tls(authorities: rustls::RootCertStore) -> rustls::ClientConfig {
    rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring has all versions")
        .with_root_certificates(authorities)
        .with_no_client_auth()
}

/// Loads the host's trusted root certificates. Invalid certificates, which some system stores
/// contain, are skipped.
pub(crate) fn native_root_certificates() -> rustls::RootCertStore {
    let mut authorities = rustls::RootCertStore::empty();
    authorities.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    authorities
}

/// Creates an HTTP client that trusts the given certificate authorities.
fn client(authorities: rustls::RootCertStore) -> Result<reqwest::Client, reqwest::Error> {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls(authorities))
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .build()
}

/// Sends a request and reads the response. Fails if the body exceeds [`HTTP_RESPONSE_BYTES_MAX`].
async fn answer(request: reqwest::RequestBuilder) -> Result<HttpResponse, String> {
    let mut answer = request.send().await.map_err(|error| cause(&error))?;
    let status = answer.status().as_u16();
    let mut body = BytesMut::new();
    while let Some(chunk) = answer.chunk().await.map_err(|error| cause(&error))? {
        if body.len() + chunk.len() > HTTP_RESPONSE_BYTES_MAX {
            return Err(format!("the response is larger than {HTTP_RESPONSE_BYTES_MAX} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(HttpResponse { status, body: body.freeze() })
}

/// Formats an error together with its root cause, which is more informative than the top-level
/// message.
fn cause(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    causes.last().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

impl HttpClient for RealHttpClient {
    fn get(&self, url: &str, deadline: Duration) -> BoxFuture<'static, Result<HttpResponse, String>> {
        match self.trusting() {
            Ok(client) => answer(client.get(url).timeout(deadline).header("accept", "application/json")).boxed(),
            Err(why) => std::future::ready(Err(why.clone())).boxed(),
        }
    }

    fn post(&self, url: &str, body: Bytes, deadline: Duration) -> BoxFuture<'static, Result<HttpResponse, String>> {
        answer(self.client.post(url).timeout(deadline).header("content-type", "text/plain").body(body)).boxed()
    }

    fn post_json(
        &self,
        url: &str,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<HttpResponse, String>> {
        match self.trusting() {
            Ok(client) => {
                answer(client.post(url).timeout(deadline).header("content-type", "application/json").body(body)).boxed()
            }
            Err(why) => std::future::ready(Err(why.clone())).boxed(),
        }
    }
}
