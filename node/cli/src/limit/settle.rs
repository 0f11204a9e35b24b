//! `nethical limit settle`: settles a reservation by reporting the action's actual usage. The
//! command uses the Rust SDK, which retries the request if necessary.

use clap::{ArgGroup, Args};

use nethical_protocol::action::money;
use nethical_protocol::decision::usage::{ProviderUsage, UsageFormat, UsageReport};
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::DecisionId;

use crate::connect::sender::TargetArgs;
use crate::one_of;
use crate::output::{self, Exit, Format, exit_error};

/// See `nethical limit settle --help`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("outcome").required(true).multiple(true).args(["commit", "usage", "release"]),
    after_help = "When an action is allowed, its estimated cost is reserved from the limits that apply. This command \
        settles that reservation by reporting the actual cost. If you omit a unit from --commit, its estimated amount \
        is charged. You can settle a reservation only once. Repeating the command with the same amounts shows the \
        recorded result. Repeating it with different amounts fails; use `nethical limit adjust` instead.\n\n\
        A reservation that is not settled expires. An estimate is then charged, but you can still correct the \
        charge with this command. Only the API key that requested the decision, or the admin token, can settle its \
        reservation.\n\n\
        Exits with 4 if it is unknown whether the cluster recorded the usage. In that case, run the same command \
        again.\n\n\
        Examples:\n  nethical limit settle 2.1.42 --commit tokens.output=812\n  \
        nethical limit settle 2.1.42 --commit\n  \
        nethical limit settle 2.1.42 --release --protocol quic -o json"
)]
pub struct SettleArgs {
    /// Id of the decision that allowed the action and reserved its cost.
    #[arg(value_name = "DECISION")]
    decision: DecisionId,
    /// Charge the amounts that the action actually used, such as tokens.output=812. Without a
    /// value, the full reserved amount is charged.
    #[arg(long, value_name = "UNIT=AMOUNT", num_args = 0.., value_parser = parse_amount)]
    commit: Option<Vec<(String, u64)>>,
    /// Report that the action used nothing, and return the whole reserved amount to the limits.
    #[arg(long, conflicts_with_all = ["commit", "usage", "estimated"])]
    release: bool,
    /// Charge a model call according to the usage object in its response.
    #[arg(long, value_name = "JSON", requires = "usage_format")]
    usage: Option<String>,
    /// The layout of --usage.
    #[arg(long, value_name = "FORMAT", requires = "usage")]
    #[arg(value_parser = one_of(UsageFormat::ALL, UsageFormat::as_str))]
    usage_format: Option<UsageFormat>,
    /// The model that the response names, if it differs from the requested one.
    #[arg(long, value_name = "NAME", requires = "usage")]
    model: Option<String>,
    /// The service tier that the response names, such as priority.
    #[arg(long, value_name = "TIER", requires = "usage")]
    service_tier: Option<String>,
    /// Mark the charge as an estimate, for example because the call was interrupted.
    #[arg(long)]
    estimated: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Runs the command.
pub async fn run(args: SettleArgs, format: Format) -> anyhow::Result<()> {
    if args.target.batch > 1 {
        return Err(exit_error(
            Exit::Usage,
            "--batch cannot be used here, because the command settles one reservation",
        ));
    }

    let report = UsageReport {
        used: args.commit.unwrap_or_default(),
        usage: args.usage.zip(args.usage_format).map(|(json, format)| ProviderUsage { format, json }),
        model: args.model.unwrap_or_default(),
        service_tier: args.service_tier.unwrap_or_default(),
        is_estimated: args.estimated,
    };
    let outcome = if args.release { Ok(ActionOutcome::Released) } else { ActionOutcome::reported(report) };
    let outcome = outcome.map_err(|problem| exit_error(Exit::Usage, problem.detail))?;
    let clients = args.target.clients().await?;
    let client = clients.first().ok_or_else(|| exit_error(Exit::Usage, "specify an endpoint with --endpoint"))?;
    let to_error = |problem: Problem| {
        exit_error(Exit::from_class(problem.code.class()), format!("{problem}. {}", problem.code.advice()))
    };
    let settlement = client.settle(args.decision, outcome).await.map_err(to_error)?;
    format.print(&settlement, || print(&settlement))
}

fn print(settlement: &Settlement) -> anyhow::Result<()> {
    let earlier = if settlement.replayed { " earlier" } else { "" };
    let audit = &settlement.audit;
    let id = settlement.decision_id;
    output::print_line(&format!(
        "{id}: {}{earlier}, recorded as entry {} of audit log \
        {}",
        settlement.state.as_str(),
        audit.leaf_index,
        audit.log
    ))?;
    for (unit, amount) in settlement.charged.iter().filter(|(unit, _)| money::is_money(unit)) {
        let (amount, currency) = money::format_amount(unit, *amount);
        let source = settlement.cost_source.map_or("reserved", |source| source.as_str());
        let estimated = if settlement.estimated { ", estimated" } else { "" };
        output::print_line(&format!("charged {amount} {currency} ({source}{estimated})"))?;
    }
    if settlement.quota.is_empty() {
        return Ok(());
    }
    let header = ["LIMIT", "UNIT", "LEFT", "OF", "UNCHARGED"];
    let rows = settlement.quota.iter().map(|settled| {
        let quota = &settled.quota;
        let [remaining, cap, uncharged] =
            [quota.remaining, quota.cap, settled.uncharged].map(|amount| money::format_amount(&quota.unit, amount).0);
        row![quota.limit, money::format_amount(&quota.unit, 0).1, remaining, cap, uncharged]
    });
    output::print_rows(&header, rows, "")
}

/// Parses an amount such as `tokens.output=812`.
fn parse_amount(text: &str) -> Result<(String, u64), String> {
    let parts = text.rsplit_once('=').filter(|(unit, _)| !unit.is_empty());
    let (unit, amount) = parts.ok_or("expected UNIT=AMOUNT, such as tokens.output=812")?;
    Ok((money::base_unit(unit).into_owned(), money::parse_cost(unit, amount).map_err(|problem| problem.detail)?))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: SettleArgs,
    }

    type Read = (Option<Vec<(String, u64)>>, bool);

    fn read(words: &[&str]) -> Result<Read, String> {
        let words = ["settle"].iter().chain(words);
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        Ok((line.args.commit, line.args.release))
    }

    #[test]
    fn exactly_one_of_commit_and_release_is_required() {
        let tokens = vec![("tokens".to_owned(), 3), ("money".to_owned(), 4)];
        assert_eq!(read(&["2.1.42", "--commit", "tokens=3", "--commit", "money=4"]), Ok((Some(tokens.clone()), false)));
        assert_eq!(read(&["2.1.42", "--commit", "tokens=3", "money=4"]), Ok((Some(tokens), false)));
        assert_eq!(read(&["2.1.42", "--commit"]), Ok((Some(vec![]), false)));
        assert_eq!(read(&["2.1.42", "--release"]), Ok((None, true)));
        for invalid in [
            &["2.1.42"][..],
            &["2.1.42", "--commit", "tokens=3", "--release"],
            &["forty-two", "--release"],
            &["2.1.42", "--commit", "tokens"],
            &["2.1.42", "--commit", "=3"],
            &["2.1.42", "--commit", "tokens=-1"],
            &["--release"],
        ] {
            assert!(read(invalid).is_err(), "{invalid:?}");
        }
    }
}
