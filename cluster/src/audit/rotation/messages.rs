//! Messages about seeds of signing keys. They carry secrets and use only mutually authenticated
//! streams.

use nethical_audit::keys::seeds::ClusterSeed;
use nethical_protocol::control::ControlAck;
use nethical_protocol::error::Problem;

use crate::runtime::message::message;

message! {
    /// Requests about seeds of the cluster's signing key and of a node's own key.
    enum SeedsRequestV1 {
        /// Store this seed durably. It will be used soon.
        Put(ClusterSeed),
        /// Send the seed with this public key.
        Get {
            /// The public key.
            public: [u8; 32],
        },
        /// List which of these seeds are still stored. A node without any of them promises to
        /// accept no generation below `least`.
        Held {
            /// Public keys of the seeds.
            past: Vec<[u8; 32]>,
            /// First generation after them.
            least: u32,
        },
        /// List the nodes that the control group's leader waits for.
        Awaited,
        /// Rotate the key with which this node vouches.
        TurnOwn {
            /// Reason.
            reason: String,
            /// Id of the credential that asks.
            by: String,
        },
    }

    /// Answer about seeds.
    enum SeedsResponseV1 {
        /// The seed is stored durably.
        Kept,
        /// A seed.
        Seed(ClusterSeed),
        /// Requested seeds that are still stored.
        Held(Vec<[u8; 32]>),
        /// Awaited nodes.
        Awaited(Vec<u64>),
        /// The key was rotated.
        Turned(ControlAck),
        /// The seed is missing or cannot be stored, or the key was not rotated.
        Problem(Problem),
    }
}
