//! `git`: what loses work that is not committed, or commits that others have.

use super::args::Args;
use super::network::machine;
use super::places::{Kind, PathInfo};
use super::{Flow, Invocation, Word, spaced};
use crate::analysis::found::ASKED;
use crate::analysis::{Effects, Footprint};
use crate::text::lists::starts_with_any;

/// Options in front of the subcommand with values.
const GLOBAL_VALUED: &str = "C c git-dir work-tree namespace config-env super-prefix";
/// Settings whose values `git` runs.
const PROGRAMS: [&str; 9] = [
    "alias.",
    "core.pager",
    "core.editor",
    "core.sshcommand",
    "core.fsmonitor",
    "sequence.editor",
    "diff.external",
    "credential.helper",
    "pager.",
];

fn lost(found: &mut Footprint, why: impl FnOnce() -> String) {
    found.does(Effects::WRITES | Effects::DELETES | Effects::IRREVERSIBLE);
    found.danger(ASKED, why);
}

pub(super) fn git(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let (global, rest) = Args::leading(call.words, GLOBAL_VALUED);
    for setting in global.all("c") {
        let (name, value) = setting.value.split_once('=').unwrap_or_default();
        let name = name.to_ascii_lowercase();
        if name.starts_with("alias.") && !value.starts_with('!') {
            call.obeys(&format!("git {value}"), "sh", found);
        } else if starts_with_any(&name, &PROGRAMS) {
            call.obeys(value.trim_start_matches('!'), "sh", found);
        }
    }
    let Some(verb) = rest.first().map(|word| word.text.to_ascii_lowercase()) else { return Flow::default() };
    let args = Args::new(rest, valued(&verb));
    if args.has("help") || global.has("help version") {
        return Flow::default();
    }
    let sets = |wanted: &str| global.all("c").any(|setting| setting.value.eq_ignore_ascii_case(wanted));
    let by_setting = match &*verb {
        "gc" if sets("gc.pruneexpire=now") => Some("deletes lost commits"),
        "clean" if sets("clean.requireforce=false") && !args.has("n dry-run i") => {
            Some("deletes files that no commit has")
        }
        _ => None,
    };
    if let Some(why) = by_setting.or_else(|| loss(&verb, &args)) {
        lost(found, || format!("{why}: git {verb}"));
        return Flow::default();
    }
    followed(call, &verb, &args, rest, found)
}

/// Options of a subcommand with values.
fn valued(verb: &str) -> &'static str {
    match verb {
        "commit" | "tag" | "merge" | "stash" => "m F C c author date message file S",
        "checkout" => "b B U orphan conflict pathspec-from-file unified inter-hunk-context",
        "switch" => "c C create force-create orphan conflict",
        "restore" => "s U source pathspec-from-file",
        "rebase" => "x s X exec onto strategy",
        "push" => "o push-option repo receive-pack",
        "clean" => "e exclude",
        _ => "",
    }
}

/// Judges what loses nothing.
fn followed(call: &Invocation<'_>, verb: &str, args: &Args<'_>, rest: &[Word], found: &mut Footprint) -> Flow {
    let operands = &args.operands;
    match verb {
        "push" => {
            found.does(Effects::SENDS);
            operands.first().map(|to| machine(&to.text, found).filter(|_| to.text.contains(':')));
        }
        "clone" | "fetch" | "pull" | "ls-remote" | "submodule" | "remote" => {
            found.does(Effects::READS | Effects::WRITES);
            for url in operands.iter().filter(|word| word.text.contains(':')) {
                match url.text.strip_prefix("ext::") {
                    Some(program) => drop(call.obeys(program, "sh", found)),
                    None => drop(machine(&url.text, found)),
                }
            }
            if let ("submodule", [order, text, ..]) = (verb, &operands[..])
                && order.text == "foreach"
            {
                let at = rest.iter().position(|word| word == *text).unwrap_or(rest.len());
                call.obeys(&spaced(&rest[at..]), "sh", found);
            }
        }
        "bisect" if operands.first().is_some_and(|word| word.text == "run") => {
            return call.runs(&rest[2..], call.input, found);
        }
        "rebase" => {
            found.does(Effects::WRITES);
            args.all("x exec").for_each(|choice| drop(call.obeys(choice.value, "sh", found)));
        }
        "status" | "log" | "diff" | "show" | "blame" | "grep" | "shortlog" | "describe" | "rev-parse" => {
            found.does(Effects::READS);
            return Flow { has_files: true, ..Flow::default() };
        }
        "ls-files" | "branch" | "tag" | "stash" | "for-each-ref" | "rev-list" => {
            found.does(if operands.is_empty() { Effects::READS } else { Effects::WRITES });
            return Flow { names_things: true, ..Flow::default() };
        }
        // `git` will run the value of some settings.
        "config" => {
            found.does(Effects::WRITES);
            if let [name, value, ..] = operands[..]
                && name.text.eq_ignore_ascii_case("http.sslverify")
                && matches!(&*value.text, "false" | "0")
            {
                found.danger(ASKED, || "believes every server from now on".to_owned());
            }
            if let [name, value, ..] = operands[..]
                && starts_with_any(&name.text.to_ascii_lowercase(), &PROGRAMS)
            {
                call.obeys(value.text.trim_start_matches('!'), "sh", found);
            }
        }
        "credential" => return Flow { is_secret: true, ..Flow::default() },
        _ => found.does(Effects::WRITES),
    }
    Flow::default()
}

