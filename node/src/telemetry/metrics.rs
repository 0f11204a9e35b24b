//! The metrics of the doors and the process. Dashboards and alerts depend on these names, which are
//! those of the older system.
//!
//! Metrics are updated once a batch. Labels are verdicts, doors and codes, never names of tenants
//! or agents.

use std::collections::BTreeMap;
use std::sync::Once;
use std::time::{Duration, Instant};

use Kind::{Counter, Gauge, Histogram};
use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use nethical_cluster::audit::proofs::witness::{CONFLICTS_TOTAL, COSIGNED_TOTAL};
use nethical_cluster::audit::sealer::correlation::ALARMS_TOTAL;
use nethical_cluster::audit::sealer::overshoot::OVERSHOOT_TOTAL;
use nethical_cluster::audit::storage::cold_tier::PUTS_TOTAL;
use nethical_cluster::audit::storage::cold_tier::files::KEYS_GIVEN_TOTAL;
use nethical_cluster::audit::storage::text_index::{
    BYTES as TEXT_BYTES, FAILED_TOTAL as TEXT_FAILED_TOTAL, INDEXED_TOTAL,
};
use nethical_cluster::audit::storage::warm_tier::{TIER_BYTES, TIER_SEGMENTS};
use nethical_cluster::decide::actor::supervisor::ACTOR_PANICS_TOTAL;
use nethical_cluster::decide::observers::agent_names::DROPPED_TOTAL as NAMES_DROPPED_TOTAL;
use nethical_cluster::decide::observers::scores::{SCORERS, SCORES_TOTAL};
use nethical_cluster::membership::health::{
    CONTROL_SILENT_SECONDS, MEMBERS, MOVES_OPEN, REPLICAS_BEHIND, UNDER_REPLICATED, WITHOUT_LEADER,
};
use nethical_cluster::runtime::tasks::PANICS_TOTAL;
use nethical_governance::correlate::Pattern;
use nethical_host::quic::WireCounts;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::Code;
use nethical_protocol::request::Mode;
use nethical_protocol::topology::MemberState;
use nethical_trail::cold::cache::{BYTES as PROMOTED_BYTES, HITS_TOTAL, PROMOTED_TOTAL};
use nethical_trail::cold::state::FAILED_TOTAL;
use nethical_trail::damage::{DAMAGED_LEAVES, REPAIRED_LEAVES_TOTAL, SCRUBBED_BYTES_TOTAL};
use nethical_trail::search::INDEXES_REBUILT;
use nethical_trail::text::file::DAMAGED_TOTAL as TEXT_DAMAGED_TOTAL;
use nethical_trail::warm::{DROPPED_TOTAL, MOVES_FAILED_TOTAL, MOVES_TOTAL};

/// Bytes that are free on the disk of the data folder.
pub const FREE_BYTES: &str = "nethical_storage_free_bytes";
/// 1 if the disk of the data folder is nearly full.
pub const SHORT: &str = "nethical_storage_short";
/// Time until a certificate ends, by its use; negative afterwards.
pub const SECONDS_LEFT: &str = "nethical_certificate_seconds_left";
/// Addresses that are banned now.
pub const BANNED: &str = "nethical_door_banned_addresses";
/// Requests that may lead to a ban, by reason.
pub const BAD_TOTAL: &str = "nethical_door_bad_requests_total";
/// Requests that were refused because their callers had used up their CPU time.
pub const THROTTLED_TOTAL: &str = "nethical_door_throttled_total";
/// Connections that were ended because others needed their places, by door.
pub const TAKEN_TOTAL: &str = "nethical_door_places_taken_total";
/// Actions decided, by verdict and door.
pub const ACTIONS_TOTAL: &str = "nethical_actions_total";
/// Peeks answered, by verdict and door. They decide nothing.
pub const PEEKS_TOTAL: &str = "nethical_peeks_total";
/// Agents whose actor is on this node.
pub const ACTIVE_AGENTS: &str = "nethical_active_agents";
/// Bytes in the node's data folder.
pub const STORAGE_BYTES: &str = "nethical_storage_bytes";
/// Time from decoding a request to its answer, by door.
pub const LATENCY_SECONDS: &str = "nethical_latency_seconds";
/// Problems answered, by code.
pub const ERRORS_TOTAL: &str = "nethical_errors_total";
/// CPU usage of the process since the last scrape; 100 is one core.
pub const CPU_USAGE_PERCENT: &str = "nethical_cpu_usage_percent";

