//! `nethical policy put`, `activate`, `rollback`, `list`, `remove` and `show`: manage the
//! policy bundles stored in a cluster. Bundles are identified by their SHA-256 digests.

use std::path::PathBuf;

use clap::Args;

use nethical_protocol::api::{
    ActivatePolicy, ActivateQuery, Activation, BundleSummary, GetPolicy, GetStoredPolicy, ListPolicies, PolicyList,
    PolicyQuery, PolicyView, PutPolicy, RemovePolicy, RollbackPolicy, StorePolicy,
};

use super::layer;
use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::output::{self, Exit, Format, report, stop};

/// Number of hex digits of a digest to display. It is enough to distinguish the 32 bundles that a
/// cluster can store.
const SHORT_DIGITS: usize = 12;
/// Minimum number of hex digits in a digest prefix on the command line. Shorter prefixes are
/// probably typos.
const PREFIX_DIGITS_MIN: usize = 4;

/// The flags that select either the cluster's bundles or one tenant's bundles.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// Work on this tenant's policy bundles instead of the cluster-wide ones. A tenant's policies
    /// are enforced in addition to the cluster-wide policies.
    #[arg(long, value_name = "NAME")]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

impl ScopeArgs {
    /// Returns the query parameters that select the tenant.
    pub fn query(&self) -> PolicyQuery {
        PolicyQuery { tenant: self.tenant.clone() }
    }

    /// Returns the suffix ` of tenant NAME` for messages, or an empty string for the cluster's
    /// bundles.
    fn owner(&self) -> String {
        self.tenant.as_ref().map_or_else(String::new, |tenant| format!(" of tenant {tenant}"))
    }
}

