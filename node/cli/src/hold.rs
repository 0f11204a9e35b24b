//! `nethical hold`: lists all holds in force, and places and lifts those on more than one
//! agent.

use clap::{Args, Subcommand};

use nethical_protocol::api::{ActiveHoldView, HoldQuery, HoldView, LiftHold, ListHolds, PlaceHold};
use nethical_protocol::control::{HoldScope, HoldSpec};

use super::agent::{HoldArgs, print_warning, require_lifted, state_of};
use crate::connect::endpoint::{EndpointArgs, PageArgs};
use crate::connect::homes::page_of_all;
use crate::output::{self, Exit, Format, require_acknowledged, stop};
use crate::when::time;

/// Stop tenants, cohorts, tools, sessions, regions or the whole cluster, and release them.
#[derive(Debug, Subcommand)]
pub enum HoldCommand {
    /// Place a hold: stop all actions in its scope.
    #[command(after_help = "Once the hold is acknowledged, no node allows an action in its scope that is submitted \
        afterwards. A hold on a region holds actions that name the region. It also holds \
        actions that name none, if their agent's leader is there.\n\n\
        If nobody has ever acted in the scope, the command places nothing and exits with 5. \
        --allow-unmatched places the hold anyway. Exits with 4 while the hold is pending.\n\n\
        Examples:\n  nethical hold place --tenant bank --session task-17 --reason 'runs wild'\n  \
        nethical hold place --region eu-west-1 --ttl 10m\n  nethical hold place --tenant bank --tool transfer --effect restrict\n  \
        nethical hold place --all --approvers 2 --approver-names ann,ben,cy --reason 'kill switch'")]
    Place {
        #[command(flatten)]
        scope: ScopeArgs,
        #[command(flatten)]
        hold: HoldArgs,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Lift the holds on a scope.
    #[command(after_help = "If the hold needs several approvers, each of them runs this once.\n\n\
        Exits with 3 until none is missing, and with 5 if nothing is held.\n\n\
        Examples:\n  nethical hold lift --tenant bank --session task-17\n  nethical hold lift --all --approver ann")]
    Lift {
        #[command(flatten)]
        scope: ScopeArgs,
        /// Name of the person who asks for the release.
        #[arg(long, env = "NETHICAL_APPROVER", default_value = "", value_name = "NAME")]
        approver: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// List the holds in force, including automatic ones and those on single agents.
    #[command(after_help = "Asks every partition. Exits with 10 if one did not answer. Holds on its agents are \
        missing.\n\n\
        Examples:\n  nethical hold list\n  nethical hold list --tenant airline -o json")]
    List(PageArgs),
}

/// The scope of a hold.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// Hold everything in the cluster.
    #[arg(long, conflicts_with_all = ["tenant", "region"])]
    all: bool,
    /// Hold this tenant, or the part of it that another flag names.
    #[arg(long)]
    tenant: Option<String>,
    /// Hold this cohort of the tenant.
    #[arg(long, requires = "tenant", group = "part")]
    cohort: Option<String>,
    /// Hold this action name of the tenant.
    #[arg(long, requires = "tenant", group = "part")]
    tool: Option<String>,
    /// Hold this session of the tenant.
    #[arg(long, requires = "tenant", group = "part")]
    session: Option<String>,
    /// Hold this region, for the tenant or for all tenants.
    #[arg(long, group = "part")]
    region: Option<String>,
}

/// Runs the command.
pub async fn run(command: HoldCommand, format: Format) -> anyhow::Result<()> {
    match command {
        HoldCommand::Place { scope, hold, endpoint } => {
            let HoldArgs { reason, by, allow_unmatched, ttl_s, effect, approvers, approver_names } = hold;
            let body = HoldSpec {
                reason,
                by,
                allow_unmatched,
                ttl_s,
                effect,
                approvers,
                approver_names,
                ..HoldSpec::new(scope_of(scope)?)
            };
            let view = endpoint.call(PlaceHold { body }).await?;
            print(&view, "placed", format)?;
            print_warning(&view);
            require_acknowledged(&view.ack)
        }
        HoldCommand::Lift { scope, approver, endpoint } => {
            let body = HoldSpec { approver, ..HoldSpec::new(scope_of(scope)?) };
            let view = endpoint.call(LiftHold { body }).await?;
            print(&view, "release", format)?;
            require_acknowledged(&view.ack)?;
            require_lifted(&view)
        }
        HoldCommand::List(args) => list(args, format).await,
    }
}

async fn list(args: PageArgs, format: Format) -> anyhow::Result<()> {
    let query = HoldQuery { tenant: args.tenant, limit: Some(args.limit as usize), ..HoldQuery::default() };
    let ask = |home, cursor| args.endpoint.call(ListHolds { query: HoldQuery { home, cursor, ..query.clone() } });
    let found = page_of_all(args.cursor, ask).await?;
    let header = ["HELD", "EFFECT", "SINCE", "UNTIL", "BY", "WHY", "ENFORCED"];
    format.list(&found, &header, found.holds.iter().map(row), "nothing is held")?;
    output::print_next_page_hint(found.cursor.as_deref(), format);
    output::require_answers("partitions", &found.missing_partitions, "the agents that they hold are missing")
}

fn row(held: &ActiveHoldView) -> [String; 7] {
    let unknown = || "unknown".to_owned();
    let enforced = match held.awaiting.as_slice() {
        [] => "everywhere".to_owned(),
        groups => format!("not yet by partitions {groups:?}"),
    };
    row![
        held.scope,
        held.effect.as_str(),
        held.since_ns.map_or_else(unknown, time),
        held.until_ns.map_or_else(|| "released".to_owned(), time),
        if held.automatic { "a rule".to_owned() } else { held.by.clone() },
        held.body_state.as_ref().map_or_else(|| held.reason.clone(), |state| format!("({state}) {}", held.reason)),
        enforced
    ]
}

fn scope_of(args: ScopeArgs) -> anyhow::Result<HoldScope> {
    let ScopeArgs { all, tenant, cohort, tool, session, region } = args;
    let none = || stop(Exit::Usage, "say what to hold: --all, --tenant, --region …");
    if all {
        return Ok(HoldScope::All);
    }
    if let Some(region) = region {
        return Ok(HoldScope::Region { tenant: tenant.unwrap_or_default(), region });
    }
    let tenant = tenant.ok_or_else(none)?;
    Ok(match (cohort, tool, session) {
        (Some(cohort), _, _) => HoldScope::Cohort { tenant, cohort },
        (_, Some(tool), _) => HoldScope::Tool { tenant, tool },
        (_, _, Some(session)) => HoldScope::Session { tenant, session },
        _ => HoldScope::Tenant { tenant },
    })
}

fn print(view: &HoldView, what: &str, format: Format) -> anyhow::Result<()> {
    let state = state_of(&view.ack);
    let revision = view.ack.revision;
    format.line(view, &format!("{what}: {state} (control revision {revision})"))
}
