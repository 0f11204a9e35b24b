//! Readiness checks of a node, by which load balancers choose where to send requests.
//!
//! A check fails only if another node might serve a request that this node cannot. A partition
//! without a quorum is unavailable through every node, so it does not make its nodes unready. That
//! would stop the agents of all other partitions too. `nethical status` reports such faults.

use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;

use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::probe;
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::MemberState;

use crate::control::state::contact::admission_bound;
use crate::decide::replica::PartitionReplica;
use crate::governance::auth::admin_keys;
use crate::operations::membership::Membership;
use crate::operations::membership::diagnosis::BACKUP_OUTAGE;
use crate::runtime::backup_state::CATALOG_CHECK;
use crate::runtime::bootstrap::StopReason;

/// Maximum time after its start for which a node waits until its partitions can make decisions.
const STARTUP_WAIT_MAX: Duration = Duration::from_secs(30);

impl Membership {
    /// Runs all readiness checks and returns their results by name. The checks test progress, not
    /// Raft role, so a node that does not apply log entries is not ready.
    pub fn readiness_checks(&self) -> Vec<ReadyCheck> {
        let check = |name: &str, result: Result<String, String>| ReadyCheck {
            name: name.to_owned(),
            ok: result.is_ok(),
            detail: result.unwrap_or_else(|reason| reason),
        };
        let stop_reason = self.stop_reason.borrow().as_ref().map(StopReason::to_string);
        let configuration_ok = || Ok(self.home_warning().unwrap_or_else(|| "matches the cluster".to_owned()));
        let admission = self.control_cache.view_for_admission();
        let admission =
            admission.and_then(|view| admin_keys::check_registered(&view, self.options.admin_token.as_ref()));
        let mut checks = vec![
            check("configuration", stop_reason.map_or_else(configuration_ok, Err)),
            check("bootstrap", self.check_bootstrap()),
            check("clock", self.check_clock()),
            check("disk", self.check_disk()),
            check("replicas", self.check_replicas()),
            check("leaders", self.check_leaders()),
            check("control", admission.map(|()| "reached".to_owned()).map_err(|problem| problem.detail)),
            check("policy", self.check_policy()),
            check("signing-key", self.check_signing_key()),
            check("segment-writer", self.check_segment_writer()),
        ];
        if self.replicas.backup.is_configured() || self.replicas.backup.detected_rollback.get().is_some() {
            let backup_ok = || Ok("is not blocking any replica on this node".to_owned());
            let is_relevant = |group: GroupId| group == CATALOG_CHECK || self.topology.is_stable_on_node(group);
            checks.insert(
                1,
                check("backup", self.replicas.backup.blocking_reason(is_relevant).map_or_else(backup_ok, Err)),
            );
        }
        // The node may still work without incoming calls, so this check fails only if another one does.
        let are_all_ok = checks.iter().all(|check| check.ok);
        let inbound = self.check_inbound();
        checks.insert(0, check("inbound", if are_all_ok { inbound.or_else(Ok) } else { inbound }));
        checks
    }

    /// Returns a failed check if this node is stopping or leaving the cluster. The node still serves
    /// requests, but load balancers must stop sending them before it exits.
    pub fn leaving_check(&self) -> Option<ReadyCheck> {
        let detail = if self.is_stopping() {
            "this node is stopping"
        } else if self.topology.latest().member(self.options.node)?.state == MemberState::Leaving {
            "this node is leaving the cluster"
        } else {
            return None;
        };
        Some(ReadyCheck { name: "membership".to_owned(), ok: false, detail: detail.to_owned() })
    }

    /// Fails until this node has joined the cluster as a member and has the bootstrap record, which
    /// contains the cluster's id and initial members.
    pub(crate) fn check_bootstrap(&self) -> Result<String, String> {
        let state = self.topology.latest().member(self.options.node).map(|member| member.state);
        let reachable = self.env.presence.present_nodes();
        let record = self.topology.bootstrap_record();
        if record.is_none() && self.cluster_id.get().is_none() {
            check_peers_are_empty(&self.bootstrap_responders.lock(), &reachable)?;
        }

        match record {
            Some(_) if matches!(state, None | Some(MemberState::Joining)) => Err("this node is joining the \
                cluster"
                .to_owned()),
            Some(_) => Ok(format!("epoch {}", self.topology.latest().epoch)),
            None => Err(self.explain_missing_record(&reachable)),
        }
    }

