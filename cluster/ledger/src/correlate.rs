//! Correlation of agents. Finds patterns in the combined actions of a tenant's agents that no
//! single profile shows.
//!
//! It receives every decided action once, after the decision. It decides nothing; an alarm is only
//! a hint. A node with several partitions feeds all their leaves into one sketch. The sketch counts
//! sets of agents, so the order of partitions hardly matters. It compares five patterns with their
//! usual level:
//!
//! - *Sybil probing*: new agents try the same fingerprint, and most are refused or the fingerprint
//!   itself is new.
//! - *Coordinated attack*: more agents than usual violate at once. Growth of ordinary traffic
//!   does not explain it.
//! - *Distributed reconnaissance*: several agents are each refused at many resources that are new
//!   to them.
//! - *Lockstep agents*: a minority of agents does exactly the same in one minute, and most of
//!   them again in another.
//! - *Payload entropy shift*: several agents send payloads with a different entropy than each of
//!   them usually sends with that tool.
//!
//! A fingerprint is the combination of action, kind of action and resource. The MAC of a request's content
//! cannot replace it, because the content names the agent. Payloads are not available here; leaves
//! contain their entropy (`nethical_analysis::detect::entropy`).
//!
//! The work per action is bounded by a constant. Once a minute, each agent of the last 15 minutes
//! is visited once per tenant. Integers only; no clock. Log time drives the sketch, and the same
//! leaves in the same order give the same alarms.

use std::collections::{BTreeMap, VecDeque};

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{ALARM_AGENTS_MAX, ALARMS_MAX, CORRELATE_TENANTS_MAX};

mod agents;
mod baseline;
mod distinct;
mod filter;
mod lockstep;
mod shift;
mod tenant;
mod waves;

use baseline::Excess;
use tenant::Tenant;

#[cfg(test)]
mod benign;
#[cfg(test)]
mod tests;

/// One minute, the step of all windows.
const CELL_NS: u64 = 60_000_000_000;
/// Minutes without an action after which an agent is dropped and a tenant may be evicted.
const IDLE_CELLS: u64 = 15;
/// Largest delay of a leaf in minutes. A late leaf counts as current, an older one is ignored.
const LATE_CELLS: u64 = 2;

/// Pattern of an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Pattern {
    /// The same fingerprint under many new ids.
    SybilProbing,
    /// Many agents violate at once.
    CoordinatedAttack,
    /// Many agents are refused at many resources that are new to them.
    DistributedReconnaissance,
    /// Some agents act in lockstep.
    LockstepAgents,
    /// Many agents send payloads with an unusual entropy.
    PayloadEntropyShift,
    /// The hook of a coding agent no longer asks. No leaf shows this, so a listener raises it.
    HookBypassed,
    /// An agent has tried to reach what governs it, and a built-in rule has stopped it.
    Tampering,
}

impl Pattern {
    /// All patterns.
    pub const ALL: [Pattern; 7] = [
        Pattern::SybilProbing,
        Pattern::CoordinatedAttack,
        Pattern::DistributedReconnaissance,
        Pattern::LockstepAgents,
        Pattern::PayloadEntropyShift,
        Pattern::HookBypassed,
        Pattern::Tampering,
    ];

    /// Name in answers and metrics.
    pub fn as_str(self) -> &'static str {
        [
            "sybil-probing",
            "coordinated-attack",
            "distributed-reconnaissance",
            "lockstep-agents",
            "payload-entropy-shift",
            "hook-bypassed",
            "tampering",
        ][self as usize]
    }

    /// Length of the window in seconds. An alarm is over after a window without new findings.
    pub fn window_s(self) -> u32 {
        [300, 180, 900, 600, 600, 600, 60][self as usize]
    }

    fn cells(self) -> u64 {
        u64::from(self.window_s()) / 60
    }
}

