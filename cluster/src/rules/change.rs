//! Entries of the control group's log: changes that administrators request, and checkpoints.

use bytes::Bytes;
use rkyv::rancor::Error;

use nethical_protocol::control::{Credential, HoldSpec, IssuerSpec, LimitSpec, TenantSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::settings::quarantine::QuarantineSpec;

use super::{ErasureV1, ended, legal_holds};
use crate::rules::signing_keys::SigningAskV1;
use crate::rules::topology::TopologyChangeV1;

/// One entry of the control group's log. Frozen per version.
#[allow(clippy::large_enum_variant, reason = "administrators ask seldom")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ControlEntryV1 {
    /// A change of the cluster's rules.
    Change(ChangeV1),
    /// Checkpoints of partitions' logs for the cluster log, as notes with only their own log's
    /// signature.
    Checkpoints(Vec<String>),
    /// Drops superseded events from the history.
    Compact {
        /// A revision that every partition has applied.
        through: ControlRevision,
        /// Number of revisions before it whose removals and summaries stay.
        retained: u64,
    },
}

impl ControlEntryV1 {
    /// Encodes the entry.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from(rkyv::to_bytes::<Error>(self).expect("encoding into memory cannot fail").into_vec())
    }
}

/// A change requested by an administrator, completed by the leader with time and new keys.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChangeV1 {
    /// Wall clock of the leader in nanoseconds since 1970.
    pub now_ns: u64,
    /// Id of the credential that asks. Empty for the cluster itself.
    pub by: String,
    /// The requested change.
    pub change: AskV1,
}

/// Requests to the control group.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum AskV1 {
    /// Create a tenant.
    PutTenant {
        /// The tenant.
        spec: TenantSpec,
        /// Encrypted key of the tenant. Unused if the tenant exists.
        wrapped_key: Vec<u8>,
    },
    /// Set a limit.
    PutLimit(LimitSpec),
    /// Remove a limit.
    RemoveLimit {
        /// Tenant of the limit.
        tenant: String,
        /// Id of the limit.
        id: String,
    },
    /// Store and activate a policy bundle.
    PutPolicy {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle, validated by the proposer.
        text: String,
    },
    /// Place a hold.
    PlaceHold(HoldSpec),
    /// Lift the holds of this scope.
    LiftHold(HoldSpec),
    /// Activate a policy bundle if the cluster never had one.
    FirstPolicy {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle, validated by the proposer.
        text: String,
    },
    /// Store a policy bundle.
    StoreBundle {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle, validated by the proposer.
        text: String,
    },
    /// Activate a stored bundle.
    ActivateBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// End the canary. Without one, activate the previous bundle again.
    RollbackPolicy,
    /// Remove a stored bundle.
    RemoveBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// Evaluate a stored bundle in the shadow of the active one.
    ShadowPolicy {
        /// Digest of the bundle. `None` ends the shadow policy.
        digest: Option<[u8; 32]>,
    },
    /// Let a stored bundle decide for a share of agents.
    CanaryBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
        /// Percentage of agents, from 1 to 100.
        percent: u8,
    },
    /// Set the rules for automatic quarantine of a tenant or the cluster.
    PutQuarantine(QuarantineSpec),
    /// Erase the bodies about a subject.
    Erase(ErasureV1),
    /// Set a legal hold.
    SetLegalHold(legal_holds::LegalHoldV1),
    /// Lift a legal hold.
    LiftLegalHold {
        /// Revision that set the hold.
        id: ControlRevision,
        /// Name of the person who asks, as given.
        by: String,
    },
    /// Rotate or retire signing keys.
    Signing(SigningAskV1),
    /// Change the members, or the nodes of a group. Contains the topology at bootstrap, which
    /// the first change records.
    Topology(TopologyChangeV1),
    /// Create a credential.
    PutCredential {
        /// The credential. Its times are set by apply.
        credential: Credential,
        /// Seconds until it ends; 0 for never.
        ttl_s: u64,
        /// Credential that it replaces, with the seconds for which that one stays valid.
        replaces: Option<(String, u64)>,
    },
    /// Revoke a credential.
    RevokeCredential {
        /// Id of the credential.
        id: String,
        /// True to keep the credentials that it created.
        keep_children: bool,
    },
    /// Declare an issuer of tokens.
    PutIssuer(IssuerSpec),
    /// Remove an issuer of tokens.
    RemoveIssuer {
        /// Name of the issuer.
        name: String,
        /// True to keep the credentials that bearers of its tokens created.
        keep_children: bool,
    },
    /// End a tenant.
    EndTenant(ended::TenantEndedV1),
    /// Give up keys of an ended tenant's agents.
    EraseTenant(ended::TenantErasedV1),
}

/// Result of a change. Equal on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// The change was made with this revision.
    Revision(ControlRevision),
    /// Nothing had to change. This is the current revision.
    Unchanged(ControlRevision),
    /// The change is invalid.
    Refused(Problem),
}
