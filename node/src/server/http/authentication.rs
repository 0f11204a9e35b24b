//! Authenticates HTTP requests by bearer token, login session cookie or client certificate. On a
//! development cluster, a request without a credential is identified by its source address.
//!
//! Any web page can make a browser send requests to this node. To prevent cross-site request
//! forgery, a request is refused if its `Origin` header names another origin. To prevent DNS
//! rebinding, where an attacker points a domain at this host, the `Host` header is checked too.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Version};

use nethical_cluster::runtime::api::is_served_without_contact;
use nethical_protocol::api::{Availability, Route};
use nethical_protocol::control::caller::{Caller, Permission, Role, forbidden};
use nethical_protocol::control::{KEY_PREFIX, Proof};
use nethical_protocol::error::{Class, Code, Problem};

use super::loopback_console;
use super::state::HttpServer;
use crate::server::admission::Settings;
use crate::server::listen::ConnectionInfo;
use crate::server::token;

/// Headers that only reverse proxies send. A cross-origin page cannot make a browser send them,
/// because no listener allows them through CORS.
const PROXY_HEADERS: [&str; 2] = ["x-original-uri", "x-forwarded-uri"];

/// Routes that do not accept a login session. Sensitive values are masked for users of a login
/// session, and these routes would bypass that masking.
const ROUTES_WITHOUT_SESSION: [&str; 1] = ["TailEntries"];

/// Authenticates a request and returns its caller. Returns [`Caller::public`] if the request has no
/// credential.
///
/// # Errors
/// Returns `unauthenticated` if the credential is invalid, and `forbidden` for a cross-origin
/// request.
pub async fn identify(server: &HttpServer, route: &Route, request: &Parts) -> Result<Arc<Caller>, Problem> {
    check_origin(server, request)?;
    if server.options.loopback_console.is_some() && !has_tls(request) {
        loopback_console::refuse_credentials(route, &request.headers)?;
    }

    // A node that is out of contact can verify no credential. Without this step, an administrator's
    // request would fail before it reaches the read barrier, and with a different error.
    let is_administrative = !matches!(route.permission, None | Some(Permission::Decide | Permission::Assert))
        || route.availability == Availability::Outage;
    if is_administrative && route.availability != Availability::Recovery {
        server.service.restore_contact().await?;
    }

    // Whether the last known credentials may be used while the control group is unreachable.
    let may_be_stale = |role| is_served_without_contact(route, role) || route.name == "CreateSession";

    if let Some(secret) = session_secret(server, route, request) {
        let proof = Proof::Session(secret);
        let identified = match server.service.identify(&proof) {
            Ok(caller) => Ok(caller),
            Err(problem) => identify_after_failure(server, &proof, problem, may_be_stale).await,
        };
        match identified {
            // Treat an expired login session like a missing one, so that it does not count toward a
            // ban or prevent access to public pages.
            Err(problem) if problem.code == Code::Unauthenticated => {}
            // A public route, such as a page of the console, works without the session. The routes
            // that are served in an outage return the error instead.
            Err(_) if route.permission.is_none() && !may_be_stale(Role::Public) => {}
            identified => return identified.map(Arc::new),
        }
    }

    let settings = &server.admission.settings;
    let names = certificate_names(request);
    let identified = match bearer_token(&request.headers)? {
        None if names.is_empty() => Ok(identify_by_address(settings, request)),
        None => {
            let proof = Proof::Certificate(names.to_vec());
            match server.service.identify(&proof) {
                Ok(caller) => Ok(caller),
                Err(problem) => identify_after_failure(server, &proof, problem, may_be_stale).await,
            }
        }
        Some(credential) => match identify_by_credential(server, credential, may_be_stale).await {
            // Some clients always send a bearer token, even if it is only a placeholder. A
            // development cluster ignores a token that does not look like a credential.
            Err(_) if !settings.requires_credentials && is_placeholder(server, credential) => {
                Ok(identify_by_address(settings, request))
            }
            identified => identified,
        },
    };
    identified.map(Arc::new)
}

/// Returns `true` if a bearer token is neither empty nor in the format of a credential.
fn is_placeholder(server: &HttpServer, token: &str) -> bool {
    !token.is_empty() && !looks_like_credential(server, token)
}

