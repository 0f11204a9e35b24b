//! Checks that acknowledged decisions are durable (guarantee G1 in ARCHITECTURE.md). The audit logs
//! must contain every decision that a client received, with the same verdict, leaf hash and index.

use super::Findings;

/// Finds acknowledged decisions that are missing from the audit logs or differ from their records.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let recorded = findings.recorded();
    let responses = findings.operations.iter();
    let responses =
        responses.filter_map(|(request, operation)| operation.response.as_ref().map(|response| (request, response)));
    responses
        .filter_map(|(request, response)| match recorded.get(request.as_str()).and_then(|found| found.first()) {
            None => Some(format!(
                "request {request} was acknowledged as decision {} but is not in any audit log",
                response.id
            )),
            Some(found) if *found != response => {
                Some(format!("{request}: the client received {response:?}, but the log has {found:?}"))
            }
            Some(_) => None,
        })
        .collect()
}
