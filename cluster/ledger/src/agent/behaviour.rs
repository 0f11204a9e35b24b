//! Detection of unusual behaviour: a bounded integer profile of each agent, kept by apply.
//!
//! Checks on every action: a new pair of tool and resource; a higher or rising pace; a larger or
//! growing payload; a changed mix of tools; data under a label sent outside; the same calls again
//! and again.
//! [`Behaviour::judge`] returns the findings and counts the action. [`Behaviour::learn`] adds the
//! action to the profile. Apply calls it only for actions that went ahead, so that denied traffic
//! teaches nothing.
//!
//! An anomaly is unusual, not wrong. Its severity stays below that of a violation. It raises the
//! risk of its own action, and rules of automatic quarantine may use it. Exfiltration is a
//! violation. Policy does not see these findings: the profile changes with every action, and
//! policy's input must not (ARCHITECTURE 6). No floats, no clock. The arithmetic cannot overflow
//! with any snapshot.

use nethical_protocol::action::ActionKind;
use nethical_protocol::ids::KeyedId;

use crate::agent::risk::VIOLATION_SEVERITY_MIN;
use crate::command::{ActionFactsV1, DetectionV1};

mod labels;
mod mix;
mod novelty;
mod pace;
mod size;
pub mod stats;

use labels::LabelFlow;
use mix::ToolMix;
use novelty::Novelty;
use pace::RateProfile;
use size::Sizes;

#[cfg(test)]
pub(crate) mod tests;

pub use labels::{LABELS, SENSITIVE, label_bits};

/// A pair of tool and resource that is new to the agent.
pub const NOVELTY: u8 = 128;
/// More actions at once than usual.
pub const RATE: u8 = 129;
/// The pace doubled twice in a row, from one ten-second window to the next.
pub const ACCELERATION: u8 = 130;
/// A payload much larger than usual for this kind of action.
pub const SIZE: u8 = 131;
/// Payloads that have grown and stay larger.
pub const GROWTH: u8 = 132;
/// A different mix of tools than usual.
pub const DRIFT: u8 = 133;
/// An action that sends data outside after its session has read data under a sensitive label.
pub const EXFILTRATION: u8 = 134;
/// The same calls again and again, without a pause and without another one.
pub const REPETITION: u8 = 135;

/// Names by number, starting at [`NOVELTY`]. Leaves contain the numbers and names, so they never
/// change; new ones are appended. Lower numbers belong to `nethical_analysis::detect`.
pub const NAMES: [&str; 8] =
    ["novelty", "rate", "acceleration", "size", "growth", "drift", "exfiltration", "repetition"];

/// Severity of a slightly unusual anomaly.
const LOW_SEVERITY: u16 = 150;
/// Severity of a clearly unusual anomaly.
const MEDIUM_SEVERITY: u16 = 200;
/// Severity of an extreme anomaly.
const EXTREME: u16 = 240;
/// Severity of exfiltration.
const EXFILTRATION_SEVERITY: u16 = 700;

const _: () = assert!(LOW_SEVERITY < MEDIUM_SEVERITY && MEDIUM_SEVERITY < EXTREME && EXTREME < VIOLATION_SEVERITY_MIN);
const _: () = assert!(EXFILTRATION_SEVERITY >= VIOLATION_SEVERITY_MIN);

/// Name of a behavioural finding. None for any other number.
pub fn name(detector: u8) -> Option<&'static str> {
    detector.checked_sub(NOVELTY).and_then(|position| NAMES.get(usize::from(position)).copied())
}

/// Number of a name.
pub fn number(name: &str) -> Option<u8> {
    NAMES.iter().position(|known| *known == name).map(|position| NOVELTY + position as u8)
}

/// Calls in a row from which on an agent counts as stuck, if these findings say that it is.
pub fn stuck(findings: &[DetectionV1]) -> Option<u16> {
    let is_stuck = |found: &DetectionV1| found.detector == REPETITION && found.severity >= MEDIUM_SEVERITY;
    findings.iter().any(is_stuck).then_some(RUNS[1])
}

/// The fields of an action that the profile uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActionSample {
    /// Kind of the action.
    pub kind: ActionKind,
    /// The action's name.
    pub tool: KeyedId,
    /// The resource; none if absent.
    pub resource: KeyedId,
    /// The session; none if absent.
    pub session: KeyedId,
    /// Facts that the agent's actor found in the content.
    pub facts: ActionFactsV1,
    /// MAC of everything that distinguishes the action from others.
    pub content: [u8; 8],
}

