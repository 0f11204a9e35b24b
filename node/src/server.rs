//! The listeners of a node: they decode and bound requests, pass actions on and return the answers.
//! HTTP and QUIC differ only in encoding; [`submit`] is common to both.
//!
//! A listener only knows [`nethical_cluster::api::Service`]. It decides nothing, never panics on
//! input, and keeps only counters and the ids of approvals between two requests.

pub mod admission;
pub mod authorized;
pub mod http;
pub mod listen;
pub mod quic;
pub mod submit;
pub mod tls;
pub mod token;

#[cfg(test)]
pub(crate) mod scripted;
#[cfg(test)]
mod tests;

/// Turns true when the process stops. Listeners then accept no new work, finish the present one,
/// and return.
pub type Stop = tokio::sync::watch::Receiver<bool>;

/// Completes when the process stops, or when the sender is gone.
pub async fn stopped(stop: &mut Stop) {
    let _ = stop.wait_for(|stopping| *stopping).await;
}
