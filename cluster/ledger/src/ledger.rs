//! State of one partition, and *apply*, the only way to change it. Apply is a pure function
//! of (state, entry).
//!
//! An entry contains its log time and commands. Each command gets one outcome, the same on every
//! replica. Its first execution also gets a leaf index. A refusal is an outcome. The only error is
//! an entry with rules that this release does not know. The replica must then stop, because its
//! state would otherwise differ from the others.
//!
//! No clock, no random numbers, no floats, no hash maps, no side effects. `decide` documents the
//! order of checks for a decision. Due items expire before the commands, in `expire`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use nethical_protocol::control::Placement;
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::{probe, sometimes};

use crate::agent::quarantine::QuarantineRules;
use crate::agent::release::ReleaseApprovals;
use crate::agent::risk::HistoryTerms;
use crate::agent::{AgentEntry, AgentFacts, AgentKey};
use crate::approval::Approvals;
use crate::canary::Canary;
use crate::command::{
    APPLY_VERSION, ActorKeys, CommandV1, CostV1, CountersV1, EntryV1, HeaderV1, LeaseKey, RequestKey,
};
use crate::dedup::{Dedup, DedupBounds};
use crate::delivery::Deliveries;
use crate::hold::ClusterHolds;
use crate::outcome::{ApprovalResolvedV1, OutcomeV1, SettledV1, Stale};
use crate::ownership::Ownership;
use crate::quota::band::QuotaLevel;
use crate::quota::lease::Share;
use crate::quota::reservation::Reservations;
use crate::quota::table::Limit;
use crate::quota::whole::{LimitUsageV1, TotalUsageV1};
use crate::quota::{Quota, Subject};
use crate::retention::Retention;
use crate::share::FairMap;
use crate::subject::Subjects;
use crate::taint::{Session, TaintTracker};

mod census;
mod control;
mod decide;
mod digest;
mod dry_run;
mod expire;
mod handoff;
mod judge;
mod lease;
#[cfg(test)]
mod measured;
mod orders;
mod quarantine;
mod reserve;
mod restore;
mod review;
mod rewind;
mod sealing;
mod transfer;

use expire::Timer;
use sealing::keys_outcome;

pub use dry_run::{decide_standalone, plain_command};
pub use judge::DecideRejection;
pub use restore::{EraOpened, reconcile_leases, reconcile_slots};
pub use sealing::{person_id, subject_id};

/// Leaf 0 of a new log records the opening of its era. The code that opens the log writes it.
const FIRST_LEAF: u64 = 1;

/// Policy bundle in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ActivePolicy {
    /// Control revision that activated it or changed its canary.
    pub revision: ControlRevision,
    /// SHA-256 of its text.
    pub digest: [u8; 32],
    /// Canary that decides for some agents instead.
    pub canary: Option<Canary>,
}

impl ActivePolicy {
    /// True if the canary decides for the agent.
    pub fn is_canary_for(&self, agent: KeyedId) -> bool {
        self.canary.is_some_and(|canary| canary.takes(agent))
    }
}

/// Result of one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The outcome.
    pub outcome: OutcomeV1,
    /// Index of the leaf that must record it. `None` if the outcome has no leaf.
    pub leaf_index: Option<u64>,
}

/// An expired item. It needs a leaf although no command asked for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredItem {
    /// Index of the leaf that must record it.
    pub leaf_index: u64,
    /// The item and its end.
    pub what: ExpiredKindV1,
}

/// Kinds of items that need a leaf when they expire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpiredKindV1 {
    /// A reservation.
    Reservation(SettledV1),
    /// An approval.
    Approval(ApprovalResolvedV1),
}

/// The entry needs apply rules that this release does not have. The replica must stop, because
/// other replicas may know them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the entry needs apply version {0}; this release has version {APPLY_VERSION}")]
pub struct UnknownApplyVersion(pub u16);

