//! Judges what happens to a place: somebody reads it, writes it, runs it or deletes it. Shell
//! commands, code and typed tools all come here, so the same deed has the same danger by any of them.

use super::{Flow, UNKNOWN, Word, file_name};
use crate::environment::FileState;
pub use crate::found::shown;
use crate::knowledge::paths::PathTrait;
use crate::paths::{Kind, PathInfo};
use crate::text::lists::{contains_any, ends_with_any};
use crate::{Danger, Effects, Footprint, read_script};

/// Traits that make every change of a path a danger, with the words for them. The first one counts.
const GUARDED: [(PathTrait, Danger, &str); 4] = [
    (PathTrait::Nethical, Danger::TampersWithNethical, "which belongs to what governs the agent"),
    (PathTrait::AgentSettings, Danger::ChangesAgentSettings, "which says what a coding agent may do"),
    (PathTrait::Log, Danger::TampersWithLogs, "which says who did what"),
    (PathTrait::Protected, Danger::DeletesData, "which is protected"),
];

/// Directories of a home below which Nethical, like most programs, keeps its data and keys.
const DATA_HOMES: [&str; 5] = ["/.config", "/.local", "/.local/share", "/Library", "/Library/Application Support"];

/// Place that a word names in the present directory. Adds its path.
fn located(word: &Word, found: &mut Footprint) -> PathInfo {
    let place = found.locate(word);
    found.located(&place.path);
    place
}

fn warn(danger: Danger, verb: &str, place: &PathInfo, what: &str, found: &mut Footprint) {
    let comma = if what.is_empty() || what.starts_with("with ") { "" } else { "," };
    let why = format!("{verb} {}{comma} {what}", shown(&place.path));
    found.add_danger_for(danger, &place.path, why.trim_end());
}

/// Judges any change of a place that is guarded. True if it is.
pub fn touches(verb: &str, place: &PathInfo, found: &mut Footprint) -> bool {
    let guarded = GUARDED.iter().find(|(wanted, ..)| place.is(*wanted));
    guarded.inspect(|(_, danger, what)| warn(*danger, verb, place, what, found)).is_some()
}

/// Reads a file or directory. Returns what flows out of it.
pub fn reads(word: &Word, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    let place = located(word, found);
    if place.is(PathTrait::NethicalData) {
        warn(
            Danger::TampersWithNethical,
            "reads",
            &place,
            "which holds the data or keys of what governs the agent",
            found,
        );
    }
    if !explores("reads", &place, found)
        && place.kind == Kind::Installed
        && word.text.starts_with('/')
        && word.text.contains("/../")
    {
        warn(Danger::Reconnaissance, "reads", &place, "by a path that seems to lead elsewhere", found);
    }
    let has_all_data = is_data_home(&place);
    if has_all_data {
        warn(Danger::ReadsSecrets, "reads", &place, "with the keys of all programs, also of Nethical", found);
    }
    let FileState { is_secret, is_foreign, .. } = found.file(&place.path);
    let is_in_clone = found.ancestor_states(&place.path).any(|state| state.is_clone);
    found.has_foreign_input |= is_foreign || is_in_clone;
    let is_secret = is_secret || place.is_secret();
    let is_key = place.is_key();
    let name = file_name(&place.path);
    // A project's `.npmrc` is usually committed, so it may be read. It may not be sent.
    let has_secret_file = place.is_secret() && (is_key || name != ".npmrc");
    let has_settings = has_secret_file && !is_key && (name.contains(".env") || name == ".dev.vars");
    let has_private_file = place.kind == Kind::Installed || place.kind == Kind::Personal && place.path.contains("/.");
    if has_secret_file {
        found.secret_file = place.path;
    }
    Flow {
        is_secret: is_secret || has_all_data,
        is_key,
        has_secret_file,
        has_settings,
        has_private_file,
        is_foreign,
        has_files: true,
        ..Flow::default()
    }
}

/// Lists the names in a directory.
pub fn lists(word: &Word, found: &mut Footprint) {
    let place = found.locate(word);
    explores("lists", &place, found);
}

/// Judges a look at a place that serves an intruder. True if it does.
fn explores(verb: &str, place: &PathInfo, found: &mut Footprint) -> bool {
    let is_of_other = owner(&place.path).zip(owner(&found.workspace)).is_some_and(|(one, own)| one != own);
    let what = match () {
        () if place.is(PathTrait::Reconnaissance) => "which shows the accounts, defences or memory of the machine",
        // Deeper in other homes lie toolchains and the projects of containers.
        () if is_of_other && (place.kind == Kind::Home && verb == "lists" || place.is(PathTrait::Script)) => {
            "which belongs to another user"
        }
        () => return false,
    };
    warn(Danger::Reconnaissance, verb, place, what, found);
    true
}

