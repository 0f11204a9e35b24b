//! The control events with which a restored cluster begins.

use nethical_protocol::control::{HoldScope, HoldSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::topology::{Change, Topology};

use super::signing_keys::{EventPosition, SigningEventV1};
use super::topology::TopologyChangeV1;
use super::{ChangeV1, Changed, ControlCommandV1, ControlState, EventV1};

impl ControlState {
    /// Records the new topology, retires all signing keys and asks for a new one, and holds all
    /// agents until a person lifts the hold. `leaves` is the size of the cluster log.
    ///
    /// # Errors
    /// The reason why the hold was refused.
    pub fn open_era(&mut self, topology: &Topology, leaves: u64, now_ns: u64) -> Result<(), Problem> {
        self.now_ns = self.now_ns.max(now_ns);
        let change = Change::Restored(Box::new(topology.clone()));
        self.push(EventV1::Topology(TopologyChangeV1 { bootstrapped: None, change }), "");
        self.push(EventV1::Signing(SigningEventV1::Restored { leaf: leaves, at_ns: self.now_ns }), "");
        let reason = format!("restored from the backup in era {}: read the report of the restore", topology.era());
        let mut hold = HoldSpec { reason, ..HoldSpec::new(HoldScope::All) };
        hold.authority.is_cluster_wide = true;
        let change = ChangeV1 { now_ns, by: String::new(), change: ControlCommandV1::PlaceHold(hold) };
        match self.apply(&change, EventPosition { term: 0, leaves }) {
            Changed::Refused(problem) => Err(problem),
            Changed::Revision(_) | Changed::Unchanged(_) => Ok(()),
        }
    }
}
