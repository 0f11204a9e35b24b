//! Analyses programs that extract archives. Files that are extracted from a download are treated as
//! downloads too.

use super::args::Args;
use super::changes::writes;
use super::{Flow, Invocation, Word, file_name};
use crate::environment::FileState;
use crate::paths::Kind;
use crate::{Effects, Footprint};

/// Analyses `unzip ARCHIVE -d DIRECTORY` and `7z x ARCHIVE -oDIRECTORY`.
pub(super) fn unzip(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    let (value_options, option, at) = if call.name == "unzip" { ("d P", "d", 0) } else { ("o p", "o", 1) };
    let args = Args::new(call.words, value_options);
    if call.name != "unzip" || !args.has("l p t v Z") {
        unpacks(call, args.operands.get(at).map(|word| word.text.as_str()), args.value(option), found);
    }
    Flow::default()
}

/// Analyses extracting `archive` (by default, standard input) into `directory` (by default, the
/// current directory).
///
/// The files in a downloaded archive count as downloads, but their names are unknown, so the whole
/// target directory is marked as downloaded. That would be too broad for a target such as the
/// workspace root or `/tmp`. There, only the likely subdirectories are marked: `tool-1.2` and
/// `tool` for `tool-1.2.tar.gz`.
pub(super) fn unpacks(call: &Invocation<'_>, archive: Option<&str>, directory: Option<&str>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    let target = match directory {
        Some(directory) => writes(&Word::from(directory), found),
        None => found.locate(&Word::from(".")),
    };
    found.reach.change_tree(&target);
    let is_download = |archive: &str| found.file(&found.locate(&Word::from(archive)).path).is_foreign;
    if !archive.map_or(call.input.is_foreign, is_download) {
        return;
    }
    let state = FileState { is_foreign: true, is_clone: true, ..FileState::default() };
    if matches!(target.kind, Kind::Inside | Kind::Outside | Kind::MadeAgain | Kind::Temporary) && target.path != "/tmp"
    {
        return found.keep(&target.path, state);
    }
    let name = file_name(archive.unwrap_or_default());
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem).trim_end_matches(".tar");
    for name in [stem, stem.split(['-', '_']).next().unwrap_or(stem)].into_iter().filter(|name| !name.is_empty()) {
        let path = format!("{}/{name}", target.path.trim_end_matches('/'));
        found.keep(path.trim_start_matches("./"), state);
    }
}
