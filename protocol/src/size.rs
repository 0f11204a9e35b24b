//! Measures the encoded size of values, so that messages and log entries are bounded by their real
//! size and not by an estimate.
//!
//! The encoding is rkyv without alignment. A list therefore takes the sum of its items' sizes, and
//! eight bytes for itself.

use rkyv::api::high::{HighSerializer, to_bytes_in};
use rkyv::rancor::Error;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::ser::{Positional, Writer};

/// A writer that counts bytes and copies none.
pub struct ByteCounter(usize);

impl Positional for ByteCounter {
    fn pos(&self) -> usize {
        self.0
    }
}

impl<E> Writer<E> for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), E> {
        self.0 += bytes.len();
        Ok(())
    }
}

/// Bytes of a value's encoding.
pub fn encoded_bytes<T>(value: &T) -> usize
where
    T: for<'a> rkyv::Serialize<HighSerializer<ByteCounter, ArenaHandle<'a>, Error>>,
{
    to_bytes_in::<_, Error>(value, ByteCounter(0)).expect("counting bytes cannot fail").0
}

/// Number of leading items whose encodings together take at most `bytes_max`. The first item always
/// counts, so that a reader of pages makes progress; its size must be bounded where it is accepted.
pub fn page_len<T>(items: &[T], bytes_max: usize) -> usize
where
    T: for<'a> rkyv::Serialize<HighSerializer<ByteCounter, ArenaHandle<'a>, Error>>,
{
    let mut bytes = 0;
    for (count, item) in items.iter().enumerate() {
        bytes += encoded_bytes(item);
        if bytes > bytes_max {
            return count.max(1);
        }
    }
    items.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_measured_size_is_that_of_the_encoding_and_a_list_takes_the_sum_of_its_items() {
        let items: Vec<(u8, String, Vec<u64>)> = (0..40).map(|n| (1, "x".repeat(n), vec![7; n])).collect();
        let encoded = rkyv::to_bytes::<Error>(&items).expect("it encodes").len();
        assert_eq!(encoded_bytes(&items), encoded);
        assert_eq!(items.iter().map(encoded_bytes).sum::<usize>() + 8, encoded);
    }

    #[test]
    fn a_page_ends_at_its_bound_and_is_empty_only_without_items() {
        let items = vec!["x".repeat(92); 5];
        assert_eq!([0, 199, 200, 499, 500].map(|bytes_max| page_len(&items, bytes_max)), [1, 1, 2, 4, 5]);
        assert_eq!(page_len(&items[..0], 0), 0);
    }
}
