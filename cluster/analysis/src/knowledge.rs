//! What is known about programs, paths, tools and secrets, as data.
//!
//! The files in `config/knowledge/` are part of the program. A bundle may add entries of the same
//! form, which then count beside them. Entries carry their own examples. `docs/how-to/knowledge-base.md`
//! explains the fields to those who write entries.

pub mod entries;
pub mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use sha2::{Digest, Sha256};

use nethical_protocol::wildcard;

use super::{Effects, names};
use crate::fuel::wildcard_cost;
use entries::{Command, Entries, Program, Tool, Trust};
use paths::PathPatterns;

/// The built-in files. Together they are one TOML document.
const FILES: [&str; 6] = [
    include_str!("../../../config/knowledge/programs.toml"),
    include_str!("../../../config/knowledge/commands.toml"),
    include_str!("../../../config/knowledge/commands-windows.toml"),
    include_str!("../../../config/knowledge/paths.toml"),
    include_str!("../../../config/knowledge/tools.toml"),
    include_str!("../../../config/knowledge/secrets.toml"),
];

/// Longest domain name (RFC 1035).
const DOMAIN_BYTES_MAX: usize = 253;

static BUILT_IN: LazyLock<Knowledge> = LazyLock::new(|| {
    Knowledge::parse(&FILES.concat()).expect("the built-in files are part of the program, and tested")
});

/// Entries with their indexes.
#[derive(Debug, Default)]
pub struct Knowledge {
    /// The entries as written.
    pub entries: Entries,
    /// First bytes of the SHA-256 of their text.
    pub digest: [u8; 16],
    /// Patterns of paths.
    pub paths: PathPatterns,
    programs: NameIndex,
    commands: NameIndex,
    tools: NameIndex,
    verbs: NameIndex,
    domains: BTreeSet<String>,
}

impl Knowledge {
    /// The knowledge that every node has.
    pub fn built_in() -> &'static Self {
        &BUILT_IN
    }

    /// True for [`Knowledge::built_in`]. The fixed prices of programs and paths include its entries,
    /// whereas a bundle's entries consume [fuel](crate::fuel) for each comparison.
    pub(crate) fn is_built_in(&self) -> bool {
        std::ptr::eq(self, Self::built_in())
    }

    /// Returns the fuel for looking a name up in [`Knowledge::programs`] and [`Knowledge::commands`].
    pub(crate) fn lookup_cost(&self, name: &str) -> usize {
        let patterns = self.programs.patterns.iter().chain(&self.commands.patterns);
        patterns.map(|(pattern, _)| wildcard_cost(pattern, 1, name.len())).sum()
    }

    /// Reads entries in TOML.
    ///
    /// # Errors
    /// Wrong syntax, unknown fields or values, and invalid regular expressions, with their position.
    pub fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let entries: Entries = toml::from_str(text)?;
        Ok(Self {
            digest: *Sha256::digest(text).first_chunk().expect("a digest has 32 bytes"),
            paths: PathPatterns::new(&entries.path),
            programs: NameIndex::new(entries.program.iter().map(|entry| entry.names.iter().map(str::to_lowercase))),
            commands: NameIndex::new(entries.command.iter().map(|entry| entry.programs.iter().map(str::to_lowercase))),
            tools: NameIndex::new(entries.tool.iter().map(|entry| entry.names.iter().map(names::pattern))),
            verbs: NameIndex::new(entries.verb.iter().map(|entry| entry.words.iter().map(names::with_server))),
            domains: entries.network.domains.iter().map(str::to_owned).collect(),
            entries,
        })
    }

    /// The entries about a program, in the order of the text.
    pub fn programs<'k>(&'k self, name: &str) -> impl Iterator<Item = &'k Program> {
        self.programs.get(name).map(|at| &self.entries.program[at])
    }

    /// The dangerous commands of a program.
    pub fn commands<'k>(&'k self, name: &str) -> impl Iterator<Item = &'k Command> {
        self.commands.get(name).map(|at| &self.entries.command[at])
    }

    /// The entries about a tool, by its name in any spelling. One without a server means the tool
    /// of all servers.
    pub fn tools(&self, name: &str) -> impl Iterator<Item = &Tool> {
        let found = [names::with_server(name), names::canonical(name)].map(|name| self.tools.get(&name).min());
        found.into_iter().flatten().map(|at| &self.entries.tool[at])
    }

    /// The trust in what a tool returns, if an entry states it.
    pub fn trust(&self, tool: &str) -> Option<Trust> {
        self.tools(tool).find_map(|tool| tool.trust)
    }

    /// Effects of a verb in a tool's name, and whether the word is a noun as often.
    pub fn verb(&self, word: &str) -> Option<(Effects, bool)> {
        self.verbs.get(word).next().map(|at| (self.entries.verb[at].effects, self.entries.verb[at].is_noun))
    }

    /// True for a host in one of the domains that count as one's own network.
    pub fn is_internal_host(&self, host: &str) -> bool {
        let parents = host.rmatch_indices('.').map(|(at, _)| &host[at + 1..]);
        let mut candidates = parents.chain([host]).take_while(|domain| domain.len() <= DOMAIN_BYTES_MAX);
        candidates.any(|domain| self.domains.contains(domain))
    }
}

/// Finds the positions of entries by a name. Names with `*` are patterns.
#[derive(Debug, Default)]
struct NameIndex {
    exact: BTreeMap<String, Vec<usize>>,
    patterns: Vec<(String, usize)>,
}

impl NameIndex {
    fn new(entries: impl Iterator<Item = impl Iterator<Item = String>>) -> Self {
        let mut index = Self::default();
        for (at, name) in entries.enumerate().flat_map(|(at, names)| names.map(move |name| (at, name))) {
            match name.contains('*') {
                true => index.patterns.push((name, at)),
                false => index.exact.entry(name).or_default().push(at),
            }
        }
        index
    }

    fn get(&self, name: &str) -> impl Iterator<Item = usize> {
        let may_fit = |pattern: &str| pattern.starts_with('*') || pattern.as_bytes().first() == name.as_bytes().first();
        let fitting =
            self.patterns.iter().filter(move |(pattern, _)| may_fit(pattern) && wildcard::matches(pattern, name));
        self.exact.get(name).into_iter().flatten().copied().chain(fitting.map(|(_, at)| *at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_own_if_it_or_a_parent_is_a_listed_domain() {
        let knowledge = Knowledge::parse("[network]\ndomains = 'shop.example corp'").expect("valid entries");
        for host in ["shop.example", "a.b.shop.example", "corp", "wiki.corp"] {
            assert!(knowledge.is_internal_host(host), "{host}");
        }
        for host in ["", "example", "notshop.example", "shop.example.net"] {
            assert!(!knowledge.is_internal_host(host), "{host}");
        }
    }
}
