//! The state that all handlers of the HTTP server share.

use std::sync::Arc;
use std::time::Duration;

use nethical_cluster::api::Service;
use nethical_protocol::limits::{BODY_BYTES_DEFAULT, BODY_BYTES_MAX};

use super::cookies::Cookies;
use super::memory::Memory;
use super::providers::Providers;
use super::topics::Topics;
use crate::server::admission::Admission;
use crate::server::admission::fair_share::FairShare;

/// Maximum number of live tails of a node. Each holds a page of entries and asks every partition
/// four times a second.
const TAILS_MAX: usize = 64;

/// The bounds of the server, and their cost.
#[derive(Debug, Clone)]
pub struct Options {
    /// Maximum size of a body after decompression, up to [`BODY_BYTES_MAX`]. Policies have their own
    /// bound.
    pub body_bytes_max: usize,
    /// Maximum number of live tails of the audit trail. Further ones are refused.
    pub tails_max: usize,
    /// Time limit for the body, from the end of the header.
    pub body_wait: Duration,
    /// The URL under which people reach the cluster. Its pages may use this node, whatever `Host` says.
    pub public_url: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            body_bytes_max: BODY_BYTES_DEFAULT,
            tails_max: TAILS_MAX,
            body_wait: Duration::from_secs(15),
            public_url: None,
        }
    }
}

/// The state that all handlers share.
pub struct HttpServer {
    pub(super) service: Arc<dyn Service>,
    pub(super) admission: Arc<Admission>,
    pub(super) options: Options,
    /// Permits for live tails.
    pub(super) tails: Arc<FairShare>,
    /// Memory of the adapters for other protocols.
    pub(super) adapters: Memory,
    pub(super) cookies: Cookies,
    pub(super) providers: Providers,
    /// Topics of live feeds.
    pub(super) feeds: Topics,
}

impl HttpServer {
    /// Creates the state of a server in front of a service. Reduces bounds that exceed the
    /// protocol's.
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
            adapters: Memory::default(),
            providers: Providers::default(),
            feeds: Topics::default(),
        })
    }
}
