//! The size, count and time limits of the system. Each name includes its unit, and the comments
//! state how much memory or time a limit costs. Compile-time assertions at the end of the file
//! check how the limits relate to each other.
//!
//! For configurable limits, this module defines the defaults. Nothing here is computed at run time.
//!
//! Some capacity is shared by all tenants. A tenant that is limited to its *fair share* may use at
//! most as much capacity as remains free. For example, with a capacity of 100, the first tenant can
//! take 50, the second 25, and so on.
//!
//! The capacities of the tables that grow with traffic are in [`crate::tables`].

/// Number of hash slots per home. An agent's slot is a hash modulo this number. Changing the number
/// would move agents to other slots, so it must never change.
pub const SLOTS: u16 = 4096;
/// Maximum number of homes per cluster. Each home has a 16 KB table that maps its hash slots to
/// partitions. The tables of all homes that are created at bootstrap must fit into one Raft entry.
pub const HOMES_MAX: usize = 32;
/// Maximum number of partitions per cluster. Each partition uses about 2 MB per replica and sends
/// its own heartbeats.
pub const PARTITIONS_MAX: usize = 1_024;
/// Number of points (virtual nodes) per node on the consistent hash ring. With eleven nodes, 256
/// points per node use 45 KB, and the most loaded node gets 1.06 times the average load.
pub const RING_POINTS_PER_NODE: u32 = 256;

/// Default size limit for an HTTP body. The JSON encoding of an action can be more than twice its
/// decoded size.
pub const BODY_BYTES_DEFAULT: usize = 1024 * 1024;
/// Highest size limit for an HTTP body that an operator can configure.
pub const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum total size of the HTTP bodies that a node processes concurrently. Beyond this limit, the
/// node rejects new requests. Decoded actions use up to three times as much memory as their bodies.
pub const BODIES_IN_FLIGHT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Maximum number of actions in one batch request.
pub const BATCH_ACTIONS_MAX: usize = 1_000;
/// Maximum number of actions that a node processes concurrently across all batches. Each uses up to
/// 8 KB in addition to its text, or 256 MB in total. Each tenant is limited to its fair share.
pub const ACTIONS_IN_FLIGHT_MAX: usize = 32_768;
/// Maximum decoded size of one action. It is large enough for a file that a tool writes or a
/// complete model prompt. Detectors scan 100 KiB in about 1 ms, or 4 ms for adversarial text.
pub const ACTION_BYTES_MAX: usize = 384 * 1024;
/// Maximum decoded size of an observation, which reports content that an agent is about to read.
/// Only its arguments may exceed [`ACTION_BYTES_MAX`]. The content is scanned in one pass, and at
/// most an excerpt of it is written to the Raft log.
pub const OBSERVATION_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Maximum size of the redacted copy of an observation. A placeholder can be longer than the value
/// that it replaces.
pub const REDACTED_BYTES_MAX: usize = OBSERVATION_BYTES_MAX + 512 * 1024;
/// Room for [media](crate::media) in an HTTP body that contains only content for a model. It holds a
/// file of 24 MiB in base64. Media does not count towards the size of an action.
pub const MEDIA_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum length of a name, such as a tenant, agent, session, cohort, tool, resource type or
/// region.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of tool names in a task scope. A session stores up to 64 KB for them.
pub const TASK_TOOLS_MAX: usize = 256;
/// Maximum length of a resource id, which may be a URL or a path.
pub const RESOURCE_BYTES_MAX: usize = 2_048;
/// Maximum length of a client-chosen request id.
pub const REQUEST_ID_BYTES_MAX: usize = 64;
/// Maximum number of different units, such as tokens or money, in the cost of one action.
pub const COSTS_PER_ACTION_MAX: usize = 8;
/// Maximum size of the usage object in the settlement of a model call.
pub const USAGE_BYTES_MAX: usize = 16 * 1024;
/// Maximum nesting depth of arguments and context. Deeper JSON is rejected before it is built in
/// memory.
pub const JSON_DEPTH_MAX: usize = 64;