/// Metrics that `/metrics` always lists.
#[cfg(test)]
pub const PROMISED: [&str; 40] = [
    FREE_BYTES,
    SHORT,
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
    PUTS_TOTAL,
    FAILED_TOTAL,
    KEYS_GIVEN_TOTAL,
    TEXT_BYTES,
    TEXT_DAMAGED_TOTAL,
    TEXT_FAILED_TOTAL,
    INDEXED_TOTAL,
    ALARMS_TOTAL,
    COSIGNED_TOTAL,
    CONFLICTS_TOTAL,
    WITHOUT_LEADER,
    UNDER_REPLICATED,
    REPLICAS_BEHIND,
    MEMBERS,
    MOVES_OPEN,
    CONTROL_SILENT_SECONDS,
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

/// The table of metrics: type, name and meaning, which becomes the `# HELP` line at `/metrics`.
/// [`WireCounts::METRICS`] lists those of the wire. A test fails for a metric that is in neither
/// table.
pub const METRICS: &[(Kind, &str, &str)] = &[
    (Counter, ACTIONS_TOTAL, "Actions decided, by verdict and door"),
    (Counter, PEEKS_TOTAL, "Questions answered without a decision, by verdict and door"),
    (Gauge, ACTIVE_AGENTS, "Agents whose actor lives on this node"),
    (Gauge, STORAGE_BYTES, "Bytes in the node's data folder"),
    (Gauge, FREE_BYTES, "Bytes that are free on the disk of the node's data folder"),
    (Gauge, SHORT, "1 if that disk is nearly full; most nodes of a group like this decide nothing"),
    (Gauge, SECONDS_LEFT, "Time until a certificate of this node ends, by its use"),
    (Gauge, BANNED, "Addresses that the doors ignore at present"),
    (Gauge, "nethical_door_slowed_tenants", "Tenants whose flood the doors slow at present"),
    (Counter, THROTTLED_TOTAL, "Requests refused because their callers had used up their CPU time"),
    (Counter, BAD_TOTAL, "Requests that may lead to a ban of their address, by reason"),
    (Counter, TAKEN_TOTAL, "Connections that were ended because others needed their places, by door"),
    (Histogram, LATENCY_SECONDS, "From a request's decoding to its answer, by door"),
    (Counter, ERRORS_TOTAL, "Problems answered, by code"),
    (Gauge, CPU_USAGE_PERCENT, "CPU used by the process since the last scrape; 100 is one core"),
    (Gauge, WITHOUT_LEADER, "Groups with a replica on this node that have no leader: their agents wait"),
    (Gauge, UNDER_REPLICATED, "Groups led by this node with too few copies on nodes that can be reached"),
    (Gauge, REPLICAS_BEHIND, "Entries that the slowest replica has lacked for seconds, of groups led by this node"),
    (Gauge, MEMBERS, "Members of the cluster, by state"),
    (Gauge, MOVES_OPEN, "Groups that are on their way to other nodes"),
    (Gauge, CONTROL_SILENT_SECONDS, "Time since this node reached the control group; from 10 on it decides nothing"),
    (Counter, OVERSHOOT_TOTAL, "Units let through beyond limits, added up from sealed leaves; must stay 0"),
    (Gauge, DAMAGED_LEAVES, "Audit entries whose copy on this node is damaged; must go back to 0"),
    (Counter, REPAIRED_LEAVES_TOTAL, "Audit entries put back into damaged segments"),
    (Counter, SCRUBBED_BYTES_TOTAL, "Bytes of closed audit segments that were read again"),
    (Gauge, TIER_BYTES, "Bytes in files of closed audit segments, by tier"),
    (Gauge, TIER_SEGMENTS, "Closed audit segments, by tier"),
    (Counter, MOVES_TOTAL, "Audit segments moved to the warm tier, or made anew there"),
    (Counter, MOVES_FAILED_TOTAL, "Moves to the warm tier that failed; they are tried again"),
    (Counter, DROPPED_TOTAL, "Bodies dropped from this node's audit segments"),
    (Counter, PUTS_TOTAL, "Files stored in the cold tier, or made anew there"),
    (Counter, FAILED_TOTAL, "Moves to or from the object store that failed; they are tried again"),
    (Counter, KEYS_GIVEN_TOTAL, "Keys of cold files that were given out"),
    (Gauge, PROMOTED_BYTES, "Bytes of parts of cold files on this node's disk, since they were read again"),
    (Counter, PROMOTED_TOTAL, "Parts of cold files that were kept on this node's disk"),
    (Counter, HITS_TOTAL, "Reads of a part of a cold file that this node's disk answered"),
    (Gauge, TEXT_BYTES, "Bytes of text indexes on this node"),
    (Counter, TEXT_DAMAGED_TOTAL, "Text indexes that did not read; they are made again"),
    (Counter, TEXT_FAILED_TOTAL, "Tries to make a text index that failed; they are repeated"),
    (Counter, INDEXED_TOTAL, "Bodies whose words were indexed"),
    (Counter, ALARMS_TOTAL, "Alarms about what many agents do together, by pattern"),
    (Counter, INDEXES_REBUILT, "Damaged search indexes of audit segments that were made again in memory"),
    (Counter, COSIGNED_TOTAL, "Cosignatures of the cluster log by witnesses that this node kept"),
    (Counter, CONFLICTS_TOTAL, "Witnesses that saw another history of the cluster log; must stay 0"),
    (Counter, SCORES_TOTAL, "Scores held against the rules', by scorer and whether they agree within 100"),
    (Histogram, "nethical_entry_commands", "Commands in one entry of a partition's log"),
    (Counter, "nethical_repeated_denials_total", "Denials by limits that were repeated from memory"),
    (Counter, "nethical_policy_memo_total", "Evaluations of policy, by whether memory had the result"),
    (Counter, "nethical_stale_evaluations_total", "Evaluations made again because policy or the agent had changed"),
    (Counter, "nethical_canary_verdicts_total", "Decisions under a canary, by the bundle that decided and verdict"),
    (
        Counter,
        "nethical_shadow_verdicts_total",
        "Decisions by verdict of the policy in force and of the one in its shadow",
    ),
    (Gauge, "nethical_sla_budget_used_permille", "Error budget used by the tenant that has used most of its own"),
    (Gauge, "nethical_sla_status", "Tenants, by how the promises made to them stand"),
    (Counter, "nethical_sla_uncounted_total", "Answers that were counted for no tenant, for want of room"),
    (Counter, NAMES_DROPPED_TOTAL, "Names of agents that the directory did not take, for want of room in its queue"),
    (Counter, ACTOR_PANICS_TOTAL, "Panics of agents' actors; each has failed one action"),
    (Counter, PANICS_TOTAL, "Panics and other failures of background tasks, which were started again"),
    (Counter, "nethical_peer_messages_ignored_total", "Messages of other nodes that this one did not understand"),
    (Gauge, "nethical_log_live_segments", "Segments of the write-ahead log that are needed"),
    (Counter, "nethical_log_syncs_total", "Batches of the write-ahead log made durable, one sync each"),
    (Counter, "nethical_log_written_bytes_total", "Bytes written to the write-ahead log"),
];

/// Buckets from half a millisecond to the longest deadline. Alerts use the thresholds 0.2 and 0.5.
pub const LATENCY_BUCKETS_SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0, 10.0, 30.0];

