//! Messages about changes of the cluster's rules.

use nethical_protocol::control::{ControlAck, Credential, EraseSpec, HoldSpec, IssuerSpec, LimitSpec, TenantSpec};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::settings::quarantine::QuarantineSpec;
use nethical_protocol::settings::retention::LegalHoldSpec;
use nethical_protocol::topology::Change;

use crate::rules::RulesPageV1;
use crate::rules::ended::TenantErasedV1;
use crate::runtime::message::message;

/// Control leader → nodes: new events exist. Body and answer are empty.
pub const KIND_NUDGE: u16 = 50;

message! {
    /// Asks for the next page of the cluster's rules.
    struct FetchRulesRequestV1 {
        /// The asking node.
        pub node: u64,
        /// Revision after which the page begins.
        pub after: u64,
        /// Revision of the rules that the asking node uses.
        pub known: u64,
        /// Applied revision of each group that the asking node leads.
        pub applied: Vec<(u32, u64)>,
    }

    /// Answer of a replica of the control group.
    enum FetchRulesResponseV1 {
        /// The page, from a leader that a quorum has confirmed.
        Page(RulesPageV1),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks for a change of the cluster's rules.
    struct ChangeRequestV1 {
        /// Id of the credential that asks. Empty for the cluster itself.
        pub by: String,
        /// The change.
        pub change: ChangeRulesV1,
    }

    /// A change of the cluster's rules.
    enum ChangeRulesV1 {
        /// Create a tenant.
        PutTenant(TenantSpec),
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
        PutPolicy(String),
        /// Place a hold on more than one agent.
        PlaceHold(HoldSpec),
        /// Lift a hold.
        LiftHold(HoldSpec),
        /// Store a policy bundle.
        StoreBundle(String),
        /// Activate a stored bundle.
        ActivateBundle([u8; 32]),
        /// End the canary. Without one, activate the previous bundle again.
        RollbackPolicy,
        /// Remove a stored bundle.
        RemoveBundle([u8; 32]),
        /// Evaluate a stored bundle in the shadow of the active one. `None` stops this.
        ShadowPolicy(Option<[u8; 32]>),
        /// Let a stored bundle decide for this percentage of agents.
        CanaryBundle([u8; 32], u8),
        /// Set the rules for automatic quarantine.
        PutQuarantine(QuarantineSpec),
        /// Erase the bodies about a subject.
        Erase(EraseSpec),
        /// Set a legal hold.
        SetLegalHold(LegalHoldSpec),
        /// Lift a legal hold.
        LiftLegalHold {
            /// Revision that set the hold.
            id: ControlRevision,
            /// Name of the person who asks, as given.
            by: String,
        },
        /// Rotate a signing key.
        TurnKey(TurnKeyV1),
        /// Change the members, or the nodes of a group.
        Topology(Change),
        /// Create a credential.
        PutCredential {
            /// The credential. Its times are set by the control group.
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
        EndTenant {
            /// Name of the tenant.
            tenant: String,
            /// Reason, as given.
            reason: String,
        },
        /// Give up keys of an ended tenant's agents.
        EraseTenant(TenantErasedV1),
    }

    /// Result of a change.
    enum ChangeResponseV1 {
        /// The change was made.
        Ack(ControlAck),
        /// The change failed, or its result is unknown.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Key to rotate.
    enum TurnKeyV1 {
        /// Signing key of the cluster.
        Cluster {
            /// Reason.
            reason: String,
            /// Time in seconds during which both the old and the new key sign.
            overlap_s: u64,
        },
        /// Key with which a node vouches.
        Node {
            /// The node.
            node: u64,
            /// Previous public key.
            before: [u8; 32],
            /// New public key.
            public: [u8; 32],
            /// Reason.
            reason: String,
        },
    }
}
