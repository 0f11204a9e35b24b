//! State of one agent in the ledger: status, epoch, hold, risk, behaviour, counters. At most
//! 1 KiB, in practice about 750 B.
//!
//! Only apply changes entries. An unknown agent reads as [`AgentEntry::default`]. A new agent
//! therefore has the same [`AgentEntry::version`] before and after its first entry, until something
//! worth remembering happens.

use sha2::{Digest, Sha256};

use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::settings::quarantine::HoldEffect;

use crate::agent::behaviour::Behaviour;
use crate::agent::quarantine::RuleCounters;
use crate::agent::risk::RiskProfile;
use crate::command::ActorKeys;
use crate::outcome::{RiskTier, RuleNumber};
use crate::share::TenantOwned;

pub mod behaviour;
pub mod quarantine;
pub mod release;
pub mod risk;

/// Idle time after which an agent with a clean history is forgotten (7 days).
pub const FORGET_AFTER_NS: u64 = 7 * 24 * 3_600_000_000_000;
/// Idle time after which an agent with violations or denials may make space for others (1 hour).
const EVICTABLE_AFTER_NS: u64 = 3_600_000_000_000;

/// Key of an agent in the ledger's tables: the ids that commands carry.
pub type AgentKey = ActorKeys;

impl TenantOwned<AgentEntry> for AgentKey {
    fn tenant(&self, _: &AgentEntry) -> KeyedId {
        self.tenant
    }
}

/// An agent-scoped hold in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AgentHold {
    /// Block or restrict.
    pub effect: HoldEffect,
    /// Log time at which it lapses, nanoseconds; 0 for never.
    pub until_ns: u64,
    /// Index of the leaf that placed it.
    pub leaf_index: u64,
    /// Partition whose log has that leaf, if the agent has moved since.
    pub group: Option<GroupId>,
    /// Rule that placed it; none if an operator did.
    pub rule: Option<RuleNumber>,
}

/// One agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AgentEntry {
    /// Status of the agent.
    pub status: AgentStatus,
    /// Epoch of the status. Every change of status or hold raises it.
    pub epoch: u64,
    /// The hold on the agent.
    pub hold: Option<AgentHold>,
    /// The agent's risk history.
    pub risk: RiskProfile,
    /// The agent's usual behaviour.
    pub behaviour: Behaviour,
    /// Counts for the rules of automatic quarantine.
    pub watch: RuleCounters,
    /// Actions decided.
    pub actions: u64,
    /// Of these actions, the number not allowed.
    pub denied: u64,
    /// Log time of its first decision, nanoseconds; 0 for none.
    pub first_ns: u64,
    /// Log time of its last decision or hold, nanoseconds.
    pub last_ns: u64,
    /// Number of times that the agent was shown content with new marks ([`crate::taint`]).
    pub shown: u32,
}

const _: () = assert!(size_of::<AgentKey>() + size_of::<AgentEntry>() <= 1_024, "an idle agent costs at most 1 KiB");

impl AgentEntry {
    /// Digest of the part that policy can see: status, epoch, tier, and what the agent was shown.
    /// First 8 bytes of SHA-256 over `"nethical agent version 1"`, status, epoch (little endian),
    /// tier, and the number of times that it was shown something (little endian).
    pub fn version(&self) -> [u8; 8] {
        let mut seen = *b"nethical agent version 1..............";
        seen[24] = self.status as u8;
        seen[25..33].copy_from_slice(&self.epoch.to_le_bytes());
        seen[33] = self.risk.tier() as u8;
        seen[34..38].copy_from_slice(&self.shown.to_le_bytes());
        let digest = Sha256::digest(seen);
        let mut version = [0; 8];
        version.copy_from_slice(&digest[..8]);
        version
    }

    /// Verdict on every action because of the status alone.
    pub fn status_verdict(&self) -> Verdict {
        match self.status {
            AgentStatus::Active => Verdict::Allow,
            AgentStatus::Restricted => Verdict::Restrict,
            AgentStatus::Quarantined | AgentStatus::Terminated => Verdict::Block,
        }
    }

    /// Places a hold and replaces the one in force. The caller must exclude terminated
    /// agents.
    pub(crate) fn place(&mut self, hold: AgentHold) {
        self.status = match hold.effect {
            HoldEffect::Block => AgentStatus::Quarantined,
            HoldEffect::Restrict => AgentStatus::Restricted,
        };
        self.hold = Some(hold);
        self.watch = RuleCounters::default();
        self.epoch = self.epoch.saturating_add(1);
    }

    /// Ends the hold, by release or by lapse. Returns it, or `None` if there was none.
    pub(crate) fn release(&mut self) -> Option<AgentHold> {
        let hold = self.hold.take()?;
        self.watch = RuleCounters::default();
        self.status = AgentStatus::Active;
        self.epoch = self.epoch.saturating_add(1);
        Some(hold)
    }