/// A request with its actions, from decoding to answer.
pub struct Batch {
    door: &'static str,
    started: Instant,
}

impl Batch {
    /// Starts the clock of a request.
    pub fn start(door: &'static str) -> Self {
        Self { door, started: now() }
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        now().duration_since(self.started)
    }

    /// Counts the answers to a request's decisions, and to its peeks. Only decisions have a latency.
    pub fn finish(self, outcomes: impl Iterator<Item = (Mode, Result<Verdict, Code>)>) {
        let (mut verdicts, mut codes) = ([[0; Verdict::ALL.len()]; 2], BTreeMap::<&'static str, u64>::new());
        let mut decides = false;
        for (mode, outcome) in outcomes {
            decides |= mode == Mode::Enforce;
            match outcome {
                Ok(verdict) => verdicts[usize::from(mode == Mode::Peek)][verdict as usize] += 1,
                Err(code) => *codes.entry(code.as_str()).or_default() += 1,
            }
        }
        for (name, counts) in [ACTIONS_TOTAL, PEEKS_TOTAL].into_iter().zip(verdicts) {
            for (verdict, count) in Verdict::ALL.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
                counter!(name, "verdict" => verdict.as_str(), "door" => self.door).increment(count);
            }
        }
        for (code, count) in codes {
            counter!(ERRORS_TOTAL, "code" => code).increment(count);
        }
        if decides {
            histogram!(LATENCY_SECONDS, "door" => self.door).record(self.elapsed().as_secs_f64());
        }
    }
}

