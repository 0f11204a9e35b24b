//! Finds unusual payload entropy of an agent. Keeps mean and spread for each of its most used
//! tools.
//!
//! A payload is compared only with those of the same agent and tool. Differences between tools or
//! agents are therefore no shift. A tool that is new to the agent has no usual value yet and causes
//! no shift.

use super::Pattern;

/// Tools tracked per agent: the most used ones.
const TOOLS: usize = 6;
/// Payloads of a tool before one counts as unusual, and the weight of the latest one afterwards.
const LEARNING: u8 = 12;
const WEIGHT: u8 = 32;
/// Smallest shift: half a bit, in 1/32 bit with 8 fractional bits.
const SHIFT_MIN: i32 = 16 << 8;
/// Smallest shift in mean absolute deviations.
const SPREADS: i32 = 4;
/// Number of shifts in the same direction, among the last eight payloads of a tool, that makes the
/// agent count as shifted.
const SHIFTED_MIN: u32 = 5;
/// Other uses after which an unused tool can be replaced.
const LIFE_MAX: u8 = 32;

/// One tool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct ToolBaseline {
    /// Low bits of the tool's keyed id.
    tag: u16,
    life: u8,
    count: u8,
    /// Mean and spread in 1/32 bit with 8 fractional bits.
    mean: u16,
    spread: u16,
    /// The last eight payloads: one bit for each that was above or below the usual.
    above: u8,
    below: u8,
}

/// Usual payloads of one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Payloads {
    tools: [ToolBaseline; TOOLS],
    /// Minute after the latest shifted payload of a shifted tool; 0 for none.
    shifted: u64,
}

impl Payloads {
    /// Adds a payload. True if it continues a shift.
    pub fn note(&mut self, cell: u64, tool: u64, entropy: u8) -> bool {
        let Some(tool) = self.place(tool as u16) else { return false };
        let is_shifted = tool.note(entropy);
        if is_shifted {
            self.shifted = cell + 1;
        }
        is_shifted
    }

    /// True if the agent shifted within the window.
    pub fn is_shifted(&self, cell: u64) -> bool {
        self.shifted > 0 && cell < self.shifted - 1 + Pattern::PayloadEntropyShift.cells()
    }

    /// Returns the tool's place. Without a free place, it first wears out the least used tool.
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
        // Cut large changes to the bar. A lasting change becomes usual in time, and a tool with
        // varying payloads soon gets a wide spread.
        let value = if learned { value.clamp(mean - bar, mean + bar) } else { value };
        // The first value has no deviation from itself.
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
    fn a_switch_of_one_tool_shows_after_five_payloads_in_either_direction() {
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
    fn a_new_tool_a_mixed_tool_and_single_payloads_are_no_shift() {
        let mut payloads = Payloads::default();
        assert_eq!(sent(&mut payloads, 1, [130; 30]), [false; 30]);
        assert_eq!(sent(&mut payloads, 2, [190; 30]), [false; 30], "a tool that is new to it");
        let mixed = (0..60).map(|at| if at % 3 == 0 { 190 } else { 130 });
        assert!(sent(&mut payloads, 3, mixed).iter().all(|shifted| !shifted), "now this, now that");
        let single = (0..80).map(|at| if at % 4 == 0 { 190 } else { 130 });
        assert!(sent(&mut payloads, 1, single).iter().all(|shifted| !shifted), "one in four");
        assert!(!payloads.is_shifted(100));
    }

    #[test]
    fn what_lasts_becomes_usual_and_only_the_tools_in_use_are_followed() {
        let mut payloads = Payloads::default();
        sent(&mut payloads, 1, [130; 30]);
        let after = sent(&mut payloads, 1, [190; 400]);
        assert!(after[4] && !after[399], "{:?}", after.iter().rposition(|shifted| *shifted));
        (0..10_000).for_each(|at| drop(sent(&mut payloads, 100 + at % 50, [(at % 256) as u8])));
        assert_eq!(size_of::<Payloads>(), 72);
    }
}
