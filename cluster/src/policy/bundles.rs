//! Read-only views of the cluster's policy bundles, from this node's copy of the configuration.

use std::cmp::Reverse;

use nethical_policy::rule_count;
use nethical_protocol::api::{BundleSummary, PolicyList, PolicyView};
use nethical_protocol::error::{Code, Problem};

use crate::policy::layering::{describe_provenance, view_of};
use crate::rules::policies::{BundleDigest, StoredBundle};
use crate::rules::view::ControlView;

/// Bundle states in the order in which bundles are listed.
const STATES: [&str; 3] = ["active", "previous", "stored"];

/// Lists all stored bundles.
pub fn list(view: &ControlView) -> PolicyList {
    let entry = |(digest, kept): (&BundleDigest, &StoredBundle)| {
        let (state, since) = view.store().status(digest);
        let rules = rule_count(&kept.text);
        let bytes = kept.text.len();
        let (created_at, author) = describe_provenance(view, &kept.provenance);
        BundleSummary {
            digest: hex::encode(digest),
            created_at,
            author,
            rules,
            bytes,
            state: state.to_owned(),
            since: since.0,
        }
    };
    let mut bundles: Vec<BundleSummary> = view.store().all().map(entry).collect();
    sort(&mut bundles);
    PolicyList { bundles }
}

/// Sorts bundles by state, and from newest to oldest within each state.
pub(super) fn sort(bundles: &mut [BundleSummary]) {
    bundles.sort_by_key(|bundle| (STATES.iter().position(|state| *state == bundle.state), Reverse(bundle.since)));
}

/// Returns a stored bundle, including its text.
pub fn kept(view: &ControlView, digest: &BundleDigest) -> Result<PolicyView, Problem> {
    view.store().check_kept(digest)?;
    let kept = view.store().get(digest).cloned().unwrap_or_default();
    Ok(view_of(view, kept.stored, digest, &kept.text, &kept.provenance))
}

/// Returns the active bundle, including its text.
pub fn in_force(view: &ControlView) -> Result<PolicyView, Problem> {
    let missing = || Problem::new(Code::NotReady, "no policy is active yet").retry_after_ms(500);
    let (revision, bundle) = view.policy().ok_or_else(missing)?;
    let provenance = view.store().get(&bundle.digest()).map(|kept| kept.provenance.clone()).unwrap_or_default();
    Ok(view_of(view, revision, &bundle.digest(), view.policy_text(), &provenance))
}
