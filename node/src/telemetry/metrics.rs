//! The metrics of the listeners and the process. Dashboards and alerts depend on these names, which
//! include those in the published targets of V1B3hR/nethical.
//!
//! Metrics are updated once a batch. Labels are verdicts, listeners and codes, never names of
//! tenants or agents.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use Kind::{Counter, Gauge, Histogram};
use metrics::{Label, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use nethical_audit_store::damage::{DAMAGED_LEAVES, REPAIRED_LEAVES_TOTAL, SCRUBBED_BYTES_TOTAL};
use nethical_audit_store::offload::{FAILED_TOTAL, FETCHED_TOTAL, OFFLOADED_TOTAL};
use nethical_audit_store::search::INDEXES_REBUILT;
use nethical_audit_store::text::file::DAMAGED_TOTAL as TEXT_DAMAGED_TOTAL;
use nethical_audit_store::warm::{DROPPED_TOTAL, MOVES_FAILED_TOTAL, MOVES_TOTAL};
use nethical_cluster::audit::proofs::witness::{CONFLICTS_TOTAL, COSIGNED_TOTAL};
use nethical_cluster::audit::segment_writer::correlation::ALARMS_TOTAL;
use nethical_cluster::audit::segment_writer::overshoot::OVERSHOOT_TOTAL;
use nethical_cluster::audit::storage::text_index::{
    BYTES as TEXT_BYTES, FAILED_TOTAL as TEXT_FAILED_TOTAL, INDEXED_TOTAL,
};
use nethical_cluster::audit::storage::warm_tier::{TIER_BYTES, TIER_SEGMENTS};
use nethical_cluster::backup::status::{AGE_SECONDS as BACKUP_AGE_SECONDS, VERIFIED_AGE_SECONDS};
use nethical_cluster::decide::actor::supervisor::ACTOR_PANICS_TOTAL;
use nethical_cluster::decide::observers::agent_names::DROPPED_TOTAL as NAMES_DROPPED_TOTAL;
use nethical_cluster::decide::observers::scores::{SCORERS, SCORES_TOTAL};
use nethical_cluster::membership::health::{
    CONTROL_LAST_CONTACT_SECONDS, DEGRADATION_LEVEL, MEMBERS, MOVES_IN_PROGRESS, REPLICA_LAG_ENTRIES, UNDER_REPLICATED,
    WITHOUT_LEADER,
};
use nethical_cluster::notifications::dispatch::{
    DELIVERIES_TOTAL, OLDEST_SECONDS as DELIVERIES_OLDEST_SECONDS, WAITING as DELIVERIES_WAITING,
};
use nethical_cluster::runtime::tasks::PANICS_TOTAL;
use nethical_ledger::correlate::Pattern;
use nethical_os::quic::TransportCounts;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::Code;
use nethical_protocol::request::Mode;
use nethical_protocol::topology::MemberState;

/// Metrics that `/metrics` always lists.
#[cfg(test)]
pub const ALWAYS_EXPORTED: [&str; 38] = [
    FREE_BYTES,
    STORAGE_LOW,
    BANNED,
    BAD_TOTAL,
    TAKEN_TOTAL,
    ACTIONS_TOTAL,
    ACTIVE_AGENTS,
    STORAGE_BYTES,
    LATENCY_SECONDS,
    ERRORS_TOTAL,
    CPU_USAGE_PERCENT,
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
    "process_open_fds",
    OVERSHOOT_TOTAL,
    SCORES_TOTAL,
    DAMAGED_LEAVES,
    REPAIRED_LEAVES_TOTAL,
    SCRUBBED_BYTES_TOTAL,
    TIER_BYTES,
    TIER_SEGMENTS,
    MOVES_TOTAL,
    MOVES_FAILED_TOTAL,
    DROPPED_TOTAL,
    FAILED_TOTAL,
    TEXT_BYTES,
    TEXT_DAMAGED_TOTAL,
    TEXT_FAILED_TOTAL,
    INDEXED_TOTAL,
    ALARMS_TOTAL,
    COSIGNED_TOTAL,
    CONFLICTS_TOTAL,
    WITHOUT_LEADER,
    UNDER_REPLICATED,
    REPLICA_LAG_ENTRIES,
    MEMBERS,
    MOVES_IN_PROGRESS,
    CONTROL_LAST_CONTACT_SECONDS,
];

/// The type of a metric.
pub enum Kind {
    /// A number that only grows.
    Counter,
    /// A number that goes up and down.
    Gauge,
    /// Counts of values by size.
    Histogram,
}

/// Declares [`METRICS`] and [`touch`] from one row for each metric: `Kind NAME, "meaning";`.
///
/// `NAME = "text"` also defines the constant. A row that ends in `zero("label" => values, …)` has
/// its series from the start, one for each combination of the labels' values.
macro_rules! declare_metrics {
    ($($kind:ident $name:tt $(= $text:literal)?, $meaning:literal $(, zero($($label:literal => $values:expr),*))?;)+) => {
        $($(#[doc = $meaning] pub const $name: &str = $text;)?)+

        /// The table of metrics: type, name and meaning, which becomes the `# HELP` line at
        /// `/metrics`. [`TransportCounts::METRICS`] lists those of the transport. A test fails for
        /// a metric that is in neither table.
        pub const METRICS: &[(Kind, &str, &str)] = &[$(($kind, $name, $meaning)),+];

        /// Creates all promised series, so that rates start at zero and alerts resolve.
        pub fn touch() {
            $($(create_series(&$kind, $name, Vec::new(), &[$(($label, $values.as_slice())),*]);)?)+
        }
    };
}

declare_metrics! {
    Counter ACTIONS_TOTAL = "nethical_actions_total",
        "Actions decided, by verdict and listener",
        zero("verdict" => Verdict::ALL.map(Verdict::as_str), "listener" => ["http", "quic"]);
    Counter DRY_RUNS_TOTAL = "nethical_dry_runs_total", "Questions answered without a decision, by verdict and listener";
    Gauge ACTIVE_AGENTS = "nethical_active_agents", "Agents whose actor lives on this node", zero();
    Gauge STORAGE_BYTES = "nethical_storage_bytes", "Bytes in the node's data directory", zero();
    Gauge FREE_BYTES = "nethical_storage_free_bytes",
        "Bytes that are free on the disk of the node's data directory",
        zero();
    Gauge STORAGE_LOW = "nethical_storage_low",
        "1 if that disk is nearly full; most nodes of a partition like this decide nothing",
        zero();
    Gauge SECONDS_LEFT = "nethical_certificate_seconds_left", "Time until a certificate of this node ends, by its use";
    Gauge BANNED = "nethical_listener_banned_addresses", "Addresses that the listeners ignore at present", zero();
    Gauge "nethical_listener_throttled_tenants", "Tenants whose flood the listeners slow at present";
    Counter THROTTLED_TOTAL = "nethical_listener_throttled_total",
        "Requests refused because their callers had used up their CPU time";
    Counter BAD_TOTAL = "nethical_listener_bad_requests_total",
        "Requests that may lead to a ban of their address, by reason",
        zero("why" => ["credential", "size", "protocol"]);
    Counter TAKEN_TOTAL = "nethical_listener_connections_evicted_total",
        "Connections that a full listener evicted, by listener",
        zero("listener" => ["http", "quic", "health"]);
    Histogram LATENCY_SECONDS = "nethical_latency_seconds", "From a request's decoding to its answer, by listener";
    Counter ERRORS_TOTAL = "nethical_errors_total",
        "Problems answered, by code",
        zero("code" => [Code::Overloaded.as_str()]);
    Gauge CPU_USAGE_PERCENT = "nethical_cpu_usage_percent",
        "CPU used by the process since the last scrape; 100 is one core",
        zero();
    Gauge WITHOUT_LEADER, "Partitions with a replica on this node that have no leader: their agents wait", zero();
    Gauge UNDER_REPLICATED, "Partitions led by this node with too few copies on nodes that can be reached", zero();
    Gauge REPLICA_LAG_ENTRIES,
        "Entries that the slowest replica has lacked for seconds, of partitions led by this node",
        zero();
    Gauge MEMBERS, "Members of the cluster, by state", zero("state" => MemberState::ALL.map(MemberState::as_str));
    Gauge MOVES_IN_PROGRESS, "Partitions that are on their way to other nodes", zero();
    Gauge CONTROL_LAST_CONTACT_SECONDS,
        "Time since this node reached the control group; from 10 on it decides nothing",
        zero();
    Gauge DEGRADATION_LEVEL, "Degradation level as this node sees it, from 0 to 4", zero();
    Gauge BACKUP_AGE_SECONDS, "Time since the backup had everything, by partition; 0 unless this node leads it";
    Gauge VERIFIED_AGE_SECONDS, "Time since the backup was verified; 0 unless this node leads the control group";
    Counter OVERSHOOT_TOTAL, "Units let through beyond limits, added up from sealed leaves; must stay 0", zero();
    Gauge DAMAGED_LEAVES, "Audit entries whose copy on this node is damaged; must go back to 0", zero();
    Counter REPAIRED_LEAVES_TOTAL, "Audit entries put back into damaged segments", zero();
    Counter SCRUBBED_BYTES_TOTAL, "Bytes of closed audit segments that were read again", zero();
    Gauge TIER_BYTES, "Bytes in files of closed audit segments, by tier", zero("tier" => ["hot", "warm", "cold", "archive"]);
    Gauge TIER_SEGMENTS, "Closed audit segments, by tier", zero("tier" => ["hot", "warm", "cold", "archive"]);
    Counter OFFLOADED_TOTAL, "Audit segments that left this node because the backup has them", zero();
    Counter FETCHED_TOTAL, "Offloaded audit segments that were fetched from the backup for readers", zero();
    Counter MOVES_TOTAL, "Audit segments moved to the warm tier, or rebuilt there", zero();
    Counter MOVES_FAILED_TOTAL, "Moves to the warm tier that failed; they are tried again", zero();
    Counter DROPPED_TOTAL, "Bodies dropped from this node's audit segments", zero();
    Counter FAILED_TOTAL, "Moves to the object store that failed; they are tried again", zero();
    Gauge TEXT_BYTES, "Bytes of text indexes on this node", zero();
    Counter TEXT_DAMAGED_TOTAL, "Text indexes that did not read; they are made again", zero();
    Counter TEXT_FAILED_TOTAL, "Tries to make a text index that failed; they are repeated", zero();
    Counter INDEXED_TOTAL, "Bodies whose words were indexed", zero();
    Gauge APPROVALS_WAITING = "nethical_approvals_waiting", "Pending approvals in partitions led by this node", zero();
    Gauge APPROVALS_OLDEST_SECONDS = "nethical_approvals_oldest_seconds", "Age of the oldest of these", zero();
    Gauge HOLDS = "nethical_holds", "Holds in force on more than one agent, in the whole cluster", zero();
    Gauge QUARANTINED_AGENTS = "nethical_quarantined_agents", "Quarantined agents in partitions led by this node", zero();
    Gauge BUDGETS = "nethical_budget_counters",
        "Counters of budgets in partitions led by this node: warning from 80 % spent, exhausted from 99 %",
        zero("state" => ["warning", "exhausted"]);
    Gauge QUEUE_DEPTH = "nethical_queue_depth",
        "Actions at leaders, commands before their proposal, and records before the segment writer",
        zero("queue" => ["actions", "proposals", "segment_writer"]);
    Counter DELIVERIES_TOTAL,
        "Notifications by the result of an attempt to deliver them",
        zero("result" => ["delivered", "retried", "failed"]);
    Gauge DELIVERIES_WAITING, "Notifications that wait for their receivers, by partition led by this node";
    Gauge DELIVERIES_OLDEST_SECONDS, "Age of the oldest of these, by partition";
    Counter ALARMS_TOTAL,
        "Alarms about what many agents do together, by pattern",
        zero("pattern" => Pattern::ALL.map(Pattern::as_str));
    Counter INDEXES_REBUILT, "Damaged search indexes of audit segments that were made again in memory";
    Counter COSIGNED_TOTAL, "Cosignatures of the cluster log by witnesses that this node kept", zero();
    Counter CONFLICTS_TOTAL, "Witnesses that saw another history of the cluster log; must stay 0", zero();
    Counter SCORES_TOTAL,
        "Scores held against the rules', by scorer and whether they agree within 100",
        zero("scorer" => SCORERS, "agrees" => ["true", "false"]);
    Histogram "nethical_raft_entry_commands", "Commands in one entry of a partition's log";
    Counter "nethical_repeated_denials_total", "Denials by limits that were repeated from memory";
    Counter "nethical_policy_cache_lookups_total", "Evaluations of policy, by whether memory had the result";
    Counter "nethical_stale_evaluations_total", "Evaluations made again because policy or the agent had changed";
    Counter "nethical_canary_verdicts_total", "Decisions under a canary, by the bundle that decided and verdict";
    Counter "nethical_shadow_verdicts_total",
        "Decisions by verdict of the policy in force and of the one in its shadow";
    Gauge "nethical_sla_budget_used_permille", "Error budget used by the tenant that has used most of its own";
    Gauge "nethical_sla_status", "Tenants, by how the promises made to them stand";
    Counter "nethical_sla_uncounted_total", "Answers that were counted for no tenant, for lack of capacity";
    Counter NAMES_DROPPED_TOTAL, "Names of agents that the directory did not take, for lack of capacity in its queue";
    Counter ACTOR_PANICS_TOTAL, "Panics of agents' actors; each has failed one action", zero();
    Counter PANICS_TOTAL, "Panics and other failures of background tasks, which were started again", zero();
    Counter "nethical_peer_messages_ignored_total", "Messages of other nodes that this one did not understand";
    Gauge "nethical_wal_live_segments", "Segments of the write-ahead log that are needed";
    Counter "nethical_wal_syncs_total", "Batches of the write-ahead log made durable, one sync each";
    Counter "nethical_wal_written_bytes_total", "Bytes written to the write-ahead log";
}

/// Buckets from half a millisecond to the longest deadline. Alerts use the thresholds 0.2 and 0.5.
pub const LATENCY_BUCKETS_SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0, 10.0, 30.0];

/// A request with its actions, from decoding to answer.
pub struct Batch {
    server: &'static str,
    started: Instant,
}

impl Batch {
    /// Starts the clock of a request.
    pub fn start(server: &'static str) -> Self {
        Self { server, started: now() }
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        now().duration_since(self.started)
    }

    /// Counts the answers to a request's decisions, and to its dry runs. Only decisions have a
    /// latency.
    pub fn finish(self, outcomes: impl Iterator<Item = (Mode, Result<Verdict, Code>)>) {
        let mut verdicts = [[0; Verdict::ALL.len()]; 2];
        let mut codes = BTreeMap::<&'static str, u64>::new();
        let mut decides = false;
        for (mode, outcome) in outcomes {
            decides |= mode == Mode::Enforce;
            match outcome {
                Ok(verdict) => verdicts[usize::from(mode == Mode::DryRun)][verdict as usize] += 1,
                Err(code) => *codes.entry(code.as_str()).or_default() += 1,
            }
        }
        for (name, counts) in [ACTIONS_TOTAL, DRY_RUNS_TOTAL].into_iter().zip(verdicts) {
            for (verdict, count) in Verdict::ALL.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
                counter!(name, "verdict" => verdict.as_str(), "listener" => self.server).increment(count);
            }
        }
        for (code, count) in codes {
            counter!(ERRORS_TOTAL, "code" => code).increment(count);
        }
        if decides {
            histogram!(LATENCY_SECONDS, "listener" => self.server).record(self.elapsed().as_secs_f64());
        }
    }
}

/// Counts a problem that answered a whole request.
pub fn count_problem(code: Code) {
    counter!(ERRORS_TOTAL, "code" => code.as_str()).increment(1);
}

/// Creates the series that have the labels `chosen`, and any of the values of each label in `open`.
fn create_series(kind: &Kind, name: &'static str, chosen: Vec<Label>, open: &[(&'static str, &[&'static str])]) {
    match (open, kind) {
        ([(label, values), rest @ ..], _) => {
            for value in *values {
                create_series(kind, name, [chosen.clone(), vec![Label::new(*label, *value)]].concat(), rest);
            }
        }
        ([], Counter) => counter!(name, chosen).increment(0),
        ([], _) => gauge!(name, chosen).increment(0.0),
    }
}

/// Registers the meaning of each metric in the table.
pub fn describe() {
    for (kind, name, meaning) in METRICS {
        match kind {
            Counter => describe_counter!(*name, *meaning),
            Gauge => describe_gauge!(*name, *meaning),
            Histogram => describe_histogram!(*name, *meaning),
        }
    }
    for (name, meaning) in TransportCounts::METRICS {
        describe_counter!(*name, meaning.trim());
    }
    metrics_process::Collector::default().describe();
    touch();
}

#[allow(clippy::disallowed_methods, reason = "measures this process from its outermost layer; decides nothing")]
fn now() -> Instant {
    Instant::now()
}
