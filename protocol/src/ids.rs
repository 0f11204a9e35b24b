//! Types for all ids. No id type converts to another by accident, so none of them derefs to its
//! contents.
//!
//! Ids that people read or type have `Display` and `FromStr`, which are inverse to each other.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

macro_rules! numeric_id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
            rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

numeric_id! {
    /// A machine (process) of the cluster. The operator assigns the number and never reuses it.
    NodeId(u64)
}
numeric_id! {
    /// Raft's node id: one life of one partition's replica on one node. Never reused. A replica
    /// that lost acknowledged log entries comes back under a new id (ARCHITECTURE 5).
    ReplicaId(u64)
}
numeric_id! {
    /// A Raft group. 0 is the meta group, 1 the cluster's control group, partitions start at 2.
    GroupId(u32)
}
numeric_id! {
    /// One of the 4,096 hash slots. An agent (or a tenant with placement `single`) never changes
    /// its slot.
    Slot(u16)
}
numeric_id! {
    /// Number of a limit, assigned by the control group. Leaves and buckets refer to the limit by
    /// it.
    LimitNumber(u32)
}
numeric_id! {
    /// A position in a cluster's history of control changes. Each partition reports the latest that
    /// it has applied.
    ControlRevision(u64)
}

impl GroupId {
    /// Holds members, certificates and slot tables. Never holds tenant content.
    pub const META: GroupId = GroupId(0);
    /// Holds tenants, limits, bundles and tenant-wide holds of the cluster.
    pub const CONTROL: GroupId = GroupId(1);
    /// The first partition that hosts agents.
    pub const FIRST_PARTITION: u32 = 2;

    /// True for partitions that host agents' ledgers.
    pub fn is_partition(self) -> bool {
        self.0 >= Self::FIRST_PARTITION
    }
}

/// Id of a transparency log: a partition and an era. A restore opens a new era (ARCHITECTURE 10).
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct LogId {
    /// The Raft group that owns the log.
    pub group: GroupId,
    /// Counts restores of that partition, from 1.
    pub era: u32,
}

impl LogId {
    /// The log in the first era. A tree continues through restores, so its files are named by this.
    pub fn first_era(self) -> Self {
        Self { era: 1, ..self }
    }

    /// The checkpoint origin: `<cluster>/p/<partition>/<era>` of a partition,
    /// `<cluster>/cluster/<era>` of the cluster log, which the control group keeps.
    pub fn origin(&self, cluster: &str) -> String {
        match self.group {
            GroupId::CONTROL => format!("{cluster}/cluster/{}", self.era),
            group => format!("{cluster}/p/{group}/{}", self.era),
        }
    }

    /// Parses a checkpoint origin of this cluster. Returns `None` for any other text.
    pub fn of_origin(cluster: &str, origin: &str) -> Option<Self> {
        let place = origin.strip_prefix(cluster)?.strip_prefix('/')?;
        let (group, era) = match place.strip_prefix("cluster/") {
            Some(era) => (GroupId::CONTROL, era),
            None => {
                let (group, era) = place.strip_prefix("p/")?.split_once('/')?;
                (GroupId(group.parse().ok()?), era)
            }
        };
        let log = Self { group, era: era.parse().ok()? };
        (log.origin(cluster) == origin).then_some(log)
    }
}

/// Position of a decision in the audit trail: its log and its leaf index. Assigned during apply, so
/// it is the same on every replica.
///
/// Written `<partition>.<era>.<leaf index>`. Finding the leaf therefore needs no index.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    SerializeDisplay,
    DeserializeFromStr,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct DecisionId {
    /// The log that holds the leaf.
    pub log: LogId,
    /// Position in that log, from 0. Not the Raft index.
    pub leaf_index: u64,
}

impl fmt::Display for DecisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.log.group, self.log.era, self.leaf_index)
    }
}

/// The text is not of the form `<partition>.<era>.<leaf index>`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a decision id looks like 3.1.42 (partition, era, leaf index); got {0:?}")]
pub struct DecisionIdError(pub String);

impl FromStr for DecisionId {
    type Err = DecisionIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let refuse = || DecisionIdError(text.chars().take(80).collect());
        let mut parts = text.split('.');
        let mut next = || parts.next().filter(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit()));
        let group = next();
        let era = next();
        let leaf = next();
        let (Some(group), Some(era), Some(leaf), None) = (group, era, leaf, parts.next()) else { return Err(refuse()) };
        Ok(DecisionId {
            log: LogId {
                group: GroupId(group.parse().map_err(|_| refuse())?),
                era: era.parse().map_err(|_| refuse())?,
            },
            leaf_index: leaf.parse().map_err(|_| refuse())?,
        })
    }
}

impl PartialSchema for DecisionId {
    fn schema() -> RefOr<Schema> {
        let text = ObjectBuilder::new().schema_type(Type::String).pattern(Some(r"^[0-9]+\.[0-9]+\.[0-9]+$"));
        text.description(Some("Position of a record in the audit trail: `<partition>.<era>.<leaf index>`.")).into()
    }
}

impl ToSchema for DecisionId {}

/// A 16-byte keyed hash in place of a name (tenant, agent, session, tool …) in replicated and
/// logged bytes.
///
/// HMAC-SHA-256 under the tenant key, truncated (audit::keys). Names themselves never leave
/// encrypted bodies.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[rkyv(compare(PartialEq), derive(Debug))]
pub struct KeyedId(pub [u8; 16]);

/// The order of the bytes. The derived one calls `memcmp` at each step of a search in the ledger.
impl Ord for KeyedId {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for KeyedId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl KeyedId {
    /// Stands for an absent name: no session, no cohort.
    pub const NONE: KeyedId = KeyedId([0; 16]);

    /// True if the request gave no name.
    pub fn is_none(&self) -> bool {
        *self == Self::NONE
    }
}

impl fmt::Display for KeyedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyedId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_id_reads_back_as_written() {
        let id = DecisionId { log: LogId { group: GroupId(7), era: 2 }, leaf_index: 991 };
        assert_eq!(id.to_string(), "7.2.991");
        assert_eq!("7.2.991".parse::<DecisionId>(), Ok(id));
    }

    #[test]
    fn keyed_ids_have_the_order_of_their_bytes() {
        let with = |at: usize, byte: u8| std::array::from_fn(|index| if index == at { byte } else { 0 });
        let all: Vec<[u8; 16]> = (0..16).flat_map(|at| [with(at, 1), with(at, 0xff)]).collect();
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            assert_eq!(KeyedId(*one).cmp(&KeyedId(*other)), one.cmp(other));
        }
    }

    #[test]
    fn origins_read_back_as_written_and_no_others_do() {
        for (group, origin) in [(1, "demo/cluster/1"), (2, "demo/p/2/1"), (17, "demo/p/17/1")] {
            let log = LogId { group: GroupId(group), era: 1 };
            assert_eq!((log.origin("demo").as_str(), LogId::of_origin("demo", origin)), (origin, Some(log)));
        }
        for bad in ["demo/p/1/1", "demo/p/02/1", "demo/p/2", "demo/cluster/+1", "other/p/2/1", "demop/2/1", ""] {
            assert_eq!(LogId::of_origin("demo", bad), None, "{bad}");
        }
    }

    #[test]
    fn malformed_decision_ids_are_refused() {
        for text in ["", "7", "7.2", "7.2.", "7.2.3.4", "-1.2.3", "+1.2.3", "a.b.c", "7.2.99999999999999999999999"] {
            assert!(text.parse::<DecisionId>().is_err(), "{text:?} was accepted");
        }
    }
}
