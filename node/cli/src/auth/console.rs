//! `nethical console`: opens the web console with a single-use login link.

use clap::Args;
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::login::browser;
use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::AdminClient;
use crate::output::{Format, eprint_line};

/// See `nethical console --help`.
#[derive(Debug, Args)]
#[command(after_help = "The browser session gets the permissions of your credential, but the browser never receives \
    the credential itself. The login link works once and expires after ten minutes. The command refuses to use your \
    stored credential if it detects that it was started by a coding agent, such as Claude Code.\n\n\
    Examples:\n  nethical console\n  nethical console --print --endpoint https://n1.example.org:8000")]
pub struct ConsoleArgs {
    /// Print the login link without opening a browser.
    #[arg(long)]
    print: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// A single-use link that logs a browser in to the console.
#[derive(Debug, Serialize)]
pub struct LoginLink {
    /// The URL of the link. The login ticket is in the URL fragment, which browsers do not send to
    /// servers, so it does not appear in proxy logs.
    pub url: String,
    /// Number of seconds until the link expires.
    pub expires_in_s: u64,
}

/// Requests a login link for the current caller from a node.
pub async fn request_login_link(admin: &AdminClient) -> anyhow::Result<LoginLink> {
    #[derive(Deserialize)]
    struct Ticket {
        ticket: String,
        expires_in_s: u64,
        console_url: Option<String>,
    }
    let request =
        admin.request(Method::POST, &["v1", "session", "ticket"], &[]).describe_change("Log in to the console");
    let Ticket { ticket, expires_in_s, console_url } = request.json().await?;
    let origin = console_url.unwrap_or_else(|| admin.origin());
    Ok(LoginLink { url: format!("{origin}/login#{ticket}"), expires_in_s })
}

/// Runs the command.
pub async fn run(args: ConsoleArgs, format: Format) -> anyhow::Result<()> {
    let link = request_login_link(&args.endpoint.connect()?).await?;
    if !args.print && format == Format::Table && browser::is_available() {
        eprint_line("opening your browser; if it cannot read the page, paste this link into it");
        browser::open(&link.url);
    }
    format.line(&link, &link.url)
}
