//! The messages exchanged between clients and nodes: their frame kinds and the rkyv types of their
//! bodies. An existing version of a message must never change.
//!
//! These messages are used by the QUIC API and for forwarding requests between nodes. Raft messages
//! are defined in the cluster crate.

use crate::action::Action;
use crate::decision::{ActionOutcome, ItemAnswer, Settlement};
use crate::error::Problem;
use crate::ids::{DecisionId, GroupId};

/// ALPN protocol id of the QUIC API for clients.
pub const ALPN_CLIENT: &[u8] = b"nethical/1";
/// The QUIC application error code with which a node closes a connection that it will not serve, usually
/// because it is stopping. The client should use another node.
pub const CLOSE_CODE_GRACEFUL: u32 = 0;
/// ALPN protocol id for connections between nodes.
pub const ALPN_PEER: &[u8] = b"nethical-peer/2";
/// ALPN protocol id with which a new node asks a member for admission.
pub const ALPN_JOIN: &[u8] = b"nethical-join/2";
/// ALPN protocol id with which a node finds out which node listens at an address.
pub const ALPN_DISCOVERY: &[u8] = b"nethical-discovery/2";

/// HTTP header that carries [`DecidedV1::leaders`] as a comma-separated list of
/// `partition=host:port`.
pub const LEADER_HEADER: &str = "nethical-leader";

/// Client → node: actions to decide.
pub const KIND_DECIDE: u16 = 1;
/// Node → client: the responses, in request order.
pub const KIND_DECIDED: u16 = 2;
/// Node → client: the request was rejected. The connection stays open unless the request's frame
/// itself was malformed.
pub const KIND_PROBLEM: u16 = 3;
/// Client → node: the actual usage that settles a reservation.
pub const KIND_SETTLE: u16 = 4;
/// Node → client: the settlement. If the settlement is rejected, the node sends [`KIND_PROBLEM`]
/// instead.
pub const KIND_SETTLED: u16 = 5;

/// Client → node: the client's API key. It authenticates all later frames on the same stream.
pub const KIND_IDENTIFY: u16 = 6;
/// Node → client: the API key was accepted. If the key is rejected, the node sends [`KIND_PROBLEM`]
/// instead.
pub const KIND_IDENTIFIED: u16 = 7;

/// Body of [`KIND_DECIDE`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecideV1 {
    /// How long the sender waits for the response, in milliseconds. The node responds before this
    /// deadline.
    pub deadline_ms: u64,
    /// Actions to decide, at most [`crate::limits::BATCH_ACTIONS_MAX`].
    pub actions: Vec<Action>,
}

/// Body of [`KIND_DECIDED`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecidedV1 {
    /// One response per action, in request order.
    pub answers: Vec<ItemAnswer>,
    /// The partitions to which the node forwarded actions, each with the `host:port` address of its
    /// leader's listener.
    pub leaders: Vec<(GroupId, String)>,
}

/// Body of [`KIND_PROBLEM`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ProblemV1 {
    /// The error.
    pub problem: Problem,
}

/// Body of [`KIND_SETTLE`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettleV1 {
    /// How long the sender waits for the response, in milliseconds. The node responds before this
    /// deadline.
    pub deadline_ms: u64,
    /// The decision that created the reservation.
    pub decision: DecisionId,
    /// The amounts used, or a release of the reservation.
    pub outcome: ActionOutcome,
}

/// Body of [`KIND_SETTLED`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettledV1 {
    /// The settlement.
    pub settlement: Settlement,
}

/// Body of [`KIND_IDENTIFY`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct IdentifyV1 {
    /// The API key.
    pub key: String,
}

/// Body of [`KIND_IDENTIFIED`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct IdentifiedV1 {
    /// Name of the caller, as given when its API key was created.
    pub name: String,
}

/// Initial capacity for an encoded body. The vector grows if needed.
const BODY_BYTES_HINT: usize = 4 * 1024;

/// Adds rkyv encoding and decoding to message bodies.
macro_rules! body_codec {
    ($($name:ident),*) => {$(
        impl $name {
            /// Encodes the body with rkyv.
            pub fn to_bytes(&self) -> Vec<u8> {
                // Encode into a plain vector. The archived types need no alignment, and an aligned
                // vector would require an extra copy.
                rkyv::api::high::to_bytes_in::<_, rkyv::rancor::Error>(self, Vec::with_capacity(BODY_BYTES_HINT))
                    .expect("encoding into memory cannot fail")
            }

            /// Validates and decodes a body. Invalid input returns an error and never panics.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, rkyv::rancor::Error> {
                rkyv::from_bytes::<Self, rkyv::rancor::Error>(bytes)
            }
        }
    )*};
}

body_codec!(DecideV1, DecidedV1, ProblemV1, SettleV1, SettledV1, IdentifyV1, IdentifiedV1);
