//! `nethical alarm`: shows unusual behaviour across many of a tenant's agents.

use clap::{Args, Subcommand};

use nethical_protocol::api::{AlarmQuery, AlarmView, ListAlarms};

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, stop};
use crate::when::time;

/// Show alarms about unusual behaviour across many of a tenant's agents.
#[derive(Debug, Subcommand)]
pub enum AlarmCommand {
    /// List alarms, oldest first.
    #[command(after_help = "Asks every node. Alarms advise, and change no verdict. Nodes remember them until they \
        restart.\n\n\
        Exits with 10 if a node did not answer. Alarms that only it raised are missing.\n\n\
        Examples:\n  nethical alarm list\n  nethical alarm list --tenant airline -o json")]
    List(ListArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only the alarms of this tenant.
    #[arg(long)]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(command: AlarmCommand, format: Format) -> anyhow::Result<()> {
    let AlarmCommand::List(args) = command;
    let found = args.endpoint.call(ListAlarms { query: AlarmQuery { tenant: args.tenant } }).await?;
    if format == Format::Json {
        output::print_json(&found)?;
    } else {
        let mut table = output::table(&[
            "TENANT",
            "PATTERN",
            "SEVERITY",
            "AGENTS",
            "USUAL",
            "FIRST",
            "LAST",
            "SOME OF THEM",
            "WHY",
        ]);
        table.add_rows(found.alarms.iter().map(row));
        output::print_table(&table, "no alarms")?;
    }
    match found.awaiting.as_slice() {
        [] => Ok(()),
        nodes => Err(stop(Exit::Unhealthy, format!("nodes {nodes:?} did not answer: what they noticed is missing"))),
    }
}

fn row(view: &AlarmView) -> [String; 9] {
    [
        view.tenant.clone(),
        view.pattern.clone(),
        view.severity.to_string(),
        view.agents.to_string(),
        view.usual.to_string(),
        time(view.first_ns),
        time(view.last_ns),
        view.sample.join("\n"),
        view.explanation.clone(),
    ]
}
