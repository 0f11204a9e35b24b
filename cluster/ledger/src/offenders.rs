//! The risk profiles and automatic holds of users and sessions.
//!
//! A violation counts against the action's user, or else its session, so that one customer cannot get
//! an agent restricted or quarantined for all others. A user or session is stored from its first
//! violation or automatic hold, and is then called an *offender*.
//!
//! A violation counts against the agent instead if the action has neither a user nor a session, or if
//! the caller is the agent itself, which could escape its history by choosing a new session id.
//!
//! A full table evicts nobody, because that would make a verdict more permissive. It blocks the
//! action that needs a new entry. Counting that action against the agent would let an anonymous
//! attacker stop all users, and an attacker with that many ids has no history to lose anyway.

use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::Verdict;
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::limits::SESSION_IDLE_S_MAX;
use nethical_protocol::probe;
use nethical_protocol::tables::Table;

use crate::agent::quarantine::RuleCounters;
use crate::agent::risk::{Assessment, RiskProfile};
use crate::agent::{AgentHold, AgentKey};
use crate::command::{DecideV1, Requester};
use crate::hold::verdict_of;
use crate::share::{FairMap, TenantOwned};

/// The lowest `leaf_index` of a hold whose audit record was discarded by a restore to an earlier point.
/// No log grows this long. Each such hold has an index of its own, because the index also identifies
/// the hold in listings.
pub const DISCARDED_LEAF_INDEX_MIN: u64 = 1 << 62;
const RETENTION_NS: u64 = SESSION_IDLE_S_MAX * 1_000_000_000;

/// The stored state of one user or session of an agent.
#[derive(Debug, Clone, Copy, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Offender {
    /// Whether this is a user rather than a session.
    pub is_user: bool,
    pub(crate) risk: RiskProfile,
    pub(crate) quarantine_counters: RuleCounters,
    /// The automatic hold, which may have expired. It has no `rule` if policy terminated the offender.
    pub(crate) hold: Option<AgentHold>,
    /// Log time of the latest action, in nanoseconds.
    pub(crate) last_action_ns: u64,
}

impl Offender {
    /// Returns the hold that is active at `now_ns`.
    pub fn hold_at(&self, now_ns: u64) -> Option<AgentHold> {
        self.hold.filter(|hold| hold.until_ns == 0 || now_ns < hold.until_ns)
    }

    /// Places or lifts the hold. Earlier violations cannot trigger another one.
    pub(crate) fn set_hold(&mut self, hold: Option<AgentHold>) {
        self.hold = hold;
        self.quarantine_counters = RuleCounters::default();
    }

    pub(crate) fn learn(&mut self, now_ns: u64, assessment: &Assessment) {
        self.risk.learn(now_ns, assessment);
        self.quarantine_counters.record_action(assessment);
    }

    /// Returns `true` if the offender has no hold and no recent violation, or is an expired session.
    fn is_obsolete(&self, now_ns: u64) -> bool {
        let is_old = |at_ns: u64| now_ns.saturating_sub(at_ns) >= RETENTION_NS;
        if self.hold_at(now_ns).is_some() {
            // A held user is kept for as long as the hold lasts, but an idle session has ended.
            return !self.is_user && is_old(self.last_action_ns);
        }
        self.risk.violations == 0 || is_old(self.risk.recent_ns[0])
    }
}

impl DecideV1 {
    /// Returns the user who answers for the action, or [`KeyedId::NONE`] if its session does. Content
    /// that the user did not write, such as a poisoned review, stops only the session that read it.
    pub(crate) fn accountable_user(&self) -> KeyedId {
        let is_prompt = self.taint_update.as_ref().is_some_and(|taint_update| taint_update.has_prompt);
        let is_external_content = self.kind == ActionKind::Observation && !is_prompt;
        if is_external_content && !self.session.is_none() { KeyedId::NONE } else { self.user }
    }

