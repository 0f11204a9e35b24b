//! `nethical tenant`: creates, lists and deletes tenants. [`super::rules`] manages the rules for
//! automatic quarantine.

use clap::{Args, Subcommand};
use itertools::Itertools;

use nethical_protocol::api::{DeleteTenant, DeleteTenantRequest, ListTenants, PutTenant};
use nethical_protocol::control::{AgentHome, Placement, Redaction, TenantSpec};
use nethical_protocol::settings::model::ModelBlending;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::settings::retention::{Age, RetentionSpec};
use nethical_protocol::settings::sla::SlaTargets;
use nethical_protocol::settings::tiers::TierAges;

use super::rules;
use crate::audit::erase;
use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, report, stop};
use crate::{one_of, when};

/// Create, list and delete tenants, and set their rules for automatic quarantine.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant, or change its settings. Omitted settings stay as they are.
    #[command(
        after_help = "--placement single puts all agents into one partition. Every limit is exact, and the tenant \
            has the throughput of one partition. --placement spread uses all partitions of its homes. They \
            share limits that span them (docs/concepts/shared-limits.md).\n\n\
            --home and --agent-home say where agents get their verdicts, and where their records stay \
            (docs/concepts/regions.md).\n\n\
            --storage-redaction cuts personal data out of actions before they are stored in the audit \
            trail. What was stored before stays.\n\n\
            --detectors-off hides findings from policy and risk. Redaction still uses all detectors.\n\n\
            --model-blending enforce lets a model's score change the risk in the gray zone. shadow only \
            measures it.\n\n\
            Examples:\n  nethical tenant put airline\n  nethical tenant put bank --placement single\n  \
            nethical tenant put shop --home eu-west-1 --agent-home 'us-*=us-east-1'\n  \
            nethical tenant put bank --placement single --storage-redaction standard\n  \
            nethical tenant put bank --placement single --sla 99.95,150,400\n  \
            nethical tenant put bank --placement single --privacy-mode differential\n  \
            nethical tenant put bank --placement single --retention routine=30d,notable=forever\n  \
            nethical tenant put airline --text-search on\n  \
            nethical tenant put bank --placement single --tier-ages hot=1d,warm=forever\n  \
            nethical tenant put airline --detectors-off ip,phone\n  nethical tenant put airline --detectors-off ''\n  \
            nethical tenant put airline --model-blending shadow\n  \
            nethical tenant put airline --timezone Europe/Berlin"
    )]
    Put(PutArgs),
    /// Delete a tenant: stop its agents, revoke its credentials and erase all of its records.
    #[command(
        after_help = "Refused while a legal hold stands. Asks you to type the name, unless --yes is given. Exits with \
            10 while keys of its records may be on some disk; the same command, or `nethical audit erasures`, \
            shows the progress. The name is never given again.\n\n\
            Example:\n  nethical tenant delete airline --reason 'contract ended'"
    )]
    Delete {
        /// Name of the tenant.
        tenant: String,
        /// Delete it without asking for the name again.
        #[arg(long)]
        yes: bool,
        /// Reason, for the record. It is stored unencrypted, so name no person in it.
        #[arg(long, default_value = "")]
        reason: String,
        /// Time to wait until every key of its records is destroyed, such as 60 or 2m.
        #[arg(long, value_name = "TIME", default_value = "60", value_parser = when::seconds)]
        wait: u64,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// List all tenants.
    #[command(after_help = "Example:\n  nethical tenant list -o json")]
    List(EndpointArgs),
    /// Set the rules for automatic quarantine; without any rule it is off.
    #[command(after_help = rules::HELP)]
    PutRules(rules::PutRulesArgs),
    /// List the rules for automatic quarantine.
    #[command(after_help = "Example:\n  nethical tenant rules -o json")]
    Rules(EndpointArgs),
}

