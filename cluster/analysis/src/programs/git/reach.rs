//! Records the [`Reach`](crate::reach::Reach) of `git`: the files that a subcommand overwrites, and
//! the branches that a push updates.
//!
//! Subcommands that only move between commits, such as `switch`, `merge` and `pull`, are left out.

use super::super::args::Args;
use super::super::reach::copies_trees;
use super::super::{UNKNOWN_TEXT, Word, behind};
use crate::Footprint;
use crate::paths::Kind;
use crate::reach::Extent;

/// Stands for a remote or a branch that the command does not name.
const ANY: &str = "*";

/// Records the reach of a subcommand. `words` starts with the subcommand, and `global` contains the
/// options before it.
pub(super) fn record(verb: &str, args: &Args<'_>, words: &[Word], global: &Args<'_>, found: &mut Footprint) {
    let operands = &args.operands[..];
    let here = Word::from(".");
    let everything = Word::from(":/");
    let pathspecs: Vec<&Word> = match verb {
        "push" => return push(args, words, found),
        "clean" | "rm" | "mv" if args.has("n dry-run cached") => return,
        "restore" if args.has("staged S") && !args.has_begun("worktree W") => return,
        "checkout" | "restore" | "rm" if args.has_begun("pathspec-from-file") => vec![&everything],
        "clean" if operands.is_empty() => vec![&here],
        "clean" | "restore" | "rm" => operands.to_vec(),
        "mv" => {
            let Some((to, from)) = operands.split_last() else { return };
            copies_trees(from, to, found);
            from.to_vec()
        }
        "checkout" => match (behind(words, "--"), operands) {
            (Some(files @ [_, ..]), _) => files.iter().collect(),
            _ if args.has_begun("f force") => vec![&everything],
            (_, [first, files @ ..]) if !args.has("b B orphan") => {
                // The first operand is usually a branch, but it may be a path.
                let place = found.locate(first);
                found.reach.change(&place.path, Extent::UnlikelyTree);
                if place.kind == Kind::Workspace || is_special(first) { operands.to_vec() } else { files.to_vec() }
            }
            _ => return,
        },
        "apply" if args.has("check stat numstat cached") && !args.has("apply") => return,
        "am" | "apply" => vec![&everything],
        "reset" | "switch" | "read-tree" | "checkout-index" if super::discards_changes(verb, "", args) => {
            vec![&everything]
        }
        _ => return,
    };

    if global.has("work-tree") || found.names_work_tree {
        return found.reach.change(UNKNOWN_TEXT, Extent::Tree);
    }
    for pathspec in pathspecs {
        let is_in_workspace = found.inner(&found.directory).is_some();
        let place = if pathspec.text.starts_with(':') && is_in_workspace {
            found.locate(&Word::from(found.workspace.as_str()))
        } else if is_special(pathspec) {
            found.locate(&here)
        } else {
            found.locate(pathspec)
        };
        found.reach.change_tree(&place);
    }
}

/// Returns `true` for a pathspec that Git expands itself. Its wildcards also match `/`, and a
/// leading `:` can select the whole repository.
fn is_special(pathspec: &Word) -> bool {
    pathspec.text.starts_with(':') || pathspec.text.contains(['*', '?'])
}

/// Records each update of a push as `git push [--force] [--delete] REMOTE BRANCH`, so that one
/// pattern matches `-f origin main`, `origin +HEAD:refs/heads/main` and the other spellings.
fn push(args: &Args<'_>, words: &[Word], found: &mut Footprint) {
    let has_lease = words.iter().any(|word| word.text.starts_with("--force-w"));
    let forces_all = args.has_begun("f force mirror") || has_lease;
    let deletes_all = args.has_begun("d delete mirror prune");
    let mut operands = args.operands.iter().map(|word| word.text.as_str());
    let remote = operands.next().unwrap_or(ANY);
    let mut refspecs: Vec<&str> = operands.collect();
    if refspecs.is_empty() {
        refspecs.push(ANY);
    }

    for refspec in refspecs {
        let force = if forces_all || refspec.starts_with('+') { "--force" } else { "" };
        let refspec = refspec.trim_start_matches('+');
        let delete = if deletes_all || refspec.starts_with(':') { "--delete" } else { "" };
        let destination = refspec.rsplit(':').next().unwrap_or(refspec);
        let branch = match destination.trim_start_matches("refs/").trim_start_matches("heads/") {
            "" | "@" | "HEAD" => ANY,
            branch => branch,
        };
        found.reach.command(["git", "push", force, delete, remote, branch]);
    }
}
