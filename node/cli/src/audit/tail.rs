//! `nethical audit tail`: prints new entries, one a line, until Ctrl-C.
//!
//! The command reads server-sent events. It reopens a lost connection after the last printed entry,
//! so that none is missing and none is printed twice. It does not repeat a request that a node
//! refuses permanently.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use futures::StreamExt as _;
use reqwest::{Method, Response};
use sse_stream::Sse;

use nethical_protocol::api::RemoteHome;

use super::EndpointArgs;
use super::query::FilterArgs;
use crate::connect::http::{self, Admin, OpenError};
use crate::output::{self, Format};

mod line;
mod sse;

use line::Printer;
use sse::ReadError;

/// The text below `nethical audit tail --help`.
pub const EXAMPLES: &str = "Starts now. --since starts earlier, --cursor where another tail ended. Ctrl-C ends it \
    and prints the cursor.\n\n\
    If the connection is lost, the command connects again. No entry is missing or comes twice.\n\n\
    Examples:\n  nethical audit tail\n  nethical audit tail --tenant airline --verdict block\n  \
    nethical audit tail --since 1h -o json | jq -c .decision.reasons\n  \
    nethical audit tail --cursor AgHgd9NRq8KMyO28mvUYDAIDAwME...";

/// Longest silence of a healthy connection. A node sends a sign of life at least every 15 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Wait before the first attempt to reopen a lost connection. Each further wait is twice as long,
/// up to [`WAIT_MAX`].
const WAIT_MIN: Duration = Duration::from_millis(250);
/// Longest wait between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct TailArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Continue after this cursor, which another tail or a page of `audit query --order asc` with
    /// the same filters printed.
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// A tail in progress.
struct Tail {
    admin: Admin,
    query: Vec<(String, String)>,
    /// The cursor after the last printed entry.
    cursor: Option<String>,
    printer: Printer,
}

/// The reason why a connection ended.
enum Ended {
    /// The reader of standard output is gone.
    Unread,
    /// The connection was lost, with the reason.
    Lost(String),
}

/// Runs the command.
pub async fn run(args: TailArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let query = args.filter.query();
    let cursor = args.cursor.clone();
    let mut tail = Tail { admin, query, cursor, printer: Printer::new(format, output::width()) };
    let ended = tokio::select! {
        ended = tail.run() => ended,
        interrupted = tokio::signal::ctrl_c() => interrupted.context("waiting for Ctrl-C"),
    };
    if let Some(cursor) = &tail.cursor {
        output::remark(&format!("to go on, with the same filters: {}", args.filter.continuation_flags(cursor)));
    }
    ended
}

impl Tail {
    async fn run(&mut self) -> anyhow::Result<()> {
        let mut wait = WAIT_MIN;
        let mut has_begun = false;
        loop {
            let why = match self.open().await {
                Ok(stream) => {
                    output::remark(&format!("following at {}", self.admin.address()));
                    wait = WAIT_MIN;
                    has_begun = true;
                    match self.read(stream).await? {
                        Ended::Unread => return Ok(()),
                        Ended::Lost(why) => why,
                    }
                }
                Err(OpenError { error, is_permanent }) if is_permanent || !has_begun => return Err(error),
                Err(OpenError { error, .. }) => format!("{error:#}"),
            };
            output::remark(&format!("{why}; trying again in {} ms", wait.as_millis()));
            tokio::time::sleep(wait).await;
            wait = (wait * 2).min(WAIT_MAX);
        }
    }

    async fn open(&self) -> Result<Response, OpenError> {
        let query: Vec<_> = self.query.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        let request = self.admin.request(Method::GET, &["v1", "audit", "tail"], &query);
        match &self.cursor {
            Some(cursor) => request.header("last-event-id", cursor),
            None => request,
        }
        .open()
        .await
    }

    async fn read(&mut self, stream: Response) -> anyhow::Result<Ended> {
        let body = futures::stream::try_unfold(stream, |mut stream: Response| async move {
            let chunk = stream.chunk().await;
            chunk.map(|chunk| chunk.map(|bytes| (bytes, stream)))
        });
        let mut events = pin!(sse::events(body));
        loop {
            let message = match tokio::time::timeout(IDLE_TIMEOUT, events.next()).await {
                Ok(Some(Ok(message))) => message,
                Ok(Some(Err(error @ ReadError::Lost(_)))) => return Ok(Ended::Lost(error.to_string())),
                Ok(Some(Err(error))) => return Err(error.into()),
                Ok(None) => return Ok(Ended::Lost("the node has ended the tail".to_owned())),
                Err(_) => return Ok(Ended::Lost(format!("nothing was heard for {} s", IDLE_TIMEOUT.as_secs()))),
            };
            if let Some(ended) = self.take(message)? {
                return Ok(ended);
            }
        }
    }

    /// Prints an event and moves the cursor after it.
    fn take(&mut self, message: Sse) -> anyhow::Result<Option<Ended>> {
        let data = message.data.unwrap_or_default();
        match message.event.as_deref().unwrap_or_default() {
            "entry" if !self.printer.print(&data)? => return Ok(Some(Ended::Unread)),
            "incomplete" => output::remark(&incomplete(&data)),
            "problem" => return problem(&data).map(Some),
            // Ignore positions, and events of later releases.
            _ => {}
        }
        if let Some(id) = message.id {
            self.cursor = Some(id);
        }
        Ok(None)
    }
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Incomplete {
    #[serde(rename = "partitions")]
    groups: Vec<u32>,
    remote_homes: Vec<RemoteHome>,
}

fn incomplete(data: &str) -> String {
    let Incomplete { mut groups, remote_homes } = serde_json::from_str(data).unwrap_or_default();
    groups.retain(|group| !remote_homes.iter().any(|home| home.partitions.contains(group)));
    let left_out = |RemoteHome { home, .. }| format!("home {home} may not be read here: follow it with --home {home}");
    let mut lines: Vec<String> = remote_homes.into_iter().map(left_out).collect();
    if !groups.is_empty() {
        lines.push(format!("no replica of partitions {groups:?} answers: their entries come once one does"));
    }
    if lines.is_empty() { "all partitions answer again".to_owned() } else { lines.join("; ") }
}

/// Reads the node's final event: an error if the end is permanent, else [`Ended::Lost`].
fn problem(data: &str) -> anyhow::Result<Ended> {
    #[derive(serde::Deserialize)]
    struct Status {
        status: u16,
    }
    let status = serde_json::from_str(data).map_or(500, |Status { status }| status);
    let refusal = http::refusal(status, data);
    if (400..500).contains(&status) { Err(refusal) } else { Ok(Ended::Lost(format!("{refusal:#}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_ends_the_tail_and_trouble_does_not() {
        assert!(problem(r#"{"status":404,"code":"unknown-tenant","detail":"no tenant x"}"#).is_err());
        assert!(matches!(problem(r#"{"status":500,"code":"internal"}"#), Ok(Ended::Lost(_))));
        assert!(matches!(problem("rubbish"), Ok(Ended::Lost(_))));
    }

    #[test]
    fn silent_groups_are_named_and_so_is_their_return() {
        assert!(incomplete(r#"{"partitions":[3,7]}"#).contains("[3, 7]"));
        assert_eq!(incomplete(r#"{"partitions":[]}"#), "all partitions answer again");
        let remote = r#"{"partitions":[3],"remote_homes":[{"home":"eu","partitions":[3],"endpoints":[]}]}"#;
        assert_eq!(incomplete(remote), "home eu may not be read here: follow it with --home eu");
    }
}
