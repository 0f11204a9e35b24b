//! Classes of bytes as tables, for the loops that read every byte of a text.
//!
//! A chain of comparisons branches between letters, digits and spaces, which the processor cannot
//! predict. A table costs one load, and the only branch is the rare one that ends the loop.

use std::ops::RangeInclusive;

/// A set of bytes.
pub(crate) struct ByteSet([bool; 256]);

impl ByteSet {
    /// The set of these ranges and these single bytes.
    pub(crate) const fn new(ranges: &[RangeInclusive<u8>], singles: &[u8]) -> Self {
        let mut table = [false; 256];
        let mut at = 0;
        while at < ranges.len() {
            let mut byte = *ranges[at].start() as usize;
            while byte <= *ranges[at].end() as usize {
                table[byte] = true;
                byte += 1;
            }
            at += 1;
        }
        at = 0;
        while at < singles.len() {
            table[singles[at] as usize] = true;
            at += 1;
        }
        Self(table)
    }

    /// True if the byte is in the set.
    #[inline]
    pub(crate) fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte)]
    }

    /// Position of the first byte of a text that is in the set.
    pub(crate) fn find(&self, text: &[u8]) -> Option<usize> {
        text.iter().position(|byte| self.has(*byte))
    }

    /// Number of bytes at the start of a text that are in the set.
    pub(crate) fn span(&self, text: &[u8]) -> usize {
        text.iter().position(|byte| !self.has(*byte)).unwrap_or(text.len())
    }

    /// Start of the first run of at least `length` bytes of the set. `length` must not be 0.
    pub(crate) fn find_run(&self, text: &[u8], length: usize) -> Option<usize> {
        let mut run = 0usize;
        let last = text.iter().position(|byte| {
            // The mask has all bits or none, so the end of a word costs no branch.
            run = run.wrapping_add(1) & usize::from(self.has(*byte)).wrapping_neg();
            run == length
        })?;
        Some(last + 1 - length)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    static SET: ByteSet = ByteSet::new(&[b'a'..=b'c', 0xfe..=0xff], b"_");

    #[test]
    fn a_set_has_its_ranges_with_both_ends_and_its_single_bytes() {
        assert_eq!((0..=255).filter(|byte| SET.has(*byte)).collect::<Vec<u8>>(), b"_abc\xfe\xff");
        assert_eq!((SET.find(b"xya"), SET.find(b"xy")), (Some(2), None));
        assert_eq!((SET.span(b"ab c"), SET.span(b"ab")), (2, 2));
    }

    proptest! {
        #[test]
        fn the_first_long_run_is_found(text in "[ab_ ]{0,40}", length in 1usize..8) {
            let first = text.as_bytes().windows(length).position(|window| !window.contains(&b' '));
            prop_assert_eq!(SET.find_run(text.as_bytes(), length), first);
        }
    }
}
