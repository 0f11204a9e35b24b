//! Counts a tenant's decisions over a window of log time. The leader of each group does this for
//! its own group.
//!
//! Reads only leaves, with keyed ids and numbers; decrypts no body. The set of cells is fixed
//! before any leaf is read, so the cells themselves reveal nothing. The number of leaves is
//! bounded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use nethical_analysis::detect;
use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_ledger::outcome::RiskTier;
use nethical_policy::rule_hash;
use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId, NodeId};
use nethical_protocol::limits::{AGGREGATE_CLOSED_AFTER_MS, AGGREGATE_LEAVES_MAX};
use nethical_protocol::settings::privacy::{AggregateBy, EXPORT_SUBJECT, OTHER_CELL};

use crate::audit::reader::leaves_within;
use crate::replicas::leaders::local_leader;
use crate::rules::tools::canonical_id;
use crate::rules::view::Tenant;
use crate::runtime::rpc::LeaderError;
use crate::stats::Stats;
use crate::stats::messages::{CountRequestV1, CountResponseV1};

/// Number of leaves read at once.
const READ_LEAVES: u64 = 512;
/// Width and number of the cells for risk scores. The last cell includes 1,000.
const RISK_CELL: u16 = 100;
const RISK_CELLS: usize = 10;

/// All cells in order, independent of the decisions. `named` contains those that only the caller or
/// the bundle knows.
pub fn cells(by: AggregateBy, named: &[String]) -> Vec<String> {
    let words = |words: &mut dyn Iterator<Item = &'static str>| words.map(str::to_owned).collect();
    match by {
        AggregateBy::Verdict => words(&mut Verdict::ALL.iter().map(|verdict| verdict.as_str())),
        AggregateBy::Kind => words(&mut ActionKind::ALL.iter().map(|kind| kind.as_str())),
        AggregateBy::Tier => words(&mut RiskTier::ALL.iter().map(|tier| tier.as_str())),
        AggregateBy::Status => words(&mut AgentStatus::ALL.iter().map(|status| status.as_str())),
        AggregateBy::Risk => (0..RISK_CELLS as u16).map(risk_cell).collect(),
        AggregateBy::Detector => words(&mut detectors().map(detect::name)),
        AggregateBy::Rule | AggregateBy::Tool | AggregateBy::Cohort | AggregateBy::Region => {
            named.iter().cloned().chain([OTHER_CELL.to_owned()]).collect()
        }
    }
}

fn risk_cell(position: u16) -> String {
    let (first, last) = (position * RISK_CELL, position * RISK_CELL + RISK_CELL - 1);
    let last = if usize::from(position) + 1 == RISK_CELLS { last + 1 } else { last };
    format!("{first}-{last}")
}

/// Numbers of all detectors in this release.
fn detectors() -> impl Iterator<Item = u8> {
    (1..=u8::MAX).filter(|number| detect::number(detect::name(*number)) == Some(*number))
}

/// Counts decisions by cell.
pub struct Counter {
    by: AggregateBy,
    tenant: KeyedId,
    exporter: KeyedId,
    /// Index of each cell, by the value in the leaf.
    places: BTreeMap<[u8; 16], usize>,
    counts: Vec<u64>,
    /// Contribution of each agent so far, and its maximum. `None` means no maximum.
    added: BTreeMap<KeyedId, u32>,
    per_agent_max: Option<u32>,
}

impl Counter {
    /// Creates a counter for a tenant's decisions.
    pub fn new(tenant: &Tenant, by: AggregateBy, named: &[String], per_agent_max: Option<u32>) -> Self {
        let id_of = |name: &String| match by {
            AggregateBy::Tool => canonical_id(&tenant.keys, name).0,
            AggregateBy::Cohort => tenant.keys.keyed_id("cohort", name).0,
            AggregateBy::Region => tenant.keys.keyed_id("region", name).0,
            _ => wide(rule_hash(name)),
        };
        let by_name = named.iter().enumerate().map(|(position, name)| (id_of(name), position));
        let places = match by {
            AggregateBy::Detector => {
                detectors().enumerate().map(|(position, number)| ([number; 16], position)).collect()
            }
            _ => by_name.collect(),
        };
        Self {
            by,
            tenant: tenant.id,
            exporter: tenant.keys.keyed_id("agent", EXPORT_SUBJECT),
            places,
            counts: vec![0; cells(by, named).len()],
            added: BTreeMap::new(),
            per_agent_max,
        }
    }

