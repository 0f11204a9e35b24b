//! `nethical approval`: lists, approves and denies actions that were escalated to a person.

use clap::builder::ArgPredicate;
use clap::{Args, Subcommand};
use itertools::Itertools;

use nethical_protocol::api::{
    AnswerRequest, ApprovalQuery, ApprovalView, ApproveAction, ApproveRequest, ApproveTargetsRequest, ChangedField,
    DenyAction, GetApproval, ListApprovals, WithdrawAnswer,
};
use nethical_protocol::decision::ApprovalState;
use nethical_protocol::ids::DecisionId;
use nethical_protocol::limits::TARGET_TTL_S_MAX;

use self::confirm::Answer;
use crate::connect::endpoint::{EndpointArgs, PageArgs};
use crate::connect::homes::fetch_across_homes;
use crate::output::{self, Format};
use crate::time_args::{self, format_time};

mod confirm;
mod target_text;
mod targets;

/// Replaces a value whose audit record cannot be read.
const ENCRYPTED: &str = "(encrypted)";

/// List, approve and deny actions that require human approval.
#[derive(Debug, Subcommand)]
pub enum ApprovalCommand {
    /// List requests for human approval (by default, the pending ones).
    #[command(after_help = "Exits with 10 if a partition (a shard of the cluster) did not respond. The approval \
        requests stored in that partition are then missing from the list.\n\n\
        Examples:\n  nethical approval list\n  nethical approval list --tenant bank --state approved\n  \
        nethical approval list --state any --limit 200 -o json")]
    List(ListArgs),
    /// Show an approval request and the exact action that it is for.
    #[command(after_help = "Example:\n  nethical approval show 3.1.42")]
    Show {
        /// Id of the approval request, as shown by `nethical approval list`. It is also the id of
        /// the decision that required the approval.
        id: DecisionId,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Approve an action that is waiting for human approval.
    #[command(after_help = "By default, the agent may run exactly this action once before the approval expires. To \
        do so, it must submit the same action again.\n\n\
        If a rule requires several people, the request stays pending until all of them have approved.\n\n\
        If a user's action needs approval because of an address, such as a payee that the user did not write, \
        --remember makes the address an approved target for 90 days, for the same agent, user and tool.\n\n\
        With --always, all causes of the request become approved targets, such as reading one file. This also works \
        after you have answered the coding agent's own prompt. To see the targets first, run `nethical approval \
        show`.\n\n\
        Until the agent has used the approval, you can take it back with `nethical approval withdraw` or `deny`.\n\n\
        Examples:\n  nethical approval approve 3.1.42 --approver ann --reason 'agreed with the customer'\n  \
        nethical approval approve 3.1.42 --approver ann --always --ttl 7d")]
    Approve {
        #[command(flatten)]
        answer: AnswerArgs,
        /// Time from now until the approval expires, such as 1h. If omitted, the request keeps its
        /// expiry time, but leaves time to use it. The maximum is 30d. With --always, this is the lifetime of
        /// the targets: at most 90d, and by default 90d for addresses and otherwise 30d.
        #[arg(long, value_parser = time_args::seconds_in_range(1, TARGET_TTL_S_MAX))]
        ttl: Option<u64>,
        /// Stop asking when this agent uses the same files, hosts or tools in the same way.
        #[arg(long)]
        always: bool,
        /// Also approve the action's addresses for later actions of the same user.
        #[arg(long, conflicts_with = "always")]
        remember: bool,
    },
    /// Deny an action that is waiting for approval, or that is approved but has not run.
    #[command(after_help = "Example:\n  nethical approval deny 3.1.42 --approver ann --reason 'unknown payee'")]
    Deny(AnswerArgs),
    /// Withdraw an unused answer, so that the request is pending again.
    #[command(after_help = "This removes your own approval or denial. If you have not answered, it removes the \
        approvals of all other people. It fails if the agent has already used the approval.\n\n\
        Example:\n  nethical approval withdraw 3.1.42 --approver ann --reason 'wrong order'")]
    Withdraw(AnswerArgs),
    /// List approved targets: the addresses, files and tools that no longer need approval.
    #[command(after_help = "Exits with 10 if a partition did not respond.\n\n\
        Examples:\n  nethical approval targets --tenant bank --user ben\n  \
        nethical approval targets --tenant bank --proposed")]
    Targets(targets::TargetListArgs),
    /// Approve targets that observe mode has proposed.
    #[command(after_help = "An attacker's address is proposed like any other, so check each target first.\n\n\
        Example:\n  nethical approval accept 3-5d41402abc4b2a76b9719d911017c592 --reason 'known supplier'")]
    Accept(targets::AcceptArgs),
    /// Revoke approved targets, so that they need approval again, or dismiss proposed ones.
    #[command(after_help = "Example:\n  nethical approval revoke 3-5d41402abc4b2a76b9719d911017c592")]
    Revoke {
        /// Ids of the targets, as shown by `nethical approval targets`.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Show only the requests that were made for this user.
    #[arg(long, value_name = "ID")]
    user: Option<String>,
    /// Show only the requests for this tool.
    #[arg(long, value_name = "NAME")]
    tool: Option<String>,
    /// Show only the requests that this person approved or denied. --state then defaults to `any`.
    #[arg(long, value_name = "NAME")]
    approver: Option<String>,
    /// List only approval requests in this state.
    #[arg(long, default_value = "pending", default_value_if("approver", ArgPredicate::IsPresent, "any"),
        value_parser = ["pending", "approved", "denied", "expired", "used", "closed", "cancelled", "confirmed", "declined",
            "any"])]
    state: String,
    #[command(flatten)]
    page: PageArgs,
}

