//! Point-in-time images of a simulated disk, and the states in which a crash could leave such an
//! image.

use bytes::Bytes;

use super::store::{Change, Store, Unit};

/// Maximum number of unsynced changes for which every subset of surviving changes is tried. Ten
/// changes produce 2^10 disk images.
const EXHAUSTIVE_UNITS_MAX: usize = 10;

/// A point-in-time copy of a disk, including its page cache.
#[derive(Clone)]
pub struct DiskImage {
    pub(super) store: Store,
}

impl DiskImage {
    /// Returns the disk images that a crash at this point could leave behind.
    ///
    /// The result has one image for each subset of the unsynced sector writes and directory
    /// changes. For each written sector, it also has an image in which that sector contains
    /// garbage.
    ///
    /// With more than ten unsynced changes, only these subsets are used:
    ///
    /// - every prefix and every suffix of the list of changes
    /// - each change on its own
    /// - the whole list with one change left out
    pub fn crashes(&self) -> Vec<DiskImage> {
        let units = self.store.units();
        let mut kept: Vec<Vec<Unit>> = if units.len() <= EXHAUSTIVE_UNITS_MAX {
            (0..1u32 << units.len()).map(|mask| select(&units, |number| mask & (1 << number) != 0)).collect()
        } else {
            let count = units.len();
            let beginnings = (0..=count).map(|end| select(&units, |number| number < end));
            let ends = (0..=count).map(|start| select(&units, |number| number >= start));
            let alone = (0..count).map(|only| select(&units, |number| number == only));
            let missing = (0..count).map(|lost| select(&units, |number| number != lost));
            beginnings.chain(ends).chain(alone).chain(missing).collect()
        };
        kept.extend((0..units.len()).filter_map(|number| with_garbage(&units, number)));
        kept.iter().map(|kept| DiskImage { store: self.store.resolved(kept) }).collect()
    }
}

fn select(units: &[Unit], keep: impl Fn(usize) -> bool) -> Vec<Unit> {
    units.iter().enumerate().filter(|(number, _)| keep(*number)).map(|(_, unit)| unit.clone()).collect()
}

/// Returns a copy of the unsynced changes `units` in which the bytes of the change at index
/// `number` are inverted. Returns `None` if that change is not a write.
fn with_garbage(units: &[Unit], number: usize) -> Option<Vec<Unit>> {
    let mut units = units.to_vec();
    match &mut units[number] {
        Unit::Data { change: Change::Write { data, .. }, .. } => {
            *data = data.iter().map(|byte| !byte).collect::<Bytes>();
            Some(units)
        }
        _ => None,
    }
}
