//! Selects the policy versions that a report describes, and renders their rules.

use maud::{Markup, html};

use nethical_protocol::api::{BundleState, BundleSummary, PolicyRule, PolicyView};
use nethical_protocol::error::Problem;
use nethical_protocol::time::parse_timestamp;

use crate::control::state::cache::ControlCache;
use crate::governance::policy::{self, bundles, tenants};
use crate::reporting::report::html::{table, visible};
use crate::reporting::report::lists::List;

/// Number of hex digits by which the list of changes names a version.
const SHORT_DIGITS: usize = 12;

/// A policy version in a report.
pub struct Version {
    /// `Cluster` or `Tenant`.
    pub owner: &'static str,
    /// The version's state when the report was generated.
    pub state: BundleState,
    pub policy: PolicyView,
}

fn short_digest(digest: &str) -> &str {
    digest.get(..SHORT_DIGITS).unwrap_or(digest)
}

/// Returns the stored versions of the cluster's and the tenant's policy that existed before
/// `to_ns`, and that are in use, were the last to be replaced, or are named in `changes`.
///
/// # Errors
/// Fails if the tenant or one of its versions has just been removed.
pub fn read(control_cache: &ControlCache, tenant: &str, changes: &List, to_ns: u64) -> Result<Vec<Version>, Problem> {
    let is_relevant = |bundle: &BundleSummary| {
        let name = format!("policy {}", short_digest(&bundle.digest));
        let is_named = changes.rows.iter().flatten().any(|cell| cell.starts_with(&name));
        let is_used = matches!(bundle.state, BundleState::Active | BundleState::Previous);
        (is_used || is_named) && parse_timestamp(&bundle.created_at).is_some_and(|at_ns| at_ns < to_ns)
    };

    let view = control_cache.view();
    let mut versions = Vec::new();
    for bundle in tenants::list(control_cache, tenant)?.bundles.into_iter().filter(is_relevant) {
        let policy = tenants::get_stored(control_cache, tenant, &policy::parse_digest(&bundle.digest)?)?;
        versions.push(Version { owner: "Tenant", state: bundle.state, policy });
    }
    for bundle in bundles::list(&view).bundles.into_iter().filter(is_relevant) {
        let policy = bundles::get_stored(&view, &policy::parse_digest(&bundle.digest)?)?;
        versions.push(Version { owner: "Cluster", state: bundle.state, policy });
    }
    Ok(versions)
}

impl Version {
    /// Renders the version's name, date, author and rules.
    pub fn render(&self) -> Markup {
        let PolicyView { digest, created_at, author, rules, .. } = &self.policy;
        let date = created_at.get(..10).unwrap_or_default();
        let by = author.as_deref().map(|author| format!(" by {author}")).unwrap_or_default();
        let title =
            format!("{} policy {} of {date}{by} (now {})", self.owner, short_digest(digest), self.state.as_str());
        let cells = |rule: &PolicyRule| {
            let verdict = if rule.disabled { "(disabled)" } else { rule.verdict.as_str() };
            vec![rule.id.clone(), verdict.to_owned(), rule.reason.clone(), rule.layer.as_str().to_owned()]
        };
        let rows: Vec<Vec<String>> = rules.iter().map(cells).collect();
        html! {
            (table(&title, &[("Rule", "code"), ("Verdict", "word"), ("Reason", "text"), ("Layer", "word")], &rows))
            p class="evidence" { "SHA-256 " (visible(digest)) }
        }
    }
}
