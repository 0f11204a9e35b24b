//! Cross-agent correlation. Detects patterns in the combined actions of a tenant's agents that are
//! invisible in the profile of any single agent.
//!
//! The correlator receives every action once, after it has been decided. Its alarms are
//! informational and never affect a decision. A node has one correlator, which reads the audit
//! leaves of all partitions on that node. The correlator counts distinct agents, so the order in
//! which partitions deliver their leaves has little effect.
//!
//! An *action fingerprint* is a hash of the action's name, kind and resource. It is the same when
//! different agents perform the same action. The MAC of the request's content cannot serve this
//! purpose, because the content includes the agent's name.
//!
//! The correlator looks for five patterns, and compares the number of agents in each pattern with
//! the tenant's usual number (its *baseline*):
//!
//! - *Sybil probing*: several new agents try actions with the same fingerprint, and either most of
//!   those agents are denied or the fingerprint itself is new.
//! - *Coordinated attack*: more agents than usual commit violations at the same time, and growth in
//!   ordinary traffic does not explain the increase.
//! - *Distributed reconnaissance*: several agents are each denied access to many resources that
//!   they have not used before.
//! - *Lockstep agents*: a minority of the agents act exactly like each other for one minute, and
//!   most of that group do so a second time within ten minutes.
//! - *Payload entropy shift*: several agents send payloads whose entropy differs from that of their
//!   own earlier payloads for the same tool. The correlator has no access to payloads, but each
//!   audit leaf contains the payload's entropy (`nethical_analysis::detect::entropy`).
//!
//! The work per action is bounded by a constant. In addition, every agent that was active in the
//! last 15 minutes is visited once per minute. The correlator uses only integers, and takes the
//! time from the audit leaves instead of a clock. The same leaves in the same order therefore
//! always produce the same alarms.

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

/// Version of the saved baselines. Raise it whenever the layout or the meaning of a tenant's state changes,
/// so that nodes discard the older baselines.
pub const BASELINES_FORMAT: u32 = 1;

/// Length of a *cell*, which is one minute. The correlator's sliding time windows advance by one
/// cell at a time.
const CELL_NS: u64 = 60_000_000_000;
/// Idle time in minutes after which the correlator discards an agent's state. A tenant that has
/// been idle for this long may be evicted too.
const IDLE_CELLS: u64 = 15;
/// How late an audit leaf may arrive, in minutes. A late leaf within this limit is counted in the
/// current minute. An older leaf is ignored.
const LATE_CELLS: u64 = 2;

/// The suspicious pattern that an alarm reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Pattern {
    /// Many new agents attempt the same action.
    SybilProbing,
    /// Many agents commit violations at the same time.
    CoordinatedAttack,
    /// Many agents are denied access to many resources that they have not used before.
    DistributedReconnaissance,
    /// A group of agents acts in lockstep.
    LockstepAgents,
    /// Many agents send payloads with an unusual entropy.
    PayloadEntropyShift,
    /// A coding agent's hook has stopped requesting decisions. The correlator cannot detect this,
    /// because a request that is never sent leaves no audit record. The node calls
    /// [`Correlator::raise`] instead.
    HookBypassed,
    /// An agent tried to tamper with the controls that govern it, and a built-in rule stopped it.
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

    /// Returns the name used in API responses and metrics.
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

    /// Returns the length of the time window in which the pattern is counted, in seconds. An alarm
    /// ends when the pattern has not been detected for a full window.
    pub fn window_s(self) -> u32 {
        [300, 180, 900, 600, 600, 600, 60][self as usize]
    }

    fn cells(self) -> u64 {
        u64::from(self.window_s()) / 60
    }
}

/// The fields of a decided action that the correlator uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecidedAction {
    /// Log time in nanoseconds since the Unix epoch.
    pub now_ns: u64,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Keyed id of the agent.
    pub agent: KeyedId,
    /// Keyed id of the action's name.
    pub tool: KeyedId,
    /// Kind of the action, as an index into `ActionKind::ALL`.
    pub kind: u8,
    /// Keyed id of the resource, or [`KeyedId::NONE`] if the action has none.
    pub resource: KeyedId,
    /// Whether the action was a violation, as defined in [`crate::agent::risk`].
    pub violates: bool,
    /// Entropy of the payload in units of 1/32 bit per byte, if known.
    pub entropy: Option<u8>,
}

impl DecidedAction {
    fn fingerprint(&self) -> u64 {
        mix(fold(self.tool) ^ mix(fold(self.resource) ^ u64::from(self.kind)))
    }

    /// Returns a hash of the action's agent and resource.
    fn touch(&self) -> u64 {
        mix(fold(self.agent) ^ mix(fold(self.resource)))
    }
}

