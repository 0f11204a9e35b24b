//! Lists the names that probes use. A probe is a hook in production code through which the
//! simulator observes or influences a node. The names identify injected bugs, observations, tunable
//! constants (knobs) and coverage goals.

use anyhow::Context;

/// A deliberate defect in the production code, which proves that checks can fail (mutation testing).
/// The simulator enables it by name at run time.
#[derive(Debug)]
pub struct InjectedBug {
    /// The name that the production code passes to `probe::planted`.
    pub name: &'static str,
    /// A one-sentence description.
    pub description: &'static str,
    /// The checks that must all fail in one run with this bug. No other bug may list them.
    pub checks: &'static [&'static str],
    /// The scenario that triggers the bug, or `None` if random plans trigger it.
    pub scenario: Option<&'static str>,
}

/// The injected bugs, at most one per check. A fixed bug gets a scenario instead of an entry here;
/// see "Add a regression test" in `sim/README.md`.
pub const PLANTED: &[InjectedBug] = &[
    // Consensus and membership
    InjectedBug {
        name: "vote-not-synced",
        description: "A Raft vote is treated as durable as soon as it is queued for writing.",
        checks: &["vote-durable"],
        scenario: None,
    },
    InjectedBug {
        name: "acknowledge-before-sync",
        description: "The WAL writer reports a batch as durable before it syncs the batch.",
        checks: &["log-durable"],
        scenario: None,
    },
    InjectedBug {
        name: "torn-tail-accepted",
        description: "WAL recovery accepts a batch with wrong checksums if its record headers look valid.",
        checks: &["log-matching"],
        scenario: Some("torn-large-entries"),
    },
    InjectedBug {
        name: "apply-depends-on-waiting-callers",
        description: "The replica that has waiting callers applies an entry with a later timestamp than the other replicas.",
        checks: &["state-machine", "one-root", "replicas", "acknowledged", "segments-equal", "proofs", "cluster-log"],
        scenario: Some("no-faults"),
    },
    InjectedBug {
        name: "older-term-accepted",
        description: "A Raft entry is executed although it was proposed in another term than the one it was logged in.",
        checks: &["fencing"],
        scenario: Some("proposal-outlives-its-term"),
    },
    InjectedBug {
        name: "log-time-from-wall-clock",
        description: "Entries are timestamped with the leader's uncorrected wall clock.",
        checks: &["log-time"],
        scenario: Some("clock-an-hour-ahead"),
    },
    InjectedBug {
        name: "source-aborts-handoff-alone",
        description: "A partition takes back the hash slots of a slow handoff without a decision of the control group.",
        checks: &["one-owner"],
        scenario: Some("a-committed-handoff-is-stuck"),
    },
    InjectedBug {
        name: "rule-ignores-cluster-version",
        description: "An upgraded node applies its new rule before the upgrade is finalized.",
        checks: &["checksum"],
        scenario: Some("one-node-is-upgraded"),
    },
    InjectedBug {
        name: "incarnation-reused",
        description: "A replica that lost its data or rejoins a partition reuses its old incarnation number.",
        checks: &["incarnation"],
        scenario: Some("disk-replaced"),
    },
    InjectedBug {
        name: "promotion-without-audit-log",
        description: "A new replica becomes a voter while it is still fetching the audit log.",
        checks: &["new-voter"],
        scenario: Some("manual-partition-move"),
    },
    InjectedBug {
        name: "purge-during-transfer",
        description: "A leader purges Raft log entries that a new replica still needs.",
        checks: &["purge"],
        scenario: Some("a-slow-learner"),
    },
    InjectedBug {
        name: "stale-topology-wins",
        description: "A node adopts every topology that it receives, even an outdated one.",
        checks: &["topology"],
        scenario: Some("link-cuts-while-voters-change"),
    },
    InjectedBug {
        name: "safety-check-ignores-other-drains",
        description: "The safety check for draining or removing a node ignores other nodes that are drained or leaving.",
        checks: &["drained"],
        scenario: Some("unsafe-drain-and-removal-refused"),
    },
    InjectedBug {
        name: "zones-ignored",
        description: "Replicas are placed without regard to availability zones.",
        checks: &["placement"],
        scenario: Some("zone-outage"),
    },
    InjectedBug {
        name: "forward-loop",
        description: "A node that is not the leader forwards an already forwarded request again.",
        checks: &["one-hop"],
        scenario: None,
    },
    InjectedBug {
        name: "residency-ignored",
        description: "Replicas are placed without regard to the regions in which their home may store data.",
        checks: &["residency", "archive", "audit-reads"],
        scenario: Some("residency-is-enforced"),
    },
    // Decisions
    InjectedBug {
        name: "no-dedupe",
        description: "A duplicate request is not detected and is executed again.",
        checks: &["once", "linearizable"],
        scenario: None,
    },
    InjectedBug {
        name: "partition-opens-without-control-state",
        description: "A new partition starts serving without the existing limits and holds.",
        checks: &["admission"],
        scenario: Some("a-partition-splits"),
    },
    InjectedBug {
        name: "replay-charges-twice",
        description: "A duplicate request receives its recorded response but is charged again.",
        checks: &["quota", "order"],
        scenario: Some("responses-lost"),
    },
    InjectedBug {
        name: "expiry-from-unchecked-clock",
        description: "A hold's expiry time is computed from the leader's clock, even if that clock is wrong.",
        checks: &["hold"],
        scenario: Some("temporary-hold-on-a-slow-clock"),
    },
    InjectedBug {
        name: "approved-target-ignores-user",
        description: "A target that was approved for one user also applies to the other users.",
        checks: &["approval"],
        scenario: Some("smoke-many-users"),
    },
    InjectedBug {
        name: "control-leaf-has-stale-revision",
        description: "The audit records of all configuration changes in one Raft entry start at the same revision.",
        checks: &["evaluation"],
        scenario: Some("limit-changes-share-an-entry"),
    },
    InjectedBug {
        name: "users-share-risk",
        description: "One user's violation raises the risk score of the agent's other users.",
        checks: &["risk"],
        scenario: Some("smoke-many-users"),
    },
    InjectedBug {
        name: "revocation-counts-partitions",
        description: "A credential revocation waits for all partitions instead of all nodes.",
        checks: &["callers"],
        scenario: Some("quarantine-during-isolation"),
    },
    InjectedBug {
        name: "failed-delivery-skipped",
        description: "A webhook's cursor moves past an event whose delivery has failed.",
        checks: &["notifications"],
        scenario: Some("events-survive-leader-kill"),
    },
    // Audit trail
    InjectedBug {
        name: "tier-ages-ignored",
        description: "Segments move to the object store on the nodes' schedule, ignoring tenant settings.",
        checks: &["tiers"],
        scenario: Some("tenant-bodies-stay-on-disk"),
    },
    InjectedBug {
        name: "read-without-barrier",
        description: "A reader assumes that the local replica has all committed audit records.",
        checks: &["search"],
        scenario: Some("reads-through-a-lagging-node"),
    },
    InjectedBug {
        name: "isolated-node-serves-checkpoints",
        description: "A node without contact to the control group serves checkpoints whose signing key may be retired.",
        checks: &["signing"],
        scenario: Some("key-retired-during-isolation"),
    },
    InjectedBug {
        name: "erasure-completes-early",
        description: "An erasure is reported as complete although a replica may still store the key-encryption key.",
        checks: &["erasure"],
        scenario: Some("erasure-waits-for-down-replicas"),
    },
    InjectedBug {
        name: "legal-hold-id-from-revision",
        description: "A repeated request for a legal hold returns the id of the newest legal hold.",
        checks: &["retention"],
        scenario: Some("legal-hold-is-retried"),
    },
    // Availability
    InjectedBug {
        name: "probes-are-not-padded",
        description: "Only small probes test a link, so a link that drops large packets counts as working.",
        checks: &["availability"],
        scenario: Some("permanent-black-hole"),
    },
    InjectedBug {
        name: "elections-do-not-back-off",
        description: "The election timeout stays the same after failed elections.",
        checks: &["quorum"],
        scenario: Some("election-on-slow-disks"),
    },
    InjectedBug {
        name: "leaderless-partition-fails-readiness",
        description: "A node is not ready while any of its partitions has no leader.",
        checks: &["readiness"],
        scenario: Some("one-partition-loses-its-quorum"),
    },
    InjectedBug {
        name: "control-votes-spread-over-two-regions",
        description: "The control group's voters are spread evenly over two regions.",
        checks: &["growth"],
        scenario: Some("second-region-grows"),
    },
    // Recovery
    InjectedBug {
        name: "directory-not-synced-at-startup",
        description: "At startup, a node uses a snapshot whose directory entry was never synced.",
        checks: &["liveness", "convergence", "restart"],
        scenario: Some("kill-before-a-rename-is-synced"),
    },
    InjectedBug {
        name: "lost-child-is-awaited",
        description: "A nearly exhausted limit waits for the lease of a partition that has lost its quorum.",
        checks: &["survival"],
        scenario: Some("region-outage-strands-a-lease"),
    },
    InjectedBug {
        name: "disk-rollback-not-detected",
        description: "A leader does not detect that its data directory is older than the backup.",
        checks: &["restore"],
        scenario: Some("all-disks-are-rolled-back"),
    },
    InjectedBug {
        name: "first-leaf-in-current-era",
        description: "A replica that is added after a restore puts the current era into its log's first leaf.",
        checks: &["no-exit", "members"],
        scenario: Some("a-replica-moves-after-a-restore"),
    },
];

