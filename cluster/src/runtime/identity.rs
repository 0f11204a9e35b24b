//! The node and the cluster to which a data directory belongs, and the ids of this node's replicas,
//! in a file with a checksum. A replica that must be replaced begins a new *life* with a new
//! number. The file is saved before a life begins.
//!
//! Two clusters may have the same name, but never the same id ([`Keyring::cluster_id`]). A node on
//! the disk of another cluster would overwrite acknowledged decisions with that cluster's log.
//!
//! A replica that lost acknowledged entries never returns under its old id (ARCHITECTURE 5); its
//! next life gets the next number. If a node has no identity file but its peers know the node, it
//! has lost everything.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rkyv::rancor::Error;

use nethical_audit::keys::Keyring;
use nethical_env::Disk;
use nethical_protocol::ids::{GroupId, NodeId, ReplicaId};
use nethical_protocol::{frame, probe};

const KIND_WITHOUT_ID: u16 = 61;
const KIND_IDENTITY: u16 = 107;
const DIR: &str = "state";
const NAME: &str = "identity";

/// Id of a cluster in files from older releases, which have none.
pub const UNKNOWN: [u8; 32] = [0; 32];

/// First version of the file's content, and part of the second.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct IdentityV1 {
    node: u64,
    cluster: String,
    lives: Vec<(u32, u16)>,
    lost: Vec<u32>,
}

/// Content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct IdentityV2 {
    of_node: IdentityV1,
    /// [`UNKNOWN`] if the file has the first version.
    cluster_id: [u8; 32],
}

/// The node and the cluster to which a data directory belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The node.
    pub node: NodeId,
    /// Name of the cluster.
    pub cluster: String,
    /// Id of the cluster, or [`UNKNOWN`].
    pub cluster_id: [u8; 32],
}

/// Identity of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    node: NodeId,
    cluster: String,
    cluster_id: [u8; 32],
    lives: BTreeMap<GroupId, u16>,
    lost: BTreeSet<GroupId>,
}

async fn read(disk: &dyn Disk) -> io::Result<Option<IdentityV2>> {
    if !disk.list(DIR).await?.iter().any(|name| name == NAME) {
        return Ok(None);
    }
    let bytes = nethical_env::read_all(disk, &format!("{DIR}/{NAME}")).await?;
    let (header, body, _) = frame::decode(&bytes).map_err(|error| bad(error.to_string()))?;
    let found = match header.kind {
        KIND_IDENTITY => rkyv::from_bytes::<IdentityV2, Error>(body),
        KIND_WITHOUT_ID => {
            rkyv::from_bytes::<IdentityV1, Error>(body).map(|of_node| IdentityV2 { of_node, cluster_id: UNKNOWN })
        }
        kind => return Err(bad(format!("frame kind {kind}"))),
    };
    found.map(Some).map_err(|error| bad(error.to_string()))
}

fn bad(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{DIR}/{NAME}: {why}"))
}

/// Beginning of a cluster's id, for people.
pub fn short(cluster_id: &[u8; 32]) -> String {
    format!("{}…", hex::encode(&cluster_id[..4]))
}

/// Says that a data directory belongs to a cluster with this id, and not to the keyring's. `None`
/// if it is the same one, or if the directory does not say.
pub fn another_cluster(cluster_id: &[u8; 32], keyring: &Keyring) -> Option<String> {
    let (found, own, name) = (short(cluster_id), short(&keyring.cluster_id), &keyring.cluster);
    let is_other = *cluster_id != UNKNOWN && *cluster_id != keyring.cluster_id;
    is_other.then(|| {
        format!(
            "the data directory belongs to cluster {found}, but the keyring is of cluster {own} (both are called {name:?}): this is another cluster's disk. Nothing was changed"
        )
    })
}

/// Replica id from the node and the number of the replica's life.
pub fn replica_id(node: NodeId, life: u16) -> ReplicaId {
    ReplicaId(node.0 << 16 | u64::from(life))
}

/// Number of the life in a replica id.
pub fn life_of(replica: u64) -> u16 {
    (replica & 0xffff) as u16
}

impl Identity {
    /// Owner of a data directory. `None` if the directory is new.
    pub async fn owner(disk: &dyn Disk) -> io::Result<Option<Owner>> {
        let owner = |IdentityV2 { of_node, cluster_id }: IdentityV2| Owner {
            node: NodeId(of_node.node),
            cluster: of_node.cluster,
            cluster_id,
        };
        Ok(read(disk).await?.map(owner))
    }

