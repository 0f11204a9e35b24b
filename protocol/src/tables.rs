//! The tables that grow with traffic, each declared once with its capacity, what happens when it is
//! full, and the remedy.
//!
//! Every partition has one of each [`Table`], and the cluster has one of each [`ControlTable`]. The metric
//! `nethical_table_fill_ratio`, the warning in `nethical status` and the error for a full table are all
//! derived from these declarations.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::limits::{
    CLIENT_RETRY_MS_MAX, CONTROL_STATE_BYTES_MAX, CREDENTIALS_PER_TENANT_MAX, ERASURES_OPEN_MAX, HOLDS_MAX,
    KEY_TREE_DEPTH, LEGAL_HOLDS_ACTIVE_MAX, LIMITS_PER_TENANT_MAX, SNAPSHOT_BYTES_MAX, TENANTS_MAX,
};
use crate::probe;
use crate::time::format_duration;

/// The fill level from which `nethical status` warns about a table, in percent. The alert in
/// `deploy/alerts.yml` has the same threshold.
pub const WARNING_PERCENT: u64 = 80;

const MIB: usize = 1024 * 1024;
/// The remedy for any table, because a partition is added for each node and an agent is in one partition.
const SCALE_OUT: &str = "add nodes and divide the traffic among more agent ids";

string_enum! {
    /// What a full table does with a new entry.
    pub enum WhenFull {
        /// It evicts an old entry of the largest tenant, so a tenant may use all free capacity.
        Evict = "evict",
        /// It rejects the entry. A tenant may use at most as much capacity as remains free.
        Reject = "reject",
        /// It refuses the administrative operation that would add the entry. Actions are not affected.
        Refuse = "refuse",
    }
}

/// The declaration of a table.
#[derive(Debug, Clone, Copy)]
pub struct TableSpec {
    /// The capacity of the table, in `unit`. Use [`Table::capacity`] to enforce it.
    pub capacity: usize,
    /// What the capacity counts, as a plural noun.
    pub unit: &'static str,
    /// What the table does when it is full.
    pub when_full: WhenFull,
    /// What users see when the table is full.
    pub effect: &'static str,
    /// How to make room in this table in particular, as an imperative.
    pub remedy: &'static str,
}