/// Finds the injected bug with this name.
///
/// # Errors
/// Fails if there is no such bug.
pub fn find_bug(name: &str) -> anyhow::Result<&'static InjectedBug> {
    let bug = PLANTED.iter().find(|bug| bug.name == name);
    bug.with_context(|| format!("unknown injected bug {name:?}; run `nethical-sim mutants --list` to see all bugs"))
}

/// Observations that production code reports to the simulator. Each has a name and a description.
/// The part of the description before the semicolon lists the reported values in order, and the
/// part after it describes the event.
///
/// The simulator infers the node from the task that reports the observation. A missing Raft log
/// index or term is reported as 0.
pub const OBSERVED: &[(&str, &str)] = &[
    ("vote.saved", "partition, term, replica voted for; the vote is durable"),
    ("vote.loaded", "partition, local replica, term, replica voted for; the partition is starting"),
    ("log.flushed", "partition, last index, last term; the log is durable up to that entry"),
    ("log.loaded", "partition, last index, last term, purged index, local replica; the partition is starting"),
    ("log.truncated", "partition, last index kept; later entries are about to be deleted"),
    (
        "entry.applied",
        "partition, log term, index, proposer's term, timestamp, leaves before, leaves added, crc32c of the entry",
    ),
    ("entry.appended", "partition, term, index, crc32c of kind and payload; the entry is being appended to the log"),
    ("entry.read", "same values as entry.appended; the entry was read from disk"),
    ("leader.begun", "partition, term; this replica has become the leader"),
    ("control.revision", "partition, control revision that has taken effect"),
    ("forward.sent", "partition, destination node, crc32c of the request id; an action was forwarded"),
    ("forward.taken", "partition, source node, crc32c of the request id; a forwarded action was received"),
    ("log.purging", "partition, last index that is about to be purged from the log"),
    ("members.voter", "partition, replica that is being promoted to voter, its node, last index of the leader"),
    ("topology.saved", "topology epoch; this node's copy of the topology is durable"),
    ("topology.used", "topology epoch; this node uses this topology from now on"),
];