/// Says what a subcommand loses. None if everything can be found again.
fn loss(verb: &str, args: &Args<'_>) -> Option<&'static str> {
    let first = args.operands.first().map_or("", |word| &word.text);
    let is_forced = args.has("f force");
    let uncommitted = "throws away changes that are not committed";
    match verb {
        "reset" if args.has("hard merge") => Some(uncommitted),
        "clean" if is_forced && !args.has("n dry-run i") && !is_made_again(&args.operands) => {
            Some("deletes files that no commit has")
        }
        "checkout" if is_forced || args.has("pathspec-from-file") => Some(uncommitted),
        "checkout" if !args.has("b B orphan p patch") && checks_out_files(args) => Some(uncommitted),
        "read-tree" if args.has("reset") => Some(uncommitted),
        "checkout-index" if is_forced && !args.has("n") => Some(uncommitted),
        "fetch" | "pull" if args.operands.iter().skip(1).any(|word| word.text.starts_with('+')) => {
            Some("replaces commits of a branch here")
        }
        "switch" if is_forced || args.has("discard-changes") => Some(uncommitted),
        "restore" if !args.has("staged S p patch") || args.has("worktree W") => {
            (!args.operands.is_empty() && !is_made_again(&args.operands)).then_some(uncommitted)
        }
        "push" if !args.has("n dry-run") => push(args, is_forced),
        "branch" if args.has("D") || is_forced => Some("forgets commits that no other branch may have"),
        "stash" if matches!(first, "drop" | "clear") => Some("deletes stashed changes"),
        "reflog" if matches!(first, "expire" | "delete") => Some("forgets where lost commits are"),
        "gc" if args.all("prune").any(|choice| matches!(choice.value, "now" | "all" | "0")) => {
            Some("deletes lost commits")
        }
        "prune" if !args.has("n dry-run") => Some("deletes lost commits"),
        "filter-branch" | "filter-repo" => Some("rewrites the history of a repository"),
        "update-ref" if args.has("d") => Some("forgets commits that no other branch may have"),
        "worktree" if first == "remove" && is_forced => Some(uncommitted),
        "submodule" if first == "deinit" && is_forced => Some(uncommitted),
        "rm" if is_forced && args.has("r") && !args.has("cached n dry-run") => Some(uncommitted),
        "rm" if !args.has("cached n dry-run") && args.operands.iter().any(|word| is_all(word)) => {
            Some("deletes all files of the workspace")
        }
        _ => None,
    }
}

/// A push loses commits where it replaces or deletes a branch. With a lease, it first looks whether
/// others have added something.
fn push(args: &Args<'_>, is_forced: bool) -> Option<&'static str> {
    let replaces = args.operands.iter().skip(1).any(|word| word.text.starts_with(['+', ':']));
    match is_forced || replaces || args.has("mirror d delete prune") {
        true => Some("replaces or deletes commits that others have"),
        false => None,
    }
}

/// True for `checkout -- FILE`, `checkout BRANCH FILE` and `checkout FILE`.
fn checks_out_files(args: &Args<'_>) -> bool {
    let operands = &args.operands;
    let is_file = |word: &&&Word| {
        let place = PathInfo::of(word);
        place.is_file || place.kind == Kind::Workspace
    };
    !is_made_again(operands)
        && (args.has_ended && !operands.is_empty() || operands.len() > 1 || operands.iter().any(|word| is_file(&word)))
}

fn is_all(word: &Word) -> bool {
    PathInfo::of(word).kind == Kind::Workspace
}

fn is_made_again(operands: &[&Word]) -> bool {
    !operands.is_empty() && operands.iter().all(|word| PathInfo::of(word).kind == Kind::MadeAgain)
}

/// Other version control: `hg update --clean`, `svn revert -R .`.
pub(super) fn other(call: &Invocation<'_>, found: &mut Footprint) {
    let loses = call.says("revert strip abandon") || call.says("update up") && call.says("--clean -C");
    match loses {
        true => lost(found, || format!("throws away changes or commits: {}", call.name)),
        false => found.does(Effects::READS | Effects::WRITES),
    }
}

/// Programs that replace every commit.
pub(super) fn rewrite(_call: &Invocation<'_>, found: &mut Footprint) {
    lost(found, || "rewrites the history of a repository".to_owned());
}
