//! Compares the hourly aggregates with a naive count over four days of generated traffic.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_analysis::detect;
use nethical_audit::leaf::{
    ApprovalLeaf, ChargeLeaf, DecisionLeaf, LeafEvent, LeafV1, ObservedLeaf, RepeatedDenialsLeaf, ReservationLeaf,
    reason,
};
use nethical_env::clock::RealClock;
use nethical_env::{Disk, InlinePool};
use nethical_fakes::MemoryDisk;
use nethical_protocol::api::StatsBy;
use nethical_protocol::ids::{GroupId, KeyedId, LogId};
use nethical_protocol::taxonomy::{Category, OwaspId};

use super::query::{AggregateQuery, Buckets};
use super::table::VerdictCause;
use super::{HOUR_NS, files};
use crate::{AuditStore, IndexCache};

const LOG: LogId = LogId { group: GroupId(7), era: 1 };
const TENANT: KeyedId = KeyedId([1; 16]);
const MONEY: KeyedId = KeyedId([2; 16]);
/// The first hour of the traffic, counted from the Unix epoch. It starts at 05:00 UTC.
const FIRST_HOUR: u64 = 480_005;

/// Number of decisions per verdict, number of approvals per state, and the amount spent.
type Count = ([u64; 5], [u64; 4], i64);

/// Generated leaves, each with its agent and the counts that it is expected to add.
#[derive(Default)]
struct Traffic(Vec<(LeafV1, KeyedId, Count)>);

impl Traffic {
    /// Generates a decision every ten minutes. Its follow-up event comes 90 minutes later, and a
    /// late settlement comes five hours after the decision. A few credits are backdated by 40 hours.
    fn generate() -> Self {
        let mut traffic = Self::default();
        let mut decisions = Vec::new();
        for step in 0..600 {
            decisions.push(traffic.0.len() as u64);
            let (event, count) = decision(step);
            traffic.push(step, step, event, count);
            if let Some(of) = step.checked_sub(9).filter(|of| of % 4 != 1) {
                let (event, count) = close_reservation(of, decisions[of as usize]);
                traffic.push(step, of, event, count);
            }
            if let Some(of) = step.checked_sub(30).filter(|of| of % 8 == 4) {
                let late = settlement(of, decisions[of as usize], ReservationLeaf::LATE, 30);
                traffic.push(step, of, late, ([0; 5], [0; 4], -70));
            }
            if step % 100 == 99 {
                let credit = ChargeLeaf {
                    tenant: TENANT,
                    agent: agent_of(step),
                    source: ChargeLeaf::ADJUSTMENT,
                    effective_ns: (FIRST_HOUR + step / 6 - 40) * HOUR_NS,
                    amounts: vec![(MONEY, -9)],
                    user: user_of(step),
                    ..ChargeLeaf::default()
                };
                traffic.push(step, step, LeafEvent::Charge(Box::new(credit)), ([0; 5], [0; 4], -9));
            }
        }
        traffic
    }

    fn push(&mut self, step: u64, of: u64, event: LeafEvent, count: Count) {
        let leaf_index = self.0.len() as u64;
        let now_ns = FIRST_HOUR * HOUR_NS + step * (HOUR_NS / 6);
        let leaf = LeafV1 { group: LOG.group.0, era: 1, leaf_index, now_ns, term: 1, body_commitment: [0; 32], event };
        self.0.push((leaf, agent_of(of), count));
    }

    /// Appends leaves to `store` until it contains `size` leaves.
    async fn write(&self, store: &AuditStore, size: usize) {
        let new = &self.0[store.size_and_root().0 as usize..size];
        let leaves: Vec<_> = new.iter().map(|(leaf, ..)| leaf.encode()).collect();
        let pairs: Vec<(&[u8], &[u8])> = leaves.iter().map(|leaf| (&leaf[..], &[0u8; 0][..])).collect();
        store.write_raw_records(&pairs, &RealClock::new()).await.expect("it is written");
        store.tail.truncate_before(size as u64);
    }

