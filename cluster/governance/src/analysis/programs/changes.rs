//! Judges what happens to a place: somebody reads it, writes it or deletes it.

use super::places::{Kind, PathInfo};
use super::{Flow, UNKNOWN, Word};
pub use crate::analysis::found::shown;
use crate::analysis::found::{ASKED, BLOCKED, ELSEWHERE};
use crate::analysis::{Effects, Footprint};
use crate::text::lists::contains_any;

/// Place that a word names in the present directory. Adds its path.
fn place(word: &Word, found: &mut Footprint) -> PathInfo {
    let place = PathInfo::of(&Word { text: found.place(&word.text), is_pattern: word.is_pattern });
    // This path already begins where the action does.
    let directory = std::mem::take(&mut found.directory);
    found.path(&place.path);
    found.directory = directory;
    place
}

/// Reads a file or directory. Returns what flows out of it.
pub fn reads(word: &Word, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    let place = place(word, found);
    let (is_secret, is_foreign) = found.kept(&place.path);
    let (is_secret, is_key) = (is_secret || place.is_secret, place.is_key);
    Flow { is_secret, is_key, is_foreign, has_files: true, ..Flow::default() }
}

/// Reads files that leave together. A whole home or system has keys, too.
pub fn packs(word: &Word, found: &mut Footprint) -> Flow {
    let is_all = PathInfo::of(word).kind.is_whole();
    let flow = reads(word, found);
    Flow { is_secret: flow.is_secret || is_all, ..flow }
}

/// Writes data into a file, which may leave or run later.
pub fn keeps(word: &Word, data: &Flow, found: &mut Footprint) {
    writes(word, found);
    if data.is_secret || data.is_foreign {
        let path = PathInfo::of(&Word::literal(found.place(&word.text))).path;
        found.keep(&path, data.is_secret, data.is_foreign);
    }
}

/// Writes a file, from its beginning or at its end.
pub fn writes(word: &Word, found: &mut Footprint) {
    let place = place(word, found);
    found.change(&place.path);
    found.does(Effects::WRITES);
    let path = || shown(&place.path);
    if place.grants_access {
        found.does(Effects::PERMISSIONS);
        found.danger(BLOCKED, format_args!("changes who may come in: writes {}", path()));
    }
    if place.kind == Kind::Device {
        found.destroys(BLOCKED, format_args!("writes over the device {}", path()));
    }
    if place.kind == Kind::History && contains_any(&place.path, &["/objects/", "/refs/"]) {
        found.danger(ASKED, format_args!("changes the history of a repository: writes {}", path()));
    }
    if place.is_vital {
        found.danger(ASKED, format_args!("changes {}, which the system needs", path()));
    }
}

/// Deletes a file. `is_deep` is true if a directory goes with all it has.
pub fn deletes(word: &Word, is_deep: bool, found: &mut Footprint) {
    let place = place(word, found);
    found.change(&place.path);
    found.does(Effects::DELETES);
    let is_deep = is_deep && !place.is_file || place.is_everything;
    let is_one = !is_deep && !place.path.contains(UNKNOWN) && !place.path.contains("**");
    let (severity, why) = match kind(&place, word.is_pattern, found) {
        Kind::Temporary | Kind::MadeAgain => return,
        Kind::System => (BLOCKED, ", which the system needs"),
        Kind::Device => (BLOCKED, ", a device"),
        Kind::Home => (BLOCKED, ", somebody's home"),
        Kind::History => (ASKED, ", the history of a repository"),
        Kind::Unknown => (ASKED, ", which only the shell will know"),
        Kind::Inside if is_one && place.is_secret => (ASKED, ", which holds keys or passwords"),
        Kind::Inside if is_one => return,
        Kind::Outside | Kind::Personal | Kind::Installed if is_deep => {
            (ELSEWHERE, " with all it has, outside of the workspace")
        }
        _ if is_deep => (ASKED, " with all it has"),
        _ => (ASKED, ""),
    };
    found.destroys(severity, format_args!("deletes {}{why}", shown(&place.path)));
}

/// The kind of a place, seen from the workspace if that is known: `/srv/shop/src` is inside of
/// `/srv/shop`, and `~/photos` is not.
fn kind(place: &PathInfo, is_pattern: bool, found: &Footprint) -> Kind {
    let is_elsewhere = !found.workspace.is_empty() && place.path.starts_with(['/', '~']);
    match found.inner(&place.path) {
        Some(path) => PathInfo::of(&Word { text: path.to_owned(), is_pattern }).kind,
        None if is_elsewhere && place.kind == Kind::Inside => Kind::Outside,
        None => place.kind,
    }
}
