//! `nethical limit`: sets, lists and removes rate limits and budgets, and shows their usage.

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use itertools::Itertools;

use nethical_policy::limit_arguments;
use nethical_protocol::action::money;
use nethical_protocol::api::{EntryQuery, GetLimitUsage, LimitUsage, ListLimits, RemoveLimit, TenantQuery, UsageQuery};
use nethical_protocol::control::{CalendarWindow, KeyPart, LimitKind, LimitSpec, Overrun, PLANS};
use nethical_protocol::decision::LimitMode;
use nethical_protocol::time;

use crate::audit::query::warn_of_unknown_names;
use crate::connect::endpoint::{EndpointArgs, TenantArgs};
use crate::output::{Exit, Format, eprint_line, exit_error, report_ack, text_or_dash};
use crate::{one_of, time_args};

pub(crate) mod adjust;
pub(crate) mod price;
mod set;
pub(crate) mod settle;

/// Manage rate limits, budgets and model prices.
#[derive(Debug, Subcommand)]
pub enum LimitCommand {
    /// Create or replace a rate limit, budget or concurrency limit.
    #[command(after_help = "If the tenant already has a limit with this id, it is replaced, and options that you \
        omit return to their defaults. The usage counted so far is kept. A different unit, key, kind or budget window \
        cannot keep it, and requires --reset-usage.\n\n\
        A limit that a cluster administrator set cannot be changed or removed by a tenant administrator.\n\n\
        Specify exactly one kind of limit:\n  \
        --rate N --period T [--burst B]    N per period, with bursts of up to B\n  \
        --plan standard|premium            60 or 300 requests per minute\n  \
        --budget N --window T              N per fixed window; T is a duration, day, week or month\n  \
        --rolling N --window T             N in any sliding window of length T\n  \
        --lifetime N                       N in total, with no window\n  \
        --concurrency N                    N actions in progress at a time\n\n\
        Examples:\n  nethical limit set airline per-agent --rate 60 --period 60s --key agent\n  \
        nethical limit set bank daily-money --budget 12.50 --window 1d --unit usd --key tenant\n  \
        nethical limit set bank people --budget 100 --window month --timezone Asia/Tokyo --key user\n  \
        nethical limit set bank writes --budget 50 --tool 'write_*,send_mail' --except backup-bot\n  \
        nethical limit set bank per-day --rolling 20 --window 1d --tool transfer --key agent\n  \
        nethical limit set shop refunds --budget 500 --unit usd --sum args.amount --window day --key user --tool refund\n  \
        nethical limit set shop once --rolling 1 --window 365d --key args.order --tool refund\n  \
        nethical limit set bank trial --lifetime 1000000 --unit tokens.input --key agent --mode soft\n  \
        nethical limit set acme plan --plan standard --key tenant\n  \
        nethical limit set '*' everybody --rate 5000 --period 1s --burst 15000 --key cluster\n  \
        nethical limit set airline refunds --budget 5 --window 1h --tool issue_refund --key agent --mode shadow")]
    Set(Box<SetArgs>),
    /// List the limits of all tenants or of one tenant.
    #[command(after_help = "Examples:\n  nethical limit list\n  nethical limit list --tenant airline -o json")]
    List(TenantArgs),
    /// Show how much of a tenant's limits is used, highest usage first.
    #[command(
        after_help = "If you specify an agent, the command shows only the usage that counts against that agent. For a \
        limit that counts each session separately, it shows the session of the agent's last action. The same applies \
        to cohorts, tools and regions.\n\n\
        Exits with 10 if a partition (a shard of the cluster) did not respond. A limit can be divided among several \
        partitions. The usage of an unresponsive partition is unknown, so its share counts as neither used nor \
        remaining.\n\n\
        Examples:\n  nethical limit usage airline\n  nethical limit usage airline --id per-agent --limit 100\n  \
        nethical limit usage airline --user mia\n  \
        nethical limit usage airline gpt-4o-airline-00"
    )]
    Usage {
        /// Tenant that the limits apply to. Default: the tenant of your installed hooks.
        tenant: Option<String>,
        /// Show only the usage that counts against this agent.
        agent: Option<String>,
        /// Show this user's usage of the limits that count separately for each user.
        #[arg(long)]
        user: Option<String>,
        /// Show only the limit with this id.
        #[arg(long, value_name = "ID")]
        id: Option<String>,
        /// Number of rows to show per limit, up to 200. A limit has one row for each agent, tool or
        /// other value that it counts separately. Default: 20.
        #[arg(long, value_name = "N", conflicts_with = "agent")]
        limit: Option<usize>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Remove a limit and discard the usage that it has counted.
    #[command(after_help = "Example:\n  nethical limit remove airline per-agent")]
    #[command(allow_missing_positional = true)]
    Remove {
        /// Tenant that the limit applies to. Default: the tenant of your installed hooks.
        tenant: Option<String>,
        /// Id of the limit.
        id: String,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Replace an action's reserved cost with what it actually used.
    Settle(Box<settle::SettleArgs>),
    /// Correct an agent's recorded spending.
    Adjust(Box<adjust::AdjustArgs>),
    /// List, set and import the model prices that budgets use.
    #[command(subcommand)]
    Price(price::PriceCommand),
}

#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub struct SetArgs {
    /// Tenant that the limit applies to, or '*' for one limit shared by all tenants. A limit for
    /// '*' can count only requests, not tokens or money. Default: the tenant of your installed hooks.
    tenant: Option<String>,
    /// Id that you choose for the limit, such as daily-money. It must be unique within the tenant.
    id: String,
    #[command(flatten)]
    kind: KindArgs,
    /// Period that --rate refers to, such as 60 (seconds), 90s or 5m.
    #[arg(long = "period", value_name = "TIME", default_value = "60", value_parser = time_args::parse_seconds)]
    #[arg(conflicts_with_all = ["plan", "budget", "rolling", "lifetime", "concurrency"])]
    period_s: u64,
    /// Maximum amount that a rate limit allows at once after an idle period. Defaults to the value
    /// of --rate.
    #[arg(long, value_name = "N", conflicts_with_all = ["plan", "budget", "rolling", "lifetime", "concurrency"])]
    burst: Option<String>,
    /// Time window that --budget or --rolling refers to, such as 3600 (seconds), 1h or 7d. A budget
    /// with the window 1d resets at midnight UTC. A budget also accepts `day`, `week` or `month`,
    /// which are calendar periods in --timezone.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = WindowArg::parse)]
    #[arg(conflicts_with_all = ["rate", "plan", "lifetime", "concurrency"])]
    window: WindowArg,
    /// Time zone in which a budget's calendar day, week or month begins, such as Asia/Tokyo.
    /// Default: the tenant's time zone, or UTC if it has none.
    #[arg(long, value_name = "NAME", default_value = "", requires = "budget")]
    timezone: String,
    /// What the limit counts: requests, or a cost that actions report, such as tokens.input or usd.
    /// Amounts in a currency or with --sum may have decimals.
    #[arg(long, default_value = "requests")]
    unit: String,
    /// Count the values of this argument or fact, such as args.amount, instead of requests or costs.
    /// Requires --unit and --tool.
    #[arg(long, value_name = "ARGUMENT", default_value = "")]
    sum: String,
    /// What to count separately: any of tenant, cohort, agent, session, tool, region and user, and one
    /// argument or fact such as args.order. For example, `agent,tool` gives each agent one allowance per
    /// tool. `cluster` is a single counter.
    #[arg(long, value_delimiter = ',', default_value = "agent", value_parser = KeyArg::parse)]
    key: Vec<KeyArg>,
    /// What happens to an action that exceeds the limit. 'enforce' blocks the action. 'shadow'
    /// allows it and does not count it against the limit. 'soft' allows it and counts it.
    #[arg(long, default_value = "enforce", value_parser = one_of(LimitMode::ALL, LimitMode::as_str))]
    mode: LimitMode,
    /// What happens when an action turns out to cost more than the amount that was reserved for it.
    /// 'debt' charges the excess to the limit, so that later actions have to wait. 'cap' only
    /// reports the excess.
    #[arg(long, default_value = "debt", value_parser = one_of(Overrun::ALL, Overrun::as_str))]
    overrun: Overrun,
    /// Reserve the highest possible cost of each model call instead of an estimate. The limit is
    /// then never exceeded, but it can deny calls that would have fit.
    #[arg(long)]
    hard_cap: bool,
    /// Amount of the limit to set aside for critical actions. An action is critical if its
    /// `options.priority` is `critical`.
    #[arg(long, value_name = "N", default_value = "0")]
    reserve: String,
    /// Apply the limit only to this agent.
    #[arg(long, default_value = "")]
    agent: String,
    /// Apply the limit only to these tools. Spelling variants of a name also match, such as
    /// payInvoice for pay_invoice. `*` matches any text.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    tool: Vec<String>,
    /// Apply the limit only to agents in this cohort (a label for a group of agents).
    #[arg(long, default_value = "")]
    cohort: String,
    /// Exempt these agents from the limit.
    #[arg(long, value_delimiter = ',', value_name = "AGENT")]
    except: Vec<String>,
    /// Confirm a change that resets the usage of the existing limit to zero.
    #[arg(long)]
    reset_usage: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The flags that select the kind of limit. Exactly one is required.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct KindArgs {
    /// Rate limit: allow this many requests (or other --unit) per --period.
    #[arg(long, value_name = "N")]
    rate: Option<String>,
    /// Use a predefined rate limit: standard allows 60 requests per minute, and premium 300.
    #[arg(long, value_parser = one_of(PLANS, |(name, _)| name).map(|(_, kind)| kind))]
    plan: Option<LimitKind>,
    /// Budget: allow this many requests (or other --unit) per --window. Usage resets when the next
    /// window begins.
    #[arg(long, value_name = "N")]
    budget: Option<String>,
    /// Sliding window: allow this many requests (or other --unit) in any period of length --window.
    #[arg(long, value_name = "N")]
    rolling: Option<String>,
    /// Allow this many requests (or other --unit) in total. With `--key session`, the usage expires
    /// with its session. Otherwise it never resets.
    #[arg(long, value_name = "N")]
    lifetime: Option<String>,
    /// Allow this many actions to be in progress at a time. An action counts until its usage is
    /// reported, for example with `nethical limit settle`.
    #[arg(long, value_name = "N")]
    concurrency: Option<u64>,
}

/// One value of `--key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyArg {
    /// A single counter for all actions that the limit applies to.
    Cluster,
    Part(KeyPart),
    /// The path of an argument or a fact.
    Argument(String),
}

