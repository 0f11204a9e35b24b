//! Names of tools in limits and holds, and the actions that they mean.
//!
//! Partitions compare keyed ids only. A limit or hold has one id for each tool that it names,
//! and a command has the ids of everything that its tool is called: its canonical name, its name
//! with the server, and each pattern in force that matches it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nethical_analysis::names;
use nethical_audit::keys::TenantKeys;
use nethical_protocol::control::{HoldScope, HoldSpec, LimitSpec, ToolsFact};
use nethical_protocol::ids::KeyedId;

/// Maximum number of aliases of a tenant's tools.
pub(super) const TOOL_ALIASES_MAX: usize = 256;

/// The tool that a name means, if it is an alias in any spelling.
pub(super) fn alias_target<'a>(aliases: &'a BTreeMap<String, String>, name: &str) -> Option<&'a String> {
    aliases.get(&names::with_server(name)).or_else(|| aliases.get(&names::canonical(name)))
}

/// True if the name stands for several tools.
pub fn is_pattern(named: &str) -> bool {
    named.contains('*')
}

/// Keyed id of a tool that a limit or hold names.
pub(super) fn id_of(keys: &TenantKeys, named: &str) -> KeyedId {
    match is_pattern(named) {
        true => keys.keyed_id("tools", named),
        false => keys.keyed_id("tool", names::with_server(named)),
    }
}

/// Keyed ids of the tools that a limit names.
pub(super) fn fact_of(keys: &TenantKeys, spec: &LimitSpec) -> ToolsFact {
    let ids: BTreeSet<KeyedId> = spec.tools_named().map(|named| id_of(keys, named)).collect();
    ToolsFact { ids: ids.into_iter().collect(), has_pattern: patterns_of(spec).next().is_some() }
}

/// Patterns of tools that a limit names.
pub(super) fn patterns_of(spec: &LimitSpec) -> impl Iterator<Item = &str> {
    spec.tools_named().map(String::as_str).filter(|named| is_pattern(named))
}

/// Pattern of tools that a hold names.
pub(super) fn pattern_of(spec: &HoldSpec) -> Option<&str> {
    match &spec.scope {
        HoldScope::Tool { tool, .. } => Some(tool.as_str()).filter(|tool| is_pattern(tool)),
        _ => None,
    }
}

/// Keyed id of an action's tool, the same for all its spellings.
pub fn canonical_id(keys: &TenantKeys, name: &str) -> KeyedId {
    keys.keyed_id("tool", names::canonical(name))
}

/// An action's tool as limits and holds know it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ToolMatcher {
    /// Id of its canonical name.
    pub id: KeyedId,
    /// Ids of its other names, sorted.
    pub also: Vec<KeyedId>,
}

impl ToolMatcher {
    /// Adds the names of an alias, so that a limit or hold on either binds both.
    pub(super) fn with(self, alias: Self) -> Self {
        let also: BTreeSet<KeyedId> = self.also.into_iter().chain(alias.also).chain([alias.id]).collect();
        Self { id: self.id, also: also.into_iter().filter(|other| *other != self.id).collect() }
    }
}

/// Patterns of tools in force, by tenant.
#[derive(Clone, Default)]
pub struct Patterns(BTreeMap<String, Arc<BTreeSet<String>>>);

impl Patterns {
    /// True if the tenant has any.
    pub(super) fn has(&self, tenant: &str) -> bool {
        self.0.contains_key(tenant)
    }

    /// Replaces the patterns of a tenant.
    pub(super) fn set(&mut self, tenant: &str, patterns: BTreeSet<String>) {
        match patterns.is_empty() {
            true => drop(self.0.remove(tenant)),
            false => drop(self.0.insert(tenant.to_owned(), Arc::new(patterns))),
        }
    }

    /// Everything that limits and holds of a tenant call a tool.
    pub fn tool(&self, tenant: &str, keys: &TenantKeys, name: &str) -> ToolMatcher {
        let id = canonical_id(keys, name);
        let matching = self.0.get(tenant).into_iter().flat_map(|patterns| patterns.iter());
        let matching = matching.filter(|pattern| names::matches(pattern, name)).map(|pattern| id_of(keys, pattern));
        let also: BTreeSet<KeyedId> = matching.chain([keys.keyed_id("tool", names::with_server(name))]).collect();
        ToolMatcher { id, also: also.into_iter().filter(|other| *other != id).collect() }
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::LimitKind;

    use super::*;

    #[test]
    fn what_an_administrator_names_is_among_the_names_of_the_tools_that_it_means() {
        let keys = TenantKeys::new(&[1; 32]);
        let mut patterns = Patterns::default();
        patterns.set("t", ["write_*", "mcp__books__*"].map(str::to_owned).into());
        for (named, called, is_meant) in [
            ("pay_invoice", "Pay-Invoice", true),
            ("payInvoice", "mcp__books__pay_invoice", true),
            ("mcp__books__pay_invoice", "books/pay_invoice", true),
            ("mcp__books__pay_invoice", "pay_invoice", false),
            ("mcp__books__pay_invoice", "mcp__shop__pay_invoice", false),
            ("pay_invoice", "pay_invoices", false),
            ("write_*", "writeNote", true),
            ("write_*", "rewrite_note", false),
            ("mcp__books__*", "books.pay_invoice", true),
            ("mcp__books__*", "pay_invoice", false),
        ] {
            let spec = LimitSpec { tool: named.into(), ..LimitSpec::new("t", "l", LimitKind::Lifetime { cap: 1 }) };
            let fact = fact_of(&keys, &spec);
            let tool = patterns.tool("t", &keys, called);
            let names = [&[tool.id][..], &tool.also].concat();
            assert_eq!(fact.ids.iter().any(|id| names.contains(id)), is_meant, "{named} {called}");
            assert_eq!(fact.has_pattern, named.contains('*'));
        }
        assert!(patterns.tool("u", &keys, "write_note").also.is_empty());
    }
}
