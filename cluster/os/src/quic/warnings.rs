//! Rate-limits warnings, so that a recurring problem with a node does not flood the log.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::ids::NodeId;

/// Minimum interval between warnings about the same node.
const EVERY: Duration = Duration::from_secs(60);
/// Maximum number of distinct nodes that are warned about per interval. Problems with further nodes
/// appear only in the counters.
const NODES_MAX: usize = 64;

/// The time of the last warning about each node.
#[derive(Default)]
pub(super) struct Warnings(Mutex<BTreeMap<NodeId, Duration>>);

impl Warnings {
    /// Returns `true` if a warning about the node should be logged now, and records that it was
    /// logged.
    pub(super) fn is_due(&self, node: NodeId, now: Duration) -> bool {
        let mut given = self.0.lock();
        given.retain(|_, at| now.saturating_sub(*at) < EVERY);
        let is_due = given.len() < NODES_MAX && !given.contains_key(&node);
        if is_due {
            given.insert(node, now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_limited_per_node_and_in_total() {
        let warnings = Warnings::default();
        let second = Duration::from_secs(1);
        assert!(warnings.is_due(NodeId(1), second));
        assert!(!warnings.is_due(NodeId(1), 60 * second));
        assert!(warnings.is_due(NodeId(1), 61 * second));
        let warned = (2..1_000).filter(|node| warnings.is_due(NodeId(*node), 62 * second)).count();
        assert_eq!(warned, NODES_MAX - 1);
        assert!(warnings.is_due(NodeId(2), 200 * second));
    }
}
