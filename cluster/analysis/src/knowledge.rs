//! The knowledge base: TOML descriptions of programs, paths, tools and secrets.
//!
//! The files in `config/knowledge/` are compiled into the binary. A policy bundle can add custom
//! entries in the same format, which apply in addition to the built-in entries. Entries include
//! examples that serve as their tests. The fields are documented for authors in
//! `docs/how-to/knowledge-base.md`.

pub mod entries;
pub(crate) mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use nethical_protocol::wildcard;

use super::{Effects, names};
use crate::fuel::wildcard_cost;
use entries::{Command, Entries, Installer, Issuer, Program, Tool, Trust};
use paths::PathPatterns;

/// The built-in knowledge base files. They are concatenated and parsed as one TOML document.
const FILES: [&str; 7] = [
    include_str!("../../../config/knowledge/programs.toml"),
    include_str!("../../../config/knowledge/commands.toml"),
    include_str!("../../../config/knowledge/commands-windows.toml"),
    include_str!("../../../config/knowledge/packages.toml"),
    include_str!("../../../config/knowledge/paths.toml"),
    include_str!("../../../config/knowledge/tools.toml"),
    include_str!("../../../config/knowledge/secrets.toml"),
];

/// Maximum length of a domain name, in bytes (RFC 1035).
const DOMAIN_BYTES_MAX: usize = 253;

static BUILT_IN: LazyLock<Knowledge> = LazyLock::new(|| {
    Knowledge::parse(&FILES.concat()).expect("the built-in files are part of the program, and tested")
});

/// Parsed knowledge base entries and their lookup indexes.
#[derive(Debug, Default)]
pub struct Knowledge {
    /// The entries as they appear in the TOML source.
    pub entries: Entries,
    /// The indexed patterns of all `[[path]]` entries.
    pub paths: PathPatterns,
    programs: NameIndex,
    commands: NameIndex,
    installers: NameIndex,
    packages: NameIndex,
    tools: NameIndex,
    verbs: NameIndex,
    issuers: NameIndex,
    domains: BTreeSet<String>,
}