/// Profile of an agent's usual behaviour, about 460 bytes. The layout is frozen: snapshots contain
/// it as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Behaviour {
    novelty: Novelty,
    pace: RateProfile,
    sizes: Sizes,
    mix: ToolMix,
    flow: LabelFlow,
    again: RepeatRun,
}

impl Behaviour {
    /// Returns the findings for an action, sorted by number, each number once. Counts the action,
    /// but learns nothing from it.
    pub fn judge(&mut self, now_ns: u64, seen: &ActionSample) -> Vec<DetectionV1> {
        let found = [
            (NOVELTY, self.novelty.judge(seen)),
            (RATE, self.pace.judge(now_ns)),
            (ACCELERATION, self.pace.check_growth()),
            (SIZE, self.sizes.judge(seen)),
            (GROWTH, self.sizes.check_growth(seen)),
            (DRIFT, self.mix.judge()),
            (EXFILTRATION, self.flow.judge(now_ns, seen)),
            (REPETITION, self.again.judge(now_ns, seen)),
        ];
        let found = found.into_iter().filter_map(|(detector, severity)| Some((detector, severity?)));
        found.map(|(detector, severity)| DetectionV1 { detector, severity }).collect()
    }

    /// Adds an action to the profile. Call it after [`Behaviour::judge`], and only if the action
    /// went ahead.
    pub fn learn(&mut self, now_ns: u64, seen: &ActionSample) {
        self.novelty.learn(seen);
        self.pace.learn();
        self.sizes.learn(seen);
        self.mix.learn(seen);
        self.flow.learn(now_ns, seen);
    }

    /// Labels of the session at this log time, as bits of [`LABELS`].
    pub fn labels(&self, now_ns: u64, session: KeyedId) -> u16 {
        self.flow.labels(now_ns, session)
    }

    /// Calls in a row without progress, if an action with this content came next at this log time.
    pub fn run_with(&self, now_ns: u64, content: [u8; 8]) -> u16 {
        self.again.run_with(now_ns, content)
    }
}

// Detection of agents that are stuck: the same call again and again, or a few calls in turn.
//
// Keeps fingerprints of the last different calls. A call that is none of them is progress, and a
// pause is mere waiting: both end the run. An agent that polls every ten seconds or less often is
// therefore never a finding.

/// Calls that an agent may go round in.
const KNOWN: usize = 4;
/// Pause that ends a run.
const PAUSE_NS: u64 = 10_000_000_000;

/// Calls in a run from which on it is a finding, more so, and extreme.
const RUNS: [u16; 3] = [20, 50, 100];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct RepeatRun {
    /// Fingerprints, latest first.
    known: [u32; KNOWN],
    /// Calls in the run, the first one included.
    run: u16,
    /// Log time of the last call.
    at_ns: u64,
}

impl RepeatRun {
    /// Counts the call, whether or not it goes ahead.
    pub fn judge(&mut self, now_ns: u64, seen: &ActionSample) -> Option<u16> {
        self.run = self.run_with(now_ns, seen.content);
        let call = fingerprint(seen.content);
        let position = self.known.iter().position(|known| *known == call).unwrap_or(KNOWN - 1);
        self.known.copy_within(..position, 1);
        (self.known[0], self.at_ns) = (call, now_ns);
        let severities = RUNS.into_iter().zip([LOW_SEVERITY, MEDIUM_SEVERITY, EXTREME]);
        severities.filter(|(least, _)| self.run >= *least).map(|(_, severity)| severity).next_back()
    }

    /// Calls in the run if this one came next.
    pub fn run_with(&self, now_ns: u64, content: [u8; 8]) -> u16 {
        let goes_on = self.known.contains(&fingerprint(content)) && now_ns.saturating_sub(self.at_ns) < PAUSE_NS;
        if goes_on { self.run.saturating_add(1) } else { 1 }
    }
}

/// Part of the content's MAC, which is uniformly distributed. Never 0.
fn fingerprint(content: [u8; 8]) -> u32 {
    let [a, b, c, d, ..] = content;
    u32::from_le_bytes([a, b, c, d]).max(1)
}