/// State of one partition.
///
/// Takes about 750 B per agent, 110 B per counter (up to 600 B for a rolling window) and 100 B per
/// remembered request. Tenants share the capacity for each of them ([`crate::share`]). Cloning
/// copies everything.
#[derive(Debug, Clone)]
pub struct Ledger {
    pub(crate) group: u32,
    pub(crate) now_ns: u64,
    pub(crate) next_leaf: u64,
    pub(crate) control_rev: ControlRevision,
    /// Latest control revision that set a limit or hold with a pattern of tools, or changed a
    /// tenant, which may have patterns for the homes of its agents, or a tenant's bundle.
    pub(crate) patterns_rev: ControlRevision,
    pub(crate) policy: Option<ActivePolicy>,
    pub(crate) tenants: BTreeMap<KeyedId, Placement>,
    pub(crate) holds: ClusterHolds,
    pub(crate) quarantine: QuarantineRules,
    pub(crate) quota: Quota,
    pub(crate) agents: FairMap<AgentKey, AgentEntry>,
    /// Last agent visited by the previous sweep.
    pub(crate) swept_to: Option<AgentKey>,
    pub(crate) dedup: Dedup,
    /// Executed holds and releases of agents.
    pub(crate) orders: Dedup,
    pub(crate) reservations: Reservations,
    pub(crate) approvals: Approvals,
    /// Conditions of releases.
    pub(crate) releases: BTreeMap<AgentKey, ReleaseApprovals>,
    pub(crate) subjects: Subjects,
    pub(crate) retention: Retention,
    pub(crate) origins: TaintTracker,
    pub(crate) deliveries: Deliveries,
    /// The pages so far of a copy from another partition.
    pub(crate) staged: Vec<u8>,
    pub(crate) ownership: Ownership,
    /// Items that expired since the last call of [`Ledger::take_expired`]. Not part of the state.
    lapsed: Vec<ExpiredItem>,
    /// Timers by log time. Built from the holds in `agents` and `holds`, from `reservations`
    /// and from `approvals`, and bounded like them.
    timers: BTreeSet<(u64, Timer)>,
    /// True until the first entry after restoring a snapshot. Only the planted bug `double-apply`
    /// reads it.
    pub is_behind_snapshot: bool,
}

impl Ledger {
    /// Empty ledger of a new log.
    pub fn new(group: u32) -> Self {
        Self::with_bounds(group, DedupBounds::default())
    }

    /// Like [`Ledger::new`], with other bounds for remembered requests. The bounds must be equal on
    /// all replicas.
    pub fn with_bounds(group: u32, bounds: DedupBounds) -> Self {
        Self {
            group,
            now_ns: 0,
            next_leaf: FIRST_LEAF,
            control_rev: ControlRevision(0),
            patterns_rev: ControlRevision(0),
            policy: None,
            tenants: BTreeMap::new(),
            holds: ClusterHolds::default(),
            quarantine: QuarantineRules::default(),
            quota: Quota::default(),
            agents: FairMap::default(),
            swept_to: None,
            dedup: Dedup::new(bounds),
            orders: Dedup::new(DedupBounds::for_holds()),
            reservations: Reservations::default(),
            approvals: Approvals::default(),
            releases: BTreeMap::new(),
            subjects: Subjects::default(),
            retention: Retention::default(),
            origins: TaintTracker::default(),
            deliveries: Deliveries::default(),
            staged: Vec::new(),
            ownership: Ownership::default(),
            lapsed: Vec::new(),
            timers: BTreeSet::new(),
            is_behind_snapshot: false,
        }
    }

    /// Applies an entry that the log holds under `log_term`. Returns one result per command, in
    /// order.
    ///
    /// An entry proposed in another term changes nothing, not even log time: its proposer no longer
    /// leads.
    pub fn apply_entry(&mut self, log_term: u64, entry: &EntryV1) -> Result<Vec<Applied>, UnknownApplyVersion> {
        if entry.apply_version != APPLY_VERSION {
            return Err(UnknownApplyVersion(entry.apply_version));
        }
        if entry.term != log_term && !probe::planted("older-term-accepted") {
            sometimes!(true, "an entry of another term was refused");
            let stale = Applied { outcome: OutcomeV1::Stale(Stale::Term), leaf_index: None };
            return Ok(vec![stale; entry.commands.len()]);
        }
        self.advance(entry.now_ns);
        if std::mem::take(&mut self.is_behind_snapshot) && probe::planted("double-apply") {
            let dedup = self.dedup.clone();
            let next_leaf = self.next_leaf;
            entry.commands.iter().for_each(|command| drop(self.apply(entry.now_ns, command)));
            self.dedup = dedup;
            self.next_leaf = next_leaf;
        }
        Ok(entry.commands.iter().map(|command| self.apply(entry.now_ns, command)).collect())
    }

