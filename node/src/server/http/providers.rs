//! The identity providers at which people log in to the console. Strangers can make a node call
//! them, so their descriptions are cached and the calls are bounded.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use nethical_cli::connect::provider::{PendingLogin, Provider};
use nethical_protocol::api::LoginProvider;
use nethical_protocol::error::{Code, Problem};

use crate::server::admission::fair_share::{FairShare, Permit};

/// Calls to providers that are open at the same time. Each address gets a fair share of them.
const CALLS_MAX: usize = 32;
/// Seconds for which a provider's description is used.
const DESCRIPTION_LIFETIME_S: i64 = 300;

/// Providers by their URL and client id, each with the time of its description in seconds since 1970.
type Described = LruCache<(String, String), (i64, Provider)>;

/// Calls identity providers.
pub struct Providers {
    described: Mutex<Described>,
    calls: Arc<FairShare>,
}

impl Default for Providers {
    fn default() -> Self {
        let described = LruCache::new(std::num::NonZero::new(16).expect("it is not zero"));
        Self { described: Mutex::new(described), calls: FairShare::new(CALLS_MAX) }
    }
}

impl Providers {
    /// Returns the permit that a caller holds during the other calls.
    pub fn admit(&self, holder: &Arc<str>) -> Result<Permit, Problem> {
        let busy = || Problem::new(Code::Overloaded, "too many logins wait for their issuers").retry_after_ms(1_000);
        self.calls.take(holder, 1).ok_or_else(busy)
    }

    /// Returns the page on which a person logs in, and the secrets for [`Providers::finish`].
    pub async fn begin(&self, offer: LoginProvider, redirect: String) -> Result<(String, PendingLogin), Problem> {
        self.provider(offer).await?.begin(redirect, &[], false).map_err(unavailable)
    }

    /// Exchanges the provider's code for an ID token.
    pub async fn finish(&self, offer: LoginProvider, pending: PendingLogin, code: String) -> Result<String, Problem> {
        let token = self.provider(offer).await?.id_token(pending, code).await;
        token.map_err(|error| Problem::new(Code::Unauthenticated, format!("{error:#}")))
    }

    async fn provider(&self, LoginProvider { url, client_id, .. }: LoginProvider) -> Result<Provider, Problem> {
        let key = (url, client_id);
        let now_s = jiff::Timestamp::now().as_second();
        let known = self.described.lock().get(&key).cloned();
        if let Some((_, provider)) = known.filter(|(at_s, _)| now_s - at_s < DESCRIPTION_LIFETIME_S) {
            return Ok(provider);
        }
        let provider = Provider::discover(&key.0, &key.1).await.map_err(unavailable)?;
        self.described.lock().put(key, (now_s, provider.clone()));
        Ok(provider)
    }
}

fn unavailable(error: anyhow::Error) -> Problem {
    Problem::new(Code::NotReady, format!("{error:#}"))
}
