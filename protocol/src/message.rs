//! Messages between clients and nodes: their frame kinds and the rkyv types of their bodies. Each
//! version is frozen.
//!
//! The QUIC API and requests forwarded between nodes use them. Consensus messages are in the
//! cluster crate.

use crate::action::Action;
use crate::decision::{ActionOutcome, ItemAnswer, Settlement};
use crate::error::Problem;
use crate::ids::{DecisionId, GroupId};

/// ALPN of the QUIC API for clients.
pub const ALPN_CLIENT: &[u8] = b"nethical/1";
/// ALPN between nodes.
pub const ALPN_PEER: &[u8] = b"nethical-peer/1";

/// HTTP header with [`DecidedV1::leaders`], as `partition=host:port` with commas between them.
pub const LEADER_HEADER: &str = "nethical-leader";

/// Client → node: actions to decide.
pub const KIND_DECIDE: u16 = 1;
/// Node → client: the answers, in request order.
pub const KIND_DECIDED: u16 = 2;
/// Node → client: the frame was refused. The connection continues if its framing is intact.
pub const KIND_PROBLEM: u16 = 3;
/// Client → node: the outcome of an action with a reservation.
pub const KIND_SETTLE: u16 = 4;
/// Node → client: the settlement. A refused settlement is a [`KIND_PROBLEM`].
pub const KIND_SETTLED: u16 = 5;

/// Client → node: the client's key. Later frames of the same stream are the key's.
pub const KIND_IDENTIFY: u16 = 6;
/// Node → client: the key is good. A refused key is a [`KIND_PROBLEM`].
pub const KIND_IDENTIFIED: u16 = 7;

/// Body of [`KIND_DECIDE`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecideV1 {
    /// Milliseconds that the sender waits. The node answers earlier.
    pub deadline_ms: u64,
    /// Actions to decide, at most [`crate::limits::BATCH_ACTIONS_MAX`].
    pub actions: Vec<Action>,
}

/// Body of [`KIND_DECIDED`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DecidedV1 {
    /// One answer for each action, in request order.
    pub answers: Vec<ItemAnswer>,
    /// The partitions whose actions the node has forwarded, each with its leader's listener as
    /// `host:port`.
    pub leaders: Vec<(GroupId, String)>,
}

/// Body of [`KIND_PROBLEM`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ProblemV1 {
    /// The problem.
    pub problem: Problem,
}

/// Body of [`KIND_SETTLE`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SettleV1 {
    /// Milliseconds that the sender waits. The node answers earlier.
    pub deadline_ms: u64,
    /// The decision with the reservation.
    pub decision: DecisionId,
    /// Units used, or nothing.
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
    /// The key.
    pub key: String,
}

/// Body of [`KIND_IDENTIFIED`].
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct IdentifiedV1 {
    /// Name of the caller, as written when its key was created.
    pub name: String,
}

/// Initial capacity for an encoded body. The vector grows if needed.
const BODY_BYTES_HINT: usize = 4 * 1024;

/// Adds rkyv encoding and decoding to message bodies.
macro_rules! body_codec {
    ($($name:ident),*) => {$(
        impl $name {
            /// The rkyv bytes of this body.
            pub fn to_bytes(&self) -> Vec<u8> {
                // Encodes into a plain vector: archived types are unaligned, and an aligned vector
                // would need another copy.
                rkyv::api::high::to_bytes_in::<_, rkyv::rancor::Error>(self, Vec::with_capacity(BODY_BYTES_HINT))
                    .expect("encoding into memory cannot fail")
            }

            /// Reads and checks a body. Invalid bytes give an error, never a panic.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, rkyv::rancor::Error> {
                rkyv::from_bytes::<Self, rkyv::rancor::Error>(bytes)
            }
        }
    )*};
}

body_codec!(DecideV1, DecidedV1, ProblemV1, SettleV1, SettledV1, IdentifyV1, IdentifiedV1);