/// Authenticates the credential that a user logs in with.
///
/// If the control group is unreachable, login uses the last known credentials. The session then
/// gives access only to the cluster's status.
pub async fn identify_for_login(server: &HttpServer, credential: &str) -> Result<Caller, Problem> {
    identify_by_credential(server, credential, |_| true).await
}

/// Returns the caller that an API key or token identifies.
async fn identify_by_credential(
    server: &HttpServer,
    credential: &str,
    may_be_stale: impl Fn(Role) -> bool,
) -> Result<Caller, Problem> {
    match token::identify(&server.service, &server.admission.settings, credential) {
        Ok(caller) => Ok(caller),
        Err(problem) => identify_after_failure(server, &Proof::Key(credential.to_owned()), problem, may_be_stale).await,
    }
}

/// Handles the failure `problem` of a first attempt to authenticate `proof`.
///
/// If the failure is temporary, the last known credentials apply to the roles that `may_be_stale`
/// accepts. Other callers wait briefly if the node is not ready: it may lack the signing keys of an
/// identity provider, or still be registering the admin token.
async fn identify_after_failure(
    server: &HttpServer,
    proof: &Proof,
    problem: Problem,
    may_be_stale: impl Fn(Role) -> bool,
) -> Result<Caller, Problem> {
    if problem.code.class() != Class::Retry {
        return Err(problem);
    }
    if let Some(caller) = server.service.identify_as_last_known(proof)
        && may_be_stale(caller.role)
    {
        return Ok(caller);
    }
    server.service.identify_or_wait(proof).await
}

/// Returns the secret in the request's login session cookie, if this request may use a login
/// session.
///
/// Cookies are ignored in authorization requests from a reverse proxy, because the proxy copies
/// them from its own client. These requests also skip the `Origin` check, so accepting their
/// cookies would allow cross-site request forgery.
fn session_secret(server: &HttpServer, route: &Route, request: &Parts) -> Option<String> {
    let may_use_session = !matches!(route.permission, Some(Permission::Decide | Permission::Assert))
        && !ROUTES_WITHOUT_SESSION.contains(&route.name)
        && !is_proxied(&request.headers);
    if !may_use_session {
        return None;
    }
    server.session(&request.headers)
}

/// Returns `true` if the request comes from a reverse proxy that is asking whether to forward a
/// client's request.
pub fn is_proxied(headers: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Checks that the caller has the permission that a route requires.
///
/// # Errors
/// Returns `unauthenticated` if the request has no credential, and `forbidden` otherwise.
pub fn check_permission(
    server: &HttpServer,
    request: &Parts,
    caller: &Caller,
    permission: Option<Permission>,
) -> Result<(), Problem> {
    let Some(permission) = permission else { return Ok(()) };
    if caller.role == Role::Public && !server.admission.settings.requires_credentials && !is_local_host(request) {
        return Err(forbidden("without a credential, the `Host` header must be localhost or a loopback address"));
    }
    caller.check(permission)
}

fn has_tls(request: &Parts) -> bool {
    request.extensions.get::<ConnectionInfo>().is_some_and(|connection_info| connection_info.has_tls)
}

fn certificate_names(request: &Parts) -> &[String] {
    request.extensions.get::<ConnectionInfo>().map_or(&[], |connection_info| &connection_info.certificate_names)
}

/// Returns `true` if `text` looks like a credential for this cluster, whether or not it is valid.
fn looks_like_credential(server: &HttpServer, text: &str) -> bool {
    text.starts_with(KEY_PREFIX) || server.service.is_issuer_token(text)
}

/// Returns the bearer token in the `Authorization` header, or `None` if the header is absent.
///
/// # Errors
/// Returns `unauthenticated` if the header does not use the `Bearer` scheme.
pub fn bearer_token(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(authorization) = headers.get(AUTHORIZATION).map(|value| value.to_str().unwrap_or("?")) else {
        return Ok(None);
    };
    let bearer = authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let Some((_, token)) = bearer else {
        let detail =
            "the Authorization header has an unsupported format; send the credential as `Authorization: Bearer KEY`";
        return Err(Problem::new(Code::Unauthenticated, detail));
    };
    Ok(Some(token.trim()))
}

/// Identifies the caller of a request that has no credential by its source address.
fn identify_by_address(settings: &Settings, request: &Parts) -> Caller {
    let address = request.extensions.get::<ConnectionInfo>().map(|connection_info| connection_info.address.ip());
    if is_local_host(request) { token::caller_without_token(settings, address) } else { Caller::public() }
}

fn header<'a>(request: &'a Parts, name: &str) -> Option<&'a str> {
    request.headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Returns the host name and port that the client used to reach this node.
