//! `nethical agent`: lists, shows, quarantines and releases agents.

use clap::{Args, Subcommand};

use nethical_protocol::api::{
    AgentHoldRequest, AgentQuery, AgentSort, GetAgent, HoldView, ListAgents, ListedAgent, QuarantineAgent, ReleaseAgent,
};
use nethical_protocol::control::{AckState, ControlAck};
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::connect::endpoint::{EndpointArgs, PageArgs};
use crate::connect::homes::fetch_across_homes;
use crate::output::{self, Exit, Format, exit_error, require_acknowledged};
use crate::time_args::format_time;
use crate::{one_of, time_args};

/// List, show, quarantine and release agents.
#[derive(Debug, Subcommand)]
pub enum AgentCommand {
    /// List agents, by default with the highest risk score first.
    #[command(
        after_help = "If an agent's name was erased or its records have expired, the list shows a pseudonym (keyed \
        id) instead of the name.\n\n\
        Exits with 10 if a partition (a shard of the cluster) did not respond. The agents in that partition are then \
        missing from the list.\n\n\
        Examples:\n  nethical agent list --tenant airline\n  nethical agent list --state quarantined --sort last -o json"
    )]
    List {
        /// List only the agents in this state.
        #[arg(long, value_parser = one_of(AgentStatus::ALL, AgentStatus::as_str))]
        state: Option<AgentStatus>,
        /// Which agents to list first: those with the highest risk score, the most denied actions
        /// or the most recent action. `name` sorts alphabetically.
        #[arg(long, default_value = "risk", value_parser = one_of(AgentSort::ALL, AgentSort::as_str))]
        sort: AgentSort,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show an agent's state, risk score and action counts.
    #[command(after_help = "Example:\n  nethical agent show airline gpt-4o-airline-00")]
    Show(AgentArgs),
    /// Block or restrict all actions of an agent until it is released.
    #[command(after_help = "This is the kill switch for one agent. Once the whole cluster has confirmed the \
        quarantine, every node blocks or restricts the agent's new actions, depending on --effect.\n\n\
        To catch mistyped names, the command does nothing and exits with 5 if the agent has never submitted an action. \
        Use --allow-unmatched to quarantine the agent anyway. Exits with 4 if part of the cluster has not yet \
        confirmed that it enforces the quarantine.\n\n\
        Examples:\n  nethical agent quarantine airline bot-7 --reason 'sends cards abroad'\n  \
        nethical agent quarantine airline bot-7 --effect restrict --ttl 1h\n  \
        nethical agent quarantine airline bot-7 --approvers 2 --approver-names ann,ben,cy")]
    Quarantine {
        #[command(flatten)]
        agent: AgentArgs,
        #[command(flatten)]
        hold: HoldArgs,
    },
    /// Release an agent from quarantine, or reinstate a terminated agent.
    #[command(after_help = "If the release requires several approvers, each approver runs this command once. The \
        output shows how many approvals are still needed. After a `terminate` verdict, reinstating the agent requires \
        two approvers.\n\n\
        Exits with 3 if more approvals are needed, and with 5 if the agent is not quarantined.\n\n\
        Examples:\n  nethical agent release airline bot-7\n  nethical agent release airline bot-7 --approver ann")]
    Release {
        #[command(flatten)]
        agent: AgentArgs,
        /// Name of the person who approves releasing the agent from quarantine.
        #[arg(long, env = "NETHICAL_APPROVER", default_value = "", value_name = "NAME")]
        approver: String,
    },
}

#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub struct AgentArgs {
    /// Tenant that owns the agent. Default: the tenant of your installed hooks.
    tenant: Option<String>,
    /// Name of the agent.
    agent: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The options that `agent quarantine` and `hold place` share. Both commands place a hold (kill
/// switch), which blocks or restricts all actions in its scope.
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// Why you are stopping the agents. If you stop a single agent, the reason is stored encrypted
    /// in the audit trail. Otherwise it is stored unencrypted until the hold (kill switch) ends, so
    /// do not include personal data.
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Name of the person who is stopping the agents. Like --reason, the name is stored encrypted
    /// if you stop a single agent.
    #[arg(long, default_value = "", value_name = "NAME")]
    pub by: String,
    /// Place the hold (kill switch) even if no matching agent has ever submitted an action. By
    /// default this is refused, because a name may be mistyped.
    #[arg(long)]
    pub allow_unmatched: bool,
    /// Time until the hold (kill switch) is lifted automatically, such as 90s, 30m or 7d. With 0,
    /// it stays until someone lifts it.
    #[arg(long = "ttl", default_value = "0", value_name = "TIME", value_parser = time_args::parse_seconds)]
    pub ttl_s: u64,
    /// What happens to the agents' actions: `block` denies them, and `restrict` allows them with
    /// conditions.
    #[arg(long, default_value = "block", value_parser = one_of(HoldEffect::ALL, HoldEffect::as_str))]
    pub effect: HoldEffect,
    /// Number of different people who must approve before the hold (kill switch) can be lifted.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub approvers: u8,
    /// Names of the people who may approve lifting the hold (kill switch), separated by commas. If
    /// omitted, any approver is accepted.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub approver_names: Vec<String>,
}

