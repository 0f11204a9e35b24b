//! Read-only views of the cluster's policy bundles, from this node's copy of the configuration.

use std::cmp::Reverse;
use std::sync::Arc;

use nethical_policy::rule_count;
use nethical_protocol::api::{BundleSummary, PolicyList, PolicyView};
use nethical_protocol::error::{Code, Problem};

use crate::control::state::bundle_store::{BundleDigest, BundleStore, StoredBundle};
use crate::control::state::policies::existing_bundle;
use crate::control::state::view::ControlView;
use crate::governance::policy::layering::{describe_provenance, policy_view};

/// Lists all stored bundles.
pub fn list(view: &ControlView) -> PolicyList {
    list_store(view, view.cluster_bundles())
}

/// Lists the bundles of the cluster or of a tenant by state, and from newest to oldest within each
/// state.
pub(super) fn list_store(view: &ControlView, store: &BundleStore) -> PolicyList {
    let summarize = |(digest, stored): (&BundleDigest, &Arc<StoredBundle>)| {
        let (state, since) = store.status(digest);
        let rules = rule_count(&stored.text);
        let bytes = stored.text.len();
        let (created_at, author) = describe_provenance(view, &stored.provenance);
        BundleSummary { digest: hex::encode(digest), created_at, author, rules, bytes, state, since: since.0 }
    };
    let mut bundles: Vec<BundleSummary> = store.all().map(summarize).collect();
    bundles.sort_by_key(|bundle| (bundle.state, Reverse(bundle.since)));
    PolicyList { bundles }
}

/// Returns a stored bundle, including its text.
pub fn get_stored(view: &ControlView, digest: &BundleDigest) -> Result<PolicyView, Problem> {
    let stored = existing_bundle(view.cluster_bundles(), digest)?;
    Ok(policy_view(view, stored.stored_rev, digest, &stored.text, &stored.provenance))
}

/// Returns the active bundle, including its text.
pub fn get_active(view: &ControlView) -> Result<PolicyView, Problem> {
    let not_ready = || Problem::new(Code::NotReady, "no policy is active yet").retry_after_ms(500);
    let (revision, bundle) = view.active_policy().ok_or_else(not_ready)?;
    let provenance =
        view.cluster_bundles().get(&bundle.digest()).map(|stored| stored.provenance.clone()).unwrap_or_default();
    Ok(policy_view(view, revision, &bundle.digest(), view.policy_text(), &provenance))
}
