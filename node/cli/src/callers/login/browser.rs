//! The browser of this machine: opens a page, and takes the answer that the issuer sends back
//! through it.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use reqwest::Url;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::serve::{Response, respond, serve};

/// Time for a person to log in.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum number of connections at once.
const CONNECTIONS_MAX: usize = 64;
/// Page shown after the login.
const DONE: &str = "<!doctype html><title>Nethical</title><p>Done. You can close this page and return to the terminal.";
/// Path of the answer.
const PATH: &str = "/callback";

/// True if this machine probably has a browser: somebody has named one, or there is a screen.
pub fn is_here() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let is_remote = is_set("SSH_CONNECTION") && !is_set("BROWSER");
    !is_remote && (cfg!(target_os = "macos") || ["BROWSER", "DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(is_set))
}

/// Opens a page. The address is shown as well, so a failure does not matter.
pub fn open(page: &str) {
    let named = std::env::var("BROWSER").ok().filter(|browser| !browser.is_empty());
    let usual = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let mut command = Command::new(named.as_deref().unwrap_or(usual));
    let _ = command.arg(page).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}

/// A port on loopback to which the issuer sends the browser back.
pub struct RedirectListener {
    listener: TcpListener,
}

impl RedirectListener {
    /// Opens the port.
    pub async fn listen() -> anyhow::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.context("opening a port for the browser")?;
        Ok(Self { listener })
    }

    /// Returns the address for the issuer. Many issuers know loopback by its name only.
    pub fn address(&self) -> anyhow::Result<String> {
        Ok(format!("http://localhost:{}{PATH}", self.listener.local_addr()?.port()))
    }

    /// Waits for the code. Ignores answers that do not have this state: any page can send some.
    pub async fn code(self, state: &str) -> anyhow::Result<String> {
        let (sender, mut heard) = mpsc::channel::<anyhow::Result<String>>(1);
        let state: Arc<str> = Arc::from(state);
        let served = serve(self.listener, CONNECTIONS_MAX, move |request| page(request, state.clone(), sender.clone()));
        let code = tokio::select! {
            Some(code) = heard.recv() => code,
            ended = served => return ended,
            () = tokio::time::sleep(TIMEOUT) => bail!("nobody has logged in for {} minutes", TIMEOUT.as_secs() / 60),
        };
        // The browser gets its page before the command ends.
        tokio::time::sleep(Duration::from_millis(200)).await;
        code
    }
}

async fn page(request: Request<Incoming>, state: Arc<str>, sender: mpsc::Sender<anyhow::Result<String>>) -> Response {
    let of = |status, text: &'static str| respond(status, "text/html; charset=utf-8", text);
    let base = Url::parse("http://localhost").expect("a fixed address");
    let Ok(address) = base.join(&request.uri().to_string()) else { return of(StatusCode::BAD_REQUEST, "no address") };
    let given: BTreeMap<String, String> = address.query_pairs().into_owned().collect();
    if address.path() != PATH || given.get("state").map(String::as_str) != Some(&*state) {
        return of(StatusCode::NOT_FOUND, "there is nothing here");
    }
    let _ = sender.try_send(code_in(&given));
    of(StatusCode::OK, DONE)
}

fn code_in(given: &BTreeMap<String, String>) -> anyhow::Result<String> {
    match (given.get("code"), given.get("error")) {
        (Some(code), _) => Ok(code.clone()),
        (None, Some(error)) => {
            bail!("the issuer refuses: {error} {}", given.get("error_description").map_or("", |why| why))
        }
        _ => bail!("the issuer's answer has no code"),
    }
}
