//! Starts and deletes this node's replicas as the topology changes.
//!
//! When the topology assigns a Raft group to this node, the node starts a replica. That replica
//! joins the group in the same way as the replacement for a lost replica.
//!
//! When a group has finished moving to other nodes, its local data is deleted and the deletion is
//! reported to the control group. Until that report, this node may still have the group's
//! encryption keys, so it still takes part in erasing the group's records. A partition that was
//! abandoned during its setup is deleted too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::ids::GroupId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::{Change, Placement, Topology};
use nethical_protocol::{probe, sometimes};

use crate::control::change::change;
use crate::control::messages::ChangeRulesV1;
use crate::runtime::bootstrap::Refusal;
use crate::runtime::options::Options;
use crate::runtime::topology;
use crate::start::callers::callers;
use crate::start::{Starter, no_barrier};

/// Interval in seconds at which a starting node alternates between the peer addresses in its
/// configuration and those in its saved topology.
const ADDRESS_SWITCH_S: u64 = 4;
/// Interval between retries of unfinished steps.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns an error message if this node's configured region or zone differs from the one in which
/// it joined the cluster.
fn changed_place(options: &Options, topology: &Topology) -> Option<String> {
    let configured = options.own()?;
    let known = topology.member(options.node)?;
    let known = RingNode { node: known.node, region: known.region.clone(), zone: known.zone.clone() };
    (known != *configured).then(|| {
        let configured = configured.place();
        let known = known.place();
        format!(
            "this node is configured for {configured}, but joined in {known}; a node cannot change its location, so \
             invite a new node instead"
        )
    })
}

impl Starter {
    /// Starts a replica for every group that should run on this node and is not running or starting
    /// yet.
    pub(super) fn start_placed(self: &Arc<Self>) {
        let own = self.handles.options.node;
        let topology = self.handles.topology.now();
        for placement in &topology.groups {
            let group = placement.group;
            // If the group is moving away from this node, start its replica only if the data still
            // exists. A node that has deleted the data is no longer a voter.
            let has_data = self.recovered.lock().contains_key(&group);
            let is_here = placement.wanted.contains(&own) || (placement.runs_on(own) && has_data);
            if !is_here
                || self.handles.replicas.replica(group).is_some()
                || self.handles.replicas.starting.lock().contains_key(&group)
            {
                continue;
            }
            self.handles.replicas.starting.lock().insert(group, "is starting".to_owned());
            self.handles.env.scope.spawn(self.clone().launch(group));
        }
    }

    /// Reacts to topology changes until the node stops. It saves the topology to disk, updates the
    /// transport's member list, and starts and deletes replicas.
    pub(super) async fn follow_topology(self: Arc<Self>) {
        let mut changes = self.handles.topology.subscribe();
        let mut saved = changes.borrow().epoch;
        loop {
            let now = changes.borrow_and_update().clone();
            if now.epoch != saved {
                match topology::save(&self.handles.env.disk, &now).await {
                    Ok(()) => saved = now.epoch,
                    Err(error) => tracing::warn!(%error, "failed to save the topology (the cluster's nodes and \
                        partitions) to disk; retrying"),
                }
            }
            let env = &self.handles.env;
            let is_current = self.handles.topology.is_current();
            // All peer addresses may have changed while this node was down. Until the node has the
            // current topology, alternate between the addresses in its configuration and those in
            // its saved topology.
            let turn = env.clock.now().as_secs() / ADDRESS_SWITCH_S % 2 == 1;
            let configured = now.epoch == 0 || (!is_current && turn);
            let configured = if configured { &self.handles.options.addresses[..] } else { &[] };
            env.transport.set_members(&callers(&now, configured));
            if now.has_left(self.handles.options.node) {
                return self.end_membership().await;
            }
            if let Some(why) = changed_place(&self.handles.options, &now) {
                return drop(self.handles.membership.refusal.send_replace(Some(Refusal::Differs(why))));
            }
            self.start_placed();
            let is_done = self.leave_settled(&now).await;
            let changed = changes.changed();
            // `changed` cannot fail, because the channel's sender lives as long as the node.
            if is_done && saved == now.epoch && is_current {
                let _ = changed.await;
            } else {
                let _ = timeout(&*self.handles.env.clock, RETRY_INTERVAL, changed).await;
            }
        }
    }

