//! History of signing keys: the generations of the cluster's key with their ranges of leaves in the
//! cluster log, and each node's own keys for vouching. Contains only public keys.
//!
//! Built from events and equal on every node. A rotation is requested, prepared by the leader and
//! then committed. The first key needs no request. The end of an overlap and the destruction of a
//! seed are separate events. Seeds are stored elsewhere ([`crate::audit::signing::signing_seeds`]).

use std::collections::BTreeMap;

use nethical_audit::signing_keys::{GENERATIONS_MAX, Generation, Generations};
use nethical_protocol::error::Problem;
use nethical_protocol::limits::OVERLAP_S_MAX;

use super::{ControlState, EventV1, RevisedEventV1, check_length, invalid};

const NANOS: u64 = 1_000_000_000;

/// Events about signing keys. Frozen per version.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum SigningEventV1 {
    /// A rotation of the cluster's key was requested.
    Asked {
        /// Reason for the rotation.
        reason: String,
        /// Time in nanoseconds during which both the old and the new key sign.
        overlap_ns: u64,
        /// Log time of the request.
        at_ns: u64,
    },
    /// The cluster has a new key. From now on, it signs beside the previous one, if there is any.
    Turned {
        /// Generation of the new key.
        generation: u32,
        /// New public key.
        public: [u8; 32],
        /// Number of leaves in the cluster log at the rotation.
        leaf: u64,
        /// Log time of the rotation.
        at_ns: u64,
    },
    /// The old key was retired and signs nothing any more.
    Retired {
        /// Generation of the retired key.
        generation: u32,
        /// Number of leaves in the cluster log at that time.
        leaf: u64,
        /// Log time of the retirement.
        at_ns: u64,
    },
    /// No node has the seed any more.
    Destroyed {
        /// Generation of the destroyed seed.
        generation: u32,
        /// Log time of the event.
        at_ns: u64,
    },
    /// A node vouches with a new key of its own.
    Cosigner {
        /// The node.
        node: u64,
        /// Previous public key.
        before: [u8; 32],
        /// New public key.
        public: [u8; 32],
        /// Reason for the new key.
        reason: String,
        /// Log time of the event.
        at_ns: u64,
    },
    /// The cluster was restored. Backups have no seeds, so all keys end, and a new one is needed.
    Restored {
        /// Number of leaves that the cluster log has kept.
        leaf: u64,
        /// Time of the restore.
        at_ns: u64,
    },
}

/// Requests about signing keys. Frozen per version.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum SigningCommandV1 {
    /// Rotate the cluster's key. During an overlap, `overlap_s` 0 ends the overlap.
    Rotate {
        /// Reason for the rotation.
        reason: String,
        /// Time in seconds during which both the old and the new key sign.
        overlap_s: u64,
    },
    /// Use a new key, which is already stored on enough nodes.
    Turn {
        /// Generation of the new key.
        generation: u32,
        /// New public key.
        public: [u8; 32],
        /// Term in which the key was created. In another term, a different leader may have created
        /// another key.
        term: u64,
    },
    /// End the overlap, if it is over by the group's own time.
    Retire {
        /// Generation of the old key.
        generation: u32,
    },
    /// Record that no node has the seed any more.
    Destroyed {
        /// Generation of the destroyed seed.
        generation: u32,
    },
    /// Record a new key with which a node vouches.
    Cosigner {
        /// The node.
        node: u64,
        /// Previous public key.
        before: [u8; 32],
        /// New public key.
        public: [u8; 32],
        /// Reason for the new key.
        reason: String,
    },
}

/// Position of a change in the control group's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventPosition {
    /// Term of the entry.
    pub term: u64,
    /// Number of leaves in the cluster log.
    pub leaves: u64,
}

/// One generation of the cluster's key with its history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterKey {
    /// Number, public key and range of leaves in the cluster log.
    pub generation: Generation,
    /// Reason for the key. Empty for the first one.
    pub reason: String,
    /// Time of first use.
    pub since_ns: u64,
    /// Planned time of retirement, while a newer key signs beside this one.
    pub retires_ns: Option<u64>,
    /// Time of retirement.
    pub retired_ns: Option<u64>,
    /// True if no node has the seed any more.
    pub is_destroyed: bool,
}

/// A requested rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRotation {
    /// Reason for the rotation.
    pub reason: String,
    /// Overlap in nanoseconds.
    pub overlap_ns: u64,
    /// Log time of the request.
    pub at_ns: u64,
}

/// A current or earlier key with which a node vouches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CosignerKey {
    /// Public key.
    pub public: [u8; 32],
    /// Reason for the key. Empty for the first one.
    pub reason: String,
    /// Time of first use. 0 for the first key.
    pub since_ns: u64,
    /// Time of replacement by a newer key.
    pub until_ns: Option<u64>,
}

