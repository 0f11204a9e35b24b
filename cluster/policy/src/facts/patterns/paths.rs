//! Matches paths against patterns in the style of [gitignore](https://git-scm.com/docs/gitignore).
//!
//! Both sides are split into file names, among which `**` stands for any number of directories. A
//! pattern includes everything below it, and so does the path of a recursive operation. For example,
//! `rm -r db` and `db/migrations/` become `db/**` and `db/migrations/**`, which overlap.

use std::collections::BTreeSet;

use nethical_analysis::Footprint;
use nethical_analysis::fuel::Fuel;
use nethical_analysis::paths::{PathInfo, folded, is_absolute};
use nethical_analysis::programs::{UNKNOWN, UNKNOWN_TEXT, Word};
use nethical_analysis::reach::Extent;
use nethical_protocol::wildcard;

use super::overlap::{may_equal, overlap};

/// Device files that are ignored, because writing to them does not modify anything.
const NOWHERE: [&str; 4] = ["/dev/null", "/dev/stdout", "/dev/stderr", "/dev/tty"];
/// Stands for any number of directories.
const ANY_DEPTH: &str = "**";
/// The directories that `~` may stand for.
const HOMES: [&str; 4] = ["/home/*", "/Users/*", "/root", "?:/Users/*"];
/// Maximum length of a path in bytes (`PATH_MAX` on Linux). A longer path is treated as unknown.
const PATH_BYTES_MAX: usize = 4_096;

/// The case-folded file names of a path.
type Names = Vec<String>;

/// Converts a pattern to the form in which it is compared, or returns a hint on how to fix it.
///
/// An exception keeps its case, because `SRC/` and `src/` may be different directories.
pub fn parse(pattern: &str, is_exception: bool) -> Result<String, String> {
    let hint = if pattern.contains('\\') {
        "separate directories with `/`; a pattern has no escapes and is not a regular expression"
    } else if pattern.split('/').any(|name| name == "..") {
        "paths are compared after `..` has been resolved; write the directory's full path"
    } else if pattern.starts_with(['$', '%']) || (pattern.starts_with('~') && split(pattern).0 != Anchor::Home) {
        "variables and user names are not expanded; write `~/` for the home directory"
    } else if pattern.contains("://") {
        "this is a URL; test its host with context.host_matches"
    } else {
        return Ok(if is_exception { pattern.to_owned() } else { folded(pattern) });
    };
    Err(hint.to_owned())
}

/// The directory in which a pattern starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Anchor {
    /// Any directory, as for `*.json`.
    Anywhere,
    /// The workspace, as for `db/migrations`.
    Workspace,
    /// The workspace, as in gitignore, or the root of the file system, as for `/etc`.
    Root,
    /// The home directory, as for `~/.ssh`.
    Home,
}

/// Splits a pattern into its anchor and its file names.
fn split(pattern: &str) -> (Anchor, Vec<&str>) {
    let body = pattern.trim_end_matches('/');
    let (anchor, rest) = match body.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => (Anchor::Home, rest),
        _ if is_absolute(pattern) => (Anchor::Root, body),
        _ if body.starts_with("**/") || !(body.contains('/') || body == ".") => (Anchor::Anywhere, body),
        _ => (Anchor::Workspace, body),
    };
    let mut names: Vec<&str> = written_names(rest).collect();
    while names.last() == Some(&ANY_DEPTH) {
        names.pop();
    }
    (anchor, names)
}

fn written_names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !matches!(*name, "" | "."))
}

/// Returns the file names of a path, with `..` resolved.
fn names(path: &str) -> Names {
    let mut names = Names::new();
    for name in written_names(path) {
        if name == ".." {
            names.pop();
        } else {
            names.push(folded(name));
        }
    }
    names
}

/// Returns the file names of each location that a path may refer to.
fn locations(path: &str) -> Vec<Names> {
    if let Some(rest) = path.strip_prefix('~') {
        return HOMES.iter().map(|home| names(&format!("{home}/{rest}"))).collect();
    }
    // On macOS, `/etc`, `/tmp` and `/var` are links into `/private`.
    let mut all = vec![names(path)];
    if path.starts_with('/') && all[0].len() > 1 && all[0][0] == "private" {
        let linked = all[0][1..].to_vec();
        all.push(linked);
    }
    all
}