    /// Returns the items that expired since the last call, in order. Call it after every entry:
    /// their leaves come before those of the entry's commands.
    pub fn take_expired(&mut self) -> Vec<ExpiredItem> {
        std::mem::take(&mut self.lapsed)
    }

    /// Applies one command. The caller must have checked the entry's version and term. An earlier
    /// time counts as now.
    pub fn apply(&mut self, now_ns: u64, command: &CommandV1) -> Applied {
        self.advance(now_ns);
        let outcome = match &command.header {
            HeaderV1::Decide(decide) => self.decide(decide),
            HeaderV1::ApplyControl(control) => self.apply_control(control),
            HeaderV1::PlaceHold(order) => self.add_hold(order),
            HeaderV1::LiftHold(order) => self.remove_hold(order),
            HeaderV1::Tick => self.tick(),
            HeaderV1::LeaseGrant(demand) => self.grant_lease(demand),
            HeaderV1::LeaseTake(take) => self.accept_lease(take),
            HeaderV1::LeaseReturn(lease) => self.return_lease(lease),
            HeaderV1::SettleReservation(settle) => self.settle_reservation(settle),
            HeaderV1::NoteRepeats(repeats) => self.record_repeats(repeats),
            HeaderV1::DecideApproval(response) => self.decide_approval(response),
            HeaderV1::Puncture(puncture) => keys_outcome(self.subjects.puncture(puncture)),
            HeaderV1::RotateRing(rotation) => keys_outcome(self.subjects.rotate(rotation, self.control_rev)),
            HeaderV1::Rewrap(rewrap) => keys_outcome(self.subjects.rewrap(rewrap)),
            HeaderV1::SettleErasures(past) => self.complete_erasures(past),
            HeaderV1::Transfer(step) => self.transfer(step),
            HeaderV1::MoveCursor(channel, cursor) => {
                self.deliveries.set(*channel, Some(cursor));
                OutcomeV1::NoEffect
            }
            HeaderV1::RecordNotice(notice) => match self.deliveries.admit(notice, self.now_ns) {
                true => OutcomeV1::Noticed,
                false => OutcomeV1::NoEffect,
            },
            HeaderV1::RecordReveal(reveal) => self.record_reveal(reveal),
        };
        let leaf_index = outcome.makes_leaf().then(|| {
            let leaf_index = self.next_leaf;
            self.next_leaf += u64::from(!command.is_skipped());
            self.remember(&command.header, leaf_index);
            leaf_index
        });
        Applied { outcome, leaf_index }
    }

    /// Remembers the id of an executed command that has one.
    fn remember(&mut self, header: &HeaderV1, leaf_index: u64) {
        let now_ms = self.now_ms();
        let (memory, request, actor) = match header {
            HeaderV1::Decide(decide) => (&mut self.dedup, &decide.request, &decide.actor),
            HeaderV1::PlaceHold(order) | HeaderV1::LiftHold(order) => (&mut self.orders, &order.request, &order.actor),
            _ => return,
        };
        memory.remember(actor.tenant, request, now_ms, Some(actor.slot), leaf_index);
    }

    /// Number of the group.
    pub fn group(&self) -> u32 {
        self.group
    }

    /// Log time of the last entry applied. Only [`Ledger::rewind`] decreases it.
    pub fn now_ns(&self) -> u64 {
        self.now_ns
    }

    /// Number of leaves in this log, including the opening of the era. Also the index of the next
    /// leaf.
    pub fn leaf_count(&self) -> u64 {
        self.next_leaf
    }

    /// Latest control revision applied here.
    pub fn control_revision(&self) -> ControlRevision {
        self.control_rev
    }

    /// Policy in force. Without one, nothing is decided.
    pub fn policy(&self) -> Option<ActivePolicy> {
        self.policy
    }

    /// Cursors of channels, and marks of notices.
    pub fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    /// Retention times and legal holds.
    pub fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Placement of a tenant's agents. `None` if this group does not know the tenant yet.
    pub fn tenant(&self, tenant: KeyedId) -> Option<Placement> {
        self.tenants.get(&tenant).copied()
    }

    /// Current value for `agent_version` in commands about this agent.
    pub fn agent_version(&self, actor: &ActorKeys) -> [u8; 8] {
        self.agents.get(actor).copied().unwrap_or_default().version()
    }

