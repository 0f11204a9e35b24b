//! Tests that a node rejects the configuration and the keyring of a different cluster.

use bytes::Bytes;

use nethical_fakes::MemoryDisk;
use nethical_protocol::frame;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_raft::group::Timing;

use super::*;
use crate::runtime::options::Options;

const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-south-1"];

fn node(id: u64) -> RingNode {
    RingNode::in_region(NodeId(id), REGIONS[id as usize - 1])
}

fn options() -> Options {
    Options {
        cluster: "zoo".to_owned(),
        public_url: String::new(),
        node: NodeId(1),
        pid: 0,
        region: node(1).region,
        zone: String::new(),
        addresses: Default::default(),
        seeds: Vec::new(),
        partitions: None,
        home: Default::default(),
        replace_after_s: 0,
        revocation_extension_s: 0,
        replicas: 3,
        timing: Timing::default(),
        auto_create_tenants: false,
        admin_token: None,
        key_fingerprint: String::new(),
        release: Default::default(),
        proxies: Vec::new(),
        has_http_tls: false,
        copy_bytes_per_s: 0,
        witnesses: Vec::new(),
        detector: None,
        clock_jump_max_s: 0,
        backup: None,
        restored_cluster_id: None,
        initial_policy: String::new(),
    }
}

fn record() -> BootstrapRecordV1 {
    BootstrapRecordV1::new(&options(), Topology::initial(&[1, 2, 3].map(node), 3), [1; 32])
}

fn keyring(cluster_id: u8) -> Keyring {
    Keyring { cluster: "zoo".to_owned(), cluster_id: Some([cluster_id; 32]), ..Keyring::default() }
}

/// Creates the data directory of node 1 in the cluster described by [`record`].
async fn directory() -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut identity = Identity::load(&disk, NodeId(1), &keyring(1)).await.unwrap();
    identity.begin_incarnation(GroupId::CONTROL, 0);
    identity.save(&disk).await.unwrap();
    save(&disk, &record()).await.unwrap();
    disk
}

async fn refusal_message(options: Options) -> String {
    match check_compatibility(&*directory().await, &options).await {
        Ok(_) => String::new(),
        Err(refusal) => refusal.to_string(),
    }
}

#[tokio::test]
async fn every_difference_is_refused_and_named() {
    assert_eq!(refusal_message(options()).await, "");
    let other = |change: fn(&mut Options)| {
        let mut options = options();
        change(&mut options);
        options
    };
    let cases = [
        (
            other(|options| options.region = "eu-central-1".to_owned()),
            "the location of node 1 is eu-central-1 in the configuration, but was us-east-1 \
             when the cluster was bootstrapped",
        ),
        (
            other(|options| options.zone = "a".to_owned()),
            "the location of node 1 is us-east-1/a in the configuration, but was us-east-1 \
             when the cluster was bootstrapped",
        ),
        (
            other(|options| options.replicas = 1),
            "cluster.replicas is 1 in the configuration, but was 3 when the cluster was bootstrapped",
        ),
        (
            other(|options| options.cluster = "farm".to_owned()),
            "cluster.name is farm in the configuration, but was zoo when the cluster was bootstrapped",
        ),
        (
            other(|options| options.node = NodeId(4)),
            "node.id is 4 in the configuration, but the data belongs to node 1",
        ),
    ];
    for (options, expected_text) in cases {
        let message = refusal_message(options).await;
        assert!(
            message.starts_with(expected_text) && message.contains("restore the previous configuration"),
            "{expected_text}:\n{message}"
        );
        assert_eq!(message.matches("in the configuration").count(), 1, "{message}");
    }
}

#[tokio::test]
async fn all_differences_are_reported_together() {
    let message = refusal_message(Options { cluster: "farm".to_owned(), replicas: 5, ..options() }).await;
    assert!(message.contains("cluster.name is farm") && message.contains("cluster.replicas is 5"), "{message}");
}

#[tokio::test]
async fn an_initial_member_must_have_the_location_that_init_assigned() {
    let disk = MemoryDisk::new();
    let members = [1, 2].map(node);
    let file = disk.open(initial_members::FILE, true).await.unwrap();
    file.write_at(0, Bytes::from(initial_members::encode(&members, Some(7)))).await.unwrap();
    let permission = initial_members::Permission { members: members.to_vec(), expires_at_ns: Some(7) };
    assert_eq!(initial_members::read(&disk).await.unwrap(), Some(permission));
    assert_eq!(check_compatibility(&disk, &options()).await, Ok(None));

    let moved = Options { zone: "b".to_owned(), ..options() };
    assert!(check_compatibility(&disk, &moved).await.unwrap_err().to_string().contains("node 1 in us-east-1/b"));

    initial_members::remove(&disk).await.unwrap();
    assert_eq!(initial_members::read(&disk).await.unwrap(), None);
}

#[test]
fn only_the_sole_member_of_a_cluster_may_run_without_seeds_and_it_admits_no_nodes() {
    let with_seeds = Options { seeds: vec!["n1:9100".to_owned()], ..options() };
    assert_eq!(check_seeds(&Topology::initial(&[node(1)], 3), &options()), Ok(()));
    assert_eq!(check_seeds(&record().topology, &with_seeds), Ok(()));
    assert!(check_seeds(&record().topology, &options()).is_err());
    assert!(options().check_may_grow().is_err() && with_seeds.check_may_grow().is_ok());
}