/// Defines an enum of tables from one declaration for each table.
macro_rules! tables {
    (
        #[doc = $enum_doc:literal]
        enum $enum:ident;
        $($(#[doc = $doc:literal])* $variant:ident = $name:literal { $($field:ident: $value:expr,)* })*
    ) => {
        string_enum! {
            #[doc = $enum_doc]
            pub enum $enum { $($(#[doc = $doc])* $variant = $name,)* }
        }

        impl $enum {
            /// Returns the table's declaration.
            pub const fn spec(self) -> TableSpec {
                match self {
                    $(Self::$variant => TableSpec { $($field: $value,)* },)*
                }
            }

            /// Returns the capacity that is enforced. Only a simulation changes it.
            #[inline]
            pub fn capacity(self) -> usize {
                probe::knob(self.knob(), self.spec().capacity as u64) as usize
            }

            /// Returns the name of the knob with which a simulation reduces the capacity.
            pub const fn knob(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!("table.", $name),)*
                }
            }
        }
    };
}

tables! {
    /// A table of a partition that grows with traffic.
    enum Table;

    /// The histories of sessions. A short conversation takes about 1 KB, and the longest 40 KB plus its
    /// task scope.
    Sessions = "sessions" {
        capacity: 128 * MIB,
        unit: "bytes",
        when_full: WhenFull::Evict,
        effect: "the least recently used sessions are evicted, and if one returns, it needs approval for the changes \
            that its history might have stopped",
        remedy: "let sessions expire sooner with `nethical tenant put TENANT --session-idle DURATION`",
    }
    /// The kinds of history that evicted sessions had. Each session takes about 5 B.
    EvictedSessions = "evicted_sessions" {
        capacity: 64 * MIB,
        unit: "bytes",
        when_full: WhenFull::Evict,
        effect: "the oldest evicted sessions are forgotten before they expire, and count as new if they return",
        remedy: "let sessions expire sooner with `nethical tenant put TENANT --session-idle DURATION`",
    }
    /// The ids of recent requests, by which retries are detected. Each takes about 150 B.
    RequestIds = "request_ids" {
        capacity: 1_048_576,
        unit: "ids",
        when_full: WhenFull::Evict,
        effect: "the oldest ids are evicted, and a late retry fails with `request-too-old`",
        remedy: "retry sooner",
    }
    /// The ids of recent requests that placed or lifted a hold on one agent. Actions cannot fill this table.
    HoldRequestIds = "hold_request_ids" {
        capacity: 16_384,
        unit: "ids",
        when_full: WhenFull::Evict,
        effect: "the oldest ids are evicted, and a late retry of a release fails with `request-too-old`",
        remedy: "place one hold on a cohort or tenant instead of one on each agent",
    }
    /// The state of agents, about 640 B each. Agents that cannot be evicted may take twice the capacity.
    Agents = "agents" {
        capacity: 131_072,
        unit: "agents",
        when_full: WhenFull::Evict,
        effect: "idle agents lose their risk score and baseline, and a new agent fails with `too-many-agents` if \
            all others are under a hold, are terminated, or were denied in the last hour",
        remedy: "release the stopped agents, and name conversations in `session` instead of in the agent id",
    }
    /// The usage counters of limits, about 130 B each, or up to 600 B for a rolling window.
    Counters = "counters" {
        capacity: 1_048_576,
        unit: "counters",
        when_full: WhenFull::Reject,
        effect: "an action that needs a new counter is blocked with `counters-full`",
        remedy: "remove a limit that has many keys, shorten its window, or let the counters of sessions expire sooner \
            with `nethical tenant put TENANT --session-idle DURATION`",
    }
    /// The leases on the counters of shared limits that are in use, about 300 B each. Granted and received
    /// leases are counted separately. Idle leases are closed early once the table is a quarter full.
    Leases = "leases" {
        capacity: 131_072,
        unit: "leases",
        when_full: WhenFull::Reject,
        effect: "an action that needs a new lease is blocked with `counters-full`",
        remedy: "check in `nethical status` that all partitions can be reached, so that idle leases close",
    }
    /// The open reservations of all agents, up to 1.6 KB each.
    Reservations = "reservations" {
        capacity: 16_384,
        unit: "reservations",
        when_full: WhenFull::Reject,
        effect: "the tenant's new reservations are blocked with `reservations-full`",
        remedy: "settle or release each reservation when its call ends",
    }
    /// The open reservations of one agent, which may use all of this capacity.
    AgentReservations = "agent_reservations" {
        capacity: 4_096,
        unit: "reservations",
        when_full: WhenFull::Reject,
        effect: "the agent's new reservations are blocked with `reservations-full`",
        remedy: "settle or release each reservation when its call ends",
    }
    /// The approvals of all agents, including those that finished in the last hour. Each takes about 1.3 kB.
    Approvals = "approvals" {
        capacity: 65_536,
        unit: "approvals",
        when_full: WhenFull::Reject,
        effect: "the tenant's new escalations are blocked with `approvals-full`",
        remedy: "answer the pending approvals or shorten `@approval_ttl`",
    }
    /// The approvals of one agent, which may use all of this capacity.
    AgentApprovals = "agent_approvals" {
        capacity: 24_576,
        unit: "approvals",
        when_full: WhenFull::Reject,
        effect: "the agent's new escalations are blocked with `approvals-full`",
        remedy: "answer the pending approvals or shorten `@approval_ttl`",
    }
    /// The approved targets, about 400 B each.
    ApprovedTargets = "approved_targets" {
        capacity: 524_288,
        unit: "targets",
        when_full: WhenFull::Evict,
        effect: "the targets that expire first are evicted, and need approval again",
        remedy: "permit common targets in the policy",
    }
    /// The targets that observe mode proposes, about 400 B each.
    ProposedTargets = "proposed_targets" {
        capacity: 131_072,
        unit: "targets",
        when_full: WhenFull::Evict,
        effect: "the oldest proposals are evicted",
        remedy: "approve or dismiss the proposals",
    }
    /// The risk profiles of users and sessions that have a violation or an automatic hold, about 250 B each.
    RiskProfiles = "risk_profiles" {
        capacity: 262_144,
        unit: "profiles",
        when_full: WhenFull::Reject,
        effect: "the first violation of a user or session is blocked with `offenders-full`, but is not remembered",
        remedy: "lift old automatic holds, and name the user instead of only a session",
    }
    /// The notices that must not be repeated yet, such as that a user's budget is 80 % spent. Each takes about 70 B.
    Notices = "notices" {
        capacity: 262_144,
        unit: "notices",
        when_full: WhenFull::Evict,
        effect: "some notifications about budgets, approvals and alarms are sent again",
        remedy: "raise the budgets that many users exhaust",
    }
    /// The state that erasures leave behind: 48 B for each erased person or agent, and 120 B for each key
    /// that had to be stored because of them, which is at most one for each remaining person or agent.
    SubjectKeys = "subject_keys" {
        capacity: 256 * MIB,
        unit: "bytes",
        when_full: WhenFull::Refuse,
        effect: "people and agents with records in this partition can no longer be erased, but tenants can be deleted",
        remedy: "delete tenants that are no longer used, and create new ones in another home",
    }
}

impl Table {
    /// Returns how to make room in the table, for errors and warnings.
    pub fn remedy(self) -> String {
        let TableSpec { remedy, when_full, .. } = self.spec();
        // What actions add moves to new partitions with their agents, but what operations add does not.
        if when_full == WhenFull::Refuse { remedy.to_owned() } else { format!("{remedy}, or {SCALE_OUT}") }
    }
}

/// How full one table of a partition is.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TableUsage {
    /// The table.
    pub table: Table,
    /// The used capacity. If the table rejects entries when it is full, only the tenant or agent that has
    /// the most is counted, because it is rejected first, unless the whole table is fuller.
    pub used: u64,
    /// The value of `used` at which the table is full.
    pub capacity: u64,
    /// The tenant that uses the most.
    pub tenant: Option<String>,
    /// For how many seconds `tenant` has a history of all of its sessions. Present only for the table
    /// `evicted_sessions`, and only if this is less than the tenant's idle time.
    pub history_s: Option<u64>,
}

impl TableUsage {
    /// Returns the fill level in percent, rounded down.
    pub fn percent(&self) -> u64 {
        percent_of(self.used, self.capacity)
    }

    /// Returns `true` if `nethical status` warns about the table.
    pub fn needs_warning(&self) -> bool {
        self.percent() >= WARNING_PERCENT || self.history_s.is_some()
    }

    /// Returns `true` if the table is so full that actions are blocked.
    pub fn is_rejecting(&self) -> bool {
        self.table.spec().when_full == WhenFull::Reject && self.used >= self.capacity
    }

    /// Returns the warning for this table in the given partition.
    pub fn warning(&self, partition: u32) -> String {
        let Self { table, used, capacity, .. } = self;
        let TableSpec { unit, effect, .. } = table.spec();
        let tenant = self.tenant.as_ref().map(|name| format!(", mostly by tenant {name}")).unwrap_or_default();
        let history =
            self.history_s.map(|history_s| format!(", so its history covers only {}", format_duration(history_s)));
        let tenant = tenant + &history.unwrap_or_default();
        format!(
            "partition {partition}: the table `{}` is {} % full ({used} of {capacity} {unit} used{tenant}); when it is \
             full, {effect}; {}",
            table.as_str(),
            self.percent(),
            table.remedy()
        )
    }
}

tables! {
    /// A table of the control state that grows with customers or operations.
    enum ControlTable;

    /// The tenants.
    Tenants = "tenants" {
        capacity: TENANTS_MAX,
        unit: "tenants",
        when_full: WhenFull::Refuse,
        effect: "no tenant can be created",
        remedy: "delete tenants that are no longer used",
    }
    /// The limits of one tenant.
    Limits = "limits" {
        capacity: LIMITS_PER_TENANT_MAX,
        unit: "limits",
        when_full: WhenFull::Refuse,
        effect: "the tenant cannot add a limit",
        remedy: "replace the limits of individual agents or users with one that has `--key`",
    }
    /// The credentials of one tenant, or as many as fit in 12 MiB. Expired ones make room for new ones.
    Credentials = "credentials" {
        capacity: CREDENTIALS_PER_TENANT_MAX,
        unit: "credentials",
        when_full: WhenFull::Refuse,
        effect: "the tenant cannot create an API key",
        remedy: "revoke keys that are no longer used",
    }
    /// The notification channels of all tenants. Every partition stores a delivery position for each.
    Channels = "channels" {
        capacity: 4_096,
        unit: "channels",
        when_full: WhenFull::Refuse,
        effect: "no notification channel can be added",
        remedy: "replace the channels of several tenants with one channel of the cluster",
    }
    /// The holds on cohorts, tenants and other scopes. A tenant may use at most as much capacity as remains free.
    Holds = "holds" {
        capacity: HOLDS_MAX,
        unit: "holds",
        when_full: WhenFull::Refuse,
        effect: "no further hold can be placed on the tenant with the same kind of credential",
        remedy: "lift old holds, or replace several with one that has a wider scope",
    }
    /// The legal holds that have not been lifted.
    LegalHolds = "legal_holds" {
        capacity: LEGAL_HOLDS_ACTIVE_MAX,
        unit: "legal holds",
        when_full: WhenFull::Refuse,
        effect: "no legal hold can be set",
        remedy: "lift a legal hold, or replace several with one on their tenant",
    }
    /// The erasures that are in progress.
    OpenErasures = "open_erasures" {
        capacity: ERASURES_OPEN_MAX,
        unit: "erasures",
        when_full: WhenFull::Refuse,
        effect: "no further erasure can be requested",
        remedy: "restore the unavailable nodes that the erasures are waiting for",
    }
    /// All of the control state, including the changes that some partition has yet to apply.
    Configuration = "configuration" {
        capacity: CONTROL_STATE_BYTES_MAX as usize,
        unit: "bytes",
        when_full: WhenFull::Refuse,
        effect: "nothing can be added to the configuration, but holds, erasures and revocations still work",
        remedy: "remove limits, credentials or issuers, and check that every partition has a leader",
    }
}

impl ControlTable {
    /// Returns the error message for an operation that the full table refuses.
    pub fn full_message(self) -> String {
        let TableSpec { unit, effect, remedy, .. } = self.spec();
        format!("the table `{}` is full (at most {} {unit}), so {effect}; {remedy}", self.as_str(), self.capacity())
    }
}

/// How full a table of the control state is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlTableUsage {
    /// The table.
    pub table: ControlTable,
    /// The used capacity.
    pub used: u64,
    /// The value of `used` at which the table is full.
    pub capacity: u64,
    /// The tenant whose entries are counted, if the capacity is per tenant.
    pub tenant: Option<String>,
}

impl ControlTableUsage {
    /// Returns the fill level in percent, rounded down.
    pub fn percent(&self) -> u64 {
        percent_of(self.used, self.capacity)
    }

    /// Returns the warning for `nethical status`, or `None` if the table has enough room.
    pub fn warning(&self) -> Option<String> {
        if self.percent() < WARNING_PERCENT {
            return None;
        }
        let Self { table, used, capacity, .. } = self;
        let TableSpec { unit, effect, remedy, .. } = table.spec();
        let tenant = self.tenant.as_ref().map(|name| format!(" by tenant {name}")).unwrap_or_default();
        Some(format!(
            "the table `{}` is {} % full ({used} of {capacity} {unit} used{tenant}); when it is full, {effect}; \
             {remedy}",
            table.as_str(),
            self.percent()
        ))
    }
}

fn percent_of(used: u64, capacity: u64) -> u64 {
    used.saturating_mul(100).checked_div(capacity).unwrap_or(100)
}

const _: () = {
    // At 15,000 decisions per second, a partition must still store each request id for as long as
    // SDKs retry it.
    assert!(Table::RequestIds.spec().capacity as u64 > 15_000 * CLIENT_RETRY_MS_MAX / 1_000);
    // An unreachable partition cannot report that it is full, so it must have room for all open erasures.
    // Erasures that were accepted before the table was full may each add a whole path of the key tree.
    let accepted_bytes = ERASURES_OPEN_MAX * (KEY_TREE_DEPTH as usize + 1) * 120;
    assert!(Table::SubjectKeys.spec().capacity + accepted_bytes < SNAPSHOT_BYTES_MAX);
};
