//! `nethical audit tail`: prints new entries, one per line, until the user presses Ctrl-C.
//!
//! The command reads a stream of server-sent events. If the connection is lost, it reconnects and
//! resumes after the last printed entry, so no entry is skipped or printed twice. It does not retry
//! if a node refuses the request with a permanent error.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use futures::StreamExt as _;
use reqwest::{Method, Response};
use sse_stream::Sse;

use nethical_protocol::api::{LostRecords, RemoteHome};

use super::EndpointArgs;
use super::query::{FilterArgs, warn_about_discarded};
use crate::connect::http::{self, AdminClient, OpenError};
use crate::output::{self, Format};

mod line;
mod sse;

use line::Printer;
use sse::ReadError;

/// The description and examples at the end of `nethical audit tail --help`.
pub const EXAMPLES: &str = "Prints the audit records that are written from now on. Use --since to start earlier, or \
    --cursor to resume an earlier run. Press Ctrl-C to stop. The command then prints the value to pass to --cursor.\n\n\
    If the connection is lost, the command reconnects without skipping or repeating records.\n\n\
    Examples:\n  nethical audit tail\n  \
    nethical audit tail --tenant airline --verdict block\n  \
    nethical audit tail --since 1h -o json | jq -c .decision.reasons\n  \
    nethical audit tail --cursor AgHgd9NRq8KMyO28mvUYDAIDAwME...";

/// The connection is considered lost after this long without an event. A node sends a keep-alive at
/// least every 15 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Delay before the first reconnection attempt. The delay doubles with each attempt, up to
/// [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// Maximum delay between reconnection attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct TailArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Continue where an earlier `audit tail` or `audit query --order asc` with the same filters
    /// stopped. Give the cursor that it printed.
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The state of a running `audit tail`, which persists across reconnections.
struct Tail {
    admin: AdminClient,
    query: Vec<(String, String)>,
    /// The cursor after the last printed entry.
    cursor: Option<String>,
    printer: Printer,
}

/// The reason why a connection was closed.
enum CloseReason {
    /// Standard output was closed by its reader.
    OutputClosed,
    /// The connection was lost for the given reason.
    ConnectionLost(String),
}

/// Runs `nethical audit tail`.
pub async fn run(mut args: TailArgs, format: Format) -> anyhow::Result<()> {
    args.filter.resolve_tenant(&args.endpoint)?;
    let admin = args.endpoint.connect()?;
    let query = args.filter.query_parameters();
    let cursor = args.cursor.clone();
    let mut tail = Tail { admin, query, cursor, printer: Printer::new(format, output::terminal_width()) };
    let result = tokio::select! {
        result = tail.run() => result,
        interrupted = tokio::signal::ctrl_c() => interrupted.context("waiting for Ctrl-C"),
    };
    if let Some(cursor) = &tail.cursor {
        output::eprint_line(&format!(
            "to resume, repeat the command with the same filters and add: {}",
            args.filter.continuation_flags(cursor)
        ));
    }
    result
}

