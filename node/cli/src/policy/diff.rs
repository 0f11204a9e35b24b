//! `nethical policy diff`: compares two bundles rule by rule, from files or from a cluster.

use clap::Args;
use serde::Serialize;

use nethical_policy::{BundleDiff, DiffError, diff, digest_of};
use nethical_protocol::api::GetPolicy;

use super::bundles::{self, ScopeArgs};
use super::validate;
use crate::output::{self, Format};

#[derive(Debug, Args)]
pub struct DiffArgs {
    /// Old policies: a file, the digest of an uploaded policy bundle, or `active` for the policies
    /// that are currently enforced.
    #[arg(value_name = "OLD")]
    old: String,
    /// New policies: a file, the digest of an uploaded policy bundle, or `active`.
    #[arg(value_name = "NEW")]
    new: String,
    #[command(flatten)]
    scope: ScopeArgs,
}

/// The output of `-o json`.
#[derive(Debug, Serialize)]
struct Report {
    old: Side,
    new: Side,
    #[serde(flatten)]
    diff: BundleDiff,
}

#[derive(Debug, Serialize)]
struct Side {
    source: String,
    digest: String,
}

/// Compares two bundles.
pub async fn run(args: DiffArgs, format: Format) -> anyhow::Result<()> {
    let old = text_of(&args.old, &args.scope).await?;
    let new = text_of(&args.new, &args.scope).await?;
    let found = diff(&old, &new).map_err(|error| match error {
        DiffError::Old(problems) => validate::refusal(&args.old, &problems),
        DiffError::New(problems) => validate::refusal(&args.new, &problems),
    })?;
    if format == Format::Json {
        let side = |source: String, text: &str| Side { source, digest: hex::encode(digest_of(text)) };
        return output::print_json(&Report { old: side(args.old, &old), new: side(args.new, &new), diff: found });
    }
    print(&found)
}

/// Loads the text of a bundle. `named` is a file path, `active`, or the digest of a stored bundle.
/// An existing file takes precedence.
pub async fn text_of(named: &str, scope: &ScopeArgs) -> anyhow::Result<String> {
    let path = std::path::Path::new(named);
    match named {
        "active" if !path.exists() => Ok(scope.endpoint.call(GetPolicy { query: scope.query() }).await?.text),
        _ if !path.exists() && bundles::is_digest(named) => {
            Ok(bundles::kept(&scope.endpoint.connect()?, scope.query(), named).await?.text)
        }
        _ => super::read(path),
    }
}

fn print(found: &BundleDiff) -> anyhow::Result<()> {
    let mut table = output::table(&["CHANGE", "RULE", "VERDICT", "WHAT"]);
    for (change, views) in [("added", &found.added), ("removed", &found.removed)] {
        table.add_rows(views.iter().map(|view| row![change, view.rule, view.verdict.as_str(), view.reason]));
    }
    for change in &found.changed {
        let before = change.before.verdict.as_str();
        let after = change.after.verdict.as_str();
        let verdict = if before == after { after.to_owned() } else { format!("{before} -> {after}") };
        table.add_row(row!["changed", change.rule, verdict, change.what.join(", ")]);
    }
    output::print_table(&table, "no differences")?;
    let added = found.added.len();
    let removed = found.removed.len();
    let changed = found.changed.len();
    output::remark(&format!("{added} added, {removed} removed, {changed} changed, {} unchanged", found.unchanged));
    Ok(())
}
