//! Checks that the warm tier deletes exactly the bodies that it should. Bodies that must be
//! retained are never deleted, and no warm segment contains a body of an erased data subject.

use crate::check::Findings;

/// Returns the bodies that were wrongly deleted or wrongly retained.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    findings.misplaced.clone()
}
