//! `nethical monitor aggregate`: counts a tenant's decisions, exactly or with noise. Each export is
//! decided and charged like an action.

use clap::Args;
use itertools::Itertools;
use reqwest::Method;
use serde_json::json;

use nethical_client::request::id;
use nethical_protocol::decision::{Decision, Verdict};
use nethical_protocol::limits::AGGREGATE_CLOSED_AFTER_MS;
use nethical_protocol::settings::privacy::{AggregateBy, AggregateView, EPSILON_UNIT};
use nethical_protocol::time::rfc3339;

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, exit_code, stop};
use crate::when::{TimeArg, now_ns};
use crate::{fixed_point, one_of};

/// Assumed difference between this machine's clock and a node's.
const CLOCKS_APART_MS: u64 = 1_000;

/// See `nethical monitor aggregate --help`.
#[derive(Debug, Args)]
#[command(after_help = "Counts decisions of the tenant's agents, not exports. If the tenant is in mode differential, \
    every count has noise. The cluster charges its cost to the tenant's limits in the unit \
    epsilon_micros first. A denied export shows nothing and costs nothing.\n\n\
    The same --request-id, --since and --until give the same numbers again, and cost nothing \
    more.\n\n\
    Exits with 3 if the export was denied.\n\n\
    Examples:\n  nethical monitor aggregate --tenant airline --by verdict --since 1h\n  \
    nethical monitor aggregate --tenant airline --by tool --cell search_flights --cell refund \
    --since 7d --epsilon 0.5\n  \
    nethical monitor aggregate --tenant airline --by risk --since 2026-11-01 --until 2026-11-02 -o json")]
pub struct AggregateArgs {
    /// Tenant whose decisions are counted.
    #[arg(long)]
    tenant: String,
    /// Property to count by.
    #[arg(long, value_parser = one_of(AggregateBy::ALL, AggregateBy::as_str))]
    by: AggregateBy,
    /// Tool, cohort, region or rule to count separately; may be repeated. All others are counted
    /// together.
    #[arg(long = "cell", value_name = "NAME")]
    cells: Vec<String>,
    /// Count decisions from this log time on: 7d (ago), 2026-01-31, 2026-01-31T09:00, yesterday.
    #[arg(long, alias = "from", value_name = "TIME", allow_hyphen_values = true)]
    since: TimeArg,
    /// Count decisions before this log time, in the same formats; 11 seconds ago if omitted,
    /// because the window must be over.
    #[arg(long, alias = "to", value_name = "TIME", allow_hyphen_values = true)]
    until: Option<TimeArg>,
    /// Privacy cost of the export, for a tenant in mode differential; 0.5 if omitted. A higher cost
    /// means less noise.
    #[arg(long, value_name = "EPSILON", value_parser = micros)]
    epsilon: Option<u64>,
    /// Maximum contribution of one agent to all counts together, for a tenant in mode differential;
    /// 10 if omitted. A higher one means more noise.
    #[arg(long, value_name = "N")]
    per_agent: Option<u32>,
    /// Repeat the export with this request id.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Claim this approval, if policy escalated the export.
    #[arg(long, value_name = "ID")]
    approval: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: AggregateArgs, format: Format) -> anyhow::Result<()> {
    let settled_ns = now_ns().saturating_sub((AGGREGATE_CLOSED_AFTER_MS + CLOCKS_APART_MS) * 1_000_000);
    let (since, until) = (args.since.at_ns, args.until.as_ref().map_or(settled_ns, |until| until.at_ns));
    if since >= until {
        return Err(stop(Exit::Usage, "--since must be before --until, which is 11 seconds ago at the latest"));
    }
    let request_id = args.request_id.clone().unwrap_or_else(id::mint);
    let mut body = json!({
        "tenant": args.tenant,
        "by": args.by,
        "cells": args.cells,
        "from_ns": since,
        "to_ns": until,
        "request_id": request_id,
        "approval": args.approval.clone().unwrap_or_default(),
    });
    if let Some(micros) = args.epsilon {
        body["epsilon_micros"] = micros.into();
    }
    if let Some(most) = args.per_agent {
        body["per_agent_max"] = most.into();
    }
    let request = args.endpoint.connect()?.request(Method::POST, &["v1", "aggregates"], &[]).body(&body);
    let window = window(since, until);
    let answer = request.decided().await.inspect_err(|error| {
        if exit_code(error) == Exit::Unknown as u8 {
            output::remark(&format!("ask again with --request-id {request_id} {window}"));
        }
    })?;
    match serde_json::from_value::<Decision>(answer.clone()) {
        Ok(denied) => Err(denial(&denied, &window)),
        Err(_) => print(&serde_json::from_value(answer)?, format),
    }
}

