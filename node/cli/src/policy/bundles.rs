//! `nethical policy put, activate, rollback, shadow, list, remove, show`: manages the bundles that
//! a cluster stores by their digests.

use std::path::PathBuf;

use clap::Args;
use itertools::Itertools;

use nethical_protocol::api::{
    ActivatePolicy, ActivateQuery, Activation, Agreement, BundleSummary, CanaryView, GetPolicy, GetStoredPolicy,
    ListPolicies, PolicyList, PolicyQuery, PolicyView, PutPolicy, PutPolicyQuery, RemovePolicy, RollbackPolicy,
    ShadowPolicy, ShadowRequest, StorePolicy, VerdictCounts,
};
use nethical_protocol::decision::Verdict;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::output::{self, Exit, Format, report, stop};

/// Length of a digest in tables, in hex digits: enough to tell 32 bundles apart.
const SHORT_DIGITS: usize = 12;
/// Minimum length of a digest's prefix on the command line. Shorter ones are probably typing
/// errors.
const PREFIX_DIGITS_MIN: usize = 4;

/// The flags that say whose bundles a command means.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// The bundles of this tenant, which apply beside the cluster's; the cluster's if omitted.
    #[arg(long, value_name = "NAME")]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

impl ScopeArgs {
    /// Returns the query that names the tenant.
    pub fn query(&self) -> PolicyQuery {
        PolicyQuery { tenant: self.tenant.clone() }
    }

    /// Returns the words that name the tenant after a noun.
    fn owner(&self) -> String {
        self.tenant.as_ref().map_or_else(String::new, |tenant| format!(" of tenant {tenant}"))
    }
}