    /// Destroys the private signing keys on this node and shuts the node down, because it is no
    /// longer a member of the cluster.
    async fn end_membership(&self) {
        if let Err(error) = self.handles.signer.seeds.destroy(|_, _| true, |_, _| true).await {
            tracing::error!(%error, "failed to delete the private audit signing keys; destroy this node's disk");
        }
        let has_data = !self.recovered.lock().is_empty() || !self.handles.replicas.replicas().is_empty();
        let refusal = if has_data { Refusal::Removed } else { Refusal::Left };
        self.handles.membership.refusal.send_replace(Some(refusal));
    }

    /// Deletes the local data of groups that have finished moving to other nodes or were abandoned.
    /// Returns `false` if any deletion must be retried.
    async fn leave_settled(&self, topology: &Topology) -> bool {
        let own = self.handles.options.node;
        let mut is_done = true;
        let is_early = probe::planted("moved-replica-deleted-early");
        // Also delete replicas that were started from an outdated topology, if the current topology
        // does not list this node for their group.
        let is_stray = |one: &Placement| {
            let is_holder = one.holders().any(|holder| holder == own);
            !is_holder && self.handles.topology.is_current() && self.handles.replicas.replica(one.group).is_some()
        };
        let moved = |one: &&Placement| ((one.is_settled || is_early) && one.former.contains(&own)) || is_stray(one);
        let gone: Vec<GroupId> =
            topology.groups.iter().filter(moved).map(|placement| placement.group).chain(self.dropped()).collect();
        for group in gone {
            // A replica that is still starting would keep running after its data was deleted. It
            // finishes starting soon, so retry later.
            if self.handles.replicas.starting.lock().contains_key(&group) {
                is_done = false;
                continue;
            }
            let left = self.leave(group).await;
            self.handles.replicas.ending.lock().remove(&group);
            if let Err(fault) = left {
                tracing::warn!(partition = %group, %fault, "failed to delete a partition that moved away; retrying");
                is_done = false;
            }
        }
        is_done
    }

    /// Returns the abandoned partitions for which this node has data or a running or starting
    /// replica.
    fn dropped(&self) -> BTreeSet<GroupId> {
        let replicas = &self.handles.replicas;
        let mut here: BTreeSet<GroupId> = self.recovered.lock().keys().copied().collect();
        here.extend(replicas.starting.lock().keys());
        here.extend(replicas.partitions().iter().map(|replica| replica.group.id()));
        here.retain(|group| self.handles.topology.was_dropped(*group));
        here
    }

    /// Stops this node's replica of a group, deletes all of its data and keys, and reports the
    /// deletion to the control group.
    async fn leave(&self, group: GroupId) -> std::io::Result<()> {
        let log = self.handles.topology.now().log(group);
        tracing::info!(partition = %group, "the partition is no longer assigned to this node; deleting its data");
        // Prevent the replica from being restarted during the deletion.
        self.handles.replicas.starting.lock().remove(&group);
        self.handles.replicas.ending.lock().insert(group);
        self.handles.replicas.end_replica(group).await;
        let store = self.handles.replicas.audit(group);
        self.handles.replicas.drop_replica(group);
        self.handles.replicas.backup.remove_backup_check(group);
        let mut identity = self.identity.lock().await;
        // Mark the replica as lost first. If the Raft group moves back to this node, the replica
        // then starts under a new id, even after a crash during the deletion.
        identity.lose(group);
        identity.save(&self.handles.env.disk).await?;
        drop(identity);
        nethical_env::pass(&*self.handles.env.clock, "leave.lost").await;
        self.handles.replicas.wal.forget_group(group);
        self.handles.replicas.wal.flush().await?;
        self.recovered.lock().remove(&group);
        self.snapshot_store(group, no_barrier()).forget().await?;
        match store {
            Some(store) => store.delete().await?,
            None => nethical_audit_store::remove(&*self.handles.env.disk, log).await?,
        }
        self.handles.reader.texts.remove_log(log).await?;
        self.handles.keys.ring_keys.forget(group).await?;
        // An earlier attempt may have removed files and then failed to sync the directories.
        super::sync_directories(&self.handles.env).await?;
        nethical_env::pass(&*self.handles.env.clock, "leave.deleted").await;
        if self.handles.topology.was_dropped(group) {
            sometimes!(true, "a node deleted an abandoned partition");
            return Ok(());
        }
        let wiped = Change::Wiped { group, node: self.handles.options.node };
        change(&self.handles.control, ChangeRulesV1::Topology(wiped))
            .await
            .map_err(|problem| std::io::Error::other(problem.detail))?;
        sometimes!(true, "a node deleted a partition that had moved away");
        Ok(())
    }
}