impl Tail {
    /// Follows the stream, and reconnects with exponential backoff. A failure of the very first
    /// connection is not retried, because the endpoint is probably wrong.
    async fn run(&mut self) -> anyhow::Result<()> {
        let mut backoff = BACKOFF_MIN;
        let mut has_connected = false;
        loop {
            let reason = match self.open_stream().await {
                Ok(stream) => {
                    output::eprint_line(&format!("following the audit trail at {}", self.admin.address()));
                    backoff = BACKOFF_MIN;
                    has_connected = true;
                    match self.read_stream(stream).await? {
                        CloseReason::OutputClosed => return Ok(()),
                        CloseReason::ConnectionLost(reason) => reason,
                    }
                }
                Err(OpenError { error, is_permanent }) if is_permanent || !has_connected => return Err(error),
                Err(OpenError { error, .. }) => format!("{error:#}"),
            };
            output::eprint_line(&format!("{reason}; trying again in {} ms", backoff.as_millis()));
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn open_stream(&self) -> Result<Response, OpenError> {
        let query: Vec<_> = self.query.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        let request = self.admin.request(Method::GET, &["v1", "audit", "tail"], &query);
        let request = match &self.cursor {
            Some(cursor) => request.header("last-event-id", cursor),
            None => request,
        };
        request.open_stream().await
    }

    /// Prints the events of one connection until it closes. An error means that reconnecting would
    /// not help.
    async fn read_stream(&mut self, stream: Response) -> anyhow::Result<CloseReason> {
        let body = futures::stream::try_unfold(stream, |mut stream: Response| async move {
            let chunk = stream.chunk().await;
            chunk.map(|chunk| chunk.map(|bytes| (bytes, stream)))
        });
        let mut events = pin!(sse::events(body));
        loop {
            let message = match tokio::time::timeout(IDLE_TIMEOUT, events.next()).await {
                Ok(Some(Ok(message))) => message,
                Ok(Some(Err(error @ ReadError::Lost(_)))) => return Ok(CloseReason::ConnectionLost(error.to_string())),
                Ok(Some(Err(error))) => return Err(error.into()),
                Ok(None) => return Ok(CloseReason::ConnectionLost("the node closed the stream".to_owned())),
                Err(_) => {
                    return Ok(CloseReason::ConnectionLost(format!(
                        "received no data for {} s",
                        IDLE_TIMEOUT.as_secs()
                    )));
                }
            };
            if let Some(close_reason) = self.handle_event(message)? {
                return Ok(close_reason);
            }
        }
    }

    /// Prints an event and advances the cursor past it. Returns `Some` if the event ends the
    /// connection.
    fn handle_event(&mut self, message: Sse) -> anyhow::Result<Option<CloseReason>> {
        let data = message.data.unwrap_or_default();
        match message.event.as_deref().unwrap_or_default() {
            "entry" if !self.printer.print(&data)? => return Ok(Some(CloseReason::OutputClosed)),
            "incomplete" => output::eprint_line(&describe_incomplete(&data)),
            "discarded" => {
                let event: DiscardedEvent = serde_json::from_str(&data).context("invalid `discarded` event")?;
                warn_about_discarded(&event.records);
            }
            "problem" => return handle_problem(&data).map(Some),
            // Print nothing for events that only contain a cursor, or for event types added in
            // later releases.
            _ => {}
        }
        if let Some(id) = message.id {
            self.cursor = Some(id);
        }
        Ok(None)
    }
}

#[derive(serde::Deserialize)]
struct DiscardedEvent {
    records: Vec<LostRecords>,
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct IncompleteEvent {
    #[serde(rename = "partitions")]
    groups: Vec<u32>,
    remote_homes: Vec<RemoteHome>,
}

/// Describes an `incomplete` event, which lists the partitions whose entries the stream currently
/// lacks.
fn describe_incomplete(data: &str) -> String {
    let IncompleteEvent { mut groups, remote_homes } = serde_json::from_str(data).unwrap_or_default();
    groups.retain(|group| !remote_homes.iter().any(|home| home.partitions.contains(group)));
    let describe_remote_home = |RemoteHome { home, .. }| {
        format!(
            "this node may not read the records of home {home} (a set of partitions); to \
            follow them, use --home {home}"
        )
    };
    let mut lines: Vec<String> = remote_homes.into_iter().map(describe_remote_home).collect();
    if !groups.is_empty() {
        lines.push(format!("partitions {groups:?} are unreachable; their entries will follow when they recover"));
    }
    if lines.is_empty() { "all partitions are reachable again".to_owned() } else { lines.join("; ") }
}

/// Handles the `problem` event with which a node ends the stream. A 4xx status is permanent and is
/// returned as an error. Any other status returns [`CloseReason::ConnectionLost`], so that the
/// caller reconnects.
fn handle_problem(data: &str) -> anyhow::Result<CloseReason> {
    #[derive(serde::Deserialize)]
    struct Status {
        status: u16,
    }
    let status = serde_json::from_str(data).map_or(500, |Status { status }| status);
    let refusal = http::response_error(status, data);
    if (400..500).contains(&status) { Err(refusal) } else { Ok(CloseReason::ConnectionLost(format!("{refusal:#}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_error_ends_the_tail_and_a_server_error_does_not() {
        assert!(handle_problem(r#"{"status":404,"code":"unknown-tenant","detail":"no tenant x"}"#).is_err());
        assert!(matches!(handle_problem(r#"{"status":500,"code":"internal"}"#), Ok(CloseReason::ConnectionLost(_))));
        assert!(matches!(handle_problem("rubbish"), Ok(CloseReason::ConnectionLost(_))));
    }

    #[test]
    fn unreachable_partitions_and_their_recovery_are_reported() {
        assert!(describe_incomplete(r#"{"partitions":[3,7]}"#).contains("[3, 7]"));
        assert_eq!(describe_incomplete(r#"{"partitions":[]}"#), "all partitions are reachable again");
        let remote = r#"{"partitions":[3],"remote_homes":[{"home":"eu","partitions":[3],"endpoints":[]}]}"#;
        assert_eq!(
            describe_incomplete(remote),
            "this node may not read the records of home eu (a set of partitions); to follow them, use --home eu"
        );
    }
}