/// The value of `--window`: a duration or a calendar period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WindowArg {
    Seconds(u64),
    Calendar(CalendarWindow),
}

impl WindowArg {
    fn parse(text: &str) -> Result<Self, String> {
        match CalendarWindow::from_word(text) {
            Some(window) => Ok(Self::Calendar(window)),
            None => time_args::parse_seconds(text)
                .map(Self::Seconds)
                .map_err(|message| format!("{message}; day, week and month are also accepted")),
        }
    }
}

impl SetArgs {
    fn spec(&self) -> anyhow::Result<LimitSpec> {
        if self.key.len() > 1 && self.key.contains(&KeyArg::Cluster) {
            return Err(exit_error(
                Exit::Usage,
                "--key cluster is a single counter, so it cannot be used with other keys",
            ));
        }

        let mut key = Vec::new();
        let mut key_argument = String::new();
        for part in &self.key {
            match part {
                KeyArg::Cluster => {}
                KeyArg::Part(part) => key.push(*part),
                KeyArg::Argument(_) if !key_argument.is_empty() => {
                    return Err(exit_error(Exit::Usage, "--key accepts only one argument or fact"));
                }
                KeyArg::Argument(path) => {
                    key.push(KeyPart::Argument);
                    key_argument.clone_from(path);
                }
            }
        }

        let unit = if self.sum.is_empty() { money::base_unit(&self.unit) } else { money::sum_unit(&self.unit) };
        Ok(LimitSpec {
            unit: unit.into_owned(),
            sum: self.sum.clone(),
            key,
            key_argument,
            mode: self.mode,
            overrun: self.overrun,
            hard_cap: self.hard_cap,
            reserve: self.parse_amount(&self.reserve)?,
            agent: self.agent.clone(),
            tools: self.tool.clone(),
            cohort: self.cohort.clone(),
            except: self.except.clone(),
            timezone: self.timezone.clone(),
            ..LimitSpec::new(&self.endpoint.tenant_or_default(self.tenant.clone())?, &self.id, self.limit_kind()?)
        })
    }