/// Returns the flags that select the same window again.
fn window(since: u64, until: u64) -> String {
    format!("--since {} --until {}", rfc3339(since), rfc3339(until))
}

fn denial(denied: &Decision, window: &str) -> anyhow::Error {
    let wait = denied.retry_after_ms.map(|wait_ms| format!("; there is capacity in {} s", wait_ms.div_ceil(1_000)));
    let next = denied.approval.as_ref().filter(|_| denied.verdict == Verdict::Escalate).map(|approval| {
        let id = approval.id;
        format!("; after `nethical approval approve {id}` export the same with --approval {id} {window}")
    });
    let message = format!(
        "{}: nothing was exported and nothing charged: {}{}{}",
        denied.verdict.as_str(),
        denied.reasons.iter().map(|reason| &reason.detail).join("; "),
        wait.unwrap_or_default(),
        next.unwrap_or_default()
    );
    stop(Exit::Refused, message)
}

fn print(view: &AggregateView, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        return output::print_json(view);
    }
    let by = view.by.as_str().to_uppercase();
    let mut table = match view.noise {
        None => output::table(&[&by, "DECISIONS"]),
        Some(_) => output::table(&[&by, "DECISIONS", "95 % WITHIN"]),
    };
    for cell in &view.cells {
        let mut row = vec![cell.cell.clone(), cell.count.to_string()];
        if let Some(noise) = view.noise {
            let half = i64::try_from(noise.half_width_95).unwrap_or(i64::MAX);
            row.push(format!("{} to {}", cell.count.saturating_sub(half), cell.count.saturating_add(half)));
        }
        table.add_row(row);
    }
    output::print_table(&table, "no cells")?;
    let id = view.decision.decision_id;
    let description = match view.noise {
        None => format!("exact; recorded as {id}"),
        Some(noise) => format!(
            "discrete Laplace noise of scale {}.{:03} in each cell, for ε {}; one agent adds {} at most; recorded as {id}",
            noise.scale_thousandths / 1_000,
            noise.scale_thousandths % 1_000,
            epsilon(noise.epsilon_micros),
            noise.per_agent_max,
        ),
    };
    output::remark(&description);
    for quota in view.decision.quota.iter().filter(|quota| quota.unit == EPSILON_UNIT) {
        output::remark(&format!(
            "limit {}: ε {} of {} left",
            quota.limit,
            epsilon(quota.remaining),
            epsilon(quota.cap)
        ));
    }
    Ok(())
}

/// Formats micros of epsilon: 500_000 → `0.5`.
fn epsilon(micros: u64) -> String {
    let text = format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Parses epsilon into micros without a float: `0.5` → 500_000.
fn micros(text: &str) -> Result<u64, &'static str> {
    fixed_point(text, 6).ok_or("write ε with up to six digits behind the point, such as 0.5")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epsilon_is_read_and_told_without_rounding() {
        for (text, read, expected) in [
            ("0.5", 500_000, "0.5"),
            ("1", 1_000_000, "1"),
            ("0.000001", 1, "0.000001"),
            ("10.25", 10_250_000, "10.25"),
        ] {
            assert_eq!(micros(text), Ok(read), "{text}");
            assert_eq!(epsilon(read), expected);
        }
        for wrong in ["", ".5", "5.", "-1", "0.0000001", "1e3", "0,5", "1.2.3", "9999999"] {
            assert!(micros(wrong).is_err(), "{wrong}");
        }
        assert_eq!(epsilon(0), "0");
    }

    #[test]
    fn asking_again_names_the_same_window() {
        let shown = window(1_000_000_001, 2_000_000_000);
        assert_eq!(shown, "--since 1970-01-01T00:00:01.000000001Z --until 1970-01-01T00:00:02Z");
        assert_eq!("1970-01-01T00:00:01.000000001Z".parse().map(|since: TimeArg| since.at_ns), Ok(1_000_000_001));
    }
}
