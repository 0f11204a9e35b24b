//! The correlation state of one tenant: the agents that were active in the last 15 minutes, and
//! baselines of their combined behaviour.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{ALARM_AGENTS_MAX, CORRELATE_ACTIONS_MAX, CORRELATE_AGENTS_MAX};

use super::agents::Agent;
use super::filter::Filter;
use super::lockstep::Lockstep;
use super::waves::Waves;
use super::{CELL_NS, DecidedAction, IDLE_CELLS, LATE_CELLS, Pattern, PatternMatch, fold};
use crate::correlate::baseline::{Baseline, Excess};

/// This constant and the next three are the minimum numbers of agents for an alarm, one for each
/// pattern. The number of agents must also exceed the baseline by `OCTAVES` doublings.
const WAVE_MIN: u64 = 6;
const ATTACK_MIN: u64 = 6;
const PROBERS_MIN: u64 = 5;
const SHIFTED_MIN: u64 = 5;
const OCTAVES: u32 = 2;
/// Size of the Bloom filter of previously seen agents, in 64-bit words. Each of the filter's two
/// generations takes 8 KiB and stores 6,500 agents.
const AGENTS_WORDS: usize = 1_024;
/// Size of the Bloom filter of (agent, resource) pairs, in 64-bit words. Each of the filter's two
/// generations takes 32 KiB and stores 26,000 pairs.
const TOUCHES_WORDS: usize = 4_096;
/// Number of minutes over which the volume of ordinary traffic is measured.
const BASELINE_CELLS: usize = 3;

/// The correlation state of one tenant.
#[derive(Debug, Clone, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Tenant {
    /// The current minute, counted from the Unix epoch.
    pub cell: u64,
    /// Sequence number of the latest alarm for each pattern.
    pub last_alarm: [Option<u64>; Pattern::ALL.len()],
    /// The work done so far, measured as the number of actions, agents and table entries visited.
    pub work: u64,
    /// For each pattern, the earliest minute in which `found` may scan the agents again. This
    /// limits the scan, which collects an alarm's sample of agents, to once per minute.
    named: [u64; Pattern::ALL.len()],
    #[rkyv(with = rkyv::with::AsVec)]
    agents: BTreeMap<KeyedId, Agent>,
    /// Agents that were active earlier but have been dropped for being idle.
    gone: Filter<AGENTS_WORDS>,
    /// The (agent, resource) pairs seen so far.
    touches: Filter<TOUCHES_WORDS>,
    waves: Waves,
    lockstep: Lockstep,
    violators: u64,
    probers: u64,
    shifted: u64,
    /// Number of actions that were not violations, in each of the last [`BASELINE_CELLS`] minutes.
    /// The current minute comes first.
    calm: [u64; BASELINE_CELLS],
    usual_wave: Baseline,
    usual_violators: Baseline,
    usual_probers: Baseline,
    usual_calm: Baseline,
    usual_shifted: Baseline,
}

impl Tenant {
    pub fn new(cell: u64) -> Self {
        Self { cell, ..Self::default() }
    }

    /// Processes an action in the current minute. Once the maximum number of agents is tracked,
    /// actions from further agents are ignored.
    pub fn note(&mut self, seen: &DecidedAction) -> Vec<PatternMatch> {
        self.work += 1;
        let cell = self.cell;
        let is_late = seen.now_ns / CELL_NS + LATE_CELLS < self.cell;
        let is_full = self.agents.len() >= CORRELATE_AGENTS_MAX && !self.agents.contains_key(&seen.agent);
        if is_late || is_full {
            return Vec::new();
        }
        // While the tenant's baseline is still being learned, no agent is treated as new.
        let gone = &self.gone;
        let is_learning = self.usual_calm.is_learning();
        let arrive = || Agent::new(cell, is_learning || gone.knows(fold(seen.agent)));
        let agent = self.agents.entry(seen.agent).or_insert_with(arrive);
        agent.step(cell, seen);
        let is_new = agent.is_new(cell);
        let was_shifted = agent.is_shifted(cell);
        let shifts = agent.send(cell, seen);
        let mut found = Vec::new();
        if seen.violates {
            self.violators += u64::from(!agent.is_violating());
            agent.violate();
            found.extend(self.attack(seen));
            found.extend(self.reconnaissance(seen));
        } else {
            self.calm[0] += 1;
            self.touches.insert(seen.touch());
        }
        match is_new {
            true => found.extend(self.wave(seen)),
            false => self.waves.record_known(seen),
        }
        if shifts {
            self.shifted += u64::from(!was_shifted);
            found.extend(self.shift(seen));
        }
        found
    }

    fn shift(&mut self, seen: &DecidedAction) -> Option<PatternMatch> {
        let excess = self.usual_shifted.excess(self.shifted, SHIFTED_MIN, OCTAVES, self.growth())?;
        let cell = self.cell;
        Some(self.found(Pattern::PayloadEntropyShift, seen, excess, |agent| agent.is_shifted(cell)))
    }

