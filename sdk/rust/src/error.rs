//! Errors from a call to a node, classified by how the caller can safely retry.

use nethical_protocol::error::Problem;

/// An error from a single call to one node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The call was not sent, so it had no effect. It is safe to retry at any node, with any
    /// request id.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The call was sent, but no response arrived, so the actions may have been decided. Retry only
    /// with the same request ids.
    #[error("no answer: {0}")]
    Lost(String),
    /// A node returned an error for the whole call. The class of the error code indicates whether
    /// the actions may have been decided.
    #[error("{0}")]
    Refused(Problem),
}
