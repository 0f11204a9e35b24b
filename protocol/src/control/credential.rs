//! Credentials of callers as the control group keeps them. They hold no secret: of a key, only its
//! digest is known.

use crate::control::caller::Role;
use crate::ids::ControlRevision;

/// Proof by which a caller is recognised.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proof {
    /// A key as [`KEY_PREFIX`] describes it.
    Key(String),
    /// Names in a client certificate that the cluster's authority has signed: URIs, as SPIFFE has
    /// them, and DNS names.
    Certificate(Vec<String>),
}

/// Begins every key: `nth_<id>_<64 hex digits>`. Scanners for leaked secrets find it by this.
pub const KEY_PREFIX: &str = "nth_";

/// Mark by which a credential is recognised.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum CredentialMatch {
    /// SHA-256 of a key. A random key of 256 bits needs no slow hash.
    Key([u8; 32]),
    /// A URI or DNS name in a client certificate.
    Certificate(String),
}

/// A credential.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Credential {
    /// Its id: random, and part of the key.
    pub id: String,
    /// Name of the person or program.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Its tenant; empty for all tenants.
    pub tenant: String,
    /// Agents for which it may ask; empty for all of its tenant. `*` stands for any text.
    pub agents: Vec<String>,
    /// Groups of approvers to which its holder belongs.
    pub groups: Vec<String>,
    /// Mark by which it is recognised.
    pub mark: CredentialMatch,
    /// Time from which it is worth nothing, nanoseconds since 1970; 0 for never.
    pub until_ns: u64,
    /// Time at which it was created, nanoseconds since 1970.
    pub since_ns: u64,
    /// Id of the credential that created it.
    pub by: String,
    /// Its place among the other credentials. The control group fills it in.
    pub lineage: Lineage,
}

/// Relations of a credential to others: what is revoked with it, and who chose its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Lineage {
    /// Id of the credential with which it is revoked. This is its creator at first. If the parent
    /// is revoked and its children are kept, the grandparent takes its place.
    pub parent: String,
    /// Id of the key that it replaced in a rotation.
    pub replaces: Option<String>,
    /// See [`crate::control::caller::HoldAuthority::minted_at`].
    pub minted_at: ControlRevision,
}

impl Credential {
    /// True if it has not ended at this time.
    pub fn is_valid(&self, now_ns: u64) -> bool {
        self.until_ns == 0 || now_ns < self.until_ns
    }
}
