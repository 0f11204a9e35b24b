//! Determines what a Git command would discard, from the reported [`GitStatus`].
//!
//! Only the common forms of each subcommand are understood. Any other form is assumed to lose work.

use super::super::args::Args;
use super::super::{UNKNOWN, Word, is_in};
use crate::Footprint;
use crate::found::shown;
use crate::git_status::GitStatus;
use crate::paths::{Kind, PathInfo};

/// Subcommands that change nothing.
const READING: &str = "blame describe diff log ls-files rev-list rev-parse shortlog show status";
/// Maximum number of lost items that a finding names.
const NAMED_MAX: usize = 3;

/// The parts of a repository that a command discards.
#[derive(Default)]
struct Scope<'a> {
    /// The pathspecs that select files, or all files if there are none.
    paths: Vec<&'a str>,
    changed: bool,
    untracked: bool,
    ignored: bool,
    /// Whether the current branch is moved to another commit.
    head: bool,
    stash: bool,
    branches: Vec<&'a str>,
    /// Whether the command creates nothing that a later command could lose, and leaves the ignore
    /// rules as they are committed.
    only_removes: bool,
}

/// Returns a description of the work that a subcommand loses, or `None` if it loses nothing.
/// `suspected` describes what the subcommand may lose according to its arguments alone. `global`
/// contains the options before the subcommand.
pub(super) fn confirmed(
    suspected: Option<&str>,
    verb: &str,
    args: &Args<'_>,
    global: &Args<'_>,
    found: &mut Footprint,
) -> Option<String> {
    let status = found.git_status.take().filter(|_| !global.has_options());
    let lists = verb == "branch" && args.operands.is_empty()
        || verb == "stash" && args.operands.first().is_some_and(|word| word.text == "list");
    if is_in(verb, READING) || lists {
        found.git_status = status;
        return suspected.map(str::to_owned);
    }

    // In `git checkout NAME`, only the repository shows whether the name is a branch or a path.
    let may_be_path = verb == "checkout" && !args.has_options() && args.operands.len() == 1;
    // `git rm -f FILE` is routine, unless the repository shows that the file has changes.
    let may_be_changed = verb == "rm" && args.has_begun("f force");
    let scope = scope(verb, args).filter(|_| suspected.is_some() || may_be_path || may_be_changed);
    let (Some(scope), Some(status)) = (&scope, status) else {
        found.lacks_git_status |= suspected.is_some() && scope.is_some() && !global.has_options();
        return suspected.map(str::to_owned);
    };
    let Some(lost) = lost(scope, &status, found) else { return suspected.map(str::to_owned) };
    if scope.only_removes {
        found.git_status = Some(status);
    }

    let named = lost.iter().take(NAMED_MAX).map(|item| shown(item)).collect::<Vec<_>>().join(", ");
    match lost.len() {
        0 => None,
        1..=NAMED_MAX => Some(format!("discards work that exists nowhere else ({named})")),
        all => Some(format!("discards work that exists nowhere else ({named} and {} more)", all - NAMED_MAX)),
    }
}

/// Returns what a discarding subcommand applies to, or `None` if its form is not understood.
fn scope<'a>(verb: &str, args: &Args<'a>) -> Option<Scope<'a>> {
    let operands: Vec<&'a str> = args.operands.iter().copied().map(|word: &'a Word| word.text.as_str()).collect();
    // An unknown operand may turn out to be an option.
    if operands.iter().any(|operand| operand.contains(UNKNOWN)) {
        return None;
    }

    let files = Scope { changed: true, ..Scope::default() };
    let (options, scope) = match verb {
        "reset" if matches!(operands[..], [] | ["HEAD"]) => {
            ("hard merge q quiet", Scope { only_removes: true, ..files })
        }
        "reset" => ("hard merge q quiet", Scope { untracked: true, head: true, ..files }),
        "checkout" | "switch" if args.has_begun("f force discard-changes") => {
            ("f force discard-changes q quiet", Scope { untracked: true, ..files })
        }
        // Files from another commit may also overwrite files that are not tracked now.
        "checkout" | "restore" => {
            let has_source =
                if verb == "restore" { args.has("s source") } else { operands.len() > 1 && operands[0] != "HEAD" };
            let only_removes = !has_source && verb == "restore";
            let scope = Scope { paths: operands, untracked: has_source, ignored: has_source, only_removes, ..files };
            ("q quiet s source S staged W worktree", scope)
        }
        "rm" => ("f force r q quiet", Scope { paths: operands, ..files }),
        "clean" => {
            let paths = if operands.is_empty() { vec!["."] } else { operands };
            let scope = Scope { paths, untracked: !args.has("X"), ignored: args.has("x X"), ..Scope::default() };
            ("d f force q quiet x X", Scope { only_removes: true, ..scope })
        }
        "branch" => {
            ("D d delete f force q quiet", Scope { branches: operands, only_removes: true, ..Scope::default() })
        }
        "stash" => ("q quiet", Scope { stash: true, only_removes: true, ..Scope::default() }),
        _ => return None,
    };
    args.has_only(options).then_some(scope)
}

/// Returns the work within `scope`, or `None` if the status does not list all of it.
fn lost(scope: &Scope<'_>, status: &GitStatus, found: &mut Footprint) -> Option<Vec<String>> {
    let roots: Vec<String> = scope.paths.iter().map(|path| root(path, status, found)).collect();
    let mut lost = Vec::new();
    for (applies, list, is_tracked) in [
        (scope.changed, &status.changed, true),
        (scope.untracked, &status.untracked, false),
        (scope.ignored, &status.ignored, false),
    ] {
        if !applies {
            continue;
        }
        for path in list.as_ref()? {
            if !found.charge_path(path.len()) || !found.charge_fuel(roots.len() * (1 + path.len())) {
                return None;
            }
            let own = format!("{}/", path.trim_end_matches('/').to_ascii_lowercase());
            let is_selected =
                roots.is_empty() || roots.iter().any(|root| own.starts_with(root) || root.starts_with(&own));
            if is_selected && (is_tracked || PathInfo::of(&Word::literal(format!("./{path}"))).kind != Kind::MadeAgain)
            {
                lost.push(path.clone());
            }
        }
    }

    if !found.charge_fuel(scope.branches.len() * status.merged_branches.len()) {
        return None;
    }
    let unmerged = scope.branches.iter().filter(|name| !status.merged_branches.iter().any(|merged| merged == **name));
    lost.extend(unmerged.map(|name| format!("branch {name}")));
    if scope.head && !status.is_head_pushed {
        lost.push("commits that are not pushed".to_owned());
    }
    if scope.stash && status.has_stash {
        lost.push("the stash".to_owned());
    }
    Some(lost)
}

/// Returns a prefix of all paths that a pathspec may select, in lower case because the file system
/// may ignore case. The prefix ends in `/`, or is empty if the pathspec may select any path.
fn root(pathspec: &str, status: &GitStatus, found: &mut Footprint) -> String {
    let inner = pathspec.strip_prefix(found.directory.as_str()).and_then(|rest| rest.strip_prefix('/'));
    let pathspec = inner.unwrap_or(pathspec);
    let is_plain = pathspec.is_ascii()
        && !pathspec.starts_with(['/', '~', ':'])
        && !pathspec.contains(['*', '?', '[', '(', '\\'])
        && !pathspec.contains("..");
    if !is_plain || !found.charge_copy(status.prefix.len()) {
        return String::new();
    }
    let names = status.prefix.split('/').chain(pathspec.split('/')).filter(|name| !matches!(*name, "" | "."));
    names.flat_map(|name| [name, "/"]).collect::<String>().to_ascii_lowercase()
}
