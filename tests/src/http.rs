//! A minimal HTTP client for the tests.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::Context;

/// Sends an HTTP/1.1 request over a new connection. The request is written directly to the socket,
/// so that tests can send invalid bodies.
pub(crate) fn send_http(
    base: &str,
    token: Option<String>,
    method: &str,
    path: &str,
    body: Option<&[u8]>,
) -> anyhow::Result<(u16, String)> {
    let address = base.strip_prefix("http://").context("an http endpoint")?;
    let mut stream = std::net::TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let body = body.unwrap_or_default();
    let credential = token.map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
    let header = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\n{credential}connection: close\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(header.as_bytes())?;
    // Ignore write errors: a listener that refuses the request early may close the connection
    // before it has read the body.
    let _ = stream.write_all(body);
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    let text = String::from_utf8_lossy(&response);
    let (header, body) = text.split_once("\r\n\r\n").context("no HTTP response")?;
    let status = header.split_whitespace().nth(1).context("no status")?.parse()?;
    Ok((status, body.to_owned()))
}