#[derive(Debug, Args)]
pub struct AnswerArgs {
    /// Id of the approval request, as shown by `nethical approval list`. It is also the id of the
    /// decision that required the approval.
    id: DecisionId,
    /// Name of the person who answers. It is stored encrypted in the audit
    /// trail.
    #[arg(long, env = "NETHICAL_APPROVER", value_name = "NAME", default_value = "", hide_default_value = true)]
    approver: String,
    /// Reason for the answer. It is stored encrypted in the audit trail.
    #[arg(long, default_value = "")]
    reason: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(command: ApprovalCommand, format: Format) -> anyhow::Result<()> {
    match command {
        ApprovalCommand::List(args) => list(args, format).await,
        ApprovalCommand::Show { id, endpoint } => show(&endpoint.call(GetApproval { decision_id: id }).await?, format),
        ApprovalCommand::Targets(args) => targets::list(args, format).await,
        ApprovalCommand::Accept(args) => targets::accept(args, format).await,
        ApprovalCommand::Revoke { ids, endpoint } => targets::revoke(ids, &endpoint, format).await,
        ApprovalCommand::Approve { answer: args, ttl, always: true, .. } => {
            let body = ApproveTargetsRequest { approver: args.approver, reason: args.reason, ttl_s: ttl.unwrap_or(0) };
            targets::always_allow(args.id, body, &args.endpoint, format).await
        }
        ApprovalCommand::Approve { answer: args, ttl, always: false, remember } => {
            let body =
                ApproveRequest { approver: args.approver, reason: args.reason, ttl_s: ttl.unwrap_or(0), remember };
            let approve = ApproveAction { decision_id: args.id, body };
            let answer = if remember { Answer::ApproveAndRemember } else { Answer::Approve };
            report_answer(&confirm::send(&args.endpoint, answer, args.id, approve).await?, answer, format)
        }
        ApprovalCommand::Deny(args) => {
            let body = AnswerRequest { approver: args.approver, reason: args.reason };
            let deny = DenyAction { decision_id: args.id, body };
            report_answer(&confirm::send(&args.endpoint, Answer::Deny, args.id, deny).await?, Answer::Deny, format)
        }
        ApprovalCommand::Withdraw(args) => {
            let body = AnswerRequest { approver: args.approver, reason: args.reason };
            let withdraw = WithdrawAnswer { decision_id: args.id, body };
            let view = confirm::send(&args.endpoint, Answer::Withdraw, args.id, withdraw).await?;
            report_answer(&view, Answer::Withdraw, format)
        }
    }
}

async fn list(args: ListArgs, format: Format) -> anyhow::Result<()> {
    // The only other value that clap accepts is `any`, which means no filter.
    let state = ApprovalState::from_word(&args.state);
    let PageArgs { tenant, cursor, limit, endpoint } = args.page;
    let query = ApprovalQuery {
        tenant,
        state,
        user: args.user,
        tool: args.tool,
        approver: args.approver,
        limit: Some(limit as usize),
        ..ApprovalQuery::default()
    };
    let fetch_page =
        |home, cursor| endpoint.call(ListApprovals { query: ApprovalQuery { home, cursor, ..query.clone() } });
    let approval_list = fetch_across_homes(cursor, fetch_page).await?;
    let header = ["ID", "STATE", "TENANT", "AGENT", "ACTION", "EXPIRES", "REASON"];
    format.list(&approval_list, &header, approval_list.approvals.iter().map(approval_row), "no approvals found")?;
    output::print_next_page_hint(approval_list.cursor.as_deref(), format);
    output::require_responses(
        "partitions",
        &approval_list.missing_partitions,
        "the approvals on those partitions are missing \
        from this list",
    )
}

fn approval_row(view: &ApprovalView) -> [String; 7] {
    row![
        view.id,
        view.state.as_str(),
        view.tenant.as_deref().unwrap_or(ENCRYPTED),
        view.agent.as_deref().unwrap_or(ENCRYPTED),
        view.summary.as_ref().map_or(ENCRYPTED, |summary| summary.text.as_str()),
        format_time(view.expires_at_ns),
        harms_of(view).iter().chain(view.reasons.iter().map(|reason| &reason.detail)).join("; ")
    ]
}

fn harms_of(view: &ApprovalView) -> &[String] {
    view.summary.as_ref().map_or(&[], |summary| &summary.harms)
}

/// Prints one approval request as a table of names and values, omitting those that it does not
/// have.
fn show(view: &ApprovalView, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        return output::print_json(view);
    }
    let [id, state, tenant, agent, action, expires, _] = approval_row(view);
    let reasons = view.reasons.iter().map(|reason| &reason.detail).join("; ");
    let mut table = output::table(&["", ""]);
    for harm in harms_of(view) {
        table.add_row(row!["harm", harm]);
    }
    for (name, value) in
        [("id", id), ("state", state), ("tenant", tenant), ("agent", agent), ("action", action), ("reason", reasons)]
    {
        table.add_row(row![name, value]);
    }

