//! Checks decisions about the members of groups as they are made, against what all nodes really
//! have at that moment.

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::group::Group;

use crate::world::Fleet;

/// Number of log entries that a replica may lack when it gets a vote.
const BEHIND_MAX: u64 = 256;
/// Number of log segments from which a leader waits for no new replica.
const HELD_SEGMENTS_MAX: u64 = 64;

/// Takes an observation from production code on a node.
pub fn observe(fleet: &Fleet, node: NodeId, name: &str, facts: &[u64]) {
    let found = match (name, facts) {
        ("members.voter", [group, replica, on, last]) => {
            new_voter(fleet, GroupId(*group as u32), (*replica, NodeId(*on)), *last).map(|what| ("new-voter", what))
        }
        ("log.purging", [group, up_to]) => {
            purged(fleet, GroupId(*group as u32), node, *up_to).map(|what| ("purge", what))
        }
        _ => None,
    };
    if let Some((check, what)) = found {
        fleet.watch().violated(check, what);
    }
}

/// Returns a node's replica of a group if it has this id.
fn replica_of(fleet: &Fleet, group: GroupId, replica: u64, node: NodeId) -> Option<Group> {
    fleet.node(node)?.handles.replicas.replica(group).filter(|found| found.replica().0 == replica)
}

/// Checks that a replica gets its vote only with its log and its audit trail.
fn new_voter(fleet: &Fleet, group: GroupId, (replica, node): (u64, NodeId), last: u64) -> Option<String> {
    let found = replica_of(fleet, group, replica, node)?.log().last_index();
    if found + BEHIND_MAX < last {
        return Some(format!("node {node} gets a vote in partition {group}, and has {found} of {last} entries"));
    }
    let store = fleet.node(node)?.handles.replicas.audit(group)?;
    let stored = store.stored().0;
    let wanted = store.trail.first();
    (stored < wanted)
        .then(|| format!("node {node} gets a vote in partition {group}, and has {stored} of {wanted} leaves"))
}

/// Checks that a leader keeps the entries that a new replica within its reach still needs.
fn purged(fleet: &Fleet, group: GroupId, leader: NodeId, up_to: u64) -> Option<String> {
    let running = fleet.node(leader)?;
    let handles = &running.handles;
    let own = handles.replicas.replica(group).filter(|own| own.leadership().borrow().here)?;
    if own.log().pinned_segments() >= HELD_SEGMENTS_MAX {
        return None;
    }
    let progress = own.progress();
    let present = handles.env.directory.present();
    let is_new = |replica: &u64, node: &NodeId| !progress.voting.contains_key(replica) && present.contains(node);
    let new = progress.replicas.iter().filter(|(replica, node)| is_new(replica, node));
    let mut lacking = new.filter_map(|(replica, node)| {
        let found = replica_of(fleet, group, *replica, *node)?.log().last_index();
        (found < up_to).then_some((node, found))
    });
    let (node, found) = lacking.next()?;
    Some(format!("the leader of partition {group} drops entries up to {up_to}, and node {node} has {found} of them"))
}
