//! Finds all agents with records of tenants that have ended, and has their keys destroyed.
//!
//! The control group's leader asks the leader of every partition in the tenant's homes. A partition
//! answers only once it decides nothing for the tenant any more, so the list is complete when all
//! logs were read to their ends. A new leader begins again; agents that were found before are not
//! listed twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_audit::filter::Filter;
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::search::{Order, Search};
use nethical_ledger::subject::SubjectId;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, NodeId};
use nethical_protocol::sometimes;

use crate::control::change::change;
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{call_leader, confirmed_local_leader, local_control_leader};
use crate::rules::ControlCommandV1;
use crate::rules::ended::{DeletedTenant, TenantErasedV1};
use crate::runtime::message::message;
use crate::runtime::rpc::{LeaderError, leader_responses};
use crate::tenants::Tenants;

/// Interval between two looks for ended tenants.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for a partition's leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of records looked at for one answer.
const RECORDS_MAX: usize = 1_000;
/// Maximum bytes of these records.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of agents in one change. Partitions take many changes at once.
const AGENTS_MAX: usize = 256;

message! {
    /// Asks which agents of an ended tenant have records that can still be decrypted.
    struct AgentsLeftRequestV1 {
        /// The group.
        pub group: GroupId,
        /// Keyed id of the tenant.
        pub tenant: KeyedId,
        /// Revision that ended it.
        pub ended: ControlRevision,
        /// First leaf to look at.
        pub from: u64,
    }
}

leader_responses! {
    /// Agents, first leaf that was not looked at, and whether that was the whole log.
    AgentsLeftResponseV1 = (Vec<KeyedId>, u64, bool);
}

/// First leaf that is still to be searched, by the revision that ended a tenant and by partition. A
/// search continues there, because an offloaded segment may take longer than one call.
type Cursors = BTreeMap<(ControlRevision, GroupId), u64>;

/// Completes the ends of tenants while this node leads the control group. Runs until the node
/// stops.
pub async fn run(tenants: Arc<Tenants>) {
    let mut cursors = Cursors::new();
    loop {
        tenants.env.clock.tick(POLL_INTERVAL).await;
        if local_control_leader(&tenants.replicas).is_none() {
            continue;
        }
        let view = tenants.rules.view();
        // Every partition that was open at one of these ends must be asked.
        view.topology().into_iter().for_each(|topology| tenants.topology.learn(topology));
        cursors.retain(|(ended, _), _| view.ended().all().any(|one| one.revision == *ended && one.last.is_none()));
        for ending in view.ended().all().filter(|ending| ending.last.is_none()) {
            if let Err(problem) = complete(&tenants, ending, &mut cursors).await {
                tracing::debug!(tenant = ending.event.tenant, %problem, "a tenant's records are given up later");
            }
        }
    }
}

async fn complete(tenants: &Arc<Tenants>, ending: &DeletedTenant, cursors: &mut Cursors) -> Result<(), Problem> {
    let partitions = tenants.rules.view().partitions_with_records(&tenants.topology.now(), &ending.event.tenant);
    // A partition that is down must not keep the keys in the others alive.
    let mut result = Ok(());
    for group in partitions {
        let from = cursors.entry((ending.revision, group)).or_default();
        result = result.and(give_up_agents_of(tenants, ending, group, from).await);
    }
    result?;
    give_up(tenants, ending, Vec::new(), true).await?;
    sometimes!(true, "all agents of an ended tenant were found");
    Ok(())
}

async fn give_up_agents_of(
    tenants: &Arc<Tenants>,
    ending: &DeletedTenant,
    group: GroupId,
    from: &mut u64,
) -> Result<(), Problem> {
    loop {
        let request = AgentsLeftRequestV1 { group, tenant: ending.event.id, ended: ending.revision, from: *from };
        let (agents, reached, is_end) = call_leader(&tenants.replicas, group, &request, TIMEOUT).await?;
        for part in agents.chunks(AGENTS_MAX) {
            give_up(tenants, ending, part.to_vec(), false).await?;
        }
        if is_end {
            return Ok(());
        }
        *from = reached;
    }
}

async fn give_up(
    tenants: &Arc<Tenants>,
    ending: &DeletedTenant,
    agents: Vec<KeyedId>,
    is_last: bool,
) -> Result<(), Problem> {
    let tenant = ending.event.tenant.clone();
    let id = ending.event.id;
    let part = TenantErasedV1 { tenant, id, agents, is_last };
    change(&tenants.control, ControlCommandV1::EraseTenant(part)).await.map(drop)
}

impl AgentsLeftRequestV1 {
    /// Lists agents of an ended tenant whose keys still exist, if this node leads the group.
    pub(crate) async fn handle(self, tenants: Arc<Tenants>, _: NodeId) -> AgentsLeftResponseV1 {
        let (replica, _) = confirmed_local_leader(&tenants.replicas, self.group, TIMEOUT).await?;
        if replica.machine.lock().ledger.control_revision() < self.ended {
            return Err(retry_later_error());
        }
        left(&tenants, &replica, &self).await
    }
}

/// The group may still decide for the tenant, or its records cannot be read now.
fn retry_later_error() -> LeaderError {
    Problem::new(Code::NotReady, "a partition cannot tell yet which agents it has").into()
}

async fn left(tenants: &Tenants, replica: &PartitionReplica, request: &AgentsLeftRequestV1) -> AgentsLeftResponseV1 {
    let filter = Filter { tenant: Some(request.tenant), ..Filter::default() };
    let from = Some(request.from);
    let order = Order::Ascending;
    let search = Search { filter, order, from, limit: RECORDS_MAX, bytes_max: BYTES_MAX };
    let Ok(found) = replica.store.search(&tenants.reader.index_cache, &search).await else {
        return Err(retry_later_error());
    };
    let mut agents = BTreeSet::new();
    for hit in &found.hits {
        let Ok(leaf) = LeafV1::decode(&hit.leaf) else { return Err(retry_later_error()) };
        agents.extend(leaf.event.agent().map(|(_, _, agent)| agent));
    }
    let machine = replica.machine.lock();
    let has_key = |agent: &KeyedId| {
        let id = SubjectId { tenant: request.tenant, subject: *agent };
        machine.ledger.subjects().key(&id).1.is_some()
    };
    let agents = agents.into_iter().filter(has_key).collect();
    Ok((agents, found.reached, found.is_end))
}
