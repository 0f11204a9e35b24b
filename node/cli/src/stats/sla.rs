//! `nethical stats sla`: compares each tenant's availability and latency with its service level
//! objective (SLO), using measurements from all nodes.

use clap::Args;
use itertools::Itertools;

use nethical_protocol::api::GetSla;
use nethical_protocol::settings::sla::{SlaList, SlaQuery, SlaScope, SlaStatus, SlaTargets, SlaView};

use crate::connect::endpoint::EndpointArgs;
use crate::fixed_point;
use crate::output::{self, Exit, Format, or_dash, stop};

/// See `nethical stats sla --help`.
#[derive(Debug, Args)]
#[command(after_help = "Compares availability over the last 30 days, and latency over the last hour, with the \
    tenant's SLO targets. Set the targets with `nethical tenant put --sla`. Each node's measurements reset when it \
    restarts.\n\n\
    Exits with 10 if availability or latency misses its target.\n\n\
    Examples:\n  nethical stats sla\n  nethical stats sla airline\n  nethical stats sla airline --local -o json")]
pub struct SlaArgs {
    /// Show only this tenant, with details for each time window. Default: all tenants.
    tenant: Option<String>,
    /// Count only the requests served by the node at --endpoint, instead of the whole cluster.
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: SlaArgs, format: Format) -> anyhow::Result<()> {
    let list = all(&args).await?;
    format.print(&list, || print(&list))?;
    if format == Format::Table && args.tenant.is_some() {
        list.tenants.iter().try_for_each(print_windows)?;
    }
    if !list.missing_nodes.is_empty() {
        output::remark(&format!(
            "nodes {:?} did not respond: the requests that they served are not counted",
            list.missing_nodes
        ));
    }
    let broken =
        list.tenants.iter().filter(|view| view.status == SlaStatus::Breached).map(|view| &view.tenant).join(", ");
    if broken.is_empty() {
        Ok(())
    } else {
        Err(stop(
            Exit::Unhealthy,
            format!(
                "SLO breached for {broken}: the \
        availability or latency target was missed"
            ),
        ))
    }
}

/// Fetches all pages and merges them.
async fn all(args: &SlaArgs) -> anyhow::Result<SlaList> {
    let admin = args.endpoint.connect()?;
    let scope = if args.local { SlaScope::Node } else { SlaScope::All };
    let mut list = SlaList::default();
    let mut cursor = None;
    loop {
        let query = SlaQuery { tenant: args.tenant.clone(), scope, cursor };
        let page = admin.call(GetSla { query }).await?;
        list.tenants.extend(page.tenants);
        list.nodes = page.nodes;
        list.missing_nodes.extend(page.missing_nodes);
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    list.missing_nodes.sort_unstable();
    list.missing_nodes.dedup();
    Ok(list)
}

fn print(list: &SlaList) -> anyhow::Result<()> {
    let header = ["TENANT", "STATUS", "AVAILABLE", "TARGET", "BUDGET USED", "BURN 1H", "BURN 5M", "P95", "P99"];
    let rows = list.tenants.iter().map(|view| {
        let hour = view.windows.get(1);
        let month = view.windows.get(2);
        row![
            view.tenant,
            view.status.as_str(),
            or_dash(month.and_then(|window| window.availability_ppm).map(percent)),
            percent(view.targets.availability_ppm),
            output::percent(view.budget.used_permille),
            times(view.budget.burn_1h_permille),
            times(view.budget.burn_5m_permille),
            of(hour.and_then(|window| window.p95_us), view.targets.p95_ms),
            of(hour.and_then(|window| window.p99_us), view.targets.p99_ms)
        ]
    });
    output::print_rows(&header, rows, "no requests have been served yet")
}

fn print_windows(view: &SlaView) -> anyhow::Result<()> {
    output::print_line("")?;
    let header = ["WINDOW", "COUNTED", "ANSWERED", "FAILED", "AVAILABLE", "P50", "P95", "P99"];
    let rows = view.windows.iter().map(|window| {
        row![
            seconds(window.window_s),
            seconds(window.counted_s),
            window.answered,
            window.failed,
            or_dash(window.availability_ppm.map(percent)),
            millis(window.p50_us),
            millis(window.p95_us),
            millis(window.p99_us)
        ]
    });
    output::print_rows(&header, rows, "")
}

/// Formats parts per million as a percentage. For example, 999_500 becomes `99.9500 %`.
fn percent(ppm: u32) -> String {
    format!("{}.{:04} %", ppm / 10_000, ppm % 10_000)
}

/// Formats thousandths as a multiplier. For example, 14_400 becomes `14.4x`.
fn times(permille: u64) -> String {
    format!("{}.{}x", permille / 1_000, permille % 1_000 / 100)
}

fn of(us: Option<u64>, target_ms: u32) -> String {
    format!("{} of {target_ms} ms", millis(us))
}

/// Formats microseconds as milliseconds with one decimal, rounded up.
fn millis(us: Option<u64>) -> String {
    us.map_or("-".to_owned(), |us| format!("{}.{}", us.div_ceil(100) / 10, us.div_ceil(100) % 10))
}

/// Formats a number of seconds using its two largest units, such as `30d`, `1h 5m` or `42s`.
fn seconds(seconds: u64) -> String {
    let parts = [(seconds / 86_400, "d"), (seconds / 3_600 % 24, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let messages = parts
        .iter()
        .skip_while(|(count, _)| *count == 0)
        .take(2)
        .filter(|(count, _)| *count > 0)
        .map(|(count, unit)| format!("{count}{unit}"))
        .join(" ");
    if messages.is_empty() { "0s".to_owned() } else { messages }
}

/// Parses SLO targets such as `99.95,150,400`: the availability in percent, followed by the p95 and
/// p99 latencies in milliseconds. The availability is converted to parts per million without
/// floating-point rounding.
///
/// # Errors
/// Returns a message for the user if the text is malformed or the targets are invalid.
pub fn targets(text: &str) -> Result<SlaTargets, String> {
    let invalid = || "expected PERCENT,P95,P99 such as 99.9,200,500".to_owned();
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    let [percent, p95, p99] = parts[..] else { return Err(invalid()) };
    let availability_ppm =
        fixed_point(percent, 4).ok_or("PERCENT must have at most four decimal places, such as 99.9")?;
    let number = |text: &str| text.parse::<u32>().map_err(|_| invalid());
    let targets = SlaTargets { availability_ppm, p95_ms: number(p95)?, p99_ms: number(p99)? };
    targets.check().map_err(|problem| problem.detail)?;
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slo_targets_are_parsed_without_rounding() {
        let read = |text| targets(text).map(|t| (t.availability_ppm, t.p95_ms, t.p99_ms));
        assert_eq!(read("99.95,150,400"), Ok((999_500, 150, 400)));
        assert_eq!(read("99, 1, 1"), Ok((990_000, 1, 1)));
        for invalid in
            ["", "99.9", "100,200,500", "99.99999,1,2", "-1,1,2", "99.9,500,200", "99.9,0,1", ".5,1,2", "9999,1,2"]
        {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn numbers_are_formatted_in_human_readable_units() {
        assert_eq!((percent(999_500).as_str(), times(14_400).as_str()), ("99.9500 %", "14.4x"));
        assert_eq!((millis(Some(1_201)).as_str(), millis(None).as_str()), ("1.3", "-"));
        let shown = [0, 42, 300, 3_900, 2_592_000, 86_401].map(seconds);
        assert_eq!(shown, ["0s", "42s", "5m", "1h 5m", "30d", "1d"]);
    }
}
