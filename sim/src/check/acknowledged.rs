//! Acknowledged decisions are durable (ARCHITECTURE.md, invariants; SPEC, guarantee 1): the logs
//! hold each of them with the same verdict, in the same leaf at the same index.

use super::Findings;

/// Finds acknowledged decisions that are missing or different in the logs.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let recorded = findings.recorded();
    let responses = findings.operations.iter();
    let responses =
        responses.filter_map(|(request, operation)| operation.response.as_ref().map(|response| (request, response)));
    responses
        .filter_map(|(request, response)| match recorded.get(request.as_str()).and_then(|found| found.first()) {
            None => Some(format!("{request} was acknowledged as {} and is in no log", response.id)),
            Some(found) if *found != response => {
                Some(format!("{request} was told {response:?}; its leaf says {found:?}"))
            }
            Some(_) => None,
        })
        .collect()
}
