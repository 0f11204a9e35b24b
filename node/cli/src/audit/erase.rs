//! `nethical audit erase`: erases the records of an agent or a person by destroying their
//! encryption keys (crypto-shredding). The command waits until every key that could decrypt the
//! records is destroyed.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use clap::Args;
use itertools::Itertools;

use nethical_protocol::api::{EraseSubject, ErasureState, ErasureView, GetErasure, ListErasures};
use nethical_protocol::control::EraseSpec;

use super::{EndpointArgs, format_time_ms};
use crate::connect::http::AdminClient;
use crate::connect::user_presence::prompt_confirmation;
use crate::output::{self, Exit, Format, exit_error};
use crate::time_args;

/// Interval for polling the progress of an erasure.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("subject").args(["agent", "person"]).required(true)))]
pub struct EraseArgs {
    /// Tenant that owns the records.
    #[arg(long)]
    tenant: String,
    /// Erase the audit records of the agent with this name.
    #[arg(long)]
    agent: Option<String>,
    /// Erase the audit records about this person. Give the value that agents sent in the
    /// `context.user` or `context.data_subject` field of their actions.
    #[arg(long)]
    person: Option<String>,
    /// Reason for the erasure. It is stored unencrypted, so do not include personal data.
    #[arg(long, default_value = "")]
    reason: String,
    /// Show how many records match, what stays readable and which legal holds prevent the erasure,
    /// without erasing anything.
    #[arg(long)]
    dry_run: bool,
    /// Skip the preview and the confirmation prompt, which appear only in a terminal.
    #[arg(long)]
    yes: bool,
    /// Destroy the keys even if no matching record is found, for example because the records are
    /// older than the search reaches.
    #[arg(long)]
    allow_unmatched: bool,
    /// How long to wait until all encryption keys for the records are destroyed, such as 60 or 2m.
    /// With 0, the command returns as soon as the records are unreadable.
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = time_args::parse_seconds)]
    wait: u64,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

