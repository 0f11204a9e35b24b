//! The correlation state of one agent, which is kept until the agent has been idle for 15 minutes.
//! It records the time of the agent's first action, its recent violations, its denials on new
//! resources, its actions in the current minute and the usual entropy of its payloads.

use super::shift::Payloads;
use super::{DecidedAction, IDLE_CELLS, Pattern, fold, mix};

/// An agent is considered to be probing once it has been denied access to this many new resources
/// in the last [`PROBE_CELLS`] minutes.
const PROBES: u16 = 4;
/// Length of the time window for detecting distributed reconnaissance, in minutes.
const PROBE_CELLS: usize = 15;
/// An agent is checked for lockstep only if it performs at least this many actions in a minute,
/// including `DISTINCT_ACTIONS_MIN` different ones. With fewer actions, identical behaviour could
/// be a coincidence.
const STEPS_MIN: u16 = 4;
const DISTINCT_ACTIONS_MIN: u32 = 3;

const _: () = assert!(IDLE_CELLS as usize >= PROBE_CELLS);

/// The correlation state of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Agent {
    /// Minute of the agent's first action.
    first: u64,
    /// Whether the agent is known from earlier activity, and must therefore not be treated as new.
    returned: bool,
    /// Minute of the agent's latest action.
    last: u64,
    /// Bit `n` is set if the agent committed a violation `n` minutes ago.
    violations: u8,
    probes: [u8; PROBE_CELLS],
    /// Sum of the hashed action fingerprints of the current minute. A sum does not depend on the
    /// order of the actions.
    sum: u64,
    steps: u16,
    /// Bitmap of the action fingerprints of the current minute. Each fingerprint sets one of the 16
    /// bits.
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

    /// Returns `true` if the agent was first seen in the last five minutes, which is the time
    /// window of [`Pattern::SybilProbing`]. An agent that returns after being idle is not new.
    pub fn is_new(&self, cell: u64) -> bool {
        !self.returned && cell < self.first + Pattern::SybilProbing.cells()
    }

    pub fn is_violating(&self) -> bool {
        self.violations & ((1 << Pattern::CoordinatedAttack.cells()) - 1) != 0
    }

    pub fn is_probing(&self) -> bool {
        self.probes.iter().map(|probes| u16::from(*probes)).sum::<u16>() >= PROBES
    }

    /// Records the entropy of the action's payload. Returns `true` if the payload is part of a
    /// sustained entropy shift.
    pub fn send(&mut self, cell: u64, seen: &DecidedAction) -> bool {
        seen.entropy.is_some_and(|entropy| self.payloads.note(cell, fold(seen.tool), entropy))
    }

    /// Returns `true` if the entropy of the agent's payloads shifted within the time window that
    /// ends at the minute `cell`. The caller passes the current minute, because the agent may have
    /// been idle since its last action.
    pub fn is_shifted(&self, cell: u64) -> bool {
        self.payloads.is_shifted(cell)
    }

    pub fn acted(&self) -> bool {
        self.steps > 0
    }

    /// Returns the agent's *signature*, which is a hash of all its actions in the current minute.
    /// Returns `None` if the actions are too few or too similar to each other.
    pub fn signature(&self) -> Option<u64> {
        (self.steps >= STEPS_MIN && self.fingerprints.count_ones() >= DISTINCT_ACTIONS_MIN).then_some(self.sum)
    }

    /// Starts the minute `cell`. Returns `false` if the agent has been idle for so long that it
    /// should be dropped.
    pub fn roll_over(&mut self, cell: u64) -> bool {
        self.violations <<= 1;
        self.probes[cell as usize % PROBE_CELLS] = 0;
        self.sum = 0;
        self.steps = 0;
        self.fingerprints = 0;
        cell < self.last + IDLE_CELLS
    }
}