    /// Explains why this node has no bootstrap record, and what to do. `reachable` lists the nodes in contact.
    fn explain_missing_record(&self, reachable: &[NodeId]) -> String {
        let initial_members = self.initial_members.lock().clone();
        let absent = initial_members.iter().flatten().find(|member| !reachable.contains(&member.node));
        let advice = match (&initial_members, absent) {
            (_, Some(absent)) => format!(
                "node {} is unreachable: all initial nodes must be running when a cluster first starts",
                absent.node
            ),
            (Some(_), None) if !super::seeds::foreign_seeds(self).is_empty() => {
                "it creates no cluster while a seed belongs to another one. Correct join.address, or empty this \
                 node's data directory and start it with a join token for that cluster"
                    .to_owned()
            }
            (Some(_), None) if self.options.restored_cluster_id.is_some() => {
                "it is waiting to read that record from the backup".to_owned()
            }
            (Some(_), None) => "the cluster is created once every initial node runs with a valid permission from \
                `nethical init`. Another node's permission may have expired or be missing. Request /readyz?verbose \
                from each node to find out which, and what to do"
                .to_owned(),
            (None, None) => "it is looking for its cluster, because it has no valid permission to create one. Check \
                that join.address lists a running member. If no node has its data any more, restore a backup. Only if \
                the cluster has never run, copy data/initial-members.json from `nethical init` to this node, delete \
                its line `expires_at`, and restart the node"
                .to_owned(),
        };
        format!("this node has no bootstrap record yet, and {advice}{}", self.discovery.describe_failures())
    }

    /// Compares this node's clock with the clocks of the control group's voters. A difference from log
    /// time affects every node, so it is only described.
    fn check_clock(&self) -> Result<String, String> {
        self.context.check_clock().map_err(|problem| problem.detail)?;
        let warning = self.clock_monitor.warning(&*self.env.clock);
        Ok(warning.unwrap_or_else(|| "no majority of the voters disagrees".to_owned()))
    }

    fn stable_partitions(&self) -> Vec<Arc<PartitionReplica>> {
        self.replicas
            .partitions()
            .into_iter()
            .filter(|replica| self.topology.is_stable_on_node(replica.group.id()))
            .collect()
    }

    fn check_disk(&self) -> Result<String, String> {
        if self.replicas.is_disk_stalled() {
            return Err("is stalled: writes to the write-ahead log or an audit log hang or take seconds".to_owned());
        }
        Ok(if self.host_status.is_low_on_disk(self.options.node) { "is nearly full" } else { "has space" }.to_owned())
    }

    /// Fails if a replica that belongs on this node is still starting or has stopped. Replicas that
    /// are moving to or from this node are ignored.
    pub(super) fn check_replicas(&self) -> Result<String, String> {
        if let Some((group, reason)) =
            self.replicas.starting_replicas().iter().find(|(group, _)| self.topology.is_stable_on_node(**group))
        {
            return Err(format!("partition {group} {reason}"));
        }
        let is_missing =
            |group: &GroupId| self.topology.is_stable_on_node(*group) && self.replicas.replica(*group).is_none();
        if let Some(group) = self.topology.partitions().find(is_missing) {
            return Err(format!("partition {group} is starting"));
        }
        let stopped = self.stable_partitions().into_iter().find(|replica| !replica.group.is_running());
        match stopped {
            Some(replica) => Err(format!("partition {} has stopped", replica.group.id())),
            None => Ok(format!("{} partition replicas are running", self.replicas.partitions.read().len())),
        }
    }

    /// Fails if this node is isolated or unreachable, or if it has just started and a partition is about
    /// to become available.
    fn check_leaders(&self) -> Result<String, String> {
        // A replica remembers its last leader, and an extended revocation bound keeps the check of the
        // control group passing. Neither shows that the node is cut off.
        let since_control_contact = self.control_cache.contact.time_since_contact(self.env.clock.now());
        let has_lost_control_contact = since_control_contact.is_some_and(|elapsed| elapsed >= admission_bound());
        if has_lost_control_contact && !self.topology.partitions().any(|group| self.reaches_quorum(group)) {
            return Err("this node cannot reach a quorum of any partition".to_owned());
        }

        let partitions = self.stable_partitions();
        let describe = |group: GroupId| format!("partition {group} has no leader that can make decisions");
        if self.env.clock.now().saturating_sub(self.started.0) < STARTUP_WAIT_MAX {
            // Check every replica before returning, so that each one records when it is available.
            let starting: Vec<_> = partitions.iter().filter(|replica| !replica.has_been_available()).collect();
            for replica in starting {
                if self.reaches_quorum(replica.group.id()) {
                    return Err(describe(replica.group.id()));
                }
            }
        }

        let leaderless: Vec<_> = partitions.iter().filter(|replica| !replica.has_leader()).collect();
        let Some(first) = leaderless.first() else { return Ok("every partition on this node has a leader".to_owned()) };
        let detail = describe(first.group.id());

        let is_isolated = leaderless.len() == partitions.len() && !self.reaches_quorum(GroupId::CONTROL);
        // The partition may have a leader that cannot connect to this node.
        let is_unreachable = self.check_inbound().is_err();
        if is_isolated || is_unreachable || probe::planted("leaderless-partition-fails-readiness") {
            return Err(detail);
        }
        Ok(format!("{detail}; run `nethical status`"))
    }