    /// Asserts that the aggregates match the naive count. The queried periods have different
    /// alignments to day boundaries. Each period is queried as a whole, by hour, by UTC day
    /// and by the days of another time zone.
    async fn assert_counted(&self, store: &AuditStore, when: &str) {
        while !store.advance_aggregates(&InlinePool).await.expect("it sums up") {}
        let periods = [(0, u64::MAX), (FIRST_HOUR + 7, FIRST_HOUR + 70), (FIRST_HOUR + 19, FIRST_HOUR + 43)];
        let days = |offset: u64| Buckets::StartingAt((0..8).map(|day| (FIRST_HOUR / 24 + day) * 24 + offset).collect());
        let steps = [Buckets::Single, Buckets::Hourly, days(0), days(5)];
        for (hours, buckets) in periods.into_iter().flat_map(|hours| steps.clone().map(|step| (hours, step))) {
            let tenants = vec![TENANT.0];
            let group_by = vec![StatsBy::Agent];
            let query =
                AggregateQuery { hours, tenants, group_by, buckets: buckets.clone(), ..AggregateQuery::default() };
            let counted = self.count(store.size_and_root().0 as usize, &query);
            let groups = store.query_aggregates(&InlinePool, query).await.expect("it answers").groups;
            let summed = groups.into_iter().map(|(key, totals)| {
                let money: i64 = totals.spend.iter().map(|(_, amount)| amount).sum();
                ((key.hour, KeyedId(key.agent)), (totals.verdicts, totals.approvals, money))
            });
            assert_eq!(summed.collect::<BTreeMap<_, _>>(), counted, "{when}: {hours:?} in {buckets:?}");
        }
    }

    fn count(&self, size: usize, query: &AggregateQuery) -> BTreeMap<(u64, KeyedId), Count> {
        let mut counted = BTreeMap::<_, Count>::new();
        for (leaf, agent, (verdicts, approvals, money)) in &self.0[..size] {
            let hour = match &leaf.event {
                LeafEvent::Charge(charge) => charge.effective_ns / HOUR_NS,
                _ => leaf.now_ns / HOUR_NS,
            };
            if (query.hours.0..query.hours.1).contains(&hour) {
                let step = query.buckets.start_of(hour);
                let sum = counted.entry((step, *agent)).or_default();
                sum.0.iter_mut().zip(verdicts).for_each(|(sum, count)| *sum += count);
                sum.1.iter_mut().zip(approvals).for_each(|(sum, count)| *sum += count);
                sum.2 += money;
            }
        }
        counted
    }
}

fn agent_of(step: u64) -> KeyedId {
    KeyedId([10 + (step % 5) as u8; 16])
}

/// Each agent serves one user, so that a user's counts must equal the agent's.
fn user_of(step: u64) -> KeyedId {
    KeyedId([20 + (step % 5) as u8; 16])
}

/// Generates the decision for a step, cycling through a reservation, a charge, an escalation and a
/// denial.
fn decision(step: u64) -> (LeafEvent, Count) {
    let allowed = DecisionLeaf {
        tenant: TENANT,
        agent: agent_of(step),
        user: user_of(step),
        costs: vec![(MONEY, 100)],
        ..DecisionLeaf::default()
    };
    let reasons = vec![(reason::APPROVAL_OPENED, 1)];
    let (decided, count) = match step % 4 {
        0 => (DecisionLeaf { reserved_mask: 1, reserve_ttl_s: 60, ..allowed }, ([1, 0, 0, 0, 0], [0; 4], 0)),
        1 => (allowed, ([1, 0, 0, 0, 0], [0; 4], 100)),
        2 => (DecisionLeaf { verdict: 2, reasons, ..allowed }, ([0, 0, 1, 0, 0], [1, 0, 0, 0], 0)),
        _ => (DecisionLeaf { verdict: 3, ..allowed }, ([0, 0, 0, 1, 0], [0; 4], 0)),
    };
    (LeafEvent::Decision(Box::new(decided)), count)
}

/// Generates the follow-up event for a step's decision: a settlement, an expiry, an approver's
/// answer or repeated denials.
fn close_reservation(step: u64, decision_leaf_index: u64) -> (LeafEvent, Count) {
    let slot = 0;
    let tenant = TENANT;
    let agent = agent_of(step);
    match step % 8 {
        0 => (settlement(step, decision_leaf_index, 0, 40), ([0; 5], [0; 4], 40)),
        4 => (settlement(step, decision_leaf_index, 2, 100), ([0; 5], [0; 4], 100)),
        2 | 6 => {
            let state = 1 + (step % 3) as u8;
            let digest = KeyedId::NONE;
            let approver = KeyedId::NONE;
            let decided = ApprovalLeaf {
                slot,
                tenant,
                agent,
                decision_leaf_index,
                event: state,
                digest,
                approver,
                user: user_of(step),
            };
            (LeafEvent::ApprovalDecided(decided), ([0; 5], [0, 1, 2, 3].map(|at| u64::from(at == state)), 0))
        }
        _ => {
            let repeats =
                RepeatedDenialsLeaf { slot, tenant, agent, decision_leaf_index, count: 3, user: user_of(step) };
            (LeafEvent::DenialsRepeated(repeats), ([0, 0, 0, 3, 0], [0; 4], 0))
        }
    }
}

