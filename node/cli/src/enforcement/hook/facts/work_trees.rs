//! Finds the roots of the Git work trees that an action reaches.
//!
//! A root is a directory with an entry `.git`. The entry is not read, so this is safe outside the child process.
//! A false root only makes more patterns match.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use nethical_analysis::glob;
use nethical_analysis::local::WORK_TREES_MAX;
use nethical_analysis::paths::ANY_WORK_TREE;
use nethical_analysis::programs::UNKNOWN;

use super::paths::{KnownDirectories, resolve_links};

/// Maximum number of directory entries that are listed for one tool call.
const ENTRIES_MAX: usize = 10_000;

/// Collects the work trees of one tool call. All paths are spelled as in the analysis.
#[derive(Debug)]
pub(super) struct WorkTreeSearch<'a> {
    directories: &'a KnownDirectories,
    roots: BTreeSet<String>,
    entries_left: usize,
}

impl<'a> WorkTreeSearch<'a> {
    pub fn new(directories: &'a KnownDirectories) -> Self {
        Self { directories, roots: BTreeSet::new(), entries_left: ENTRIES_MAX }
    }

    /// Adds the work trees that contain the normalised path or glob `text`.
    ///
    /// If `is_recursive` is set and the path is in no work tree, it adds those below the path. A work tree is
    /// not searched for nested ones, because that would slow down every search of a project.
    pub fn add(&mut self, text: &str, is_recursive: bool) {
        if self.directories.absolute_path(text).is_none() {
            return;
        }
        if self.try_add(text, is_recursive).is_none() {
            let known: Vec<&str> = text.split('/').take_while(|name| !glob::is_pattern(name)).collect();
            self.roots.insert(format!("{}/**", known.join("/")));
        }
    }

    /// Returns the roots, in the form of [`nethical_analysis::local::LocalFacts::work_trees`].
    pub fn into_roots(self) -> Vec<String> {
        if self.roots.len() > WORK_TREES_MAX { vec![ANY_WORK_TREE.to_owned()] } else { Vec::from_iter(self.roots) }
    }

    /// Implements [`WorkTreeSearch::add`]. Returns `None` if there are too many entries.
    fn try_add(&mut self, text: &str, mut is_recursive: bool) -> Option<()> {
        let mut names = text.split('/').peekable();
        // The directories that the names so far select, each with whether it is in a work tree.
        let start = names.next()?.to_owned();
        let mut selected = vec![(self.visit(&start), start)];
        while let Some(name) = names.next() {
            // An unknown name makes a path match at every root anyway.
            if name.contains(UNKNOWN) {
                return Some(());
            }
            if name == "**" {
                is_recursive = true;
                break;
            }
            if names.peek().is_none() && !is_recursive && glob::is_pattern(name) {
                break;
            }

            let mut next = Vec::new();
            for (is_in_work_tree, directory) in selected {
                let mut children = vec![name.to_owned()];
                if glob::is_pattern(name) {
                    children = self.subdirectories(&directory)?;
                    children.retain(|child| child == name || glob::matches(name, child));
                }
                for child in children {
                    let path = format!("{directory}/{child}");
                    next.push((self.visit(&path) || is_in_work_tree, path));
                }
            }
            selected = next;
        }

        while is_recursive && let Some((is_in_work_tree, directory)) = selected.pop() {
            if is_in_work_tree || self.is_disposable(&directory) {
                continue;
            }
            for child in self.subdirectories(&directory)? {
                let path = format!("{directory}/{child}");
                selected.push((self.visit(&path), path));
            }
        }
        Some(())
    }

    /// Records `directory` and returns `true` if it is the root of a work tree.
    fn visit(&mut self, directory: &str) -> bool {
        let is_root = self.path_of(directory).is_some_and(|path| is_root(&path));
        if is_root {
            self.roots.insert(if directory.is_empty() { "/" } else { directory }.to_owned());
        }
        is_root
    }

    /// Returns the names of the directories in `directory`, or `None` if too many entries have been listed.
    fn subdirectories(&mut self, directory: &str) -> Option<Vec<String>> {
        let mut names = Vec::new();
        let entries = self.path_of(directory).and_then(|path| path.read_dir().ok());
        for entry in entries.into_iter().flatten().flatten() {
            self.entries_left = self.entries_left.checked_sub(1)?;
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Some(names)
    }

    fn is_disposable(&self, directory: &str) -> bool {
        self.path_of(directory).is_some_and(|path| self.directories.is_disposable(&path))
    }

    /// Returns the path of a directory. The root of the file system has the empty name.
    fn path_of(&self, directory: &str) -> Option<PathBuf> {
        self.directories.absolute_path(&format!("{directory}/"))
    }
}

/// Returns the real root of the innermost work tree that contains an absolute path.
pub(super) fn innermost(path: &Path) -> Option<PathBuf> {
    resolve_links(path).ancestors().find(|ancestor| is_root(ancestor)).map(Path::to_owned)
}

/// Returns `true` if the directory has a `.git` entry other than an empty directory, which Codex's
/// sandbox leaves behind in `/tmp`.
fn is_root(directory: &Path) -> bool {
    let git = directory.join(".git");
    git.symlink_metadata().is_ok() && !git.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}
