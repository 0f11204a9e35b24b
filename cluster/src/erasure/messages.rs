//! Messages about key-encryption keys and the progress of erasures.

use nethical_ledger::subject::ErasureState;

use crate::runtime::message::message;

message! {
    /// Requests about a group's key-encryption keys.
    enum KekRequestV1 {
        /// Store this key durably. Subjects' keys will be encrypted under it.
        Put {
            /// The group.
            group: u32,
            /// Order of the key within the group.
            order: u64,
            /// The key.
            key: [u8; 32],
        },
        /// Send this key.
        Get {
            /// The group.
            group: u32,
            /// Number of the key.
            ring: u64,
        },
        /// List which of these keys are still stored. A node without any of them promises to accept
        /// no key older than `least`.
        Held {
            /// The group.
            group: u32,
            /// Numbers of the keys.
            past: Vec<u64>,
            /// Order of the current key.
            least: u64,
            /// All nodes that are asked. A node that knows of another holder refuses.
            asked: Vec<u64>,
            /// True if the sender waits for the backup too. A node with a backup refuses otherwise.
            asks_backup: bool,
        },
    }

    /// Answer about key-encryption keys.
    enum KekResponseV1 {
        /// The key is stored durably.
        Kept,
        /// A key with its order.
        Key {
            /// Order of the key.
            order: u64,
            /// The key.
            key: [u8; 32],
        },
        /// Requested keys that are still stored.
        Held(Vec<u64>),
        /// The key is missing or cannot be stored. Contains the reason.
        Refused(String),
    }

    /// Asks for the progress of erasures in the groups that the receiver leads.
    struct ErasuresRequestV1 {}

    /// Progress of erasures in the groups that the node leads.
    struct ErasuresResponseV1 {
        /// Progress of each group.
        pub groups: Vec<GroupErasureV1>,
    }
}

/// Progress of erasures in one group.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct GroupErasureV1 {
    /// The group.
    pub group: u32,
    /// Revisions that it has applied, erased and completed.
    pub state: ErasureState,
    /// Nodes that still hold a key-encryption key to be destroyed, or that do not answer.
    pub awaiting: Vec<u64>,
    /// True if the backup may still have a key-encryption key to be destroyed.
    pub in_backup: bool,
}