/// All signing keys and their history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Signing {
    keys: Vec<ClusterKey>,
    asked: Option<PendingRotation>,
    cosigners: BTreeMap<u64, Vec<CosignerKey>>,
}

impl Signing {
    /// State after a history of events.
    pub fn of(events: &[RevisedEventV1]) -> Self {
        let mut signing = Self::default();
        events.iter().for_each(|event| signing.fold(&event.event));
        signing
    }

    /// Applies one more event.
    pub fn fold(&mut self, event: &EventV1) {
        let EventV1::Signing(event) = event else { return };
        match event {
            SigningEventV1::Asked { reason, overlap_ns, at_ns } => {
                self.asked = Some(PendingRotation { reason: reason.clone(), overlap_ns: *overlap_ns, at_ns: *at_ns });
            }
            SigningEventV1::Turned { generation, public, leaf, at_ns } => {
                self.apply_rotation(*generation, *public, *leaf, *at_ns);
            }
            SigningEventV1::Retired { generation, leaf, at_ns } => {
                if let Some(key) = self.key_mut(*generation) {
                    (key.generation.until_leaf, key.retired_ns) = (Some(*leaf), Some(*at_ns));
                }
            }
            SigningEventV1::Destroyed { generation, .. } => {
                self.key_mut(*generation).into_iter().for_each(|key| key.is_destroyed = true);
            }
            SigningEventV1::Cosigner { node, before, public, reason, at_ns } => {
                let first = CosignerKey { public: *before, reason: String::new(), since_ns: 0, until_ns: None };
                let keys = self.cosigners.entry(*node).or_insert_with(|| vec![first]);
                keys.last_mut().into_iter().for_each(|key| key.until_ns = Some(*at_ns));
                keys.push(CosignerKey { public: *public, reason: reason.clone(), since_ns: *at_ns, until_ns: None });
            }
            SigningEventV1::Restored { leaf, at_ns } => {
                for key in self.keys.iter_mut().filter(|key| key.generation.is_currently_active()) {
                    (key.generation.until_leaf, key.retired_ns) = (Some(*leaf), Some(*at_ns));
                }
                let asked = PendingRotation { reason: "restore".to_owned(), overlap_ns: 0, at_ns: *at_ns };
                self.asked = Some(asked).filter(|_| !self.keys.is_empty());
                // The new nodes have the old ones' ids, and keys of their own.
                self.cosigners.clear();
            }
        }
    }

    fn apply_rotation(&mut self, number: u32, public: [u8; 32], leaf: u64, at_ns: u64) {
        // A request from before the first key is for the second one.
        let asked = self.asked.take_if(|_| !self.keys.is_empty());
        let retires_ns = at_ns.saturating_add(asked.as_ref().map_or(0, |asked| asked.overlap_ns));
        self.keys.last_mut().into_iter().for_each(|old| old.retires_ns = Some(retires_ns));
        self.keys.push(ClusterKey {
            generation: Generation { number, public, since_leaf: leaf, until_leaf: None },
            reason: asked.map(|asked| asked.reason).unwrap_or_default(),
            since_ns: at_ns,
            retires_ns: None,
            retired_ns: None,
            is_destroyed: false,
        });
    }

    fn key_mut(&mut self, generation: u32) -> Option<&mut ClusterKey> {
        self.keys.iter_mut().find(|key| key.generation.number == generation)
    }

    /// All generations of the cluster's key, oldest first. Empty until the control group's first
    /// leader has made one.
    pub fn keys(&self) -> &[ClusterKey] {
        &self.keys
    }

    /// The generations in the form for verifiers.
    pub fn generations(&self) -> Generations {
        Generations(self.keys.iter().map(|key| key.generation).collect())
    }

    /// Requested rotation that is not complete yet.
    pub fn asked(&self) -> Option<&PendingRotation> {
        self.asked.as_ref()
    }

    /// True if the leader must make a key: the cluster has none yet, or a rotation was requested.
    pub fn needs_key(&self) -> bool {
        self.keys.is_empty() || self.asked.is_some()
    }

    /// Number of the newest generation. 0 before the first one.
    pub fn newest(&self) -> u32 {
        self.keys.last().map_or(0, |key| key.generation.number)
    }

    /// Older generation that still signs beside the newest one.
    pub fn overlapping(&self) -> Option<&ClusterKey> {
        let (_, older) = self.keys.split_last()?;
        older.iter().find(|key| key.generation.is_currently_active())
    }