/// Maximum size of a frame between nodes, or between a client and a node.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum encoded size of the list items in one message between nodes. A longer list is split
/// across several messages.
pub const MESSAGE_PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Maximum size of a Raft entry. It ensures that a batch of commands always fits into a frame.
pub const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of commands in one Raft entry.
pub const ENTRY_COMMANDS_MAX: usize = 256;
/// Maximum number of Raft entries per partition that have been proposed but not yet applied.
///
/// On a low-latency link, at most four entries are in flight. On a high-latency link, the leader
/// paces entries so that up to 16 are normally in flight.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 32;
/// Maximum number of actions that are queued at a partition's leader. It is also the maximum number
/// of commands that wait to be batched into Raft entries. Each tenant is limited to its fair share,
/// beyond which its new actions are rejected.
pub const QUEUED_PER_GROUP_MAX: usize = 16_384;
/// Maximum size of the actions that other nodes have forwarded to a node and that await a response.
/// Each tenant is limited to its fair share.
pub const FORWARDED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Bytes that each action counts towards [`FORWARDED_BYTES_MAX`] in addition to its text, for its
/// task, queue entries and response.
pub const FORWARDED_OVERHEAD_BYTES: usize = 4 * 1024;
/// Maximum number of queued actions per agent.
pub const AGENT_PENDING_MAX: usize = 2_048;
/// Maximum number of queued actions per session of an agent.
pub const SESSION_PENDING_MAX: usize = 64;
/// Maximum number of concurrent dry runs per tenant at a partition's leader. It equals two full
/// batches.
pub const DRY_RUNS_PER_TENANT_MAX: usize = 2 * BATCH_ACTIONS_MAX;
/// Maximum size of the arguments that the external detector scans. They take up to 165 requests,
/// and 1 MB of memory during the scan.
pub const DETECTOR_ARGS_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of actions that a node has the external detector scan concurrently.
pub const DETECTOR_SCANS_MAX: usize = 32;
/// Maximum number of one agent's queued actions that are scanned concurrently. It is half of a
/// tenant's share, so that one agent cannot make the scans of the tenant's other agents time out.
pub const DETECTOR_SCANS_PER_AGENT_MAX: usize = DETECTOR_SCANS_MAX / 4;
/// Maximum number of concurrent requests to the external detector for one action.
pub const DETECTOR_REQUESTS_PER_SCAN_MAX: usize = 4;
/// Maximum number of spans that the external detector may report for one action.
pub const DETECTOR_SPANS_MAX: usize = 1_024;
/// Maximum number of entity types that the external detector may report for one action.
pub const DETECTOR_ENTITY_TYPES_MAX: usize = 32;
/// Maximum length of the name of an entity type.
pub const DETECTOR_ENTITY_BYTES_MAX: usize = 64;
/// Maximum number of agents that a partition's leader keeps in memory (10–13 KB each, 210 MB in
/// total). Each tenant is limited to its fair share, beyond which a new agent evicts the tenant's
/// least recently used idle agent.
pub const ACTORS_PER_GROUP_MAX: usize = 16_384;
/// Idle time after which the leader evicts an agent from memory.
pub const ACTOR_IDLE_MS: u64 = 60_000;
/// Shortest idle time that a tenant can set for its sessions.
pub const SESSION_IDLE_S_MIN: u64 = 60;
/// Default and longest idle time after which a partition deletes the state of an agent's session (30 days).
pub const SESSION_IDLE_S_MAX: u64 = 30 * 86_400;

/// Default deadline of a request.
pub const DEADLINE_DEFAULT_MS: u64 = 5_000;
/// Maximum deadline that a request can specify.
pub const DEADLINE_MAX_MS: u64 = 30_000;
/// Maximum number of times that an action is evaluated again because the agent's state changed
/// between the evaluation and the moment when its Raft entry was applied.
pub const STALE_RETRIES_MAX: u32 = 3;

