//! The interface through which notifications leave the cluster. Tenants choose their addresses, so an
//! implementation must keep them from reaching the cluster's own network.

use std::time::Duration;

use futures::future::BoxFuture;

/// A message for one receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutboundMessage {
    /// An HTTP POST of JSON.
    Post {
        /// Headers beside the content's type.
        headers: Vec<(&'static str, String)>,
        /// The JSON.
        body: String,
    },
    /// A mail in plain text.
    Mail {
        /// The same for each attempt; becomes its `Message-ID`.
        id: String,
        /// Its sender.
        from: String,
        /// Its recipients.
        to: Vec<String>,
        /// Its subject.
        subject: String,
        /// Its text.
        text: String,
    },
}

/// What a failure says about another attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryHint {
    /// The receiver may be back soon.
    Transient,
    /// It has asked for a pause of this length.
    Busy(Duration),
    /// It has refused this message.
    Rejected,
    /// It wants no more messages.
    Gone,
}

/// A delivery that was not confirmed. The message may have arrived all the same.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct DeliveryError {
    /// The reason, without secrets and without text of the receiver.
    pub why: String,
    /// The outlook.
    pub outlook: RetryHint,
}

impl DeliveryError {
    /// A failure that another attempt may not have.
    pub fn transient(why: impl Into<String>) -> Self {
        Self { why: why.into(), outlook: RetryHint::Transient }
    }
}

/// Delivers notifications. Each call ends within a bounded time, whatever the receiver does.
pub trait NotificationSender: Send + Sync {
    /// Checks a parcel's addresses, and that the URL is one to which this node may connect. Sends
    /// nothing. A name that does not resolve at present is accepted.
    fn check(&self, url: &str, parcel: OutboundMessage) -> BoxFuture<'static, Result<(), String>>;
    /// Delivers a parcel.
    fn send(&self, url: &str, parcel: OutboundMessage) -> BoxFuture<'static, Result<(), DeliveryError>>;
}