/// A decided action, as input for the correlation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecidedAction {
    /// Log time, nanoseconds since 1970.
    pub now_ns: u64,
    /// The tenant.
    pub tenant: KeyedId,
    /// The agent.
    pub agent: KeyedId,
    /// The action's name.
    pub tool: KeyedId,
    /// Position in `ActionKind::ALL`.
    pub kind: u8,
    /// The resource; none if absent.
    pub resource: KeyedId,
    /// True if the action was a violation: policy blocked it, or a finding reached
    /// [`crate::agent::risk::VIOLATION_SEVERITY_MIN`].
    pub violates: bool,
    /// Entropy of the payload in 1/32 bit, if known.
    pub entropy: Option<u8>,
}

impl DecidedAction {
    fn fingerprint(&self) -> u64 {
        mix(fold(self.tool) ^ mix(fold(self.resource) ^ u64::from(self.kind)))
    }

    /// Identifies the pair of agent and resource.
    fn touch(&self) -> u64 {
        mix(fold(self.agent) ^ mix(fold(self.resource)))
    }
}

/// A pattern found in a tenant's actions.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Alarm {
    /// Number of the alarm on this node, from 0.
    pub number: u64,
    /// Pattern of the alarm.
    pub pattern: Pattern,
    /// The tenant.
    pub tenant: KeyedId,
    /// Number of agents involved, as far as counted.
    pub agents: u64,
    /// Keyed ids of up to [`ALARM_AGENTS_MAX`] of these agents.
    pub sample: Vec<KeyedId>,
    /// 0..1000, by the distance from the usual number.
    pub severity: u16,
    /// Log time of the alarm.
    pub first_ns: u64,
    /// Log time of the latest action that belongs to the alarm.
    pub last_ns: u64,
    /// Usual number of such agents in a window.
    pub usual: u64,
    /// Number of agents that raises the alarm.
    pub needed: u64,
}

/// Finding of a tenant's state, after an action or at the end of a minute.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PatternMatch {
    pattern: Pattern,
    at_ns: u64,
    excess: Excess,
    sample: Vec<KeyedId>,
}

/// Correlation state of a node.
#[derive(Debug, Default)]
pub struct Correlator {
    tenants: BTreeMap<KeyedId, Tenant>,
    alarms: VecDeque<Alarm>,
    next_number: u64,
    newest_ns: u64,
}

impl Correlator {
    /// Processes a decided action. Returns the patterns of new alarms.
    pub fn note(&mut self, seen: &DecidedAction) -> Vec<Pattern> {
        self.newest_ns = self.newest_ns.max(seen.now_ns);
        let cell = seen.now_ns / CELL_NS;
        if !self.make_space(seen.tenant, cell) {
            return Vec::new();
        }
        let tenant = self.tenants.entry(seen.tenant).or_insert_with(|| Tenant::new(cell));
        let mut found = tenant.roll_over(cell);
        found.extend(tenant.note(seen));
        self.tell(seen.tenant, found)
    }

    /// Raises an alarm about one agent, or extends the open one. Returns the pattern if it is new.
    pub fn raise(&mut self, pattern: Pattern, tenant: KeyedId, agent: KeyedId, at_ns: u64) -> Vec<Pattern> {
        let cell = at_ns / CELL_NS;
        if !self.make_space(tenant, cell) {
            return Vec::new();
        }
        self.tenants.entry(tenant).or_insert_with(|| Tenant::new(cell));
        let excess = Excess { observed: 1, usual: 0, needed: 1, beyond: 0 };
        self.tell(tenant, vec![PatternMatch { pattern, at_ns, excess, sample: vec![agent] }])
    }

    /// Closes all minutes up to the newest log time, also for tenants without recent actions.
    pub fn catch_up(&mut self) -> Vec<Pattern> {
        let cell = self.newest_ns / CELL_NS;
        let found: Vec<_> = self.tenants.iter_mut().map(|(id, tenant)| (*id, tenant.roll_over(cell))).collect();
        found.into_iter().flat_map(|(id, found)| self.tell(id, found)).collect()
    }