#[derive(Debug, Args)]
pub struct PutArgs {
    /// File of Cedar policies.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Activate the bundle at once.
    #[arg(long)]
    activate: bool,
    /// Activate it even if it would block most of what was allowed lately.
    #[arg(long, requires = "activate")]
    force: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub struct DigestArgs {
    /// SHA-256 of the bundle, or its first digits.
    #[arg(value_name = "DIGEST")]
    digest: String,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub struct ActivateArgs {
    #[command(flatten)]
    which: DigestArgs,
    /// Activate the bundle only for this percentage of agents; the active bundle decides for the
    /// others.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    #[arg(conflicts_with = "tenant")]
    canary: Option<u8>,
    /// Activate the bundle even if it would block most of what was allowed lately.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct ShowArgs {
    /// SHA-256 of a stored bundle, or its first digits; the active bundle if omitted.
    #[arg(value_name = "DIGEST")]
    digest: Option<String>,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub struct ShadowArgs {
    /// SHA-256 of a stored bundle, or its first digits; `off` for none.
    #[arg(value_name = "DIGEST|off")]
    digest: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

pub async fn put(args: PutArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.scope.endpoint.connect()?;
    let text = super::read(&args.file)?;
    if args.activate {
        let query = PutPolicyQuery { tenant: args.scope.tenant.clone(), force: args.force };
        let done = admin.call(PutPolicy { query, body: text }).await?;
        return report_activation(&done, &format!("policy{}", args.scope.owner()), format);
    }
    let stored = admin.call(StorePolicy { query: args.scope.query(), body: text }).await?;
    if format == Format::Json {
        return output::print_json(&stored);
    }
    let digest = short(&stored.digest);
    let revision = stored.ack.revision;
    output::print_line(&format!("bundle {digest}: kept, not in force (control revision {revision})"))?;
    let flag = args.scope.tenant.map_or_else(String::new, |tenant| format!(" --tenant {tenant}"));
    output::remark(&format!("put it in force with `nethical policy activate {digest}{flag}`"));
    Ok(())
}

pub async fn activate(args: ActivateArgs, format: Format) -> anyhow::Result<()> {
    let scope = &args.which.scope;
    let admin = scope.endpoint.connect()?;
    let digest = full(&admin, scope.query(), &args.which.digest).await?;
    let query = ActivateQuery { canary_percent: args.canary, tenant: scope.tenant.clone(), force: args.force };
    let done = admin.call(ActivatePolicy { digest: digest.clone(), query }).await?;
    let share = args.canary.map_or_else(String::new, |percent| format!(" for {percent} % of agents"));
    report_activation(&done, &format!("policy {}{}{share}", short(&digest), scope.owner()), format)
}

/// Prints what the replay found, and the progress of an activation. Fails if it is pending.
fn report_activation(done: &Activation, what: &str, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        output::print_json(done)?;
        return output::require_acknowledged(&done.ack);
    }
    output::remark(&done.replay.message);
    report(&done.ack, what, format)
}

pub async fn rollback(scope: ScopeArgs, format: Format) -> anyhow::Result<()> {
    let ack = scope.endpoint.call(RollbackPolicy { query: scope.query() }).await?;
    report(&ack, &format!("the policy{} as it was", scope.owner()), format)
}

pub async fn remove(args: DigestArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.scope.endpoint.connect()?;
    let digest = full(&admin, args.scope.query(), &args.digest).await?;
    let ack = admin.call(RemovePolicy { digest: digest.clone(), query: args.scope.query() }).await?;
    format.line(&ack, &format!("bundle {}: removed", short(&digest)))
}

pub async fn shadow(args: ShadowArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let digest = match args.digest.as_str() {
        "off" => None,
        digest => Some(full(&admin, PolicyQuery::default(), digest).await?),
    };
    let ack = admin.call(ShadowPolicy { body: ShadowRequest { digest: digest.clone() } }).await?;
    let what = digest.map_or_else(|| "no shadow".to_owned(), |digest| format!("shadow {}", short(&digest)));
    report(&ack, &what, format)
}

pub async fn list(scope: ScopeArgs, format: Format) -> anyhow::Result<()> {
    let list = scope.endpoint.call(ListPolicies { query: scope.query() }).await?;
    if format == Format::Json {
        return output::print_json(&list);
    }
    let mut table = output::table(&["DIGEST", "STATE", "SINCE REVISION", "RULES", "BYTES"]);
    for BundleSummary { digest, rules, bytes, state, since } in &list.bundles {
        table.add_row(row![short(digest), state, since, rules, bytes]);
    }
    output::print_table(&table, "no bundles yet; keep one with `nethical policy put FILE`")?;
    list.agreement.as_ref().map_or(Ok(()), print_agreement)
}

fn print_agreement(found: &Agreement) -> anyhow::Result<()> {
    let Agreement { digest, decisions, agreed, pairs } = found;
    output::print_line(&format!("\nshadow {}: agrees in {agreed} of {decisions} decisions", short(digest)))?;
    let rows = pairs.iter().map(|pair| row![pair.enforced.as_str(), pair.shadow.as_str(), pair.count]);
    output::print_rows(&["IN FORCE", "SHADOW", "DECISIONS"], rows, "nothing was decided yet since it was set")
}

pub async fn show(args: ShowArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.scope.endpoint.connect()?;
    let view: PolicyView = match &args.digest {
        None => admin.call(GetPolicy { query: args.scope.query() }).await?,
        Some(digest) => kept(&admin, args.scope.query(), digest).await?,
    };
    if format == Format::Json {
        return output::print_json(&view);
    }
    output::remark(&format!("revision {}, {} rules, SHA-256 {}", view.revision, view.policies, view.digest));
    view.canary.as_ref().into_iter().for_each(print_canary);
    output::print_line(view.text.trim_end())
}

/// Prints the canary to standard error. Only the bundle's text goes to standard output.
fn print_canary(canary: &CanaryView) {
    let CanaryView { digest, percent, since, by_active, by_canary } = canary;
    output::remark(&format!("canary {} decides for {percent} % of agents (revision {since})", short(digest)));
    output::remark(&format!("  in force: {}", mix(by_active)));
    output::remark(&format!("  canary:   {}", mix(by_canary)));
}

/// Formats verdict counts as `1200 decisions: 98.5 % allow, 1.5 % block`.
fn mix(counts: &VerdictCounts) -> String {
    let VerdictCounts { decisions, allow, restrict, escalate, block, terminate } = *counts;
    let each = Verdict::ALL.into_iter().zip([allow, restrict, escalate, block, terminate]);
    let share = |(verdict, count): (Verdict, u64)| {
        let permille = u128::from(count) * 1_000 / u128::from(decisions.max(1));
        format!("{} {}", output::percent(permille as u64), verdict.as_str())
    };
    let shares = each.filter(|(_, count)| *count > 0).map(share).join(", ");
    if shares.is_empty() { "no decisions yet".to_owned() } else { format!("{decisions} decisions: {shares}") }
}

/// Fetches a stored bundle by its digest or the first digits of it.
pub async fn kept(admin: &Admin, query: PolicyQuery, digest: &str) -> anyhow::Result<PolicyView> {
    let digest = full(admin, query.clone(), digest).await?;
    admin.call(GetStoredPolicy { digest, query }).await
}

/// Completes a digest from its first digits. One of 64 digits is not looked up.
pub async fn full(admin: &Admin, query: PolicyQuery, given: &str) -> anyhow::Result<String> {
    if !is_digest(given) {
        let hint = format!("write at least {PREFIX_DIGITS_MIN} hex digits as `nethical policy list` shows them");
        return Err(stop(Exit::Usage, format!("{given:?} is not a digest: {hint}")));
    }
    let given = given.to_ascii_lowercase();
    if given.len() == 64 {
        return Ok(given);
    }
    one_of(&admin.call(ListPolicies { query }).await?, &given)
}

fn one_of(list: &PolicyList, given: &str) -> anyhow::Result<String> {
    let mut found = list.bundles.iter().map(|bundle| &bundle.digest).filter(|digest| digest.starts_with(given));
    match (found.next(), found.next()) {
        (Some(digest), None) => Ok(digest.clone()),
        (None, _) => Err(stop(Exit::Failed, format!("no bundle begins with {given}; see `nethical policy list`"))),
        (Some(_), Some(_)) => Err(stop(Exit::Usage, format!("several bundles begin with {given}; write more digits"))),
    }
}

/// Returns true if the text can be a digest or its first digits.
pub fn is_digest(text: &str) -> bool {
    (PREFIX_DIGITS_MIN..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the first digits of a digest.
pub fn short(digest: &str) -> &str {
    digest.get(..SHORT_DIGITS).unwrap_or(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_mix_is_told_in_shares_of_its_decisions() {
        assert_eq!(mix(&VerdictCounts::default()), "no decisions yet");
        assert_eq!(mix(&VerdictCounts::of([985, 0, 0, 15, 0])), "1000 decisions: 98.5 % allow, 1.5 % block");
    }

    #[test]
    fn a_digest_is_named_by_a_beginning_that_fits_one_bundle() {
        let bundle = |digest: &str| BundleSummary {
            digest: digest.to_owned(),
            rules: 1,
            bytes: 1,
            state: "stored".to_owned(),
            since: 1,
        };
        let bundles = vec![bundle("abcd11"), bundle("abcd22"), bundle("ef0011")];
        let list = PolicyList { bundles, agreement: None };
        assert_eq!(one_of(&list, "ef00").expect("one"), "ef0011");
        assert!(one_of(&list, "abcd").expect_err("two").to_string().contains("several"));
        assert!(one_of(&list, "9999").expect_err("none").to_string().contains("policy list"));
        assert!(is_digest("abcd") && !is_digest("abc") && !is_digest("file.cedar") && !is_digest(&"a".repeat(65)));
    }
}
