//! Cache of decrypted cold-file parts in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_protocol::probe;

use crate::cold::cache::PartKey;

/// Maximum number of parts in memory. Each takes some ten megabytes.
const PARTS_MAX: u64 = 3;

/// Bodies of one part of a file, by place.
pub type BodyChunk = Arc<Vec<Option<Vec<u8>>>>;

/// The most recently read parts. The key includes the object, so a rewritten file is never answered
/// from here.
#[derive(Default)]
pub struct ColdParts {
    held: Mutex<VecDeque<(PartKey, BodyChunk)>>,
}

impl ColdParts {
    pub fn get(&self, key: PartKey) -> Option<BodyChunk> {
        let mut held = self.held.lock();
        let at = held.iter().position(|(known, _)| *known == key)?;
        let found = held.remove(at)?;
        let part = found.1.clone();
        held.push_front(found);
        Some(part)
    }

    pub fn put(&self, key: PartKey, part: BodyChunk) {
        let mut held = self.held.lock();
        held.push_front((key, part));
        held.truncate(probe::knob("cold.parts", PARTS_MAX) as usize);
    }
}
