//! Commands with which operators place and lift holds on single agents. A *hold* is the kill
//! switch: it blocks or restricts the agent's actions until it is lifted or expires.
//!
//! Every command to place or lift a hold gets an audit leaf, even if it changes nothing. A new hold
//! replaces the existing hold, whether it is weaker or stronger. However, a caller who is not
//! allowed to lift the existing hold alone can only strengthen it. Otherwise a caller could bypass
//! the required approvers by placing a weaker hold, or a tenant could override a hold placed by a
//! cluster-wide administrator.
//!
//! Placing a hold on an unknown agent creates the agent's entry, so that the hold applies from the
//! agent's first action. Releasing a terminated agent always requires several approvers.
//!
//! These commands have their own deduplication table. A flood of requests from agents therefore
//! cannot evict the records of these commands, or cause the commands to be refused.

use std::ops::Bound;

use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::settings::quarantine::HoldEffect;

use super::Ledger;
use super::expire::Timer;
use crate::agent::release::ReleaseApprovals;
use crate::agent::{AgentEntry, AgentFacts, AgentHold, AgentKey};
use crate::command::{HoldCommandV1, Requester};
use crate::offenders::Offender;
use crate::outcome::{OutcomeV1, Stale};

impl Ledger {
    /// Places a hold, which quarantines or restricts the agent depending on its effect. The tenant
    /// does not have to be known to this partition, so a hold never has to wait for configuration
    /// updates to arrive.
    pub(super) fn add_hold(&mut self, order: &HoldCommandV1) -> OutcomeV1 {
        if !self.owns(order.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        match self.orders.answer(order.actor.tenant, &order.request, self.now_ms()) {
            // A request that is too old to deduplicate is still executed. Placing a hold twice is
            // harmless, whereas refusing it would leave the agent running.
            None | Some(OutcomeV1::TooOld { .. }) => {}
            Some(answer) => return answer,
        }
        // The tenant's settings may have changed since the command was built. If this partition
        // does not know the agent, the agent may now belong to another home (set of partitions).
        if order.control_rev < self.patterns_rev && !self.knows(&order.actor) {
            return OutcomeV1::Stale(Stale::Patterns);
        }
        if let Err(stale) = self.use_agent_key(&order.actor, order.sealing.as_ref()) {
            return OutcomeV1::Stale(stale);
        }
        let key = order.actor;
        let mut agent = self.agents.get(&key).copied().unwrap_or_default();
        let until_ns = if order.ttl_ns == 0 { 0 } else { self.now_ns.saturating_add(order.ttl_ns) };
        let new = AgentHold { effect: order.effect, until_ns, leaf_index: self.next_leaf, group: None, rule: None };
        let hold = self.merged_hold(&key, agent.hold, new, order.authority);
        let release = ReleaseApprovals::new(order);
        if agent.status != AgentStatus::Terminated || release.is_some() {
            self.guard(&key, release, order.authority);
        }
        if agent.status != AgentStatus::Terminated {
            if let Some(old) = agent.hold {
                self.disarm(old.until_ns, Timer::Agent(key));
            }
            agent.place(hold);
            agent.last_ns = self.now_ns;
            self.arm(hold.until_ns, Timer::Agent(key));
            self.agents.insert(key, agent);
        }
        self.changed(&key, &agent)
    }

    /// Returns the hold that results from placing `new`. This is normally `new` itself. If the
    /// caller cannot lift the old hold alone, the result has the stricter effect and the later
    /// expiry of the two holds.
    pub(super) fn merged_hold(
        &self,
        key: &AgentKey,
        old: Option<AgentHold>,
        new: AgentHold,
        by: HoldAuthority,
    ) -> AgentHold {
        let is_bound = self.releases.get(key).is_some_and(|release| release.binds(by));
        let Some(old) = old.filter(|_| is_bound) else { return new };
        let blocks = new.effect == HoldEffect::Block || old.effect == HoldEffect::Block;
        let is_endless = new.until_ns == 0 || old.until_ns == 0;
        AgentHold {
            effect: if blocks { HoldEffect::Block } else { HoldEffect::Restrict },
            until_ns: if is_endless { 0 } else { new.until_ns.max(old.until_ns) },
            ..new
        }
    }

    /// Stores the conditions for lifting the new hold, such as the required approvers. If the
    /// caller cannot lift the old hold alone, the new conditions are merged with those of the old
    /// hold.
    fn guard(&mut self, key: &AgentKey, new: Option<ReleaseApprovals>, by: HoldAuthority) {
        let guard = match self.releases.remove(key).filter(|old| old.binds(by)) {
            Some(old) => Some(old.merged(new)),
            None => new,
        };
        if let Some(guard) = guard {
            self.releases.insert(*key, guard);
        }
    }

    /// Releases the agent. If the release requires several approvers, this records the caller's
    /// approval and releases the agent only once enough approvers have approved.
    pub(super) fn remove_hold(&mut self, order: &HoldCommandV1) -> OutcomeV1 {
        if !self.owns(order.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        if let Some(answer) = self.orders.answer(order.actor.tenant, &order.request, self.now_ms()) {
            return answer;
        }
        if let Err(stale) = self.use_agent_key(&order.actor, order.sealing.as_ref()) {
            return OutcomeV1::Stale(stale);
        }
        let key = order.actor;
        let now_ns = self.now_ns;
        let missing = self.releases.get_mut(&key).map_or(0, |release| release.say(order.approver, order.authority));
        let Some(agent) = self.agents.get_mut(&key) else { return self.changed(&key, &AgentEntry::default()) };
        if missing > 0 {
            return OutcomeV1::HoldChanged { status: agent.status, epoch: agent.epoch, missing };
        }
        let lifted = agent.release();
        let is_back = agent.reinstate();
        if lifted.is_some() || is_back {
            agent.last_ns = now_ns;
        }
        let agent = *agent;
        self.releases.remove(&key);
        if let Some(hold) = lifted {
            self.disarm(hold.until_ns, Timer::Agent(key));
        }
        self.changed(&key, &agent)
    }

    /// Iterates over all agents that are under a hold, each with its hold and the number of
    /// approvers still needed to release the agent.
    pub fn held_agents(&self) -> impl Iterator<Item = (AgentKey, AgentHold, u8)> {
        let held = self.agents.iter().filter_map(|(key, agent)| Some((*key, agent.hold?)));
        held.map(|(key, hold)| (key, hold, self.releases.get(&key).map_or(0, ReleaseApprovals::missing)))
    }

    /// Iterates over the users and sessions that have a violation or an automatic hold.
    pub fn offenders(&self) -> impl Iterator<Item = (&Requester, &Offender)> {
        self.offenders.entries.iter()
    }

    /// Returns up to `count` agents whose keys follow `after`, in key order.
    pub fn agents_after(&self, after: Option<AgentKey>, count: usize) -> Vec<(AgentKey, AgentFacts)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let agents = self.agents.range((from, Bound::Unbounded)).take(count);
        agents.map(|(key, agent)| (*key, AgentFacts::overall(Some(agent), self.now_ns))).collect()
    }

    /// Returns `true` if this hold command has already been executed.
    pub fn is_duplicate_request(&self, order: &HoldCommandV1) -> bool {
        let answer = self.orders.answer(order.actor.tenant, &order.request, order.request.issued_at_ms);
        matches!(answer, Some(OutcomeV1::Duplicate { .. }))
    }

    fn changed(&self, key: &AgentKey, agent: &AgentEntry) -> OutcomeV1 {
        let missing = self.releases.get(key).map_or(0, ReleaseApprovals::missing);
        OutcomeV1::HoldChanged { status: agent.status, epoch: agent.epoch, missing }
    }
}