    /// Parses an amount from the command line into the limit's internal unit. For example, `12.5`
    /// in `usd` becomes 12,500,000 `usd_micros`.
    fn parse_amount(&self, text: &str) -> anyhow::Result<u64> {
        let parse = if self.sum.is_empty() { money::parse_amount } else { money::parse_sum };
        parse(&self.unit, text).map_err(|problem| exit_error(Exit::Usage, problem.detail))
    }

    /// Builds the kind of limit from its flags. Clap ensures that exactly one field of [`KindArgs`]
    /// is set.
    fn limit_kind(&self) -> anyhow::Result<LimitKind> {
        let period_s = self.period_s;
        let window_s = match (self.window, &self.kind) {
            (WindowArg::Seconds(window_s), _) => window_s,
            (WindowArg::Calendar(window), KindArgs { budget: Some(cap), .. }) => {
                return Ok(LimitKind::Calendar { cap: self.parse_amount(cap)?, window });
            }
            _ => return Err(exit_error(Exit::Usage, "a day, week or month window requires --budget")),
        };
        Ok(match &self.kind {
            KindArgs { rate: Some(rate), .. } => {
                let amount = self.parse_amount(rate)?;
                let burst = self.parse_amount(self.burst.as_ref().unwrap_or(rate))?;
                LimitKind::Rate { amount, period_s, burst }
            }
            KindArgs { plan: Some(plan), .. } => *plan,
            KindArgs { rolling: Some(cap), .. } => LimitKind::Rolling { cap: self.parse_amount(cap)?, window_s },
            KindArgs { lifetime: Some(cap), .. } => LimitKind::Lifetime { cap: self.parse_amount(cap)? },
            KindArgs { concurrency: Some(cap), .. } => LimitKind::Concurrency { cap: *cap },
            KindArgs { budget, .. } => {
                LimitKind::Budget { cap: self.parse_amount(budget.as_deref().unwrap_or("0"))?, window_s }
            }
        })
    }
}

