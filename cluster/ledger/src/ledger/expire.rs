//! Advances log time, expires the items that are due, and removes obsolete state.
//!
//! Obsolete state is removed by a *sweep*, which inspects a few table entries at a time.

use nethical_protocol::ids::ControlRevision;
use nethical_protocol::sometimes;
use nethical_protocol::tables::Table;

use super::Ledger;
use crate::agent::AgentKey;
use crate::approval::ApprovalKey;
use crate::outcome::OutcomeV1;
use crate::quota::reservation::ReservationKey;
use crate::sessions::IdleTimes;

/// Number of agents that are checked for deletion after each decision. A decision creates at most
/// one agent, so agents are checked faster than they are created.
pub(super) const SWEPT_PER_DECISION: usize = 2;
/// Number of agents that are checked for deletion on each `Tick` command. The number can be large
/// because a tick has no other work.
const SWEPT_PER_TICK: usize = 64;
/// Number of agents that are checked for deletion after each decision while the agent table is over
/// capacity.
const SWEPT_IF_FULL: usize = 16;

/// Identifies the item that a timer expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A hold on a single agent.
    Agent(AgentKey),
    /// A tenant-wide or cluster-wide hold.
    ControlHold(ControlRevision),
    /// A reservation.
    Reservation(ReservationKey),
    /// An approval. Its timer fires once to expire it, and again later to delete it.
    Approval(ApprovalKey),
}

impl Ledger {
    /// Returns the log time of the next expiry. Log time advances only with new log entries, so an
    /// idle leader must propose a `Tick` soon after that time.
    pub fn next_due_ns(&self) -> Option<u64> {
        self.timers.get_min().map(|(due_ns, _)| *due_ns)
    }

    /// Advances log time to `now_ns` and expires all items that are due by then, in chronological
    /// order. A hold expires exactly at its `until_ns`.
    pub(super) fn advance(&mut self, now_ns: u64) {
        self.now_ns = self.now_ns.max(now_ns);
        while let Some((due_ns, timer)) = self.timers.get_min().copied() {
            if due_ns > self.now_ns {
                break;
            }
            self.timers.remove_min();
            sometimes!(matches!(timer, Timer::Agent(_) | Timer::ControlHold(_)), "a hold expired");
            sometimes!(matches!(timer, Timer::Reservation(_)), "a reservation expired");
            match timer {
                Timer::Reservation(key) => self.expire_reservation(key),
                Timer::Approval(key) => self.expire_approval(key, due_ns),
                Timer::Agent(key) => {
                    self.releases.remove(&key);
                    if let Some(agent) = self.agents.get_mut(&key) {
                        agent.release_hold();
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
        self.hold_dedup.advance(now_ms);
    }

    /// Sets a timer. Does nothing if `until_ns` is 0, which means that the item never expires.
    pub(super) fn set_timer(&mut self, until_ns: u64, timer: Timer) {
        if until_ns != 0 {
            self.timers.insert((until_ns, timer));
        }
    }

    /// Removes a timer set by [`Ledger::set_timer`].
    pub(super) fn cancel_timer(&mut self, until_ns: u64, timer: Timer) {
        self.timers.remove(&(until_ns, timer));
    }

    /// Rebuilds all timers from holds, reservations and approvals after a restore.
    pub(crate) fn rebuild_timers(&mut self) {
        let agents = self.agents.iter().filter_map(|(key, agent)| Some((agent.hold?.until_ns, Timer::Agent(*key))));
        let control_holds = self.holds.iter().map(|hold| (hold.until_ns, Timer::ControlHold(hold.id)));
        let reservations =
            self.reservations.iter().map(|(key, reservation)| (reservation.until_ns, Timer::Reservation(*key)));
        let approvals =
            self.approvals.iter().map(|(key, approval)| (approval.due_ns(self.now_ns), Timer::Approval(*key)));
        self.timers = agents
            .chain(control_holds)
            .chain(reservations)
            .chain(approvals)
            .filter(|(until_ns, _)| *until_ns != 0)
            .collect();
    }

    /// Handles a `Tick` by sweeping obsolete counters, agents, sessions and targets. Items that were due
    /// have already been expired by the time this runs.
    pub(super) fn tick(&mut self) -> OutcomeV1 {
        self.sweep_counters(SWEPT_PER_TICK);
        self.sweep_agents(SWEPT_PER_TICK);
        self.sessions.sweep(self.now_ns, SWEPT_PER_TICK, IdleTimes(&self.tenants));
        self.offenders.sweep(self.now_ns, SWEPT_PER_TICK);
        self.targets.sweep(self.now_ns, SWEPT_PER_TICK);
        OutcomeV1::NoEffect
    }

    /// Visits the next `count` counters, and deletes those that are obsolete.
    pub(super) fn sweep_counters(&mut self, count: usize) {
        let idle_times = IdleTimes(&self.tenants);
        self.quota.sweep(self.now_ns, count, |session| self.sessions.has_expired(session, self.now_ns, idle_times));
    }

    /// Visits the next `count` agents in round-robin order. Deletes those that have been idle for a
    /// long time and have never had a hold, a denial or a violation. If the table is over capacity,
    /// this also evicts agents of the tenants that have the most agents.
    pub(super) fn sweep_agents(&mut self, count: usize) {
        let is_full = self.agents.len() > Table::Agents.capacity();
        let count = if is_full { count.max(SWEPT_IF_FULL) } else { count };
        let now_ns = self.now_ns;
        self.agents_swept_to = self.agents.sweep(self.agents_swept_to, count, |key, agent, tenants| {
            agent.is_forgettable(now_ns)
                || (is_full && agent.is_evictable(now_ns) && tenants.is_among_largest(key.tenant))
        });
    }
}
