//! Matches paths against the path patterns of the knowledge base.

use std::collections::BTreeMap;

use nethical_protocol::wildcard;

use super::entries::Path;
pub use super::entries::PathTrait;
use crate::fuel::{Fuel, wildcard_cost};
use crate::glob;

/// A shell glob is compared with known file names only if it has at least this many bytes before
/// its first wildcard. For example, `.bashr?` is treated as `.bashrc`, but `.b*` is not.
const PREFIX_BYTES_MIN: usize = 3;

/// A set of [`PathTrait`] values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PathTraits(u16);

impl PathTraits {
    /// Returns `true` if the set contains `path_trait`.
    pub fn has(self, path_trait: PathTrait) -> bool {
        self.0 >> path_trait as u16 & 1 == 1
    }

    /// Returns the union of the two sets.
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the set without the traits that make a path look safer, such as `Regenerable`.
    pub(crate) fn without_lenient(self) -> Self {
        let lenient =
            [PathTrait::Regenerable, PathTrait::Public, PathTrait::Project].map(|path_trait| 1 << path_trait as u16);
        Self(self.0 & !lenient.iter().sum::<u16>())
    }
}

/// The directory that a path or path pattern is relative to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Anchor {
    /// The root of the file system or of a drive.
    Root,
    /// A home directory.
    Home,
    /// Any directory.
    Anywhere,
}

#[derive(Debug)]
struct PathPattern {
    anchor: Anchor,
    /// The pattern's path components, in lower case.
    components: Vec<String>,
    /// Whether the pattern ends in `/**` and therefore also matches all descendants.
    matches_descendants: bool,
    traits: PathTraits,
}

impl PathPattern {
    /// Returns `true` if the pattern matches the path that consists of `components` and is relative
    /// to `anchor`.
    fn matches(&self, anchor: Anchor, components: &[String], fuel: Option<&Fuel>) -> bool {
        let Some(extra_components) = components.len().checked_sub(self.components.len()) else { return false };
        let matches_component = |pattern: &str, name: &str| {
            charge_fuel(fuel, || wildcard_cost(pattern, 1, name.len())) && wildcard::matches(pattern, name)
        };
        let matches_at = |start: usize| {
            self.components.iter().zip(&components[start..]).all(|(pattern, name)| matches_component(pattern, name))
        };
        match (self.anchor, self.matches_descendants) {
            (Anchor::Anywhere, true) => (0..=extra_components).any(matches_at),
            (Anchor::Anywhere, false) => matches_at(extra_components),
            (pattern_anchor, matches_descendants) => {
                pattern_anchor == anchor && (matches_descendants || extra_components == 0) && matches_at(0)
            }
        }
    }
}

/// Path patterns, indexed by a literal component that every matching path must contain.
#[derive(Debug, Default)]
pub struct PathPatterns {
    by_name: BTreeMap<String, Vec<PathPattern>>,
    /// Patterns that cannot be indexed because each of their components contains a wildcard.
    unindexed: Vec<PathPattern>,
}

impl PathPatterns {
    pub(super) fn new(entries: &[Path]) -> Self {
        let mut index = Self::default();
        for (entry, text) in entries.iter().flat_map(|entry| entry.patterns.iter().map(move |text| (entry, text))) {
            let traits = PathTraits(entry.traits.iter().fold(0, |bits, path_trait| bits | 1 << *path_trait as u16));
            let (text, matches_descendants) = text.strip_suffix("/**").map_or((text, false), |text| (text, true));
            let (anchor, text) = match text.strip_prefix('~') {
                Some(rest) => (Anchor::Home, rest),
                None => (if text.starts_with('/') { Anchor::Root } else { Anchor::Anywhere }, text),
            };
            let components: Vec<String> =
                text.split('/').filter(|name| !name.is_empty()).map(str::to_lowercase).collect();
            let list = match components.iter().rfind(|name| !name.contains('*')) {
                Some(name) => index.by_name.entry(name.clone()).or_default(),
                None => &mut index.unindexed,
            };
            list.push(PathPattern { anchor, components, matches_descendants, traits });
        }
        index
    }