/// Constants that a run may override (knobs), each with its name and a description. Smaller values
/// let a short run take snapshots, recycle write-ahead log (WAL) segments, stop the actors of idle
/// agents, and trigger eviction. In addition, the capacity of each table has a
/// [knob](nethical_protocol::tables::Table::knob).
pub const KNOBS: &[(&str, &str)] = &[
    ("dedup.window-ms", "log time for which a partition retains request ids; fixed when its log is created"),
    ("wal.segment-bytes", "WAL segment size; at least twice the largest entry (such as a bundle) with its header"),
    ("wal.mark-every", "WAL batches between two writes of the log's high-water mark"),
    ("snapshot.log-bytes", "bytes that a partition may write to its log before it is snapshotted"),
    ("snapshot.pinned-segments", "WAL segments that a partition may keep from being recycled before it is snapshotted"),
    ("snapshot.every-ms", "minimum time between two snapshots of a partition"),
    ("snapshot.keep-entries", "entries that stay in the log although a snapshot covers them"),
    ("control.revocation-ms", "time for which a leader may decide after its last contact with the control group"),
    ("control.fetch-bytes", "bytes of events or of a snapshot that a node fetches from the control group per request"),
    ("control.compact-revisions", "number of control revisions after which the revision history is compacted"),
    ("control.retained-revisions", "control revisions whose descriptions and removals are kept after compaction"),
    ("actor.idle-ms", "idle time after which an agent's actor is stopped (passivated)"),
    ("cluster-log.every-ms", "time between two rounds in which the control group's leader gathers checkpoints"),
    ("seal.leaves", "number of records in an audit segment, a multiple of 256 up to 65,536"),
    ("seal.sync-ms", "time between two syncs of audit segments"),
    ("seal.lag-bytes", "bytes by which the segment writer may lag before the listener sheds load"),
    ("scrub.every-ms", "time between the starts of two scrubber passes over all audit segments"),
    ("warm.every-ms", "time between two checks for audit segments to move to the warm tier"),
    ("warm.after-ms", "age, in log time, at which an audit segment moves to the warm tier"),
    ("cold.after-ms", "age, in log time, at which a warm segment is offloaded; setting it enables the backup"),
    ("copy.part-bytes", "bytes per chunk when an audit segment file is copied from another node"),
    ("text.every-ms", "time between two checks for segments that need a text index"),
    ("propose.fill-commands", "minimum number of commands for proposing a Raft entry while another entry is in flight"),
    ("approval.ttl-s", "maximum lifetime of an approval, in seconds of log time; a rule may set a shorter one"),
    ("propose.entry-bytes", "maximum size of a Raft entry; a single command may still exceed it"),
    ("archive.every-ms", "time between two checks for audit segments to offload to the backup"),
    ("archive.after-ms", "age, in log time, at which a segment enters the archive tier and loses its text index"),
    ("backup.batches", "number of incremental batches after which a new full backup is written"),
    ("checksum.every-ms", "time between two comparisons of a partition's replicas"),
    ("lease.idle-ms", "time without use after which a lease is closed"),
    ("backup.point-ms", "time between two restore points"),
    ("retention.age-s-min", "shortest retention period that can be configured for bodies, in seconds"),
    ("retention.grace-s", "time from the expiry of a body until it may be deleted, in seconds of log time"),
    ("retention.look-s", "time between two scans of warm segments for expired bodies, in seconds of log time"),
];