fn settlement(step: u64, decision_leaf_index: u64, outcome: u8, used: u64) -> LeafEvent {
    let agent = agent_of(step);
    let costs = vec![(MONEY, 100, used)];
    let quota = Vec::new();
    let closed = ReservationLeaf {
        slot: 0,
        tenant: TENANT,
        agent,
        decision_leaf_index,
        outcome,
        content_mac: [0; 8],
        source: 0,
        estimated: 0,
        costs,
        quota,
        user: user_of(step),
    };
    LeafEvent::ReservationClosed(Box::new(closed))
}

async fn open(disk: &Arc<MemoryDisk>) -> Arc<AuditStore> {
    AuditStore::open(disk.clone(), "test", LOG).await.expect("it opens")
}

#[tokio::test]
async fn aggregates_match_a_naive_count_before_and_after_reopening() {
    let traffic = Traffic::generate();
    let disk = Arc::new(MemoryDisk::new());
    for size in [500, 503, traffic.0.len()] {
        let store = open(&disk).await;
        traffic.assert_counted(&store, "after opening").await;
        traffic.write(&store, size).await;
        traffic.assert_counted(&store, "after writing").await;
    }
}

#[tokio::test]
async fn the_counts_of_a_user_include_settlements_approvals_and_repeated_denials() {
    let traffic = Traffic::generate();
    let store = open(&Arc::new(MemoryDisk::new())).await;
    traffic.write(&store, traffic.0.len()).await;
    while !store.advance_aggregates(&InlinePool).await.expect("it sums up") {}

    let hours = (FIRST_HOUR + 7, FIRST_HOUR + 70);
    let query =
        AggregateQuery { hours, tenants: vec![TENANT.0], buckets: Buckets::Hourly, ..AggregateQuery::default() };
    let of_agent = AggregateQuery { agent: Some(agent_of(2).0), ..query.clone() };
    let expected = store.query_aggregates(&InlinePool, of_agent).await.expect("it answers").groups;
    let cache = IndexCache::new(1 << 20);
    let actual = store.query_user_aggregates(&InlinePool, &cache, user_of(2), query).await.expect("it answers");
    assert!(!expected.is_empty());
    assert_eq!(actual.expect("few records").groups, expected);
}

#[tokio::test]
async fn observed_verdicts_are_counted_apart_from_enforced_ones() {
    let blocked = ObservedLeaf { verdict: 3, rules: vec![[7; 8]], reasons: vec![(reason::POLICY, 3)] };
    let mut traffic = Traffic::default();
    for observed in [None, Some(blocked)] {
        let decided = DecisionLeaf { tenant: TENANT, agent: agent_of(0), observed, ..DecisionLeaf::default() };
        traffic.push(0, 0, LeafEvent::Decision(Box::new(decided)), Count::default());
    }
    let store = open(&Arc::new(MemoryDisk::new())).await;
    traffic.write(&store, 2).await;
    while !store.advance_aggregates(&InlinePool).await.expect("it sums up") {}

    let rule = Some(VerdictCause::Rule([7; 8]));
    for (observed, expected) in [(false, (None, [2, 0, 0, 0, 0])), (true, (rule, [0, 0, 0, 1, 0]))] {
        let group_by = vec![StatsBy::Rule];
        let query = AggregateQuery {
            hours: (0, u64::MAX),
            tenants: vec![TENANT.0],
            group_by,
            observed,
            ..AggregateQuery::default()
        };
        let groups = store.query_aggregates(&InlinePool, query).await.expect("it answers").groups;
        let rows: Vec<_> = groups.iter().map(|(key, totals)| (key.cause, totals.verdicts)).collect();
        assert_eq!(rows, [expected]);
    }
}