#[derive(Debug, Args)]
pub struct ErasuresArgs {
    /// Show only the erasure with this id.
    #[arg(value_name = "ID")]
    id: Option<u64>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs `audit erase`.
pub async fn run(args: EraseArgs, format: Format) -> anyhow::Result<()> {
    let agent = args.agent.unwrap_or_default();
    let person = args.person.unwrap_or_default();
    let body = EraseSpec {
        tenant: args.tenant,
        agent,
        person,
        reason: args.reason,
        dry_run: args.dry_run,
        allow_unmatched: args.allow_unmatched,
    };
    let client = args.endpoint.connect()?;

    let needs_confirmation =
        !args.dry_run && !args.yes && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    if needs_confirmation {
        let preview = client.call(EraseSubject { body: EraseSpec { dry_run: true, ..body.clone() } }).await?;
        if preview.already_erased {
            return wait_and_print(&client, preview, args.wait, format).await;
        }
        show_preview(&preview)?;
        if !prompt_confirmation("Erase these records? This cannot be undone.") {
            return Err(exit_error(Exit::Refused, "nothing was erased; use --yes to skip this prompt"));
        }
    }
    let view = client.call(EraseSubject { body }).await?;
    wait_and_print(&client, view, args.wait, format).await
}

/// Shows a preview on standard error before a confirmation prompt. Fails if a legal hold prevents
/// the erasure.
pub fn show_preview(preview: &ErasureView) -> anyhow::Result<()> {
    for line in summary_lines(preview) {
        output::eprint_line(&line);
    }
    if preview.blocked_by.is_empty() {
        return Ok(());
    }
    Err(exit_error(
        Exit::Failed,
        "nothing was erased; lift the legal holds first with `nethical audit legal-hold lift`",
    ))
}

/// Returns lines that describe what an erasure covers, what stays readable and what prevents it.
fn summary_lines(view: &ErasureView) -> Vec<String> {
    let records = view.records.unwrap_or(0);
    let mut lines = vec![match view.state {
        _ if view.already_erased => format!("The {} was already erased by erasure {}.", view.kind, view.id),
        ErasureState::Preview => format!("Records that would be erased: {records}"),
        ErasureState::Pending => format!("Records that are being erased: {records}"),
        _ => format!("Records erased: {records}"),
    }];
    if !view.unsearched_partitions.is_empty() {
        let partitions = view.unsearched_partitions.iter().join(", ");
        lines.push(format!("There may be more in partitions {partitions}, which were not searched completely."));
    }
    if !view.retained.is_empty() {
        lines.push("What stays readable:".to_owned());
        lines.extend(view.retained.iter().map(|line| format!("  - {line}")));
    }
    lines.extend(view.blocked_by.iter().map(|hold| format!("Blocked: {hold}")));
    lines
}

/// Shows the progress of an erasure until it completes or `wait_s` seconds have passed, then prints
/// its state. A preview is printed at once.
pub async fn wait_and_print(
    client: &AdminClient,
    mut view: ErasureView,
    wait_s: u64,
    format: Format,
) -> anyhow::Result<()> {
    if view.state == ErasureState::Preview {
        return format.line(&view, &summary_lines(&view).join("\n"));
    }

    let spinner = output::spinner("");
    let deadline = Instant::now() + Duration::from_secs(wait_s);
    while view.state != ErasureState::Erased && Instant::now() < deadline {
        spinner.set_message(describe_progress(&view));
        tokio::time::sleep(POLL_INTERVAL).await;
        let ErasureView { state, awaiting, .. } = client.call(GetErasure { id: view.id }).await?;
        view = ErasureView { state, awaiting, ..view };
    }
    spinner.finish_and_clear();

    format.print(&view, || {
        print(std::slice::from_ref(&view))?;
        output::print_line(&summary_lines(&view).join("\n"))
    })?;

    // While the state is `pending`, some records may still be readable, which is an error even with
    // `--wait 0`. In `erasing`, only the destruction of keys remains.
    match view.state {
        ErasureState::Pending => {
            let detail = format!("{}; check progress: nethical audit erasures {}", describe_progress(&view), view.id);
            Err(exit_error(Exit::Unhealthy, detail))
        }
        ErasureState::Erasing if wait_s > 0 => {
            let detail = format!(
                "the records are unreadable, but the erasure is not complete: {}; see `nethical audit erasures \
                    {}`",
                describe_progress(&view),
                view.id
            );
            Err(exit_error(Exit::Unhealthy, detail))
        }
        _ => Ok(()),
    }
}

/// Runs `audit erasures`.
pub async fn list(args: ErasuresArgs, format: Format) -> anyhow::Result<()> {
    let client = args.endpoint.connect()?;
    let erasures: Vec<ErasureView> = match args.id {
        Some(id) => vec![client.call(GetErasure { id }).await?],
        None => client.call(ListErasures {}).await?,
    };
    format.print(&erasures, || print(&erasures))?;
    Ok(())
}

fn print(erasures: &[ErasureView]) -> anyhow::Result<()> {
    let rows = erasures.iter().map(|view| {
        let subject = format!("{:.16}", view.subject);
        row![
            view.id,
            view.tenant,
            view.kind,
            subject,
            format_time_ms(view.at_ns),
            view.state.as_str(),
            describe_pending_steps(view)
        ]
    });
    output::print_rows(&["ID", "TENANT", "KIND", "SUBJECT", "REQUESTED", "STATE", "WAITING FOR"], rows, "no erasures")
}

fn describe_pending_steps(view: &ErasureView) -> String {
    let mut steps = view.awaiting.iter().map(|pending| match pending.nodes.as_slice() {
        [] => format!("partition {}: {}", pending.group, pending.step),
        nodes => format!("partition {}: {} on nodes {nodes:?}", pending.group, pending.step),
    });
    steps.join("; ")
}

fn describe_progress(view: &ErasureView) -> String {
    match view.awaiting.len() {
        0 => "all encryption keys for the erased records are destroyed".to_owned(),
        partition_count => {
            format!("{partition_count} partitions have not finished the erasure ({})", describe_pending_steps(view))
        }
    }
}
