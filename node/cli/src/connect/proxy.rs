//! Exempts loopback servers from the proxy that variables such as `http_proxy` select.

use std::net::IpAddr;

use reqwest::{Client, ClientBuilder, Url};

/// Returns a client builder for the server at `url`. The client honours the proxy variables unless
/// the server is on loopback, which a proxy on another host could not reach. Go's
/// `http.ProxyFromEnvironment` has the same rule.
pub fn client_builder_for(url: &str) -> ClientBuilder {
    let builder = Client::builder();
    if is_loopback(url) { builder.no_proxy() } else { builder }
}

fn is_loopback(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_servers_bypass_the_proxy() {
        for url in ["http://127.0.0.1:4318/v1/traces", "http://127.3.2.1", "https://LOCALHOST", "http://[::1]:4318"] {
            assert!(is_loopback(url), "{url}");
        }
        for url in ["http://10.0.0.1", "http://localhost.example.org", "http://127.0.0.1@example.org", ""] {
            assert!(!is_loopback(url), "{url}");
        }
    }
}
