//! `nethical policy diff`: compares two bundles rule by rule, from files or from a cluster.

use clap::Args;
use serde::Serialize;

use nethical_policy::layer::{Base, Layered, NO_BASE};
use nethical_policy::{BundleDiff, DiffError, diff, digest_of};
use nethical_protocol::api::GetPolicy;

use super::bundles::{self, ScopeArgs};
use super::{layer, validate};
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
    let old = load(&args.old, &args.scope).await?;
    let new = load(&args.new, &args.scope).await?;
    // A file that names no base gets the base of the other side, as it would if it replaced it.
    let assumed = match &new {
        Source::Stored(text) => Layered::of(text).base_name().to_owned(),
        Source::File(_) if args.scope.tenant.is_some() => NO_BASE.to_owned(),
        Source::File(_) => Base::DEFAULT.name.to_owned(),
    };
    let old = old.into_bundle(&args.old, &assumed)?;
    let new = new.into_bundle(&args.new, Layered::of(&old).base_name())?;
    let found = diff(&old, &new).map_err(|error| match error {
        DiffError::Old(problems) => validate::refusal(&args.old, &problems),
        DiffError::New(problems) => validate::refusal(&args.new, &problems),
    })?;
    if format == Format::Json {
        let side = |source: String, text: &str| Side { source, digest: hex::encode(digest_of(text)) };
        return output::print_json(&Report { old: side(args.old, &old), new: side(args.new, &new), diff: found });
    }
    output::remark(&format!("old: {}; new: {}", layer::describe_bundle(&old), layer::describe_bundle(&new)));
    print(&found)
}

/// The text of one side of the comparison.
enum Source {
    /// A complete bundle from a cluster.
    Stored(String),
    /// A layer from a file.
    File(String),
}

impl Source {
    /// Returns the text of the complete bundle. A file that names no base gets the base `assumed`.
    fn into_bundle(self, name: &str, assumed: &str) -> anyhow::Result<String> {
        match self {
            Self::Stored(text) => Ok(text),
            Self::File(text) => {
                layer::expand(name, &text, assumed).map_err(|problems| validate::refusal(name, &problems))
            }
        }
    }
}

/// Loads a policy. `named` is a file path, `active`, or the digest of a stored bundle. An existing
/// file takes precedence.
async fn load(named: &str, scope: &ScopeArgs) -> anyhow::Result<Source> {
    let path = std::path::Path::new(named);
    let stored = match named {
        "active" if !path.exists() => scope.endpoint.call(GetPolicy { query: scope.query() }).await?,
        _ if !path.exists() && bundles::is_digest(named) => {
            bundles::kept(&scope.endpoint.connect()?, scope.query(), named).await?
        }
        _ => return super::read(path).map(Source::File),
    };
    Ok(Source::Stored(stored.effective_text))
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