#[tokio::test]
async fn a_directory_without_a_bootstrap_record_is_checked_against_its_identity_file() {
    let disk = directory().await;
    disk.remove("state/bootstrap").await.unwrap();
    assert_eq!(check_compatibility(&*disk, &options()).await, Ok(None), "the node learns the record when it runs");
    let renamed = Options { cluster: "farm".to_owned(), node: NodeId(2), ..options() };
    let message = check_compatibility(&*disk, &renamed).await.unwrap_err().to_string();
    assert!(message.contains("belongs to node 1") && message.contains("was zoo"), "{message}");
}

#[tokio::test]
async fn a_corrupt_bootstrap_record_is_treated_as_missing() {
    let disk = directory().await;
    let file = disk.open("state/bootstrap", false).await.unwrap();
    let bytes = file.read_at(0, 1 << 20).await.unwrap();
    for at in [0, 5, 30, bytes.len() - 1] {
        let mut bad = bytes.to_vec();
        bad[at] ^= 1;
        file.write_at(0, Bytes::from(bad)).await.unwrap();
        assert_eq!(check_compatibility(&*disk, &options()).await, Ok(None), "byte {at}");
    }
}

#[tokio::test]
async fn a_directory_in_another_format_is_refused_instead_of_treated_as_corrupt() {
    for (name, kind) in [("identity", 107), (FILE.name, FILE.kind)] {
        let disk = directory().await;
        let intact = frame::encode(kind, 0, b"another encoding");
        nethical_env::replace_atomically(&*disk, "state", name, Bytes::from(intact)).await.unwrap();

        let result = check_compatibility(&*disk, &options()).await;
        assert!(
            matches!(&result, Err(StopReason::Mismatch(reason)) if reason.contains("format version")),
            "{name}: {result:?}"
        );
    }
}

#[tokio::test]
async fn a_confirmed_record_survives_the_corruption_of_either_copy() {
    let disk = directory().await;
    assert!(!is_confirmed(&*disk).await.unwrap());

    // The second round passes only if `confirm` has repaired the first copy.
    for name in [FILE.name, CONFIRMED.name] {
        confirm(&*disk, &record()).await.unwrap();
        nethical_env::replace_atomically(&*disk, "state", name, Bytes::from_static(b"torn")).await.unwrap();
        assert_eq!(check_compatibility(&*disk, &options()).await, Ok(Some(record())), "{name}");
        assert!(is_confirmed(&*disk).await.unwrap(), "{name}");
    }
}

#[tokio::test]
async fn a_disk_from_another_cluster_with_the_same_name_is_refused() {
    let disk = directory().await;
    assert_eq!(check_cluster_id(&*disk, &keyring(1)).await, Ok(Some([1; 32])));
    let initial_list = Keyring { cluster_id: None, ..keyring(1) };
    assert_eq!(check_cluster_id(&*disk, &initial_list).await, Ok(Some([1; 32])), "the peers must tell");
    let message = check_cluster_id(&*disk, &Keyring { id: [5; 32], ..initial_list }).await.unwrap_err().to_string();
    assert!(message.contains("a different keyring"), "{message}");
    let message = "the data directory belongs to cluster 01010101…, but the keyring is for cluster 09090909… \
                (both clusters are named \"zoo\"): this is another cluster's disk. Nothing was changed";
    let refused = Err(StopReason::Mismatch(message.to_owned()));
    assert_eq!(check_cluster_id(&*disk, &keyring(9)).await, refused);
    // Either the identity file or the bootstrap record is enough to detect the mismatch.
    disk.remove("state/bootstrap").await.unwrap();
    assert_eq!(check_cluster_id(&*disk, &keyring(9)).await, refused);
    save(&disk, &record()).await.unwrap();
    disk.remove("state/identity").await.unwrap();
    assert_eq!(check_cluster_id(&*disk, &keyring(9)).await, refused);
    disk.remove("state/bootstrap").await.unwrap();
    assert_eq!(check_cluster_id(&*disk, &keyring(9)).await, Ok(Some([9; 32])), "a new directory fits any keyring");
}

#[tokio::test]
async fn a_disk_without_a_cluster_id_is_refused_if_the_keyring_has_one() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let initial_list = Keyring { cluster_id: None, ..keyring(1) };
    Identity::load(&disk, NodeId(1), &initial_list).await.unwrap().save(&disk).await.unwrap();
    assert_eq!(check_cluster_id(&*disk, &initial_list).await, Ok(None));
    let message = check_cluster_id(&*disk, &keyring(1)).await.unwrap_err().to_string();
    assert!(message.contains("unfinished bootstrap"), "{message}");
    save(&disk, &record()).await.unwrap();
    assert_eq!(check_cluster_id(&*disk, &keyring(1)).await, Ok(Some([1; 32])));
}

#[test]
fn a_record_with_a_different_cluster_id_is_reported_as_a_mismatch() {
    assert_eq!(cluster_id_mismatch(&record(), Some(&[1; 32])).or(cluster_id_mismatch(&record(), None)), None);
    let message = cluster_id_mismatch(&record(), Some(&[9; 32])).unwrap();
    let expected_text =
        "the cluster's id is 09090909… on this node, but was 01010101… when the cluster was bootstrapped";
    assert_eq!(message, expected_text);
}
