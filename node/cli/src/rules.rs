//! `nethical tenant rules, put-rules`: manages the rules by which the cluster quarantines agents
//! automatically.

use std::str::FromStr;

use clap::Args;

use nethical_protocol::api::{ListQuarantineRules, PutQuarantineRules};
use nethical_protocol::settings::quarantine::{HoldEffect, QuarantineRule, QuarantineSpec, QuarantineWhen};

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Format, report};
use crate::{one_of, when};

pub const HELP: &str = "The rules replace the tenant's earlier ones. Without any rule, automatic quarantine ends.\n\n\
    The action that triggers a rule is itself blocked or restricted. `nethical agent release` ends \
    the quarantine.\n\n\
    Examples:\n  nethical tenant put-rules airline --finding exfiltration:500 --elevated 3\n  \
    nethical tenant put-rules --cluster --violations 5:500:60s --effect restrict --ttl 1h\n  \
    nethical tenant put-rules airline";

#[derive(Debug, Args)]
pub struct PutRulesArgs {
    /// Tenant whose agents the rules apply to.
    #[arg(required_unless_present = "cluster", conflicts_with = "cluster")]
    pub tenant: Option<String>,
    /// Apply the rules to the agents of all tenants.
    #[arg(long)]
    pub cluster: bool,
    /// Quarantine after this many judged actions in a row with an elevated risk tier.
    #[arg(long, value_name = "ACTIONS")]
    pub elevated: Vec<u16>,
    /// Quarantine after COUNT violations of at least this severity (250 to 1000) within this time,
    /// such as 5:500:60s.
    #[arg(long, value_name = "COUNT:SEVERITY:TIME")]
    pub violations: Vec<Violations>,
    /// Quarantine after a finding of this detector with at least this severity (1 to 1000).
    #[arg(long, value_name = "DETECTOR:SEVERITY")]
    pub finding: Vec<Finding>,
    /// Effect on the agent's actions.
    #[arg(long, default_value = "block", value_parser = one_of(HoldEffect::ALL, HoldEffect::as_str))]
    pub effect: HoldEffect,
    /// Time until the quarantine ends by itself, such as 90s, 30m or 7d; 0 for never.
    #[arg(long = "ttl", alias = "ttl-s", default_value = "0", value_name = "TIME", value_parser = when::seconds)]
    pub ttl_s: u64,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violations(u8, u16, u64);

impl FromStr for Violations {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts: Vec<&str> = text.split(':').collect();
        let [count, severity, within_s] = parts[..] else { return Err("write COUNT:SEVERITY:TIME".to_owned()) };
        Ok(Self(number(count)?, number(severity)?, when::seconds(within_s)?))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding(String, u16);

impl FromStr for Finding {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, severity) = text.split_once(':').ok_or("write DETECTOR:SEVERITY")?;
        Ok(Self(name.to_owned(), number(severity)?))
    }
}

fn number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number that fits here"))
}

/// Sets the rules of a tenant or of the cluster.
pub async fn put(args: PutRulesArgs, format: Format) -> anyhow::Result<()> {
    let spec = spec_of(&args);
    let whose = if args.cluster { "all tenants".to_owned() } else { format!("tenant {}", spec.tenant) };
    let what = format!("{} rules of {whose}", spec.rules.len());
    report(&args.endpoint.call(PutQuarantineRules { body: spec }).await?, &what, format)
}

fn spec_of(args: &PutRulesArgs) -> QuarantineSpec {
    let elevated = args.elevated.iter().map(|actions| QuarantineWhen::Elevated { actions: *actions });
    let violations = args.violations.iter().map(|Violations(count, severity, within_s)| QuarantineWhen::Violations {
        count: *count,
        severity: *severity,
        within_s: *within_s,
    });
    let finding = args
        .finding
        .iter()
        .map(|Finding(name, severity)| QuarantineWhen::Finding { finding: name.clone(), severity: *severity });
    let rule = |when| QuarantineRule { when, effect: args.effect, ttl_s: args.ttl_s };
    let rules = finding.chain(violations).chain(elevated).map(rule).collect();
    QuarantineSpec { tenant: args.tenant.clone().unwrap_or_default(), rules }
}

/// Lists the rules of all tenants and of the cluster.
pub async fn list(endpoint: EndpointArgs, format: Format) -> anyhow::Result<()> {
    let sets = endpoint.call(ListQuarantineRules {}).await?;
    if format == Format::Json {
        return output::print_json(&sets);
    }
    let mut table = output::table(&["TENANT", "RULE", "WHEN", "EFFECT", "TTL"]);
    for set in &sets {
        let tenant = if set.tenant.is_empty() { "(all)" } else { &set.tenant };
        for (place, rule) in (1..).zip(&set.rules) {
            let effect = rule.effect.as_str();
            let ttl = if rule.ttl_s == 0 { "never".to_owned() } else { format!("{} s", rule.ttl_s) };
            table.add_row(row![tenant, place, words(&rule.when), effect, ttl]);
        }
    }
    output::print_table(&table, "no rules; agents are quarantined by operators only")
}

fn words(when: &QuarantineWhen) -> String {
    match when {
        QuarantineWhen::Elevated { actions } => format!("{actions} actions in a row elevated"),
        QuarantineWhen::Violations { count, severity, within_s } => {
            format!("{count} violations of {severity} or more within {within_s} s")
        }
        QuarantineWhen::Finding { finding, severity } => format!("{finding} of {severity} or more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_read_or_refused() {
        assert_eq!("5:500:60".parse(), Ok(Violations(5, 500, 60)));
        assert_eq!("5:500:1m".parse(), Ok(Violations(5, 500, 60)));
        assert_eq!("exfiltration:500".parse(), Ok(Finding("exfiltration".into(), 500)));
        for bad in ["", "5", "5:500", "5:500:60:1", "300:500:60", "a:b:c"] {
            assert!(bad.parse::<Violations>().is_err(), "{bad}");
        }
        assert!("exfiltration".parse::<Finding>().is_err() && "x:70000".parse::<Finding>().is_err());
    }
}