    /// Terminates the agent, until operators bring it back. Returns the hold that was in
    /// force.
    pub(crate) fn terminate(&mut self) -> Option<AgentHold> {
        if self.status != AgentStatus::Terminated {
            self.status = AgentStatus::Terminated;
            self.epoch = self.epoch.saturating_add(1);
        }
        self.hold.take()
    }

    /// Brings a terminated agent back. False if it was not terminated.
    pub(crate) fn reinstate(&mut self) -> bool {
        if self.status != AgentStatus::Terminated {
            return false;
        }
        self.watch = RuleCounters::default();
        self.status = AgentStatus::Active;
        self.epoch = self.epoch.saturating_add(1);
        true
    }

    /// True if the entry can be deleted without losing anything important: never held, denied or at
    /// fault, and idle for long. The usual behaviour is lost and learned again.
    pub(crate) fn is_forgettable(&self, now_ns: u64) -> bool {
        self.is_clean() && self.is_idle(FORGET_AFTER_NS, now_ns)
    }

    /// True if the entry can be deleted for others in a full table. Agents that are held or
    /// terminated stay.
    pub(crate) fn is_evictable(&self, now_ns: u64) -> bool {
        self.is_clean() || (self.status == AgentStatus::Active && self.is_idle(EVICTABLE_AFTER_NS, now_ns))
    }

    fn is_clean(&self) -> bool {
        let is_faultless = self.denied == 0 && self.risk.violations == 0 && self.risk.score == 0;
        self.status == AgentStatus::Active && self.epoch == 0 && is_faultless
    }

    fn is_idle(&self, for_ns: u64, now_ns: u64) -> bool {
        now_ns.saturating_sub(self.last_ns) >= for_ns
    }
}

/// Facts about an agent for its actor, for policy and for the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AgentFacts {
    /// False if the ledger has no entry. All other fields then have the values of a new agent.
    pub known: bool,
    /// Status of the agent.
    pub status: AgentStatus,
    /// Epoch of the status. Every change of status or hold raises it.
    pub epoch: u64,
    /// Tier of the score at its last change. Apply and policy use this one.
    pub tier: RiskTier,
    /// Score decayed to the ledger's time, 0..1000. For display. Not part of the agent's version.
    pub risk: u16,
    /// Actions decided.
    pub actions: u64,
    /// Of these actions, the number not allowed.
    pub denied: u64,
    /// Actions with violations.
    pub violations: u64,
    /// The hold on the agent.
    pub hold: Option<AgentHold>,
    /// Log time of its first decision, nanoseconds; 0 for none.
    pub first_ns: u64,
    /// Log time of its last decision or hold, nanoseconds; 0 for none.
    pub last_ns: u64,
    /// Version that a command must carry if it was evaluated with these facts.
    pub version: [u8; 8],
}

impl AgentFacts {
    pub(crate) fn of(entry: Option<&AgentEntry>, now_ns: u64) -> Self {
        let known = entry.is_some();
        let entry = entry.copied().unwrap_or_default();
        Self {
            known,
            status: entry.status,
            epoch: entry.epoch,
            tier: entry.risk.tier(),
            risk: entry.risk.decayed(now_ns),
            actions: entry.actions,
            denied: entry.denied,
            violations: entry.risk.violations,
            hold: entry.hold,
            first_ns: entry.first_ns,
            last_ns: entry.last_ns,
            version: entry.version(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_covers_status_epoch_and_tier_and_is_pinned() {
        let fresh = AgentEntry::default();
        assert_eq!(hex::encode(fresh.version()), PINNED);
        let changed = [
            AgentEntry { status: AgentStatus::Restricted, ..fresh },
            AgentEntry { epoch: 1, ..fresh },
            AgentEntry { risk: RiskProfile { score: 250, ..fresh.risk }, ..fresh },
            AgentEntry { shown: 1, ..fresh },
        ];
        for entry in changed {
            assert_ne!(entry.version(), fresh.version(), "{entry:?}");
        }
        let unseen = AgentEntry { actions: 9, denied: 3, risk: RiskProfile { score: 249, ..fresh.risk }, ..fresh };
        assert_eq!(unseen.version(), fresh.version());
    }

    /// Nodes of different releases compare versions. A change here needs a new apply version.
    const PINNED: &str = "1e0758e08318ee78";

    #[test]
    fn only_an_agent_without_a_past_is_forgotten() {
        let fresh = AgentEntry { actions: 5, ..AgentEntry::default() };
        assert!(!fresh.is_forgettable(FORGET_AFTER_NS - 1));
        assert!(fresh.is_forgettable(FORGET_AFTER_NS));
        assert!(!AgentEntry { denied: 1, ..fresh }.is_forgettable(u64::MAX));
        let mut released = fresh;
        released.place(AgentHold { effect: HoldEffect::Block, until_ns: 0, leaf_index: 1, group: None, rule: None });
        released.release();
        assert!(!released.is_forgettable(u64::MAX));
    }
}
