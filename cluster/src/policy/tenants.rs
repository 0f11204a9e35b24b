//! Read-only views of a tenant's policy bundles, based on this node's copy of the cluster's
//! configuration.

use std::sync::Arc;

use nethical_policy::rule_count;
use nethical_protocol::api::{BundleSummary, PolicyList, PolicyView};
use nethical_protocol::error::{Code, Problem};

use crate::policy::bundles::sort;
use crate::policy::layering::{describe_provenance, view_of};
use crate::rules::cache::Rules;
use crate::rules::policies::BundleDigest;
use crate::rules::tenant_policies::TenantBundles;

fn bundles_of(rules: &Rules, tenant: &str) -> Result<Arc<TenantBundles>, Problem> {
    let id = rules.tenant(tenant)?.id;
    Ok(rules.view().tenant_bundles(id).cloned().unwrap_or_default())
}

/// Lists all stored bundles of a tenant.
pub fn list(rules: &Rules, tenant: &str) -> Result<PolicyList, Problem> {
    let own = bundles_of(rules, tenant)?;
    let mut bundles = Vec::new();
    for (digest, kept) in own.all() {
        let (state, since) = match own.active() {
            Some((active, since)) if active == *digest => ("active", since),
            _ if own.previous() == Some(*digest) => ("previous", kept.stored),
            _ => ("stored", kept.stored),
        };
        let bytes = kept.text.len();
        let (created_at, author) = describe_provenance(&rules.view(), &kept.provenance);
        bundles.push(BundleSummary {
            digest: hex::encode(digest),
            created_at,
            author,
            rules: rule_count(&kept.text),
            bytes,
            state: state.to_owned(),
            since: since.0,
        });
    }
    sort(&mut bundles);
    Ok(PolicyList { bundles })
}

/// Returns one of the tenant's stored bundles, including its text.
pub fn kept(rules: &Rules, tenant: &str, digest: &BundleDigest) -> Result<PolicyView, Problem> {
    let own = bundles_of(rules, tenant)?;
    let kept = own.get(digest)?;
    Ok(view_of(&rules.view(), kept.stored, digest, &kept.text, &kept.provenance))
}

/// Returns the tenant's active bundle, including its text.
///
/// # Errors
/// Returns `not-found` if the tenant has no active bundle.
pub fn in_force(rules: &Rules, tenant: &str) -> Result<PolicyView, Problem> {
    let missing = || Problem::new(Code::NotFound, format!("tenant {tenant:?} has no active bundle of its own"));
    let (digest, since) = bundles_of(rules, tenant)?.active().ok_or_else(missing)?;
    Ok(PolicyView { revision: since.0, ..kept(rules, tenant, &digest)? })
}
