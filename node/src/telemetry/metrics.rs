//! Declares the metrics that a node exports. Dashboards and alerts depend on the metric names. For
//! compatibility, they include the names published by the Python project V1B3hR/nethical.
//!
//! Request metrics are updated once per batch. Labels contain values such as verdicts, listeners
//! and error codes, but never tenant or agent names.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use Kind::{Counter, Gauge, Histogram};
use metrics::{Label, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use nethical_audit_store::damage::{DAMAGED_LEAVES, REPAIRED_LEAVES_TOTAL, SCRUBBED_BYTES_TOTAL};
use nethical_audit_store::offload::{FAILED_TOTAL, FETCHED_TOTAL, OFFLOADED_TOTAL, UNREADABLE_SEGMENTS};
use nethical_audit_store::search::INDEXES_REBUILT;
use nethical_audit_store::text::file::DAMAGED_TOTAL as TEXT_DAMAGED_TOTAL;
use nethical_audit_store::warm::{DROPPED_TOTAL, MOVES_FAILED_TOTAL, MOVES_TOTAL};
use nethical_cluster::audit::proofs::witness::{CONFLICTS_TOTAL, COSIGNED_TOTAL};
use nethical_cluster::audit::segment_writer::correlation::ALARMS_TOTAL;
use nethical_cluster::audit::storage::text_index::{
    BYTES as TEXT_BYTES, FAILED_TOTAL as TEXT_FAILED_TOTAL, INDEXED_TOTAL,
};
use nethical_cluster::audit::storage::warm_tier::{TIER_BYTES, TIER_SEGMENTS};
use nethical_cluster::decide::actor::supervisor::ACTOR_PANICS_TOTAL;
use nethical_cluster::decide::agent_names::DROPPED_TOTAL as NAMES_DROPPED_TOTAL;
use nethical_cluster::decide::external_detector::SCANS_TOTAL as DETECTOR_SCANS_TOTAL;
use nethical_cluster::operations::backup::status::{AGE_SECONDS as BACKUP_AGE_SECONDS, VERIFIED_AGE_SECONDS};
use nethical_cluster::operations::membership::health::{
    CLUSTER_VERSION, CONTROL_LAST_CONTACT_SECONDS, DEGRADATION_LEVEL, MEMBERS, MOVES_IN_PROGRESS, REPLICA_LAG_ENTRIES,
    UNDER_REPLICATED, WITHOUT_LEADER,
};
use nethical_cluster::replicas::checksums::DIVERGED_REPLICAS;
use nethical_cluster::reporting::notifications::dispatch::{
    DELIVERIES_TOTAL, OLDEST_SECONDS as DELIVERIES_OLDEST_SECONDS, WAITING as DELIVERIES_WAITING,
};
use nethical_cluster::reporting::stats::sla::{BUDGET_RATIO, EVENTS_TOTAL, VIOLATIONS_TOTAL};
use nethical_cluster::runtime::tasks::PANICS_TOTAL;
use nethical_ledger::correlate::Pattern;
use nethical_os::quic::TransportCounts;
use nethical_protocol::decision::Verdict;
use nethical_protocol::detector::DetectorFailure;
use nethical_protocol::error::Code;
use nethical_protocol::request::Mode;
use nethical_protocol::tables::{ControlTable, Table};
use nethical_protocol::topology::MemberState;

/// Metrics that `/metrics` always lists.
#[cfg(test)]
pub const ALWAYS_EXPORTED: [&str; 37] = [
    FREE_BYTES,
    STORAGE_LOW,
    BANNED_ADDRESSES,
    BAD_REQUESTS_TOTAL,
    EVICTED_TOTAL,
    ACTIONS_TOTAL,
    ACTIVE_AGENTS,
    STORAGE_BYTES,
    LATENCY_SECONDS,
    ERRORS_TOTAL,
    CPU_USAGE_PERCENT,
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
    "process_open_fds",
    DETECTOR_SCANS_TOTAL,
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
    /// A cumulative value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of observed values.
    Histogram,
}

/// Declares [`METRICS`] and [`touch`] from one row per metric: `Kind NAME, "meaning";`.
///
/// Writing `NAME = "text"` also defines the constant `NAME`. If a row ends in
/// `zero("label" => values, …)`, its series are initialized to zero at startup, one for each
/// combination of label values.
macro_rules! declare_metrics {
    ($($kind:ident $name:tt $(= $text:literal)?, $meaning:literal $(, zero($($label:literal => $values:expr),*))?;)+) => {
        $($(#[doc = $meaning] pub const $name: &str = $text;)?)+

        /// The type, name and description of every metric. The description becomes the `# HELP`
        /// line at `/metrics`. Transport metrics are listed in [`TransportCounts::METRICS`]
        /// instead. A test fails if a metric is in neither table.
        pub const METRICS: &[(Kind, &str, &str)] = &[$(($kind, $name, $meaning)),+];

        /// Creates all series that are declared with `zero(…)`, so that rates start at zero and
        /// alerts can resolve.
        pub fn touch() {
            $($(create_series(&$kind, $name, Vec::new(), &[$(($label, $values.as_slice())),*]);)?)+
        }
    };
}

declare_metrics! {
    Counter ACTIONS_TOTAL = "nethical_actions_total",
        "Actions decided, by verdict and listener",
        zero("verdict" => Verdict::ALL.map(Verdict::as_str), "listener" => ["http", "quic"]);
    Counter DRY_RUNS_TOTAL = "nethical_dry_runs_total", "Dry runs evaluated, by verdict and listener";
    Gauge ACTIVE_AGENTS = "nethical_active_agents", "Agents with a running actor on this node", zero();
    Gauge STORAGE_BYTES = "nethical_storage_bytes", "Size of the node's data directory in bytes", zero();
    Gauge FREE_BYTES = "nethical_storage_free_bytes",
        "Free bytes on the disk that contains the node's data directory",
        zero();
    Gauge STORAGE_LOW = "nethical_storage_low",
        "1 if the data disk is nearly full; a partition stops making decisions if a majority of its nodes report 1",
        zero();
    Counter LOG_LINES_DROPPED_TOTAL = "nethical_log_lines_dropped_total",
        "Log lines dropped because standard error was blocked or too slow",
        zero();
    Gauge CERTIFICATE_SECONDS_LEFT = "nethical_certificate_seconds_left",
        "Seconds until the certificate in tls.http_cert expires";
    Gauge BANNED_ADDRESSES = "nethical_listener_banned_addresses", "Client addresses that are currently banned", zero();
    Counter THROTTLED_TOTAL = "nethical_listener_throttled_total",
        "Requests refused because the caller had used up its share of CPU time";
    Counter BAD_REQUESTS_TOTAL = "nethical_listener_bad_requests_total",
        "Invalid requests that count towards a ban of the client address, by reason",
        zero("why" => ["credential", "size", "protocol"]);
    Counter EVICTED_TOTAL = "nethical_listener_connections_evicted_total",
        "Connections evicted because the listener was at its connection limit, by listener",
        zero("listener" => ["http", "quic", "health"]);
    Histogram LATENCY_SECONDS = "nethical_latency_seconds",
        "Request latency in seconds, from decoding to response, by listener";
    Counter ERRORS_TOTAL = "nethical_errors_total",
        "Errors returned to clients, by error code",
        zero("code" => [Code::Overloaded.as_str()]);
    Gauge CPU_USAGE_PERCENT = "nethical_cpu_usage_percent",
        "CPU usage of the process since the last scrape, as a percentage of one core",
        zero();
    Gauge WITHOUT_LEADER, "Leaderless partitions that have a replica on this node", zero();
    Gauge UNDER_REPLICATED, "Partitions led by this node that have too few replicas on reachable nodes", zero();
    Gauge REPLICA_LAG_ENTRIES,
        "Lag of the slowest replica in partitions led by this node, in log entries; counts only lag that lasts several \
         seconds",
        zero();
    Gauge MEMBERS, "Members of the cluster, by state", zero("state" => MemberState::ALL.map(MemberState::as_str));
    Gauge CLUSTER_VERSION, "The active cluster version, and the oldest and newest version that this node supports",
        zero("kind" => ["active", "oldest", "newest"]);
    Gauge DIVERGED_REPLICAS, "Replicas on this node whose checksum differs from that of another replica", zero();
    Gauge MOVES_IN_PROGRESS, "Partitions that are being moved to other nodes", zero();
    Gauge CONTROL_LAST_CONTACT_SECONDS,
        "Seconds since this node last reached the control group; at 10 seconds the node stops making decisions",
        zero();
    Gauge DEGRADATION_LEVEL,
        "Degradation level of the cluster as seen by this node, from 0 (healthy) to 4 (no data to serve)",
        zero();
    Gauge BACKUP_AGE_SECONDS,
        "Seconds since the backup was last up to date, by partition; 0 unless this node leads the partition";
    Gauge VERIFIED_AGE_SECONDS,
        "Seconds since the backup was last verified; 0 unless this node leads the control group";
    Gauge DAMAGED_LEAVES, "Audit records that are corrupt on this node; should return to 0 after repair", zero();
    Counter REPAIRED_LEAVES_TOTAL, "Audit records repaired in corrupt segments", zero();
    Counter SCRUBBED_BYTES_TOTAL, "Bytes of audit segments checked for corruption by the scrub", zero();
    Gauge TIER_BYTES,
        "Size of closed audit segments in bytes, by tier",
        zero("tier" => ["hot", "warm", "cold", "archive"]);
    Gauge TIER_SEGMENTS, "Closed audit segments, by tier", zero("tier" => ["hot", "warm", "cold", "archive"]);
    Counter OFFLOADED_TOTAL, "Audit segments removed from the local disk after being stored in the backup", zero();
    Counter FETCHED_TOTAL, "Offloaded audit segments fetched from the backup to serve reads", zero();
    Gauge UNREADABLE_SEGMENTS, "Offloaded audit segments that this node cannot read from the backup", zero();
    Counter MOVES_TOTAL, "Audit segments moved to the warm tier or rewritten within it", zero();
    Counter MOVES_FAILED_TOTAL, "Failed attempts to move audit segments to the warm tier; failures are retried", zero();
    Counter DROPPED_TOTAL, "Audit record bodies deleted from this node's segments", zero();
    Counter FAILED_TOTAL, "Failed attempts to move audit segments to the object store; failures are retried", zero();
    Gauge TEXT_BYTES, "Size of the audit text indexes on this node in bytes", zero();
    Counter TEXT_DAMAGED_TOTAL, "Text indexes found to be unreadable; such indexes are rebuilt", zero();
    Counter TEXT_FAILED_TOTAL, "Failed attempts to build a text index; failures are retried", zero();
    Counter INDEXED_TOTAL, "Audit record bodies added to a text index", zero();
    Gauge APPROVALS_WAITING = "nethical_approvals_waiting", "Pending approvals in partitions led by this node", zero();
    Gauge APPROVALS_OLDEST_SECONDS = "nethical_approvals_oldest_seconds",
        "Age in seconds of the oldest pending approval in partitions led by this node",
        zero();
    Gauge HOLDS = "nethical_holds", "Active holds that cover more than one agent, across the whole cluster", zero();
    Gauge QUARANTINED_AGENTS = "nethical_quarantined_agents", "Quarantined agents in partitions led by this node", zero();
    Gauge BUDGETS = "nethical_budget_counters",
        "Budget counters in partitions led by this node, by state: warning (at least 80% spent) or exhausted",
        zero("state" => ["warning", "exhausted"]);
    Gauge TABLE_FILL_RATIO = "nethical_table_fill_ratio",
        "Fill level of each table from 0 to 1, in the control state or the fullest partition led by this node",
        zero("table" => [&Table::ALL.map(Table::as_str)[..], &ControlTable::ALL.map(ControlTable::as_str)].concat());
    Gauge SESSION_HISTORY_SECONDS = "nethical_session_history_shortened_seconds",
        "The shortest history of a tenant's sessions, if a full table has cut it below the idle time, and otherwise 0",
        zero();
    Gauge QUEUE_DEPTH = "nethical_queue_depth",
        "Items per queue: actions waiting at leaders, commands not yet proposed, and records not yet in segments",
        zero("queue" => ["actions", "proposals", "segment_writer"]);
    Counter DELIVERIES_TOTAL,
        "Notification delivery attempts, by result",
        zero("result" => ["delivered", "retried", "failed"]);
    Gauge DELIVERIES_WAITING, "Notifications waiting to be delivered, by partition led by this node";
    Gauge DELIVERIES_OLDEST_SECONDS, "Age in seconds of the oldest undelivered notification, by partition";
    Counter ALARMS_TOTAL,
        "Alarms raised about correlated behaviour of multiple agents, by pattern",
        zero("pattern" => Pattern::ALL.map(Pattern::as_str));
    Counter INDEXES_REBUILT, "Corrupt search indexes of audit segments that were rebuilt in memory";
    Counter COSIGNED_TOTAL, "Witness cosignatures of the cluster log that this node has stored", zero();
    Counter CONFLICTS_TOTAL, "Witnesses that reported a conflicting history of the cluster log; must stay 0", zero();
    Counter DETECTOR_SCANS_TOTAL,
        "Scans by the external detector, by result: ok, or the cause of the failure",
        zero("result" => DetectorFailure::ALL.map(DetectorFailure::as_str));
    Histogram "nethical_raft_entry_commands", "Number of commands per Raft log entry of a partition";
    Counter "nethical_repeated_denials_total",
        "Requests refused from a cache because they repeat an action that recently exceeded a limit";
    Counter "nethical_policy_cache_lookups_total", "Policy evaluations, by whether the result was cached";
    Counter "nethical_stale_evaluations_total", "Evaluations repeated because the policy or agent state had changed";
    Counter EVENTS_TOTAL, "Responses that count towards a service level objective, by tenant and objective";
    Counter VIOLATIONS_TOTAL, "Responses that missed the target of a service level objective";
    Gauge BUDGET_RATIO, "Share of the responses that may miss the target of a service level objective";
    Counter NAMES_DROPPED_TOTAL, "Agent names not added to the agent directory because its write queue was full";
    Counter ACTOR_PANICS_TOTAL, "Panics in agent actors; each panic fails one action", zero();
    Counter PANICS_TOTAL, "Background task restarts caused by panics or other failures", zero();
    Counter "nethical_peer_messages_ignored_total", "Messages from other nodes that this node did not understand";
    Gauge "nethical_wal_live_segments", "Write-ahead log segments that are still in use";
    Counter "nethical_wal_syncs_total", "Syncs of the write-ahead log, each of which makes one batch durable";
    Counter "nethical_wal_written_bytes_total", "Bytes written to the write-ahead log";
}

/// Latency histogram buckets, from half a millisecond up to the longest request deadline.
/// Prometheus alerts depend on the bucket boundaries at 0.2 and 0.5 seconds.
pub const LATENCY_BUCKETS_SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0, 10.0, 30.0];

/// The request metrics of one listener. It keeps the handle of each series, because a lookup allocates
/// and hashes the labels.
pub struct ListenerMetrics {
    name: &'static str,
    /// One counter per verdict, first for decisions and then for dry runs.
    verdicts: [[OnceLock<metrics::Counter>; Verdict::ALL.len()]; 2],
    latency: OnceLock<metrics::Histogram>,
}

impl ListenerMetrics {
    /// Creates the metrics of the listener named `name`.
    pub fn new(name: &'static str) -> Self {
        Self { name, verdicts: Default::default(), latency: OnceLock::new() }
    }

    /// Starts timing a request.
    pub fn start(&self) -> RequestTimer<'_> {
        RequestTimer { listener: self, started: now() }
    }
}

/// Measures one request and its actions, from decoding to response.
pub struct RequestTimer<'a> {
    listener: &'a ListenerMetrics,
    started: Instant,
}

