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
    /// Returns `true` if the set contains `wanted`.
    pub fn has(self, wanted: PathTrait) -> bool {
        self.0 >> wanted as u16 & 1 == 1
    }

    /// Returns the union of the two sets.
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The directory that a path or path pattern is relative to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Anchor {
    /// The root of the file system or of a drive.
    Top,
    /// A home directory.
    Home,
    /// Any directory.
    None,
}

#[derive(Debug)]
struct PathPattern {
    anchor: Anchor,
    /// The pattern's path components, in lower case.
    names: Vec<String>,
    /// Whether the pattern ends in `/**` and therefore also matches all descendants.
    is_deep: bool,
    traits: PathTraits,
}

impl PathPattern {
    fn fits(&self, anchor: Anchor, names: &[String], fuel: Option<&Fuel>) -> bool {
        let Some(spare) = names.len().checked_sub(self.names.len()) else { return false };
        let fits_name = |pattern: &str, name: &str| {
            charge_fuel(fuel, || wildcard_cost(pattern, 1, name.len())) && wildcard::matches(pattern, name)
        };
        let fits_at =
            |start: usize| self.names.iter().zip(&names[start..]).all(|(pattern, name)| fits_name(pattern, name));
        match (self.anchor, self.is_deep) {
            (Anchor::None, true) => (0..=spare).any(fits_at),
            (Anchor::None, false) => fits_at(spare),
            (own, is_deep) => own == anchor && (is_deep || spare == 0) && fits_at(0),
        }
    }
}

/// Path patterns, indexed by a literal component that every matching path must contain.
#[derive(Debug, Default)]
pub struct PathPatterns {
    by_name: BTreeMap<String, Vec<PathPattern>>,
    /// Patterns that cannot be indexed because each of their components contains a wildcard.
    others: Vec<PathPattern>,
}

impl PathPatterns {
    pub(super) fn new(entries: &[Path]) -> Self {
        let mut all = Self::default();
        for (entry, text) in entries.iter().flat_map(|entry| entry.patterns.iter().map(move |text| (entry, text))) {
            let traits = PathTraits(entry.traits.iter().fold(0, |bits, one| bits | 1 << *one as u16));
            let (text, is_deep) = text.strip_suffix("/**").map_or((text, false), |text| (text, true));
            let (anchor, text) = match text.strip_prefix('~') {
                Some(rest) => (Anchor::Home, rest),
                None => (if text.starts_with('/') { Anchor::Top } else { Anchor::None }, text),
            };
            let names: Vec<String> = text.split('/').filter(|name| !name.is_empty()).map(str::to_lowercase).collect();
            let list = match names.iter().rfind(|name| !name.contains('*')) {
                Some(name) => all.by_name.entry(name.clone()).or_default(),
                None => &mut all.others,
            };
            list.push(PathPattern { anchor, names, is_deep, traits });
        }
        all
    }

    /// Returns the traits of the path whose components are `names`. If `is_pattern` is set, the
    /// path is a shell glob and also gets traits from a known name that it matches. For example,
    /// `.bashr?` is treated as `.bashrc`.
    ///
    /// If `fuel` is given, every comparison consumes fuel. The result may be missing traits if the
    /// fuel runs out.
    pub fn traits(&self, anchor: Anchor, names: &[&str], is_pattern: bool, fuel: Option<&Fuel>) -> PathTraits {
        let mut names: Vec<String> = names.iter().map(|name| name.to_lowercase()).collect();
        let traits = self.of_names(anchor, &names, fuel);
        if !is_pattern {
            return traits;
        }
        for name in &mut names {
            let Some(at) = name.find(['*', '?', '[']).filter(|at| *at >= PREFIX_BYTES_MIN) else { continue };
            let known = self.by_name.range(name[..at].to_owned()..).map(|(known, _)| known);
            let meant = known
                .take_while(|known| known.starts_with(&name[..at]) && charge_fuel(fuel, || glob_cost(name, known)))
                .find(|known| glob::matches(name, known));
            meant.cloned().into_iter().for_each(|meant| *name = meant);
        }
        let traits = traits.with(self.of_hidden_secrets(anchor, &names, fuel));
        // A glob that matches a known name might also match other files. It must not inherit traits
        // that make a path look safer, such as `Regenerable`.
        let lenient = [PathTrait::Regenerable, PathTrait::Public, PathTrait::Project].map(|one| 1 << one as u16);
        traits.with(PathTraits(self.of_names(anchor, &names, fuel).0 & !lenient.iter().sum::<u16>()))
    }

    /// Returns the traits of secrets if the last component is a glob for hidden files, such as `.e*`,
    /// that matches a secret file. Such a glob is too short to inherit any other trait.
    fn of_hidden_secrets(&self, anchor: Anchor, names: &[String], fuel: Option<&Fuel>) -> PathTraits {
        let Some((last, above)) = names.split_last() else { return PathTraits::default() };
        let at = last.find(['*', '?', '[']).filter(|at| *at > 1 && last.starts_with('.'));
        let Some(prefix) = at.map(|at| &last[..at]) else { return PathTraits::default() };

        let known = self.by_name.range(prefix.to_owned()..).map(|(known, _)| known);
        let bits = known
            .take_while(|known| known.starts_with(prefix) && charge_fuel(fuel, || glob_cost(last, known)))
            .filter(|known| glob::matches(last, known))
            .map(|known| self.of_names(anchor, &[above, std::slice::from_ref(known)].concat(), fuel))
            .filter(|traits| !traits.has(PathTrait::Public))
            .fold(0, |bits, traits| bits | traits.0);
        PathTraits(bits & ((1 << PathTrait::Secret as u16) | (1 << PathTrait::Key as u16)))
    }

    fn of_names(&self, anchor: Anchor, names: &[String], fuel: Option<&Fuel>) -> PathTraits {
        // A long path may repeat a component. Deduplicate the components so that each pattern is
        // tried only once.
        let distinct: std::collections::BTreeSet<&String> = names.iter().collect();
        let candidates = distinct.into_iter().filter_map(|name| self.by_name.get(name)).flatten().chain(&self.others);
        candidates
            .take_while(|_| charge_fuel(fuel, || 1))
            .filter(|pattern| pattern.fits(anchor, names, fuel))
            .fold(PathTraits::default(), |all, found| all.with(found.traits))
    }
}

/// Consumes fuel if a budget is given. Returns `false` if the budget has run out.
fn charge_fuel(fuel: Option<&Fuel>, cost: impl FnOnce() -> usize) -> bool {
    fuel.is_none_or(|fuel| fuel.charge_fuel(cost()))
}

/// Returns the fuel cost of [`glob::matches`], which scans for the closing bracket at each `[`.
fn glob_cost(pattern: &str, text: &str) -> usize {
    let sets = pattern.bytes().filter(|byte| *byte == b'[').count();
    8 + (pattern.len() * text.len()).saturating_mul(1 + sets) / 8
}
