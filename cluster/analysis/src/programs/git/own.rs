//! Detects `git` commands that discard only disposable files, or work that the agent itself did in
//! the current session.

use super::super::args::Args;
use super::super::changes::{is_new, writes};
use super::super::{UNKNOWN, Word, behind, file_name, is_in};
use crate::Footprint;
use crate::environment::{FileState, SessionWork};
use crate::paths::Kind;
use crate::text::lists::starts_with_any;

/// Lock files that package managers generate.
const LOCK_FILES: &str = "Cargo.lock Gemfile.lock Package.resolved bun.lock bun.lockb composer.lock flake.lock go.mod \
    go.sum package-lock.json pnpm-lock.yaml poetry.lock uv.lock yarn.lock";

/// Records the branch, stash entry or worktree that a subcommand creates.
pub(super) fn remember(verb: &str, args: &Args<'_>, found: &mut Footprint) {
    let new = FileState { is_new: true, ..FileState::default() };
    let first = args.operands.first().map_or("", |word| &word.text);
    if let ("worktree", "add", Some(path)) = (verb, first, args.operands.get(1)) {
        found.keep(&found.locate(path).path, new);
    }
    let (work, name) = match (verb, first) {
        ("stash", "" | "push" | "save") => (SessionWork::Stash, Some("")),
        ("stash", "pop" | "drop" | "clear" | "branch") => (SessionWork::Unstash, Some("")),
        ("checkout" | "worktree", _) => (SessionWork::Branch, args.value("b")),
        ("switch", _) => (SessionWork::Branch, args.value("c create")),
        ("branch", _) if !first.is_empty() && !args.has_options() => (SessionWork::Branch, Some(first)),
        _ => return,
    };
    if let Some(name) = name.filter(|name| !name.contains(UNKNOWN)) {
        found.keep(&key(work, name, found), new);
    }
}

/// Returns `true` if a destructive subcommand discards nothing that the user needs. `words` starts
/// with the subcommand.
pub(super) fn discards_only_session_work(verb: &str, args: &Args<'_>, words: &[Word], found: &mut Footprint) -> bool {
    let here = Word::from(".");
    let has_done = |work: SessionWork, name: &str| found.file(&key(work, name, found)).is_new;
    match (verb, &args.operands[..]) {
        ("push", _) => false,
        _ if is_temporary(&here, found) && found.ancestor_states(&found.directory).any(|state| state.is_clone) => true,
        // A temporary directory that is not known to be a clone may be a Git worktree. A worktree
        // shares its branches and stash with the main repository, so only commands that discard
        // file changes are harmless there.
        ("checkout" | "restore" | "reset" | "switch" | "clean" | "rm", _) if is_temporary(&here, found) => true,
        ("worktree", [_, path]) => {
            let place = found.locate(path).path;
            is_temporary(path, found) || !place.contains(UNKNOWN) && is_new(&place, found)
        }
        ("branch", names @ [_, ..]) => names.iter().all(|name| has_done(SessionWork::Branch, &name.text)),
        ("stash", [order, entries @ ..]) => {
            let removed = key(SessionWork::Unstash, "", found);
            let has_removed =
                has_done(SessionWork::Unstash, "") || found.files.iter().any(|(known, _)| *known == removed);
            let is_newest = entries.iter().all(|entry| is_in(&entry.text, "0 stash@{0}"));
            order.text == "drop" && is_newest && has_done(SessionWork::Stash, "") && !has_removed
        }
        _ if args.has("f force pathspec-from-file") => false,
        ("restore", files) => restores_own(files, found),
        ("checkout", operands) => match (behind(words, "--"), operands) {
            (Some(files), _) => restores_own(&files.iter().collect::<Vec<_>>(), found),
            (None, [commit, files @ ..]) if starts_with_any(&commit.text, &["HEAD", "origin/"]) => {
                restores_own(files, found)
            }
            (None, files) => restores_own(files, found),
        },
        _ => false,
    }
}

/// Returns `true` if every file is a lock file or a file that the session has modified. In that
/// case, restoring the files is analysed as an ordinary write.
fn restores_own(files: &[&Word], found: &mut Footprint) -> bool {
    let is_own = |file: &Word| {
        let place = found.locate(file);
        let is_edited = found.changed.contains(&place.path) || found.file(&SessionWork::Edit.key(&place.path)).is_new;
        // Reject patterns, because they may match several files. Git expands patterns itself and
        // also applies them to subdirectories.
        let is_one = place.kind == Kind::Inside && !file.text.contains(['*', '?', '[', ':', UNKNOWN]);
        is_one && (place.is_file && is_edited || is_in(file_name(&place.path), LOCK_FILES))
    };
    if files.is_empty() || !files.iter().copied().all(is_own) {
        return false;
    }
    files.iter().for_each(|file| drop(writes(file, found)));
    true
}

/// Returns `true` if `directory` is a temporary directory that can safely be deleted with all its
/// contents.
fn is_temporary(directory: &Word, found: &Footprint) -> bool {
    let place = found.locate(directory);
    place.kind == Kind::Temporary
        && place.path != "/tmp"
        && !found.ancestor_states(&place.path).any(|state| state.has_moved_in)
}

/// Returns the key under which a change by this session, such as a new branch, is recorded. The key
/// is specific to the repository in the current directory.
fn key(work: SessionWork, name: &str, found: &Footprint) -> String {
    work.key(&format!("{}\0{name}", found.directory))
}