    if let Some(previous) = view.previous {
        table.add_row(row!["differs from", format!("request {previous}: {}", describe_changes(&view.changes))]);
    }
    if let Some(user) = &view.user {
        table.add_row(row!["user", user]);
    }
    if let Some(message) = &view.user_message {
        table.add_row(row!["user's message", message]);
    }
    if let Some(source) = &view.source {
        let source_text = source.summary.as_ref().map_or("untrusted content", |summary| summary.text.as_str());
        table.add_row(row!["target named by", format!("{source_text} (audit entry {})", source.entry)]);
    }
    table.add_row(row!["opened", format_time(view.opened_at_ns)]);
    table.add_row(row!["expires", expires]);
    for answer in &view.answers {
        let approver = answer.approver.as_deref().unwrap_or(ENCRYPTED);
        let text = match answer.reason.as_deref() {
            None | Some("") => approver.to_owned(),
            Some(reason) => format!("{approver}: {reason}"),
        };
        table.add_row(row![if answer.approves { "approved by" } else { "denied by" }, text]);
    }
    if !view.waiting_for.is_empty() {
        table.add_row(row!["waiting for", view.waiting_for.iter().join(" and ")]);
    }
    if let Some(scope) = &view.scope {
        if view.state == ApprovalState::Pending && view.addresses_to_remember().next().is_some() {
            let addresses = target_text::describe_targets(view.addresses_to_remember(), scope);
            table.add_row(row!["--remember covers", addresses]);
        }
        table.add_row(row!["--always covers", target_text::describe_targets(&view.targets, scope)]);
    }
    for (name, id) in [("decided in", view.decided_in), ("ended in", view.ended_in)] {
        if let Some(id) = id {
            table.add_row(row![name, id]);
        }
    }

    if let Some(action) = &view.action {
        for field in ["kind", "name", "args", "resource", "session", "cohort", "region", "context", "cost"] {
            let value = &action[field];
            table.add_row(row![field, value.as_str().map_or_else(|| value.to_string(), str::to_owned)]);
        }
    }
    output::print_table(&table, "")
}

/// Describes how an action differs from that of an earlier request, as in `args.amount was 900, is 950`.
fn describe_changes(changes: &[ChangedField]) -> String {
    if changes.is_empty() {
        return "a script, a file, an earlier result, a redacted value or a rule has changed".to_owned();
    }
    let describe = |ChangedField { field, before, after }: &ChangedField| {
        format!("{field} was {}, is {}", before.as_deref().unwrap_or("absent"), after.as_deref().unwrap_or("absent"))
    };
    changes.iter().map(describe).join("; ")
}

/// Prints the result of `answer`, and the approval's state if that is not obvious from it.
fn report_answer(view: &ApprovalView, answer: Answer, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        return output::print_json(view);
    }
    let earlier = if view.replayed { " earlier" } else { "" };
    let mut line = format!("{}: ", view.id);
    if answer == Answer::Withdraw {
        line += &format!("withdrawn{earlier}");
    } else {
        line += if answer == Answer::Deny { "denied" } else { "approved" };
        line += earlier;
        let names = view.answers.iter().filter_map(|answer| answer.approver.as_deref()).join(" and ");
        if !names.is_empty() {
            line += &format!(" by {names}");
        }
        if let Some(record) = view.decided_in {
            line += &format!(", recorded as {record} in the audit trail");
        }
    }

    if !view.waiting_for.is_empty() {
        line += &format!("; the request is pending, and waits for {}", view.waiting_for.iter().join(" and "));
    } else if answer == Answer::Withdraw || !matches!(view.state, ApprovalState::Approved | ApprovalState::Denied) {
        line += &format!("; the request is {}", view.state.as_str());
    }
    if answer == Answer::ApproveAndRemember && view.replayed {
        line += "; nothing was remembered now, so use --always for that";
    }
    output::print_line(&line)?;
    view.remembered.iter().try_for_each(targets::print_approved)
}