fn host(request: &Parts) -> Option<&str> {
    // HTTP/2 carries the host in the URI authority instead of a `Host` header.
    header(request, HOST.as_str()).or_else(|| request.uri.authority().map(|authority| authority.as_str()))
}

/// Refuses cross-origin requests from browsers.
fn check_origin(server: &HttpServer, request: &Parts) -> Result<(), Problem> {
    let Some(origin) = header(request, ORIGIN.as_str()) else { return Ok(()) };
    // Requests from a reverse proxy are exempt, because the proxy copies the headers of its own
    // client, including `Origin`.
    let public_url = server.options.public_url.as_deref().map(|url| url.trim_end_matches('/'));
    if is_proxied(&request.headers) || public_url.is_some_and(|url| url.eq_ignore_ascii_case(origin)) {
        return Ok(());
    }

    let host = host(request).unwrap_or_default();
    // The public host has only the origin above, even if its proxy does not report the scheme.
    let is_public_host =
        public_url.and_then(|url| url.split_once("://")).is_some_and(|(_, public)| public.eq_ignore_ascii_case(host));
    let node_origin = format!("{}://{host}", client_scheme(has_tls(request), &request.headers));
    if !is_public_host && node_origin.eq_ignore_ascii_case(origin) {
        return Ok(());
    }
    Err(forbidden(
        "cross-origin requests are not allowed: `Origin` does not match this node's scheme and host; behind a proxy, \
         set `listener.public_url`",
    ))
}

/// Returns the scheme that the client used: `https` if the connection has TLS, or if a proxy
/// reports in `X-Forwarded-Proto` that it terminated TLS, and `http` otherwise.
///
/// A cross-origin page cannot make a browser send that header.
pub fn client_scheme(has_tls: bool, headers: &HeaderMap) -> &'static str {
    // In a chain of proxies, the first value is the client's. Traefik sends `wss` for a WebSocket.
    let forwarded = headers.get("x-forwarded-proto").and_then(|value| value.to_str().ok()?.split(',').next());
    if has_tls || matches!(forwarded.map(str::trim), Some("https" | "wss")) { "https" } else { "http" }
}

/// Returns `true` if the request's host is absent, `localhost` or a loopback address. This check
/// prevents DNS rebinding attacks through a browser.
///
/// Any host is accepted over HTTP/2 without TLS, because browsers do not support that protocol.
/// Proxies do use it, and they send whatever host name they have configured for this node.
fn is_local_host(request: &Parts) -> bool {
    let is_cleartext_http2 = request.version == Version::HTTP_2 && request.uri.scheme_str() != Some("https");
    is_cleartext_http2 || host(request).is_none_or(is_loopback_host)
}

