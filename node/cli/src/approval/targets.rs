//! Creates, lists and revokes approved targets.

use clap::Args;
use itertools::Itertools;

use nethical_protocol::api::{
    AcceptTarget, ApproveTargets, ApproveTargetsRequest, ApprovedTarget, BodyState, ListTargets, NewTargets,
    RevokeTarget, TargetQuery, TenantQuery,
};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::limits::TARGET_TTL_S_MAX;

use super::confirm::{self, Answer};
use super::target_text::describe_targets;
use crate::connect::endpoint::{EndpointArgs, PageArgs};
use crate::connect::homes::fetch_across_homes;
use crate::output::{self, Format};
use crate::time_args::{self, format_time};

#[derive(Debug, Args)]
pub struct TargetListArgs {
    /// List the targets that would have needed approval while the tenant was in observe mode.
    #[arg(long)]
    proposed: bool,
    /// Show only the targets of this agent. Requires --tenant.
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Show only the targets of this user. Requires --tenant.
    #[arg(long, value_name = "ID")]
    user: Option<String>,
    /// Show only the targets that were approved with this credential.
    #[arg(long, value_name = "ID", conflicts_with = "proposed")]
    credential: Option<String>,
    #[command(flatten)]
    page: PageArgs,
}

#[derive(Debug, Args)]
pub struct AcceptArgs {
    /// Ids of the targets, as shown by `nethical approval targets --proposed`.
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    /// Lifetime of the targets: at most 90d, and by default 90d for addresses and otherwise 30d.
    #[arg(long, value_parser = time_args::seconds_in_range(1, TARGET_TTL_S_MAX))]
    ttl: Option<u64>,
    /// Reason for approving the targets. It is stored encrypted in the audit trail.
    #[arg(long, default_value = "")]
    reason: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

pub(super) async fn always_allow(
    decision_id: DecisionId,
    body: ApproveTargetsRequest,
    endpoint: &EndpointArgs,
    format: Format,
) -> anyhow::Result<()> {
    let approved =
        confirm::send(endpoint, Answer::AlwaysAllow, decision_id, ApproveTargets { decision_id, body }).await?;
    format.print(&approved, || approved.targets.iter().try_for_each(print_approved))
}

pub(super) async fn accept(args: AcceptArgs, format: Format) -> anyhow::Result<()> {
    let client = args.endpoint.connect()?;
    let body = ApproveTargetsRequest { approver: String::new(), reason: args.reason, ttl_s: args.ttl.unwrap_or(0) };
    let accept = |id| client.call(AcceptTarget { id, query: TenantQuery::default(), body: body.clone() });
    let (accepted, result) = call_each(args.ids, accept).await;

    let approved = NewTargets { targets: accepted.into_iter().flat_map(|approved| approved.targets).collect() };
    if !approved.targets.is_empty() {
        format.print(&approved, || approved.targets.iter().try_for_each(print_approved))?;
    }
    result
}

pub(super) async fn revoke(ids: Vec<String>, endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let client = endpoint.connect()?;
    let (revoked, result) = call_each(ids, |id| client.call(RevokeTarget { id, query: TenantQuery::default() })).await;
    if !revoked.is_empty() {
        format.line(&revoked, &format!("revoked: {}", revoked.iter().map(|target| &target.id).join(", ")))?;
    }
    result
}

/// Makes a call for each id, even after a failure. Returns the responses and the first error, and
/// prints the other errors.
async fn call_each<T, F: Future<Output = anyhow::Result<T>>>(
    ids: Vec<String>,
    call: impl Fn(String) -> F,
) -> (Vec<T>, anyhow::Result<()>) {
    let mut responses = Vec::new();
    let mut result = Ok(());
    for id in ids {
        match call(id.clone()).await {
            Ok(response) => responses.push(response),
            Err(error) if result.is_ok() => result = Err(error.context(format!("target {id}"))),
            Err(error) => output::eprint_line(&format!("target {id}: {error:#}")),
        }
    }
    (responses, result)
}

pub(super) async fn list(args: TargetListArgs, format: Format) -> anyhow::Result<()> {
    let TargetListArgs { proposed, agent, user, credential, page } = args;
    let PageArgs { tenant, cursor, limit, endpoint } = page;
    let limit = Some(limit as usize);
    let query = TargetQuery { tenant, agent, user, credential, proposed, limit, ..TargetQuery::default() };
    let fetch_page = |home, cursor| endpoint.call(ListTargets { query: TargetQuery { home, cursor, ..query.clone() } });
    let target_list = fetch_across_homes(cursor, fetch_page).await?;

    let header = ["ID", "TENANT", "TARGET", "DECISION", if proposed { "ACTIONS" } else { "APPROVER" }, "EXPIRES"];
    let rows = target_list.targets.iter().map(|target| {
        let count_or_approver =
            if proposed { output::or_dash(target.count) } else { output::or_dash(target.approver.as_deref()) };
        row![
            target.id,
            target.tenant,
            describe_approved(target),
            target.decision,
            count_or_approver,
            format_time(target.expires_at_ns)
        ]
    });
    format.list(&target_list, &header, rows, "no targets found")?;
    output::print_next_page_hint(target_list.cursor.as_deref(), format);
    output::require_responses("partitions", &target_list.missing_partitions, "their targets are missing from this list")
}

/// Prints a target that has just been approved, and how to revoke it.
pub(super) fn print_approved(target: &ApprovedTarget) -> anyhow::Result<()> {
    output::print_line(&format!(
        "{} needs no approval until {}; to end that, run `nethical approval revoke {}`",
        describe_approved(target),
        format_time(target.expires_at_ns),
        target.id
    ))
}

fn describe_approved(approved: &ApprovedTarget) -> String {
    match &approved.scope {
        Some(scope) => describe_targets(&approved.target, scope),
        None => format!("(the audit record is {})", approved.body_state.unwrap_or(BodyState::Unavailable).as_str()),
    }
}
