//! `nethical channel`: sets, lists, tests and removes the channels of notifications.

use clap::{ArgGroup, Args, Subcommand};
use itertools::Itertools;

use nethical_protocol::api::{
    ChannelKind, ChannelList, ChannelRequest, EventType, ListChannels, PutChannel, RemoveChannel, TenantQuery,
    TestChannel,
};

use crate::connect::endpoint::{EndpointArgs, TenantArgs};
use crate::one_of;
use crate::output::{self, Exit, Format, print_line, remark, report, stop};

/// Say who is told of approvals, holds, budgets and alarms.
#[derive(Debug, Subcommand)]
pub enum ChannelCommand {
    /// Create a channel, or replace one. Events that wait for it stay.
    #[command(after_help = "In place of a URL or a secret, `env:NAME` reads it from that variable.\n\n\
        Examples:\n  nethical channel put ops --tenant shop --webhook https://ops.example/nethical\n  \
        nethical channel put money --tenant shop --slack env:SLACK_URL --group finance\n  \
        nethical channel put on-call --mail env:SMTP_URL --from nethical@example.com --to ops@example.com \
        --events cluster.degraded,alarm.raised")]
    Put(Box<PutArgs>),
    /// List channels with their waiting and failed deliveries.
    #[command(after_help = "Example:\n  nethical channel list --tenant shop")]
    List(TenantArgs),
    /// Send a test event, and wait for the receiver's answer.
    #[command(
        after_help = "Exits with 10 if it was not delivered.\n\nExample:\n  nethical channel test ops --tenant shop"
    )]
    Test(NameArgs),
    /// Remove a channel. Events that wait for it are dropped.
    #[command(after_help = "Example:\n  nethical channel remove ops --tenant shop")]
    Remove(NameArgs),
}

#[derive(Debug, Args)]
pub struct NameArgs {
    /// Name of the channel.
    name: String,
    /// Its tenant. If omitted, it is your own, or else the cluster, whose channels get all tenants' events.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("receiver").required(true).args(["webhook", "slack", "mail"]))]
pub struct PutArgs {
    #[command(flatten)]
    channel: NameArgs,
    /// Post each event to this URL, signed as Standard Webhooks says.
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Post messages to this incoming webhook of Slack.
    #[arg(long, value_name = "URL")]
    slack: Option<String>,
    /// Send mails through this server: smtp://user:password@host:587, or smtps://.
    #[arg(long, value_name = "URL", requires_all = ["from", "to"])]
    mail: Option<String>,
    /// The webhook's secret, whsec_…; a new channel gets one if omitted. A replaced one signs too for a day.
    #[arg(long, requires = "webhook")]
    secret: Option<String>,
    /// Sender of the mails.
    #[arg(long, value_name = "ADDRESS", requires = "mail")]
    from: Option<String>,
    /// Recipients of the mails.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', requires = "mail")]
    to: Vec<String>,
    /// Send only these events.
    #[arg(long, value_name = "EVENT", value_delimiter = ',', value_parser = one_of(EventType::ALL, EventType::as_str))]
    events: Vec<EventType>,
    /// Send only the approvals that rules leave to these groups by @approvers.
    #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
    approvers: Vec<String>,
    /// Include the arguments of actions, masked. No erasure reaches a message that was sent.
    #[arg(long)]
    arguments: bool,
}

/// The text itself, or the value of the variable that it names.
fn resolved(text: String) -> anyhow::Result<String> {
    let Some(name) = text.strip_prefix("env:") else { return Ok(text) };
    std::env::var(name).map_err(|_| stop(Exit::Usage, format!("${name} is not set")))
}

/// Runs the command.
pub async fn run(command: ChannelCommand, format: Format) -> anyhow::Result<()> {
    match command {
        ChannelCommand::Put(args) => put(*args, format).await,
        ChannelCommand::List(TenantArgs { tenant, endpoint }) => {
            let list = endpoint.call(ListChannels { query: TenantQuery { tenant } }).await?;
            format.print(&list, || print(&list))?;
            output::require_answers("partitions", &list.missing_partitions, "their deliveries are not counted")
        }
        ChannelCommand::Test(NameArgs { name, tenant, endpoint }) => {
            let test = endpoint.call(TestChannel { name: name.clone(), query: TenantQuery { tenant } }).await?;
            match &test.error {
                Some(error) => Err(stop(Exit::Unhealthy, format!("channel {name}: {error}"))),
                None => format.line(&test, &format!("channel {name}: the receiver has accepted a test event")),
            }
        }
        ChannelCommand::Remove(NameArgs { name, tenant, endpoint }) => {
            let what = format!("removal of channel {name}");
            report(&endpoint.call(RemoveChannel { name, query: TenantQuery { tenant } }).await?, &what, format)
        }
    }
}

async fn put(args: PutArgs, format: Format) -> anyhow::Result<()> {
    let PutArgs {
        channel: NameArgs { name, tenant, endpoint },
        webhook,
        slack,
        mail,
        secret,
        from,
        to,
        events,
        approvers,
        arguments,
    } = args;
    let (kind, url) = match (webhook, slack) {
        (Some(url), _) => (ChannelKind::Webhook, url),
        (_, Some(url)) => (ChannelKind::Slack, url),
        _ => (ChannelKind::Mail, mail.unwrap_or_default()),
    };
    let what = format!("channel {name}");
    let url = resolved(url)?;
    let secret = secret.map(resolved).transpose()?;
    let keeps_secret = kind == ChannelKind::Webhook && secret.is_none();
    let body = ChannelRequest { tenant, name, kind, url, secret, from, to, events, approvers, arguments };
    let answer = endpoint.call(PutChannel { body }).await?;
    if format == Format::Json {
        output::print_json(&answer)?;
        return output::require_acknowledged(&answer.ack);
    }
    if let Some(secret) = &answer.secret {
        print_line(secret)?;
        remark("the receiver checks signatures with this secret; it is not shown again");
    } else if keeps_secret {
        remark("the channel keeps its secret; --secret sets another one");
    }
    report(&answer.ack, &what, format)
}

fn print(list: &ChannelList) -> anyhow::Result<()> {
    let rows = list.channels.iter().map(|channel| {
        let spec = &channel.spec;
        let events = if spec.events.is_empty() {
            "all".to_owned()
        } else {
            spec.events.iter().map(|event| event.as_str()).join(", ")
        };
        let events =
            if spec.approvers.is_empty() { events } else { format!("{events} for {}", spec.approvers.join(", ")) };
        let state = if channel.disabled {
            "disabled by its receiver; put it again"
        } else {
            channel.error.as_deref().unwrap_or(if list.missing_partitions.is_empty() { "ok" } else { "unknown" })
        };
        let tenant = if spec.tenant.is_empty() { "(cluster)" } else { &spec.tenant };
        row![
            tenant,
            spec.name,
            format!("{} {}", spec.kind.as_str(), spec.host),
            events,
            channel.delivered,
            channel.waiting,
            channel.failed,
            state
        ]
    });
    let header = ["TENANT", "CHANNEL", "TO", "EVENTS", "DELIVERED", "WAITING", "FAILED", "STATE"];
    output::print_rows(&header, rows, "no channels; add one with `nethical channel put`")?;
    let failures =
        list.channels.iter().flat_map(|channel| channel.failures.iter().map(|failure| (&channel.spec.name, failure)));
    let rows: Vec<_> = failures.map(|(name, failure)| row![name, failure.entry, failure.at, failure.error]).collect();
    if rows.is_empty() { Ok(()) } else { output::print_rows(&["CHANNEL", "ENTRY GIVEN UP", "OF", "ERROR"], rows, "") }
}