    /// Returns the traits of the path whose components are `components`. If `is_pattern` is set,
    /// the path is a shell glob and also gets traits from a known name that it matches. For
    /// example, `.bashr?` is treated as `.bashrc`.
    ///
    /// If `fuel` is given, every comparison consumes fuel. The result may be missing traits if the
    /// fuel runs out.
    pub fn traits(&self, anchor: Anchor, components: &[&str], is_pattern: bool, fuel: Option<&Fuel>) -> PathTraits {
        let mut components: Vec<String> = components.iter().map(|name| name.to_lowercase()).collect();
        let traits = self.traits_of_components(anchor, &components, fuel);
        if !is_pattern {
            return traits;
        }

        // Replace each glob with the first known name that it matches.
        for name in &mut components {
            let Some(pos) = name.find(['*', '?', '[']).filter(|pos| *pos >= PREFIX_BYTES_MIN) else { continue };
            let known_names = self.by_name.range(name[..pos].to_owned()..).map(|(known_name, _)| known_name);
            let matched_name = known_names
                .take_while(|known_name| {
                    known_name.starts_with(&name[..pos]) && charge_fuel(fuel, || glob_cost(name, known_name))
                })
                .find(|known_name| glob::matches(name, known_name));
            matched_name.cloned().into_iter().for_each(|matched_name| *name = matched_name);
        }
        let traits = traits.union(self.hidden_secret_traits(anchor, &components, fuel));

        // A glob that matches a known name might also match other files.
        traits.union(self.traits_of_components(anchor, &components, fuel).without_lenient())
    }

    /// Returns the traits of secrets if the last component is a glob for hidden files, such as `.e*`,
    /// that matches a secret file. Such a glob is too short to inherit any other trait.
    fn hidden_secret_traits(&self, anchor: Anchor, components: &[String], fuel: Option<&Fuel>) -> PathTraits {
        let Some((last, parents)) = components.split_last() else { return PathTraits::default() };
        let pos = last.find(['*', '?', '[']).filter(|pos| *pos > 1 && last.starts_with('.'));
        let Some(prefix) = pos.map(|pos| &last[..pos]) else { return PathTraits::default() };

        let known_names = self.by_name.range(prefix.to_owned()..).map(|(known_name, _)| known_name);
        let bits = known_names
            .take_while(|known_name| {
                known_name.starts_with(prefix) && charge_fuel(fuel, || glob_cost(last, known_name))
            })
            .filter(|known_name| glob::matches(last, known_name))
            .map(|known_name| {
                self.traits_of_components(anchor, &[parents, std::slice::from_ref(known_name)].concat(), fuel)
            })
            .filter(|traits| !traits.has(PathTrait::Public))
            .fold(0, |bits, traits| bits | traits.0);
        PathTraits(bits & ((1 << PathTrait::Secret as u16) | (1 << PathTrait::Key as u16)))
    }

    fn traits_of_components(&self, anchor: Anchor, components: &[String], fuel: Option<&Fuel>) -> PathTraits {
        // A long path may repeat a component. Deduplicate the components so that each pattern is
        // tried only once.
        let distinct: std::collections::BTreeSet<&String> = components.iter().collect();
        let candidates =
            distinct.into_iter().filter_map(|name| self.by_name.get(name)).flatten().chain(&self.unindexed);
        candidates
            .take_while(|_| charge_fuel(fuel, || 1))
            .filter(|pattern| pattern.matches(anchor, components, fuel))
            .fold(PathTraits::default(), |combined, matched| combined.union(matched.traits))
    }
}

/// Consumes fuel if a budget is given. Returns `false` if the budget has run out.
fn charge_fuel(fuel: Option<&Fuel>, cost: impl FnOnce() -> usize) -> bool {
    fuel.is_none_or(|fuel| fuel.charge_fuel(cost()))
}

/// Returns the fuel cost of [`glob::matches`], which scans for the closing bracket at each `[`.
fn glob_cost(pattern: &str, text: &str) -> usize {
    let bracket_count = pattern.bytes().filter(|byte| *byte == b'[').count();
    8 + (pattern.len() * text.len()).saturating_mul(1 + bracket_count) / 8
}
