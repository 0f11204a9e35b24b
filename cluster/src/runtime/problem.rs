//! Problems that several features report in the same words.

use nethical_protocol::error::{Code, Problem};

/// Says that there is no `what` with this id.
pub(crate) fn not_found(what: &str, id: impl std::fmt::Display) -> Problem {
    Problem::new(Code::NotFound, format!("there is no {what} {id}"))
}
