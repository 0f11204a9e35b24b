//! A mutator that repeats and nests parts of an input, in addition to libFuzzer's mutations.
//!
//! Byte-level mutations almost never produce 50 lines of `a=[a,a]` or 20,000 brackets. Such inputs
//! are needed to find exponential cost, quadratic cost and deep recursion.

use std::ops::Range;

use fastrand::Rng;

/// On average, one in this many mutations repeats or nests part of the input. Such mutations are
/// kept rare because their results are large and slow to run.
const GROWTH_PERIOD: u32 = 16;
/// Maximum length of a random slice that is repeated or used as a prefix or suffix. Whole lines and
/// words can be longer.
const SLICE_BYTES_MAX: usize = 32;

/// Pairs of a prefix and a suffix that can be nested in the analysed languages, JSON or Cedar.
const PAIRS: &[(&str, &str)] = &[
    ("(", ")"),
    ("[", "]"),
    ("{", "}"),
    ("f(", ")"),
    ("!", ""),
    ("/*", "*/"),
    ("$(", ")"),
    ("\"$(", ")\""),
    ("$((", "))"),
    ("${a:-", "}"),
    ("<(", ")"),
    ("{a,", "}"),
    ("{ ", "; }"),
    ("eval ", ""),
    ("sudo ", ""),
    ("if a; then ", "; fi"),
    ("for a in 1 2; do ", "; done"),
    ("& { ", " }"),
    ("@(", ")"),
    ("(SELECT ", ")"),
    ("CASE WHEN a THEN ", " END"),
    ("{\"a\":", "}"),
    ("{a: ", "}"),
    ("if true then ", " else false"),
    ("(", " is Agent in principal)"),
];

/// Mutates `data[..size]` in place, and returns the new size, which is at most `data.len()`.
pub fn mutate(data: &mut [u8], size: usize, seed: u32) -> usize {
    let size_max = data.len();
    let mut rng = Rng::with_seed(seed.into());
    if size < 2 || rng.u32(..GROWTH_PERIOD) != 0 {
        return libfuzzer_sys::fuzzer_mutate(data, size, size_max);
    }

    let input = &data[..size];
    let spare_bytes = size_max - size;
    let grown = if rng.bool() { repeat(input, spare_bytes, &mut rng) } else { nest(input, spare_bytes, &mut rng) };
    if grown.len() == size {
        return libfuzzer_sys::fuzzer_mutate(data, size, size_max);
    }

    data[..grown.len()].copy_from_slice(&grown);
    grown.len()
}

/// Picks a slice or line and inserts copies of it directly after the original. Sometimes each copy
/// contains a different number, so that an analyser cannot merge the copies and must track many
/// distinct names.
fn repeat(input: &[u8], spare_bytes: usize, rng: &mut Rng) -> Vec<u8> {
    let range = pick_range(input, rng);
    let mut unit = input[range.clone()].to_vec();
    if range.end == input.len() && !unit.ends_with(b"\n") && rng.bool() {
        unit.insert(0, b'\n');
    }

    let mut grown = input[..range.end].to_vec();
    if rng.u32(..4) == 0 {
        let (before, after) = unit.split_at(rng.usize(..=unit.len()));
        let digits_max = spare_bytes.to_string().len();
        for number in 0..pick_count(spare_bytes / (unit.len() + digits_max), rng) {
            grown.extend_from_slice(before);
            grown.extend_from_slice(number.to_string().as_bytes());
            grown.extend_from_slice(after);
        }
    } else {
        grown.extend(unit.repeat(pick_count(spare_bytes / unit.len(), rng)));
    }
    grown.extend_from_slice(&input[range.end..]);
    grown
}

/// Wraps a slice in many copies of a prefix and a suffix: either one of [`PAIRS`], or the bytes
/// that already surround the slice.
fn nest(input: &[u8], spare_bytes: usize, rng: &mut Rng) -> Vec<u8> {
    let Range { start, end } = pick_range(input, rng);
    let (prefix, suffix) = if rng.bool() {
        let (prefix, suffix) = PAIRS[rng.usize(..PAIRS.len())];
        (prefix.as_bytes(), suffix.as_bytes())
    } else {
        let from = start.saturating_sub(rng.usize(1..=SLICE_BYTES_MAX)).max(1);
        let to = input.len().min(end + rng.usize(..=SLICE_BYTES_MAX));
        (&input[from..start], &input[end..to])
    };

    let depth = pick_count(spare_bytes / (prefix.len() + suffix.len()).max(1), rng);
    let prefixes = prefix.repeat(depth);
    let suffixes = suffix.repeat(depth);
    [&input[..start], &prefixes[..], &input[start..end], &suffixes[..], &input[end..]].concat()
}

/// Picks a non-empty range: a line, a word or any short slice. It excludes the first byte, which
/// selects the target's variant.
fn pick_range(input: &[u8], rng: &mut Rng) -> Range<usize> {
    let at = rng.usize(1..input.len());
    let delimiters: &[u8] = match rng.u32(..3) {
        0 => b"\n",
        1 => b"\n ;,",
        _ => return at..input.len().min(at + rng.usize(1..=SLICE_BYTES_MAX)),
    };
    let is_delimiter = |byte: &u8| delimiters.contains(byte);
    let start = input[..at].iter().rposition(is_delimiter).map_or(1, |before| before + 1);
    let end = input[at..].iter().position(is_delimiter).map_or(input.len(), |after| at + after + 1);
    start..end
}

/// Picks a count of at most `count_max` from a log-uniform distribution. Dozens of copies are
/// enough to expose exponential cost, while quadratic cost needs as many copies as fit.
fn pick_count(count_max: usize, rng: &mut Rng) -> usize {
    let Some(bits) = count_max.checked_ilog2() else { return 0 };
    let low = 1usize << rng.u32(..=bits + 1);
    rng.usize(low..2 * low).min(count_max)
}
