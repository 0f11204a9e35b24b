//! The bootstrap record with everything that all nodes of a cluster must agree on. Detects
//! configurations that contradict it.
//!
//! The first leader of the meta group writes the record once. Every node keeps a copy in its data
//! directory, so that it can refuse a wrong configuration before it starts anything. The members'
//! addresses are not in the record, because they may change.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use nethical_audit::keys::Keyring;
use nethical_env::Disk;
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::sometimes;
use nethical_protocol::topology::Topology;

use crate::runtime::identity::{Identity, short};
use crate::runtime::message::message;
use crate::runtime::options::Options;
use crate::runtime::state_file::StateFile;

const FILE: StateFile = StateFile { name: "bootstrap", kind: 108 };

message! {
    /// The bootstrap record.
    struct BootstrapRecordV1 {
        /// Name of the cluster.
        pub cluster: String,
        /// The first members, homes and placements.
        pub topology: Topology,
        /// Id of the cluster: random, and made by the leader that writes this record.
        pub cluster_id: [u8; 32],
    }
}

impl BootstrapRecordV1 {
    /// Creates the record from a node's options and the planned topology.
    pub fn of(options: &Options, mut topology: Topology, cluster_id: [u8; 32]) -> Self {
        topology.members.iter_mut().for_each(|member| member.addresses = Default::default());
        Self { cluster: options.cluster.clone(), topology, cluster_id }
    }
}

/// Reasons for a node not to run with its configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The configuration contradicts the bootstrap record. Describes the difference and the
    /// solution.
    #[error("{0}")]
    Differs(String),
    /// The node has left its cluster.
    #[error("this node has left its cluster, and its id is never used again")]
    Left,
    /// The node was removed from its cluster while it was away.
    #[error(
        "this node was removed from its cluster while it was away, and its id is never used again. Its data directory still has records: delete it"
    )]
    Removed,
    /// The data directory cannot be read or written.
    #[error("the data directory: {0}")]
    Disk(String),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Disk(error.to_string())
    }
}

/// Compares a node's options with its data directory. Returns the bootstrap record if the directory
/// has a copy.
pub async fn fit(disk: &dyn Disk, options: &Options) -> Result<Option<BootstrapRecordV1>, Refusal> {
    let record = read(disk).await?;
    let mut differences = record.as_ref().map(|record| differences(record, options)).unwrap_or_default();
    if let Some(Identity { node, cluster, .. }) = Identity::read(disk).await? {
        if node != options.node {
            let configured = options.node;
            differences
                .push(format!("node.id is {configured} in the configuration, but the data directory is node {node}'s"));
        }
        if record.is_none() && cluster != options.cluster {
            differences.push(changed("cluster.name", &options.cluster, &cluster));
        }
    }
    refuse(&differences)?;
    Ok(record)
}

/// Returns the id of the node's cluster, if its keyring or its data directory knows it. Fails if
/// the two belong to different clusters, whatever their names. Changes nothing. Comes after
/// [`fit`], which tells a wrong name more clearly.
pub async fn check_cluster(disk: &dyn Disk, keyring: &Keyring) -> Result<Option<[u8; 32]>, Refusal> {
    let owner = Identity::read(disk).await?;
    let record = read(disk).await?.map(|record| record.cluster_id);
    let found = owner.as_ref().and_then(|owner| owner.cluster_id).or(record);
    let why = match (owner, found, keyring.cluster_id) {
        (_, Some(found), Some(own)) if found != own => {
            format!("belongs to cluster {}, but the keyring is of cluster {}", short(&found), short(&own))
        }
        (Some(owner), ..) if owner.keyring_id != keyring.id => "was written with another keyring's keys".to_owned(),
        // The keyring gets the id after the data directory, or a new data directory gets it first.
        (Some(_), None, Some(own)) => {
            format!("is left from an unfinished bootstrap, but the keyring is of cluster {}", short(&own))
        }
        _ => return Ok(found.or(keyring.cluster_id)),
    };
    sometimes!(true, "a node refused another cluster's disk");
    let name = &keyring.cluster;
    Err(Refusal::Differs(format!(
        "the data directory {why} (both are called {name:?}): this is another cluster's disk. Nothing was changed"
    )))
}

/// Fails if there is any difference.
pub fn refuse(differences: &[String]) -> Result<(), Refusal> {
    let details = differences.join("; ");
    let advice = "This cannot be changed after bootstrap: with the former configuration the node goes on";
    if differences.is_empty() { Ok(()) } else { Err(Refusal::Differs(format!("{details}. {advice}"))) }
}

/// Describes the differences between configuration and record.
pub fn differences(record: &BootstrapRecordV1, options: &Options) -> Vec<String> {
    let mut found = Vec::new();
    if record.cluster != options.cluster {
        found.push(changed("cluster.name", &options.cluster, &record.cluster));
    }
    if let Some(restored) = options.restored.filter(|restored| *restored != record.cluster_id) {
        found.push(changed("cluster.restored", short(&restored), short(&record.cluster_id)));
    }
    if options.joins {
        // This node lists the members of the time when it was invited.
        return found;
    }
    if record.topology.replicas != options.replicas as u32 {
        found.push(changed("cluster.replicas", options.replicas, record.topology.replicas));
    }
    let places = |nodes: &[RingNode]| -> BTreeMap<NodeId, String> {
        nodes.iter().map(|node| (node.node, node.place())).collect()
    };
    let initial_members = places(&record.topology.ring());
    let members = places(&options.nodes);
    for (node, region) in &members {
        match initial_members.get(node) {
            None => found.push(format!(
                "node {node} ({region}) is in the configuration, but was not there when the cluster was bootstrapped"
            )),
            Some(former) if former != region => {
                found.push(changed(&format!("the place of node {node}"), region, former));
            }
            Some(_) => {}
        }
    }
    for (node, region) in initial_members.iter().filter(|(node, _)| !members.contains_key(node)) {
        found.push(format!(
            "node {node} ({region}) was there when the cluster was bootstrapped, but is not in the configuration"
        ));
    }
    found
}

/// Describes the difference if the record is of another cluster than the one that this node knows.
pub fn bootstrap_mismatch(record: &BootstrapRecordV1, cluster_id: Option<&[u8; 32]>) -> Option<String> {
    let own = short(cluster_id.filter(|own| **own != record.cluster_id)?);
    let bootstrapped = short(&record.cluster_id);
    Some(format!("the cluster's id is {own} on this node, but was {bootstrapped} when the cluster was bootstrapped"))
}

fn changed(what: &str, configured: impl std::fmt::Display, bootstrapped: impl std::fmt::Display) -> String {
    format!("{what} is {configured} in the configuration, but was {bootstrapped} when the cluster was bootstrapped")
}

/// Reads this node's copy. A damaged copy counts as missing, and the node fetches the record again.
pub(crate) async fn read(disk: &dyn Disk) -> io::Result<Option<BootstrapRecordV1>> {
    let Some(record) = FILE.read::<BootstrapRecordV1>(disk).await? else { return Ok(None) };
    Ok(record.inspect_err(|error| tracing::warn!(%error, "the copy of the bootstrap record is damaged")).ok())
}

/// Saves this node's copy durably.
pub async fn save(disk: &Arc<dyn Disk>, record: &BootstrapRecordV1) -> io::Result<()> {
    FILE.write(&**disk, record).await
}

#[cfg(test)]
#[path = "bootstrap_tests.rs"]
mod tests;
