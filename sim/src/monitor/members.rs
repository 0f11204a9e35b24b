//! Checks each promotion of a replica to Raft voter, and each purge of old Raft log entries, at the
//! moment when it happens. The checks use the actual state of all replicas at that moment.

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_raft::group::Group;
use nethical_raft::log_store::HELD_SEGMENTS_MAX;

use crate::world::Fleet;

/// Maximum number of log entries by which a replica may lag when it is promoted to voter.
const BEHIND_MAX: u64 = 256;

/// Processes an observation from production code on `node`, and records any violation.
pub fn observe(fleet: &Fleet, node: NodeId, name: &str, facts: &[u64]) {
    let found = match (name, facts) {
        ("members.voter", [group, replica, on, last]) => {
            new_voter(fleet, GroupId(*group as u32), *replica, NodeId(*on), *last).map(|what| ("new-voter", what))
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

/// Returns the replica of `group` on `node`. Returns `None` unless that replica has the given id.
fn replica_of(fleet: &Fleet, group: GroupId, replica: u64, node: NodeId) -> Option<Group> {
    fleet.node(node)?.handles.replicas.replica(group).filter(|found| found.replica().0 == replica)
}

/// Checks that a replica is promoted to voter only after it has caught up on both the Raft log and
/// the audit log.
fn new_voter(fleet: &Fleet, group: GroupId, replica: u64, node: NodeId, last: u64) -> Option<String> {
    let found = replica_of(fleet, group, replica, node)?.log().last_index();
    if found + BEHIND_MAX < last {
        return Some(format!(
            "node {node} became a voter in partition {group} with only {found} of {last} Raft log entries"
        ));
    }
    // Fetched leaves count only once they are synced, because the Raft log cannot restore them
    // after a power loss.
    let (stored, wanted) = fleet.node(node)?.handles.replicas.audit(group)?.durable_gap()?;
    Some(format!("node {node} became a voter in partition {group} with only {stored} of {wanted} audit leaves"))
}

/// Checks that a leader does not purge entries that a reachable new replica still needs.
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
    Some(format!(
        "the leader of partition {group} purges Raft entries up to {up_to}, but the new replica on node {node} has \
         entries only up to {found}"
    ))
}
