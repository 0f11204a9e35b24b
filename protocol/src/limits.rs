//! All bounds of the system. Names contain the unit; comments state the cost. Const assertions
//! check the relations between bounds.
//!
//! Configurable bounds have their defaults here. Nothing here is computed at run time.

/// Slots per home. Fixed for ever: an agent's slot depends only on its name.
pub const SLOTS: u16 = 4096;
/// Homes per cluster. Each has a slot table of 16 KB, and the first ones must fit one log entry.
pub const HOMES_MAX: usize = 32;
/// Partitions per cluster. Each costs about 2 MB a replica, and its own heartbeats.
pub const PARTITIONS_MAX: usize = 1_024;
/// Points of each node on the hash ring. 256 points give a max/avg load of 1.06 and cost 45 KB at
/// eleven nodes.
pub const RING_POINTS_PER_NODE: u32 = 256;

/// Default bound for an HTTP body. JSON may write an action with more than twice its bytes.
pub const BODY_BYTES_DEFAULT: usize = 1024 * 1024;
/// Highest bound for an HTTP body that an operator may configure.
pub const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Bytes of all HTTP bodies that a node works on at once. Actions take up to three times as much
/// memory. Beyond it, the node refuses new requests.
pub const BODIES_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Actions in one batch request.
pub const BATCH_ACTIONS_MAX: usize = 1_000;
/// Actions of all batches that a node works on at once (up to 8 KB each beside their text, so
/// 256 MB at the bound). A tenant may have as many as it leaves free.
pub const BATCHED_ACTIONS_MAX: usize = 32_768;
/// One action with all its text, after decoding: a file that a tool writes, or a model's whole
/// prompt. Detectors read 100 KiB in a millisecond, and hostile text in four.
pub const ACTION_BYTES_MAX: usize = 384 * 1024;
/// Names: tenant, agent, session, cohort, tool, resource type, region.
pub const NAME_BYTES_MAX: usize = 256;
/// A resource id, which may be a URL or a path.
pub const RESOURCE_BYTES_MAX: usize = 2_048;
/// A request id chosen by a client.
pub const REQUEST_ID_BYTES_MAX: usize = 64;
/// Cost units that one action may name.
pub const COSTS_PER_ACTION_MAX: usize = 8;
/// Nesting of arguments and context; deeper JSON is refused before it is built.
pub const JSON_DEPTH_MAX: usize = 64;

/// One frame between nodes, or between a client and a node.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Encoded items of a list in one message between nodes. A longer list takes several messages.
pub const MESSAGE_PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// One Raft entry, so that a batch never fills a frame.
pub const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Commands in one Raft entry.
pub const ENTRY_COMMANDS_MAX: usize = 256;
/// Entries of one partition that are proposed and not yet applied. Only long links have more than
/// four, and need half of these while commits take their usual time.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 32;
/// Actions waiting at one partition's leader, and as many commands in its batcher. A tenant may
/// have as many as it leaves free; beyond it, the node refuses its new actions.
pub const WAITING_PER_GROUP_MAX: usize = 16_384;
/// Waiting actions of one agent.
pub const AGENT_PENDING_MAX: usize = 64;
/// Dry runs of one tenant that one partition's leader works on at once: two full batches.
pub const DRY_RUNS_PER_TENANT_MAX: usize = 2 * BATCH_ACTIONS_MAX;
/// Agents that one partition's leader keeps in memory (10–13 KB each, so 210 MB at the bound). A
/// tenant may have as many as it leaves free; beyond it, a new one evicts the least recently used
/// of its idle ones.
pub const ACTORS_PER_GROUP_MAX: usize = 16_384;
/// Idle time after which the leader drops an agent from memory.
pub const ACTOR_IDLE_MS: u64 = 60_000;

/// Default deadline of a request.
pub const DEADLINE_DEFAULT_MS: u64 = 5_000;
/// The longest deadline that a request may ask for.
pub const DEADLINE_MAX_MS: u64 = 30_000;
/// Repeated evaluations of one action because the agent changed between evaluation and apply.
pub const STALE_RETRIES_MAX: u32 = 3;

