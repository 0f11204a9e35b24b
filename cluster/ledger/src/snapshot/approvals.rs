//! Validates the approvals in a snapshot, and the conditions for lifting the hold (kill switch) on
//! an agent.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::{HOLD_APPROVER_NAMES_MAX, HOLD_APPROVERS_MAX};

use super::{SnapshotError, invalid_contents};
use crate::agent::release_hold::ReleaseApprovals;
use crate::approval::Approval;
use crate::command::REQUIREMENTS_MAX;

pub(super) fn check_approval(approval: &Approval) -> Result<(), SnapshotError> {
    if approval.until_ns <= approval.at_ns {
        return Err(invalid_contents("an approval expires before it was created"));
    }
    if !(1..=REQUIREMENTS_MAX).contains(&approval.required.len()) {
        return Err(invalid_contents("an approval has no requirements, or too many"));
    }
    Ok(())
}

pub(super) fn check_release(release: &ReleaseApprovals) -> Result<(), SnapshotError> {
    let ReleaseApprovals { needed, names, approved_by, .. } = release;
    let needed = usize::from(*needed);
    if needed > HOLD_APPROVERS_MAX || approved_by.len() > needed || names.len() > HOLD_APPROVER_NAMES_MAX {
        return Err(invalid_contents("the list of approvers for releasing a quarantined agent is too long"));
    }
    let is_strictly_sorted = |ids: &[KeyedId]| ids.is_sorted_by(|left, right| left < right);
    if !is_strictly_sorted(names) || !is_strictly_sorted(approved_by) {
        return Err(invalid_contents("the list of approvers for releasing a quarantined agent is not sorted"));
    }
    Ok(())
}