impl KeyArg {
    fn parse(text: &str) -> Result<Self, String> {
        match KeyPart::from_word(text) {
            _ if text == "cluster" => Ok(Self::Cluster),
            _ if limit_arguments::is_valid_path(text) => Ok(Self::Argument(text.to_owned())),
            None | Some(KeyPart::Argument) => Err("expected cluster, tenant, cohort, agent, session, tool, region, \
                user, or an argument such as args.order"
                .to_owned()),
            Some(part) => Ok(Self::Part(part)),
        }
    }
}

/// Runs the command.
pub async fn run(command: LimitCommand, format: Format) -> anyhow::Result<()> {
    match command {
        LimitCommand::Set(args) => {
            let spec = args.spec()?;
            Box::pin(set::run(&args.endpoint.connect()?, spec, args.reset_usage, format)).await
        }
        LimitCommand::Remove { tenant, id, endpoint } => {
            let tenant = endpoint.tenant_or_default(tenant)?;
            let description = format!("removal of limit {tenant}/{id}");
            report_ack(&endpoint.call(RemoveLimit { tenant, id }).await?, &description, format)
        }
        LimitCommand::Settle(args) => Box::pin(settle::run(*args, format)).await,
        LimitCommand::Adjust(args) => Box::pin(adjust::run(*args, format)).await,
        LimitCommand::Price(command) => price::run(command, format).await,
        LimitCommand::List(args) => {
            let limits = args.endpoint.call(ListLimits { query: TenantQuery { tenant: args.tenant.clone() } }).await?;
            print_limits(&limits, format)
        }
        LimitCommand::Usage { tenant, agent, user, id, limit, endpoint } => {
            let tenant = endpoint.tenant_or_default(tenant)?;
            let name_query = EntryQuery { tenant: Some(tenant.clone()), agent: agent.clone(), ..EntryQuery::default() };
            let agent = agent.unwrap_or_default();
            let user = user.unwrap_or_default();
            let query = UsageQuery { tenant, agent, user, limit: id, top: limit };
            let usage = endpoint.call(GetLimitUsage { query }).await?;
            print_usage(&usage, format)?;
            // No usage at all may mean that the agent's name is misspelt.
            if usage.iter().all(|counter| counter.used == 0) {
                warn_of_unknown_names(&endpoint.connect()?, &name_query).await;
            }
            require_complete_usage(&usage)
        }
    }
}

