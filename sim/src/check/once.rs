//! Each request is decided once (ARCHITECTURE.md 8): across retries, failover, restarts and
//! snapshots, a request id has at most one leaf, and all answers to it are equal.

use super::Findings;

/// Finds requests that were executed twice, or answered differently.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut found = findings.history.contradictions();
    let recorded = findings.recorded();
    let twice = recorded.iter().filter(|(_, responses)| responses.len() > 1);
    found.extend(twice.map(|(request, responses)| {
        let places: Vec<String> = responses.iter().map(|response| response.id.to_string()).collect();
        format!("{request} has {} leaves: {}", responses.len(), places.join(", "))
    }));
    found
}
