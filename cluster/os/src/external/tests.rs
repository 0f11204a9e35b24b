//! Tests the choice of a proxy, requests through it, and the redirect policy.

use super::fake_server::{FakeServer, environment};
use super::*;

fn client(variables: &str) -> ExternalClient {
    ExternalClient::new(Proxies::new(&environment(variables)), Options::default())
}

/// Returns the host name of the proxy for `url`, or `direct`.
fn route(variables: &str, url: &str) -> String {
    let client = client(variables);
    let proxy = client.proxy_for(&Url::parse(url).unwrap()).unwrap();
    proxy.and_then(|proxy| proxy.url.host_str()).unwrap_or("direct").to_owned()
}

/// Sends a POST request, and returns the status or the error message.
async fn post(client: &ExternalClient, url: &str) -> Result<u16, String> {
    let result = client.send(Method::POST, url, |request| request.body("{}")).await;
    result.map(|response| response.status().as_u16()).map_err(|error| error.to_string())
}

#[test]
fn the_variable_for_the_scheme_takes_precedence() {
    for (variables, for_http, for_https) in [
        ("", "direct", "direct"),
        ("HTTPS_PROXY=http://a:1", "direct", "a"),
        ("http_proxy=a:1", "a", "direct"),
        ("https_proxy=b:1 HTTPS_PROXY=a:1 all_proxy=https://c", "c", "a"),
        ("HTTPS_PROXY= https_proxy=b:1", "direct", "b"),
    ] {
        assert_eq!(route(variables, "http://example.org"), for_http, "{variables}");
        assert_eq!(route(variables, "https://example.org"), for_https, "{variables}");
    }
}

#[test]
fn loopback_and_metadata_services_are_never_proxied() {
    let direct = "127.3.2.1 2130706433 0.0.0.0 [::1] [::ffff:127.0.0.1] LOCALHOST localhost. a.localhost \
        169.254.169.254 169.254.170.2 [fd00:ec2::23] metadata.google.internal";
    for host in direct.split_whitespace() {
        assert_eq!(route("ALL_PROXY=p:1", &format!("http://{host}:80")), "direct", "{host}");
    }
    for host in ["10.0.0.1", "[fd00::1]", "localhost.example.org", "notlocalhost", "127.0.0.1@example.org"] {
        assert_eq!(route("ALL_PROXY=p:1", &format!("http://{host}")), "p", "{host}");
    }
}

#[test]
fn no_proxy_lists_domains_and_networks() {
    for (exceptions, host, expected) in [
        ("a.org,Example.org", "example.org", "direct"),
        ("example.org", "www.example.org", "direct"),
        (".example.org", "example.org", "direct"),
        ("*.example.org", "www.example.org", "direct"),
        ("example.org,", "notexample.org", "p"),
        ("10.0.0.0/8", "10.1.2.3", "direct"),
        ("10.0.0.0/8", "11.1.2.3", "p"),
        ("2001:db8::1", "[2001:db8::1]", "direct"),
        ("*", "example.org", "direct"),
        ("*", "10.1.2.3", "direct"),
    ] {
        let variables = format!("HTTPS_PROXY=p:1 no_proxy={exceptions}");
        assert_eq!(route(&variables, &format!("https://{host}")), expected, "{exceptions} {host}");
    }
}

#[tokio::test]
async fn an_invalid_proxy_fails_the_request_without_revealing_its_value() {
    for value in ["socks5://ann:secret@p:1080", "http://ann:12/secret@p", "http://ann:secret@"] {
        let variables = format!("ALL_PROXY={value}");
        let error = post(&client(&variables), "http://example.invalid/").await.unwrap_err();
        assert!(error.starts_with("ALL_PROXY is not") && !error.contains("secret"), "{error}");
        assert_eq!(route(&variables, "http://localhost"), "direct");
    }
}

#[tokio::test]
async fn the_proxy_resolves_the_name_and_receives_its_credentials() {
    let proxy = FakeServer::bind().await;
    let client = client(&format!("HTTP_PROXY=http://ann:secret@{}", proxy.address));

    let (status, requests) = proxy.serve(&["204 No Content"], post(&client, "http://example.invalid/a")).await;

    assert_eq!(status, Ok(204));
    assert!(requests[0].starts_with("POST http://example.invalid/a HTTP/1.1\r\n"), "{requests:?}");
    assert!(requests[0].contains("Basic YW5uOnNlY3JldA=="), "{requests:?}");
}

#[tokio::test]
async fn an_error_names_the_proxy_but_no_secret() {
    for (scheme, response, method, cause) in [
        ("https", "403 Forbidden", "CONNECT example.invalid:443 ", "does not allow this server"),
        ("http", "407 Proxy Authentication Required", "POST ", "authorization required"),
    ] {
        let proxy = FakeServer::bind().await;
        let client = client(&format!("ALL_PROXY=ann:secret@{}", proxy.address));
        let url = format!("{scheme}://example.invalid/secret");

        let (result, requests) = proxy.serve(&[response], post(&client, &url)).await;

        let error = result.unwrap_err();
        assert!(requests[0].starts_with(method), "{requests:?}");
        assert!(error.contains(&format!("the proxy http://{} (ALL_PROXY)", proxy.address)), "{error}");
        assert!(error.contains(cause) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn only_a_redirect_that_repeats_the_request_at_the_same_origin_is_followed() {
    let server = FakeServer::bind().await;
    let url = format!("http://{}/a", server.address);
    let other_host = format!("307 Moved\r\nlocation: {}", url.replace("localhost", "127.0.0.1"));
    let other_scheme = format!("307 Moved\r\nlocation: {}", url.replace("http", "https"));
    let same_origin = "307 Moved\r\nlocation: /a/";
    for (follows, responses, expected_status, expected_requests) in [
        (false, [same_origin, "200 OK"], 307, 1),
        (true, [same_origin, "200 OK"], 200, 2),
        (true, [same_origin, same_origin], 307, REDIRECTS_MAX + 1),
        (true, ["302 Found\r\nlocation: /a/", "200 OK"], 302, 1),
        (true, ["307 Moved\r\nlocation: http://localhost:1/a", "200 OK"], 307, 1),
        (true, [other_host.as_str(), "200 OK"], 307, 1),
        (true, [other_scheme.as_str(), "200 OK"], 307, 1),
    ] {
        let options = Options { follows_same_origin_redirects: follows, ..Options::default() };
        let client = ExternalClient::new(Proxies::default(), options);

        let (status, requests) = server.serve(&responses, post(&client, &url)).await;

        assert_eq!((status, requests.len()), (Ok(expected_status), expected_requests), "{responses:?}");
    }
}
