//! Decompresses zstd frames with a prepared dictionary. Each thread reuses one context.
//!
//! A context takes about 160 KB of memory, which the system allocates each time. A new context per
//! frame would make a body of 1 KB several times as slow, and 16 KiB of leaves twice as slow.

use std::cell::RefCell;

use zstd::zstd_safe::{DCtx, DDict, get_frame_content_size};

thread_local! {
    /// Keeps no data between frames.
    static CONTEXT: RefCell<Option<DCtx<'static>>> = const { RefCell::new(None) };
}

/// Decompresses a frame. None if it does not state its size, exceeds `bytes_max`, or was compressed
/// with another dictionary.
pub(crate) fn unpack(packed: &[u8], dictionary: &DDict<'_>, bytes_max: usize) -> Option<Vec<u8>> {
    let size = get_frame_content_size(packed).ok().flatten();
    let size = size.and_then(|size| usize::try_from(size).ok()).filter(|size| *size <= bytes_max)?;
    let mut unpacked = Vec::with_capacity(size);
    CONTEXT.with_borrow_mut(|context| {
        if context.is_none() {
            *context = DCtx::try_create();
        }
        // Each call starts over, even after a failed one.
        context.as_mut()?.decompress_using_ddict(&mut unpacked, packed, dictionary).ok()
    })?;
    Some(unpacked)
}

#[cfg(test)]
mod tests {
    use zstd::bulk::Compressor;

    use super::*;

    #[test]
    fn a_frame_that_does_not_read_spoils_none_after_it_and_no_dictionary_is_taken_for_another() {
        let words = |first: u8| (0..2_000u32).map(|at| first.wrapping_add((at * at / 7) as u8)).collect::<Vec<_>>();
        let one = words(1);
        let other = words(90);
        let reads_one = DDict::create(&one);
        let reads_other = DDict::create(&other);
        let mut packer = Compressor::with_dictionary(3, &one).unwrap();
        let text = one[300..1_500].to_vec();
        let mut packed = packer.compress(&one[300..1_500]).unwrap();
        assert!(packed.len() < text.len() / 4, "it needs its dictionary");
        for _ in 0..2 {
            assert_eq!(unpack(&packed, &reads_one, 1_200), Some(text.clone()));
            assert_ne!(unpack(&packed, &reads_other, 1_200), Some(text.clone()));
            assert_eq!(unpack(&packed, &reads_one, 1_199), None, "it has more");
            assert_eq!(unpack(&packed[..packed.len() - 3], &reads_one, 1_200), None);
            assert_eq!(unpack(b"no frame", &reads_one, 1_200), None);
        }
        packed.truncate(6);
        assert_eq!(unpack(&packed, &reads_one, 1_200), None);
    }
}
