//! RPC messages for distributing key-encryption keys and for reporting erasure progress.

use nethical_ledger::subject::ErasureState;

use crate::runtime::message::message;

message! {
    /// A request about a partition's key-encryption keys.
    enum KekRequestV1 {
        /// Asks the receiver to store a key durably. The keys of data subjects will be wrapped with
        /// it.
        Put {
            /// Id of the partition.
            group: u32,
            /// Sequence number of the key within the partition.
            order: u64,
            /// The key material.
            key: [u8; 32],
        },
        /// Asks the receiver to return a key.
        Get {
            /// Id of the partition.
            group: u32,
            /// Id of the key-encryption key.
            ring: u64,
        },
        /// Asks which of the keys in `past` the receiver still stores. If it stores none of them,
        /// the receiver also promises to reject every key with a sequence number below `least`.
        Held {
            /// Id of the partition.
            group: u32,
            /// Ids of the old key-encryption keys.
            past: Vec<u64>,
            /// Sequence number of the current key.
            least: u64,
            /// All nodes that the sender is querying. The receiver refuses the request if it knows
            /// of another node that may have the keys.
            asked: Vec<u64>,
            /// Whether the sender also waits for the old keys to be deleted from the backup. If
            /// this is `false` but the receiver has a backup configured, the receiver refuses the
            /// request.
            asks_backup: bool,
        },
    }

    /// The response to a [`KekRequestV1`].
    enum KekResponseV1 {
        /// The key has been stored durably.
        Kept,
        /// The requested key.
        Key {
            /// Sequence number of the key within the partition.
            order: u64,
            /// The key material.
            key: [u8; 32],
        },
        /// Ids of the queried keys that the receiver still stores.
        Held(Vec<u64>),
        /// The request failed, for example because the key is missing or cannot be stored. Contains
        /// the reason.
        Refused(String),
    }

    /// Requests the erasure progress of the partitions that the receiver leads.
    struct ErasuresRequestV1 {}

    /// The erasure progress of the partitions that the responding node leads.
    struct ErasuresResponseV1 {
        /// One report per partition.
        pub groups: Vec<GroupErasureV1>,
    }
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
    /// The read errors of the offloaded segments that stall a tenant's deletion, each with the
    /// revision of the deletion.
    pub unreadable: Vec<(u64, String)>,
}
