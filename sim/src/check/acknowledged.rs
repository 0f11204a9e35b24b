//! Acknowledged decisions are durable (ARCHITECTURE.md, invariants; SPEC, guarantee 1): the logs
//! hold each of them with the same verdict, in the same leaf at the same index.

use super::Findings;

/// Finds acknowledged decisions that are missing or different in the logs.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let recorded = findings.recorded();
    let responses = findings.operations.iter();
    let responses =
        responses.filter_map(|(request, operation)| operation.told.as_ref().map(|responses| (request, responses)));
    responses
        .filter_map(|(request, responses)| match recorded.get(request.as_str()).and_then(|found| found.first()) {
            None => Some(format!("{request} was acknowledged as {} and is in no log", responses.id)),
            Some(found) if *found != responses => {
                Some(format!("{request} was told {responses:?}; its leaf says {found:?}"))
            }
            Some(_) => None,
        })
        .collect()
}
