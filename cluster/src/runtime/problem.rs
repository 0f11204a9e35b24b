//! Errors that are shared by several subsystems.

use nethical_protocol::error::{Code, Problem};

/// Returns a `not-found` error for the object of type `what` with the given id.
pub(crate) fn not_found(what: &str, id: impl std::fmt::Display) -> Problem {
    Problem::new(Code::NotFound, format!("there is no {what} {id}"))
}
