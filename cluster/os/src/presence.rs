//! An in-memory [`Directory`] that tracks which nodes have recently been in contact. It needs no
//! external service.
//!
//! The table is advisory and is used only for status reports and administration. A node that is
//! reported as absent may be running, and a node that is reported as present may have failed. No
//! safety property may depend on this table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use nethical_env::{Clock, Directory};
use nethical_protocol::ids::NodeId;

/// How long a node is considered present after its last contact.
pub const PRESENT_FOR: Duration = Duration::from_secs(3);

/// The time of the last contact with each node. Only cluster members can make contact, so the
/// number of members limits the table's size.
pub struct PresenceTable {
    own: NodeId,
    clock: Arc<dyn Clock>,
    heard: Mutex<BTreeMap<NodeId, Duration>>,
}

impl PresenceTable {
    /// Creates the table for node `own`, which is always considered present.
    pub fn new(own: NodeId, clock: Arc<dyn Clock>) -> Self {
        Self { own, clock, heard: Mutex::new(BTreeMap::new()) }
    }
}

impl Directory for PresenceTable {
    fn present(&self) -> Vec<NodeId> {
        let silence = self.silence().into_iter();
        let recent = silence.filter(|(_, silent)| *silent <= PRESENT_FOR).map(|(node, _)| node);
        let mut nodes: Vec<NodeId> = recent.chain([self.own]).collect();
        nodes.sort();
        nodes
    }

    fn silence(&self) -> BTreeMap<NodeId, Duration> {
        let now = self.clock.now();
        let heard = self.heard.lock();
        let others = heard.iter().filter(|(node, _)| **node != self.own);
        others.map(|(node, at)| (*node, now.saturating_sub(*at))).collect()
    }

    fn record_contact(&self, node: NodeId, now: Duration) {
        let mut heard = self.heard.lock();
        let at = heard.entry(node).or_insert(now);
        *at = now.max(*at);
    }
}

#[cfg(test)]
mod tests {
    use nethical_env::clock::RealClock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_present_for_three_seconds_after_its_last_contact() {
        let clock = Arc::new(RealClock::new());
        let table = PresenceTable::new(NodeId(2), clock.clone());
        table.record_contact(NodeId(3), clock.now());
        table.record_contact(NodeId(1), clock.now());
        assert_eq!(table.present(), [NodeId(1), NodeId(2), NodeId(3)]);
        clock.sleep(Duration::from_secs(2)).await;
        table.record_contact(NodeId(3), clock.now());
        clock.sleep(Duration::from_secs(2)).await;
        assert_eq!(table.present(), [NodeId(2), NodeId(3)], "node 1 was silent for four seconds");
        let silence = [(NodeId(1), 4), (NodeId(3), 2)].map(|(node, silent)| (node, Duration::from_secs(silent)));
        assert_eq!(table.silence(), silence.into());
    }
}