    /// Returns `true` if this node reaches a majority of the nodes that may be the voters of `group`.
    fn reaches_quorum(&self, group: GroupId) -> bool {
        let reachable = self.env.presence.present_nodes();
        let is_reached = |node: NodeId| node == self.options.node || reachable.contains(&node);
        self.topology.latest().placement(group).is_some_and(|placement| placement.may_have_quorum(is_reached))
    }

    fn check_policy(&self) -> Result<String, String> {
        let is_missing_policy = |replica: &Arc<PartitionReplica>| replica.machine.lock().ledger.policy().is_none();
        match self.stable_partitions().iter().find(|replica| is_missing_policy(replica)) {
            Some(replica) => Err(format!("partition {} has no active policy yet", replica.group.id())),
            None => match self.control_cache.view().active_policy() {
                Some((revision, _)) => Ok(format!("revision {revision} is active")),
                None => Err("this node has no policy bundle yet".to_owned()),
            },
        }
    }

    /// Fails until this node knows the cluster's first signing key, so that a new cluster can issue
    /// receipts as soon as it is ready. The check also waits until the node has made one attempt to
    /// fetch the private key. Later key rotations do not affect readiness.
    fn check_signing_key(&self) -> Result<String, String> {
        if !self.signer.key_store.has_published() {
            return Err("this node has not received the cluster's first signing key yet".to_owned());
        }
        Ok("is known".to_owned())
    }

    fn check_segment_writer(&self) -> Result<String, String> {
        let is_lagging = |replica: &Arc<PartitionReplica>| replica.machine.lock().tail().is_lagging();
        match self.replicas.partitions().iter().find(|replica| is_lagging(replica)) {
            Some(replica) => {
                Err(format!("partition {} has fallen behind in writing its audit log to disk", replica.group.id()))
            }
            None => Ok("is keeping up".to_owned()),
        }
    }

    /// Describes the external services that are currently failing for this node.
    pub fn outages(&self) -> Vec<String> {
        let backup = self.replicas.backup.first_error().map(|reason| format!("{BACKUP_OUTAGE}: {reason}"));
        let unreadable = self.replicas.unreadable_offloaded().into_iter();
        let unreadable =
            unreadable.map(|(group, reason)| format!("partition {group} has unreadable audit records: {reason}"));
        backup.into_iter().chain(unreadable).chain(self.host_status.outages(self.env.clock.now())).collect()
    }

    /// Returns `true` if all readiness checks pass.
    pub fn is_ready(&self) -> bool {
        self.readiness_checks().iter().all(|check| check.ok)
    }
}

/// Fails if any of `responders` has a cluster id, provided that this node has none.
///
/// Such a peer sends empty responses to this node and ignores its probes, so it is reachable but
/// never counts as being in contact.
fn check_peers_are_empty(responders: &[NodeId], reachable: &[NodeId]) -> Result<(), String> {
    let nodes =
        responders.iter().filter(|peer| !reachable.contains(peer)).map(|peer| format!("node {peer}")).join(", ");
    if nodes.is_empty() {
        return Ok(());
    }
    Err(format!(
        "this node has no bootstrap record yet, and found an existing cluster without a quorum on {nodes}. If that \
         is this node's cluster, start its other members. If it is left over from a test, replace that \
         disk with an empty one"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_responds_but_ignores_probes_is_named_as_part_of_an_existing_cluster() {
        let reachable = [NodeId(1), NodeId(2)];
        assert_eq!(check_peers_are_empty(&[NodeId(2)], &reachable), Ok(()), "node 3 is down");

        let reason = check_peers_are_empty(&[NodeId(2), NodeId(3)], &reachable).expect_err("node 3 has a cluster id");
        assert!(reason.contains("without a quorum on node 3."), "{reason}");
    }
}
