//! Correlation state of one agent, kept for 15 minutes: time of its first action, violations,
//! refusals at new resources, actions of the current minute, and usual payloads.

use super::shift::Payloads;
use super::{DecidedAction, IDLE_CELLS, Pattern, fold, mix};

/// Refusals at new resources within the window after which an agent counts as probing.
const PROBES: u16 = 4;
/// Length of the reconnaissance window in minutes.
const PROBE_CELLS: usize = 15;
/// Fewest actions and different fingerprints in a minute for which equal behaviour is not a coincidence.
const STEPS_MIN: u16 = 4;
const DISTINCT_ACTIONS_MIN: u32 = 3;

const _: () = assert!(IDLE_CELLS as usize >= PROBE_CELLS);

/// One agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Agent {
    /// Minute of its first action.
    first: u64,
    /// True if the agent was known before.
    returned: bool,
    /// Minute of its latest action.
    last: u64,
    /// Bit n is set if it violated n minutes ago.
    violations: u8,
    probes: [u8; PROBE_CELLS],
    /// Sum of this minute's fingerprints, independent of their order.
    sum: u64,
    steps: u16,
    /// Set of this minute's fingerprints: one bit for each, chosen by its hash.
    fingerprints: u16,
    payloads: Payloads,
}

impl Agent {
    pub fn new(cell: u64, returned: bool) -> Self {
        Self { first: cell, returned, last: cell, ..Self::default() }
    }

    pub fn step(&mut self, cell: u64, seen: &DecidedAction) {
        self.last = cell;
        let fingerprint = seen.fingerprint();
        self.sum = self.sum.wrapping_add(mix(fingerprint));
        self.steps = self.steps.saturating_add(1);
        self.fingerprints |= 1 << (fingerprint % 16);
    }

    pub fn violate(&mut self) {
        self.violations |= 1;
    }

    pub fn probe(&mut self, cell: u64) {
        let probes = &mut self.probes[cell as usize % PROBE_CELLS];
        *probes = probes.saturating_add(1);
    }

    /// True if the agent first acted within the window for probes under many ids and was unknown
    /// before.
    pub fn is_new(&self, cell: u64) -> bool {
        !self.returned && cell < self.first + Pattern::SybilProbing.cells()
    }

    pub fn is_violating(&self) -> bool {
        self.violations & ((1 << Pattern::CoordinatedAttack.cells()) - 1) != 0
    }

    pub fn is_probing(&self) -> bool {
        self.probes.iter().map(|probes| u16::from(*probes)).sum::<u16>() >= PROBES
    }

    /// Adds its payload. True if the payload continues a shift.
    pub fn send(&mut self, cell: u64, seen: &DecidedAction) -> bool {
        seen.entropy.is_some_and(|entropy| self.payloads.note(cell, fold(seen.tool), entropy))
    }

    /// The caller passes the minute, because the agent may have been silent.
    pub fn is_shifted(&self, cell: u64) -> bool {
        self.payloads.is_shifted(cell)
    }

    pub fn acted(&self) -> bool {
        self.steps > 0
    }

    /// Identifies its actions of this minute. None if they are too few or too similar.
    pub fn signature(&self) -> Option<u64> {
        (self.steps >= STEPS_MIN && self.fingerprints.count_ones() >= DISTINCT_ACTIONS_MIN).then_some(self.sum)
    }

    /// Starts the minute `cell`. False if the agent has been silent for too long.
    pub fn roll_over(&mut self, cell: u64) -> bool {
        self.violations <<= 1;
        self.probes[cell as usize % PROBE_CELLS] = 0;
        self.sum = 0;
        self.steps = 0;
        self.fingerprints = 0;
        cell < self.last + IDLE_CELLS
    }
}
