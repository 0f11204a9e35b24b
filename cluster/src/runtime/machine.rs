//! Health of the hosts and external services that the cluster depends on: low disk space, the
//! expiry of this node's certificate, and failing services.
//!
//! A Raft group stops making decisions once a majority of its nodes are low on disk space. Its
//! replicas store the same data, so they tend to run low together. The group stops while there is
//! still enough space to place holds, lift holds and expire old records.
//!
//! A single node that is low on space does not stop the group. That node gives up leadership until
//! it has space again. It also rejects new log entries, as long as the other replicas can commit
//! them without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;

/// Retry delay suggested to callers when disks are nearly full, in milliseconds.
const CAPACITY_RETRY_MS: u64 = 5_000;

/// How long a service failure is reported if no further call fails. Failures must expire, because a
/// service that is no longer in use would never have a successful call to clear them.
pub(crate) const OUTAGE_TTL: Duration = Duration::from_secs(120);

/// The latest known status of disks, this node's certificate and external services.
#[derive(Debug, Default)]
pub struct MachineStatus {
    /// Nodes whose disks are nearly full.
    short: Mutex<BTreeSet<NodeId>>,
    /// Whether this node has used up its reserved disk space.
    is_full: AtomicBool,
    /// Expiry time of this node's certificate, in seconds since the Unix epoch. It is 0 until the
    /// time is known.
    certificate_ends_s: AtomicI64,
    /// The external services that are failing, with the reason and monotonic time of each one's
    /// last failure.
    outages: Mutex<BTreeMap<String, (String, Duration)>>,
}

impl MachineStatus {
    /// Records the result of a call to an external service. `failure` is `None` if the call
    /// succeeded.
    pub fn record_service_result(&self, service: String, failure: Option<String>, now: Duration) {
        let mut outages = self.outages.lock();
        match failure {
            Some(why) => outages.insert(service, (why, now)),
            None => outages.remove(&service),
        };
    }

    /// Returns a description of each external service whose last call failed within the past two
    /// minutes.
    pub fn outages(&self, now: Duration) -> Vec<String> {
        let mut outages = self.outages.lock();
        outages.retain(|_, (_, at)| now.saturating_sub(*at) < OUTAGE_TTL);
        outages.iter().map(|(service, (why, _))| format!("{service} is failing: {why}")).collect()
    }

    /// Records whether a node, local or remote, is low on disk space.
    pub fn record_low_disk(&self, node: NodeId, is_short: bool) {
        let mut short = self.short.lock();
        if is_short {
            short.insert(node)
        } else {
            short.remove(&node)
        };
    }

    /// Records whether this node has used up its reserved disk space. If it has, it rejects all log
    /// entries.
    pub fn record_disk_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Returns `true` if this node should reject new log entries for a Raft group. It rejects them
    /// if its disk is full, or if it is low on space and the other replicas can form a majority
    /// without it.
    ///
    /// `node` is this node's id. `of_group` returns the group's members and the nodes that are
    /// reachable.
    pub fn refuses_appends(&self, node: NodeId, of_group: impl FnOnce() -> (Vec<NodeId>, Vec<NodeId>)) -> bool {
        if self.is_full.load(Ordering::Relaxed) {
            return true;
        }
        let short = self.short.lock();
        if !short.contains(&node) {
            return false;
        }
        let (members, present) = of_group();
        let has_capacity = |other: &&NodeId| present.contains(other) && !short.contains(*other);
        members.iter().filter(has_capacity).count() > members.len() / 2
    }

    /// Returns the nodes whose disks are nearly full.
    pub fn short(&self) -> BTreeSet<NodeId> {
        self.short.lock().clone()
    }

    /// Returns `true` if the disk of `node` is nearly full.
    pub fn is_short(&self, node: NodeId) -> bool {
        self.short.lock().contains(&node)
    }

