//! Finds all occurrences of many short texts: an Aho-Corasick DFA that runs over several parts of a
//! text at once.
//!
//! Each step of a DFA loads its next state, so it must wait for the step before. But the state
//! depends only on the last bytes, as many as the longest pattern has. A run can therefore begin
//! anywhere, and the processor overlaps the loads of independent runs (Mytkowicz, Musuvathi and
//! Schulte, "Data-Parallel Finite-State Machines", 2014).

use std::ops::Range;

use aho_corasick::automaton::{Automaton as _, StateID};
use aho_corasick::dfa::DFA;
use aho_corasick::{Anchored, Match};

/// Runs that advance together.
const LANES: usize = 4;
/// Bytes that are searched before their matches are handed out. Bounds their memory to 64 KiB.
const BLOCK_BYTES: usize = 4_096;

/// The end of a match in the text, and the state that knows its patterns.
type Accepted = (usize, StateID);

/// Patterns of ASCII that match in any case.
pub(super) struct Automaton {
    dfa: DFA,
    start: StateID,
}

impl Automaton {
    /// Compiles patterns, none of which is empty. They are part of the program, so this cannot fail
    /// at run time.
    pub(super) fn new(patterns: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let dfa = DFA::builder().ascii_case_insensitive(true).prefilter(false).build(patterns);
        let dfa = dfa.expect("some hundred short patterns fit an automaton");
        let start = dfa.start_state(Anchored::No).expect("the automaton was built for unanchored searches");
        Self { dfa, start }
    }

    /// All matches, overlapping ones included, in the order of their ends.
    pub(super) fn find(&self, text: &[u8]) -> impl Iterator<Item = Match> {
        let blocks = (0..text.len()).step_by(BLOCK_BYTES).map(move |from| from..text.len().min(from + BLOCK_BYTES));
        blocks.flat_map(move |block| self.search(text, block)).flat_map(move |(end, state)| {
            (0..self.dfa.match_len(state)).map(move |index| {
                let pattern = self.dfa.match_pattern(state, index);
                Match::new(pattern, end - self.dfa.pattern_len(pattern)..end)
            })
        })
    }

    /// The matches whose last byte is in a block, in order.
    fn search(&self, text: &[u8], block: Range<usize>) -> Vec<Accepted> {
        let mut accepted = Vec::new();
        let mut step = |state: &mut StateID, at: usize| {
            *state = self.dfa.next_state(Anchored::No, *state, text[at]);
            if self.dfa.is_match(*state) {
                accepted.push((at + 1, *state));
            }
        };
        let mut state = self.state_before(text, block.start);
        let mut rest = block.clone();
        let lane_bytes = block.len() / LANES;
        // A lane must be longer than the bytes that are read again to find its first state.
        if lane_bytes > self.dfa.max_pattern_len() {
            let first = |lane: usize| block.start + lane * lane_bytes;
            let mut lanes: [(StateID, usize); LANES] =
                std::array::from_fn(|lane| (self.state_before(text, first(lane)), first(lane)));
            for offset in 0..lane_bytes {
                for (state, first) in &mut lanes {
                    step(state, *first + offset);
                }
            }
            state = lanes[LANES - 1].0;
            rest.start = first(LANES);
        }
        rest.for_each(|at| step(&mut state, at));
        accepted.sort_unstable_by_key(|(end, _)| *end);
        accepted
    }

    /// The state of a run from the start of the text, before the byte at `at`.
    fn state_before(&self, text: &[u8], at: usize) -> StateID {
        let recent = &text[at.saturating_sub(self.dfa.max_pattern_len())..at];
        recent.iter().fold(self.start, |state, byte| self.dfa.next_state(Anchored::No, state, *byte))
    }
}

#[cfg(test)]
mod tests {
    use aho_corasick::{AhoCorasick, AhoCorasickKind};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lanes_find_what_one_run_finds_in_the_same_order(piece in "[abAB ]{0,70}", repeats in 1usize..200) {
            let patterns = ["a", "ab", "bab", "abab", "b a", "aabba"];
            let mut builder = AhoCorasick::builder();
            let plain = builder.ascii_case_insensitive(true).kind(Some(AhoCorasickKind::DFA)).build(patterns).unwrap();
            for text in [piece.repeat(repeats), piece] {
                let found: Vec<Match> = Automaton::new(patterns).find(text.as_bytes()).collect();
                prop_assert_eq!(found, plain.find_overlapping_iter(&text).collect::<Vec<_>>());
            }
        }
    }
}