/// Maximum time for which a partition stores a client-chosen request id to detect retries.
pub const IDEMPOTENCY_WINDOW_MS: u64 = 3_600_000;
/// Maximum amount by which the timestamp inside a request id may be ahead of the time in the
/// partition's log. An id that is further ahead is treated as if it had been issued at the log's
/// current time.
pub const REQUEST_SKEW_MAX_MS: u64 = 1_000;
/// Maximum time for which the SDK retries a request with the same id. It must be shorter than
/// [`IDEMPOTENCY_WINDOW_MS`].
pub const CLIENT_RETRY_MS_MAX: u64 = 60_000;

/// Maximum number of limits per tenant.
pub const LIMITS_PER_TENANT_MAX: usize = 256;
/// Maximum number of tools, and of exempt agents, that one limit can list (16 B each in every
/// partition).
pub const LIMIT_NAMES_MAX: usize = 64;
/// Maximum number of tool patterns across all limits and holds of a tenant. A leader matches each
/// new tool name against every pattern (about 2 µs).
pub const TOOL_PATTERNS_MAX: usize = 256;
/// Maximum number of limits that can match one action.
pub const LIMITS_MATCHING_MAX: usize = 16;
/// Maximum number of concurrent lease prefetches per leader (a few KB each). A prefetch requests a
/// lease before any action needs it. Each tenant is limited to its fair share. If a prefetch is
/// skipped, the leader requests the lease later, when an action needs it or during a lease scan.
pub const LEASE_PREFETCHES_MAX: usize = 256;
/// Maximum number of idle leases that one command closes. Further leases are closed by further commands.
pub const LEASES_PER_CLOSE_MAX: usize = 512;
/// Number of consecutive denials of an action after which the leader may deny further repeats of
/// that action from a cache, without evaluating them.
pub const DENIALS_BEFORE_CACHING: u32 = 8;
/// Maximum number of repeat counters that a leader keeps (about 60 B each). Each counts how often
/// one action was denied from the cache. The leader records the counts twice per second.
pub const CACHED_DENIALS_MAX: usize = 4_096;
/// Maximum number of tenants for which a node looks for suspicious patterns across agents (about
/// 180 KB per tenant, plus the memory for its agents). A new tenant evicts an idle tenant.
pub const CORRELATE_TENANTS_MAX: usize = 64;
/// Maximum number of agents per tenant that a node tracks to find suspicious patterns across agents
/// (about 190 B each). Only agents seen in the last 15 minutes are tracked.
pub const CORRELATE_AGENTS_MAX: usize = 4_096;
/// Maximum number of distinct actions per tenant that a node tracks to find suspicious patterns
/// across agents (up to 430 B each). For each action, the node counts the new agents that attempt
/// it.
pub const CORRELATE_ACTIONS_MAX: usize = 256;
/// Maximum number of agents listed in an alarm.
pub const ALARM_AGENTS_MAX: usize = 8;
/// Maximum number of distinct refused calls that a node stores per tenant (up to 700 B each).
/// Similar calls share one entry.
pub const REFUSALS_PER_TENANT_MAX: usize = 64;
/// Maximum number of tenants for which a node stores refused calls (11 MB in total). A new tenant
/// evicts the tenant that has gone the longest without a refused call.
pub const REFUSALS_TENANTS_MAX: usize = 256;
/// Maximum number of refused calls in one response.
pub const REFUSALS_PAGE_MAX: usize = 1_000;
/// Maximum number of alarms that a node stores (about 300 B each). A new alarm evicts the oldest.
pub const ALARMS_MAX: usize = 1_024;
/// Maximum number of open reservations per verified user of an agent.
pub const RESERVATIONS_PER_USER_MAX: usize = 64;
/// Maximum lifetime of a reservation.
pub const RESERVATION_TTL_S_MAX: u64 = 3_600;
/// Grace period for settling an expired reservation. During this period, a late settlement replaces
/// the amount that was charged when the reservation expired.
pub const RESERVATION_GRACE_S: u64 = 3_600;
/// Maximum number of pending approvals per user of an agent. Without a user it applies to the
/// session, and without either to the agent.
pub const APPROVALS_PENDING_PER_USER_MAX: usize = 16;
/// Maximum number of approvals that the same user, session or agent can request per hour of log time.
pub const APPROVALS_PER_USER_HOUR_MAX: usize = 64;
/// Maximum number of approver groups in one rule, API key, grant or channel.
pub const APPROVER_GROUPS_MAX: usize = 16;
/// Maximum number of different people that one rule can require to approve an action.
pub const MIN_APPROVERS_MAX: u8 = 5;
/// Maximum number of denials that one approval stores. A further denial has no effect.
pub const DENIALS_PER_APPROVAL_MAX: usize = 8;
/// Time that remains for using an approval after its last answer, unless the approval's lifetime is shorter.
pub const APPROVAL_USE_TTL_S_MAX: u32 = 3_600;
/// Default lifetime of an approval.
pub const APPROVAL_TTL_S_DEFAULT: u64 = 3_600;
/// Maximum lifetime of an approval (30 days).
pub const APPROVAL_TTL_S_MAX: u64 = 30 * 86_400;
/// How long a partition stores an approval after it has finished, so that a late approver can be
/// told what happened to it.
pub const APPROVAL_RETENTION_S: u64 = 3_600;
/// Maximum length of the reason that is encrypted and stored with an approver's answer.
pub const REASON_BYTES_MAX: usize = 1_024;
/// Maximum number of approvals in one page of results.
pub const APPROVALS_PAGE_MAX: usize = 200;
/// Maximum number of targets of an action that approved targets can cover.
pub const TARGETS_PER_ACTION_MAX: usize = 32;
/// Default lifetime of an approved target other than an address, and the lifetime of a proposal.
pub const TARGET_TTL_S_DEFAULT: u64 = 30 * 86_400;
/// Maximum lifetime of an approved target. It is the default for an address, so that a monthly bill
/// does not need approval every time.
pub const TARGET_TTL_S_MAX: u64 = 90 * 86_400;
/// Maximum number of approved targets in one page of results.
pub const TARGETS_PAGE_MAX: usize = 200;
/// Maximum number of active holds per cluster.
pub const HOLDS_MAX: usize = 4_096;
/// Maximum number of holds in one page of results.
pub const HOLDS_PAGE_MAX: usize = 200;
/// Maximum number of agents in one page of results (up to 500 B each in messages between nodes).
pub const AGENTS_PAGE_MAX: usize = 200;
/// Maximum number of approvers that can be required to lift a hold.
pub const HOLD_APPROVERS_MAX: usize = 8;
/// Number of distinct approvers required to release a terminated agent.
pub const TERMINATED_APPROVERS: u8 = 2;
/// Maximum number of named approvers in one hold (16 B each for a hold on one agent).
pub const HOLD_APPROVER_NAMES_MAX: usize = 16;
/// Maximum number of credentials per tenant (about 300 B each on every node). The same limit
/// applies to cluster-wide credentials.
pub const CREDENTIALS_PER_TENANT_MAX: usize = 20_000;
/// Maximum number of agent patterns in one credential.
pub const CREDENTIAL_AGENTS_MAX: usize = 64;
/// Maximum number of token issuers per cluster. Every node stores the keys of each issuer.
pub const ISSUERS_MAX: usize = 32;
/// Maximum number of grants per issuer. Each new token is matched against the grants in order.
pub const ISSUER_GRANTS_MAX: usize = 256;
/// Maximum size of an issuer's JSON Web Key Set.
pub const JWKS_BYTES_MAX: usize = 64 * 1024;
/// Maximum time for which an old API key stays valid after rotation (90 days).
pub const API_KEY_OVERLAP_S_MAX: u64 = 90 * 86_400;
/// Lifetime of a login session of the web console, in seconds.
pub const LOGIN_SESSION_LIFETIME_S: u64 = 12 * 3_600;
/// Maximum encoded size of a cluster's configuration and its log of recent changes, excluding the
/// text of the cluster's policy bundles. Every node loads both at startup. Beyond this limit,
/// changes that add to the configuration are rejected.
pub const CONTROL_STATE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Number of recent configuration changes whose history survives compaction (up to 700 B each on
/// every node). The history consists of each change's description and the record of anything that
/// it deleted.
pub const CONTROL_REVISIONS_RETAINED: u64 = 100_000;
/// Maximum number of tenants per cluster in this release.
pub const TENANTS_MAX: usize = 20_000;
/// Number of tenants at which automatic tenant creation stops. Below this number, a cluster without
/// an admin token creates a tenant when that tenant's first action arrives.
pub const TENANTS_AUTO_CREATED_MAX: usize = 1_000;
/// Maximum number of tenants that a node names in its service level metrics, with nine time series each.
pub const SLA_TENANTS_MAX: usize = 1_024;
/// Maximum number of groups in one request for differentially private counts. A group is a tool,
/// model, rule or region that gets its own count. Its name may be up to [`NAME_BYTES_MAX`] bytes
/// long.
pub const NOISY_GROUPS_MAX: usize = 64;
/// Highest value that a request for differentially private counts may set for `per_agent_max`,
/// which caps how much one agent contributes to the counts. A higher cap requires more noise.
pub const NOISY_PER_AGENT_MAX: u32 = 1_000;
/// How long after the end of an hour that hour's statistics are final. By then, all actions from
/// that hour have been applied.
pub const STATS_FINAL_AFTER_MS: u64 = 60_000;
/// Minimum privacy cost of a request for differentially private counts, in millionths of ε (ε =
/// 0.001).
pub const EPSILON_MICROS_MIN: u64 = 1_000;
/// Maximum privacy cost of a request, in millionths of ε (ε = 10). A larger ε would add almost no
/// noise.
pub const EPSILON_MICROS_MAX: u64 = 10_000_000;
/// Maximum size of a policy bundle's text.
pub const POLICY_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of limits that one bundle can reference in `context.quota`. Each adds one counter
/// lookup per action.
pub const POLICY_QUOTAS_MAX: usize = 16;
/// Maximum number of policy bundles that a cluster stores.
pub const POLICY_BUNDLES_MAX: usize = 32;
/// Maximum total size of a cluster's policy bundles. Each node needs about twice this amount to
/// hold them.
pub const POLICY_STORE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of the text of a tenant's own bundle. It counts towards
/// [`CONTROL_STATE_BYTES_MAX`].
pub const TENANT_POLICY_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of policy bundles stored per tenant. A new bundle evicts the oldest one, but the
/// active bundle and the previous bundle are never evicted.
pub const TENANT_BUNDLES_MAX: usize = 8;
/// Maximum number of redacted spans listed in a decision's `transform` (about 100 B each). It
/// ensures that the response to a batch fits into a frame.
pub const TRANSFORM_SPANS_MAX: usize = 32;
/// Maximum size of an audit leaf, which is the permanent part of an audit record. A leaf consists
/// of a canonically encoded header and the decision's outcome.
pub const LEAF_BYTES_MAX: usize = 1_024;
/// Maximum number of reasons in a decision's outcome.
pub const REASONS_MAX: usize = 8;

/// Maximum difference between a node's clock and the clocks of a quorum. A node that exceeds it
/// gives up leadership.
pub const CLOCK_ERROR_MS_MAX: u64 = 250;
/// How long a partition's leader may keep making decisions after its last confirmed contact with
/// the control group. This limits how long the leader can use an outdated configuration. The
/// setting `cluster.revocation_bound_s` can extend it.
pub const REVOCATION_BOUND_MS: u64 = 10_000;

/// Size of a write-ahead log (WAL) segment.
pub const WAL_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// Number of WAL segments that a partition can pin before it must take a snapshot, if the node's
/// snapshots are small. A partition pins a segment, which prevents its reuse, while it still needs
/// entries from that segment.
pub const WAL_PINNED_SEGMENTS_MIN: u64 = 4;
/// Like [`WAL_PINNED_SEGMENTS_MIN`], but for a node with large snapshots. It bounds the WAL's disk
/// space, and the entries that a restart replays.
pub const WAL_PINNED_SEGMENTS_MAX: u64 = 32;
/// Number of bytes that a partition with a small snapshot writes to its Raft log between snapshots.
/// A partition that pins too many WAL segments takes a snapshot earlier.
pub const SNAPSHOT_LOG_BYTES: u64 = 16 * 1024 * 1024;
/// Size of the chunks in which a snapshot is transferred.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum size of a snapshot. It is checked before memory is allocated.
pub const SNAPSHOT_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Maximum number of records in an audit segment (a file of the audit log). It is a power of two,
/// so that a full segment is a complete Merkle subtree.
pub const SEGMENT_LEAVES_MAX: u64 = 65_536;
/// Uncompressed size at which an audit segment is considered full. The segment is then closed as
/// soon as its number of records is a multiple of 256.
pub const SEGMENT_RAW_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Capacity of a node's LRU cache for the search indexes of audit segments. The indexes of 100
/// segments use about 40 MB.
pub const INDEX_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum total size of the decrypted and decompressed bodies for one page of audit entries or
/// approvals. A single body may exceed it.
pub const PAGE_CONTENT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of entries in one page of an audit query.
pub const SEARCH_PAGE_MAX: usize = 1_000;
/// Maximum total size of the audit records that one replica contributes to a page of results. A
/// single record may exceed it.
pub const SEARCH_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of frames (blocks of audit records in a segment file) that one replica reads for
/// a page of results. A frame has at most 64 KiB, so this is 16 MiB in total. The search resumes on
/// the next page.
pub const SEARCH_FRAMES_MAX: usize = 256;
/// Maximum number of segment indexes that one replica reads for a page of results. The search
/// resumes on the next page.
pub const SEARCH_SEGMENTS_MAX: usize = 1_024;
/// Maximum size of a partition's records that have been applied but not yet written to audit
/// segments. Beyond this limit, the node rejects new actions.
pub const AUDIT_TAIL_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Depth of the binary tree from which each data subject's encryption key is derived.
pub const KEY_TREE_DEPTH: u8 = 48;
/// Maximum number of erasures that have not been confirmed as complete (about 150 B each on every
/// node).
pub const ERASURES_OPEN_MAX: usize = 65_536;
/// Maximum time for which the cluster's old and new signing keys are both valid (one year).
pub const SIGNING_KEY_OVERLAP_S_MAX: u64 = 366 * 24 * 3_600;
/// Default time for which the old and new signing keys are both valid (one week). Verifiers fetch
/// the new key during this time.
pub const SIGNING_KEY_OVERLAP_S_DEFAULT: u64 = 7 * 24 * 3_600;
/// Maximum number of a partition's retired key-encryption keys that are awaiting destruction. Every
/// erasure retires the current key, so the next erasure must wait once this limit is reached.
pub const RETIRED_KEKS_MAX: usize = 16;
/// Maximum number of active legal holds.
pub const LEGAL_HOLDS_ACTIVE_MAX: usize = 256;
/// Minimum retention period.
pub const RETENTION_S_MIN: u64 = 3_600;
/// Maximum finite retention period (100 years of 366 days).
pub const RETENTION_S_MAX: u64 = 100 * 366 * 86_400;
/// How long the bodies of audit records stay on disk after they have expired, measured by the
/// timestamps in the partition's log. This grace period gives a newly placed legal hold time to
/// reach the partition before they are deleted.
pub const RETENTION_GRACE_S: u64 = 3_600;
/// Maximum length of `data_subject`, the person's name in an action's context.
pub const DATA_SUBJECT_BYTES_MAX: usize = 256;

/// Maximum length of a full-text query.
pub const TEXT_QUERY_BYTES_MAX: usize = 256;
/// Maximum number of words in a full-text query.
pub const TEXT_QUERY_WORDS_MAX: usize = 16;
/// Maximum size of the text indexes that a replica reads for one response. A single index may
/// exceed it.
pub const SEARCH_TEXT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of audit record bodies that a full-text query decrypts before it returns a
/// partial page.
pub const TEXT_BODIES_MAX: usize = 4_096;

const _: () = {
    // The store must always have room for the active and previous bundles, plus a new bundle.
    assert!(POLICY_BUNDLES_MAX >= 3 && POLICY_STORE_BYTES_MAX >= 3 * POLICY_BYTES_MAX);
    // The hourly limit on an agent's approvals is enforced by counting the stored approvals, so
    // they must be kept for at least an hour.
    assert!(APPROVAL_RETENTION_S >= 3_600 && APPROVAL_TTL_S_DEFAULT <= APPROVAL_TTL_S_MAX);
    assert!(APPROVALS_PENDING_PER_USER_MAX <= APPROVALS_PER_USER_HOUR_MAX);
    assert!(BODY_BYTES_DEFAULT <= BODY_BYTES_MAX);
    assert!(BODY_BYTES_MAX < FRAME_BYTES_MAX);
    assert!(ACTION_BYTES_MAX * 2 < BODY_BYTES_DEFAULT && BODY_BYTES_MAX < BODIES_IN_FLIGHT_BYTES_MAX);
    assert!(ACTION_BYTES_MAX * 2 < ENTRY_BYTES_MAX);
    assert!(REDACTED_BYTES_MAX + ACTION_BYTES_MAX < FRAME_BYTES_MAX);
    assert!(ENTRY_BYTES_MAX * 2 < FRAME_BYTES_MAX);
    // One tenant can use half of the memory for bodies.
    assert!(BODY_BYTES_MAX + OBSERVATION_BYTES_MAX + MEDIA_BYTES_MAX < BODIES_IN_FLIGHT_BYTES_MAX / 2);
    assert!(CLIENT_RETRY_MS_MAX < IDEMPOTENCY_WINDOW_MS && REQUEST_SKEW_MAX_MS < CLIENT_RETRY_MS_MAX);
    // The leader must be able to keep an agent in memory for every queued action, because each
    // action may belong to a different agent.
    assert!(ACTORS_PER_GROUP_MAX >= QUEUED_PER_GROUP_MAX);
    assert!(BATCH_ACTIONS_MAX * 4 < QUEUED_PER_GROUP_MAX && TENANTS_AUTO_CREATED_MAX < TENANTS_MAX);
    assert!(DEADLINE_DEFAULT_MS <= DEADLINE_MAX_MS);
    assert!(DEADLINE_MAX_MS < CLIENT_RETRY_MS_MAX);
    // An hour's statistics must not become final too early. The clocks of different partitions may
    // disagree by the permitted clock error, and an entry may be in flight for as long as a
    // request's deadline.
    assert!(STATS_FINAL_AFTER_MS > 2 * CLOCK_ERROR_MS_MAX + DEADLINE_DEFAULT_MS);
    assert!(SEGMENT_LEAVES_MAX.is_power_of_two());
    assert!(SEARCH_BYTES_MAX + ENTRY_BYTES_MAX + SEARCH_PAGE_MAX * 64 < FRAME_BYTES_MAX);
    assert!(CONTROL_STATE_BYTES_MAX * 2 < SNAPSHOT_BYTES_MAX as u64);
    assert!(SNAPSHOT_CHUNK_BYTES < FRAME_BYTES_MAX);
    assert!(RETENTION_S_MIN <= RETENTION_S_MAX && RETENTION_S_MAX < u64::MAX / 1_000_000_000);
    assert!(SLOTS.is_power_of_two());
};
