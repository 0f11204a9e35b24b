//! Creates or fetches the *bootstrap record*, which contains the cluster's id and initial members.
//! Once the cluster runs, this module also records on the node that it belongs to that cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, join3};

use nethical_protocol::ids::NodeId;

use crate::membership::messages::{BootstrapRequestV1, BootstrapResponseV1};
use crate::membership::{Membership, first_homes, removal};
use crate::replicas::leaders::known_peers;
use crate::runtime::bootstrap::{self, BootstrapRecordV1, Refusal};

/// Timeout for fetching the bootstrap record from a peer.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Obtains the bootstrap record from a peer, or creates it if the cluster is new.
///
/// Returns once the record has been applied, or has been found to contradict this node's
/// configuration.
pub async fn learn(membership: Arc<Membership>) {
    let clock = membership.env.clock.clone();
    let mut told_at = clock.now();
    while membership.topology.bootstrap_record().is_none() {
        if clock.now() > told_at + Duration::from_secs(10)
            && let Err(why) = membership.check_bootstrap()
        {
            told_at = clock.now();
            tracing::warn!("{why}");
        }
        let found = match find_bootstrap(&membership).await {
            Ok(found) => found,
            Err(refusal) => return drop(membership.refusal.send_replace(Some(refusal))),
        };
        if let Some(response) = found {
            match membership.learn(response).await {
                Ok(()) => return,
                Err(Refusal::Disk(why)) => {
                    tracing::error!(why, "failed to save the cluster's bootstrap record to disk; retrying");
                    clock.sleep(Duration::from_secs(2)).await;
                }
                Err(refusal) => return drop(membership.refusal.send_replace(Some(refusal))),
            }
        }
        clock.sleep(Duration::from_millis(50)).await;
    }
}

/// Records in the data directory and in the keyring that this node is part of a running cluster.
pub async fn remember(membership: Arc<Membership>) {
    membership.topology.bootstrapped().await;
    // Do not store the cluster id until the control group has sent a topology. A response from the
    // control group proves that the data directory belongs to this cluster. Without this wait, a
    // node that started with another cluster's data directory would write the wrong id to a new
    // keyring.
    membership.topology.current().await;
    join3(end_permission(&membership), confirm_record(&membership), store_cluster_id(&membership)).await;
}

/// Deletes the permission to create the cluster, retrying until it succeeds.
async fn end_permission(membership: &Membership) {
    while let Err(error) = membership.end_permission_to_create().await {
        tracing::warn!(%error, "failed to delete the list of initial members; retrying");
        membership.env.clock.sleep(Duration::from_secs(5)).await;
    }
}

/// Writes the second copy of the bootstrap record, retrying until it succeeds.
async fn confirm_record(membership: &Membership) {
    let Some(record) = membership.topology.bootstrap_record() else { return };
    while let Err(error) = bootstrap::confirm(&*membership.env.disk, &record).await {
        tracing::warn!(%error, "failed to save a second copy of the bootstrap record; retrying");
        membership.env.clock.sleep(Duration::from_secs(5)).await;
    }
}

/// Stores the cluster id in the keyring file, retrying until it succeeds.
///
/// The stored id matters if this node later loses its data directory. The node then refuses to
/// bootstrap a second cluster, or to start with another cluster's data directory.
async fn store_cluster_id(membership: &Membership) {
    let (None, Some(&cluster_id)) = (membership.keyring.now().cluster_id, membership.cluster_id.get()) else { return };
    // Once the keyring contains the cluster id, this node never creates the cluster's initial Raft
    // groups again. Flush its replicas of those groups to disk first. Otherwise, a crash could
    // leave the node with the id but without the replicas.
    let has_started = || {
        let is_missing =
            |group| membership.topology.is_stable_on_node(group) && membership.replicas.replica(group).is_none();
        !membership.topology.groups().any(is_missing) && membership.replicas.starting().is_empty()
    };
    while !has_started() || membership.replicas.wal.flush().await.is_err() {
        membership.env.clock.sleep(Duration::from_millis(20)).await;
    }
    while let Err(error) = membership.env.keyring.set_cluster_id(cluster_id).await {
        tracing::warn!(%error, "failed to store the cluster id in the keyring; retrying");
        membership.env.clock.sleep(Duration::from_secs(5)).await;
    }
}

/// Returns a peer's bootstrap record. If no peer sends one and this node may create the cluster,
/// returns the record from the restored backup, or a new record with a random cluster id.
async fn find_bootstrap(membership: &Membership) -> Result<Option<BootstrapResponseV1>, Refusal> {
    if let Some(known) = ask_bootstrap(membership).await {
        return Ok(has_own_topology(membership, &known.record).await.then_some(known));
    }
    let Some(members) = first_homes::pending_members(membership) else { return Ok(None) };
    let created = |record| BootstrapResponseV1 { record, is_new_cluster: true };
    if membership.options.restored.is_some() {
        return Ok(membership.replicas.backup.restored_record.get().cloned().map(created));
    }

    let Some(topology) = first_homes::plan(membership, &members).await? else { return Ok(None) };
    let mut cluster_id = [0; 32];
    membership.env.scope.fill(&mut cluster_id);
    Ok(Some(created(BootstrapRecordV1::of(&membership.options, topology, cluster_id))))
}

/// Fetches the topology for a node that joined after the bootstrap, and returns `false` if that failed.
///
/// Such a node must not use the topology in the record. It would trust the initial members at their first
/// addresses, although one of them may have been removed because it was compromised.
async fn has_own_topology(membership: &Membership, record: &BootstrapRecordV1) -> bool {
    // Peers send their topology only to a node with the cluster id, which a node receives when it joins.
    if record.topology.member(membership.options.node).is_some() || membership.cluster_id.get().is_none() {
        return true;
    }
    removal::poll(membership, &membership.topology.now()).await;
    membership.topology.now().epoch > record.topology.epoch
}

/// Asks all peers for the record. Prefers the response of a peer whose cluster is already running.
async fn ask_bootstrap(membership: &Membership) -> Option<BootstrapResponseV1> {
    let peers: Vec<NodeId> = known_peers(&membership.replicas).into_iter().collect();
    let asked = peers.iter().map(|peer| membership.rpc.call(*peer, &BootstrapRequestV1 {}, RECORD_TIMEOUT));
    let responses = join_all(asked).await;

    let responders = peers.iter().zip(&responses).filter(|(_, response)| response.is_ok());
    *membership.bootstrap_responders.lock() = responders.map(|(peer, _)| *peer).collect();
    let records = responses.into_iter().filter_map(|response| response.ok().flatten().flatten());
    records.min_by_key(|response| response.is_new_cluster)
}
