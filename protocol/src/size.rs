//! Measures the encoded size of values, so that size limits on messages and log entries use the
//! real size instead of an estimate.
//!
//! Values are encoded with rkyv, without alignment padding. The size of a list is therefore the sum
//! of its items' sizes plus eight bytes.

use rkyv::api::high::{HighSerializer, to_bytes_in};
use rkyv::rancor::Error;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::ser::{Positional, Writer};

/// A writer that counts bytes and discards them.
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

/// Returns the size of the value's encoding in bytes.
pub fn encoded_bytes<T>(value: &T) -> usize
where
    T: for<'a> rkyv::Serialize<HighSerializer<ByteCounter, ArenaHandle<'a>, Error>>,
{
    to_bytes_in::<_, Error>(value, ByteCounter(0)).expect("counting bytes cannot fail").0
}

/// Returns how many leading items fit into `bytes_max` encoded bytes. The first item is always
/// included, even if it is too large, so that pagination makes progress. To keep pages bounded,
/// callers must limit the size of each item separately.
pub fn page_len<T>(items: &[T], bytes_max: usize) -> usize
where
    T: for<'a> rkyv::Serialize<HighSerializer<ByteCounter, ArenaHandle<'a>, Error>>,
{
    page_len_by(items, bytes_max, encoded_bytes::<T>)
}

/// Like [`page_len`], but for any encoding. `item_bytes` returns the encoded size of an item.
pub fn page_len_by<T>(items: &[T], bytes_max: usize, item_bytes: impl Fn(&T) -> usize) -> usize {
    let mut budget = PageBudget::new(bytes_max);
    items.iter().position(|item| !budget.admit(item_bytes(item))).unwrap_or(items.len())
}

/// Cuts a page by bytes while its items are produced one at a time.
#[derive(Debug)]
pub struct PageBudget {
    bytes_max: usize,
    bytes: usize,
    has_items: bool,
}

impl PageBudget {
    /// Creates the budget of an empty page.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, has_items: false }
    }

    /// Counts the next item, and returns `true` if it belongs on the page. The first item always does.
    pub fn admit(&mut self, item_bytes: usize) -> bool {
        let is_first = !std::mem::replace(&mut self.has_items, true);
        self.bytes = self.bytes.saturating_add(item_bytes);
        is_first || !self.is_exceeded()
    }

    /// Returns `true` if no further item will be admitted.
    pub fn is_exceeded(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_measured_size_matches_the_encoding_and_list_sizes_are_additive() {
        let items: Vec<(u8, String, Vec<u64>)> = (0..40).map(|n| (1, "x".repeat(n), vec![7; n])).collect();
        let encoded = rkyv::to_bytes::<Error>(&items).expect("it encodes").len();
        assert_eq!(encoded_bytes(&items), encoded);
        assert_eq!(items.iter().map(encoded_bytes).sum::<usize>() + 8, encoded);
    }

    #[test]
    fn a_page_respects_its_size_limit_but_always_includes_the_first_item() {
        let items = vec!["x".repeat(92); 5];
        assert_eq!([0, 199, 200, 499, 500].map(|bytes_max| page_len(&items, bytes_max)), [1, 1, 2, 4, 5]);
        assert_eq!(page_len(&items[..0], 0), 0);
    }
}