fn is_loopback_host(host: &str) -> bool {
    let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    name == "localhost"
        || name.ends_with(".localhost")
        || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use nethical_protocol::api::{BeginFsck, Operation};
    use nethical_protocol::control::caller::{ANONYMOUS, DEVELOPER};

    use super::*;
    use crate::server::admission::Admission;
    use crate::server::admission::connections::ConnectionTable;
    use crate::server::http::Options;
    use crate::server::scripted::Scripted;

    fn asked(requires_credentials: bool, address: &str, headers: &[(&str, &str)]) -> Result<String, Code> {
        let developer_token = Some("mine".to_owned());
        let admission =
            Admission::standalone(Settings { requires_credentials, developer_token, ..Settings::default() });
        let server =
            HttpServer::new(Scripted::with_decisions(vec![]), admission, Default::default(), Options::default());
        let request = headers.iter().fold(Request::builder(), |request, (name, value)| request.header(*name, *value));
        let (mut request, ()) = request.body(()).expect("a request").into_parts();
        let address: std::net::SocketAddr = address.parse().expect("an address");
        request.extensions.insert(ConnectionInfo {
            address,
            forwarded_for: None,
            permit: ConnectionTable::new("test", 1).try_acquire(address.ip()).expect("a free slot"),
            certificate_names: Vec::new().into(),
            is_banned: false,
            has_tls: false,
            scope: nethical_env::Scope::new([7; 32]),
            stop: tokio::sync::watch::channel(false).1,
        });
        let identified = futures::FutureExt::now_or_never(identify(&server, &BeginFsck::ROUTE, &request));
        identified.expect("nothing waits").map(|caller| caller.name.clone()).map_err(|problem| problem.code)
    }

    #[tokio::test]
    async fn without_an_admin_token_only_loopback_requests_are_trusted() {
        let near = "127.0.0.1:9";
        for host in ["localhost:8001", "127.0.0.1:8001", "127.9.9.9", "[::1]:8001", "app.localhost", "LOCALHOST."] {
            assert_eq!(asked(false, near, &[("host", host)]).as_deref(), Ok(ANONYMOUS), "{host}");
        }
        for host in ["evil.example", "localhost.evil.example", "10.0.0.7:8001", "127.0.0.1.evil.example", "?"] {
            assert_eq!(asked(false, near, &[("host", host)]).as_deref(), Ok("public"), "{host}");
        }
        assert_eq!(asked(false, "10.0.0.7:9", &[("host", "localhost")]).as_deref(), Ok("public"));
        assert_eq!(asked(false, "[::ffff:127.0.0.1]:9", &[("host", "localhost")]).as_deref(), Ok(ANONYMOUS));
        assert_eq!(asked(true, near, &[("host", "localhost")]).as_deref(), Ok("public"));
        let showing = |provided| asked(false, near, &[("host", "localhost"), ("authorization", provided)]);
        assert_eq!(showing("Bearer mine").as_deref(), Ok(DEVELOPER));
        assert_eq!(showing("Bearer x").as_deref(), Ok(ANONYMOUS), "some clients always send a token");
        assert_eq!(showing("Bearer nth_a1_00"), Err(Code::Unauthenticated), "a revoked key stays revoked");
        assert_eq!(showing("Bearer judged"), Err(Code::Unauthenticated), "so does a token of a declared issuer");
    }

    #[tokio::test]
    async fn cross_origin_requests_are_refused_unless_proxied() {
        let near = "127.0.0.1:9";
        let of = |origin| asked(false, near, &[("host", "localhost:8001"), ("origin", origin)]);
        assert_eq!(of("http://localhost:8001").as_deref(), Ok(ANONYMOUS));
        for origin in ["https://evil.example", "null", "http://localhost:9999", ""] {
            assert_eq!(of(origin), Err(Code::Forbidden), "{origin}");
        }
        let proxied = [("host", "localhost"), ("origin", "https://shop.example"), ("x-original-uri", "/cart")];
        assert_eq!(asked(false, near, &proxied).as_deref(), Ok(ANONYMOUS), "a visitor of the shop behind the proxy");
    }

    #[tokio::test]
    async fn the_origin_must_have_the_scheme_that_the_client_used() {
        let is_accepted = |origin, forwarded: Option<&'static str>| {
            let mut headers = vec![("host", "localhost"), ("origin", origin)];
            headers.extend(forwarded.map(|scheme| ("x-forwarded-proto", scheme)));
            asked(false, "127.0.0.1:9", &headers).is_ok()
        };
        assert!(!is_accepted("https://localhost", None));
        assert!(!is_accepted("ftp://localhost", None));
        for forwarded in ["https", "https, http", "wss"] {
            assert!(is_accepted("https://localhost", Some(forwarded)), "{forwarded}");
            assert!(!is_accepted("http://localhost", Some(forwarded)), "{forwarded}");
            assert!(!is_accepted("https://evil.example", Some(forwarded)), "{forwarded}");
        }
    }

    #[tokio::test]
    async fn a_token_must_match_exactly_and_use_the_bearer_scheme() {
        let of = |provided| asked(true, "10.0.0.7:9", &[("authorization", provided)]);
        assert_eq!(of("Bearer sesame").as_deref(), Ok("admin-token"));
        assert_eq!(of("bearer  sesame ").as_deref(), Ok("admin-token"));
        for provided in ["sesame", "Basic sesame", "Bearer", "Bearer ", "Bearer sesam", "Bearer sesames"] {
            assert_eq!(of(provided), Err(Code::Unauthenticated), "{provided}");
        }
    }
}
