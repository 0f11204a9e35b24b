//! Compression of bodies before they are sealed: zstd (RFC 8878) with a fixed dictionary.
//!
//! Every release must be able to read every dictionary. The stored body names its dictionary by
//! number, and a digest here pins its bytes. A better dictionary gets a new number. Dictionaries
//! were trained only on invented actions. A body that does not get smaller is stored uncompressed.
//! The compressed size reveals a little about the content.

use std::cell::RefCell;
use std::sync::LazyLock;

use zstd::dict::{DecoderDictionary, EncoderDictionary};
use zstd::zstd_safe::{CCtx, compress_bound};

use nethical_protocol::limits::BODY_BYTES_MAX;

use super::BodyError;

/// Uncompressed.
pub(super) const RAW: u8 = 0;
/// zstd with dictionary 1.
pub(super) const ZSTD_1: u8 = 1;
// 2 is retired: zstd with a dictionary that a tenant gave.
/// Largest uncompressed body: an action with all data stored beside it.
pub const UNPACKED_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// zstd's default level. Takes a few microseconds for a body of 1 KB.
const LEVEL: i32 = 3;
/// Level for long bodies. For 20 KB of source code it takes 55 % of the time of [`LEVEL`], and
/// gives 5 % more bytes. Short bodies would grow by 12 %.
const LEVEL_OF_LONG: i32 = 1;
/// Bytes from which a body is long.
const LONG_BYTES_MIN: usize = 4_096;

/// Newest dictionary of this release.
pub const DICTIONARY: u32 = 1;
/// Dictionary 1.
pub const DICTIONARY_1: &[u8] = include_bytes!("dictionary-1.zdict");

static ENCODER: LazyLock<EncoderDictionary<'static>> = LazyLock::new(|| EncoderDictionary::copy(DICTIONARY_1, LEVEL));
static ENCODER_OF_LONG: LazyLock<EncoderDictionary<'static>> =
    LazyLock::new(|| EncoderDictionary::copy(DICTIONARY_1, LEVEL_OF_LONG));
static DECODER: LazyLock<DecoderDictionary<'static>> = LazyLock::new(|| DecoderDictionary::copy(DICTIONARY_1));

thread_local! {
    /// One compressor per thread, because creating one takes longer than compressing a body. It
    /// keeps no data between bodies.
    static PACKER: RefCell<Option<CCtx<'static>>> = const { RefCell::new(None) };
}

/// Appends the codec and the compressed body.
pub(super) fn pack_onto(out: &mut Vec<u8>, body: &[u8]) {
    match packed(body) {
        Some(packed) if packed.len() < body.len() => {
            out.push(ZSTD_1);
            out.extend_from_slice(&packed);
        }
        _ => {
            out.push(RAW);
            out.extend_from_slice(body);
        }
    }
}

fn packed(body: &[u8]) -> Option<Vec<u8>> {
    let dictionary = if body.len() < LONG_BYTES_MIN { &ENCODER } else { &ENCODER_OF_LONG };
    let mut packed = Vec::with_capacity(compress_bound(body.len()));
    PACKER.with_borrow_mut(|packer| {
        if packer.is_none() {
            *packer = CCtx::try_create();
        }
        packer.as_mut()?.compress_using_cdict(&mut packed, body, dictionary.as_cdict()).ok()
    })?;
    Some(packed)
}

/// Reverses [`pack_onto`].
pub(super) fn unpack(packed: &[u8]) -> Result<Vec<u8>, BodyError> {
    match packed.split_first() {
        Some((&RAW, body)) => Ok(body.to_vec()),
        Some((&ZSTD_1, packed)) => {
            crate::unpack::unpack(packed, DECODER.as_ddict(), UNPACKED_BYTES_MAX).ok_or(BodyError::Malformed)
        }
        Some((codec, _)) => Err(BodyError::Codec(*codec)),
        None => Err(BodyError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sha2::{Digest, Sha256};

    use super::*;

    const DIGEST_1: &str = "84b8461190d66dc21d9d6657145ae987fe1e28dc91cb4a2fa144941472a6a9bd";

    #[test]
    fn the_dictionary_is_the_one_that_stored_bodies_were_packed_with() {
        assert_eq!(hex::encode(Sha256::digest(DICTIONARY_1)), DIGEST_1);
    }

    #[test]
    fn codecs_of_later_releases_and_bytes_that_nobody_packed_are_refused() {
        assert!(matches!(unpack(&[9, 1, 2]), Err(BodyError::Codec(9))));
        assert!(matches!(unpack(&[]), Err(BodyError::Malformed)));
        assert!(matches!(unpack(&[ZSTD_1, 1, 2, 3]), Err(BodyError::Malformed)));
        let huge = zstd::bulk::compress(&vec![0; UNPACKED_BYTES_MAX + 1], 1).expect("it packs");
        assert!(matches!(unpack(&[&[ZSTD_1], &huge[..]].concat()), Err(BodyError::Malformed)), "a bomb");
    }

    proptest! {
        #[test]
        fn what_was_packed_unpacks_and_nothing_grows_by_more_than_its_codec(
            body in proptest::collection::vec(any::<u8>(), 0..3_000), repeat in 1usize..4, cut in any::<usize>(),
        ) {
            let body = body.repeat(repeat);
            let mut packed = Vec::new();
            pack_onto(&mut packed, &body);
            prop_assert!(packed.len() <= body.len() + 1);
            prop_assert_eq!(unpack(&packed).ok(), Some(body));
            let _ = unpack(&packed[..cut % packed.len()]);
        }
    }
}