/// Replaces the parts of a path that cannot be resolved with wildcards. An unknown part may contain
/// `..`, so the directory before it is kept only if `keeps_directory` is set.
fn widened(path: &str, keeps_directory: bool) -> String {
    if let Some((front, tail)) = path.rsplit_once(UNKNOWN) {
        let known = front.split(UNKNOWN).next().filter(|_| keeps_directory).unwrap_or_default();
        let directory = known.rsplit_once('/').map_or("", |(directory, _)| directory);
        return format!("{directory}/**/*{tail}");
    }
    if path.split('/').next() == Some("..") { format!("/**/{}", names(path).join("/")) } else { path.to_owned() }
}

/// A path that an action accesses, prepared for matching.
pub struct Target {
    path: String,
    /// Whether the action has no working directory against which the path could be resolved.
    is_relative: bool,
    /// Whether the path is certainly in the workspace.
    is_inside: bool,
    /// Everything that the action may reach through the path, for patterns that start in a specific
    /// directory.
    anchored: Vec<Names>,
    /// The same for patterns that match at any depth. These omit the workspace's own location. They
    /// also omit the unnamed content of temporary and generated directories, because otherwise
    /// `rm -r node_modules` would match every such pattern.
    floating: Vec<Names>,
}

/// Prepares the paths that an action names, and those that it may reach.
pub fn targets(named: &[String], reached: &BTreeSet<(String, Extent)>, found: &Footprint) -> Vec<Target> {
    let named = named.iter().map(|path| (path.as_str(), Extent::Path));
    let all = named.chain(reached.iter().map(|(path, extent)| (path.as_str(), *extent)));
    all.filter(|(path, _)| !NOWHERE.contains(path)).map(|(path, extent)| Target::new(path, extent, found)).collect()
}

impl Target {
    fn new(path: &str, extent: Extent, found: &Footprint) -> Self {
        let path = if path.len() > PATH_BYTES_MAX { UNKNOWN_TEXT } else { path };
        let inner = found.inner(path);
        let is_disposable = PathInfo::of(&Word::from(inner.unwrap_or(path))).kind.is_disposable();
        let inner = inner.filter(|_| is_disposable || !path.contains(UNKNOWN));
        let wide = widened(path, is_disposable);

        let mut anchored = locations(&wide);
        let mut floating = match inner {
            Some(inner) => vec![names(inner)],
            None if is_disposable => locations(path),
            None => anchored.clone(),
        };
        for names in &mut floating {
            if is_disposable {
                names.retain(|name| name != "*" && name != ANY_DEPTH);
            } else if extent == Extent::Tree {
                names.push(ANY_DEPTH.to_owned());
            }
        }
        if extent != Extent::Path {
            anchored.iter_mut().for_each(|names| names.push(ANY_DEPTH.to_owned()));
        }
        Self { path: path.to_owned(), is_relative: !is_absolute(&wide), is_inside: inner.is_some(), anchored, floating }
    }
}

/// The directories in which Claude Code checks out further copies of the workspace.
const WORKTREES: &str = ".claude/worktrees/*";

