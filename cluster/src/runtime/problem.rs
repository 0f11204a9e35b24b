//! Errors that are shared by several subsystems.

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_raft::group::ProposeError;

/// Returns a `not-found` error for the object of type `kind` with the given id.
pub(crate) fn not_found(kind: &str, id: impl std::fmt::Display) -> Problem {
    Problem::new(Code::NotFound, format!("there is no {kind} {id}"))
}

/// Returns the error for a failed proposal to `group`. The code is `not-leader` only if the proposal
/// was not appended to any log, so that the sender can safely repeat it with the new leader.
pub(crate) fn proposal_error(group: GroupId, error: ProposeError) -> Problem {
    let name = if group == GroupId::CONTROL { "control group" } else { "partition" };
    match error {
        ProposeError::NotLeader => Problem::new(Code::NotLeader, format!("the {name}'s leader has changed; try again")),
        ProposeError::Refused(problem) => problem,
        ProposeError::Unknown | ProposeError::Stopped => Problem::new(
            Code::OutcomeUnknown,
            format!("the {name}'s leader changed or stopped while committing the request; it may still take effect"),
        ),
    }
}