/// Runs the command.
pub async fn run(command: AgentCommand, format: Format) -> anyhow::Result<()> {
    match command {
        AgentCommand::List { state, sort, page: PageArgs { tenant, cursor, limit, endpoint } } => {
            list(&endpoint, AgentQuery { tenant, home: None, state, sort, cursor, limit: Some(limit as usize) }, format)
                .await
        }
        AgentCommand::Show(args) => show(args, format).await,
        AgentCommand::Quarantine { agent: AgentArgs { tenant, agent, endpoint }, hold } => {
            let tenant = endpoint.tenant_or_default(tenant)?;
            let description = format!("quarantine of {tenant}/{agent}");
            let HoldArgs { reason, by, allow_unmatched, ttl_s, effect, approvers, approver_names } = hold;
            let approver = String::new();
            let body =
                AgentHoldRequest { reason, ttl_s, effect, approvers, approver_names, approver, by, allow_unmatched };
            let view = endpoint.call(QuarantineAgent { tenant, agent, body }).await?;
            report_hold(&view, &description, ack_label(&view.ack), format)
        }
        AgentCommand::Release { agent: AgentArgs { tenant, agent, endpoint }, approver } => {
            let tenant = endpoint.tenant_or_default(tenant)?;
            let description = format!("release of {tenant}/{agent}");
            let body = AgentHoldRequest { approver, ..Default::default() };
            let view = endpoint.call(ReleaseAgent { tenant, agent, body }).await?;
            report_hold(&view, &description, release_label(&view), format)?;
            require_lifted(&view)
        }
    }
}

async fn list(endpoint: &EndpointArgs, query: AgentQuery, format: Format) -> anyhow::Result<()> {
    let fetch_page = |home, cursor| endpoint.call(ListAgents { query: AgentQuery { home, cursor, ..query.clone() } });
    let agent_list = fetch_across_homes(query.cursor.clone(), fetch_page).await?;
    let header = ["TENANT", "AGENT", "STATE", "RISK", "ACTIONS", "DENIED", "LAST"];
    format.list(&agent_list, &header, agent_list.agents.iter().map(agent_row), "no agents")?;
    output::print_next_page_hint(agent_list.cursor.as_ref().map(|cursor| format!("'{cursor}'")).as_deref(), format);
    output::require_responses(
        "partitions",
        &agent_list.missing_partitions,
        "the agents on those partitions are missing from \
        this list",
    )
}

fn agent_row(listed: &ListedAgent) -> [String; 7] {
    let view = &listed.agent;
    row![
        view.tenant,
        view.agent,
        view.state.as_str(),
        format!("{} {}", view.risk, view.tier),
        view.actions,
        view.denied,
        format_time(listed.last_ns)
    ]
}

async fn show(args: AgentArgs, format: Format) -> anyhow::Result<()> {
    let tenant = args.endpoint.tenant_or_default(args.tenant)?;
    let view = args.endpoint.call(GetAgent { tenant, agent: args.agent }).await?;
    let header = ["TENANT", "AGENT", "STATE", "RISK", "ACTIONS", "DENIED", "VIOLATIONS"];
    let risk = format!("{} {}", view.risk, view.tier);
    let row = row![view.tenant, view.agent, view.state.as_str(), risk, view.actions, view.denied, view.violations];
    format.list(&view, &header, [row], "")?;
    if !view.known && format == Format::Table {
        output::eprint_line("this agent is unknown: it has not submitted an action, and there is no hold on it");
    }
    Ok(())
}

fn report_hold(view: &HoldView, description: &str, state: &str, format: Format) -> anyhow::Result<()> {
    let record_note = view.decision_id.map_or(String::new(), |id| format!(", recorded as {id} in the audit trail"));
    format.line(view, &format!("{description}: {state}{record_note}"))?;
    print_hold_warnings(view);
    require_acknowledged(&view.ack)
}

/// Returns the status label for an administrative change, such as a new hold: `acknowledged` once
/// the change is in effect everywhere, otherwise `PENDING`.
pub fn ack_label(ack: &ControlAck) -> &'static str {
    match ack.state {
        AckState::Acknowledged if ack.unchanged => "unchanged, already acknowledged",
        AckState::Acknowledged => "acknowledged",
        AckState::Pending => "PENDING",
    }
}

/// Returns the status label for a request to lift a hold. The label is `acknowledged` only if no
/// more approvals are needed.
pub fn release_label(view: &HoldView) -> &'static str {
    if view.approvals_needed > 0 { "NOT RELEASED" } else { ack_label(&view.ack) }
}

/// Prints the warnings, if any, about a hold that the node has placed.
pub fn print_hold_warnings(view: &HoldView) {
    output::warn_unless_backed_up(view.backed_up);
    if let Some(warning) = &view.warning {
        output::eprint_line(&format!(
            "warning: the hold (kill switch) was placed, but it may not match any agent: {warning}"
        ));
    }
}

/// Fails with exit code 3 if the hold was not lifted because the release needs more approvals.
pub fn require_lifted(view: &HoldView) -> anyhow::Result<()> {
    let approvals_needed = view.approvals_needed;
    if approvals_needed == 0 {
        return Ok(());
    }

    let message = match &view.warning {
        Some(warning) => {
            format!("another hold remains active, so actions may still be blocked or restricted: {warning}")
        }
        None => format!(
            "not released yet, because more people must run this command; approvals still needed: {approvals_needed}"
        ),
    };
    Err(exit_error(Exit::Refused, message))
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::{HoldScope, HoldSpec};

    use super::*;

    #[test]
    fn a_release_that_needs_more_approvals_is_not_reported_as_acknowledged() {
        let ack = serde_json::json!({ "revision": 1, "state": "acknowledged", "awaiting": [] });
        let ack = serde_json::from_value(ack).expect("an acknowledgement");
        let hold = HoldSpec::new(HoldScope::All);
        let view = HoldView { hold, ack, approvals_needed: 0, decision_id: None, warning: None, backed_up: None };
        assert_eq!(release_label(&view), "acknowledged");
        assert_eq!(release_label(&HoldView { approvals_needed: 1, ..view }), "NOT RELEASED");
    }
}