impl RequestTimer<'_> {
    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        now().duration_since(self.started)
    }

    /// Counts the verdicts and errors of a request's decisions and dry runs. Latency is recorded
    /// only if the request contains at least one action that is not a dry run.
    pub fn finish(self, outcomes: impl Iterator<Item = (Mode, Result<Verdict, Code>)>) {
        // Row 0 counts decisions and row 1 dry runs, as in `ListenerMetrics::verdicts`.
        let mut verdicts = [[0; Verdict::ALL.len()]; 2];
        let mut codes = BTreeMap::<&'static str, u64>::new();
        let mut has_decisions = false;
        for (mode, outcome) in outcomes {
            has_decisions |= mode == Mode::Enforce;
            match outcome {
                Ok(verdict) => verdicts[usize::from(mode == Mode::DryRun)][verdict as usize] += 1,
                Err(code) => *codes.entry(code.as_str()).or_default() += 1,
            }
        }

        for ((name, counts), series) in
            [ACTIONS_TOTAL, DRY_RUNS_TOTAL].into_iter().zip(verdicts).zip(&self.listener.verdicts)
        {
            for (verdict, count) in Verdict::ALL.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
                let register = || counter!(name, "verdict" => verdict.as_str(), "listener" => self.listener.name);
                series[verdict as usize].get_or_init(register).increment(count);
            }
        }
        for (code, count) in codes {
            counter!(ERRORS_TOTAL, "code" => code).increment(count);
        }
        if has_decisions {
            let register = || histogram!(LATENCY_SECONDS, "listener" => self.listener.name);
            self.listener.latency.get_or_init(register).record(self.elapsed().as_secs_f64());
        }
    }
}

