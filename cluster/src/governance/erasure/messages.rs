//! RPC messages for distributing key-encryption keys, counting records and reporting erasure
//! progress.

use nethical_audit::filter::Filter;
use nethical_ledger::subject::ErasureState;
use nethical_protocol::ids::{GroupId, KeyedId};

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// A request about a partition's key-encryption keys.
    enum KekRequestV1 {
        /// Asks the receiver to store a key durably. The keys of data subjects will be wrapped with
        /// it.
        Put {
            /// Id of the partition.
            group: u32,
            /// Sequence number of the key within the partition.
            sequence: u64,
            /// The key material.
            #[serde(with = "nethical_protocol::binary::byte_string")]
            key: [u8; 32],
        },
        /// Asks the receiver to return a key.
        Get {
            /// Id of the partition.
            group: u32,
            /// Id of the key-encryption key.
            kek_id: u64,
        },
        /// Asks which of the keys in `retired` the receiver still stores. If it stores none of
        /// them, the receiver also promises to reject every key with a sequence number below
        /// `sequence_min`.
        ConfirmDestroyed {
            /// Id of the partition.
            group: u32,
            /// Ids of the old key-encryption keys.
            retired: Vec<u64>,
            /// Sequence number of the current key.
            sequence_min: u64,
            /// All nodes that the sender is querying. The receiver refuses the request if it knows
            /// of another node that may have the keys.
            queried_nodes: Vec<u64>,
            /// Whether the sender also waits for the old keys to be deleted from the backup. If
            /// this is `false` but the receiver has a backup configured, the receiver refuses the
            /// request.
            leader_has_backup: bool,
        },
    }

    /// The response to a [`KekRequestV1`].
    enum KekResponseV1 {
        /// The key has been stored durably.
        Stored,
        /// The requested key.
        Key {
            /// Sequence number of the key within the partition.
            sequence: u64,
            /// The key material.
            #[serde(with = "nethical_protocol::binary::byte_string")]
            key: [u8; 32],
        },
        /// Ids of the queried keys that the receiver still stores.
        StillStored(Vec<u64>),
        /// The request failed, for example because the key is missing or cannot be stored. Contains
        /// the reason.
        Refused(String),
    }
}

message! {
    rkyv;

    /// Requests the erasure progress of the partitions that the receiver leads.
    struct ErasuresRequestV1 {}

    /// The erasure progress of the partitions that the responding node leads.
    struct ErasuresResponseV1 {
        /// One report per partition.
        pub groups: Vec<GroupErasureV1>,
    }

    /// Asks a partition's leader to count records. The request and its response contain only keyed
    /// ids and numbers, so they may leave the partition's regions.
    struct CountRecordsRequestV1 {
        /// The partition to search.
        pub group: GroupId,
        /// The records that an erasure covers, followed by those of them that each legal hold covers.
        pub selections: Vec<SelectionV1>,
    }

    /// A set of audit records.
    struct SelectionV1 {
        /// The conditions on a record's leaf.
        pub filter: Filter,
        /// If set, the record's body must concern this person.
        pub person: Option<KeyedId>,
        /// If set, a record with this user is selected even if it does not concern `person`.
        pub or_user: Option<KeyedId>,
    }

    /// The number of records with a body in a [`SelectionV1`].
    #[derive(Copy, Default)]
    struct RecordCountV1 {
        /// Records whose keys exist.
        pub records: u64,
        /// Records that were erased earlier, or whose body was dropped after it expired.
        pub unreadable: u64,
        /// Whether the whole log was searched.
        pub is_complete: bool,
    }
}

leader_responses! {
    rkyv;

    /// One count for each selection, in order.
    CountRecordsResponseV1 = Vec<RecordCountV1>;
}

/// The erasure progress of one partition.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct GroupErasureV1 {
    /// Id of the partition.
    pub group: u32,
    /// How far the partition has applied and completed erasures, as control revisions.
    pub state: ErasureState,
    /// Nodes that still store a key-encryption key that must be destroyed, or that did not respond.
    pub awaiting: Vec<u64>,
    /// Whether the backup may still contain a key-encryption key that must be destroyed.
    pub in_backup: bool,
    /// The used capacity of the partition's table `subject_keys`, in bytes.
    pub key_bytes: u64,
}