    /// Retired generations whose seeds may still exist.
    pub fn retiring(&self) -> impl Iterator<Item = &ClusterKey> {
        self.keys.iter().filter(|key| !key.generation.is_currently_active() && !key.is_destroyed)
    }

    /// Current and earlier keys of each node that ever rotated its own key, oldest first.
    pub fn cosigners(&self) -> &BTreeMap<u64, Vec<CosignerKey>> {
        &self.cosigners
    }

    /// Current key of a node, if it ever rotated its own key.
    pub fn cosigner(&self, node: u64) -> Option<&CosignerKey> {
        self.cosigners.get(&node)?.last()
    }
}

/// Event for a request. `None` if nothing has to change.
pub(super) fn event_of(
    state: &ControlState,
    command: &SigningCommandV1,
    position: EventPosition,
) -> Result<Option<EventV1>, Problem> {
    let signing = Signing::of(state.events());
    let at_ns = state.now_ns();
    let event = match command {
        SigningCommandV1::Rotate { reason, overlap_s } => rotate(&signing, reason, *overlap_s, position, at_ns)?,
        SigningCommandV1::Turn { generation, public, term } => {
            let is_next = signing.needs_key() && *generation == signing.newest() + 1;
            if !is_next || *term != position.term {
                return Ok(None);
            }
            let generation = *generation;
            let public = *public;
            let leaf = position.leaves;
            Some(SigningEventV1::Turned { generation, public, leaf, at_ns })
        }
        SigningCommandV1::Retire { generation } => {
            let is_over = |key: &&ClusterKey| {
                key.generation.number == *generation && key.retires_ns.is_some_and(|until_ns| until_ns <= at_ns)
            };
            signing.overlapping().filter(is_over).map(|_| retired(*generation, position, at_ns))
        }
        SigningCommandV1::Destroyed { generation } => {
            let is_it = |key: &ClusterKey| key.generation.number == *generation;
            let generation = *generation;
            signing.retiring().any(is_it).then_some(SigningEventV1::Destroyed { generation, at_ns })
        }
        SigningCommandV1::Cosigner { node, before, public, reason } => {
            cosigner(&signing, *node, *before, *public, reason, at_ns)?
        }
    };
    Ok(event.map(EventV1::Signing))
}

fn retired(generation: u32, position: EventPosition, at_ns: u64) -> SigningEventV1 {
    SigningEventV1::Retired { generation, leaf: position.leaves, at_ns }
}

fn rotate(
    signing: &Signing,
    reason: &str,
    overlap_s: u64,
    position: EventPosition,
    at_ns: u64,
) -> Result<Option<SigningEventV1>, Problem> {
    check_length("the reason", reason)?;
    if overlap_s > OVERLAP_S_MAX {
        return Err(invalid(format!("the overlap is {overlap_s} s; {OVERLAP_S_MAX} are possible")));
    }
    if signing.asked.is_some() {
        return Ok(None);
    }
    if let Some(key) = signing.overlapping() {
        let generation = key.generation.number;
        return match overlap_s {
            0 => Ok(Some(retired(generation, position, at_ns))),
            _ => Err(invalid(format!(
                "generation {generation} of the cluster's key still signs beside generation {}; an overlap of 0 (--now) ends that",
                signing.newest()
            ))),
        };
    }
    if signing.keys.len() >= GENERATIONS_MAX {
        return Err(invalid(format!(
            "the cluster has had {GENERATIONS_MAX} signing keys, and has no capacity for another one"
        )));
    }
    let overlap_ns = overlap_s.saturating_mul(NANOS);
    Ok(Some(SigningEventV1::Asked { reason: reason.to_owned(), overlap_ns, at_ns }))
}

fn cosigner(
    signing: &Signing,
    node: u64,
    before: [u8; 32],
    public: [u8; 32],
    reason: &str,
    at_ns: u64,
) -> Result<Option<SigningEventV1>, Problem> {
    check_length("the reason", reason)?;
    let keys = signing.cosigners.get(&node).map_or(&[][..], Vec::as_slice);
    if keys.last().is_some_and(|key| key.public == public) {
        return Ok(None);
    }
    if keys.iter().any(|key| key.public == public) || keys.last().is_some_and(|key| key.public != before) {
        return Err(invalid(format!("node {node} vouches by another key than it says; ask it again")));
    }
    if keys.len().max(1) >= GENERATIONS_MAX {
        return Err(invalid(format!(
            "node {node} has had {GENERATIONS_MAX} keys, and there is no capacity for another one"
        )));
    }
    Ok(Some(SigningEventV1::Cosigner { node, before, public, reason: reason.to_owned(), at_ns }))
}

#[cfg(test)]
#[path = "signing_keys_tests.rs"]
mod tests;