/// Counts an error that failed a whole request.
pub fn count_problem(code: Code) {
    counter!(ERRORS_TOTAL, "code" => code.as_str()).increment(1);
}

/// Counts the items of a failed batch, except for the one that [`count_problem`] counts.
pub fn count_remaining_items(code: Code, items: usize) {
    counter!(ERRORS_TOTAL, "code" => code.as_str()).increment(items.saturating_sub(1) as u64);
}

/// Creates one series for each combination of the values of `varying_labels`. Every series also has
/// the `fixed_labels`.
fn create_series(
    kind: &Kind,
    name: &'static str,
    fixed_labels: Vec<Label>,
    varying_labels: &[(&'static str, &[&'static str])],
) {
    match (varying_labels, kind) {
        ([(label, values), rest @ ..], _) => {
            for value in *values {
                create_series(kind, name, [fixed_labels.clone(), vec![Label::new(*label, *value)]].concat(), rest);
            }
        }
        ([], Counter) => counter!(name, fixed_labels).increment(0),
        ([], _) => gauge!(name, fixed_labels).increment(0.0),
    }
}

/// Registers the description of every metric, and creates the series that start at zero.
pub fn describe() {
    for (kind, name, description) in METRICS {
        match kind {
            Counter => describe_counter!(*name, *description),
            Gauge => describe_gauge!(*name, *description),
            Histogram => describe_histogram!(*name, *description),
        }
    }
    for (name, description) in TransportCounts::METRICS {
        describe_counter!(*name, description.trim());
    }
    nethical_platform::describe_process_metrics();
    touch();
}

#[allow(clippy::disallowed_methods, reason = "measures this process from its outermost layer; decides nothing")]
fn now() -> Instant {
    Instant::now()
}
