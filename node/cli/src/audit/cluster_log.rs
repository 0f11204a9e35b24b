//! Fetches the cluster log from any node (c2sp.org/tlog-tiles), recomputes its Merkle root and
//! compares the root with the signed checkpoint. Verification relies only on public keys and
//! hashes, and does not trust the node.
//!
//! The cluster log ties the audit logs of all partitions together. Each of its leaves is a
//! checkpoint of one partition's log. The caller checks these claims against the partition logs.

use reqwest::Method;

use nethical_audit::cluster::ClusterLeaf;
use nethical_audit::leaf::LeafV1;
use nethical_audit::publish::{Resource, decode_bundle};
use nethical_audit::tree::{Frontier, TILE_LEAVES, leaf_hash};
use nethical_audit::verify::cluster::Claims;
use nethical_protocol::api::LostRecords;
use nethical_protocol::ids::{GroupId, LogId};

use super::{BodyCounts, LogKeys, VerifyReport};
use crate::connect::http::AdminClient;

/// The HTTP status that a node returns if the cluster log has not been published yet.
const NOT_FOUND: u16 = 404;

/// The state accumulated from the leaves read so far.
#[derive(Default)]
struct ReadProgress {
    tree: Frontier,
    claims: Claims,
    era: u32,
    /// The ranges for which the log has placeholders instead of records.
    placeholders: Vec<LostRecords>,
}

/// Fetches and verifies the cluster log, and adds the result to `report`.
///
/// Returns the partition checkpoints that the log contains. The result is empty if the cluster log
/// has not been published yet or fails verification.
pub async fn verify(
    admin: &AdminClient,
    cluster: &str,
    keys: &LogKeys,
    report: &mut VerifyReport,
) -> anyhow::Result<Claims> {
    let checkpoint_request = || admin.request(Method::GET, &["log", "cluster", "checkpoint"], &[]);
    if checkpoint_request().status_and_text_with_advice().await?.0 == NOT_FOUND {
        return Ok(Claims::default());
    }
    let note = checkpoint_request().text().await?;
    let mut progress = ReadProgress { era: 1, ..ReadProgress::default() };
    let failure = verify_leaves(admin, cluster, keys, &note, &mut progress).await?;
    report.lost_records.append(&mut progress.placeholders);
    let claims = if failure.is_none() { progress.claims } else { Claims::default() };
    report.add_fetched(
        LogId { group: GroupId::CONTROL, era: progress.era },
        &progress.tree,
        BodyCounts::default(),
        failure,
    );
    Ok(claims)
}

/// Reads and verifies all leaves that the checkpoint `note` covers. Stops at the first verification
/// failure and returns its reason.
async fn verify_leaves(
    admin: &AdminClient,
    cluster: &str,
    keys: &LogKeys,
    note: &str,
    progress: &mut ReadProgress,
) -> anyhow::Result<Option<String>> {
    let checkpoint = match keys.verify_checkpoint(note) {
        Ok(checkpoint) => checkpoint,
        Err(error) => {
            return Ok(Some(format!(
                "the cluster log's checkpoint (its signed size and root hash) is invalid: \
            {error}"
            )));
        }
    };
    match LogId::from_origin(cluster, &checkpoint.origin) {
        Some(LogId { group: GroupId::CONTROL, era }) => progress.era = era,
        _ => {
            return Ok(Some(format!(
                "the checkpoint returned for the cluster log belongs to a different log: \
            {}",
                checkpoint.origin
            )));
        }
    }

    // The leaves are published in bundles of one tile each. Only the last bundle may be partial.
    while progress.tree.size() < checkpoint.size {
        let index = progress.tree.size() / TILE_LEAVES;
        let remaining = checkpoint.size - progress.tree.size();
        let width = remaining.min(TILE_LEAVES);
        let path = Resource::Entries { index, width: width as u16 }.path();
        let segments: Vec<&str> = ["log", "cluster"].into_iter().chain(path.split('/')).collect();
        let bytes = admin.request(Method::GET, &segments, &[]).bytes().await?;
        let leaves = decode_bundle(&bytes).filter(|leaves| leaves.len() as u64 == width);
        let Some(leaves) = leaves else {
            return Ok(Some(format!(
                "the cluster log's data at {path} is malformed or does \
            not contain the expected {width} records"
            )));
        };
        for leaf in leaves {
            if let Some(hash) = LeafV1::lost_hash(leaf) {
                LostRecords::add(&mut progress.placeholders, GroupId::CONTROL.0, progress.tree.size());
                progress.tree.append(hash);
                continue;
            }
            if let Err(reason) = add_claim(&mut progress.claims, cluster, leaf, keys) {
                return Ok(Some(reason));
            }
            progress.tree.append(leaf_hash(leaf));
        }
    }

    let is_root_mismatch = progress.tree.root() != checkpoint.root;
    Ok(is_root_mismatch.then(|| {
        "the audit records up to this point do not match the signed root hash, so they are corrupt or \
        were altered"
            .to_owned()
    }))
}

/// Verifies the next leaf and adds it to `claims`. The keys are derived for the leaf's own log, because a
/// node lists no key for a partition that was lost or deleted.
fn add_claim(claims: &mut Claims, cluster: &str, leaf: &[u8], keys: &LogKeys) -> Result<(), String> {
    let origin = ClusterLeaf::decode(cluster, leaf).map_err(|error| error.to_string())?.checkpoint.origin;
    let derived = keys.generations.verifier_keys(&origin);
    claims.add(cluster, leaf, if derived.is_empty() { &keys.all } else { &derived }, &keys.generations)
}

#[cfg(test)]
mod tests {
    use nethical_audit::checkpoint::Checkpoint;
    use nethical_audit::note::Signer;
    use nethical_audit::signing_keys::{Generation, Generations};

    use super::*;

    #[test]
    fn the_checkpoint_of_a_removed_partition_is_verified_with_the_cluster_key() {
        let signer = |origin: &str, seed: u8| Signer::from_private_key(origin, &[seed; 32]).expect("a good name");
        let listed = signer("demo/p/2/1", 9).verifier_key();
        let first = Generation {
            number: 1,
            public_key: *listed.public_key(),
            since_leaf: 0,
            until_leaf: None,
            endorsement: None,
        };
        let keys = LogKeys { all: vec![listed], active: Vec::new(), generations: Generations(vec![first]) };
        let checkpoint = Checkpoint { origin: "demo/p/3/1".into(), size: 5, root: [1; 32] };
        let add = |seed: u8| {
            let leaf = checkpoint.sign(&signer("demo/p/3/1", seed));
            add_claim(&mut Claims::default(), "demo", leaf.as_bytes(), &keys)
        };
        assert_eq!(add(9), Ok(()));
        assert!(add(8).is_err(), "signed with another key");
    }
}
