//! State of the machines below and around the cluster: full disks, the end of this node's
//! certificate, and services that fail.
//!
//! All replicas of a group fill their disks together. A group therefore decides nothing more once
//! most of its nodes are short of disk space, while there still is enough for holds, releases and
//! retention. One full disk alone stops nobody: its node rests until there is space again, and
//! takes no entries that the others can commit without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;

/// Wait that callers are told, until there may be space again.
const CAPACITY_RETRY_MS: u64 = 5_000;

/// Time for which a failure counts without another one. The service may not be used any more.
const OUTAGE_TTL: Duration = Duration::from_secs(120);

/// Reports about machines.
#[derive(Debug, Default)]
pub struct MachineStatus {
    /// Nodes whose disks are nearly full.
    short: Mutex<BTreeSet<NodeId>>,
    /// True if this node has used its reserve up.
    is_full: AtomicBool,
    /// End of this node's certificate, in seconds since 1970; 0 while it is not known.
    certificate_ends_s: AtomicI64,
    /// Services outside the cluster that fail, with the reason and the monotonic time of that.
    outages: Mutex<BTreeMap<String, (String, Duration)>>,
}

impl MachineStatus {
    /// Notes how a call to a service outside the cluster has ended: `None` if it succeeded.
    pub fn record_service_result(&self, service: String, failure: Option<String>, now: Duration) {
        let mut outages = self.outages.lock();
        match failure {
            Some(why) => outages.insert(service, (why, now)),
            None => outages.remove(&service),
        };
    }

    /// Describes the services whose last call has failed.
    pub fn outages(&self, now: Duration) -> Vec<String> {
        let mut outages = self.outages.lock();
        outages.retain(|_, (_, at)| now.saturating_sub(*at) < OUTAGE_TTL);
        outages.iter().map(|(service, (why, _))| format!("{service} fails: {why}")).collect()
    }

    /// Notes if a node is short of disk space, this one or another.
    pub fn record_low_disk(&self, node: NodeId, is_short: bool) {
        let mut short = self.short.lock();
        if is_short {
            short.insert(node)
        } else {
            short.remove(&node)
        };
    }

    /// Notes if this node has used its reserve up. It then takes no entries at all.
    pub fn record_disk_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// True if a node, this one, should take no further entries of a group. `of_group` returns the
    /// group's nodes, and those that can be reached.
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

    /// Nodes whose disks are nearly full.
    pub fn short(&self) -> BTreeSet<NodeId> {
        self.short.lock().clone()
    }

    /// True if the disk of a node is nearly full.
    pub fn is_short(&self, node: NodeId) -> bool {
        self.short.lock().contains(&node)
    }

    /// Fails if a group may record no more decisions. `members` are its nodes, `present` those that
    /// can be reached.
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

    /// Notes the end of this node's certificate, in seconds since 1970.
    pub fn record_certificate_expiry(&self, ends_s: i64) {
        self.certificate_ends_s.store(ends_s, Ordering::Relaxed);
    }

    /// Tells for how long this node's certificate is valid. Fails if it has ended. `wall_ns` is the
    /// present time since 1970.
    pub fn check_certificate(&self, wall_ns: u64) -> Result<String, String> {
        let ends_s = self.certificate_ends_s.load(Ordering::Relaxed);
        let left_s = ends_s.saturating_sub((wall_ns / 1_000_000_000) as i64);
        match (ends_s, left_s) {
            (0, _) => Ok("not looked at yet".to_owned()),
            (_, left_s) if left_s > 0 => Ok(format!("ends in {}", span(left_s))),
            (_, left_s) => Err(format!(
                "this node's certificate ended {} ago: no other node connects to it; renew it",
                span(-left_s)
            )),
        }
    }
}

/// Writes a duration for people.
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
        assert_eq!(refusal(&[1, 2, 3]), Ok(()), "one full disk stops nobody");
        assert_eq!(refusal(&[1, 2]), Err(Code::StorageFull), "the next one would");
        machine.record_low_disk(NodeId(3), true);
        assert_eq!(refusal(&[1, 2, 3]), Err(Code::StorageFull));
        machine.record_low_disk(NodeId(2), false);
        assert_eq!(refusal(&[1, 2, 3]), Ok(()));
    }

    #[test]
    fn a_node_without_capacity_rests_while_the_others_can_do_without_it() {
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
        assert!(!refuses_appends(&[1, 2, 3]), "orders need a majority too");
        machine.record_disk_full(true);
        assert!(refuses_appends(&[1, 2, 3]), "there is no space for anything");
    }

    #[test]
    fn a_certificate_is_told_before_and_after_its_end() {
        let machine = MachineStatus::default();
        let check_at = |wall_s: u64| machine.check_certificate(wall_s * 1_000_000_000);
        assert!(check_at(5).is_ok());
        machine.record_certificate_expiry(10_000_000);
        assert_eq!(check_at(10_000_000 - 14 * 86_400).as_deref(), Ok("ends in 14 days"));
        assert!(check_at(10_000_000).is_err());
        assert!(check_at(10_000_000 + 7_300).expect_err("it has ended").contains("ended 2 hours ago"));
    }
}
