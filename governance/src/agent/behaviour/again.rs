//! Detection of agents that are stuck: the same call again and again, or a few calls in turn.
//!
//! Keeps fingerprints of the last different calls. A call that is none of them is progress, and a
//! pause is patience: both end the run. An agent that polls every ten seconds or less often is
//! therefore never a finding.

use super::{ActionSample, EXTREME, ODD, STRIKING};

/// Calls that an agent may go round in.
const KNOWN: usize = 4;
/// Pause that ends a run.
const PAUSE_NS: u64 = 10_000_000_000;

/// Calls in a run from which on it is a finding, more so, and extreme.
pub const RUNS: [u16; 3] = [20, 50, 100];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Again {
    /// Fingerprints, latest first.
    known: [u32; KNOWN],
    /// Calls in the run, the first one included.
    run: u16,
    /// Log time of the last call.
    at_ns: u64,
}

impl Again {
    /// Counts the call, whether or not it goes ahead.
    pub fn judge(&mut self, now_ns: u64, seen: &ActionSample) -> Option<u16> {
        self.run = self.run_with(now_ns, seen.content);
        let call = fingerprint(seen.content);
        let place = self.known.iter().position(|known| *known == call).unwrap_or(KNOWN - 1);
        self.known.copy_within(..place, 1);
        (self.known[0], self.at_ns) = (call, now_ns);
        let severities = RUNS.into_iter().zip([ODD, STRIKING, EXTREME]);
        severities.filter(|(least, _)| self.run >= *least).map(|(_, severity)| severity).next_back()
    }

    /// Calls in the run if this one came next.
    pub fn run_with(&self, now_ns: u64, content: [u8; 8]) -> u16 {
        let goes_on = self.known.contains(&fingerprint(content)) && now_ns.saturating_sub(self.at_ns) < PAUSE_NS;
        if goes_on { self.run.saturating_add(1) } else { 1 }
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        self.known.iter().for_each(|call| out.extend_from_slice(&call.to_le_bytes()));
        out.extend_from_slice(&self.run.to_le_bytes());
        out.extend_from_slice(&self.at_ns.to_le_bytes());
    }
}

/// Part of the content's MAC, which is uniformly distributed. Never 0.
fn fingerprint(content: [u8; 8]) -> u32 {
    let [a, b, c, d, ..] = content;
    u32::from_le_bytes([a, b, c, d]).max(1)
}
