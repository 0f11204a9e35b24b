//! Errors of a call to a node, by what the caller may do next.

use nethical_protocol::error::Problem;

/// The three ways in which a call fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The call was not sent, so nothing happened. Repeat it here or at any other node, under any
    /// request id.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The call was sent, but no answer came: the actions may have been decided. Ask again only
    /// with the same request ids.
    #[error("no answer: {0}")]
    Lost(String),
    /// A node answered with a problem for the whole call. The class of its code tells whether the
    /// actions may have been decided.
    #[error("{0}")]
    Refused(Problem),
}
