//! Detects shifts in the entropy of an agent's payloads. It tracks the mean and the mean absolute
//! deviation of the entropy for each of the agent's most frequently used tools.
//!
//! A payload is compared only with earlier payloads of the same agent and tool, so differences
//! between tools or between agents are not reported. A tool that is new to the agent has no
//! baseline yet and cannot cause a shift.

use super::Pattern;

/// Number of tools tracked per agent. The most frequently used tools are kept.
const TOOLS: usize = 6;
/// Number of payloads that a tool's baseline needs before it detects outliers. Once the baseline
/// has `WEIGHT` payloads, each new payload has a weight of 1/`WEIGHT` in the moving average.
const LEARNING: u8 = 12;
const WEIGHT: u8 = 32;
/// Minimum distance of an outlier from the mean, which is half a bit of entropy per byte. It is
/// stored in fixed point, in units of 1/32 bit with 8 fractional bits.
const SHIFT_MIN: i32 = 16 << 8;
/// Minimum distance of an outlier from the mean, in mean absolute deviations.
const SPREADS: i32 = 4;
/// A shift is reported when this many of a tool's last eight payloads are outliers in the same
/// direction.
const SHIFTED_MIN: u32 = 5;
/// Maximum value of a tool's `life` counter, which increases with each call to the tool. A call to
/// an untracked tool decreases the lowest counter, and a tool whose counter reaches 0 is replaced.
const LIFE_MAX: u8 = 32;

/// The payload entropy baseline of one tool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct ToolBaseline {
    /// Low bits of the tool's keyed id.
    tag: u16,
    life: u8,
    count: u8,
    /// Mean and mean absolute deviation of the entropy, in units of 1/32 bit with 8 fractional
    /// bits.
    mean: u16,
    spread: u16,
    /// Outlier history of the last eight payloads, one bit per payload. `above` marks the outliers
    /// above the baseline, and `below` marks those below it.
    above: u8,
    below: u8,
}

/// The payload entropy baselines of one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Payloads {
    tools: [ToolBaseline; TOOLS],
    /// The minute of the latest entropy shift, plus one so that 0 can mean "no shift".
    shifted: u64,
}

impl Payloads {
    /// Records the entropy of a payload. Returns `true` if the payload is part of a sustained
    /// shift.
    pub fn note(&mut self, cell: u64, tool: u64, entropy: u8) -> bool {
        let Some(tool) = self.place(tool as u16) else { return false };
        let is_shifted = tool.note(entropy);
        if is_shifted {
            self.shifted = cell + 1;
        }
        is_shifted
    }

    /// Returns `true` if the agent had an entropy shift within the time window that ends at the
    /// minute `cell`.
    pub fn is_shifted(&self, cell: u64) -> bool {
        self.shifted > 0 && cell < self.shifted - 1 + Pattern::PayloadEntropyShift.cells()
    }

    /// Returns the baseline entry for a tool, allocating a free entry if necessary. If no entry is
    /// free, this decrements the `life` of the least used tool and returns `None`.
    fn place(&mut self, tag: u16) -> Option<&mut ToolBaseline> {
        let known = self.tools.iter().position(|tool| tool.life > 0 && tool.tag == tag);
        let least = || (0..TOOLS).min_by_key(|at| self.tools[*at].life).unwrap_or_default();
        let tool = &mut self.tools[known.unwrap_or_else(least)];
        if tool.life == 0 {
            *tool = ToolBaseline { tag, ..ToolBaseline::default() };
        }
        if tool.tag != tag {
            tool.life -= 1;
            return None;
        }
        tool.life = (tool.life + 1).min(LIFE_MAX);
        Some(tool)
    }
}

impl ToolBaseline {
    fn note(&mut self, entropy: u8) -> bool {
        let value = i32::from(entropy) << 8;
        let mean = i32::from(self.mean);
        let spread = i32::from(self.spread);
        let bar = (spread * SPREADS).max(SHIFT_MIN);
        let learned = self.count >= LEARNING;
        let above = learned && value > mean + bar;
        let below = learned && value < mean - bar;
        self.above = self.above << 1 | u8::from(above);
        self.below = self.below << 1 | u8::from(below);
        self.count = (self.count + 1).min(WEIGHT);
        let weight = i32::from(self.count);
        // Clamp outliers to the threshold before they update the baseline. Despite the clamp, the
        // mean eventually follows a lasting change, and the deviation grows quickly if a tool's
        // payloads vary widely.
        let value = if learned { value.clamp(mean - bar, mean + bar) } else { value };
        // The first sample has no mean to deviate from.
        let deviation = if weight == 1 { 0 } else { (value - mean).abs() };
        self.mean = (mean + (value - mean) / weight).clamp(0, i32::from(u16::MAX)) as u16;
        self.spread = (spread + (deviation - spread) / weight).clamp(0, i32::from(u16::MAX)) as u16;
        let same_way = if above { self.above } else { self.below };
        (above || below) && same_way.count_ones() >= SHIFTED_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(payloads: &mut Payloads, tool: u64, entropies: impl IntoIterator<Item = u8>) -> Vec<bool> {
        entropies.into_iter().map(|entropy| payloads.note(100, tool, entropy)).collect()
    }

    #[test]
    fn a_shift_in_either_direction_is_detected_after_five_payloads() {
        for other in [190, 40] {
            let mut payloads = Payloads::default();
            for at in 0..20u8 {
                sent(&mut payloads, 1, [135 + at % 5]);
                sent(&mut payloads, 2, [60 + at % 3]);
            }
            assert_eq!(sent(&mut payloads, 1, [other; 6]), [false, false, false, false, true, true]);
            assert!(payloads.is_shifted(109) && !payloads.is_shifted(110));
            assert_eq!(sent(&mut payloads, 2, [60; 5]), [false; 5], "the other tool has not changed");
        }
    }

    #[test]
    fn new_tools_mixed_payloads_and_isolated_outliers_are_not_shifts() {
        let mut payloads = Payloads::default();
        assert_eq!(sent(&mut payloads, 1, [130; 30]), [false; 30]);
        assert_eq!(sent(&mut payloads, 2, [190; 30]), [false; 30], "a tool that is new to it");
        let mixed = (0..60).map(|at| if at % 3 == 0 { 190 } else { 130 });
        assert!(sent(&mut payloads, 3, mixed).iter().all(|shifted| !shifted), "a tool with mixed payloads");
        let single = (0..80).map(|at| if at % 4 == 0 { 190 } else { 130 });
        assert!(sent(&mut payloads, 1, single).iter().all(|shifted| !shifted), "one in four");
        assert!(!payloads.is_shifted(100));
    }

    #[test]
    fn a_lasting_shift_becomes_the_baseline_and_the_state_has_a_fixed_size() {
        let mut payloads = Payloads::default();
        sent(&mut payloads, 1, [130; 30]);
        let after = sent(&mut payloads, 1, [190; 400]);
        assert!(after[4] && !after[399], "{:?}", after.iter().rposition(|shifted| *shifted));
        (0..10_000).for_each(|at| drop(sent(&mut payloads, 100 + at % 50, [(at % 256) as u8])));
        assert_eq!(size_of::<Payloads>(), 72);
    }
}
