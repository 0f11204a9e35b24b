//! Sets up (*opens*) a new partition. The new partition copies the control state (the cluster's
//! configuration) from a running partition, and then reports to the control group that it can serve
//! requests.
//!
//! After copying, the new partition must apply all control events that are newer than its copy.
//! These events are still available, because compaction drops only events that every running
//! partition has applied. Once the new partition has been added, compaction waits for it too.
//!
//! If all other partitions have been lost or deleted, the new partition derives its control state from
//! this node's view of the configuration instead.

use std::sync::Arc;

use bytes::Bytes;

use nethical_env::run_blocking;
use nethical_ledger::command::TransferV1;
use nethical_ledger::ledger::Ledger;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::{Change, Topology};

use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{call_leader, confirmed_local_leader};
use crate::runtime::rpc::LeaderResponse;
use crate::split::Splits;
use crate::split::copy::{self, TIMEOUT, retry_later_error};
use crate::split::messages::{PageResponseV1, RulesCopyRequestV1};

/// Loads the control state into the partition's ledger if necessary. Once the partition is able to
/// make decisions, reports to the control group that it is open.
pub(super) async fn open(
    splits: &Splits,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    topology: &Topology,
) -> Result<(), Problem> {
    let group = replica.group.id();
    if !replica.machine.lock().ledger.has_rules() {
        stage_rules(splits, replica, leader_state, topology).await?;
        nethical_env::pass(&*splits.env.clock, "split.staged").await;
        // The first partition of a home starts with all hash slots. The partitions of a home are
        // set up one at a time, so no other partition can open first and also claim the slots.
        let owns_slots = topology.home_of(group).is_some_and(|home| home.slots.is_empty());
        copy::apply(replica, leader_state, TransferV1::LoadRules { owns_slots }).await?;
    }
    if replica.machine.lock().ledger.subjects().ring().is_none() {
        return Err(retry_later_error("the partition has no key-encryption key yet"));
    }
    nethical_env::pass(&*splits.env.clock, "split.loaded").await;
    copy::report(splits, Change::PartitionOpened { group }).await?;
    sometimes!(true, "a new partition was opened");
    Ok(())
}

/// Copies the encoded control state from the first running partition that provides it.
async fn stage_rules(
    splits: &Splits,
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    topology: &Topology,
) -> Result<(), Problem> {
    let reader = replica.group.id();
    let view = splits.control.rules.view();
    if view.topology().is_some_and(|known| is_first_partition(known, reader)) {
        let encode = move || Ledger::rules_from(view.revision(), &view.current_facts()).to_bytes().ok();
        let rules = run_blocking(&*splits.env.blocking_pool, encode).await.flatten();
        let rules = rules.ok_or_else(|| retry_later_error("failed to encode the cluster's configuration"))?;
        return copy::stage_local(replica, leader_state, &rules).await;
    }

    let sources: Vec<GroupId> = topology.partitions().collect();
    for group in sources {
        let request = move |offset| RulesCopyRequestV1 { group, reader, offset };
        if let Ok(first) = call_leader(&splits.replicas, group, &request(0), TIMEOUT).await {
            return copy::stage(splits, replica, leader_state, group, first, request).await;
        }
    }
    Err(retry_later_error("no running partition provided a copy of the cluster's configuration"))
}

/// Returns `true` if no partition is open, and `group` is the oldest one that is being set up. The
/// others wait and copy its control state, so that all partitions agree on the counters of limits.
fn is_first_partition(topology: &Topology, group: GroupId) -> bool {
    let oldest = topology.groups.iter().map(|placement| placement.group).find(|group| group.is_partition());
    topology.partitions().next().is_none() && oldest == Some(group)
}

impl RulesCopyRequestV1 {
    /// Returns a page of the control state as it was when the first page was requested.
    pub(crate) async fn handle(self, splits: Arc<Splits>, _: NodeId) -> PageResponseV1 {
        let rules = match self.offset {
            0 => copy_rules(&splits, self.group).await?,
            _ => splits.copies.lock().remove(&self.reader).ok_or_else(|| {
                retry_later_error("cannot continue sending the configuration: it is no longer cached")
            })?,
        };
        let page = copy::page_of(&rules, self.offset);
        let topology = splits.topology.now();
        let mut copies = splits.copies.lock();
        copies.retain(|reader, _| topology.placement(*reader).is_some_and(|placement| !placement.is_open));
        if self.offset.saturating_add(page.bytes.len() as u64) < page.total {
            copies.insert(self.reader, rules);
        }
        Ok(page)
    }
}

/// Encodes the control state in a partition's ledger, after a quorum has confirmed this node as the
/// partition's leader.
async fn copy_rules(splits: &Splits, group: GroupId) -> LeaderResponse<Bytes> {
    let (replica, _) = confirmed_local_leader(&splits.replicas, group, TIMEOUT).await?;
    let rules = replica.machine.lock().ledger.rules();
    if !rules.has_rules() {
        return Err(retry_later_error("the partition has not received the cluster's configuration yet").into());
    }
    let encoded = run_blocking(&*splits.env.blocking_pool, move || rules.to_bytes().ok()).await;
    Ok(encoded.flatten().ok_or_else(|| retry_later_error("failed to encode the cluster's configuration"))?.into())
}
