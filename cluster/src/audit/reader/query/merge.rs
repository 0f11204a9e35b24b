//! Merges the results of many groups into one page, and computes the next position of each group.
//!
//! Within a group, no entry is skipped or repeated, whatever happens between pages: a position is
//! always that of the first entry not returned yet. Across groups, entries are in order of log time
//! as far as all replicas have searched. Entries beyond that point wait for the next page.

use std::collections::BTreeMap;

use nethical_audit_store::search::{Hit, SearchResult};

/// One page of matches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Merged {
    /// Matches as (group, entry), in order.
    pub(super) hits: Vec<(u32, Hit)>,
    /// Next position of each group that answered.
    pub(super) positions: BTreeMap<u32, u64>,
    /// True if any group may have more entries.
    pub(super) more: bool,
}

/// Merges the results of groups. Each was asked for `limit` entries.
pub(super) fn merge(ascending: bool, limit: usize, parts: BTreeMap<u32, SearchResult>) -> Merged {
    // A replica that stopped early, before finding a full page, may have more entries from there
    // on.
    let early = parts.values().filter(|found| !found.is_end && found.hits.len() < limit).map(|found| found.reached_ns);
    let horizon = if ascending { early.min() } else { early.max() };
    let is_known = |hit: &Hit| horizon.is_none_or(|at| if ascending { hit.at_ns <= at } else { hit.at_ns >= at });
    let (mut merged, mut all) = (Merged::default(), Vec::new());
    for (group, found) in parts {
        merged.more |= !found.is_end;
        merged.positions.insert(group, found.reached);
        all.extend(found.hits.into_iter().map(|hit| (group, hit)));
    }
    all.sort_by(|(left_group, left), (right_group, right)| {
        let order = (left.at_ns, left_group, left.leaf_index).cmp(&(right.at_ns, right_group, right.leaf_index));
        if ascending { order } else { order.reverse() }
    });
    let given = all.iter().take(limit).take_while(|(_, hit)| is_known(hit)).count();
    let later = all.split_off(given);
    // Each group continues at its first entry that was not returned.
    for (group, hit) in later.iter().rev() {
        merged.more = true;
        merged.positions.insert(*group, if ascending { hit.leaf_index } else { hit.leaf_index.saturating_add(1) });
    }
    merged.hits = all;
    merged
}

#[cfg(test)]
#[path = "merge_tests.rs"]
mod tests;