/// Longest time that a partition remembers a client-chosen request id.
pub const IDEMPOTENCY_WINDOW_MS: u64 = 3_600_000;
/// Request ids that one partition remembers (about 100 B each in memory, so 105 MB at the bound,
/// and 44 MB in a snapshot). In a full memory, the tenant that holds most makes space.
pub const IDEMPOTENCY_ENTRIES_MAX: usize = 1_048_576;
/// Holds and releases of agents that one partition remembers, beside the requests.
pub const HOLD_REQUESTS_REMEMBERED_MAX: usize = 16_384;
/// Largest lead of a request id's time over log time that is believed. An id that is further ahead
/// counts as issued now.
pub const REQUEST_SKEW_MAX_MS: u64 = 1_000;
/// Time during which the SDK retries one request id. Must be shorter than the idempotency window.
pub const CLIENT_RETRY_MS_MAX: u64 = 60_000;

/// Limits that one tenant may have.
pub const LIMITS_PER_TENANT_MAX: usize = 256;
/// Tools, and agents without a limit, that one limit may name (16 B each in every partition).
pub const LIMIT_NAMES_MAX: usize = 64;
/// Patterns of tools in all limits and holds of a tenant. A leader compares each with every
/// new name of a tool (about 2 µs).
pub const TOOL_PATTERNS_MAX: usize = 256;
/// Limits that may match one action.
pub const LIMITS_MATCHING_MAX: usize = 16;
/// Leases that a partition keeps as parent, and as many as holder (about 210 B each). A tenant may
/// have as many as it leaves free; beyond it, none is granted.
pub const LEASES_MAX: usize = 65_536;
/// Leases that one leader requests in advance at once (a task of a few KB each). A tenant may have
/// as many as it leaves free. Beyond it, the next action or the next scan asks.
pub const LEASE_PREFETCHES_MAX: usize = 256;
/// Consecutive denials of an action after which the leader may answer repeats from memory.
pub const DENIALS_BEFORE_CACHING: u32 = 8;
/// Denials whose repeats one leader counts at once (about 60 B each). The leader records the counts
/// twice a second.
pub const CACHED_DENIALS_MAX: usize = 4_096;
/// Counters that a node's limit auditor keeps (up to 600 B each). Beyond it, the auditor starts
/// again.
pub const OVERSHOOT_COUNTERS_MAX: usize = 16_384;
/// Reservations that a node's limit auditor keeps (up to 100 B each). Beyond it, the auditor starts
/// again.
pub const OVERSHOOT_HOLDS_MAX: usize = 65_536;
/// Tenants whose agents a node correlates (about 180 KB each, plus their agents). A new tenant
/// evicts a silent one.
pub const CORRELATE_TENANTS_MAX: usize = 64;
/// Agents of one tenant that a node correlates, all from the last 15 minutes (about 190 B each).
pub const CORRELATE_AGENTS_MAX: usize = 4_096;
/// Actions of new agents that a node follows at once, per tenant (up to 430 B each).
pub const CORRELATE_ACTIONS_MAX: usize = 256;
/// Agents that an alarm names.
pub const ALARM_AGENTS_MAX: usize = 8;
/// Kinds of refused calls that a node remembers of one tenant (up to 700 B each).
pub const REFUSALS_PER_TENANT_MAX: usize = 64;
/// Tenants whose refused calls a node remembers (11 MB at the bound). A new one evicts the one
/// whose last is the oldest.
pub const REFUSALS_TENANTS_MAX: usize = 256;
/// Refused calls in one answer.
pub const REFUSALS_PAGE_MAX: usize = 1_000;
/// Alarms that a node remembers (about 300 B each). A new alarm evicts the oldest.
pub const ALARMS_MAX: usize = 1_024;
/// Counters of limits that one partition keeps (about 110 B each, so 115 MB at the bound; up to 600
/// B for a rolling window). A tenant may have as many as it leaves free.
pub const COUNTERS_PER_GROUP_MAX: usize = 1_048_576;
/// Live reservations of one agent.
pub const RESERVATIONS_PER_AGENT_MAX: usize = 64;
/// Live reservations of one partition (up to 1.6 KB each, so 26 MB at the bound). A tenant may have
/// as many as it leaves free.
pub const RESERVATIONS_PER_GROUP_MAX: usize = 16_384;
/// Longest life of a reservation.
pub const RESERVATION_TTL_S_MAX: u64 = 3_600;
/// Seconds after an expiry for which a late settlement replaces its charge.
pub const RESERVATION_OVERDUE_S: u64 = 3_600;
/// Pending approvals of one agent. With more, people would approve without reading.
pub const APPROVALS_PENDING_PER_AGENT_MAX: usize = 16;
/// Approvals that one agent may open in an hour of log time.
pub const APPROVALS_PER_AGENT_HOUR_MAX: usize = 64;
/// Actions that one approval may let through, if a person widens it.
pub const APPROVAL_USES_MAX: u32 = 100;
/// Groups of approvers that one rule, key, grant or channel names.
pub const GROUPS_MAX: usize = 16;
/// Arguments that a widened approval leaves open.
pub const APPROVAL_ANY_MAX: usize = 4;
/// Approvals that one partition remembers, ended ones included (about 350 B each, so 6 MB at the
/// bound). A tenant may have as many as it leaves free.
pub const APPROVALS_PER_GROUP_MAX: usize = 16_384;
/// Default life of an approval.
pub const APPROVAL_TTL_S_DEFAULT: u64 = 3_600;
/// Longest life of an approval.
pub const APPROVAL_TTL_S_MAX: u64 = 86_400;
/// Time for which a partition remembers an approval after it ended. A late approver then learns the
/// reason.
pub const APPROVAL_KEPT_S: u64 = 3_600;
/// Bytes of the reason that is sealed with an approver's answer.
pub const REASON_BYTES_MAX: usize = 1_024;
/// Approvals in one page of a list.
pub const APPROVALS_PAGE_MAX: usize = 200;
/// Holds in force per cluster.
pub const HOLDS_MAX: usize = 4_096;
/// Holds in a page.
pub const HOLDS_PAGE_MAX: usize = 200;
/// Agents in a page (up to 500 B each between nodes).
pub const AGENTS_PAGE_MAX: usize = 200;
/// Approvers that a hold may require for its release.
pub const HOLD_APPROVERS_MAX: usize = 8;
/// Different approvers who together bring a terminated agent back.
pub const TERMINATED_APPROVERS: u8 = 2;
/// Names of permitted approvers in one hold (16 B each for a hold on one agent).
pub const HOLD_APPROVER_NAMES_MAX: usize = 16;
/// Credentials of one tenant, and those of the whole cluster (about 300 B each on every node).
pub const CREDENTIALS_PER_TENANT_MAX: usize = 1_024;
/// Patterns of agents in one credential.
pub const CREDENTIAL_AGENTS_MAX: usize = 64;
/// Issuers of tokens in a cluster, each with its keys on every node.
pub const ISSUERS_MAX: usize = 32;
/// Grants of an issuer. A new token is compared with them in order.
pub const ISSUER_GRANTS_MAX: usize = 256;
/// Bytes of an issuer's key set.
pub const JWKS_BYTES_MAX: usize = 64 * 1024;
/// Longest overlap of an old key with the new one, in seconds: 90 days.
pub const KEY_OVERLAP_S_MAX: u64 = 90 * 86_400;
/// Encoded bytes of all control events that a cluster keeps, without the texts of its own bundles.
/// Every node loads them at its start. Beyond it, changes that add rules are refused.
pub const RULES_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Control revisions whose descriptions and removals outlive compaction (up to 700 B each on every
/// node).
pub const CONTROL_REVISIONS_RETAINED: u64 = 100_000;
/// Time for which the earlier values of rules are kept for a revert, in seconds: 30 days.
pub const UNDO_AGE_S: u64 = 30 * 86_400;
/// Encoded bytes of these values, on each replica of the control group. A change takes about 300 B.
pub const UNDO_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Tenants per cluster in this release.
pub const TENANTS_MAX: usize = 10_000;
/// Tenants in an open cluster up to which the first action of an unknown tenant creates it. Beyond
/// it, administrators create them.
pub const TENANTS_OPEN_MAX: usize = 1_000;
/// Tenants whose service level a node counts (up to 55 KB each, 56 MB at the bound). A new tenant
/// evicts the longest idle one.
pub const SLA_TENANTS_MAX: usize = 1_024;
/// Tenants whose scores a node counts separately (about 600 B each). Other tenants count only in
/// the cluster's sum.
pub const SCORED_TENANTS_MAX: usize = 1_024;
/// Tenants in one page of service levels (up to 12 KB each between nodes).
pub const SLA_PAGE_MAX: usize = 100;
/// Groups that one request for noisy counts may name. Each may be as long as a name.
pub const NOISY_GROUPS_MAX: usize = 64;
/// Highest bound on one agent's contribution to noisy counts. The noise grows with the bound.
pub const PER_AGENT_MAX: u32 = 1_000;
/// Time after the end of an hour by which all of its actions have been applied.
pub const STATS_FINAL_AFTER_MS: u64 = 60_000;
/// Lowest privacy cost of noisy counts, in millionths of ε: a thousandth.
pub const EPSILON_MICROS_MIN: u64 = 1_000;
/// Highest privacy cost, in millionths of ε: ten. Beyond it there is hardly any noise.
pub const EPSILON_MICROS_MAX: u64 = 10_000_000;
/// A policy bundle's text.
pub const POLICY_BYTES_MAX: usize = 512 * 1024;
/// Limits that one bundle may name in `context.quota`. Each costs one counter look-up per action.
pub const POLICY_QUOTAS_MAX: usize = 16;
/// Bundles that a cluster keeps.
pub const POLICY_BUNDLES_MAX: usize = 32;
/// Bytes of all bundles of a cluster. Each node uses about twice that.
pub const POLICY_STORE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The text of a tenant's own bundle. It counts towards [`RULES_BYTES_MAX`].
pub const TENANT_POLICY_BYTES_MAX: usize = 128 * 1024;
/// Bundles that a tenant keeps. A new one evicts the oldest that is neither active nor previous.
pub const TENANT_BUNDLES_MAX: usize = 8;
/// Cuts that a decision's `transform` lists (about 100 B each). The bound lets a batch's answer fit
/// a frame.
pub const TRANSFORM_SPANS_MAX: usize = 32;
/// A leaf: canonical header and outcome.
pub const LEAF_BYTES_MAX: usize = 1_024;
/// Reasons that an outcome carries.
pub const REASONS_MAX: usize = 8;

/// Largest difference between the clocks of a quorum. Beyond it, a node gives up leadership.
pub const CLOCK_ERROR_MS_MAX: u64 = 250;
/// Time without confirmed contact to the control group after which a partition leader refuses
/// decisions.
pub const REVOCATION_BOUND_MS: u64 = 10_000;

/// A log segment.
pub const WAL_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// Segments that one idle partition may pin before it is snapshotted.
pub const WAL_PINNED_SEGMENTS_MAX: u64 = 4;
/// Log bytes that one partition has written since its last snapshot, after which it makes the next.
/// After a larger snapshot it waits for as many bytes as that has, or until it pins too many
/// segments.
pub const SNAPSHOT_LOG_BYTES: u64 = 16 * 1024 * 1024;
/// One chunk of a snapshot on the wire.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;
/// A whole snapshot. Checked before memory is allocated.
pub const SNAPSHOT_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Leaves in one audit segment; a power of two, so that a full segment is one subtree.
pub const SEGMENT_LEAVES_MAX: u64 = 65_536;
/// Raw bytes after which an audit segment is closed (at the next multiple of 256 leaves).
pub const SEGMENT_RAW_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Search indexes of audit segments that a node keeps in memory. The least recently used is
/// evicted. A hundred segments take about 40 MB.
pub const INDEX_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Entries in one page of an audit query.
pub const SEARCH_PAGE_MAX: usize = 1_000;
/// Bytes of leaves and bodies in one replica's part of a page. A single entry may be larger.
pub const SEARCH_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Frames that one replica reads for one page (at most 64 KiB each, so 16 MiB). The next page
/// continues.
pub const SEARCH_FRAMES_MAX: usize = 256;
/// Segments whose indexes one replica reads for one page. The next page continues.
pub const SEARCH_SEGMENTS_MAX: usize = 1_024;
/// Bytes per partition that are applied but not yet in audit segments. Beyond it, the node refuses
/// new actions.
pub const SEAL_LAG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Agents that one partition remembers with their history (about 750 B each, so 98 MB at the
/// bound). Beyond it, the tenant with most agents loses those that have been idle; they are new
/// when they come back. Agents that are held or terminated are never forgotten.
pub const AGENTS_PER_GROUP_MAX: usize = 131_072;
/// Agents of one partition at which a tenant gets no new ones while it has more than it leaves
/// free. Only agents that are held or terminated can fill so much.
pub const AGENTS_STOPPED_MAX: usize = 2 * AGENTS_PER_GROUP_MAX;
/// Levels of the tree of seeds from which subjects' keys follow. An erased subject costs up to as
/// many seeds (about 110 B each) in each partition that has records of it.
pub const SEED_DEPTH: u8 = 48;
/// Erasures that are not known to be complete (about 150 B each on every node).
pub const ERASURES_OPEN_MAX: usize = 65_536;
/// Longest overlap of two signing keys of a cluster, in seconds: a year.
pub const OVERLAP_S_MAX: u64 = 366 * 24 * 3_600;
/// Default overlap of two signing keys, in seconds: a week. Verifiers learn the new key in that
/// time.
pub const OVERLAP_S_DEFAULT: u64 = 7 * 24 * 3_600;
/// Key-encryption keys of a partition that wait for destruction at once. Beyond it, the next
/// erasure waits.
pub const RETIRED_KEKS_MAX: usize = 16;
/// Legal holds in force at once.
pub const LEGAL_HOLDS_ACTIVE_MAX: usize = 256;
/// Shortest retention time, seconds.
pub const RETENTION_S_MIN: u64 = 3_600;
/// Longest finite retention time, seconds: a hundred years of 366 days.
pub const RETENTION_S_MAX: u64 = 100 * 366 * 86_400;
/// Time for which expired bodies stay on disk, in seconds of log time. It gives a legal hold time
/// to arrive.
pub const RETENTION_GRACE_S: u64 = 3_600;
/// Bytes of a person's name in an action's context.
pub const DATA_SUBJECT_BYTES_MAX: usize = 256;

/// Bytes of a text query.
pub const TEXT_QUERY_BYTES_MAX: usize = 256;
/// Words of a text query.
pub const TEXT_QUERY_WORDS_MAX: usize = 16;
/// Bytes of text indexes that a replica reads for one answer. A single index may be larger.
pub const SEARCH_TEXT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bodies that one text query opens before it returns a partial page.
pub const TEXT_BODIES_MAX: usize = 4_096;

const _: () = {
    // The active, previous, canary, shadow and a new bundle always have capacity.
    assert!(POLICY_BUNDLES_MAX >= 5 && POLICY_STORE_BYTES_MAX >= 5 * POLICY_BYTES_MAX);
    // A partition remembers all approvals of an agent's last hour.
    assert!(APPROVAL_KEPT_S >= 3_600 && APPROVAL_TTL_S_DEFAULT <= APPROVAL_TTL_S_MAX);
    assert!(APPROVALS_PENDING_PER_AGENT_MAX <= APPROVALS_PER_AGENT_HOUR_MAX);
    assert!(BODY_BYTES_DEFAULT <= BODY_BYTES_MAX);
    assert!(BODY_BYTES_MAX < FRAME_BYTES_MAX);
    assert!(ACTION_BYTES_MAX * 2 < BODY_BYTES_DEFAULT && BODY_BYTES_MAX < BODIES_BYTES_MAX);
    assert!(ACTION_BYTES_MAX * 2 < ENTRY_BYTES_MAX);
    assert!(ENTRY_BYTES_MAX * 2 < FRAME_BYTES_MAX);
    assert!(CLIENT_RETRY_MS_MAX < IDEMPOTENCY_WINDOW_MS && REQUEST_SKEW_MAX_MS < CLIENT_RETRY_MS_MAX);
    // A partition that decides 15,000 actions a second knows an id for as long as SDKs retry it.
    assert!(IDEMPOTENCY_ENTRIES_MAX as u64 > 15_000 * CLIENT_RETRY_MS_MAX / 1_000);
    // Every waiting action may be of another agent.
    assert!(ACTORS_PER_GROUP_MAX >= WAITING_PER_GROUP_MAX);
    assert!(BATCH_ACTIONS_MAX * 4 < WAITING_PER_GROUP_MAX && TENANTS_OPEN_MAX < TENANTS_MAX);
    assert!(DEADLINE_DEFAULT_MS <= DEADLINE_MAX_MS);
    assert!(DEADLINE_MAX_MS < CLIENT_RETRY_MS_MAX);
    // Partitions' clocks may differ by the clock error. An entry may be under way for a whole
    // deadline.
    assert!(STATS_FINAL_AFTER_MS > 2 * CLOCK_ERROR_MS_MAX + DEADLINE_DEFAULT_MS);
    assert!(SLA_PAGE_MAX * 13 * 1024 < FRAME_BYTES_MAX);
    assert!(SEGMENT_LEAVES_MAX.is_power_of_two());
    assert!(SEARCH_BYTES_MAX + ENTRY_BYTES_MAX + SEARCH_PAGE_MAX * 64 < FRAME_BYTES_MAX);
    assert!(RULES_BYTES_MAX * 2 < SNAPSHOT_BYTES_MAX as u64);
    assert!(SNAPSHOT_CHUNK_BYTES < FRAME_BYTES_MAX);
    assert!(RETENTION_S_MIN <= RETENTION_S_MAX && RETENTION_S_MAX < u64::MAX / 1_000_000_000);
    assert!(SLOTS.is_power_of_two());
};