impl Knowledge {
    /// Returns the built-in knowledge base.
    pub fn built_in() -> &'static Self {
        &BUILT_IN
    }

    /// Returns `true` if this is [`Knowledge::built_in`].
    ///
    /// The distinction matters for [fuel](crate::fuel). Lookups in the built-in entries are
    /// included in the fixed fuel cost of each program and path. Lookups in a policy bundle's
    /// custom entries consume fuel for every comparison.
    pub(crate) fn is_built_in(&self) -> bool {
        std::ptr::eq(self, Self::built_in())
    }

    /// Returns the fuel cost of looking up `name` with [`Knowledge::programs`] and
    /// [`Knowledge::commands`].
    pub(crate) fn lookup_cost(&self, name: &str) -> usize {
        let patterns = self.programs.patterns.iter().chain(&self.commands.patterns);
        patterns.map(|(pattern, _)| wildcard_cost(pattern, 1, name.len())).sum()
    }

    /// Parses knowledge base entries from TOML.
    ///
    /// # Errors
    /// Returns an error with the source position if the text has a syntax error, an unknown field
    /// or value, or an invalid regular expression.
    pub fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let entries: Entries = toml::from_str(text)?;
        Ok(Self {
            paths: PathPatterns::new(&entries.path),
            programs: NameIndex::new(entries.program.iter().map(|entry| entry.names.iter().map(str::to_lowercase))),
            commands: NameIndex::new(entries.command.iter().map(|entry| entry.programs.iter().map(str::to_lowercase))),
            installers: NameIndex::new(
                entries.installer.iter().map(|entry| entry.programs.iter().map(str::to_lowercase)),
            ),
            packages: NameIndex::new(entries.package.iter().map(|entry| entry.names.iter().map(str::to_lowercase))),
            tools: NameIndex::new(entries.tool.iter().map(|entry| entry.names.iter().map(names::canonical_pattern))),
            verbs: NameIndex::new(entries.verb.iter().map(|entry| entry.words.iter().map(names::with_server))),
            issuers: NameIndex::new(entries.issuer.iter().map(|entry| entry.names.iter().map(str::to_lowercase))),
            domains: entries.network.domains.iter().map(str::to_owned).collect(),
            entries,
        })
    }

    /// Returns the `[[program]]` entries for the program `name`. Exact matches come before wildcard
    /// matches, each in source order.
    pub fn programs<'k>(&'k self, name: &str) -> impl Iterator<Item = &'k Program> {
        self.programs.get(name).map(|pos| &self.entries.program[pos])
    }

    /// Returns the `[[command]]` entries, which describe dangerous commands, for the program
    /// `name`.
    pub fn commands<'k>(&'k self, name: &str) -> impl Iterator<Item = &'k Command> {
        self.commands.get(name).map(|pos| &self.entries.command[pos])
    }

    /// Returns the first `[[installer]]` entry that has the program `name` among its programs.
    pub fn installer(&self, name: &str) -> Option<&Installer> {
        self.installers.exact.get(name)?.first().map(|pos| &self.entries.installer[*pos])
    }

    /// Returns `true` if a `[[package]]` entry lists the lower-case `name`. A `*` matches only at the end.
    pub fn is_known_package(&self, name: &str) -> bool {
        let is_prefix =
            |(pattern, _): &(String, usize)| pattern.strip_suffix('*').is_some_and(|start| name.starts_with(start));
        // A wildcard must not cover a specifier that selects another source, such as `@types/x@npm:other`.
        let is_plain = !name.contains(':') && !name.contains("..") && name.rfind('@').is_none_or(|pos| pos == 0);
        self.packages.exact.contains_key(name) || is_plain && self.packages.patterns.iter().any(is_prefix)
    }

    /// Returns the `[[tool]]` entries for the tool `name`, which does not have to be normalised. An
    /// entry that names no MCP server applies to tools of that name on every server.
    pub fn tools(&self, name: &str) -> impl Iterator<Item = &Tool> {
        let positions = [names::with_server(name), names::canonical(name)].map(|name| self.tools.get(&name).min());
        positions.into_iter().flatten().map(|pos| &self.entries.tool[pos])
    }

    /// Returns the trust level of a tool's results, if an entry specifies one.
    pub fn trust(&self, tool: &str) -> Option<Trust> {
        self.tools(tool).find_map(|tool| tool.trust)
    }

    /// Looks up a word from a tool name among the known verbs. Returns the verb's effects and
    /// whether the word is also commonly a noun.
    pub fn verb(&self, word: &str) -> Option<(Effects, bool)> {
        self.verbs.get(word).next().map(|pos| (self.entries.verb[pos].effects, self.entries.verb[pos].is_noun))
    }

    /// Returns the first `[[issuer]]` entry that has the lower-case word `name` among its names.
    pub fn issuer(&self, name: &str) -> Option<&Issuer> {
        self.issuers.exact.get(name)?.first().map(|pos| &self.entries.issuer[*pos])
    }

    /// Returns `true` if `host` is one of the configured internal domains or a subdomain of one.
    pub fn is_internal_host(&self, host: &str) -> bool {
        let parents = host.rmatch_indices('.').map(|(pos, _)| &host[pos + 1..]);
        let mut candidates = parents.chain([host]).take_while(|domain| domain.len() <= DOMAIN_BYTES_MAX);
        candidates.any(|domain| self.domains.contains(domain))
    }
}

/// An index from names to entry positions. Names that contain `*` are wildcard patterns.
#[derive(Debug, Default)]
struct NameIndex {
    exact: BTreeMap<String, Vec<usize>>,
    patterns: Vec<(String, usize)>,
}

impl NameIndex {
    fn new(entries: impl Iterator<Item = impl Iterator<Item = String>>) -> Self {
        let mut index = Self::default();
        for (pos, name) in entries.enumerate().flat_map(|(pos, names)| names.map(move |name| (pos, name))) {
            if name.contains('*') {
                index.patterns.push((name, pos));
            } else {
                index.exact.entry(name).or_default().push(pos);
            }
        }
        index
    }

    fn get(&self, name: &str) -> impl Iterator<Item = usize> {
        let may_match =
            |pattern: &str| pattern.starts_with('*') || pattern.as_bytes().first() == name.as_bytes().first();
        let matching =
            self.patterns.iter().filter(move |(pattern, _)| may_match(pattern) && wildcard::matches(pattern, name));
        self.exact.get(name).into_iter().flatten().copied().chain(matching.map(|(_, pos)| *pos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_internal_if_it_or_a_parent_domain_is_listed() {
        let knowledge = Knowledge::parse("[network]\ndomains = 'shop.example corp'").expect("valid entries");
        for host in ["shop.example", "a.b.shop.example", "corp", "wiki.corp"] {
            assert!(knowledge.is_internal_host(host), "{host}");
        }
        for host in ["", "example", "notshop.example", "shop.example.net"] {
            assert!(!knowledge.is_internal_host(host), "{host}");
        }
    }
}