    /// Alarms of one tenant or of all, oldest first.
    pub fn alarms(&self, tenant: Option<KeyedId>) -> impl Iterator<Item = &Alarm> {
        self.alarms.iter().filter(move |alarm| tenant.is_none_or(|tenant| alarm.tenant == tenant))
    }

    /// Number of agents, slots and cells visited so far. Tests compare it with the number of
    /// actions.
    pub fn work(&self) -> u64 {
        self.tenants.values().map(|tenant| tenant.work).sum()
    }

    /// Returns true if the tenant has a place. Evicts a long silent tenant if necessary.
    fn make_space(&mut self, tenant: KeyedId, cell: u64) -> bool {
        if self.tenants.len() < CORRELATE_TENANTS_MAX || self.tenants.contains_key(&tenant) {
            return true;
        }
        let silent = self.tenants.iter().min_by_key(|(_, tenant)| tenant.cell).map(|(id, tenant)| (*id, tenant.cell));
        match silent.filter(|(_, last)| last.saturating_add(IDLE_CELLS) < cell) {
            Some((id, _)) => self.tenants.remove(&id).is_some(),
            None => false,
        }
    }

    /// Creates alarms from findings, or extends the alarms that are still open.
    fn tell(&mut self, tenant: KeyedId, found: Vec<PatternMatch>) -> Vec<Pattern> {
        let mut new = Vec::new();
        for found in found {
            let pattern = found.pattern;
            let open = self.tenants.get_mut(&tenant).and_then(|state| state.last_alarm[pattern as usize]);
            match open.and_then(|number| self.open(number, &found)) {
                Some(alarm) => extend(alarm, found),
                None => {
                    self.begin(tenant, found);
                    new.push(pattern);
                }
            }
        }
        new
    }

    /// Returns an alarm that is still open at the time of the finding.
    fn open(&mut self, number: u64, found: &PatternMatch) -> Option<&mut Alarm> {
        let first = self.alarms.front()?.number;
        let alarm = self.alarms.get_mut(usize::try_from(number.checked_sub(first)?).ok()?)?;
        let until = alarm.last_ns.saturating_add(u64::from(found.pattern.window_s()) * 1_000_000_000);
        (found.at_ns <= until).then_some(alarm)
    }

    fn begin(&mut self, tenant: KeyedId, found: PatternMatch) {
        let number = self.next_number;
        self.next_number += 1;
        if let Some(state) = self.tenants.get_mut(&tenant) {
            state.last_alarm[found.pattern as usize] = Some(number);
        }
        let PatternMatch { pattern, at_ns, excess, sample } = found;
        if self.alarms.len() >= ALARMS_MAX {
            self.alarms.pop_front();
        }
        let agents = excess.observed;
        let severity = severity(&excess);
        let usual = excess.usual;
        let needed = excess.needed;
        let first_ns = at_ns;
        let last_ns = at_ns;
        self.alarms.push_back(Alarm {
            number,
            pattern,
            tenant,
            agents,
            sample,
            severity,
            first_ns,
            last_ns,
            usual,
            needed,
        });
    }
}

fn extend(alarm: &mut Alarm, found: PatternMatch) {
    alarm.last_ns = alarm.last_ns.max(found.at_ns);
    alarm.agents = alarm.agents.max(found.excess.observed);
    alarm.severity = alarm.severity.max(severity(&found.excess));
    for agent in found.sample {
        if alarm.sample.len() < ALARM_AGENTS_MAX && !alarm.sample.contains(&agent) {
            alarm.sample.push(agent);
        }
    }
}

/// Severity: 500 at the threshold, plus 100 for each octave above it, at most 1,000.
fn severity(excess: &Excess) -> u16 {
    (500 + ((u64::from(excess.beyond) * 100) >> 16)).min(1_000) as u16
}

/// Reduces a keyed id to 64 bits. It is already a keyed hash.
fn fold(id: KeyedId) -> u64 {
    let both = u128::from_be_bytes(id.0);
    mix((both >> 64) as u64 ^ (both as u64).rotate_left(32))
}

/// Finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}