    /// Reads the file of a node in the keyring's cluster. Returns a new identity if there is none.
    /// Adds the cluster's id to a file without one, durably. Fails if the file is damaged or if it
    /// belongs to another node or cluster.
    pub async fn load(disk: &Arc<dyn Disk>, node: NodeId, keyring: &Keyring) -> io::Result<Self> {
        let (cluster, cluster_id) = (keyring.cluster.clone(), keyring.cluster_id);
        let fresh = Self { node, cluster, cluster_id, lives: BTreeMap::new(), lost: BTreeSet::new() };
        let Some(IdentityV2 { of_node: found, cluster_id }) = read(&**disk).await? else { return Ok(fresh) };
        if (found.node, &found.cluster) != (node.0, &fresh.cluster) {
            return Err(bad(format!("the data is of node {} in cluster {:?}", found.node, found.cluster)));
        }
        if let Some(why) = another_cluster(&cluster_id, keyring) {
            return Err(bad(why));
        }
        let lives = found.lives.into_iter().map(|(group, life)| (GroupId(group), life)).collect();
        let identity = Self { lives, lost: found.lost.into_iter().map(GroupId).collect(), ..fresh };
        if cluster_id == UNKNOWN {
            identity.save(disk).await?;
        }
        Ok(identity)
    }

    /// This node's replica of a group, if it has begun a life.
    pub fn replica(&self, group: GroupId) -> Option<ReplicaId> {
        self.lives.get(&group).map(|life| replica_id(self.node, *life))
    }

    /// True if the replica has lost acknowledged entries.
    pub fn is_lost(&self, group: GroupId) -> bool {
        self.lost.contains(&group)
    }

    /// Begins a new life of a replica. Its number is higher than all known ones.
    pub fn begin(&mut self, group: GroupId, heard_of: u16) -> ReplicaId {
        let own = self.lives.get(&group).copied().unwrap_or(0);
        let life = if probe::planted("life-used-again") { own.max(1) } else { own.max(heard_of) + 1 };
        self.lives.insert(group, life);
        self.lost.remove(&group);
        replica_id(self.node, life)
    }

    /// Records that all replicas of this node have lost acknowledged entries.
    pub fn lose_all(&mut self) {
        self.lost.extend(self.lives.keys().copied());
    }

    /// Records that one replica has lost acknowledged entries.
    pub fn lose(&mut self, group: GroupId) {
        self.lost.insert(group);
    }

    /// Saves the identity durably.
    pub async fn save(&self, disk: &Arc<dyn Disk>) -> io::Result<()> {
        let of_node = IdentityV1 {
            node: self.node.0,
            cluster: self.cluster.clone(),
            lives: self.lives.iter().map(|(group, life)| (group.0, *life)).collect(),
            lost: self.lost.iter().map(|group| group.0).collect(),
        };
        let content = IdentityV2 { of_node, cluster_id: self.cluster_id };
        let body = rkyv::to_bytes::<Error>(&content).expect("encoding into memory cannot fail");
        disk.create_dir(DIR).await?;
        nethical_env::replace(&**disk, DIR, NAME, Bytes::from(frame::encode(KIND_IDENTITY, 0, &body))).await
    }
}

#[cfg(test)]
mod tests {
    use nethical_fakes::MemoryDisk;

    use super::*;

    fn keyring(id: u8) -> Keyring {
        Keyring { cluster: "bank".to_owned(), cluster_id: [id; 32], ..Keyring::default() }
    }

    #[tokio::test]
    async fn a_directory_of_another_cluster_of_the_same_name_is_refused() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let mut identity = Identity::load(&disk, NodeId(2), &keyring(1)).await.expect("a new directory");
        identity.begin(GroupId::META, 0);
        identity.save(&disk).await.expect("saved");
        assert_eq!(Identity::load(&disk, NodeId(2), &keyring(1)).await.expect("its own"), identity);
        let why = Identity::load(&disk, NodeId(2), &keyring(9)).await.expect_err("another's").to_string();
        assert!(why.contains("belongs to cluster 01010101…, but the keyring is of cluster 09090909…"), "{why}");
        assert!(why.contains(r#"both are called "bank""#), "{why}");
    }

    #[tokio::test]
    async fn a_file_from_before_ids_gets_the_keyrings_as_soon_as_it_is_read() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let old = IdentityV1 { node: 2, cluster: "bank".to_owned(), lives: vec![(3, 4)], lost: vec![3] };
        let body = rkyv::to_bytes::<Error>(&old).expect("encoded");
        disk.create_dir(DIR).await.expect("made");
        let bytes = Bytes::from(frame::encode(KIND_WITHOUT_ID, 0, &body));
        nethical_env::replace(&*disk, DIR, NAME, bytes).await.expect("written");
        let owner = || async { Identity::owner(&*disk).await.expect("readable").expect("there") };
        assert_eq!(owner().await, Owner { node: NodeId(2), cluster: "bank".to_owned(), cluster_id: UNKNOWN });
        let identity = Identity::load(&disk, NodeId(2), &keyring(1)).await.expect("it may be its own");
        assert_eq!(
            (identity.replica(GroupId(3)), identity.is_lost(GroupId(3))),
            (Some(replica_id(NodeId(2), 4)), true)
        );
        assert_eq!(owner().await.cluster_id, [1; 32]);
        assert!(Identity::load(&disk, NodeId(2), &keyring(9)).await.is_err());
    }
}