#[derive(Debug, Args)]
pub struct PutArgs {
    /// Name of the tenant.
    tenant: String,
    /// Placement of the tenant's agents: over all partitions or in one. Fixed at creation.
    #[arg(long, default_value = "spread", value_parser = one_of([Placement::Spread, Placement::Single], Placement::as_str))]
    placement: Placement,
    /// Home of the tenant's agents; that of the asked node's region if omitted. Fixed at creation.
    #[arg(long, value_name = "HOME")]
    home: Option<String>,
    /// Another home for agents whose names fit a pattern, in which * stands for any text; may be
    /// repeated. The first that fits counts.
    #[arg(long = "agent-home", value_name = "PATTERN=HOME", value_parser = agent_home)]
    agent_homes: Option<Vec<AgentHome>>,
    /// Personal data to cut out of actions before they are stored in the audit trail.
    #[arg(long, value_parser = one_of(Redaction::ALL, Redaction::as_str), value_name = "POLICY")]
    storage_redaction: Option<Redaction>,
    /// Detectors to ignore for this tenant, separated by commas; '' for none.
    #[arg(long, value_name = "NAMES")]
    detectors_off: Option<String>,
    /// Promised service level: percentage of answers that are decisions, then the 95th and 99th
    /// percentile of latency in milliseconds.
    #[arg(long, value_parser = crate::stats::sla::targets, value_name = "PERCENT,P95,P99")]
    sla: Option<SlaTargets>,
    /// Use of risk scores that callers' models provide, in the gray zone.
    #[arg(long, value_parser = one_of(ModelBlending::ALL, ModelBlending::as_str), value_name = "SETTING")]
    model_blending: Option<ModelBlending>,
    /// Mode of `nethical stats`: exact, or with noise that is charged to a limit in
    /// epsilon_micros.
    #[arg(long, value_parser = one_of(PrivacyMode::ALL, PrivacyMode::as_str), value_name = "MODE")]
    privacy_mode: Option<PrivacyMode>,
    /// Retention time of bodies by class: routine, notable, administrative; 1h to 100y, or forever.
    #[arg(long, value_parser = retention, value_name = "CLASS=AGE,…")]
    retention: Option<RetentionSpec>,
    /// Index the words of bodies, so that `audit query --text` finds entries by them.
    #[arg(long, value_parser = one_of([false, true], |is_on| if is_on { "on" } else { "off" }), value_name = "SETTING")]
    text_search: Option<bool>,
    /// Maximum age of records in a tier before they move to the next one: hot, warm; 1h to 100y, or
    /// forever. With warm=forever, bodies never leave the nodes' disks.
    #[arg(long, value_parser = tier_ages, value_name = "TIER=AGE,…")]
    tier_ages: Option<TierAges>,
    /// Time zone of the tenant's clocks by its IANA name, such as Europe/Berlin. Policies see the
    /// time there. A new tenant has UTC.
    #[arg(long = "timezone", value_name = "ZONE")]
    time_zone: Option<String>,
    /// Other names of tools, such as wire=pay_invoice,post=send_mail. They replace all earlier
    /// ones; without a value, none is left.
    #[arg(long, value_name = "ALIAS=TOOL", num_args = 0..=1, value_delimiter = ',', value_parser = alias)]
    tool_aliases: Option<Vec<(String, String)>>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

fn agent_home(text: &str) -> Result<AgentHome, &'static str> {
    let (agents, home) = text.rsplit_once('=').ok_or("write PATTERN=HOME, as in 'us-*=us-east-1'")?;
    Ok(AgentHome { agents: agents.to_owned(), home: home.to_owned() })
}

fn alias(text: &str) -> Result<(String, String), &'static str> {
    let (alias, tool) = text.split_once('=').ok_or("write ALIAS=TOOL, as in wire=pay_invoice")?;
    Ok((alias.to_owned(), tool.to_owned()))
}

/// Runs the command.
pub async fn run(command: TenantCommand, format: Format) -> anyhow::Result<()> {
    match command {
        TenantCommand::Put(args) => put(args, format).await,
        TenantCommand::Delete { tenant, yes, reason, wait, endpoint } => {
            let client = endpoint.connect()?;
            if !yes {
                confirm(&tenant)?;
            }
            let view = client.call(DeleteTenant { tenant, body: DeleteTenantRequest { reason } }).await?;
            erase::follow(&client, view, wait, format).await
        }
        TenantCommand::List(endpoint) => list(endpoint, format).await,
        TenantCommand::PutRules(args) => rules::put(args, format).await,
        TenantCommand::Rules(endpoint) => rules::list(endpoint, format).await,
    }
}

