//! The state that all handlers of the HTTP server share.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;

use nethical_cluster::runtime::api::Service;
use nethical_protocol::limits::{BODY_BYTES_DEFAULT, BODY_BYTES_MAX};

use super::adapter_state::AdapterState;
use super::cookies::{Cookies, SESSION};
use super::loopback_console::LoopbackConsole;
use super::providers::Providers;
use super::topics::Topics;
use crate::server::admission::Admission;
use crate::server::admission::fair_share::FairShare;

/// Maximum number of concurrent live tails (streams of new audit entries) on a node. Each tail
/// keeps a page of audit entries in memory and queries every partition four times per second.
const TAILS_MAX: usize = 64;

/// Limits and other settings of the HTTP server.
#[derive(Debug, Clone)]
pub struct Options {
    /// Maximum size of a request body in bytes after decompression, at most [`BODY_BYTES_MAX`].
    /// Policy bundles have a separate limit.
    pub body_bytes_max: usize,
    /// Maximum number of concurrent live tails of the audit trail. Additional requests are refused.
    pub tails_max: usize,
    /// Timeout for receiving the request body, measured from the end of the headers.
    pub body_timeout: Duration,
    /// The URL at which users reach the cluster. Browser requests from this origin are accepted
    /// regardless of their `Host` header.
    pub public_url: Option<String>,
    /// The console's plaintext port, if `listen.console` is set. Login sessions then use no cookie.
    pub loopback_console: Option<LoopbackConsole>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            body_bytes_max: BODY_BYTES_DEFAULT,
            tails_max: TAILS_MAX,
            body_timeout: Duration::from_secs(15),
            public_url: None,
            loopback_console: None,
        }
    }
}

/// The state that all handlers share.
pub struct HttpServer {
    pub(super) service: Arc<dyn Service>,
    pub(super) admission: Arc<Admission>,
    pub(super) options: Options,
    /// Permits that limit the number of concurrent live tails of the audit trail.
    pub(super) tails: Arc<FairShare>,
    /// In-memory state that the protocol adapters keep between requests.
    pub(super) adapters: AdapterState,
    pub(super) cookies: Cookies,
    pub(super) providers: Providers,
    /// The background computations that produce the live feeds of `GET /v1/feed`.
    pub(super) feeds: Topics,
}

impl HttpServer {
    /// Creates the server state for `service`. Limits in `options` that exceed the supported
    /// maximums are reduced to those maximums.
    pub fn new(
        service: Arc<dyn Service>,
        admission: Arc<Admission>,
        cookies: Cookies,
        mut options: Options,
    ) -> Arc<Self> {
        options.body_bytes_max = options.body_bytes_max.clamp(1, BODY_BYTES_MAX);
        let tails = FairShare::new(options.tails_max.min(TAILS_MAX));
        Arc::new(Self {
            service,
            admission,
            options,
            tails,
            cookies,
            adapters: AdapterState::default(),
            providers: Providers::default(),
            feeds: Topics::default(),
        })
    }

    /// Returns the secret of a request's login session. Returns `None` if the request has an
    /// `Authorization` header, because that header takes precedence.
    pub(super) fn session(&self, headers: &HeaderMap) -> Option<String> {
        if headers.contains_key(AUTHORIZATION) {
            return None;
        }
        match &self.options.loopback_console {
            Some(console) => console.session(headers),
            None => self.cookies.get(SESSION, headers),
        }
    }
}