    /// Counts a decision if it belongs to one of the tenant's agents.
    pub fn see(&mut self, found: &DecisionLeaf) {
        if found.tenant != self.tenant || found.agent == self.exporter {
            return;
        }
        let named = |id: [u8; 16]| self.places.get(&id).copied().unwrap_or(self.counts.len() - 1);
        let positions: Vec<usize> = match self.by {
            AggregateBy::Verdict => vec![usize::from(found.verdict)],
            AggregateBy::Kind => vec![usize::from(found.action_kind)],
            AggregateBy::Tier => vec![usize::from(found.tier)],
            AggregateBy::Status => vec![usize::from(found.status)],
            AggregateBy::Risk => vec![usize::from(found.risk / RISK_CELL).min(RISK_CELLS - 1)],
            AggregateBy::Detector => {
                found.detections.iter().filter_map(|(number, _)| self.places.get(&[*number; 16]).copied()).collect()
            }
            AggregateBy::Rule => found.rules.iter().map(|rule| named(wide(*rule))).collect(),
            AggregateBy::Tool => vec![named(found.tool.0)],
            AggregateBy::Cohort => vec![named(found.cohort.0)],
            AggregateBy::Region => vec![named(found.region.0)],
        };
        let left = match self.per_agent_max {
            None => usize::MAX,
            Some(most) => {
                let added = self.added.entry(found.agent).or_default();
                let left = most.saturating_sub(*added);
                *added += left.min(positions.len() as u32);
                left as usize
            }
        };
        for position in positions.into_iter().take(left) {
            if let Some(count) = self.counts.get_mut(position) {
                *count += 1;
            }
        }
    }

    /// Counts, one per cell.
    pub fn counts(self) -> Vec<u64> {
        self.counts
    }
}

fn wide(rule: [u8; 8]) -> [u8; 16] {
    let mut out = [0; 16];
    out[..8].copy_from_slice(&rule);
    out
}

impl CountRequestV1 {
    /// Answers with the counts, if this node leads the group.
    pub(crate) async fn handle(self, stats: Arc<Stats>, _: NodeId) -> CountResponseV1 {
        let (replica, _) = local_leader(&stats.replicas, self.group)?;
        let counts = count_here(&stats, self.group, &self).await.map_err(LeaderError::Problem)?;
        if self.per_agent_max.is_some() {
            check_no_arrival(&replica.machine.lock().ledger.ownership().arrivals_ns, self.from_ns..self.to_ns)?;
        }
        Ok(counts)
    }
}

/// Refuses a window in which agents came from another partition. Each log bounds their
/// contributions by itself, so the noise would be too small for their sum.
fn check_no_arrival(arrivals_ns: &[u64], window_ns: Range<u64>) -> Result<(), Problem> {
    let mut inside = arrivals_ns.iter().filter(|at_ns| window_ns.contains(at_ns));
    let Some(first_ns) = inside.next() else { return Ok(()) };
    let last_ns = inside.next_back().unwrap_or(first_ns);
    let time = |at_ns: &u64| jiff::Timestamp::from_nanosecond(i128::from(*at_ns)).unwrap_or_default();
    let (first, last) = (time(first_ns), time(last_ns));
    let detail = format!(
        "agents moved between partitions from {first:.3} to {last:.3}, so the noise would not protect them: \
         choose a window that ends before that time or begins after it"
    );
    Err(Problem::new(Code::MalformedRequest, detail))
}

async fn count_here(stats: &Stats, group: GroupId, request: &CountRequestV1) -> Result<Vec<u64>, Problem> {
    let closed_ns = stats.env.clock.wall_ns().saturating_sub(AGGREGATE_CLOSED_AFTER_MS / 2 * 1_000_000);
    if request.to_ns > closed_ns {
        return Err(Problem::new(Code::NotReady, "the window is not over by this node's clock").retry_after_ms(1_000));
    }
    let missing = || Problem::new(Code::NotReady, "the tenant has not reached this node yet").retry_after_ms(200);
    let tenant = stats.rules.view().tenant(&request.tenant).cloned().ok_or_else(missing)?;
    let mut counter = Counter::new(&tenant, request.by, &request.cells, request.per_agent_max);
    let stretches = leaves_within(&stats.reader, group, request.from_ns..request.to_ns).await?;
    if stretches.iter().map(|leaves| leaves.end - leaves.start).sum::<u64>() > AGGREGATE_LEAVES_MAX {
        let detail = format!("partition {group} has more than {AGGREGATE_LEAVES_MAX} leaves in the window; narrow it");
        return Err(Problem::new(Code::TooLarge, detail));
    }
    for leaves in stretches {
        let mut at = leaves.start;
        while at < leaves.end {
            // Reads only this replica: it leads the group, so no other replica has more.
            let gone = || Problem::new(Code::NotLeader, "the replica is gone").retry_after_ms(200);
            let found =
                stats.reader.leaves_here(group, at, READ_LEAVES.min(leaves.end - at)).await.ok_or_else(gone)??;
            if found.records.is_empty() {
                return Err(Problem::new(Code::NotReady, "leaves are on their way here").retry_after_ms(500));
            }
            for (bytes, _) in &found.records {
                let broken = |_| Problem::new(Code::Internal, format!("leaf {at} of partition {group} does not read"));
                if let LeafEvent::Decision(decided) = &LeafV1::decode(bytes).map_err(broken)?.event {
                    counter.see(decided);
                }
                at += 1;
            }
        }
    }
    Ok(counter.counts())
}

#[cfg(test)]
mod tests {
    use nethical_audit::keys::TenantKeys;
    use nethical_protocol::control::TenantSpec;

