//! Passing of log time: due items expire, and obsolete state is removed in small steps.

use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::AGENTS_PER_GROUP_MAX;
use nethical_protocol::sometimes;

use super::Ledger;
use crate::agent::AgentKey;
use crate::approval::ApprovalKey;
use crate::hold::ClusterHolds;
use crate::outcome::OutcomeV1;
use crate::quota::reservation::ReservationKey;

/// Agents visited per decision. More than a decision can create.
pub(super) const SWEPT_PER_DECISION: usize = 2;
/// Agents visited per tick. A tick has no other work.
const SWEPT_PER_TICK: usize = 64;
/// Agents visited per decision while there are more than the group has capacity for.
const SWEPT_IF_FULL: usize = 16;

/// An item that expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Hold on an agent.
    Agent(AgentKey),
    /// Hold on a tenant or the cluster.
    ControlHold(ControlRevision),
    /// A reservation.
    Reservation(ReservationKey),
    /// An approval. It expires, and is forgotten later.
    Approval(ApprovalKey),
}

impl Ledger {
    /// Log time of the next expiry. An idle leader must propose a `Tick` soon after it.
    pub fn next_due_ns(&self) -> Option<u64> {
        self.timers.first().map(|(due_ns, _)| *due_ns)
    }

    /// Moves log time forward to `now_ns` and expires all items due by then, in order of time. A
    /// hold ends exactly at its `until`.
    pub(super) fn advance(&mut self, now_ns: u64) {
        self.now_ns = self.now_ns.max(now_ns);
        while let Some((due_ns, timer)) = self.timers.first().copied() {
            if due_ns > self.now_ns {
                break;
            }
            self.timers.pop_first();
            sometimes!(matches!(timer, Timer::Agent(_) | Timer::ControlHold(_)), "a hold lapsed");
            sometimes!(matches!(timer, Timer::Reservation(_)), "a reservation expired");
            match timer {
                Timer::Reservation(key) => self.expire_reservation(key),
                Timer::Approval(key) => self.expire_approval(key, due_ns),
                Timer::Agent(key) => {
                    self.releases.remove(&key);
                    if let Some(agent) = self.agents.get_mut(&key) {
                        agent.release();
                        agent.last_ns = due_ns;
                    }
                }
                Timer::ControlHold(id) => {
                    self.holds.lift(id);
                }
            }
        }
        let now_ms = self.now_ms();
        self.dedup.advance(now_ms);
        self.orders.advance(now_ms);
    }

    /// Sets a timer. A time of 0 means never.
    pub(super) fn arm(&mut self, until_ns: u64, timer: Timer) {
        if until_ns != 0 {
            self.timers.insert((until_ns, timer));
        }
    }

    /// Removes a timer set by [`Ledger::arm`].
    pub(super) fn disarm(&mut self, until_ns: u64, timer: Timer) {
        self.timers.remove(&(until_ns, timer));
    }

    /// Rebuilds all timers from holds, reservations and approvals after a restore.
    pub(crate) fn rearm_all(&mut self) {
        let agents = self.agents.iter().filter_map(|(key, agent)| Some((agent.hold?.until_ns, Timer::Agent(*key))));
        let control_holds = self.holds.iter().map(|fact| (fact.until_ns, Timer::ControlHold(fact.id)));
        let reserved = self.reservations.iter().map(|(key, held)| (held.until_ns, Timer::Reservation(*key)));
        let asked = self.approvals.iter().map(|(key, known)| (known.due_ns(self.now_ns), Timer::Approval(*key)));
        self.timers =
            agents.chain(control_holds).chain(reserved).chain(asked).filter(|(until_ns, _)| *until_ns != 0).collect();
    }

    /// Ends every hold. Only the planted bug `quarantine-lost-at-failover` calls it.
    pub fn release_all(&mut self) {
        self.timers.retain(|(_, timer)| matches!(timer, Timer::Reservation(_) | Timer::Approval(_)));
        self.holds = ClusterHolds::default();
        self.releases.clear();
        for agent in self.agents.values_mut() {
            agent.release();
        }
    }

    /// Removes obsolete state. Due items have already expired.
    pub(super) fn tick(&mut self) -> OutcomeV1 {
        self.quota.sweep(self.now_ns, SWEPT_PER_TICK);
        self.sweep_agents(SWEPT_PER_TICK);
        OutcomeV1::NoEffect
    }

    /// Visits the next few agents in turn and deletes those without an important history. If there
    /// are too many agents, the tenants with most of them make space.
    pub(super) fn sweep_agents(&mut self, count: usize) {
        let is_full = self.agents.len() > AGENTS_PER_GROUP_MAX;
        let count = if is_full { count.max(SWEPT_IF_FULL) } else { count };
        let now_ns = self.now_ns;
        self.swept_to = self.agents.sweep(self.swept_to, count, |key, agent, tenants| {
            agent.is_forgettable(now_ns) || (is_full && agent.is_evictable(now_ns) && tenants.gives(key.tenant))
        });
    }
}
