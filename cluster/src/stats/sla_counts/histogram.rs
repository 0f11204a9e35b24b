//! Histogram of latencies with a fixed size: 16 bins per octave, in whole microseconds. Uses no
//! floats and keeps no samples.
//!
//! A bin's width is at most 1/16 of its lower edge, but at least 64 µs. The 256 bins reach beyond
//! the longest deadline.

use nethical_protocol::limits::DEADLINE_MAX_MS;

/// Number of bins. One byte can number them.
pub const BINS: usize = 256;
/// Bins per octave, as a power of two.
const SUB_BITS: u32 = 4;
/// Smallest bin width, as a power of two: 2^6 µs.
const UNIT_BITS: u32 = 6;

const _: () = {
    // The slowest possible answer of a listener, including more than a second of grace, must be
    // within the last octave.
    assert!(edge(BINS) > (DEADLINE_MAX_MS + 2_000) * 1_000);
    assert!(edge(16) == 16 << UNIT_BITS && edge(BINS) == 1 << 25);
};

/// Bin of a latency. Latencies beyond all bins count in the last one.
pub fn bin_of(us: u64) -> u8 {
    let units = (us >> UNIT_BITS).min((edge(BINS) >> UNIT_BITS) - 1);
    if units < 1 << SUB_BITS {
        return units as u8;
    }
    let octave = units.ilog2() - SUB_BITS;
    let sub = (units >> octave) & ((1 << SUB_BITS) - 1);
    (((octave + 1) << SUB_BITS) + sub as u32) as u8
}

/// Lower edge of a bin in microseconds, inclusive. It is also the exclusive upper edge of the bin
/// before.
pub const fn edge(bin: usize) -> u64 {
    let (octave, sub) = (bin >> SUB_BITS, (bin & 15) as u64);
    let units = if octave == 0 { sub } else { (16 + sub) << (octave - 1) };
    units << UNIT_BITS
}

/// Bin of a percentile, by nearest rank. `None` if nothing was counted.
pub fn percentile(bins: &[u64; BINS], percent: u64) -> Option<u8> {
    let total: u128 = bins.iter().map(|count| u128::from(*count)).sum();
    let rank = (total * u128::from(percent)).div_ceil(100);
    let mut seen = 0u128;
    bins.iter()
        .position(|count| {
            seen += u128::from(*count);
            *count > 0 && seen >= rank
        })
        .map(|bin| bin as u8)
}

/// Slowest latency of a bin in microseconds.
pub fn slowest(bin: u8) -> u64 {
    edge(usize::from(bin) + 1) - 1
}

/// Fastest latency of a bin in microseconds.
pub fn fastest(bin: u8) -> u64 {
    edge(usize::from(bin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bins_follow_each_other_without_gaps_and_hold_what_is_put_into_them() {
        for bin in 0..=255u8 {
            assert_eq!((bin_of(fastest(bin)), bin_of(slowest(bin))), (bin, bin));
            assert_eq!(bin_of(slowest(bin) + 1), bin.saturating_add(1));
            let width = slowest(bin) + 1 - fastest(bin);
            assert!(width == 64 || width * 16 <= fastest(bin), "bin {bin} is {width} wide");
        }
        assert_eq!(bin_of(u64::MAX), 255);
    }

    #[test]
    fn an_empty_histogram_has_no_percentile_and_a_full_one_does_not_overflow() {
        assert_eq!(percentile(&[0; BINS], 50), None);
        assert_eq!(percentile(&[u64::MAX; BINS], 99), Some(253));
    }
}
