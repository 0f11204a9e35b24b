//! Drift of each cohort's risk scores from its baseline, collected from all nodes. Computed and
//! bounded together with the alarms.
//!
//! A query asks every node. If several nodes have seen a cohort, the one with the most samples
//! counts. Cohort names are not stored: a caller who knows a name can ask for it and gets the
//! cohort with its keyed id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_governance::correlate::Drift;
use nethical_protocol::api::{CohortView, DriftList, DriftQuery, DriftView};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{KeyedId, NodeId};

use crate::runtime::message::message;
use crate::stats::Stats;

/// Time limit for a node's answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

message! {
    /// Asks for a node's cohorts.
    struct DriftsRequestV1 {}

    /// All cohorts of a node.
    struct DriftsResponseV1 {
        /// Cohorts with the keyed ids of their tenants.
        pub cohorts: Vec<(KeyedId, Drift)>,
    }
}

/// Converts a drift for people.
pub fn shown(drift: &Drift) -> CohortView {
    let Drift { cohort, since_ns, samples, baseline, psi, kl, js, level } = *drift;
    let cohort = if cohort.is_none() { String::new() } else { cohort.to_string() };
    CohortView { cohort, level: level.as_str().to_owned(), samples, baseline, psi, kl, js, since_ns }
}

impl DriftsRequestV1 {
    pub(crate) async fn handle(self, stats: Arc<Stats>, _: NodeId) -> DriftsResponseV1 {
        DriftsResponseV1 { cohorts: stats.sealer.correlation.lock().drifts() }
    }
}

/// Cohorts of all nodes, for one tenant or all.
pub async fn list(stats: Arc<Stats>, query: DriftQuery) -> Result<DriftList, Problem> {
    let view = stats.rules.view();
    let tenant = match &query.tenant {
        None => None,
        Some(name) => Some(view.tenant(name).ok_or_else(|| stats.rules.no_tenant(name))?),
    };
    let cohort = match (&query.cohort, tenant) {
        (None, _) => None,
        (Some(name), Some(tenant)) => Some(tenant.keys.keyed_id("cohort", name)),
        (Some(_), None) => {
            return Err(Problem::new(Code::MalformedRequest, "a cohort needs its tenant"));
        }
    };
    let only = tenant.map(|tenant| tenant.id);
    let said = stats.rpc.ask_all(&DriftsRequestV1 {}, PATIENCE).await;
    let awaiting = said.iter().filter(|(_, cohorts)| cohorts.is_none()).map(|(node, _)| node.0).collect();
    let is_asked = |tenant: KeyedId, drift: &Drift| {
        only.is_none_or(|id| id == tenant) && cohort.is_none_or(|id| id == drift.cohort)
    };
    let names: BTreeMap<KeyedId, &str> =
        view.tenants().map(|tenant| (tenant.id, tenant.spec.tenant.as_str())).collect();
    let name = |tenant: KeyedId| names.get(&tenant).map_or_else(|| tenant.to_string(), |name| (*name).to_owned());
    let told = merged(said.into_iter().filter_map(|(node, sent)| Some((node.0, sent?))), is_asked);
    let view = |((tenant, _), (nodes, drift))| DriftView { tenant: name(tenant), drift: shown(&drift), nodes };
    let mut cohorts: Vec<DriftView> = told.into_iter().map(view).collect();
    cohorts.sort_by(|left, right| (&left.tenant, &left.drift.cohort).cmp(&(&right.tenant, &right.drift.cohort)));
    Ok(DriftList { cohorts, awaiting })
}

type Merged = BTreeMap<(KeyedId, KeyedId), (Vec<u64>, Drift)>;

/// Merges the answers by tenant and cohort. Keeps the values of the node with the most samples.
fn merged(said: impl Iterator<Item = (u64, DriftsResponseV1)>, is_asked: impl Fn(KeyedId, &Drift) -> bool) -> Merged {
    let mut told = Merged::new();
    for (node, sent) in said {
        for (tenant, drift) in sent.cohorts.into_iter().filter(|(tenant, drift)| is_asked(*tenant, drift)) {
            let (nodes, most) = told.entry((tenant, drift.cohort)).or_insert_with(|| (Vec::new(), drift));
            nodes.push(node);
            if drift.baseline + drift.samples > most.baseline + most.samples {
                *most = drift;
            }
        }
    }
    told
}

#[cfg(test)]
mod tests {
    use nethical_governance::correlate::Level;

    use super::*;
    use crate::runtime::message::Message;

    fn drift(cohort: u8, samples: u64, level: Level) -> Drift {
        Drift { cohort: KeyedId([cohort; 16]), since_ns: 5, samples, baseline: 100, psi: 312, kl: 90, js: 120, level }
    }

    #[test]
    fn a_cohort_is_told_once_by_whoever_has_seen_most() {
        let of = |cohorts: Vec<Drift>| {
            let sent =
                DriftsResponseV1 { cohorts: cohorts.into_iter().map(|drift| (KeyedId([9; 16]), drift)).collect() };
            DriftsResponseV1::from_bytes(&sent.to_bytes()).expect("reads")
        };
        let said = [
            (1, of(vec![drift(1, 30, Level::Learning), drift(2, 5, Level::Learning)])),
            (2, of(vec![drift(1, 60, Level::Warning), drift(0, 7, Level::Steady)])),
        ];
        let told = merged(said.clone().into_iter(), |_, _| true);
        let views: Vec<_> = told.values().map(|(nodes, drift)| (nodes.clone(), shown(drift))).collect();
        let short: Vec<_> =
            views.iter().map(|(nodes, view)| (nodes.as_slice(), view.level.as_str(), view.samples)).collect();
        assert_eq!(
            short,
            [(&[2][..], "steady", 7), (&[1, 2][..], "warning", 60), (&[1][..], "learning", 5)],
            "no cohort is one as well"
        );
        assert!(views[0].1.cohort.is_empty() && views[1].1.cohort == "01".repeat(16), "{views:?}");
        assert_eq!(merged(said.into_iter(), |_, drift| drift.cohort == KeyedId([2; 16])).len(), 1);
    }
}