    /// Fails with `storage-full` if a member of the group is low on disk space, unless a majority
    /// of the members are reachable and have enough space. `members` are the group's nodes, and
    /// `present` returns the nodes that are reachable.
    pub fn check_space(&self, members: &[NodeId], present: impl FnOnce() -> Vec<NodeId>) -> Result<(), Problem> {
        let short = self.short.lock();
        if !members.iter().any(|node| short.contains(node)) {
            return Ok(());
        }
        let present = present();
        let has_capacity = |node: &&NodeId| present.contains(node) && !short.contains(*node);
        if members.iter().filter(has_capacity).count() > members.len() / 2 {
            return Ok(());
        }
        let full: Vec<String> = members.iter().filter(|node| short.contains(*node)).map(NodeId::to_string).collect();
        let detail = format!("the disks of these nodes are nearly full: {}", full.join(", "));
        Err(Problem::new(Code::StorageFull, detail).retry_after_ms(CAPACITY_RETRY_MS))
    }

    /// Records the expiry time of this node's certificate, in seconds since the Unix epoch.
    pub fn record_certificate_expiry(&self, ends_s: i64) {
        self.certificate_ends_s.store(ends_s, Ordering::Relaxed);
    }

    /// Describes how long this node's certificate remains valid, or returns an error if it has
    /// expired. `wall_ns` is the current time in nanoseconds since the Unix epoch.
    pub fn check_certificate(&self, wall_ns: u64) -> Result<String, String> {
        let ends_s = self.certificate_ends_s.load(Ordering::Relaxed);
        let left_s = ends_s.saturating_sub((wall_ns / 1_000_000_000) as i64);
        match (ends_s, left_s) {
            (0, _) => Ok("not checked yet".to_owned()),
            (_, left_s) if left_s > 0 => Ok(format!("expires in {}", span(left_s))),
            (_, left_s) => Err(format!(
                "the certificate of the cluster's CA expired {} ago, so nodes cannot connect to each other",
                span(-left_s)
            )),
        }
    }
}

/// Formats a duration for display, such as "14 days".
fn span(seconds: i64) -> String {
    match seconds {
        0..120 => format!("{seconds} seconds"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    #[test]
    fn a_group_stops_once_most_of_its_nodes_are_short_of_space() {
        let machine = MachineStatus::default();
        let refusal = |present: &[u64]| {
            let present = present.iter().map(|node| NodeId(*node)).collect();
            machine.check_space(&MEMBERS, || present).map_err(|problem| problem.code)
        };
        assert_eq!(refusal(&[1]), Ok(()), "a partition without a quorum has another problem");
        machine.record_low_disk(NodeId(2), true);
        machine.record_low_disk(NodeId(9), true);
        assert_eq!(refusal(&[1, 2, 3]), Ok(()), "one full disk does not stop the group");
        assert_eq!(refusal(&[1, 2]), Err(Code::StorageFull), "the next one would");
        machine.record_low_disk(NodeId(3), true);
        assert_eq!(refusal(&[1, 2, 3]), Err(Code::StorageFull));
        machine.record_low_disk(NodeId(2), false);
        assert_eq!(refusal(&[1, 2, 3]), Ok(()));
    }

    #[test]
    fn a_node_low_on_space_rejects_appends_while_the_others_form_a_majority() {
        let machine = MachineStatus::default();
        let refuses_appends = |present: &[u64]| {
            machine
                .refuses_appends(NodeId(1), || (MEMBERS.to_vec(), present.iter().map(|node| NodeId(*node)).collect()))
        };
        assert!(!refuses_appends(&[1, 2, 3]));
        machine.record_low_disk(NodeId(1), true);
        assert!(refuses_appends(&[1, 2, 3]));
        assert!(!refuses_appends(&[1, 2]), "the others are no majority");
        machine.record_low_disk(NodeId(3), true);
        assert!(!refuses_appends(&[1, 2, 3]), "holds and releases need a majority too");
        machine.record_disk_full(true);
        assert!(refuses_appends(&[1, 2, 3]), "there is no space for anything");
    }

    #[test]
    fn certificate_status_is_reported_before_and_after_expiry() {
        let machine = MachineStatus::default();
        let check_at = |wall_s: u64| machine.check_certificate(wall_s * 1_000_000_000);
        assert!(check_at(5).is_ok());
        machine.record_certificate_expiry(10_000_000);
        assert_eq!(check_at(10_000_000 - 14 * 86_400).as_deref(), Ok("expires in 14 days"));
        assert!(check_at(10_000_000).is_err());
        assert!(check_at(10_000_000 + 7_300).expect_err("it has expired").contains("expired 2 hours ago"));
    }
}
