//! Messages about subjects' keys: transfer of ring keys, decryption of bodies and progress of
//! erasures.
//!
//! Only these messages carry body keys or decrypted bodies. They use only mutually authenticated
//! streams.

use nethical_protocol::ids::KeyedId;

message! {
    /// Requests about a group's ring keys.
    enum RingAskV1 {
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
        },
    }

    /// Answer about ring keys.
    enum RingAnswerV1 {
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

    /// Asks to decrypt the bodies of these leaves.
    struct AskOpenV1 {
        /// The group.
        pub group: u32,
        /// Leaf indexes, ascending.
        pub indexes: Vec<u64>,
    }

    /// Answer with decrypted bodies.
    enum OpenedV1 {
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
        /// Bodies of the first requested leaves, in order. May be fewer than requested.
        Bodies(Vec<OpenedBodyV1>),
    }

    /// Asks for the progress of erasures in the groups that the receiver leads.
    struct AskErasuresV1 {
        /// The asking node.
        pub node: u64,
    }

    /// Asks which agents of an ended tenant have records that can still be decrypted.
    struct AskAgentsLeftV1 {
        /// The group.
        pub group: u32,
        /// Keyed id of the tenant.
        pub tenant: KeyedId,
        /// Revision that ended it.
        pub ended: u64,
        /// First leaf to look at.
        pub from: u64,
    }

    /// Answer about an ended tenant's agents.
    enum AgentsLeftV1 {
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
        /// The group may still decide for the tenant, or its records cannot be read now.
        NotYet,
        /// Agents whose records were found.
        Found {
            /// Their keyed ids.
            agents: Vec<KeyedId>,
            /// First leaf that was not looked at.
            reached: u64,
            /// True if that was the whole log.
            is_end: bool,
        },
    }

    /// Progress of erasures in the groups that the node leads.
    struct ErasuresV1 {
        /// Progress of each group.
        pub groups: Vec<GroupErasureV1>,
    }
}

/// Result for one body.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum OpenedBodyV1 {
    /// Decrypted body.
    Body(Vec<u8>),
    /// The subject was erased.
    Erased,
    /// The retention period is over.
    Expired,
    /// The body cannot be decrypted now. Contains the reason.
    Unavailable(String),
}

/// Progress of erasures in one group.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct GroupErasureV1 {
    /// The group.
    pub group: u32,
    /// Applied control revision.
    pub control_rev: u64,
    /// Last erasure that destroyed a key in this group.
    pub erased_rev: u64,
    /// Revision up to which all erasures are complete in this group.
    pub done_rev: u64,
    /// Nodes that still hold a ring key to be destroyed, or that do not answer.
    pub awaiting: Vec<u64>,
    /// True if files of the cold tier still contain erased bodies.
    pub in_files: bool,
}