async fn put(args: PutArgs, format: Format) -> anyhow::Result<()> {
    let names =
        |list: &String| list.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let body = TenantSpec {
        tenant: args.tenant.clone(),
        placement: args.placement,
        home: args.home,
        agent_homes: args.agent_homes,
        storage_redaction: args.storage_redaction,
        detectors_off: args.detectors_off.as_ref().map(names),
        sla: args.sla,
        model_blending: args.model_blending,
        privacy_mode: args.privacy_mode,
        retention: args.retention,
        text_search: args.text_search,
        tier_ages: args.tier_ages,
        time_zone: args.time_zone,
        tool_aliases: args.tool_aliases.map(|pairs| pairs.into_iter().collect()),
        pending_agent_homes: None,
    };
    let ack = args.endpoint.call(PutTenant { tenant: args.tenant.clone(), body }).await?;
    report(&ack, &format!("tenant {}", args.tenant), format)
}

/// Asks a person to type the tenant's name. Nothing brings a deleted tenant back.
fn confirm(tenant: &str) -> anyhow::Result<()> {
    let mut typed = String::new();
    output::remark(&format!("This deletes tenant {tenant} and all of its records for ever. Type its name to go on:"));
    std::io::stdin().read_line(&mut typed)?;
    if typed.trim_end_matches(['\r', '\n']) == tenant {
        return Ok(());
    }
    Err(stop(Exit::Refused, "that is not the tenant's name, so nothing was deleted; --yes skips the question"))
}

async fn list(endpoint: EndpointArgs, format: Format) -> anyhow::Result<()> {
    let tenants = endpoint.call(ListTenants {}).await?;
    let header = ["TENANT", "HOMES", "PLACEMENT", "STORAGE REDACTION", "BLENDING", "PRIVACY", "DETECTORS OFF"];
    let rows = tenants.iter().map(|tenant| {
        let rules = tenant.agent_homes.iter().flatten().map(|rule| format!("{}={}", rule.agents, rule.home));
        row![
            tenant.tenant,
            [tenant.default_home_name().to_owned()].into_iter().chain(rules).join(", "),
            tenant.placement.as_str(),
            tenant.storage_redaction.unwrap_or_default().as_str(),
            tenant.model_blending.unwrap_or_default().as_str(),
            tenant.privacy_mode.unwrap_or_default().as_str(),
            tenant.detectors_off.iter().flatten().join(", ")
        ]
    });
    format.list(&tenants, &header, rows, "no tenants yet; create one with `nethical tenant put NAME`")
}

/// Parses retention times such as `routine=30d,notable=7y`.
fn retention(text: &str) -> Result<RetentionSpec, String> {
    let mut spec = RetentionSpec::default();
    for named in named_ages(text, "CLASS") {
        match named? {
            ("routine", age) => spec.routine = Some(age),
            ("notable", age) => spec.notable = Some(age),
            ("administrative", age) => spec.administrative = Some(age),
            (class, _) => return Err(format!("{class:?} is none of routine, notable, administrative")),
        }
    }
    Ok(spec)
}

/// Parses tier ages such as `hot=1d,warm=forever`.
fn tier_ages(text: &str) -> Result<TierAges, String> {
    let mut ages = TierAges::default();
    for named in named_ages(text, "TIER") {
        match named? {
            ("hot", age) => ages.hot = Some(age),
            ("warm", age) => ages.warm = Some(age),
            (tier, _) => return Err(format!("{tier:?} is none of hot, warm")),
        }
    }
    ages.check().map_err(|problem| problem.detail)?;
    Ok(ages)
}

/// Parses names with ages, separated by commas.
fn named_ages<'a>(text: &'a str, of: &'a str) -> impl Iterator<Item = Result<(&'a str, Age), String>> {
    text.split(',').map(move |part| {
        let (name, age) = part.split_once('=').ok_or_else(|| format!("{part:?} is no {of}=AGE"))?;
        let read = || {
            when::seconds(age).map(Age::seconds).map_err(|error| format!("{age:?} is not an age: {error}, or forever"))
        };
        Ok((name, if age == "forever" { Age::FOREVER } else { read()? }))
    })
}
