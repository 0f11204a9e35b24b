//! `nethical limit`: sets, lists and removes limits, and shows what is left of them.

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand, ValueEnum};
use itertools::Itertools;

use nethical_protocol::action::money;
use nethical_protocol::api::{
    GetLimitUsage, LimitRequest, LimitUsage, ListLimits, PutLimit, RemoveLimit, TenantQuery, UsageQuery,
};
use nethical_protocol::control::{CalendarWindow, KeyPart, LimitKind, LimitSpec, Overrun, PLANS};
use nethical_protocol::decision::{LimitMode, RESET_NEVER_S};
use nethical_protocol::time;

use crate::connect::endpoint::{EndpointArgs, TenantArgs};
use crate::output::{Exit, Format, remark, report, stop, text_or_dash};
use crate::{one_of, price, settle, when};

/// Set, list and remove limits, and show what is left of them.
#[derive(Debug, Subcommand)]
pub enum LimitCommand {
    /// Set a limit. An existing limit with the same tenant and id is replaced, and keeps its
    /// counters.
    #[command(after_help = "Give one of these:\n  \
        --rate N --period T [--burst B]    N in each period, with bursts of B\n  \
        --plan standard|premium            a rate of 60 or 300 a minute\n  \
        --budget N --window T              N in each window; T is a length, or day, week or month\n  \
        --rolling N --window T             N in any window of that length\n  \
        --lifetime N                       N in all, never reset\n  \
        --concurrency N                    N reservations at a time\n\n\
        Examples:\n  nethical limit set airline per-agent --rate 60 --period 60s --key agent\n  \
        nethical limit set bank daily-money --budget 12.50 --window 1d --unit usd --key tenant\n  \
        nethical limit set bank people --budget 100 --window month --timezone Asia/Tokyo --key user\n  \
        nethical limit set bank writes --budget 50 --tool 'write_*,send_mail' --except backup-bot\n  \
        nethical limit set bank per-day --rolling 20 --window 1d --tool transfer --key agent\n  \
        nethical limit set bank trial --lifetime 1000000 --unit tokens.input --key agent --mode soft\n  \
        nethical limit set acme plan --plan standard --key tenant\n  \
        nethical limit set '*' everybody --rate 5000 --period 1s --burst 15000 --key cluster\n  \
        nethical limit set airline refunds --budget 5 --window 1h --tool issue_refund --key agent --mode shadow")]
    Set(Box<SetArgs>),
    /// List the limits of all tenants or of one.
    #[command(after_help = "Examples:\n  nethical limit list\n  nethical limit list --tenant airline -o json")]
    List(TenantArgs),
    /// Show the counters of a tenant's limits, the fullest first.
    #[command(
        after_help = "With an agent, it shows the counters that bind this agent. For limits by cohort, session, \
        tool or region, they are those of its last action.\n\n\
        Exits with 10 if a partition did not answer. What it holds is neither used nor left.\n\n\
        Examples:\n  nethical limit usage airline\n  nethical limit usage airline --id per-agent --limit 100\n  \
        nethical limit usage airline gpt-4o-airline-00"
    )]
    Usage {
        /// Tenant of the limits.
        tenant: String,
        /// Show only what binds this agent.
        agent: Option<String>,
        /// Person behind the agent, for limits that count by person.
        #[arg(long, requires = "agent")]
        user: Option<String>,
        /// Show only this limit.
        #[arg(long, value_name = "ID")]
        id: Option<String>,
        /// Show this many counters of each limit; 20 if omitted, and at most 200.
        #[arg(long, value_name = "N", conflicts_with = "agent")]
        limit: Option<usize>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Remove a limit and its counters.
    #[command(after_help = "Example:\n  nethical limit remove airline per-agent")]
    Remove {
        /// Tenant of the limit.
        tenant: String,
        /// Id of the limit.
        id: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Report the actual usage of an action that reserved costs.
    Settle(Box<settle::SettleArgs>),
    /// List, set and import the model prices that budgets use.
    #[command(subcommand)]
    Price(price::PriceCommand),
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// Tenant that the limit binds; '*' for all tenants of the cluster together (requests only).
    tenant: String,
    /// Id of the limit, unique within the tenant.
    id: String,
    #[command(flatten)]
    kind: KindArgs,
    /// Length of the period: 60, 90s, 5m.
    #[arg(long = "period", value_name = "TIME", default_value = "60", value_parser = when::seconds)]
    period_s: u64,
    /// Units that may be used at once; the rate if omitted.
    #[arg(long, value_name = "N", conflicts_with_all = ["budget", "rolling", "lifetime", "concurrency"])]
    burst: Option<String>,
    /// Length of the window: 3600, 1h, 7d; 1d is a UTC day. A budget may also have day, week or
    /// month, by the clocks of --timezone.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = WindowArg::parse)]
    window: WindowArg,
    /// Time zone of a day, week or month: Asia/Tokyo. UTC if omitted.
    #[arg(long, value_name = "NAME", default_value = "", requires = "budget")]
    timezone: String,
    /// Unit to count: requests, or a unit of the actions' cost. Money, such as usd, may have
    /// fractions.
    #[arg(long, default_value = "requests")]
    unit: String,
    /// Keep one counter for each combination of these keys.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [KeyArg::Agent])]
    key: Vec<KeyArg>,
    /// Treatment of actions beyond the limit: refuse them (enforce), let them go ahead without
    /// charging them (shadow), or let them go ahead and charge them (soft).
    #[arg(long, default_value = "enforce", value_parser = one_of(LimitMode::ALL, LimitMode::as_str))]
    mode: LimitMode,
    /// Treatment of usage beyond the reserved amount: charge it and let later actions wait (debt),
    /// or only report it (cap).
    #[arg(long, default_value = "debt", value_parser = one_of(Overrun::ALL, Overrun::as_str))]
    overrun: Overrun,
    /// Units that are reserved for critical actions (`options.priority`).
    #[arg(long, value_name = "N", default_value = "0")]
    reserve: String,
    /// Count only this agent.
    #[arg(long, default_value = "")]
    agent: String,
    /// Count only these tools, in any spelling; `*` stands for any text.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    tool: Vec<String>,
    /// Count only this cohort.
    #[arg(long, default_value = "")]
    cohort: String,
    /// Leave out these agents.
    #[arg(long, value_delimiter = ',', value_name = "AGENT")]
    except: Vec<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The kind of a limit: exactly one of these.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct KindArgs {
    /// Allow this many units per period.
    #[arg(long, value_name = "N")]
    rate: Option<String>,
    /// Allow the request rate of this plan.
    #[arg(long, value_parser = one_of(PLANS, |(name, _)| name).map(|(_, kind)| kind))]
    plan: Option<LimitKind>,
    /// Allow this many units per calendar window.
    #[arg(long, value_name = "N")]
    budget: Option<String>,
    /// Allow this many units in any window, wherever it begins.
    #[arg(long, value_name = "N")]
    rolling: Option<String>,
    /// Allow this many units in total, forever.
    #[arg(long, value_name = "N")]
    lifetime: Option<String>,
    /// Allow this many live reservations at once.
    #[arg(long, value_name = "N")]
    concurrency: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeyArg {
    /// One counter for everything that the limit binds.
    Cluster,
    Tenant,
    Cohort,
    Agent,
    Session,
    Tool,
    Region,
    /// The person behind the agent (`context.user`).
    User,
}

/// A window as typed: a length, or one of the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowArg {
    Seconds(u64),
    Calendar(CalendarWindow),
}

impl WindowArg {
    fn parse(text: &str) -> Result<Self, String> {
        match CalendarWindow::from_word(text) {
            Some(window) => Ok(Self::Calendar(window)),
            None => when::seconds(text).map(Self::Seconds).map_err(|why| format!("{why}; or day, week or month")),
        }
    }
}

impl SetArgs {
    fn spec(&self) -> anyhow::Result<LimitSpec> {
        Ok(LimitSpec {
            unit: money::counted(&self.unit).into_owned(),
            key: self.key.iter().filter_map(|part| part.part()).collect(),
            mode: self.mode,
            overrun: self.overrun,
            reserve: self.amount(&self.reserve)?,
            agent: self.agent.clone(),
            tools: self.tool.clone(),
            cohort: self.cohort.clone(),
            except: self.except.clone(),
            timezone: self.timezone.clone(),
            ..LimitSpec::new(&self.tenant, &self.id, self.kind()?)
        })
    }

    /// An amount as typed, in the unit in which the limit counts.
    fn amount(&self, written: &str) -> anyhow::Result<u64> {
        money::amount(&self.unit, written).map_err(|problem| stop(Exit::Usage, problem.detail))
    }

    fn kind(&self) -> anyhow::Result<LimitKind> {
        let period_s = self.period_s;
        let window_s = match (self.window, &self.kind) {
            (WindowArg::Seconds(window_s), _) => window_s,
            (WindowArg::Calendar(window), KindArgs { budget: Some(cap), .. }) => {
                return Ok(LimitKind::Calendar { cap: self.amount(cap)?, window });
            }
            _ => return Err(stop(Exit::Usage, "a day, week or month is the window of a --budget")),
        };
        Ok(match &self.kind {
            KindArgs { rate: Some(rate), .. } => {
                let amount = self.amount(rate)?;
                let burst = self.amount(self.burst.as_ref().unwrap_or(rate))?;
                LimitKind::Rate { amount, period_s, burst }
            }
            KindArgs { plan: Some(plan), .. } => *plan,
            KindArgs { rolling: Some(cap), .. } => LimitKind::Rolling { cap: self.amount(cap)?, window_s },
            KindArgs { lifetime: Some(cap), .. } => LimitKind::Lifetime { cap: self.amount(cap)? },
            KindArgs { concurrency: Some(cap), .. } => LimitKind::Concurrency { cap: *cap },
            KindArgs { budget, .. } => {
                LimitKind::Budget { cap: self.amount(budget.as_deref().unwrap_or("0"))?, window_s }
            }
        })
    }
}

impl KeyArg {
    /// Returns the part of the same name. The cluster is no part of a key.
    fn part(self) -> Option<KeyPart> {
        Some(match self {
            KeyArg::Cluster => return None,
            KeyArg::Tenant => KeyPart::Tenant,
            KeyArg::Cohort => KeyPart::Cohort,
            KeyArg::Agent => KeyPart::Agent,
            KeyArg::Session => KeyPart::Session,
            KeyArg::Tool => KeyPart::Tool,
            KeyArg::Region => KeyPart::Region,
            KeyArg::User => KeyPart::User,
        })
    }
}

/// Runs the command.
pub async fn run(command: LimitCommand, format: Format) -> anyhow::Result<()> {
    match command {
        LimitCommand::Set(args) => {
            let ack = args.endpoint.call(PutLimit { body: LimitRequest::from(&args.spec()?) }).await?;
            if args.kind.concurrency.is_some() {
                remark(
                    "it counts actions that reserve something, as the SDKs' adapters do; hooks and proxies take no place",
                );
            }
            report(&ack, &format!("limit {}/{}", args.tenant, args.id), format)
        }
        LimitCommand::Remove { tenant, id, endpoint } => {
            let what = format!("removal of limit {tenant}/{id}");
            report(&endpoint.call(RemoveLimit { tenant, id }).await?, &what, format)
        }
        LimitCommand::Settle(args) => Box::pin(settle::run(*args, format)).await,
        LimitCommand::Price(command) => price::run(command, format).await,
        LimitCommand::List(args) => {
            let admin = args.endpoint.connect()?;
            let limits = admin.call(ListLimits { query: TenantQuery { tenant: args.tenant.clone() } }).await?;
            if limits.is_empty() {
                admin.require_tenant(args.tenant.as_deref()).await?;
            }
            print_limits(&limits, format)
        }
        LimitCommand::Usage { tenant, agent, user, id, limit, endpoint } => {
            let agent = agent.unwrap_or_default();
            let user = user.unwrap_or_default();
            let query = UsageQuery { tenant, agent, user, limit: id, top: limit };
            let usage = endpoint.call(GetLimitUsage { query }).await?;
            print_usage(&usage, format)?;
            require_all(&usage)
        }
    }
}

fn print_limits(limits: &[LimitSpec], format: Format) -> anyhow::Result<()> {
    let rows = limits.iter().map(|limit| {
        let key = limit.key.iter().map(|part| part.as_str()).join(",");
        let only = [&limit.agent, &limit.cohort].into_iter().filter(|name| !name.is_empty());
        let only = only.chain(limit.tools_named()).join(" ");
        let unit = money::written(&limit.unit, 0).1;
        row![limit.tenant, limit.id, unit, limit.amount_text(), key, only, limit.mode.as_str()]
    });
    let header = ["TENANT", "LIMIT", "UNIT", "AMOUNT", "KEY", "ONLY", "MODE"];
    format.list(&limits, &header, rows, "no limits; set one with `nethical limit set`")
}

fn print_usage(usage: &[LimitUsage], format: Format) -> anyhow::Result<()> {
    let rows = usage.iter().map(|entry| {
        let counted: String = entry.key.iter().map(|(part, name)| format!(" {part}={}", text_or_dash(name))).collect();
        let doubt = if entry.missing_partitions.is_empty() { "" } else { " (?)" };
        let written = |amount: u64| money::written(&entry.limit.unit, amount).0 + doubt;
        row![
            format!("{}{counted}", entry.limit.id),
            money::written(&entry.limit.unit, 0).1,
            entry.limit.amount_text(),
            written(entry.spent),
            written(entry.reserved),
            written(entry.remaining),
            match entry.reset_s {
                RESET_NEVER_S => "never".to_owned(),
                0 => "-".to_owned(),
                reset_s => time::length(reset_s),
            }
        ]
    });
    let header = ["LIMIT", "UNIT", "AMOUNT", "SPENT", "RESERVED", "LEFT", "RESETS IN"];
    format.list(&usage, &header, rows, "no limit binds this tenant")?;
    for entry in usage.iter().filter(|entry| entry.more) {
        remark(&format!("limit {0} has more counters; see them with --id {0} --limit 200", entry.limit.id));
    }
    Ok(())
}

/// Fails if a partition did not answer, because its share of the usage is then missing.
fn require_all(usage: &[LimitUsage]) -> anyhow::Result<()> {
    let Some(first) = usage.iter().find(|entry| !entry.missing_partitions.is_empty()) else { return Ok(()) };
    let unknown: String = usage
        .iter()
        .filter(|entry| entry.unconfirmed > 0)
        .map(|entry| format!("; of {} they hold {} units, used or not", entry.limit.id, entry.unconfirmed))
        .collect();
    let message = format!("partitions {:?} did not answer{unknown}", first.missing_partitions);
    Err(stop(Exit::Unhealthy, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        set: SetArgs,
    }

    #[test]
    fn money_may_have_a_fraction_and_nothing_else() {
        let spec = |words: &str| Line::parse_from(["x", "a", "b"].into_iter().chain(words.split(' '))).set.spec();
        let limit = spec("--budget 12.5 --reserve 0.25 --unit USD").expect("a limit");
        assert_eq!(
            (&*limit.unit, limit.kind, limit.reserve),
            ("usd_micros", LimitKind::Budget { cap: 12_500_000, window_s: 86_400 }, 250_000)
        );
        assert_eq!(limit.amount_text(), "12.5 in each 1 d");
        for words in ["--budget 12.5 --unit tokens", "--rate 0.0000001 --unit usd", "--lifetime x"] {
            assert!(spec(words).is_err(), "{words}");
        }
    }

    #[test]
    fn the_examples_make_the_specs_that_they_promise() {
        let line =
            Line::parse_from(["x", "airline", "per-agent", "--rate", "60", "--period", "60", "--key", "agent,tool"]);
        let spec = line.set.spec().expect("a limit");
        assert_eq!(spec.kind, LimitKind::Rate { amount: 60, period_s: 60, burst: 60 });
        assert_eq!(spec.key, [KeyPart::Agent, KeyPart::Tool]);
        assert!(Line::try_parse_from(["x", "a", "b"]).is_err(), "no kind");
        assert!(Line::try_parse_from(["x", "a", "b", "--rate", "1", "--budget", "1"]).is_err(), "two kinds");
        assert!(
            Line::try_parse_from(["x", "a", "b", "--lifetime", "1", "--burst", "1"]).is_err(),
            "a burst of no rate"
        );
        for (words, kind) in [
            ("--rolling 5 --window 60", LimitKind::Rolling { cap: 5, window_s: 60 }),
            ("--budget 5 --window 60", LimitKind::Budget { cap: 5, window_s: 60 }),
            ("--concurrency 5", LimitKind::Concurrency { cap: 5 }),
            ("--lifetime 5", LimitKind::Lifetime { cap: 5 }),
            ("--budget 5 --window week", LimitKind::Calendar { cap: 5, window: CalendarWindow::Week }),
        ] {
            let line = ["x", "a", "b", "--mode", "soft"].into_iter().chain(words.split(' '));
            let spec = Line::parse_from(line).set.spec().expect("a limit");
            assert_eq!((spec.kind, spec.mode), (kind, LimitMode::Soft));
        }
    }
}
