//! `nethical hold`: the kill switch. The command lists all active holds, and places and lifts holds
//! whose scope is wider than one agent.

use clap::{Args, Subcommand};

use nethical_protocol::api::{ActiveHoldView, HoldQuery, HoldView, LiftHold, ListHolds, PlaceHold};
use nethical_protocol::control::{HoldScope, HoldSpec};

use super::agent::{HoldArgs, ack_label, print_hold_warnings, release_label, require_lifted};
use crate::connect::endpoint::{EndpointArgs, PageArgs};
use crate::connect::homes::fetch_across_homes;
use crate::output::{self, Exit, Format, exit_error, require_acknowledged};
use crate::time_args::format_time;

/// Kill switch: stop a tenant, tool, user, session, region or cluster.
#[derive(Debug, Subcommand)]
pub enum HoldCommand {
    /// Place a hold (kill switch) to stop all matching agent actions.
    #[command(after_help = "The flags select the hold's scope: the actions that it stops. Once the whole cluster has \
        confirmed the hold, every node blocks or restricts new actions in that scope, depending on --effect. A hold on \
        a region applies to actions that specify that region. If an action specifies no region, the region of the node \
        that decides the action is used. That node is the leader of the agent's partition.\n\n\
        To catch mistyped names, the command does nothing and exits with 5 if no matching action was ever submitted. \
        Use --allow-unmatched to place the hold anyway. Exits with 4 if part of the cluster has not yet confirmed that \
        it enforces the hold.\n\n\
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
    /// Lift a hold (kill switch), such as one on a tenant or a tool.
    #[command(after_help = "If lifting the hold requires several approvers, each approver runs this command once.\n\n\
        Exits with 3 if more approvals are needed, and with 5 if no hold matches the flags that you gave.\n\n\
        Examples:\n  nethical hold lift --tenant bank --session task-17\n  nethical hold lift --all --approver ann")]
    Lift {
        #[command(flatten)]
        scope: ScopeArgs,
        /// Name of the person who approves lifting the hold (kill switch).
        #[arg(long, env = "NETHICAL_APPROVER", default_value = "", value_name = "NAME")]
        approver: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// List active holds (kill switches) and agent quarantines.
    #[command(after_help = "The list includes holds that Nethical placed automatically. Exits with 10 if a partition \
        (a shard of the cluster) did not respond. Holds on the agents in that partition are then missing from the \
        list.\n\n\
        Examples:\n  nethical hold list\n  nethical hold list --tenant airline -o json")]
    List(PageArgs),
}

/// The flags that select the scope of a hold.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// Select the actions of all agents in all tenants.
    #[arg(long, conflicts_with_all = ["tenant", "region"])]
    all: bool,
    /// Select the actions of this tenant's agents. To select only some of them, add --cohort,
    /// --tool, --user, --session or --region.
    #[arg(long)]
    tenant: Option<String>,
    /// Select only the tenant's agents in this cohort (a label for a group of agents).
    #[arg(long, requires = "tenant", group = "part")]
    cohort: Option<String>,
    /// Select only the tenant's actions with this name, such as the calls to one tool.
    #[arg(long, requires = "tenant", group = "part")]
    tool: Option<String>,
    /// Select only the tenant's actions with this session id.
    #[arg(long, requires = "tenant", group = "part")]
    session: Option<String>,
    /// Select only the tenant's actions for the user with this id.
    #[arg(long, requires = "tenant", group = "part")]
    user: Option<String>,
    /// Select the actions in this region. Without --tenant, this covers all tenants.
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
                ..HoldSpec::new(parse_scope(scope)?)
            };
            let view = endpoint.call(PlaceHold { body }).await?;
            print(&view, "placed", ack_label(&view.ack), format)?;
            print_hold_warnings(&view);
            require_acknowledged(&view.ack)
        }
        HoldCommand::Lift { scope, approver, endpoint } => {
            let body = HoldSpec { approver, ..HoldSpec::new(parse_scope(scope)?) };
            let view = endpoint.call(LiftHold { body }).await?;
            print(&view, "release", release_label(&view), format)?;
            require_acknowledged(&view.ack)?;
            require_lifted(&view)
        }
        HoldCommand::List(args) => list(args, format).await,
    }
}

async fn list(args: PageArgs, format: Format) -> anyhow::Result<()> {
    let query = HoldQuery { tenant: args.tenant, limit: Some(args.limit as usize), ..HoldQuery::default() };
    let fetch_page =
        |home, cursor| args.endpoint.call(ListHolds { query: HoldQuery { home, cursor, ..query.clone() } });
    let hold_list = fetch_across_homes(args.cursor, fetch_page).await?;
    let header = ["HELD", "EFFECT", "SINCE", "EXPIRES", "BY", "REASON", "ENFORCED"];
    format.list(&hold_list, &header, hold_list.holds.iter().map(hold_row), "no active holds")?;
    output::print_next_page_hint(hold_list.cursor.as_deref(), format);
    output::require_responses(
        "partitions",
        &hold_list.missing_partitions,
        "holds on the agents of those partitions are \
        missing from this list",
    )
}

fn hold_row(hold: &ActiveHoldView) -> [String; 7] {
    let unknown = || "unknown".to_owned();
    let enforced = match hold.awaiting.as_slice() {
        [] => "everywhere".to_owned(),
        groups => format!("not confirmed by partitions {groups:?}"),
    };
    row![
        hold.scope,
        hold.effect.as_str(),
        hold.since_ns.map_or_else(unknown, format_time),
        hold.until_ns.map_or_else(|| "never".to_owned(), format_time),
        if hold.automatic { "a rule".to_owned() } else { hold.by.clone() },
        match hold.body_state {
            Some(state) => format!("({}) {}", state.as_str(), hold.reason),
            None => hold.reason.clone(),
        },
        enforced
    ]
}

/// Converts the flags to a scope. Clap ensures that at most one flag narrows down the tenant.
fn parse_scope(args: ScopeArgs) -> anyhow::Result<HoldScope> {
    let ScopeArgs { all, tenant, cohort, tool, session, user, region } = args;
    let missing_scope =
        || exit_error(Exit::Usage, "specify which actions the hold covers with --all, --tenant or --region");
    if all {
        return Ok(HoldScope::All);
    }
    if let Some(region) = region {
        return Ok(HoldScope::Region { tenant: tenant.unwrap_or_default(), region });
    }
    let tenant = tenant.ok_or_else(missing_scope)?;
    Ok(match (cohort, tool, session, user) {
        (Some(cohort), ..) => HoldScope::Cohort { tenant, cohort },
        (_, Some(tool), ..) => HoldScope::Tool { tenant, tool },
        (.., Some(session), _) => HoldScope::Session { tenant, session },
        (.., Some(user)) => HoldScope::User { tenant, user },
        _ => HoldScope::Tenant { tenant },
    })
}

fn print(view: &HoldView, description: &str, state: &str, format: Format) -> anyhow::Result<()> {
    let revision = view.ack.revision;
    format.line(view, &format!("{description}: {state} (control revision {revision})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_without_a_ttl_is_listed_as_never_expiring() {
        let hold = serde_json::json!({ "scope": "all", "effect": "block" });
        let hold: ActiveHoldView = serde_json::from_value(hold).expect("a hold");
        assert_eq!(hold_row(&hold)[3], "never");
    }
}
