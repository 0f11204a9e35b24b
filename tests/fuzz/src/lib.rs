//! The fuzzing harness, which connects a [`Target`] to libFuzzer, the checks on CPU time and
//! memory, and the custom mutator.
//!
//! See README.md for how to run the targets.

use std::path::Path;

mod actions;
#[cfg(feature = "decoders")]
mod checksums;
mod cost;
#[cfg(feature = "decoders")]
mod decoder;
#[cfg(feature = "decoders")]
mod fixtures;
mod mutator;
mod stack;
pub mod targets;

/// Environment variable that names the directory into which a target writes its seeds at startup.
const SEEDS_VARIABLE: &str = "NETHICAL_FUZZ_SEEDS";

/// A fuzz target.
pub struct Target {
    /// Maximum input size, in bytes. Larger inputs are ignored.
    bytes_max: usize,
    /// Returns the initial corpus.
    seeds: fn() -> Vec<Vec<u8>>,
    /// Runs one input. Every operation that a node would perform must be wrapped in
    /// [`cost::check`].
    run: fn(&[u8]),
}

impl Target {
    /// Installs the alternate signal stack, and writes the seeds if `NETHICAL_FUZZ_SEEDS` is set.
    /// libFuzzer calls this before it reads the corpus.
    pub fn init(&self) {
        stack::handle_overflows();

        let Some(directory) = std::env::var_os(SEEDS_VARIABLE) else { return };
        let directory = Path::new(&directory);
        std::fs::create_dir_all(directory).expect("failed to create the seed directory");
        for (number, seed) in (self.seeds)().iter().enumerate() {
            std::fs::write(directory.join(format!("seed-{number}")), seed).expect("failed to write a seed");
        }
    }

    /// Runs one input. Panics if it exceeds a cost limit.
    pub fn run(&self, input: &[u8]) {
        if input.len() <= self.bytes_max {
            (self.run)(input);
        }
    }

    /// Mutates `data[..size]` in place, and returns the new size.
    pub fn mutate(&self, data: &mut [u8], size: usize, size_max: usize, seed: u32) -> usize {
        let size_max = size_max.min(self.bytes_max);
        mutator::mutate(&mut data[..size_max], size.min(size_max), seed)
    }
}

/// Defines libFuzzer's entry points for a [`Target`].
#[macro_export]
macro_rules! entry_point {
    ($target:path) => {
        libfuzzer_sys::fuzz_target!(init: $target.init(), |input: &[u8]| $target.run(input));

        libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
            $target.mutate(data, size, size_max, seed)
        });
    };
}

/// Selects one of a target's variants by the input's first byte, and returns it with the remaining
/// bytes. `a` selects the first variant, `b` the second, and so on.
fn select<'v, 'i, T>(variants: &'v [T], input: &'i [u8]) -> Option<(&'v T, &'i [u8])> {
    let (first, rest) = input.split_first()?;
    Some((&variants[usize::from(first.wrapping_sub(b'a')) % variants.len()], rest))
}

/// Builds an input for which [`select`] returns the variant at index `variant` and the bytes
/// `rest`.
fn input_for(variant: usize, rest: &[u8]) -> Vec<u8> {
    [&[b'a' + variant as u8][..], rest].concat()
}
