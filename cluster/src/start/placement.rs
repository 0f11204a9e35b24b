//! Starts and ends this node's replicas as the topology changes.
//!
//! A group that is wanted here gets a replica, which joins like one that was lost. A group that has
//! settled on other nodes is deleted here, and this is reported: until then, erasures still ask
//! this node for its keys. A partition that was dropped before it opened is deleted too.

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

/// Seconds for which a starting node tries one kind of addresses.
const ADDRESS_SWITCH_S: u64 = 4;
/// Interval after which unfinished steps are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Describes the difference if a node is configured for another region or zone than it joined in.
fn changed_place(options: &Options, topology: &Topology) -> Option<String> {
    let configured = options.own()?;
    let known = topology.member(options.node)?;
    let known = RingNode { node: known.node, region: known.region.clone(), zone: known.zone.clone() };
    (known != *configured).then(|| {
        let configured = configured.place();
        let known = known.place();
        format!("this node is in {configured} by its configuration, but joined in {known}: invite a new node there")
    })
}

impl Starter {
    /// Starts replicas of all groups that this node should have and does not have yet.
    pub(super) fn start_placed(self: &Arc<Self>) {
        let own = self.handles.options.node;
        let topology = self.handles.topology.now();
        for placement in &topology.groups {
            let group = placement.group;
            // A former node only goes on with what it has. If it has deleted that, it has no vote.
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

    /// Follows the topology until the node stops: keeps a copy on disk, tells the transport who is
    /// a member, and starts and ends replicas.
    pub(super) async fn follow_topology(self: Arc<Self>) {
        let mut changes = self.handles.topology.subscribe();
        let mut saved = changes.borrow().epoch;
        loop {
            let now = changes.borrow_and_update().clone();
            if now.epoch != saved {
                match topology::save(&self.handles.env.disk, &now).await {
                    Ok(()) => saved = now.epoch,
                    Err(error) => tracing::warn!(%error, "the topology is not kept on disk yet"),
                }
            }
            let env = &self.handles.env;
            let is_current = self.handles.topology.is_current();
            // All addresses may have changed while this node was down. Tries those in its
            // configuration in turn with those that it knew.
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
            // The sender lives as long as the node, so only a change or the time ends the wait.
            if is_done && saved == now.epoch && is_current {
                let _ = changed.await;
            } else {
                let _ = timeout(&*self.handles.env.clock, RETRY_INTERVAL, changed).await;
            }
        }
    }

    /// Ends this node, because it is not a member any more.
    async fn end_membership(&self) {
        if let Err(error) = self.handles.signer.seeds.destroy(|_, _| true, |_, _| true).await {
            tracing::error!(%error, "signing seeds are still on this node's disk: destroy it");
        }
        let has_data = !self.recovered.lock().is_empty() || !self.handles.replicas.replicas().is_empty();
        let refusal = if has_data { Refusal::Removed } else { Refusal::Left };
        self.handles.membership.refusal.send_replace(Some(refusal));
    }

    /// Deletes the groups that have settled on other nodes or were dropped. Returns false if one
    /// must be tried again.
    async fn leave_settled(&self, topology: &Topology) -> bool {
        let own = self.handles.options.node;
        let mut is_done = true;
        let is_early = probe::planted("moved-away-too-early");
        // A replica that began on an old topology may belong nowhere.
        let is_stray = |one: &Placement| {
            let is_holder = one.holders().any(|holder| holder == own);
            !is_holder && self.handles.topology.is_current() && self.handles.replicas.replica(one.group).is_some()
        };
        let moved = |one: &&Placement| ((one.is_settled || is_early) && one.former.contains(&own)) || is_stray(one);
        let gone: Vec<GroupId> =
            topology.groups.iter().filter(moved).map(|placement| placement.group).chain(self.dropped()).collect();
        for group in gone {
            // A replica that is just starting would run on without its data. Its start ends soon.
            if self.handles.replicas.starting.lock().contains_key(&group) {
                is_done = false;
                continue;
            }
            let left = self.leave(group).await;
            self.handles.replicas.ending.lock().remove(&group);
            if let Err(fault) = left {
                tracing::warn!(partition = %group, %fault, "a partition that has moved away is deleted later");
                is_done = false;
            }
        }
        is_done
    }

    /// The dropped partitions of which this node has something, or is starting a replica.
    fn dropped(&self) -> BTreeSet<GroupId> {
        let replicas = &self.handles.replicas;
        let mut here: BTreeSet<GroupId> = self.recovered.lock().keys().copied().collect();
        here.extend(replicas.starting.lock().keys());
        here.extend(replicas.partitions().iter().map(|replica| replica.group.id()));
        here.retain(|group| self.handles.topology.was_dropped(*group));
        here
    }

    /// Ends this node's replica of a group, deletes all its data and keys, and reports it.
    async fn leave(&self, group: GroupId) -> std::io::Result<()> {
        let log = self.handles.topology.now().log(group);
        tracing::info!(partition = %group, "the partition is not wanted here any more: its data is deleted");
        // Nobody may start the replica again meanwhile.
        self.handles.replicas.starting.lock().remove(&group);
        self.handles.replicas.ending.lock().insert(group);
        self.handles.replicas.end_replica(group).await;
        let store = self.handles.replicas.audit(group);
        self.handles.replicas.drop_replica(group);
        self.handles.replicas.backup.remove_backup_check(group);
        let mut identity = self.identity.lock().await;
        // If the group returns, it begins a new incarnation here, also after a crash halfway.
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
        // An earlier attempt may have removed files, and failed to sync that.
        super::sync_directories(&self.handles.env).await?;
        nethical_env::pass(&*self.handles.env.clock, "leave.deleted").await;
        if self.handles.topology.was_dropped(group) {
            sometimes!(true, "a node deleted a partition that was given up");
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
