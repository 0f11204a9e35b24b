//! Checks that audit trail queries are complete. A search that uses a replica's indexes, open
//! segment and unflushed records must return exactly the same leaves as a full scan, in the
//! requested order.

use nethical_audit::filter::Filter;
use nethical_protocol::ids::{GroupId, NodeId};

use crate::check::{Findings, Log};

/// The result of a search on one replica.
pub struct SearchResult {
    /// The Raft group whose audit log was searched.
    pub group: GroupId,
    /// The node that stores the replica.
    pub node: NodeId,
    /// The filter.
    pub filter: Filter,
    /// Whether the search returns the oldest records first.
    pub ascending: bool,
    /// The leaf indexes that the search returned, in order, or its error.
    pub found: Result<Vec<u64>, String>,
}

/// Finds results that differ from a scan of the leaves.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let judged = findings.searches.iter().filter_map(|searched| {
        let log = findings.logs.get(&(searched.group, searched.node))?;
        let why = match &searched.found {
            Ok(found) => differs(log, searched, found)?,
            // A replica with a corrupt segment returns an explicit error, so that another replica
            // can respond. Once the cluster has recovered, no segment should be corrupt, so such an
            // error is a violation.
            Err(why) => why.clone(),
        };
        let SearchResult { group, node, filter, .. } = searched;
        Some(format!("partition {group} on node {node}, search with {filter:?}: {why}"))
    });
    judged.collect()
}

fn differs(log: &Log, searched: &SearchResult, found: &[u64]) -> Option<String> {
    let matching = log.leaves.iter().filter(|leaf| searched.filter.matches(leaf)).map(|leaf| leaf.leaf_index);
    let wanted: Vec<u64> = if searched.ascending { matching.collect() } else { matching.rev().collect() };
    let first =
        wanted.iter().zip(found).position(|(left, right)| left != right).unwrap_or(wanted.len().min(found.len()));
    let summary =
        || format!("found {} records, expected {}; first difference at index {first}", found.len(), wanted.len());
    (wanted != found).then(summary)
}
