//! `nethical console`: opens the console with a link that logs a browser in, once.

use clap::Args;
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::login::browser;
use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::output::{Format, remark};

/// See `nethical console --help`.
#[derive(Debug, Args)]
#[command(after_help = "The browser gets the rights of your credential, but not the credential itself. The link \
    works once, within ten minutes. A coding agent that runs this command gets none.\n\n\
    Examples:\n  nethical console\n  nethical console --print --endpoint https://n1.example.org:8000")]
pub struct ConsoleArgs {
    /// Only print the link, and open no browser.
    #[arg(long)]
    print: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// A link that logs a browser in.
#[derive(Debug, Serialize)]
pub struct LoginLink {
    /// The address. Its fragment is the ticket, which browsers send to no server and no proxy logs.
    pub url: String,
    /// Seconds for which it works.
    pub expires_in_s: u64,
}

/// Asks a node for a link in the caller's name.
pub async fn link(admin: &Admin) -> anyhow::Result<LoginLink> {
    #[derive(Deserialize)]
    struct Ticket {
        ticket: String,
        expires_in_s: u64,
    }
    let request = admin.request(Method::POST, &["v1", "session", "ticket"], &[]).changing("A login to the console");
    let Ticket { ticket, expires_in_s } = request.json().await?;
    Ok(LoginLink { url: format!("{}/login#{ticket}", admin.origin()), expires_in_s })
}

/// Runs the command.
pub async fn run(args: ConsoleArgs, format: Format) -> anyhow::Result<()> {
    let link = link(&args.endpoint.connect()?).await?;
    if !args.print && format == Format::Table && browser::is_here() {
        remark("opening your browser");
        browser::open(&link.url);
    }
    format.line(&link, &link.url)
}
