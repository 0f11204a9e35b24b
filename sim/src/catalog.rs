//! Lists the names that probes use. A probe is a hook in production code through which the
//! simulator observes or influences a node. The names identify injected bugs, observations, tunable
//! constants (knobs) and coverage goals.

/// The injected bugs used for mutation testing, each with its name and a description. They imitate
/// typical programming mistakes. The simulator enables a bug by name at run time, and its checks
/// must detect every bug.
pub const PLANTED: &[(&str, &str)] = &[
    ("rule-ignores-cluster-version", "An upgraded node applies its new rule before the upgrade is finalized."),
    ("keys-sent-to-any-node", "A home's backup key is sent to a node outside of the home's residency."),
    ("key-record-not-backed-up", "A new key encrypts the backup, but is not stored there for the recovery key."),
    ("no-dedupe", "A duplicate request is not detected and is executed again."),
    ("wal-not-synced-at-startup", "WAL recovery reads data from the page cache that a failed sync never made durable."),
    ("core-restarted-on-unsynced-log", "A stopped Raft core is restarted before its log entries are durable."),
    (
        "core-restarted-on-unsynced-snapshot",
        "A stopped Raft core is restarted with a snapshot whose directory entry was never synced.",
    ),
    ("segment-write-error-not-fatal", "A disk error stops the writer of audit segments, but the node keeps running."),
    (
        "installed-snapshot-counted-as-lost",
        "A restarted replica is treated as lost if only its snapshot covers the entries that it acknowledged.",
    ),
    ("missing-log-ignored", "A replica whose log is missing starts with an empty log under its old id."),
    (
        "starting-peer-reports-no-group",
        "A node whose replica is still starting reports that the Raft group was never bootstrapped.",
    ),
    (
        "operations-served-before-joining",
        "A node serves API operations before it has the list of its cluster's partitions.",
    ),
    ("over-grant-by-one", "Every limit allows one unit more than its cap or burst."),
    ("holds-not-in-snapshot", "Snapshots omit holds on tenants and on the whole cluster."),
    ("hold-expires-early", "A hold on a tenant or the cluster expires 1.5 seconds too early."),
    (
        "pre-election-control-contact-used",
        "A new leader relies on contact that its node had with the control group before the election.",
    ),
    (
        "revocation-extension-ignored",
        "A hold is acknowledged after the default revocation bound, although it is extended.",
    ),
    ("elections-do-not-back-off", "The election timeout stays the same after failed elections."),
    ("control-votes-spread-over-two-regions", "The control group's voters are spread evenly over two regions."),
    ("lease-granted-twice", "A parent partition does not record the leases that it granted to other partitions."),
    ("lease-returned-and-kept", "A partition spends a lease after returning it to the parent partition."),
    ("acknowledge-before-sync", "The WAL writer reports a batch as durable before it syncs the batch."),
    ("vote-not-synced", "A Raft vote is treated as durable as soon as it is queued for writing."),
    (
        "older-term-accepted",
        "A Raft entry is executed although it was proposed in another term than the one it was logged in.",
    ),
    ("double-apply", "The first entry after a restored snapshot is applied to the ledger twice."),
    ("quarantine-lost-at-failover", "A new leader's first entry releases all agents and lifts all holds."),
    (
        "audit-leaf-skipped",
        "Some decisions are acknowledged, but the next decision reuses their index in the audit log.",
    ),
    ("snapshot-without-checksum", "A snapshot is loaded or installed without verifying its digest and checksum."),
    ("forward-loop", "A node that is not the leader forwards an already forwarded request again."),
    (
        "forward-outside-residency",
        "A node outside a home's permitted regions forwards that home's actions, and the leader accepts them.",
    ),
    ("query-outside-residency", "A node outside a home's permitted regions can query the home's audit records."),
    ("torn-tail-accepted", "WAL recovery accepts a batch with wrong checksums if its record headers look valid."),
    (
        "apply-depends-on-waiting-callers",
        "The replica that has waiting callers applies an entry with a later timestamp than the other replicas.",
    ),
    ("stale-evaluation-accepted", "An evaluation that used an outdated policy or agent state is accepted."),
    (
        "clock-majority-of-all-members",
        "A new leader needs the clocks of a majority of all members, including non-voters.",
    ),
    ("leaderless-partition-fails-readiness", "A node is not ready while any of its partitions has no leader."),
    ("log-time-from-wall-clock", "Entries are timestamped with the leader's uncorrected wall clock."),
    (
        "expiry-from-unchecked-clock",
        "A hold's expiry time is computed from the leader's clock, even if that clock is wrong.",
    ),
    (
        "expiry-without-clock-quorum",
        "A clock that no other clock agrees with is trusted, and is used to compute expiry times.",
    ),
    ("clock-compared-at-probe-time", "A wall clock jump is not detected until the next round of clock probes."),
    (
        "log-time-stays-behind",
        "Log time stays behind for the rest of a term after the leader's slow clock is corrected.",
    ),
    (
        "control-leaf-has-stale-revision",
        "The audit records of all configuration changes in one Raft entry start at the same revision.",
    ),
    (
        "snapshot-position-not-restored",
        "A state machine that loads a snapshot keeps its old log position until the next entry.",
    ),
    (
        "duplicate-needs-local-record",
        "A duplicate request fails if the leader has not yet copied the original's audit record.",
    ),
    (
        "repaired-segment-not-backed-up",
        "A segment that was corrupt during a full backup is not uploaded after its repair.",
    ),
    (
        "first-leaf-in-current-era",
        "A replica that is added after a restore puts the current era into its log's first leaf.",
    ),
    (
        "rollback-checked-per-group",
        "A partition passes the check for rolled-back disks without waiting for the other groups.",
    ),
    (
        "dedup-eviction-re-executes",
        "A request is executed instead of refused, although its id may have been evicted from the deduplication table.",
    ),
    (
        "vote-lost-on-recycling",
        "A new WAL segment does not repeat the Raft votes, so recycling older segments loses them.",
    ),
    ("replay-charges-twice", "A duplicate request receives its recorded response but is charged again."),
    ("requests-not-in-snapshot", "Ledger snapshots omit the ids of executed requests."),
    ("approval-used-twice", "An approval that was already used authorizes a second escalated action."),
    ("repair-data-not-verified", "A corrupt audit segment is repaired with unverified data from another replica."),
    ("approval-digest-ignored", "An approval authorizes any action of its agent, not only the approved action."),
    ("approval-ignores-user", "An approval for one user also authorizes the same action for another user."),
    ("users-share-risk", "One user's violation raises the risk score of the agent's other users."),
    ("sessions-share-taint", "All sessions of an agent share their taint-tracking state."),
    ("approval-not-shared", "An action creates a second approval although one is pending for an identical action."),
    ("retired-kek-kept", "Replicas keep retired key-encryption keys but report them as destroyed."),
    (
        "isolated-node-serves-checkpoints",
        "A node without contact to the control group serves checkpoints whose signing key may be retired.",
    ),
    ("legal-hold-id-from-revision", "A repeated request for a legal hold returns the id of the newest legal hold."),
    ("idle-log-time-stops", "An idle partition does not advance its log time, so expired record bodies stay on disk."),
    ("busy-segment-backs-off", "Offloading a busy segment is retried only after the long backoff for a corrupt file."),
    ("reader-times-out-early", "A query reports a partition as missing instead of waiting for a leadership transfer."),
    ("read-without-barrier", "A reader assumes that the local replica has all committed audit records."),
    (
        "destroyed-kek-accepted",
        "A node stores a delayed copy of a key-encryption key that it has reported as destroyed.",
    ),
    (
        "erasure-trusts-stale-topology",
        "A leader with an outdated topology completes an erasure without asking a new replica.",
    ),
    (
        "erasure-completes-early",
        "An erasure is reported as complete although a replica may still store the key-encryption key.",
    ),
    (
        "forked-tree-sent-to-witness",
        "The control group's leader sends witnesses a Merkle tree that no other party sees.",
    ),
    (
        "longer-retention-restores-bodies",
        "Expired record bodies become readable again when the tenant's retention is extended.",
    ),
    ("signing-seed-kept", "Nodes keep retired signing seeds but report them as destroyed."),
    (
        "source-deleted-before-copy-synced",
        "When a segment is moved, the original is deleted before the copy is synced and verified.",
    ),
    (
        "erased-words-kept",
        "Text indexes keep the words of erased data subjects, but nodes report the words as removed.",
    ),
    ("tier-ages-ignored", "Segments move to the object store on the nodes' schedule, ignoring tenant settings."),
    (
        "moved-replica-deleted-early",
        "A node deletes a reassigned replica before the new nodes have copied the partition.",
    ),
    ("incarnation-reused", "A replica that lost its data or rejoins a partition reuses its old incarnation number."),
    ("promotion-without-audit-log", "A new replica becomes a voter while it is still fetching the audit log."),
    ("promotion-without-raft-log", "A new replica becomes a voter immediately, even if its Raft log is far behind."),
    (
        "promotion-before-audit-sync",
        "A new replica becomes a voter before it has synced the audit log that it fetched.",
    ),
    (
        "pending-purge-ignored",
        "A leader promotes a learner that needs entries whose purge is requested but not yet done.",
    ),
    ("promotion-without-read-index", "A leader promotes a learner without confirming that it is still the leader."),
    (
        "promotion-timeout-too-short",
        "A leader waits only 500 ms for a quorum to confirm it before it promotes a learner.",
    ),
    ("checkpoint-after-deletion", "The segment writer writes a checkpoint into the directory of a deleted replica."),
    ("repair-after-deletion", "The scrubber treats the segments of a deleted replica as lost and fetches them again."),
    ("backlog-not-expired", "An action that waits behind its agent's job is not rejected before its deadline."),
    ("stale-leader-hint-used", "A node forwards actions to a former leader that no longer hosts the partition."),
    ("replacement-not-idempotent", "A repeated request to replace a node is validated like a new request."),
    (
        "brief-congestion-recorded",
        "A node that has just started records a longer round-trip time from its first probes.",
    ),
    ("purge-during-transfer", "A leader purges Raft log entries that a new replica still needs."),
    (
        "erasure-skips-former-replicas",
        "An erasure ignores nodes that may still store data of a partition that has moved.",
    ),
    (
        "unreachable-node-assumed-empty",
        "An unreachable node is assumed to store no data once its replicas are replaced.",
    ),
    ("residency-ignored", "Replicas are placed without regard to the regions in which their home may store data."),
    ("zones-ignored", "Replicas are placed without regard to availability zones."),
    (
        "safety-check-ignores-other-drains",
        "The safety check for draining or removing a node ignores other nodes that are drained or leaving.",
    ),
    ("stale-topology-wins", "A node adopts every topology that it receives, even an outdated one."),
    ("blocked-bootstrap-is-kept", "A new partition that cannot be bootstrapped is never abandoned."),
    ("lost-child-is-awaited", "A nearly exhausted limit waits for the lease of a partition that has lost its quorum."),
    ("revocation-counts-partitions", "A credential revocation waits for all partitions instead of all nodes."),
    ("partition-opens-without-control-state", "A new partition starts serving without the existing limits and holds."),
    (
        "source-decides-after-handoff",
        "A partition keeps making decisions for hash slots that it has handed off to another partition.",
    ),
    ("probes-are-not-padded", "Only small probes test a link, so a link that drops large packets counts as working."),
    ("blocked-inbound-not-detected", "A node to which no other node can connect keeps leading."),
    (
        "source-aborts-handoff-alone",
        "A partition takes back the hash slots of a slow handoff without a decision of the control group.",
    ),
    (
        "handoff-omits-request-ids",
        "A partition takes over hash slots without the ids of the requests already executed for them.",
    ),
    ("handoff-omits-holds", "A partition takes over agents from another partition without the holds on those agents."),
    ("failed-delivery-skipped", "A webhook's cursor moves past an event whose delivery has failed."),
    (
        "callers-admitted-before-catch-up",
        "A node that was unavailable admits callers before it has received all changes from the control group.",
    ),
    (
        "era-not-incremented",
        "A restored partition continues its audit log without starting a new era (the period between two restores).",
    ),
    ("approvals-survive-restore", "Approvals that were open in the backup stay open after a restore."),
    ("erased-kek-kept-in-backup", "An erasure completes while the backup still contains the key-encryption key."),
    ("repair-truncates-log", "A repaired replica keeps its id, but only the first half of its log."),
    ("directory-not-synced-at-startup", "At startup, a node uses a snapshot whose directory entry was never synced."),
    ("disk-rollback-not-detected", "A leader does not detect that its data directory is older than the backup."),
    (
        "offloaded-segment-lookup-skipped",
        "A leader that lacks the backup's manifest does not look for the files of segments offloaded to the backup.",
    ),
    ("home-store-ignored", "A partition is backed up to the main object store although its home has its own."),
];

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
/// agents, and trigger eviction.
pub const KNOBS: &[(&str, &str)] = &[
    ("dedup.entries", "request ids that a partition retains; fixed when its log is created, and stored in snapshots"),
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
    ("scrub.every-ms", "time between the starts of two scrubber passes over all closed audit segments"),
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
    ("backup.point-ms", "time between two restore points"),
    ("retention.age-s-min", "shortest retention period that can be configured for bodies, in seconds"),
    ("retention.grace-s", "time from the expiry of a body until it may be deleted, in seconds of log time"),
    ("retention.look-s", "time between two scans of warm segments for expired bodies, in seconds of log time"),
];

/// Coverage goals, which are situations that the simulation should reach. Production code counts
/// them with `sometimes!`. In a campaign (a series of runs with different seeds), every goal must
/// be reached by at least one run.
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
    "an idle actor was passivated",
    "an offloaded audit segment was copied as a stub",
    "an offloaded audit segment was fetched to remove expired bodies",
    "an offloaded audit segment was read",
    "an open circuit breaker refused an action",
    "an outage was survived",
    "an unreachable node was replaced",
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
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn injected_bugs_have_unique_kebab_case_names_and_a_description() {
        let mut names = BTreeSet::new();
        for (name, sentence) in PLANTED {
            assert!(names.insert(name), "{name} is there twice");
            let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
            assert!(name.split('-').all(is_word), "{name}");
            assert!(sentence.ends_with('.'), "{name}: {sentence}");
        }
    }

    #[test]
    fn observations_and_knobs_have_unique_names() {
        let names: BTreeSet<_> = OBSERVED.iter().chain(KNOBS).map(|(name, _)| name).collect();
        assert_eq!(names.len(), OBSERVED.len() + KNOBS.len());
    }
}
