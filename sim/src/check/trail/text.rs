//! Checks that a text search returns exactly the audit records whose bodies contain the search
//! terms, and returns each of them only once. This must be true whether or not the records have
//! been indexed.

use std::collections::BTreeSet;

use nethical_protocol::ids::{DecisionId, NodeId};

use crate::check::Findings;

/// The result of one text search on one node.
pub struct TextSearchResult {
    /// The node that ran the search.
    pub node: NodeId,
    /// The search terms.
    pub text: String,
    /// Records that must be found, because their bodies contained the terms both before and after
    /// the search.
    pub there: BTreeSet<DecisionId>,
    /// Records that may be found, because their bodies contained the terms before or after the
    /// search.
    pub may_be: BTreeSet<DecisionId>,
    /// The records that the search returned, in order, or its error.
    pub found: Result<Vec<Hit>, String>,
}

/// A record that a text search returned.
pub struct Hit {
    /// The record's id.
    pub id: DecisionId,
    /// Whether the body could be decrypted. If not, the check cannot tell whether the body contains
    /// the terms.
    pub is_read: bool,
}

/// Finds search results that do not match the contents of the bodies.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    findings.texts.iter().filter_map(|sought| Some(format!("{sought}: {}", differs(sought)?))).collect()
}

fn differs(sought: &TextSearchResult) -> Option<String> {
    let (there, found) = match &sought.found {
        Ok(found) => (&sought.there, found),
        Err(why) => return Some(why.clone()),
    };
    let returned: BTreeSet<DecisionId> = found.iter().map(|returned| returned.id).collect();
    if returned.len() < found.len() {
        return Some("a record was returned twice".to_owned());
    }
    if let Some(missed) = there.iter().find(|id| !returned.contains(id)) {
        return Some(format!("record {missed} matches the search but is missing from the {} results", returned.len()));
    }
    let other = found.iter().find(|returned| returned.is_read && !sought.may_be.contains(&returned.id));
    other.map(|returned| format!("record {} was returned but does not match the search", returned.id))
}