/// A report of a suspicious pattern in a tenant's actions.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Alarm {
    /// Sequence number of the alarm on this node, starting at 0.
    pub number: u64,
    /// The pattern that was detected.
    pub pattern: Pattern,
    /// Keyed id of the tenant.
    pub tenant: KeyedId,
    /// Number of involved agents counted so far.
    pub agents: u64,
    /// Keyed ids of up to [`ALARM_AGENTS_MAX`] of the involved agents.
    pub sample: Vec<KeyedId>,
    /// Severity from 0 to 1000. It grows with how far the number of involved agents exceeds the
    /// threshold.
    pub severity: u16,
    /// Log time at which the alarm was raised.
    pub first_ns: u64,
    /// Log time of the latest action that belongs to the alarm.
    pub last_ns: u64,
    /// Baseline number of agents that match the pattern in one window.
    pub usual: u64,
    /// Threshold number of agents at which the alarm is raised.
    pub needed: u64,
}

/// A pattern detected in a tenant's activity, either after an action or at the end of a minute.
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
    /// Processes a decided action, and returns the patterns of any alarms that it newly raises.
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

    /// Raises an alarm about one agent, or extends the tenant's ongoing alarm with the same
    /// pattern. Returns the pattern if the alarm is new.
    pub fn raise(&mut self, pattern: Pattern, tenant: KeyedId, agent: KeyedId, at_ns: u64) -> Vec<Pattern> {
        let cell = at_ns / CELL_NS;
        if !self.make_space(tenant, cell) {
            return Vec::new();
        }
        self.tenants.entry(tenant).or_insert_with(|| Tenant::new(cell));
        let excess = Excess { observed: 1, usual: 0, needed: 1, beyond: 0 };
        self.tell(tenant, vec![PatternMatch { pattern, at_ns, excess, sample: vec![agent] }])
    }

    /// Runs the end-of-minute checks for all tenants, including idle ones, up to the latest log
    /// time seen. Returns the patterns of any new alarms.
    pub fn catch_up(&mut self) -> Vec<Pattern> {
        let cell = self.newest_ns / CELL_NS;
        let found: Vec<_> = self.tenants.iter_mut().map(|(id, tenant)| (*id, tenant.roll_over(cell))).collect();
        found.into_iter().flat_map(|(id, found)| self.tell(id, found)).collect()
    }

    /// Iterates over the alarms of one tenant, or of all tenants if `tenant` is `None`, oldest
    /// first.
    pub fn alarms(&self, tenant: Option<KeyedId>) -> impl Iterator<Item = &Alarm> {
        self.alarms.iter().filter(move |alarm| tenant.is_none_or(|tenant| alarm.tenant == tenant))
    }

    /// Returns the ids of the tenants that the correlator tracks.
    pub fn tenants(&self) -> Vec<KeyedId> {
        self.tenants.keys().copied().collect()
    }

    /// Encodes what the correlator has learned about a tenant, in the format [`BASELINES_FORMAT`]. The result
    /// is smaller than 2 MiB.
    pub fn encode_baselines(&self, tenant: KeyedId) -> Option<Vec<u8>> {
        let saved = (tenant, self.tenants.get(&tenant)?.clone());
        rkyv::to_bytes::<rkyv::rancor::Error>(&saved).ok().map(|bytes| bytes.into_vec())
    }

    /// Creates a correlator from the output of [`Correlator::encode_baselines`] and the alarms, oldest first.
    /// The alarms may be newer than the baselines. Invalid baselines are skipped.
    pub fn restore<'a>(baselines: impl Iterator<Item = &'a [u8]>, alarms: Vec<Alarm>) -> Self {
        let decode = |bytes| rkyv::from_bytes::<(KeyedId, Tenant), rkyv::rancor::Error>(bytes).ok();
        let mut restored = Self { tenants: baselines.filter_map(decode).collect(), ..Self::default() };
        restored.tenants.values_mut().for_each(|tenant| tenant.last_alarm = Default::default());

        for alarm in alarms {
            let cell = alarm.last_ns / CELL_NS;
            if restored.make_space(alarm.tenant, cell) {
                let tenant = restored.tenants.entry(alarm.tenant).or_insert_with(|| Tenant::new(cell));
                tenant.last_alarm[alarm.pattern as usize] = Some(alarm.number);
            }
            restored.next_number = alarm.number + 1;
            restored.alarms.push_back(alarm);
        }
        restored
    }

    /// Returns the work done so far, measured as the number of actions, agents and table entries
    /// visited. Tests compare this with the number of actions to verify that the work is bounded.
    pub fn work(&self) -> u64 {
        self.tenants.values().map(|tenant| tenant.work).sum()
    }

    /// Returns `true` if the tenant is already tracked or there is capacity for it. If the table is
    /// full, this evicts a tenant that has been idle for a long time.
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

    /// Creates an alarm for each match, or extends the ongoing alarm with the same pattern. Returns
    /// the patterns of the new alarms.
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

    /// Returns the alarm with this number if it is still ongoing at the time of the match.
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

/// Returns the severity of an alarm: 500 at the threshold, plus 100 for each doubling above it, up
/// to 1,000.
fn severity(excess: &Excess) -> u16 {
    (500 + ((u64::from(excess.beyond) * 100) >> 16)).min(1_000) as u16
}

/// Reduces a keyed id to 64 bits. The id is already a keyed hash, so cheap mixing is sufficient.
fn fold(id: KeyedId) -> u64 {
    let both = u128::from_be_bytes(id.0);
    mix((both >> 64) as u64 ^ (both as u64).rotate_left(32))
}

/// Mixes the bits of `x` with the finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}
