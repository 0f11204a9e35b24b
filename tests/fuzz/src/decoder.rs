//! Runs targets that consist of several binary decoders. The first byte of an input selects one.

use crate::{cost, input_for, select};

/// Size of the all-zero seed of each decoder. Zeros are a valid rkyv archive of most types.
const ZERO_SEED_BYTES: usize = 512;

/// A decoder, together with the code that first uses its result.
pub struct Decoder {
    /// Description for failure messages: `decoding a leaf`.
    pub operation: &'static str,
    /// Corrects the checksums in the bytes, so that mutations reach the code behind them.
    pub seal: fn(&mut [u8]),
    /// Decodes the bytes. Returns true if they are valid.
    pub decode: fn(&[u8]) -> bool,
    /// Returns valid encodings.
    pub samples: fn() -> Vec<Vec<u8>>,
}

/// The [`Decoder::seal`] of bytes without a checksum.
pub fn unsealed(_: &mut [u8]) {}

/// Runs the decoder that the input selects.
pub fn run(decoders: &[Decoder], input: &[u8]) {
    let Some((decoder, bytes)) = select(decoders, input) else { return };
    let mut bytes = bytes.to_vec();
    (decoder.seal)(&mut bytes);
    cost::check(decoder.operation, bytes.len(), || (decoder.decode)(&bytes));
}

/// Builds the seeds. Panics if a sealed sample is refused: the harness then no longer matches the
/// format, and fuzzing would stop at the checksum.
pub fn seeds(decoders: &[Decoder]) -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (index, decoder) in decoders.iter().enumerate() {
        for mut sample in (decoder.samples)() {
            (decoder.seal)(&mut sample);
            assert!((decoder.decode)(&sample), "{} fails for a valid sample", decoder.operation);
            seeds.push(input_for(index, &sample));
        }
        seeds.push(input_for(index, &[0; ZERO_SEED_BYTES]));
    }
    seeds
}
