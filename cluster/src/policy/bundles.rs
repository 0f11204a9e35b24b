//! Read-only views of the cluster's policy bundles. They combine this node's copy of the
//! configuration with the statistics that all nodes report for two kinds of trial bundle. A
//! *shadow* bundle is evaluated but not enforced, and a *canary* bundle is enforced on a percentage
//! of agents.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nethical_policy::rule_count;
use nethical_protocol::api::{
    Agreement, BundleSummary, CanaryView, PolicyList, PolicyView, VerdictCounts, VerdictPair,
};
use nethical_protocol::canary::Canary;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;

use crate::policy::layering::{describe_provenance, view_of};
use crate::rules::policies::{BundleDigest, StoredBundle};
use crate::rules::view::ControlView;
use crate::runtime::report::NodeReportV1;

/// Bundle states in the order in which bundles are listed.
const STATES: [&str; 5] = ["active", "canary", "shadow", "previous", "stored"];

/// Lists all stored bundles. If there is a shadow bundle, the result includes how often it agreed
/// with the enforced verdict.
pub fn list(view: &ControlView, reports: &[NodeReportV1]) -> PolicyList {
    PolicyList { bundles: listed(view), agreement: view.store().shadow().map(|digest| agreement(digest, reports)) }
}

/// Sums the nodes' counts of how the verdicts of the shadow bundle `digest` compared with the
/// enforced verdicts.
fn agreement(digest: BundleDigest, reports: &[NodeReportV1]) -> Agreement {
    let mut counts: BTreeMap<(Verdict, Verdict), u64> = BTreeMap::new();
    let counted = reports.iter().filter_map(|report| report.shadow.as_ref()).filter(|shadow| shadow.digest == digest);
    for pair in counted.flat_map(|shadow| &shadow.pairs) {
        *counts.entry((pair.enforced, pair.shadow)).or_default() += pair.count;
    }
    let agreed = counts.iter().filter(|((enforced, shadow), _)| enforced == shadow).map(|(_, count)| count).sum();
    let decisions = counts.values().sum();
    let pair = |((enforced, shadow), count)| VerdictPair { enforced, shadow, count };
    Agreement { digest: hex::encode(digest), decisions, agreed, pairs: counts.into_iter().map(pair).collect() }
}

fn listed(view: &ControlView) -> Vec<BundleSummary> {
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
    bundles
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

/// Returns the active bundle, including its text, and the statistics of the canary if there is one.
pub fn in_force(view: &ControlView, reports: &[NodeReportV1]) -> Result<PolicyView, Problem> {
    let missing = || Problem::new(Code::NotReady, "no policy is active yet").retry_after_ms(500);
    let (revision, bundle) = view.policy().ok_or_else(missing)?;
    let canary = view.store().canary().map(|(canary, since)| canary_view(bundle.digest(), canary, since, reports));
    let provenance = view.store().get(&bundle.digest()).map(|kept| kept.provenance.clone()).unwrap_or_default();
    Ok(PolicyView { canary, ..view_of(view, revision, &bundle.digest(), view.policy_text(), &provenance) })
}

/// Sums the verdict counts that the nodes report for the canary and for the active bundle.
fn canary_view(active: BundleDigest, canary: Canary, since: ControlRevision, reports: &[NodeReportV1]) -> CanaryView {
    let counted = reports.iter().filter_map(|report| report.canary.as_ref());
    let mut by_active = [0; 5];
    let mut by_canary = [0; 5];
    for counts in counted.filter(|counts| (counts.active, counts.canary) == (active, canary.digest)) {
        (0..5).for_each(|verdict| by_active[verdict] += counts.by_active[verdict]);
        (0..5).for_each(|verdict| by_canary[verdict] += counts.by_canary[verdict]);
    }
    CanaryView {
        digest: hex::encode(canary.digest),
        percent: canary.percent,
        since: since.0,
        by_active: VerdictCounts::of(by_active),
        by_canary: VerdictCounts::of(by_canary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::report::PairV1;
    use crate::runtime::report::ShadowReportV1;

    #[test]
    fn agreement_sums_the_reports_for_the_same_shadow_bundle() {
        let report = |digest: u8, count| {
            let pair = |enforced, shadow| PairV1 { enforced, shadow, count };
            let pairs = vec![pair(Verdict::Allow, Verdict::Allow), pair(Verdict::Allow, Verdict::Block)];
            let shadow = Some(ShadowReportV1 { digest: [digest; 32], pairs });
            NodeReportV1 {
                node: 1,
                pid: 1,
                started_ms: 0,
                up_ms: 0,
                heard: Vec::new(),
                ready: true,
                health: Default::default(),
                is_test_write_pending: false,
                warnings: Vec::new(),
                settings: Vec::new(),
                outages: Vec::new(),
                detector: None,
                groups: Vec::new(),
                shadow,
                canary: None,
                cosigner: String::new(),
            }
        };
        let found = agreement([1; 32], &[report(1, 2), report(1, 3), report(2, 100)]);
        assert_eq!((found.decisions, found.agreed, found.pairs.len()), (10, 5, 2));
        assert_eq!(found.pairs[1], VerdictPair { enforced: Verdict::Allow, shadow: Verdict::Block, count: 5 });
    }
}
