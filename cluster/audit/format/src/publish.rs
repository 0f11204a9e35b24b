//! Public resources of a log (c2sp.org/tlog-tiles): their names, and bundles of entries. This
//! module computes no hashes.
//!
//! A tile holds 256 hashes of one level. A bundle holds the leaves of one tile of level 0. An
//! incomplete tile is published under a name that contains its width. A named resource therefore
//! never changes.

use nethical_protocol::limits::LEAF_BYTES_MAX;

use crate::checkpoint::parse_decimal;
use crate::tree::TILE_LEAVES;

/// Levels of tiles. Each covers eight levels of the tree, and no tree has more than 64.
const LEVELS: u8 = 8;
/// Hashes in a full tile.
const WIDTH: u16 = TILE_LEAVES as u16;
/// Prefix of every path element of a number except the last.
const MORE: char = 'x';

const _: () = assert!(LEAF_BYTES_MAX <= u16::MAX as usize, "a bundle counts an entry's bytes in 16 bits");

/// A public resource of a log, named by its path under the log's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// `checkpoint`. The only resource that changes.
    Checkpoint,
    /// `tile/<level>/<index>[.p/<width>]`: concatenated hashes.
    Tile {
        /// Level 0 holds leaf hashes. Each hash of a higher level is the root of a full tile below.
        level: u8,
        /// Position in the level, from 0.
        index: u64,
        /// Hashes in it, 1..=256.
        width: u16,
    },
    /// `tile/entries/<index>[.p/<width>]`: leaves, each after its length in two bytes.
    Entries {
        /// Index of the tile of level 0 with the same leaves.
        index: u64,
        /// Leaves in it, 1..=256.
        width: u16,
    },
}

impl Resource {
    /// Parses a path. `None` for unknown resources, and for paths that [`Self::path`] would write
    /// differently.
    pub fn parse(path: &str) -> Option<Self> {
        if path == "checkpoint" {
            return Some(Self::Checkpoint);
        }
        let (kind, place) = path.strip_prefix("tile/")?.split_once('/')?;
        let (index, width) = parse_tile_index(place)?;
        let found = match kind {
            "entries" => Self::Entries { index, width },
            level => Self::Tile { level: parse_decimal(level)?.try_into().ok()?, index, width },
        };
        let exists = !matches!(found, Self::Tile { level: LEVELS.., .. });
        exists.then_some(found)
    }

    /// The path under the log's prefix.
    pub fn path(&self) -> String {
        match self {
            Self::Checkpoint => "checkpoint".to_owned(),
            Self::Tile { level, index, width } => format!("tile/{level}/{}", place(*index, *width)),
            Self::Entries { index, width } => format!("tile/entries/{}", place(*index, *width)),
        }
    }

    /// Lists all resources that a verifier needs for the first `size` leaves, except the
    /// checkpoint: all full and partial tiles, and the bundles.
    pub fn all(size: u64) -> impl Iterator<Item = Self> {
        // Index and width of each tile of a level.
        let places = move |level: u8| {
            let hashes = size >> (8 * u32::from(level));
            (0..hashes.div_ceil(TILE_LEAVES))
                .map(move |index| (index, (hashes - index * TILE_LEAVES).min(TILE_LEAVES) as u16))
        };
        let tiles = (0..LEVELS)
            .flat_map(move |level| places(level).map(move |(index, width)| Self::Tile { level, index, width }));
        tiles.chain(places(0).map(|(index, width)| Self::Entries { index, width }))
    }

    /// Returns the index of the first leaf that the resource covers, and the log size from which
    /// the resource exists.
    ///
    /// `None` if a number is out of range.
    pub fn leaves(&self) -> Option<(u64, u64)> {
        let (level, index, width) = match self {
            Self::Checkpoint => return Some((0, 0)),
            Self::Tile { level, index, width } => (*level, *index, *width),
            Self::Entries { index, width } => (0, *index, *width),
        };
        let below = 1u64.checked_shl(8 * u32::from(level))?;
        let first = index.checked_mul(TILE_LEAVES)?.checked_mul(below)?;
        Some((first, u64::from(width).checked_mul(below)?.checked_add(first)?))
    }
}

/// Builds `x001/x234/067`, with `.p/<width>` appended for a partial tile.
fn place(index: u64, width: u16) -> String {
    let mut path = format!("{:03}", index % 1_000);
    let mut more = index / 1_000;
    while more > 0 {
        path = format!("{MORE}{:03}/{path}", more % 1_000);
        more /= 1_000;
    }
    if width < WIDTH {
        path += &format!(".p/{width}");
    }
    path
}

fn parse_tile_index(text: &str) -> Option<(u64, u16)> {
    let (number, width) = match text.split_once(".p/") {
        Some((number, width)) => {
            (number, parse_decimal(width)?.try_into().ok().filter(|width| (1..WIDTH).contains(width))?)
        }
        None => (text, WIDTH),
    };
    let index = number.replace([MORE, '/'], "").parse().ok()?;
    // Each tile has exactly one name. Refuse every other spelling of its number.
    (place(index, width) == text).then_some((index, width))
}

/// Concatenates leaves, each after its length in two bytes, big endian.
///
/// A leaf is always shorter than two bytes can count.
pub fn bundle<'a>(leaves: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for leaf in leaves {
        let length = u16::try_from(leaf.len()).expect("a leaf has at most 1 KiB");
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(leaf);
    }
    out
}

/// Splits a bundle into leaves. `None` if it is invalid.
pub fn unbundle(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut leaves = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<2>() {
        let (leaf, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        leaves.push(leaf);
        bytes = rest;
    }
    bytes.is_empty().then_some(leaves)
}

#[cfg(test)]
#[path = "publish_tests.rs"]
mod tests;