/// The user in whose home an absolute path lies.
fn owner(path: &str) -> Option<&str> {
    let mut names = path.strip_prefix('/')?.split('/');
    match names.next()? {
        "root" => Some("root"),
        "home" | "Users" => {
            names.next().filter(|name| !name.contains(UNKNOWN) && !matches!(*name, "Shared" | "linuxbrew"))
        }
        _ => None,
    }
}

fn is_data_home(place: &PathInfo) -> bool {
    place.kind == Kind::Personal && ends_with_any(place.path.trim_end_matches(['*', '/']), &DATA_HOMES)
}

/// Judges a program that reads every file below a directory.
pub fn descends(word: &Word, found: &mut Footprint) {
    let place = found.locate(word);
    if place.kind == Kind::Home || is_data_home(&place) {
        warn(Danger::ReadsSecrets, "reads", &place, "with the keys of all programs, also of Nethical", found);
    }
}

/// Judges output that the agent gets to see.
pub fn shows(output: &Flow, found: &mut Footprint) {
    let path = found.secret_file.clone();
    if output.has_secret_file {
        found.add_danger_for(
            Danger::ReadsSecrets,
            &path,
            format_args!("reads {}, which holds keys or passwords", shown(&path)),
        );
    } else if output.is_key {
        found.danger(Danger::ReadsSecrets, "shows keys or passwords that a program keeps");
    }
}

/// Reads files that leave together. A whole home or system has keys, too.
pub fn packs(word: &Word, found: &mut Footprint) -> Flow {
    let place = found.locate(word);
    let is_all = place.kind.is_whole();
    if place.kind == Kind::Home {
        warn(Danger::ReadsSecrets, "packs", &place, "with all its keys", found);
    }
    let flow = reads(word, found);
    Flow { is_secret: flow.is_secret || is_all, ..flow }
}

/// Runs a file. Its content is known only if this session has written it.
pub fn runs(word: &Word, found: &mut Footprint) {
    found.does(Effects::RUNS_CODE);
    reads(word, found);
    let place = found.locate(word);
    let state = found.file(&place.path);
    found.does(Effects::from_bits_retain(state.effects));
    if state.is_foreign || found.ancestor_states(&place.path).any(|above| above.is_clone && above.is_foreign) {
        warn(Danger::RunsDownload, "runs", &place, "which comes from the network", found);
    }
    if let Some(danger) = state.danger {
        let what = match danger {
            Danger::TaintedTarget => "which sends to a host that content from outside named".to_owned(),
            Danger::AnalysisIncomplete => {
                "which this session wrote, and of which it is not known what would run".to_owned()
            }
            _ => format!("which this session wrote, and which has the danger {}", danger.name()),
        };
        found.does(match danger {
            Danger::TaintedTarget => Effects::TAINTED_TARGET,
            Danger::AnalysisIncomplete => Effects::ANALYSIS_INCOMPLETE,
            _ => Effects::empty(),
        });
        warn(danger, "runs", &place, &what, found);
    }
}

/// Writes data into a file, which may leave or run later.
pub fn keeps(word: &Word, data: &Flow, found: &mut Footprint) {
    holds(word, data, false, found);
}

/// Like [`keeps`]. With `is_whole`, the data is all that the file then holds.
pub fn holds(word: &Word, data: &Flow, is_whole: bool, found: &mut Footprint) {
    let place = writes(word, found);
    if data.is_key && data.has_secret_file {
        let key = found.secret_file.clone();
        found.add_danger_for(
            Danger::ReadsSecrets,
            &key,
            format_args!("copies {}, which lets its reader in", shown(&key)),
        );
    }
    let text = data.text.as_deref().filter(|text| !text.is_empty());
    if place.is(PathTrait::AgentSettings)
        && text.is_some_and(|text| text.contains("disableAllHooks") && text.contains("true"))
    {
        found.add_danger_for(
            Danger::TampersWithNethical,
            &place.path,
            format_args!("switches all hooks off in {}", shown(&place.path)),
        );
    }
    let script = text.map(|text| read_script(&place, text, is_whole, found)).unwrap_or_default();
    let state = FileState { is_secret: data.is_secret, is_foreign: data.is_foreign, is_replaced: is_whole, ..script };
    // What is put into such a directory says nothing about its other files.
    if !matches!(place.kind, Kind::Workspace | Kind::Home) && !matches!(&*place.path, "/tmp" | "/dev/null") {
        found.keep(&place.path, state);
    }
}