    /// Returns the key under which the action's violation or hold is stored.
    pub(crate) fn offender_key(&self) -> Requester {
        Requester::new(self.actor, self.session, self.accountable_user())
    }
}

impl TenantOwned<Offender> for Requester {
    fn tenant(&self, _: &Offender) -> KeyedId {
        self.agent.tenant
    }
}

/// All offenders of a partition.
#[derive(Debug, Clone, Default)]
pub(crate) struct OffenderTable {
    pub entries: FairMap<Requester, Offender>,
    /// The last offender that [`OffenderTable::sweep`] visited.
    pub swept_to: Option<Requester>,
}

impl OffenderTable {
    /// Returns a requester's state at `now_ns`, which is empty before its first violation. Returns
    /// `None` if its violations count against the agent.
    pub fn get(&self, requester: &Requester, is_self_reported: bool, now_ns: u64) -> Option<Offender> {
        if requester.id.is_none() || is_self_reported || probe::planted("users-share-risk") {
            return None;
        }
        let mut offender = self.entries.get(requester).copied().unwrap_or_default();
        // These holds have no timers, so an expired one is lifted when it is read.
        if offender.hold != offender.hold_at(now_ns) {
            offender.set_hold(None);
        }
        Some(offender)
    }

    /// Returns `true` if the requester is stored, or its tenant has room for it.
    pub fn has_room(&self, requester: &Requester) -> bool {
        self.entries.contains_key(requester)
            || self.entries.tenants().admits(requester.agent.tenant, Table::RiskProfiles.capacity())
    }

    /// Returns the strictest verdict of the automatic holds on an action's user and on its session. A
    /// session stays held if a user logs in to it.
    pub fn hold_verdict(&self, decide: &DecideV1, now_ns: u64) -> Verdict {
        let offenders =
            [decide.named_user, decide.session].map(|id| self.entries.get(&Requester { agent: decide.actor, id }));
        let holds = offenders.into_iter().filter_map(|offender| offender?.hold_at(now_ns));
        holds.map(|hold| verdict_of(hold.effect)).max().unwrap_or(Verdict::Allow)
    }

    /// Stores a requester's state if it has a violation or a hold, and there is room.
    pub fn put(&mut self, requester: Requester, offender: Offender) {
        if (offender.risk.violations > 0 || offender.hold.is_some()) && self.has_room(&requester) {
            self.entries.insert(requester, offender);
        }
    }

    /// Lifts the automatic holds on a user or session for all agents of a tenant.
    pub fn release(&mut self, tenant: KeyedId, id: KeyedId) {
        for (requester, offender) in self.entries.iter_mut() {
            if requester.agent.tenant == tenant && requester.id == id {
                offender.set_hold(None);
            }
        }
    }

    /// Visits the next `count` offenders in round-robin order, and deletes the obsolete ones.
    pub fn sweep(&mut self, now_ns: u64, count: usize) {
        self.swept_to = self.entries.sweep(self.swept_to, count, |_, offender, _| offender.is_obsolete(now_ns));
    }

    /// Removes and returns the offenders of the agents that `is_moved` selects. `source` is this
    /// partition, whose audit log keeps the records of their holds.
    pub fn split_off(&mut self, is_moved: impl Fn(&AgentKey) -> bool, source: GroupId) -> Self {
        let moved: Vec<Requester> = self.entries.keys().filter(|key| is_moved(&key.agent)).copied().collect();
        let mut part = Self::default();
        for requester in moved {
            let Some(mut offender) = self.entries.remove(&requester) else { continue };
            if let Some(hold) = &mut offender.hold {
                hold.group.get_or_insert(source);
            }
            part.entries.insert(requester, offender);
        }
        part
    }

    /// Clamps the times of past events after log time has been set back to `now_ns`.
    pub fn rewind(&mut self, now_ns: u64) {
        for offender in self.entries.values_mut() {
            offender.last_action_ns = offender.last_action_ns.min(now_ns);
            offender.risk.rewind(now_ns);
        }
    }
}
