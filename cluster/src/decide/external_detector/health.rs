//! Tracks whether the external detector is failing on this node, for the cluster status and the log.

use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::detector::DetectorFailure;

use crate::runtime::host_status::OUTAGE_TTL;

/// The cause and monotonic time of the latest failure, unless a scan has succeeded since.
#[derive(Default)]
pub struct DetectorHealth(Mutex<Option<(DetectorFailure, Duration)>>);

impl DetectorHealth {
    /// Records a failed scan, and returns `true` if it is the first of consecutive failures.
    /// `too-large` is ignored, because it describes the action and any caller can cause it.
    pub fn record_failure(&self, cause: DetectorFailure, now: Duration) -> bool {
        cause != DetectorFailure::TooLarge && self.0.lock().replace((cause, now)).is_none()
    }

    /// Records that the detector has scanned an action.
    pub fn record_success(&self) {
        *self.0.lock() = None;
    }

    /// Returns the cause of the current failure. A failure expires, because a node that has stopped
    /// scanning would otherwise report it forever.
    pub fn failure(&self, now: Duration) -> Option<DetectorFailure> {
        let (cause, at) = (*self.0.lock())?;
        if now.saturating_sub(at) >= OUTAGE_TTL {
            return None;
        }
        Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_expires_and_oversized_actions_do_not_prolong_it() {
        let health = DetectorHealth::default();
        assert!(health.record_failure(DetectorFailure::Unavailable, Duration::ZERO));
        assert!(!health.record_failure(DetectorFailure::Timeout, Duration::ZERO));
        assert!(!health.record_failure(DetectorFailure::TooLarge, OUTAGE_TTL / 2));
        assert_eq!(health.failure(OUTAGE_TTL / 2), Some(DetectorFailure::Timeout));
        assert_eq!(health.failure(OUTAGE_TTL), None);
    }
}