/// Coverage goals, which are situations that the simulation should reach. Production code counts
/// them with `sometimes!`. In a campaign (a series of runs with different seeds), every goal must
/// be reached by at least one run. Events that only scenarios require are not listed.
pub const SOMETIMES: &[&str] = &[
    "WAL corruption was found at startup",
    "a WAL segment was recycled",
    "a body had expired",
    "a budget ran out",
    "a checkpoint was cosigned by every replica",
    "a checkpoint was signed by two generations of the cluster's key",
    "a cluster was restored",
    "a damaged audit segment was found at startup",
    "a damaged audit segment was repaired",
    "a damaged log was repaired with entries from another replica",
    "a damaged replica was repaired with a peer's snapshot",
    "a damaged replica was repaired",
    "a decision was returned with its inclusion proof",
    "a decision's outcome was unknown",
    "a deleted body was removed from its segment",
    "a denial was served from the cache",
    "a disk rollback was detected",
    "a duplicate request was detected during apply",
    "a duplicate settlement returned the recorded response",
    "a forwarded request reached a node that is not the leader",
    "a full segment's footer was written after a crash",
    "a grant arrived after its lease state was removed",
    "a hold expired",
    "a hold on a tenant or the cluster was enforced",
    "a hold on an agent was enforced",
    "a hold was loaded from a snapshot",
    "a home was created",
    "a key-encryption key was destroyed",
    "a key-encryption key was removed from the backup",
    "a leader decided beyond the default revocation bound",
    "a leader stepped down after losing its quorum",
    "a leader stepped down because of clock skew",
    "a leader's snapshot was installed",
    "a lease on a refilling limit expired unspent",
    "a lease on a refilling limit was granted",
    "a lease request failed",
    "a lease was closed early to make room",
    "a lease was granted",
    "a lease was refused without another recall",
    "a lease was renewed in advance",
    "a lease was returned",
    "a lease was too small for an action",
    "a lease's new incarnation took over its debt",
    "a leased budget ran out",
    "a leased rate or rolling window had no capacity",
    "a legal hold prevented an erasure",
    "a lost replica was replaced under a new id",
    "a minority of the members had a control quorum",
    "a move to the warm tier was completed at startup",
    "a new full backup was written",
    "a node fetched a signing seed that it lacked",
    "a node had not reached the control group for too long",
    "a node had too few clock samples to lead",
    "a node outside of a home redirected a request",
    "a node with damaged leaves refused to cosign",
    "a node's clock was too far off to lead",
    "a notification delivery was retried",
    "a parent had less capacity than the waiting actions needed",
    "a parent had no capacity left to lease",
    "a rate limit denied an action",
    "a recall waited for an action that was using the lease",
    "a repair fetched bodies that did not match the segment",
    "a repair rejected another replica's leaves",
    "a replica fetched a key-encryption key that it lacked",
    "a replica had lost acknowledged entries",
    "a request id was evicted from the deduplication table",
    "a request id was reused with different content",
    "a request whose id may have been evicted was refused",
    "a request with a future timestamp was decided",
    "a reservation expired",
    "a residency was widened",
    "a restore lost a decision",
    "a retired signing key waited for a node",
    "a search used a text index",
    "a segment that is in no manifest was found in the backup",
    "a settlement was refused",
    "a shared limit in soft or shadow mode was exhausted",
    "a signing key was retired",
    "a signing seed was destroyed",
    "a snapshot was superseded by a newer one",
    "a snapshot was written",
    "a split vote was ended early",
    "a stale evaluation was retried",
    "a stopped Raft core was restarted",
    "a subject's key changed while a body was encrypted",
    "a subject's key was erased",
    "a tenant's settings kept a segment in its tier",
    "a text index was written",
    "a text search found records",
    "a timestamp was clamped to keep log time increasing",
    "a torn WAL tail was truncated at startup",
    "a verdict was withheld because contact to the control group was lost",
    "a warm audit segment was rebuilt",
    "a witness did not respond",
    "a witness returned its last cosigned tree size",
    "a witness signed the cluster log's checkpoint",
    "an action was counted ahead of a grant",
    "an agent requested too many approvals",
    "an agent was quarantined by a rule",
    "an agent was terminated",
    "an approval expired",
    "an approval was used",
    "an approved target was used until its revocation",
    "an audit segment was closed",
    "an audit segment was fetched from the backup",
    "an audit segment was moved to the warm tier",
    "an audit segment was offloaded",
    "an audit segment's torn tail was truncated",
    "an election timeout was doubled twice",
    "an entry contained several commands",
    "an entry of another term was refused",
    "an erasure completed",
    "an erasure waited for a replica",
    "an export resumed before records that a restore discarded",
    "an idle actor was passivated",
    "an offloaded audit segment was copied as a stub",
    "an offloaded audit segment was fetched to remove expired bodies",
    "an offloaded audit segment was read",
    "an open circuit breaker refused an action",
    "an operation used the last known control state",
    "an outage was survived",
    "an unreachable node was replaced",
    "an unused approval was withdrawn or denied",
    "an upgrade was finalized",
    "availability was checked during a permanent fault",
    "bodies of a segment were indexed",
    "checkpoints were added to the cluster log",
    "conflicting Raft log entries were truncated",
    "control events were compacted",
    "control updates were duplicated or out of order",
    "data was salvaged from a surviving disk",
    "erased words were removed from a text index",
    "expired or excluded words were removed from a text index",
    "leadership was transferred",
    "leases on several limits were granted in one round",
    "leases on several limits were too small for an action",
    "log time was ahead of a new leader's clock",
    "no majority of the clocks agreed",
    "no snapshot or backup needed the previous cluster version",
    "several parents refused in one round",
    "survival was compared before and after a node joined",
    "the WAL's tail was missing at startup",
    "the agent changed while its action was evaluated",
    "the checksums of all replicas were compared",
    "the listener shed load because the segment writer lagged",
    "the master key and the backup keys were rotated",
    "the policy changed while an action was evaluated",
    "the scrubber found a damaged audit segment",
    "the segment writer fetched leaves that were never applied here",
];

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn injected_bugs_have_unique_kebab_case_names_and_a_description() {
        let mut names = BTreeSet::new();
        for InjectedBug { name, description, .. } in PLANTED {
            assert!(names.insert(name), "{name} is there twice");
            let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
            assert!(name.split('-').all(is_word), "{name}");
            assert!(description.ends_with('.'), "{name}: {description}");
        }
    }

    #[test]
    fn each_injected_bug_proves_a_check_that_no_other_bug_proves() {
        let mut proven_by = BTreeMap::new();
        for bug in PLANTED {
            assert!(!bug.checks.is_empty(), "{} proves no check", bug.name);
            for check in bug.checks {
                if let Some(other) = proven_by.insert(check, bug.name) {
                    panic!("{other} and {} both prove that {check} can fail; keep only one", bug.name);
                }
            }
        }
    }

    #[test]
    fn the_scenarios_of_injected_bugs_exist() {
        for name in PLANTED.iter().filter_map(|bug| bug.scenario) {
            assert!(crate::scenario::find(name).is_some(), "{name}");
        }
    }

    #[test]
    fn observations_and_knobs_have_unique_names() {
        let names: BTreeSet<_> = OBSERVED.iter().chain(KNOBS).map(|(name, _)| name).collect();
        assert_eq!(names.len(), OBSERVED.len() + KNOBS.len());
    }
}