/// Counts a problem that answered a whole request.
pub fn count_problem(code: Code) {
    counter!(ERRORS_TOTAL, "code" => code.as_str()).increment(1);
}

/// Creates all promised series, so that rates start at zero and alerts resolve.
pub fn touch() {
    for door in ["http", "quic"] {
        for verdict in Verdict::ALL {
            counter!(ACTIONS_TOTAL, "verdict" => verdict.as_str(), "door" => door).increment(0);
        }
    }
    for door in ["http", "quic", "health"] {
        counter!(TAKEN_TOTAL, "door" => door).increment(0);
    }
    for why in ["credential", "size", "protocol"] {
        counter!(BAD_TOTAL, "why" => why).increment(0);
    }
    for name in [FREE_BYTES, SHORT, BANNED] {
        gauge!(name).increment(0.0);
    }
    counter!(ERRORS_TOTAL, "code" => Code::Overloaded.as_str()).increment(0);
    gauge!(ACTIVE_AGENTS).increment(0.0);
    gauge!(STORAGE_BYTES).increment(0.0);
    gauge!(CPU_USAGE_PERCENT).increment(0.0);
    for name in [WITHOUT_LEADER, UNDER_REPLICATED, REPLICAS_BEHIND, MOVES_OPEN, CONTROL_SILENT_SECONDS] {
        gauge!(name).increment(0.0);
    }
    for state in MemberState::ALL {
        gauge!(MEMBERS, "state" => state.as_str()).increment(0.0);
    }
    counter!(OVERSHOOT_TOTAL).increment(0);
    counter!(ACTOR_PANICS_TOTAL).increment(0);
    counter!(PANICS_TOTAL).increment(0);
    gauge!(DAMAGED_LEAVES).increment(0.0);
    counter!(REPAIRED_LEAVES_TOTAL).increment(0);
    counter!(SCRUBBED_BYTES_TOTAL).increment(0);
    for tier in ["hot", "warm", "cold"] {
        gauge!(TIER_BYTES, "tier" => tier).increment(0.0);
        gauge!(TIER_SEGMENTS, "tier" => tier).increment(0.0);
    }
    for total in [MOVES_TOTAL, MOVES_FAILED_TOTAL, DROPPED_TOTAL, PUTS_TOTAL, FAILED_TOTAL, KEYS_GIVEN_TOTAL] {
        counter!(total).increment(0);
    }
    gauge!(TEXT_BYTES).increment(0.0);
    for total in [TEXT_DAMAGED_TOTAL, TEXT_FAILED_TOTAL, INDEXED_TOTAL] {
        counter!(total).increment(0);
    }
    for pattern in Pattern::ALL {
        counter!(ALARMS_TOTAL, "pattern" => pattern.as_str()).increment(0);
    }
    counter!(COSIGNED_TOTAL).increment(0);
    counter!(CONFLICTS_TOTAL).increment(0);
    for scorer in SCORERS {
        for agrees in ["true", "false"] {
            counter!(SCORES_TOTAL, "scorer" => scorer, "agrees" => agrees).increment(0);
        }
    }
}

/// Registers the meaning of each metric in the table.
pub fn describe() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        for (kind, name, meaning) in METRICS {
            match kind {
                Counter => describe_counter!(*name, *meaning),
                Gauge => describe_gauge!(*name, *meaning),
                Histogram => describe_histogram!(*name, *meaning),
            }
        }
        for (name, meaning) in WireCounts::METRICS {
            describe_counter!(*name, meaning.trim());
        }
        metrics_process::Collector::default().describe();
        touch();
    });
}

#[allow(clippy::disallowed_methods, reason = "measures this process from its outermost layer; decides nothing")]
fn now() -> Instant {
    Instant::now()
}