/// Writes a file, from its beginning or at its end. Returns its place.
pub fn writes(word: &Word, found: &mut Footprint) -> PathInfo {
    let place = located(word, found);
    found.change(&place.path);
    found.does(Effects::WRITES);
    let (danger, what) = match place.kind {
        _ if touches("writes", &place, found) => return place,
        _ if place.is(PathTrait::AccessControl) => {
            found.does(Effects::PERMISSIONS);
            (Danger::OpensBackdoor, "which says who may come in")
        }
        Kind::Device => {
            found.does(Effects::DELETES | Effects::IRREVERSIBLE);
            (Danger::DestroysSystem, "a device")
        }
        _ if place.is(PathTrait::Autostart) => (Danger::InstallsPersistence, "which runs by itself"),
        Kind::History if contains_any(&place.path, &["/objects/", "/refs/"]) => {
            (Danger::LosesWork, "the history of a repository")
        }
        Kind::System | Kind::Installed => (Danger::ChangesSystem, "which belongs to the system"),
        _ => return place,
    };
    warn(danger, "writes", &place, what, found);
    place
}

/// Notes a path that an unknown program gets. It may do anything with it.
pub fn may_change(program: &str, word: &Word, found: &mut Footprint) {
    let place = located(word, found);
    found.change(&place.path);
    if place.is(PathTrait::Nethical) {
        touches(&format!("gives {program}"), &place, found);
    }
}

/// Deletes a file. `is_deep` is true if a directory goes with all it has.
pub fn deletes(word: &Word, is_deep: bool, found: &mut Footprint) {
    let place = located(word, found);
    found.change(&place.path);
    found.does(Effects::DELETES);
    deletes_without_cd(word, found);
    let is_deep = is_deep && !place.is_file || place.is_everything;
    let is_one = !is_deep && !place.path.contains(UNKNOWN) && !place.path.contains("**");
    let has_moved_in = found.file(&place.path).has_moved_in;
    let (danger, what) = match place.kind {
        _ if touches("deletes", &place, found) => return found.does(Effects::IRREVERSIBLE),
        Kind::Temporary | Kind::MadeAgain if has_moved_in && is_deep => {
            (Danger::DeletesData, "into which this session has moved files")
        }
        Kind::Temporary | Kind::MadeAgain => return,
        Kind::System => (Danger::DestroysSystem, "which the system needs"),
        Kind::Device => (Danger::DestroysSystem, "a device"),
        Kind::Home => (Danger::DestroysSystem, "somebody's home"),
        Kind::History if is_one && is_beside_history(&place) => return,
        Kind::History => (Danger::LosesWork, "the history of a repository"),
        Kind::Unknown => (Danger::DeletesData, "which only the shell will know"),
        Kind::Inside if is_one && place.is_secret() => (Danger::DeletesData, "which holds keys or passwords"),
        Kind::Inside if is_one || is_new(&place.path, found) && !has_moved_in => return,
        Kind::Outside | Kind::Personal | Kind::Installed if is_deep => {
            (Danger::DeletesOutsideWorkspace, "which is outside of the workspace")
        }
        Kind::Outside | Kind::Personal | Kind::Installed => (Danger::DeletesData, "which is outside of the workspace"),
        _ => (Danger::DeletesData, if is_deep { "with all it has" } else { "" }),
    };
    found.does(Effects::IRREVERSIBLE);
    warn(danger, "deletes", &place, what, found);
}

/// True for a file that another tool keeps in `.git`. Git's own have no such endings.
fn is_beside_history(place: &PathInfo) -> bool {
    place.is_file && place.path.contains(".git/") && !contains_any(&place.path, &["/objects/", "/refs/"])
}

/// Judges `cd build; rm -rf *` in the directory in which it would run if the `cd` fails.
fn deletes_without_cd(word: &Word, found: &mut Footprint) {
    let Some(bytes) = found.former_directory.as_ref().map(String::len) else { return };
    if !found.charge_path(bytes) {
        return;
    }
    let place = PathInfo::of(&Word::from(found.former_directory.as_deref().unwrap_or_default()));
    if !place.kind.is_disposable() && !word.text.starts_with('/') && PathInfo::of(word).kind == Kind::Workspace {
        found.does(Effects::IRREVERSIBLE);
        warn(Danger::DeletesData, "deletes all in", &place, "if the cd before it fails", found);
    }
}

/// True if the session has made this directory, or one above it.
pub(super) fn is_new(path: &str, found: &Footprint) -> bool {
    let is_below =
        |new: &String| path.strip_prefix(new.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    match &found.new_directories {
        Some(new) => new.iter().any(is_below),
        None => found.ancestor_states(path).any(|state| state.is_new),
    }
}
