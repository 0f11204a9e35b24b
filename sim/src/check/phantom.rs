//! Checks that the audit logs contain no decision for a request that no client sent or that was
//! refused. A refusal guarantees that the request had no effect.

use super::Findings;

/// Finds recorded decisions whose request was never sent or was reported as refused.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let recorded = findings.recorded();
    let phantom = |request: &&str| match findings.operations.get(*request) {
        None => Some(format!("{request:?} is recorded, but no client sent it")),
        Some(operation) => operation.refused.map(|code| {
            format!("request {request} was refused with error {code}, but its decision is in the audit trail")
        }),
    };
    recorded.keys().filter_map(phantom).collect()
}