fn print_limits(limits: &[LimitSpec], format: Format) -> anyhow::Result<()> {
    let rows = limits.iter().map(|limit| {
        let key = limit.key.iter().map(|part| limit.key_part_name(*part)).join(",");
        let filters = [&limit.agent, &limit.cohort].into_iter().filter(|name| !name.is_empty());
        let filters = filters.chain(limit.tool_patterns()).join(" ");
        let unit = money::format_amount(&limit.unit, 0).1;
        let unit = if limit.sum.is_empty() { unit.to_owned() } else { format!("{unit} of {}", limit.sum) };
        row![limit.tenant, limit.id, unit, limit.amount_text(), key, filters, limit.mode.as_str(), limit.owner.as_str()]
    });
    let header = ["TENANT", "LIMIT", "UNIT", "AMOUNT", "KEY", "ONLY", "MODE", "OWNER"];
    format.list(&limits, &header, rows, "no limits; set one with `nethical limit set`")
}

/// Prints one row per counter. Amounts are marked with `(?)` if a partition did not respond.
fn print_usage(usage: &[LimitUsage], format: Format) -> anyhow::Result<()> {
    let rows = usage.iter().map(|entry| {
        let key_text: String = entry.key.iter().map(|(part, name)| format!(" {part}={}", text_or_dash(name))).collect();
        let uncertainty_mark = if entry.missing_partitions.is_empty() { "" } else { " (?)" };
        let format_amount = |amount: u64| money::format_amount(&entry.limit.unit, amount).0 + uncertainty_mark;
        row![
            format!("{}{key_text}", entry.limit.id),
            money::format_amount(&entry.limit.unit, 0).1,
            entry.limit.amount_text(),
            format_amount(entry.spent),
            format_amount(entry.reserved),
            format_amount(entry.remaining),
            match entry.reset_s {
                None => "never".to_owned(),
                Some(0) => "-".to_owned(),
                Some(reset_s) => time::format_duration(reset_s),
            },
            entry.state.map_or("-", |state| state.as_str())
        ]
    });
    let header = ["LIMIT", "UNIT", "AMOUNT", "SPENT", "RESERVED", "LEFT", "RESETS IN", "STATE"];
    format.list(
        &usage,
        &header,
        rows,
        "no counters match; limits per user or argument are listed only without an agent",
    )?;

    if usage.iter().any(|entry| entry.key.get(KeyPart::User.as_str()).is_some_and(String::is_empty)) {
        eprint_line(
            "`user=-` is one counter for all actions without a user; set `context.user` to give each person a \
             counter, and use --user to show it",
        );
    }
    for entry in usage.iter().filter(|entry| entry.more) {
        eprint_line(&format!(
            "limit {0} has more counters than are shown; see them with --id {0} --limit \
            200",
            entry.limit.id
        ));
    }
    Ok(())
}

