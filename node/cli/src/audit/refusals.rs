//! `nethical audit refusals`: shows the calls that doors refused.

use clap::Args;

use nethical_protocol::api::{ListRefusals, RefusalQuery, RefusalView};
use nethical_protocol::limits::REFUSALS_PAGE_MAX;

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, stop};
use crate::when::time;

/// Help with examples.
pub const EXAMPLES: &str = "Refused calls are no decisions, so the audit trail does not have them. Each node remembers \
    the newest ones until it restarts, without their content.\n\n\
    Exits with 10 if a node did not answer. What it refused is missing.\n\n\
    Examples:\n  nethical audit refusals --tenant bank\n  nethical audit refusals --limit 500 -o json";

#[derive(Debug, Args)]
pub struct RefusalsArgs {
    /// Only calls of this tenant.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Maximum number of lines.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=REFUSALS_PAGE_MAX as u64))]
    pub limit: u64,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: RefusalsArgs, format: Format) -> anyhow::Result<()> {
    let query = RefusalQuery { tenant: args.tenant, limit: Some(args.limit as usize) };
    let found = args.endpoint.call(ListRefusals { query }).await?;
    if format == Format::Json {
        output::print_json(&found)?;
    } else {
        let mut table =
            output::table(&["LAST", "COUNT", "CODE", "ROUTE", "TENANT", "AGENT", "CALLER", "REQUEST", "NODE"]);
        table.add_rows(found.refusals.iter().map(row));
        output::print_table(&table, "no refused calls")?;
    }
    match found.awaiting.as_slice() {
        [] => Ok(()),
        nodes => Err(stop(Exit::Unhealthy, format!("nodes {nodes:?} did not answer: what they refused is missing"))),
    }
}

fn row(view: &RefusalView) -> [String; 9] {
    let call = &view.call;
    let caller = if call.credential.is_empty() { &call.address } else { &call.credential };
    [
        time(view.last_ns),
        view.count.to_string(),
        call.code.to_string(),
        call.route.clone(),
        call.tenant.clone(),
        call.agent.clone(),
        caller.clone(),
        call.request_id.clone(),
        view.node.to_string(),
    ]
}