/// Matches the paths of one action.
pub struct Matcher<'a> {
    found: &'a Footprint,
    fuel: &'a Fuel,
    /// The locations of the workspace and of its worktrees. The list is empty if the workspace is unknown.
    workspaces: Vec<Names>,
    homes: Vec<Names>,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher whose work is charged to `fuel`.
    pub fn new(found: &'a Footprint, fuel: &'a Fuel) -> Self {
        let is_known = (1..=PATH_BYTES_MAX).contains(&found.workspace.len());
        let mut workspaces = Vec::new();
        if is_known {
            workspaces = locations(&found.workspace);
            workspaces.extend(locations(&format!("{}/{WORKTREES}", found.workspace)));
        }
        Self { found, fuel, workspaces, homes: locations("~") }
    }

    /// Returns `true` if the action may reach a path that fits `pattern` through `target`.
    pub fn may_match(&self, pattern: &str, target: &Target) -> bool {
        if !self.fuel.charge_fuel(pattern.len()) {
            return false;
        }
        let (anchor, wanted) = split(pattern);
        let at_any_depth = [&[ANY_DEPTH][..], &wanted[..]].concat();
        let floats = || self.overlaps(&[], &at_any_depth, &target.floating);
        let starts_in =
            |bases: &[Names], names: &[&str]| bases.iter().any(|base| self.overlaps(base, names, &target.anchored));
        let is_from = |start: usize| self.overlaps(&[], &wanted[start..], &target.anchored);
        let in_workspace = || if self.workspaces.is_empty() { floats() } else { starts_in(&self.workspaces, &wanted) };

        match anchor {
            // A path outside the workspace may be one of the workspace's parents.
            Anchor::Anywhere => floats() || (!target.is_inside && starts_in(&self.workspaces, &at_any_depth)),
            Anchor::Workspace if target.is_relative => is_from(0),
            // The tool's working directory may be any of the pattern's directories.
            Anchor::Root | Anchor::Home if target.is_relative => (0..wanted.len().max(1)).any(is_from),
            Anchor::Workspace => in_workspace(),
            Anchor::Root => in_workspace() || is_from(0),
            Anchor::Home => starts_in(&self.homes, &wanted),
        }
    }

    /// Returns `true` if one of `paths` may be at or below the pattern `wanted`, which starts in the
    /// directory `base`.
    fn overlaps(&self, base: &[String], wanted: &[&str], paths: &[Names]) -> bool {
        let pattern: Vec<&str> =
            base.iter().map(String::as_str).chain(wanted.iter().copied()).chain([ANY_DEPTH]).collect();
        paths.iter().any(|path| {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            overlap(&pattern, &path, &ANY_DEPTH, |one, other| may_equal(one, other, self.fuel), self.fuel)
        })
    }

    /// Returns `true` if everything that the action reaches through `target` certainly fits
    /// `exception`.
    pub fn is_excepted(&self, exception: &str, target: &Target) -> bool {
        if !self.fuel.charge_fuel(exception.len()) {
            return false;
        }
        let (anchor, mut wanted) = split(exception);
        if anchor == Anchor::Anywhere {
            wanted.insert(0, ANY_DEPTH);
        }
        // As in gitignore, a leading `/` may also stand for the workspace.
        self.is_below(anchor, &wanted, target)
            || (anchor == Anchor::Root && self.is_below(Anchor::Workspace, &wanted, target))
    }

    /// Returns `true` if everything that the action reaches through `target` is certainly in
    /// `directory`, which is absolute or relative to the workspace. If the action has no working
    /// directory, it is assumed to run in an absolute `directory`.
    pub fn is_in_directory(&self, directory: &str, target: &Target) -> bool {
        if !self.fuel.charge_fuel(directory.len()) {
            return false;
        }
        match split(directory) {
            (Anchor::Root | Anchor::Home, _) if target.is_relative => self.is_below(Anchor::Workspace, &[], target),
            (anchor, wanted) => self.is_below(anchor, &wanted, target),
        }
    }

    /// Returns `true` if `target` is certainly at or below the file names `wanted`. They start at the
    /// root of the file system, in the home directory, or else in the workspace.
    fn is_below(&self, anchor: Anchor, wanted: &[&str], target: &Target) -> bool {
        let path = target.path.as_str();
        // A glob such as `.*` can expand to `..`.
        let may_climb = |name: &str| name == ".." || (name.starts_with('.') && name.contains(['*', '?', '[']));
        if !self.fuel.charge_fuel(path.len()) || path.contains(UNKNOWN) || path.split('/').any(may_climb) {
            return false;
        }

        let rest = match anchor {
            Anchor::Anywhere | Anchor::Workspace if target.is_relative => Some(path),
            Anchor::Anywhere | Anchor::Workspace => self.found.inner(path),
            Anchor::Root => (!path.starts_with('~')).then_some(path),
            Anchor::Home => self.in_home(path),
        };
        let Some(rest) = rest else { return false };

        let pattern: Vec<&str> = wanted.iter().copied().chain([ANY_DEPTH]).collect();
        // Only a `**` in the pattern covers a `**` in the path.
        let given: Vec<&str> = written_names(rest).map(|name| if name == ANY_DEPTH { "?" } else { name }).collect();
        let is_same = |one: &&str, other: &&str| {
            self.fuel.charge_fuel(one.len() + other.len())
                && !other.contains(['?', '['])
                && wildcard::matches(one, other)
        };
        overlap(&pattern, &given, &ANY_DEPTH, is_same, self.fuel)
    }

    /// Returns the part of `path` below the home directory that contains the workspace.
    fn in_home<'p>(&self, path: &'p str) -> Option<&'p str> {
        let workspace = self.found.workspace.as_str();
        let depth = match workspace.split('/').nth(1) {
            Some("home" | "Users") => 3,
            Some("root") => 2,
            _ => return path.strip_prefix('~'),
        };
        let home: Vec<&str> = workspace.split('/').take(depth).collect();
        let rest = path.strip_prefix('~').or_else(|| path.strip_prefix(home.join("/").as_str()))?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }
}