/// Fails with exit code 10 if a partition did not respond, because the reported usage is then
/// incomplete.
fn require_complete_usage(usage: &[LimitUsage]) -> anyhow::Result<()> {
    let Some(first) = usage.iter().find(|entry| !entry.missing_partitions.is_empty()) else { return Ok(()) };
    let unknown: String = usage
        .iter()
        .filter(|entry| entry.unconfirmed > 0)
        .map(|entry| format!("; for limit {}, the usage of {} units is unknown", entry.limit.id, entry.unconfirmed))
        .collect();
    let message = format!(
        "the usage shown is incomplete: partitions {:?} did not \
        respond{unknown}",
        first.missing_partitions
    );
    Err(exit_error(Exit::Unhealthy, message))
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
    fn only_monetary_amounts_may_have_decimals() {
        let spec = |flags: &str| Line::parse_from(["x", "a", "b"].into_iter().chain(flags.split(' '))).set.spec();
        let limit = spec("--budget 12.5 --reserve 0.25 --unit USD").expect("a limit");
        assert_eq!(
            (&*limit.unit, limit.kind, limit.reserve),
            ("usd_micros", LimitKind::Budget { cap: 12_500_000, window_s: 86_400 }, 250_000)
        );
        assert_eq!(limit.amount_text(), "12.5 per 1 d");
        for flags in ["--budget 12.5 --unit tokens", "--rate 0.0000001 --unit usd", "--lifetime x"] {
            assert!(spec(flags).is_err(), "{flags}");
        }
    }

    #[test]
    fn a_plan_cannot_be_combined_with_a_burst_or_a_period() {
        let plan = ["x", "a", "b", "--plan", "standard"];
        assert!(Line::try_parse_from(plan).is_ok());
        for flag in ["--burst", "--period"] {
            assert!(Line::try_parse_from(plan.into_iter().chain([flag, "5"])).is_err(), "{flag}");
        }
    }

    #[test]
    fn the_example_flags_produce_the_expected_specs() {
        let line =
            Line::parse_from(["x", "airline", "per-agent", "--rate", "60", "--period", "60", "--key", "agent,tool"]);
        let spec = line.set.spec().expect("a limit");
        assert_eq!(spec.kind, LimitKind::Rate { amount: 60, period_s: 60, burst: 60 });
        assert_eq!(spec.key, [KeyPart::Agent, KeyPart::Tool]);
        assert!(Line::try_parse_from(["x", "a", "b"]).is_err(), "no kind");
        assert!(Line::try_parse_from(["x", "a", "b", "--rate", "1", "--budget", "1"]).is_err(), "two kinds");
        assert!(
            Line::try_parse_from(["x", "a", "b", "--lifetime", "1", "--burst", "1"]).is_err(),
            "a burst without a rate"
        );
        for (flags, kind) in [
            ("--rolling 5 --window 60", LimitKind::Rolling { cap: 5, window_s: 60 }),
            ("--budget 5 --window 60", LimitKind::Budget { cap: 5, window_s: 60 }),
            ("--concurrency 5", LimitKind::Concurrency { cap: 5 }),
            ("--lifetime 5", LimitKind::Lifetime { cap: 5 }),
            ("--budget 5 --window week", LimitKind::Calendar { cap: 5, window: CalendarWindow::Week }),
        ] {
            let line = ["x", "a", "b", "--mode", "soft"].into_iter().chain(flags.split(' '));
            let spec = Line::parse_from(line).set.spec().expect("a limit");
            assert_eq!((spec.kind, spec.mode), (kind, LimitMode::Soft));
        }
    }
}
