//! `nethical stats alarms`: shows unusual behaviour across many of a tenant's agents.

use nethical_protocol::api::{AlarmQuery, AlarmView, ListAlarms};

use crate::connect::endpoint::TenantArgs;
use crate::output::{self, Format};
use crate::when::time;

/// The text below the command's help.
pub const HELP: &str = "Asks every node. Alarms advise, and change no verdict. Nodes remember them until they \
    restart.\n\n\
    Exits with 10 if a node did not answer. Alarms that only it raised are missing.\n\n\
    Examples:\n  nethical stats alarms\n  nethical stats alarms --tenant airline -o json";

/// Runs the command.
pub async fn run(args: TenantArgs, format: Format) -> anyhow::Result<()> {
    let found = args.endpoint.call(ListAlarms { query: AlarmQuery { tenant: args.tenant } }).await?;
    let header = ["TENANT", "PATTERN", "SEVERITY", "AGENTS", "BASELINE", "FIRST", "LAST", "SOME OF THEM", "WHY"];
    format.list(&found, &header, found.alarms.iter().map(row), "no alarms")?;
    output::require_answers("nodes", &found.missing_nodes, "what they noticed is missing")
}

fn row(view: &AlarmView) -> [String; 9] {
    row![
        view.tenant,
        view.pattern,
        view.severity,
        view.agents,
        view.baseline,
        time(view.first_ns),
        time(view.last_ns),
        view.sample.join("\n"),
        view.explanation
    ]
}
