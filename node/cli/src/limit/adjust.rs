//! `nethical limit adjust`: corrects an agent's recorded spending.

use std::collections::BTreeMap;

use anyhow::Context;
use clap::{ArgGroup, Args};

use nethical_client::request::id;
use nethical_protocol::action::{money, price};
use nethical_protocol::api::{AdjustSpend, Adjustment, AdjustmentRequest};
use nethical_protocol::ids::DecisionId;

use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, exit_error};

/// See `nethical limit adjust --help`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("corrected").required(true).args(["agent", "decision"]),
    group = ArgGroup::new("amounts").required(true).multiple(true).args(["usd", "tokens", "amount"]),
    after_help = "The amounts count in the statistics at the effective date. They are added to every budget that would \
        match such a model call, if its current window contains that date. A negative amount is a credit. The audit \
        trail records the amounts, the reason and your name. The command fails if a credit exceeds what was charged, \
        or if an adjustment for today would change no budget.\n\n\
        Exits with 4 if the adjustment may be incomplete. In that case, run the command again with the --request-id \
        that it printed.\n\n\
        Examples:\n  nethical limit adjust shop --agent clerk --usd -499.91 --reason 'provider outage'\n  \
        nethical limit adjust shop --decision 2.1.42 --amount tokens.output=-800 --reason 'counted twice'"
)]
pub struct AdjustArgs {
    /// Tenant that owns the budgets.
    tenant: String,
    /// Agent whose spending is corrected.
    #[arg(long)]
    agent: Option<String>,
    /// Decision whose charge is corrected. The agent, user and model are taken from it.
    #[arg(long, value_name = "ID")]
    decision: Option<DecisionId>,
    /// User on whose behalf the agent acted, for budgets that count separately for each user.
    #[arg(long)]
    user: Option<String>,
    /// Model that was called.
    #[arg(long, conflicts_with = "decision")]
    model: Option<String>,
    /// Effective date, in the tenant's time zone. Defaults to today, or to the time of the decision.
    #[arg(long, value_name = "YYYY-MM-DD", conflicts_with = "decision")]
    date: Option<String>,
    /// US dollars to add, such as -12.50.
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    usd: Option<String>,
    /// Tokens to add, such as -8000.
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    tokens: Option<String>,
    /// Amount to add in any other unit, such as eur=-3, tokens.input=500 or credits=-40.
    #[arg(long, value_name = "UNIT=AMOUNT")]
    amount: Vec<String>,
    /// Reason for the correction, which is recorded in the audit trail.
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Idempotency key (UUIDv7 or ULID). Repeating the command with the same key changes nothing.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: AdjustArgs, format: Format) -> anyhow::Result<()> {
    let mut amount_args = args.amount;
    amount_args.extend(args.usd.map(|amount| format!("usd={amount}")));
    amount_args.extend(args.tokens.map(|amount| format!("{}={amount}", price::TOKENS)));
    let request_id = id::resolve(args.request_id, None).text;
    let retry_advice = format!("run the command again with --request-id {request_id}");
    let body = AdjustmentRequest {
        request_id,
        tenant: args.tenant,
        agent: args.agent.unwrap_or_default(),
        user: args.user.unwrap_or_default(),
        model: args.model.unwrap_or_default(),
        decision: args.decision,
        date: args.date,
        amounts: parse_amounts(&amount_args).map_err(|reason| exit_error(Exit::Usage, reason))?,
        reason: args.reason,
    };

    let adjustment = match args.endpoint.call(AdjustSpend { body }).await {
        // These errors invite a retry, which is safe only with the same request id.
        Err(error) if [Exit::Unknown as u8, Exit::Unhealthy as u8].contains(&output::exit_code(&error)) => {
            return Err(error).context(format!("to retry without adjusting twice, {retry_advice}"));
        }
        result => result?,
    };
    format.print(&adjustment, || print(&adjustment))?;
    if adjustment.pending {
        return Err(exit_error(
            Exit::Unknown,
            format!("other partitions do not enforce the charge yet; {retry_advice}"),
        ));
    }
    Ok(())
}

fn print(adjustment: &Adjustment) -> anyhow::Result<()> {
    let earlier = if adjustment.replayed { " earlier" } else { "" };
    output::print_line(&format!("adjustment recorded{earlier} as audit entry {}", adjustment.entry))?;
    for (limit, effect) in &adjustment.limits {
        output::print_line(&format!("budget {} {}", output::sanitize(limit), effect.description()))?;
    }
    Ok(())
}

/// Parses amounts such as `usd=-1.50` into the units in which they are counted.
fn parse_amounts(amount_args: &[String]) -> Result<BTreeMap<String, i64>, String> {
    let mut amounts = BTreeMap::new();
    for text in amount_args {
        let (unit, signed_text) = text.split_once('=').ok_or("expected UNIT=AMOUNT, such as tokens.output=-800")?;
        let digits = signed_text.strip_prefix(['-', '+']).unwrap_or(signed_text);
        let magnitude = money::parse_amount(unit, digits).map_err(|problem| problem.detail)?;
        let magnitude = i64::try_from(magnitude).map_err(|_| format!("{text}: the amount is too large"))?;
        let amount = if signed_text.starts_with('-') { -magnitude } else { magnitude };
        if amounts.insert(money::base_unit(unit).into_owned(), amount).is_some() {
            return Err(format!("the unit {unit} is given twice"));
        }
    }
    Ok(amounts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_signed_and_exact() {
        let parse = |line: &str| parse_amounts(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let expected = BTreeMap::from([("usd_micros".to_owned(), -7_250_000), ("tokens".to_owned(), 12)]);
        assert_eq!(parse("usd=-7.25 tokens=+12"), Ok(expected));
        for invalid in ["usd", "usd=--1", "tokens=-1.5", "usd=1 USD=2", "tokens=-9223372036854775808"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
