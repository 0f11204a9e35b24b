//! RPC messages for the seeds (private keys) of signing keys. They carry secrets and are sent only
//! over mutually authenticated streams.

use nethical_audit::keys::seeds::ClusterSeed;
use nethical_protocol::control::ControlAck;
use nethical_protocol::error::Problem;

use crate::runtime::message::message;

message! {
    /// A request that concerns the cluster's signing key or a node's cosigning key.
    enum SeedsRequestV1 {
        /// Asks the receiver to store a new seed durably before the seed is activated.
        Put(ClusterSeed),
        /// Requests the seed that has the given public key.
        Get {
            /// The public key of the requested seed.
            public: [u8; 32],
        },
        /// Asks which of the given retired seeds the receiver still stores. If it stores none of
        /// them, it also records on disk that it must reject the seeds of all key generations below
        /// `least`.
        Held {
            /// The public keys of the retired seeds.
            past: Vec<[u8; 32]>,
            /// The number of the first key generation after the retired keys.
            least: u32,
        },
        /// Asks the control group's leader which nodes it is waiting for to complete a key
        /// rotation.
        Awaited,
        /// Asks the receiver to rotate its cosigning key.
        TurnOwn {
            /// The reason that the administrator gave for the rotation.
            reason: String,
            /// Id of the credential that requested the rotation.
            by: String,
        },
    }

    /// The response to a [`SeedsRequestV1`].
    enum SeedsResponseV1 {
        /// The seed is stored durably.
        Kept,
        /// The requested seed.
        Seed(ClusterSeed),
        /// The public keys of the retired seeds that the node still stores.
        Held(Vec<[u8; 32]>),
        /// The ids of the nodes that the leader is waiting for.
        Awaited(Vec<u64>),
        /// The cosigning key was rotated.
        Turned(ControlAck),
        /// The request failed: the seed is missing or could not be stored, or the key was not
        /// rotated.
        Problem(Problem),
    }
}
