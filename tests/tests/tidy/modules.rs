//! Finds the modules of the repository's crates, and resolves the Rust paths that they refer to.
//!
//! A file `x.rs` and a directory `x/` form one module, which is identified by its file path without
//! `.rs`. A crate's root module is identified by the directory that contains it.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Reference, Source};

/// Maximum number of re-exports to follow when resolving a path.
const STEPS_MAX: usize = 8;

/// All modules, keyed by path. Modules that are compiled only for tests are excluded.
pub struct Modules<'a>(BTreeMap<String, &'a Source>);

/// A dependency of one module on another module in the same crate.
pub struct Dependency {
    pub from: String,
    pub to: String,
    /// File and line of the reference.
    pub location: String,
}

impl<'a> Modules<'a> {
    /// Collects the modules of `files`, which must be sorted by path.
    pub fn new(files: &'a [Source]) -> Self {
        let mut tests = BTreeSet::new();
        for file in files {
            tests.extend(file.outline.test_modules.iter().map(|name| format!("{}/{name}", module_of(&file.path))));
        }
        let is_test = |module: &str| module.ends_with("tests") || ancestors(module).any(|path| tests.contains(path));
        // Iterate in reverse, so that `lib.rs` takes precedence over `main.rs` as the root of a
        // crate that has both.
        let modules = files.iter().rev().map(|file| (module_of(&file.path), file));
        Self(modules.filter(|(module, _)| !is_test(module)).collect())
    }

    /// Returns the files in the `src` directory of a crate.
    pub fn of_crate(&self, directory: &str) -> Vec<&'a Source> {
        let prefix = format!("{directory}/src/");
        self.0.values().copied().filter(|file| file.path.starts_with(&prefix)).collect()
    }

    /// Returns all dependencies between modules.
    pub fn dependencies(&self) -> Vec<Dependency> {
        let mut found = Vec::new();
        for (from, file) in &self.0 {
            for reference in file.outline.references.iter().filter(|reference| may_name_a_module(reference)) {
                let location = format!("{}:{}", file.path, reference.line);
                let to = self.resolve(from, &reference.segments, STEPS_MAX);
                found.extend(to.map(|to| Dependency { from: from.clone(), to, location }));
            }
        }
        found
    }

    /// Resolves a path that appears in `module` to the module that defines its target. Returns
    /// `None` if the path points outside the crate.
    fn resolve(&self, module: &str, path: &[String], steps_left: usize) -> Option<String> {
        let (mut here, mut rest) = match path.first()?.as_str() {
            "crate" => (self.root(module), &path[1..]),
            "self" => (module.to_owned(), &path[1..]),
            "super" => (module.to_owned(), path),
            child => self.0.contains_key(&format!("{module}/{child}")).then(|| (module.to_owned(), path))?,
        };
        while rest.first().is_some_and(|part| part == "super") {
            here = here.rsplit_once('/')?.0.to_owned();
            rest = &rest[1..];
        }
        while let Some(name) = rest.first() {
            let child = format!("{here}/{name}");
            if !self.0.contains_key(&child) {
                return Some(self.origin(&here, name, steps_left).unwrap_or(here));
            }
            here = child;
            rest = &rest[1..];
        }
        Some(here)
    }

    /// Follows the imports of `module` to find the module that defines `name`.
    fn origin(&self, module: &str, name: &str, steps_left: usize) -> Option<String> {
        let steps_left = steps_left.checked_sub(1)?;
        let references = &self.0.get(module)?.outline.references;
        if let Some(import) = references.iter().find(|import| import.imported_as.as_deref() == Some(name)) {
            return self.resolve(module, &import.segments, steps_left);
        }
        let defines = |other: &str| self.0.get(other).is_some_and(|file| file.outline.definitions.contains(name));
        let globs = references.iter().filter(|import| import.imported_as.as_deref() == Some("*"));
        let mut sources = globs.filter_map(|import| self.resolve(module, &import.segments, steps_left));
        sources.find(|other| other != module && defines(other))
    }

    /// Returns the root module of the crate that contains `module`.
    fn root(&self, module: &str) -> String {
        let is_root = |path: &&str| {
            self.0.get(*path).is_some_and(|file| file.path.ends_with("/lib.rs") || file.path.ends_with("/main.rs"))
        };
        ancestors(module).find(is_root).unwrap_or(module).to_owned()
    }
}

/// Returns `true` for imports and for paths that start with `crate`, `super` or `self`. Any other
/// path starts with an imported name, and that import is already counted as a dependency.
fn may_name_a_module(reference: &Reference) -> bool {
    let is_anchored = ["crate", "super", "self"].contains(&reference.segments[0].as_str());
    reference.imported_as.is_some() || (is_anchored && reference.segments.len() > 1)
}

/// Returns `path` followed by all of its parent directories.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| path.rsplit_once('/').map(|(directory, _)| directory))
}

/// Returns the module of a file: `a/lib.rs` and `a/main.rs` are `a`, and `a/b.rs` is `a/b`.
fn module_of(path: &str) -> String {
    let path = path.trim_end_matches(".rs");
    path.strip_suffix("/lib").or_else(|| path.strip_suffix("/main")).unwrap_or(path).to_owned()
}
