//! Benchmarks the hourly aggregates on one month of decisions, spread over three logs in a
//! temporary directory.
//!
//! `just bench aggregates` prints the time taken to aggregate all decisions, to rank agents, and to run
//! the queries of a monthly report. Set `NETHICAL_BENCH_DECISIONS` to change the number of
//! decisions from the default of ten million. Agents and tools are drawn uniformly, which is the
//! worst case because it produces the most aggregate rows. The time to translate keyed ids
//! (pseudonyms) back into names is not measured. The benchmark makes no assertions about timing.
#![allow(clippy::disallowed_methods, reason = "a bench is the outermost layer: it measures time and writes files")]

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit::segment::{SegmentMeta, SegmentWriter};
use nethical_audit_store::aggregates::HOUR_NS;
use nethical_audit_store::aggregates::query::{AggregateQuery, Buckets};
use nethical_audit_store::{AuditStore, log_dir};
use nethical_env::InlinePool;
use nethical_os::disk::RealDisk;
use nethical_protocol::action::ActionKind;
use nethical_protocol::api::StatsBy;
use nethical_protocol::ids::{GroupId, KeyedId, LogId};

const CLUSTER: &str = "bench";
const LOGS: [LogId; 3] = [log(2), log(3), log(4)];
const AGENTS_PER_LOG: u32 = 334;
const TOOLS: u32 = 20;
/// Number of generated tools that stand for model calls. Tools are numbered, and the lowest numbers
/// are used for models.
const MODELS: u32 = 4;
const TENANT: KeyedId = KeyedId([1; 16]);
/// First hour of the benchmark's month, counted from the Unix epoch. It is at 05:00 UTC, so the
/// first and last days are partial, and queries must read hourly aggregates for those days.
const FIRST_HOUR: u64 = 490_901;
const HOURS: u64 = 30 * 24;

const fn log(group: u32) -> LogId {
    LogId { group: GroupId(group), era: 1 }
}

fn id(number: u32) -> KeyedId {
    KeyedId((u128::from(number) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_le_bytes())
}

fn decision(log: LogId, rng: &mut ChaCha12Rng) -> LeafEvent {
    let tool = rng.random_range(0..TOOLS);
    let verdict: u8 = match rng.random_range(0..100) {
        0..88 => 0,
        88..94 => 1,
        94..96 => 2,
        _ => 3,
    };
    LeafEvent::Decision(Box::new(DecisionLeaf {
        tenant: TENANT,
        agent: id(log.group.0 * AGENTS_PER_LOG + rng.random_range(0..AGENTS_PER_LOG)),
        tool: id(tool),
        action_kind: if tool < MODELS { ActionKind::ModelCall as u8 } else { ActionKind::ToolCall as u8 },
        verdict,
        policy_verdict: verdict,
        rules: vec![[verdict + 1; 8]],
        costs: if tool < MODELS { vec![(KeyedId([2; 16]), 1_500)] } else { Vec::new() },
        ..DecisionLeaf::default()
    }))
}

/// Writes the segments of one log, without bodies and without syncing.
fn write(directory: &Path, log: LogId, decisions: u64) {
    let directory = directory.join(log_dir(log));
    std::fs::create_dir_all(&directory).expect("a directory");
    let mut rng = ChaCha12Rng::seed_from_u64(u64::from(log.group.0));
    let pause_ns = HOURS * HOUR_NS / decisions;
    let mut next = 0;
    while next < decisions {
        let (mut writer, header) = SegmentWriter::create(SegmentMeta::new(CLUSTER, log, next));
        let mut file = File::create(directory.join(writer.meta().file_name())).expect("a file");
        let mut append = |bytes: &[u8]| file.write_all(bytes).expect("the disk has space");
        append(&header);
        while next < decisions && !writer.is_full() {
            let now_ns = FIRST_HOUR * HOUR_NS + next * pause_ns;
            let event = decision(log, &mut rng);
            let group = log.group.0;
            let body_commitment = [0; 32];
            let leaf = LeafV1 { group, era: 1, leaf_index: next, now_ns, term: 1, body_commitment, event };
            append(&writer.push(&leaf.encode(), &[]).unwrap_or_default());
            next += 1;
        }
        if writer.is_full() {
            append(&writer.close().0);
        } else {
            append(&writer.take_pending().unwrap_or_default());
        }
    }
}

/// Queries all logs concurrently, in the same way as a node queries the partition leaders.
async fn run_query(stores: &[Arc<AuditStore>], by: &[StatsBy], step_hours: u64, decisions: u64) {
    let hours = (FIRST_HOUR, FIRST_HOUR + HOURS);
    let started = Instant::now();
    let buckets = match step_hours {
        0 => Buckets::Single,
        _ => Buckets::StartingAt((hours.0 / step_hours..=hours.1 / step_hours).map(|step| step * step_hours).collect()),
    };
    let query =
        AggregateQuery { hours, tenants: vec![TENANT.0], group_by: by.to_vec(), buckets, ..AggregateQuery::default() };
    let tasks = stores.iter().map(|store| {
        let store = store.clone();
        let query = query.clone();
        tokio::spawn(async move { store.query_aggregates(&InlinePool, query).await.expect("it answers") })
    });
    let mut groups = 0;
    let mut counted = 0;
    for grouped in join_all(tasks).await.into_iter().map(|task| task.expect("it ends")) {
        groups += grouped.groups.len();
        counted += grouped.totals.values().flat_map(|totals| totals.verdicts).sum::<u64>();
    }
    assert!(counted == decisions || by.contains(&StatsBy::Model), "{counted} of {decisions} decisions were counted");
    println!("  by {by:?} in steps of {step_hours} h: {groups} groups in {} ms", started.elapsed().as_millis());
}

async fn measure(directory: &Path, decisions: u64) {
    let disk = Arc::new(RealDisk::new(directory).expect("a directory"));
    let mut stores = Vec::new();
    for log in LOGS {
        stores.push(AuditStore::open(disk.clone(), CLUSTER, log).await.expect("it opens"));
    }
    let started = Instant::now();
    let aggregate = |store: Arc<AuditStore>| {
        tokio::spawn(async move { while !store.advance_aggregates(&InlinePool).await.expect("it sums up") {} })
    };
    join_all(stores.iter().cloned().map(aggregate)).await.into_iter().for_each(|task| task.expect("it ends"));
    println!("aggregated all leaves in {:.1} s", started.elapsed().as_secs_f64());
    println!("agent ranking:");
    run_query(&stores, &[StatsBy::Agent], 0, decisions).await;
    println!("monthly report:");
    let started = Instant::now();
    run_query(&stores, &[StatsBy::Verdict], 24, decisions).await;
    for by in [StatsBy::Agent, StatsBy::Tool, StatsBy::Model, StatsBy::Rule, StatsBy::Region] {
        run_query(&stores, &[by], 0, decisions).await;
    }
    println!("  total {} ms", started.elapsed().as_millis());
}

fn main() {
    let requested =
        std::env::var("NETHICAL_BENCH_DECISIONS").map_or(10_000_000u64, |text| text.parse().expect("a number"));
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let started = Instant::now();
    let directory = temporary.path();
    let decisions_per_log = requested.max(1).div_ceil(LOGS.len() as u64);
    std::thread::scope(|scope| {
        for log in LOGS {
            scope.spawn(move || write(directory, log, decisions_per_log));
        }
    });
    let decisions = decisions_per_log * LOGS.len() as u64;
    println!("{decisions} decisions written in {:.1} s", started.elapsed().as_secs_f64());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(measure(directory, decisions));
}
