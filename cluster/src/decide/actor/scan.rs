//! Runs the external detector on a request while it waits in the backlog of its agent's actor.
//!
//! A scan starts when its action is submitted, so the scans of one agent overlap, and each timeout
//! runs from the action's arrival. The actor awaits the results in the order of its backlog, which
//! keeps the agent's actions in order. There is at most one task per queued action.

use tokio::task::JoinHandle;

use nethical_analysis::detect::external::ExternalScan;
use nethical_protocol::detector::DetectorFailure;

/// A scan in progress. Dropping it cancels the scan, for example when the leader's term ends.
pub struct PendingScan(pub(super) JoinHandle<Option<ExternalScan>>);

impl PendingScan {
    /// Waits for the result. If the task panicked or the node is shutting down, the result is a
    /// failure.
    pub async fn finish(mut self) -> Option<ExternalScan> {
        (&mut self.0).await.unwrap_or_else(|_| Some(ExternalScan::failed(DetectorFailure::Unavailable)))
    }
}

impl Drop for PendingScan {
    fn drop(&mut self) {
        self.0.abort();
    }
}
