//! Keeps the log short when the same thing goes wrong with a node every second.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::ids::NodeId;

/// Time between two warnings about one node.
const EVERY: Duration = Duration::from_secs(60);
/// Maximum number of nodes warned about within that time. Counters still count the others.
const NODES_MAX: usize = 64;

/// Times of the last warnings.
#[derive(Default)]
pub(super) struct Warnings(Mutex<BTreeMap<NodeId, Duration>>);

impl Warnings {
    /// Returns true if it is time for a warning about a node, which then counts as given.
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
    fn a_node_is_named_once_a_minute_and_not_everybody_is() {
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
