//! Commands with which operators place and lift holds on single agents.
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
use crate::agent::release_hold::ReleaseApprovals;
use crate::agent::{AgentEntry, AgentHold, AgentKey, AgentStateSummary};
use crate::command::{HoldCommandV1, Requester};
use crate::offenders::Offender;
use crate::outcome::{OutcomeV1, Stale};

impl Ledger {
    /// Places a hold, which quarantines or restricts the agent depending on its effect. The tenant
    /// does not have to be known to this partition, so a hold never has to wait for configuration
    /// updates to arrive.
    pub(super) fn add_hold(&mut self, command: &HoldCommandV1) -> OutcomeV1 {
        if !self.owns(command.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        match self.hold_dedup.check(command.actor.tenant, &command.request, self.now_ms()) {
            // A request that is too old to deduplicate is still executed. Placing a hold twice is
            // harmless, whereas refusing it would leave the agent running.
            None | Some(OutcomeV1::TooOld { .. }) => {}
            Some(dedup_outcome) => return dedup_outcome,
        }
        // The tenant's settings may have changed since the command was built. If this partition
        // does not know the agent, the agent may now belong to another home.
        if command.control_rev < self.patterns_rev && !self.has_agent(&command.actor) {
            return OutcomeV1::Stale(Stale::Patterns);
        }
        if let Err(stale) = self.use_agent_key(&command.actor, command.encryption.as_ref()) {
            return OutcomeV1::Stale(stale);
        }

        let key = command.actor;
        let mut agent = self.agents.get(&key).copied().unwrap_or_default();
        let until_ns = if command.ttl_ns == 0 { 0 } else { self.now_ns.saturating_add(command.ttl_ns) };
        let requested_hold =
            AgentHold { effect: command.effect, until_ns, leaf_index: self.next_leaf, group: None, rule: None };
        let hold = self.merged_hold(&key, agent.hold, requested_hold, command.authority);
        let release = ReleaseApprovals::new(command);

        // A terminated agent gets no hold, but the command can still add release conditions.
        let is_terminated = agent.status == AgentStatus::Terminated;
        if !is_terminated || release.is_some() {
            self.store_release_conditions(&key, release, command.authority);
        }
        if !is_terminated {
            if let Some(old) = agent.hold {
                self.cancel_timer(old.until_ns, Timer::Agent(key));
            }
            agent.place_hold(hold);
            agent.last_ns = self.now_ns;
            self.set_timer(hold.until_ns, Timer::Agent(key));
            self.agents.insert(key, agent);
        }
        self.hold_changed_outcome(&key, &agent)
    }

    /// Returns the hold that results from placing `new`. This is normally `new` itself. If the
    /// caller cannot lift the old hold alone, the result has the stricter effect and the later
    /// expiry of the two holds.
    pub(super) fn merged_hold(
        &self,
        key: &AgentKey,
        old: Option<AgentHold>,
        new: AgentHold,
        authority: HoldAuthority,
    ) -> AgentHold {
        let is_constrained = self.releases.get(key).is_some_and(|release| release.constrains(authority));
        if !is_constrained {
            return new;
        }
        let Some(old) = old else { return new };

        let blocks = new.effect == HoldEffect::Block || old.effect == HoldEffect::Block;
        let is_permanent = new.until_ns == 0 || old.until_ns == 0;
        AgentHold {
            effect: if blocks { HoldEffect::Block } else { HoldEffect::Restrict },
            until_ns: if is_permanent { 0 } else { new.until_ns.max(old.until_ns) },
            ..new
        }
    }

    /// Stores the conditions for lifting the new hold, such as the required approvers. If the
    /// caller cannot lift the old hold alone, the new conditions are merged with those of the old
    /// hold.
    fn store_release_conditions(&mut self, key: &AgentKey, new: Option<ReleaseApprovals>, authority: HoldAuthority) {
        let conditions = match self.releases.remove(key).filter(|old| old.constrains(authority)) {
            Some(old) => Some(old.merged(new)),
            None => new,
        };
        if let Some(conditions) = conditions {
            self.releases.insert(*key, conditions);
        }
    }

    /// Releases the agent. If the release requires several approvers, this records the caller's
    /// approval and releases the agent only once enough approvers have approved.
    pub(super) fn remove_hold(&mut self, command: &HoldCommandV1) -> OutcomeV1 {
        if !self.owns(command.actor.slot) {
            return OutcomeV1::SlotElsewhere;
        }
        if let Some(dedup_outcome) = self.hold_dedup.check(command.actor.tenant, &command.request, self.now_ms()) {
            return dedup_outcome;
        }
        if let Err(stale) = self.use_agent_key(&command.actor, command.encryption.as_ref()) {
            return OutcomeV1::Stale(stale);
        }

        let key = command.actor;
        let now_ns = self.now_ns;
        let missing_approvers = self
            .releases
            .get_mut(&key)
            .map_or(0, |release| release.record_approval(command.approver, command.authority));
        let Some(agent) = self.agents.get_mut(&key) else {
            return self.hold_changed_outcome(&key, &AgentEntry::default());
        };
        if missing_approvers > 0 {
            return OutcomeV1::HoldChanged { status: agent.status, epoch: agent.epoch, missing_approvers };
        }

        let lifted = agent.release_hold();
        let is_reinstated = agent.reinstate();
        if lifted.is_some() || is_reinstated {
            agent.last_ns = now_ns;
        }
        let agent = *agent;
        self.releases.remove(&key);
        if let Some(hold) = lifted {
            self.cancel_timer(hold.until_ns, Timer::Agent(key));
        }
        self.hold_changed_outcome(&key, &agent)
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
    pub fn agents_after(&self, after: Option<AgentKey>, count: usize) -> Vec<(AgentKey, AgentStateSummary)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let agents = self.agents.range((start, Bound::Unbounded)).take(count);
        agents.map(|(key, agent)| (*key, AgentStateSummary::with_overall_risk(Some(agent), self.now_ns))).collect()
    }

    /// Returns `true` if this hold command has already been executed.
    pub fn is_duplicate_request(&self, command: &HoldCommandV1) -> bool {
        let dedup_outcome = self.hold_dedup.check(command.actor.tenant, &command.request, command.request.issued_at_ms);
        matches!(dedup_outcome, Some(OutcomeV1::Duplicate { .. }))
    }

    fn hold_changed_outcome(&self, key: &AgentKey, agent: &AgentEntry) -> OutcomeV1 {
        let missing_approvers = self.releases.get(key).map_or(0, ReleaseApprovals::missing);
        OutcomeV1::HoldChanged { status: agent.status, epoch: agent.epoch, missing_approvers }
    }
}
