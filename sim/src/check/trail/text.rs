//! A text search finds every entry whose body contains the words, once each, and no others (SPEC,
//! section 3), whether or not the entry is indexed.

use std::collections::BTreeSet;

use nethical_protocol::ids::{DecisionId, NodeId};

use crate::check::Findings;

/// The result of one text search on one node.
pub struct TextSearchResult {
    /// The node that was asked.
    pub node: NodeId,
    /// The words.
    pub text: String,
    /// Entries that contain the words, by their bodies before and after the search.
    pub there: BTreeSet<DecisionId>,
    /// Entries that contained the words before or after the search.
    pub may_be: BTreeSet<DecisionId>,
    /// Entries that were found, in order, or the error.
    pub found: Result<Vec<Hit>, String>,
}

/// An entry that was found.
pub struct Hit {
    /// The entry's id.
    pub id: DecisionId,
    /// False if its body could not be opened, so that nobody can tell whether it contains the
    /// words.
    pub is_read: bool,
}

/// Finds results that contradict the bodies.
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
        return Some("an entry was given twice".to_owned());
    }
    if let Some(missed) = there.iter().find(|id| !returned.contains(id)) {
        return Some(format!("{missed} has it and was not found, {} others were", returned.len()));
    }
    let other = found.iter().find(|returned| returned.is_read && !sought.may_be.contains(&returned.id));
    other.map(|returned| format!("{} was found and has it not", returned.id))
}
