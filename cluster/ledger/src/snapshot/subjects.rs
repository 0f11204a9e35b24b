//! Snapshot encoding of the data subjects' wrapped encryption keys, and of the ids of the
//! key-encryption keys that wrap them.

use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::RETIRED_KEKS_MAX;

use super::{SnapshotError, clone_entries, invalid_contents};
use crate::subject::{
    BucketKeyV1, Cell, ErasedV1, KekState, KeyId, KeyStore, SubjectId, SubjectKeys, UsedLeaves, WrappedKeyV1,
};

#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct SubjectsV1 {
    secrets: Vec<(KeyId, WrappedKeyV1)>,
    bucket_keys: Vec<(u16, BucketKeyV1)>,
    retired_bucket_keys: Vec<(u64, WrappedKeyV1)>,
    dirty_buckets: Vec<u16>,
    generations: Vec<(SubjectId, u32)>,
    used_leaves: Vec<(u16, Cell)>,
    cell_versions: Vec<(u16, u32)>,
    unpunctured: Vec<SubjectId>,
    keks: KekState,
    pending_erasures: Vec<(ControlRevision, ErasedV1)>,
}

pub(super) fn to_record(subjects: &SubjectKeys) -> SubjectsV1 {
    let SubjectKeys { store, generations, used_leaves, cell_versions, unpunctured, keks, pending_erasures } = subjects;
    SubjectsV1 {
        secrets: clone_entries(store.secrets.iter()),
        bucket_keys: clone_entries(store.bucket_keys.iter()),
        retired_bucket_keys: clone_entries(store.retired_bucket_keys.iter()),
        dirty_buckets: store.dirty_buckets.iter().copied().collect(),
        generations: clone_entries(generations.iter()),
        used_leaves: clone_entries(used_leaves.0.iter()),
        cell_versions: clone_entries(cell_versions.iter()),
        unpunctured: unpunctured.iter().copied().collect(),
        keks: keks.clone(),
        pending_erasures: pending_erasures.clone(),
    }
}

pub(super) fn from_record(record: SubjectsV1) -> Result<SubjectKeys, SnapshotError> {
    let SubjectsV1 { secrets, keks, pending_erasures, .. } = record;
    let are_valid =
        secrets.iter().all(|(id, ..)| if let KeyId::TreeNode(tree_node) = id { tree_node.is_valid() } else { true });
    let is_bounded = keks.retired.len() <= RETIRED_KEKS_MAX;
    if !are_valid || !is_bounded {
        return Err(invalid_contents(
            "a seed for deriving encryption keys is invalid, or there are too many retired key-encryption keys",
        ));
    }
    if !secrets.windows(2).all(|pair| pair[0].0 < pair[1].0)
        || !pending_erasures.windows(2).all(|pair| pair[0].0 <= pair[1].0)
    {
        return Err(invalid_contents("the list of encryption keys or the list of pending erasures is not sorted"));
    }

    let mut store = KeyStore::default();
    store.secrets = secrets.into_iter().collect();
    store.bucket_keys = record.bucket_keys.into_iter().collect();
    store.retired_bucket_keys = record.retired_bucket_keys.into_iter().collect();
    store.dirty_buckets = record.dirty_buckets.into_iter().collect();
    store.rebuild_indexes(keks.current);
    Ok(SubjectKeys {
        store,
        generations: record.generations.into_iter().collect(),
        used_leaves: UsedLeaves(record.used_leaves.into_iter().collect()),
        cell_versions: record.cell_versions.into_iter().collect(),
        unpunctured: record.unpunctured.into_iter().collect(),
        keks,
        pending_erasures,
    })
}

/// Returns the keys as a replica has them after reading a snapshot.
#[cfg(test)]
pub(crate) fn round_trip(subjects: &SubjectKeys) -> SubjectKeys {
    from_record(to_record(subjects)).expect("the record is valid")
}