    /// The memory of a session.
    pub fn shown(&self, actor: &ActorKeys, session: KeyedId) -> Arc<Session> {
        // Most actions have none, and must not pay for an allocation.
        static EMPTY: LazyLock<Arc<Session>> = LazyLock::new(Arc::default);
        self.origins.of(&(*actor, session)).unwrap_or(&EMPTY).clone()
    }

    /// State of an agent's release, if it has conditions.
    pub fn release_of(&self, actor: &ActorKeys) -> Option<&ReleaseApprovals> {
        self.releases.get(actor)
    }

    /// Facts about an agent. An unknown agent has those of a new one.
    pub fn agent_view(&self, actor: &ActorKeys) -> AgentFacts {
        AgentFacts::of(self.agents.get(actor), self.now_ns)
    }

    /// Risk terms of an agent's history, at the later of `now_ns` and log time. None without a
    /// history.
    pub fn past(&self, actor: &ActorKeys, now_ns: u64) -> Option<HistoryTerms> {
        self.agents.get(actor)?.risk.past(now_ns.max(self.now_ns))
    }

    /// Usage of the limits that may bind a subject, by limit number, at the later of `now_ns` and
    /// log time. Missing key parts count as absent.
    pub fn usage(&self, subject: &Subject<'_>, now_ns: u64) -> Vec<LimitUsageV1> {
        self.with_reserved(self.quota.usage(subject, now_ns.max(self.now_ns)))
    }

    /// The counters of a tenant's own limits that are in use here, at the later of `now_ns` and log
    /// time.
    pub fn counters(&self, tenant: KeyedId, now_ns: u64) -> Vec<LimitUsageV1> {
        self.with_reserved(self.quota.counters(tenant, now_ns.max(self.now_ns)))
    }

    /// The units that live reservations hold, by limit and id of the counter's key parts.
    pub fn reserved(&self) -> BTreeMap<(LimitNumber, KeyedId), u64> {
        self.reservations.held()
    }

    fn with_reserved(&self, counters: Vec<LimitUsageV1>) -> Vec<LimitUsageV1> {
        let held = self.reserved();
        let reserved = |used: &LimitUsageV1| held.get(&(used.limit, used.key)).copied().unwrap_or(0);
        counters.into_iter().map(|used| LimitUsageV1 { reserved: reserved(&used), ..used }).collect()
    }

    /// Total use of a lease by all partitions. This group is the parent; `reported` holds the
    /// children's current counters. `None` for an unknown limit.
    pub fn whole(&self, lease: &LeaseKey, reported: &[(u32, CountersV1)], now_ns: u64) -> Option<TotalUsageV1> {
        self.quota.whole(lease, reported, now_ns.max(self.now_ns))
    }

    /// True if the tenant's request was executed, or may have been. It must then not be answered
    /// from memory.
    pub fn is_decided(&self, tenant: KeyedId, request: &RequestKey) -> bool {
        self.dedup.answer(tenant, request, self.now_ms()).is_some()
    }

    /// Returns a limit in force.
    pub fn limit(&self, number: LimitNumber) -> Option<&Limit> {
        self.quota.limits.get(number)
    }

    /// Remaining quota of a limit for an action, at the later of `now_ns` and log time. This is all
    /// that policy can see of quota.
    pub fn band(&self, number: LimitNumber, subject: &Subject<'_>, costs: &[CostV1], now_ns: u64) -> QuotaLevel {
        self.quota.band(number, subject, costs, now_ns.max(self.now_ns))
    }

    /// This group's share of a leased limit.
    pub fn share(&self, lease: &LeaseKey) -> Share {
        self.quota.leases.share(lease)
    }

    /// True if the ledger remembers the agent.
    pub fn knows(&self, agent: &AgentKey) -> bool {
        self.agents.contains_key(agent)
    }

    /// Number of agents in the ledger.
    pub fn agent_count(&self) -> usize {
        self.agents.len()
    }

    /// Number of counters.
    pub fn bucket_count(&self) -> usize {
        self.quota.buckets.len()
    }

    /// Number of remembered requests.
    pub fn remembered_count(&self) -> usize {
        self.dedup.len()
    }

    /// Age in seconds up to which request ids are recognised. Below the SDK's retry time, the node
    /// must refuse new requests.
    pub fn seconds_covered(&self) -> u64 {
        self.dedup.covered_ms(self.now_ms()) / 1_000
    }

    fn now_ms(&self) -> u64 {
        self.now_ns / 1_000_000
    }
}