    fn attack(&mut self, seen: &DecidedAction) -> Option<PatternMatch> {
        let excess = self.usual_violators.excess(self.violators, ATTACK_MIN, OCTAVES, self.growth())?;
        Some(self.found(Pattern::CoordinatedAttack, seen, excess, Agent::is_violating))
    }

    fn reconnaissance(&mut self, seen: &DecidedAction) -> Option<PatternMatch> {
        let touch = seen.touch();
        if seen.resource.is_none() || self.touches.knows(touch) {
            return None;
        }
        self.touches.insert(touch);
        let agent = self.agents.get_mut(&seen.agent)?;
        let was_probing = agent.is_probing();
        agent.probe(self.cell);
        self.probers += u64::from(!was_probing && agent.is_probing());
        let excess = self.usual_probers.excess(self.probers, PROBERS_MIN, OCTAVES, self.growth())?;
        Some(self.found(Pattern::DistributedReconnaissance, seen, excess, Agent::is_probing))
    }

    fn wave(&mut self, seen: &DecidedAction) -> Option<PatternMatch> {
        let (weight, sample) = self.waves.record_new(self.cell, seen);
        let excess = self.usual_wave.excess(weight, WAVE_MIN, OCTAVES, 0)?;
        Some(PatternMatch { pattern: Pattern::SybilProbing, at_ns: seen.now_ns, excess, sample: sample.to_vec() })
    }

    /// Returns how far the volume of violation-free traffic is above its baseline, in octaves
    /// (doublings).
    fn growth(&self) -> u32 {
        self.usual_calm.growth(self.calm.iter().sum())
    }

    /// Describes a detected pattern, with a sample of the involved agents. The sample starts with
    /// the agent of the current action, followed by the other involved agents with the smallest
    /// keyed ids. The scan for those other agents runs at most once per minute for each pattern.
    fn found(
        &mut self,
        pattern: Pattern,
        seen: &DecidedAction,
        excess: Excess,
        is_one: impl Fn(&Agent) -> bool,
    ) -> PatternMatch {
        let mut sample = vec![seen.agent];
        if std::mem::replace(&mut self.named[pattern as usize], self.cell + 1) <= self.cell {
            self.work += self.agents.len() as u64;
            let others = self.agents.iter().filter(|(id, agent)| **id != seen.agent && is_one(agent));
            sample.extend(others.map(|(id, _)| *id).take(ALARM_AGENTS_MAX - 1));
        }
        PatternMatch { pattern, at_ns: seen.now_ns, excess, sample }
    }

    /// Runs the end-of-minute checks for all minutes before the minute `cell`, and returns the
    /// patterns that they detect.
    pub fn roll_over(&mut self, cell: u64) -> Vec<PatternMatch> {
        let mut found = Vec::new();
        // After `IDLE_CELLS` minutes without actions, all time windows are empty, so any further
        // minutes can be skipped.
        let passed = cell.saturating_sub(self.cell);
        for _ in 0..passed.min(IDLE_CELLS + 1) {
            found.extend(self.close());
        }
        self.cell = self.cell.max(cell);
        found
    }

    /// Finishes the current minute.
    fn close(&mut self) -> Option<PatternMatch> {
        let acted = self.agents.values().filter(|agent| agent.acted()).count() as u64;
        self.work += (self.agents.len() + CORRELATE_ACTIONS_MAX) as u64;
        let found = if acted > 0 { self.close_active(acted) } else { None };
        self.cell += 1;
        let cell = self.cell;
        let gone = &mut self.gone;
        self.agents.retain(|id, agent| {
            let stays = agent.roll_over(cell);
            if !stays {
                gone.insert(fold(*id));
            }
            stays
        });
        self.violators = self.agents.values().filter(|agent| agent.is_violating()).count() as u64;
        self.probers = self.agents.values().filter(|agent| agent.is_probing()).count() as u64;
        self.shifted = self.agents.values().filter(|agent| agent.is_shifted(cell)).count() as u64;
        self.calm.rotate_right(1);
        self.calm[0] = 0;
        self.waves.roll_over(cell);
        found
    }

    /// Updates the baselines from a minute in which agents were active, and checks whether agents
    /// acted in lockstep during that minute.
    fn close_active(&mut self, acted: u64) -> Option<PatternMatch> {
        self.usual_wave.learn(self.waves.heaviest);
        self.usual_violators.learn(self.violators);
        self.usual_probers.learn(self.probers);
        self.usual_calm.learn(self.calm.iter().sum());
        self.usual_shifted.learn(self.shifted);
        let signed = self.agents.iter().filter_map(|(id, agent)| Some((agent.signature()?, *id))).collect();
        let (excess, sample) = self.lockstep.close(self.cell, signed, acted)?;
        let at_ns = (self.cell + 1).saturating_mul(CELL_NS);
        Some(PatternMatch { pattern: Pattern::LockstepAgents, at_ns, excess, sample })
    }
}
