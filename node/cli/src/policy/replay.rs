//! `nethical policy replay`: re-evaluates recorded decisions against a candidate bundle and lists
//! the verdicts that would change. Results are streamed page by page.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;

use nethical_protocol::api::{GetStatus, ReplayPage, ReplayPolicy, ReplayQuery, SkippedDecision, VerdictChange};

use super::layer;
use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, exit_error};
use crate::time_args::{TimeArg, now_ns};

/// The text that follows the options in `nethical policy replay --help`.
pub const HELP: &str = "Evaluates recorded actions with the given policy file, and compares the results with the \
    original policy verdicts. Holds (kill switches), limits and risk scores are not evaluated again.\n\n\
    With -o json, the output is one JSON object per line: any number of verdict_change and skipped_decision \
    objects, followed by a summary.\n\n\
    Examples:\n  nethical policy replay --bundle airline.cedar --since 24h\n  \
    nethical policy replay --bundle airline.cedar --since 2026-11-01 --until 2026-11-02 -o json";

#[derive(Debug, Args)]
pub struct ReplayArgs {
    /// File with the Cedar policies to try on past actions.
    #[arg(long, value_name = "FILE")]
    bundle: PathBuf,
    /// Replay decisions since this time, such as 24h (ago), 2026-01-31, 2026-01-31T09:00 or
    /// yesterday. Default: all decisions.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<TimeArg>,
    /// Replay decisions up to this time, in the same formats as --since. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<TimeArg>,
    /// Replay only this tenant's decisions, and treat the --bundle file as that tenant's policies
    /// instead of the cluster-wide policies.
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The totals of a replay.
#[derive(Debug, Default, Serialize)]
struct Summary {
    decisions: u64,
    unchanged: u64,
    changed: u64,
    skipped: u64,
}

/// One line of `-o json`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Line<'a> {
    VerdictChange(&'a VerdictChange),
    SkippedDecision(&'a SkippedDecision),
    Summary(&'a Summary),
}

/// Replays the decisions in the requested time range, page by page.
pub async fn run(args: ReplayArgs, format: Format) -> anyhow::Result<()> {
    let text = super::read_policy_file(&args.bundle)?;
    let from = args.since.map_or(0, |since| since.at_ns);
    let to = args.until.map_or_else(now_ns, |until| until.at_ns);
    if from > to {
        return Err(exit_error(Exit::Usage, "--since is later than --until"));
    }
    let admin = args.endpoint.connect()?;
    // Fetch the sizes of the audit logs for the progress bar. Errors are ignored, because a
    // credential that is limited to one tenant may not read these sizes.
    let groups = admin.call(GetStatus {}).await.map(|status| status.groups).unwrap_or_default();
    let log_sizes: BTreeMap<u32, u64> = groups.iter().map(|group| (group.id, group.leaves)).collect();
    let bar = output::progress_bar(log_sizes.values().sum(), "replaying");
    let mut summary = Summary::default();
    let mut cursor = None;
    let last_page = loop {
        let query = ReplayQuery { from_ns: from, to_ns: to, cursor, tenant: args.tenant.clone() };
        let page = admin.call(ReplayPolicy { query, body: text.clone() }).await?;
        process_page(&page, &mut summary, &bar, format)?;
        let Some(next) = page.cursor.clone() else { break page };
        bar.set_position(records_before(&log_sizes, &next));
        cursor = Some(next);
    };
    bar.finish_and_clear();
    output::warn_of_lost_records(&last_page.lost_records);
    output::warn_of_lost_partitions(&last_page.lost_partitions);
    output::eprint_line(&format!("replayed with {}", layer::describe_base(last_page.base.as_ref())));
    if summary.decisions == 0 {
        output::eprint_line("warning: no decision was replayed, so the result says nothing about the bundle");
    }
    print(&Line::Summary(&summary), format)
}

/// Returns the number of audit records before `cursor`, for the progress bar. A cursor is an era,
/// a partition id and a record's index in that partition's audit log, separated by dots.
fn records_before(log_sizes: &BTreeMap<u32, u64>, cursor: &str) -> u64 {
    let [_, group, leaf_index] = cursor.split('.').collect::<Vec<_>>()[..] else { return 0 };
    let (group, leaf_index): (u32, u64) = group.parse().ok().zip(leaf_index.parse().ok()).unwrap_or_default();
    log_sizes.range(..group).map(|(_, size)| size).sum::<u64>() + leaf_index
}

fn process_page(page: &ReplayPage, summary: &mut Summary, bar: &ProgressBar, format: Format) -> anyhow::Result<()> {
    summary.decisions += page.decisions;
    summary.unchanged += page.unchanged;
    summary.changed += page.changed.len() as u64;
    summary.skipped += page.skipped.len() as u64;
    bar.suspend(|| {
        page.changed.iter().try_for_each(|change| print(&Line::VerdictChange(change), format))?;
        page.skipped.iter().try_for_each(|skipped| print(&Line::SkippedDecision(skipped), format))
    })
}

fn print(line: &Line<'_>, format: Format) -> anyhow::Result<()> {
    output::print_line(&match line {
        _ if format == Format::Json => serde_json::to_string(line)?,
        Line::VerdictChange(VerdictChange {
            decision_id,
            tenant,
            agent,
            action,
            recorded,
            candidate,
            rules,
            decided,
            ..
        }) => format!(
            "{decision_id}  {} -> {}  {tenant}/{agent} {action}  (final verdict was {}; candidate rules: {})",
            recorded.as_str(),
            candidate.as_str(),
            decided.as_str(),
            rules.join(", ")
        ),
        Line::SkippedDecision(skipped) => format!("{}  cannot be replayed: {}", skipped.decision_id, skipped.reason),
        Line::Summary(Summary { decisions, unchanged, changed, skipped }) => {
            format!("{decisions} decisions: {changed} would change, {unchanged} unchanged, {skipped} skipped")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_follows_the_cursor() {
        let leaves = BTreeMap::from([(2, 100), (3, 50)]);
        assert_eq!(
            [records_before(&leaves, "1.2.7"), records_before(&leaves, "1.3.7"), records_before(&leaves, "rubbish")],
            [7, 107, 0]
        );
    }
}
