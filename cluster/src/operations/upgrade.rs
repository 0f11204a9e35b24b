//! Finalizes a rolling upgrade, by raising the [cluster version](nethical_protocol::version).

use std::sync::Arc;

use nethical_protocol::api::{FinalizeUpgrade, UpgradeStatus};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;
use nethical_protocol::topology::Change;
use nethical_protocol::version::{ClusterVersion, VersionRange};

use crate::control::state::invalid;
use crate::replicas::checksums::Checksums;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::change::commit;
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::replicas::leaders::CALL_TIMEOUT;
use crate::runtime::api::Handlers;
use crate::runtime::message::message;
use crate::runtime::rpc::rpcs;
use crate::runtime::saved_version;

/// The handles that finalizing an upgrade needs.
pub struct Upgrades {
    pub(crate) control: Arc<ControlClient>,
    pub(crate) checksums: Arc<Checksums>,
}

message! {
    /// Asks a node about its binary, and how far it has moved to a cluster version.
    struct VersionRequestV1 {
        /// The active cluster version.
        pub version: ClusterVersion,
    }

    /// A node's progress in an upgrade.
    struct VersionResponseV1 {
        /// The cluster versions that the running binary supports.
        pub supported: VersionRange,
        /// Describes the node's data that still has an older version.
        pub pending: Vec<String>,
    }
}

rpcs! {
    Upgrades;
    222: VersionRequestV1 => VersionResponseV1;
}

/// Registers the API handler that finalizes an upgrade.
pub fn register(upgrades: &Arc<Upgrades>, handlers: &mut Handlers) {
    handlers
        .for_feature(upgrades)
        .on(|upgrades, caller, FinalizeUpgrade { body }| finalize(upgrades, caller, body.dry_run));
}

impl VersionRequestV1 {
    /// Lists this node's data that does not have the active version yet.
    async fn handle(self, upgrades: Arc<Upgrades>, _: NodeId) -> VersionResponseV1 {
        let ControlClient { env, options, replicas, .. } = &*upgrades.control;
        let node = options.node;
        let mut pending = Vec::new();
        if saved_version::read(&*env.disk).await.ok().flatten().unwrap_or_default() < self.version {
            pending.push(format!("the data directory of node {node}"));
        }
        for group in replicas.replicas() {
            let id = group.id();
            let Some(applied) = replicas.version(id) else { continue };
            if applied.get() < self.version || applied.is_newer_than_snapshot(group.progress().snapshot_index) {
                pending.push(format!("the snapshot of partition {id} on node {node}"));
            }
            if replicas
                .backup
                .progress(id)
                .is_some_and(|backup| !backup.is_excluded && backup.base_version < self.version)
            {
                pending.push(format!("the backup of partition {id}"));
            }
        }
        VersionResponseV1 { supported: options.release.versions, pending }
    }
}

/// Raises the cluster version by one, if every member supports that version and the replicas'
/// checksums agree. If no member supports a newer version, only reports the data that is still being
/// converted.
async fn finalize(upgrades: Arc<Upgrades>, caller: Arc<Caller>, dry_run: bool) -> Result<UpgradeStatus, Problem> {
    let topology = upgrades.control.topology.latest();
    let nodes = query_versions(&upgrades, topology.version).await?;
    if nodes.iter().all(|(_, node)| node.supported.newest <= topology.version) {
        return Ok(UpgradeStatus { version: topology.version, unchanged: true, pending: pending_items(nodes) });
    }

    // The topology may not show yet that a node has been rolled back.
    let version = topology.version.next();
    if let Some((node, _)) = nodes.iter().find(|(_, node)| !node.supported.contains(version)) {
        return Err(invalid(format!("node {node} does not support cluster version {version}; upgrade or remove it")));
    }
    let change = Change::Finalized(version);
    topology.check(&change).map_err(invalid)?;
    if let Some(problem) = upgrades.checksums.compare_all().await.iter().find_map(|group| group.problem()) {
        return Err(invalid(format!("{problem}; run `nethical cluster checksum`")));
    }
    if dry_run {
        return Ok(UpgradeStatus { version, unchanged: false, pending: Vec::new() });
    }

    commit(upgrades.control.clone(), caller, ControlChangeV1::Topology(change)).await?;
    sometimes!(true, "an upgrade was finalized");
    let pending = query_versions(&upgrades, version).await.map_or_else(|problem| vec![problem.detail], pending_items);
    Ok(UpgradeStatus { version, unchanged: false, pending })
}

/// Asks every member about its version. Fails if one does not respond, because an operator may be
/// rolling it back.
async fn query_versions(
    upgrades: &Upgrades,
    version: ClusterVersion,
) -> Result<Vec<(NodeId, VersionResponseV1)>, Problem> {
    let responses = upgrades.control.rpc.call_all(&VersionRequestV1 { version }, CALL_TIMEOUT).await;
    let unreachable = |node| invalid(format!("node {node} is unreachable; start it or remove it"));
    responses.into_iter().map(|(node, response)| Ok((node, response.ok_or_else(|| unreachable(node))?))).collect()
}

fn pending_items(nodes: Vec<(NodeId, VersionResponseV1)>) -> Vec<String> {
    nodes.into_iter().flat_map(|(_, node)| node.pending).collect()
}