#[derive(Debug, Args)]
pub struct PutArgs {
    /// File of Cedar policies.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Start enforcing the uploaded policies immediately.
    #[arg(long)]
    activate: bool,
    /// Activate the policy bundle even if it would block most of the actions that were allowed
    /// recently, or would remove or replace the base of the active policy.
    #[arg(long, requires = "activate")]
    force: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub struct DigestArgs {
    /// SHA-256 digest of the policy bundle, as shown by `nethical policy list`. A unique prefix is
    /// enough.
    #[arg(value_name = "DIGEST")]
    digest: String,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub struct ActivateArgs {
    #[command(flatten)]
    which: DigestArgs,
    /// Activate the policy bundle even if it would block most of the actions that were allowed
    /// recently, or would remove or replace the base of the active policy.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct ShowArgs {
    /// SHA-256 digest of an uploaded policy bundle, as shown by `nethical policy list`. A unique
    /// prefix is enough. Default: the active bundle.
    #[arg(value_name = "DIGEST")]
    digest: Option<String>,
    /// Also print the rules of the base that apply.
    #[arg(long)]
    effective: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

pub async fn put(args: PutArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.scope.endpoint.connect()?;
    let text = super::read(&args.file)?;
    if args.activate {
        let query = ActivateQuery { tenant: args.scope.tenant.clone(), force: args.force };
        let done = admin.call(PutPolicy { query, body: text }).await?;
        return report_activation(&done, &format!("policy{}", args.scope.owner()), format);
    }
    let stored = admin.call(StorePolicy { query: args.scope.query(), body: text }).await?;
    if format == Format::Json {
        return output::print_json(&stored);
    }
    let digest = short(&stored.digest);
    let revision = stored.ack.revision;
    if stored.ack.unchanged {
        return output::print_line(&format!("bundle {digest}: unchanged, already stored; see `nethical policy list`"));
    }
    output::print_line(&format!("bundle {digest}: stored, not active (control revision {revision})"))?;
    output::remark(&layer::describe(stored.base.as_ref()));
    let flag = args.scope.tenant.map_or_else(String::new, |tenant| format!(" --tenant {tenant}"));
    output::remark(&format!("activate it with `nethical policy activate {digest}{flag}`"));
    Ok(())
}

pub async fn activate(args: ActivateArgs, format: Format) -> anyhow::Result<()> {
    let scope = &args.which.scope;
    let admin = scope.endpoint.connect()?;
    let digest = full(&admin, scope.query(), &args.which.digest).await?;
    let query = ActivateQuery { tenant: scope.tenant.clone(), force: args.force };
    let done = admin.call(ActivatePolicy { digest: digest.clone(), query }).await?;
    report_activation(&done, &format!("policy {}{}", short(&digest), scope.owner()), format)
}

/// Prints the result of activating a bundle, including the replay of recent decisions that the
/// cluster ran as a safety check. Fails if the bundle is not yet in effect everywhere.
fn report_activation(done: &Activation, what: &str, format: Format) -> anyhow::Result<()> {
    if format != Format::Json {
        output::remark(&done.replay.message);
    }
    if !done.replay.removed_rules.is_empty() {
        let rules = output::counted(done.replay.removed_rules.len(), "forbid rule");
        output::remark(&format!(
            "warning: this removes {rules}; actions that no other rule blocks or escalates are now allowed"
        ));
    }
    if format == Format::Json {
        output::print_json(done)?;
        return output::require_acknowledged(&done.ack);
    }
    report(&done.ack, what, format)
}

pub async fn rollback(scope: ScopeArgs, format: Format) -> anyhow::Result<()> {
    let admin = scope.endpoint.connect()?;
    let done = admin.call(RollbackPolicy { query: scope.query() }).await?;
    let reported = report_activation(&done, &format!("rollback of the policy{}", scope.owner()), format);
    if done.ack.is_pending() {
        // The usual advice for a pending change is to repeat the command.
        let message = "the rollback was accepted but is not yet in effect everywhere. Do not repeat it, because a \
            second rollback undoes the first. Check `nethical policy list` and `nethical status`";
        return Err(stop(Exit::Unknown, message));
    }

    // The rollback has succeeded. Failing here would invite a retry that undoes it.
    match admin.call(ListPolicies { query: scope.query() }).await {
        Ok(list) => output::remark(&describe_rollback(&list)),
        Err(why) => {
            output::remark(&format!("warning: cannot show the active bundle ({why:#}); see `nethical policy list`"))
        }
    }
    reported
}

/// Describes which bundle is active after a rollback, and what another rollback would do.
fn describe_rollback(list: &PolicyList) -> String {
    let in_state = |state: &str| list.bundles.iter().find(|bundle| bundle.state == state);
    let active = match in_state("active") {
        Some(bundle) => format!("bundle {} is now active", short(&bundle.digest)),
        None => "no bundle is now active".to_owned(),
    };
    let Some(previous) = in_state("previous") else { return active };
    format!(
        "{active}; another rollback would activate bundle {} again. To go further back, run \
        `nethical policy activate DIGEST`",
        short(&previous.digest)
    )
}

pub async fn remove(args: DigestArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.scope.endpoint.connect()?;
    let digest = full(&admin, args.scope.query(), &args.digest).await?;
    let ack = admin.call(RemovePolicy { digest: digest.clone(), query: args.scope.query() }).await?;
    report(&ack, &format!("removal of bundle {}", short(&digest)), format)
}

pub async fn list(scope: ScopeArgs, format: Format) -> anyhow::Result<()> {
    let list = scope.endpoint.call(ListPolicies { query: scope.query() }).await?;
    if format == Format::Json {
        return output::print_json(&list);
    }
    let mut table = output::table(&["DIGEST", "STATE", "CREATED", "AUTHOR", "SINCE REVISION", "RULES", "BYTES"]);
    for BundleSummary { digest, created_at, author, rules, bytes, state, since } in &list.bundles {
        let author = output::sanitize(author.as_deref().unwrap_or("-"));
        table.add_row(row![short(digest), state, created_at, author, since, rules, bytes]);
    }
    output::print_table(&table, "no bundles yet; upload one with `nethical policy put FILE`")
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
    let rules = output::counted(view.policies, "rule");
    output::remark(&format!("revision {}, {rules}, SHA-256 {}", view.revision, view.digest));
    let by = view.author.as_deref().map(|author| format!(" by {}", output::sanitize(author))).unwrap_or_default();
    output::remark(&format!("created {}{by}", view.created_at));
    output::remark(&layer::describe(view.base.as_ref()));
    if let Some(base) = view.base.as_ref().filter(|base| base.latest_version > base.version) {
        output::remark(&format!(
            "version {} of the base is available; to move to it, submit the same file again with `nethical policy put`",
            base.latest_version
        ));
    }
    let text = if args.effective { &view.effective_text } else { &view.text };
    output::print_line(text.trim_end())
}

/// Fetches a stored bundle by its digest or a digest prefix.
pub async fn kept(admin: &Admin, query: PolicyQuery, digest: &str) -> anyhow::Result<PolicyView> {
    let digest = full(admin, query.clone(), digest).await?;
    admin.call(GetStoredPolicy { digest, query }).await
}

/// Expands a digest prefix to the full digest of a stored bundle. A full 64-digit digest is
/// returned without contacting the cluster.
pub async fn full(admin: &Admin, query: PolicyQuery, given: &str) -> anyhow::Result<String> {
    if !is_digest(given) {
        let hint = format!("give at least {PREFIX_DIGITS_MIN} hex digits of a digest from `nethical policy list`");
        return Err(stop(
            Exit::Usage,
            format!(
                "{given:?} is not a digest (the SHA-256 hash that identifies a policy \
            bundle): {hint}"
            ),
        ));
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
        (None, _) => Err(stop(
            Exit::Failed,
            format!("no stored policy bundle has a digest that starts with {given}; see `nethical policy list`"),
        )),
        (Some(_), Some(_)) => Err(stop(
            Exit::Usage,
            format!(
                "several digests start with {given}; give more digits to \
            identify one policy bundle"
            ),
        )),
    }
}

/// Returns `true` if `text` is a well-formed digest or digest prefix.
pub fn is_digest(text: &str) -> bool {
    (PREFIX_DIGITS_MIN..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Shortens a digest for display.
pub fn short(digest: &str) -> &str {
    digest.get(..SHORT_DIGITS).unwrap_or(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_prefix_must_match_exactly_one_bundle() {
        let bundle = |digest: &str| BundleSummary {
            digest: digest.to_owned(),
            created_at: String::new(),
            author: None,
            rules: 1,
            bytes: 1,
            state: "stored".to_owned(),
            since: 1,
        };
        let bundles = vec![bundle("abcd11"), bundle("abcd22"), bundle("ef0011")];
        let list = PolicyList { bundles };
        assert_eq!(one_of(&list, "ef00").expect("one"), "ef0011");
        assert!(one_of(&list, "abcd").expect_err("two").to_string().contains("several"));
        assert!(one_of(&list, "9999").expect_err("none").to_string().contains("policy list"));
        assert!(is_digest("abcd") && !is_digest("abc") && !is_digest("file.cedar") && !is_digest(&"a".repeat(65)));
    }
}