    use super::*;

    fn tenant() -> Tenant {
        Tenant { spec: TenantSpec::named("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) }
    }

    #[test]
    fn a_window_in_which_agents_arrived_is_refused_with_the_times() {
        let arrivals_ns = [2_000_000_000, 3_000_000_000];
        for window_ns in [0..2_000_000_000, 2_000_000_001..3_000_000_000, 3_000_000_001..u64::MAX] {
            assert_eq!(check_no_arrival(&arrivals_ns, window_ns), Ok(()));
        }
        let detail = check_no_arrival(&arrivals_ns, 0..u64::MAX).expect_err("agents arrived").detail;
        assert!(detail.contains("from 1970-01-01T00:00:02.000Z to 1970-01-01T00:00:03.000Z"), "{detail}");
    }

    fn of(agent: &str) -> DecisionLeaf {
        let keys = tenant().keys;
        DecisionLeaf {
            tenant: KeyedId([1; 16]),
            agent: keys.keyed_id("agent", agent),
            tool: keys.keyed_id("tool", "search"),
            verdict: 3,
            risk: 1_000,
            tier: 3,
            rules: vec![rule_hash("r1"), rule_hash("r9")],
            detections: vec![(detect::SSN, 900), (detect::IP, 100), (255, 1)],
            ..DecisionLeaf::default()
        }
    }

    fn counted(
        by: AggregateBy,
        named: &[&str],
        per_agent_max: Option<u32>,
        leaves: &[DecisionLeaf],
    ) -> Vec<(String, u64)> {
        let named: Vec<String> = named.iter().map(|name| (*name).to_owned()).collect();
        let mut counter = Counter::new(&tenant(), by, &named, per_agent_max);
        leaves.iter().for_each(|leaf| counter.see(leaf));
        let counts = counter.counts();
        let cells = cells(by, &named);
        assert_eq!(cells.len(), counts.len());
        cells.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect()
    }

    fn pair(cell: &str, count: u64) -> (String, u64) {
        (cell.to_owned(), count)
    }

    #[test]
    fn each_decision_counts_where_it_belongs() {
        let one = [of("a")];
        let of_by = |by, named: &[&str]| counted(by, named, None, &one);
        assert_eq!(of_by(AggregateBy::Verdict, &[]), [pair("block", 1)]);
        assert_eq!(of_by(AggregateBy::Kind, &[]), [pair("tool_call", 1)]);
        assert_eq!(of_by(AggregateBy::Tier, &[]), [pair("elevated", 1)]);
        assert_eq!(of_by(AggregateBy::Status, &[]), [pair("active", 1)]);
        assert_eq!(of_by(AggregateBy::Risk, &[]), [pair("900-1000", 1)]);
        assert_eq!(of_by(AggregateBy::Detector, &[]), [pair("ssn", 1), pair("ip", 1)], "255 is of a later release");
        assert_eq!(of_by(AggregateBy::Rule, &["r1", "r2"]), [pair("r1", 1), pair(OTHER_CELL, 1)]);
        assert_eq!(of_by(AggregateBy::Tool, &["search", "shell"]), [pair("search", 1)]);
        assert_eq!(of_by(AggregateBy::Cohort, &["gold"]), [pair(OTHER_CELL, 1)]);
    }

    #[test]
    fn other_tenants_and_exports_themselves_are_left_out() {
        let leaves = [of("a"), DecisionLeaf { tenant: KeyedId([2; 16]), ..of("a") }, of(EXPORT_SUBJECT)];
        assert_eq!(counted(AggregateBy::Verdict, &[], None, &leaves), [pair("block", 1)]);
    }

    /// Checks the sensitivity that the noise assumes: one more agent changes the sum of all counts
    /// by at most `per_agent_max`.
    #[test]
    fn one_agent_adds_no_more_than_its_bound_over_all_cells() {
        let others: Vec<DecisionLeaf> = (0..40).map(|n| of(&format!("a{}", n % 4))).collect();
        let mut with = others.clone();
        (0..100).for_each(|n| with.insert(n / 3, DecisionLeaf { verdict: (n % 5) as u8, ..of("whale") }));
        for by in [AggregateBy::Verdict, AggregateBy::Rule, AggregateBy::Detector] {
            for most in [1, 3, 8] {
                let sum = |leaves: &[DecisionLeaf]| {
                    let mut counter = Counter::new(&tenant(), by, &["r1".to_owned()], Some(most));
                    leaves.iter().for_each(|leaf| counter.see(leaf));
                    counter.counts()
                };
                let change: u64 = sum(&with).iter().zip(sum(&others)).map(|(one, other)| one.abs_diff(other)).sum();
                assert_eq!(change, u64::from(most), "{by:?} {most}");
            }
        }
    }

    #[test]
    fn numbers_beyond_the_cells_count_nowhere() {
        assert_eq!(counted(AggregateBy::Verdict, &[], None, &[DecisionLeaf { verdict: 77, ..of("a") }]), []);
    }
}
