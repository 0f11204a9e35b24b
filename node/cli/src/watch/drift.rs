//! `nethical monitor drift`: shows drift in the risk scores of each cohort.

use clap::Args;

use nethical_protocol::api::{DriftQuery, DriftView, ListDrift};

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Format};
use crate::when::time;

/// See `nethical monitor drift --help`.
#[derive(Debug, Args)]
#[command(after_help = "Asks every node and changes nothing. The levels are learning, steady, notice, warning and \
    critical. From notice on, there is also an alarm (`nethical monitor alarm list`).\n\n\
    A cohort's baseline forms in its first hour or so, and follows slow changes. A node forgets \
    it when it restarts.\n\n\
    Exits with 10 if a node did not answer. What only that node has seen is missing.\n\n\
    Examples:\n  nethical monitor drift\n  nethical monitor drift airline\n  \
    nethical monitor drift airline --cohort beta -o json")]
pub struct DriftArgs {
    /// Show only the cohorts of this tenant.
    pub tenant: Option<String>,
    /// Show only the tenant's cohort of this name.
    #[arg(long, requires = "tenant")]
    pub cohort: Option<String>,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: DriftArgs, format: Format) -> anyhow::Result<()> {
    let query = DriftQuery { tenant: args.tenant, cohort: args.cohort };
    let found = args.endpoint.call(ListDrift { query }).await?;
    let header = ["TENANT", "COHORT", "LEVEL", "SAMPLES", "BASELINE", "PSI", "KL", "JS", "SINCE"];
    format.list(&found, &header, found.cohorts.iter().map(row), "no decisions seen")?;
    output::require_answers("nodes", &found.awaiting, "what they have seen is missing")
}

fn row(view: &DriftView) -> [String; 9] {
    let DriftView { tenant, drift, .. } = view;
    let thousandths = |of: u32| format!("{}.{:03}", of / 1_000, of % 1_000);
    row![
        tenant,
        if drift.cohort.is_empty() { "(none)".to_owned() } else { drift.cohort.clone() },
        drift.level,
        drift.samples,
        drift.baseline,
        thousandths(drift.psi),
        thousandths(drift.kl),
        thousandths(drift.js),
        time(drift.since_ns)
    ]
}