#[tokio::test]
async fn corrupt_and_deleted_files_are_rebuilt() {
    let traffic = Traffic::generate();
    let disk = Arc::new(MemoryDisk::new());
    let mut store = open(&disk).await;
    traffic.write(&store, traffic.0.len()).await;
    traffic.assert_counted(&store, "at first").await;
    let dir = files::aggregates_dir(LOG);
    let names = disk.list(&dir).await.expect("a directory");
    let path = |first: u64, hours: u64| {
        let start = format!("{:08}-{:08}-", FIRST_HOUR + first, FIRST_HOUR + first + hours);
        format!("{dir}/{}", names.iter().find(|name| name.starts_with(&start)).expect("a file"))
    };
    for reopens in [false, true] {
        assert!(disk.flip_bits(&path(3, 1), 20, 1) && disk.flip_bits(&path(19, 24), 20, 1));
        disk.remove(&path(50, 1)).await.expect("removed");
        disk.remove(&path(43, 24)).await.expect("removed");
        if reopens {
            store = open(&disk).await;
        }
        traffic.assert_counted(&store, "after the damage").await;
        assert_eq!(disk.list(&dir).await.expect("a directory"), names);
    }
}

#[tokio::test]
async fn aggregates_are_correct_after_log_time_is_set_back() {
    let mut traffic = Traffic::generate();
    let disk = Arc::new(MemoryDisk::new());
    traffic.0[100..300].iter_mut().for_each(|(leaf, ..)| leaf.now_ns += 40 * HOUR_NS);
    let store = AuditStore::open(disk.clone(), "test", LOG).await.expect("it opens");
    for size in [200, 301, 600, traffic.0.len()] {
        traffic.write(&store, size).await;
        traffic.assert_counted(&store, "while it grows").await;
    }
    *store.aggregates.lock().await = None;
    traffic.assert_counted(&store, "from its files").await;
}

#[tokio::test]
async fn hourly_files_copied_from_another_replica_give_the_same_results() {
    let traffic = Traffic::generate();
    let disks = [(); 2].map(|()| Arc::new(MemoryDisk::new()));
    let source = open(&disks[0]).await;
    let store = open(&disks[1]).await;
    traffic.write(&source, traffic.0.len()).await;
    traffic.write(&store, traffic.0.len()).await;
    traffic.assert_counted(&source, "at the source").await;
    let mut first = 0;
    while let Some(file) = source.hour_file(first).await {
        first = file.leaves.1;
        assert!(store.import_hour(file.clone()).await.expect("it is written"));
        assert!(!store.import_hour(file).await.expect("it is refused"), "an hour counts once");
    }
    assert!(first > 500, "only {first} leaves came in files");
    traffic.assert_counted(&store, "after the copy").await;
}

#[tokio::test]
async fn a_decision_counts_once_for_each_of_its_categories_and_owasp_ids() {
    let findings: [&[u8]; 3] =
        [&[], &[detect::EMAIL, detect::SSN], &[detect::EMAIL, detect::INJECTION, detect::ENCODED]];
    let mut traffic = Traffic::default();
    for detectors in findings {
        let detections = detectors.iter().map(|detector| (*detector, 500)).collect();
        let decided = DecisionLeaf { tenant: TENANT, agent: agent_of(0), detections, ..DecisionLeaf::default() };
        traffic.push(0, 0, LeafEvent::Decision(Box::new(decided)), Count::default());
    }
    let store = open(&Arc::new(MemoryDisk::new())).await;
    traffic.write(&store, findings.len()).await;
    while !store.advance_aggregates(&InlinePool).await.expect("it sums up") {}

    let privacy = Some(Category::Privacy);
    let deception = Some(Category::Deception);
    let llm01 = Some(OwaspId::PromptInjection);
    let llm02 = Some(OwaspId::SensitiveInformationDisclosure);
    for (group_by, expected) in [
        (vec![StatsBy::Tenant], vec![(None, None, 3)]),
        (vec![StatsBy::Category], vec![(None, None, 1), (privacy, None, 2), (deception, None, 1)]),
        (vec![StatsBy::Owasp], vec![(None, None, 2), (None, llm01, 1), (None, llm02, 2)]),
        (
            vec![StatsBy::Category, StatsBy::Owasp],
            vec![(None, None, 1), (privacy, llm02, 2), (deception, None, 1), (deception, llm01, 1)],
        ),
    ] {
        let query =
            AggregateQuery { hours: (0, u64::MAX), tenants: vec![TENANT.0], group_by, ..AggregateQuery::default() };
        let grouped = store.query_aggregates(&InlinePool, query).await.expect("it answers");
        let rows: Vec<_> =
            grouped.groups.iter().map(|(key, totals)| (key.category, key.owasp, totals.verdicts[0])).collect();
        assert_eq!(rows, expected);
        assert_eq!(grouped.totals[&TENANT.0].verdicts[0], 3);
    }
}
