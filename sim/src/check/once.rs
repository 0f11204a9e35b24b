//! Checks that each request is decided only once (guarantee G2 in ARCHITECTURE.md). Despite
//! retries, failovers, restarts and snapshots, each request id must have at most one audit leaf,
//! and all responses for that id must be identical.

use super::Findings;

/// Finds requests that were executed twice or received conflicting responses.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = findings.history.contradictions();
    let recorded = findings.recorded();
    let twice = recorded.iter().filter(|(_, responses)| responses.len() > 1);
    found.extend(twice.map(|(request, responses)| {
        let places: Vec<String> = responses.iter().map(|response| response.id.to_string()).collect();
        format!(
            "request {request} has {} leaves in the audit trail instead of one: {}",
            responses.len(),
            places.join(", ")
        )
    }));
    found
}
