//! Messages about changes of the cluster's rules.

use nethical_protocol::control::{ControlAck, TenantSpec};
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::topology::Change;

use crate::rules::legal_holds::LegalHoldV1;
use crate::rules::tenant_policies::BundleChangeV1;
use crate::rules::undo::UndoV1;
use crate::rules::{ControlCommandV1, ErasureV1, RulesPageV1};
use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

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

    /// Asks what the rules were that have changed since a time.
    struct UndoRequestV1 {
        /// The time, in nanoseconds since 1970.
        pub at_ns: u64,
        /// Only the rules of this tenant.
        pub tenant: Option<String>,
        /// Cursor of the last record that the sender has. Empty at first.
        pub cursor: String,
    }

    /// A page of the undo log.
    struct UndoPageV1 {
        /// Newest revision of the control group.
        pub revision: ControlRevision,
        /// Earliest time to which all rules in question go back.
        pub complete_since_ns: u64,
        /// The first change of each rule after the time. Empty at the end.
        pub records: Vec<UndoV1>,
    }

    /// Asks for a change of the cluster's rules.
    struct ChangeRequestV1 {
        /// Id of the credential that asks. Empty for the cluster itself.
        pub by: String,
        /// The change.
        pub change: ChangeRulesV1,
    }

    /// A requested change of the cluster's rules. The leader completes all but the first variant.
    #[allow(clippy::large_enum_variant, reason = "administrators ask seldom")]
    enum ChangeRulesV1 {
        /// A change to log as it is. The leader refuses it unless [`ControlCommandV1::is_requestable`].
        Command(ControlCommandV1),
        /// Create a tenant.
        PutTenant(TenantSpec),
        /// Store and activate a policy bundle.
        PutPolicy(String),
        /// Store a policy bundle.
        StoreBundle(String),
        /// Erase the bodies about a subject of the tenant with this id. The subject's name does not
        /// travel, because the leader may be outside the residency of its home (SPEC G8).
        Erase(KeyedId, ErasureV1),
        /// Set a legal hold in the tenant with this id, likewise without a subject's name.
        SetLegalHold(KeyedId, LegalHoldV1),
        /// Change the members, or the nodes of a group.
        Topology(Change),
        /// End a tenant.
        EndTenant {
            /// Name of the tenant.
            tenant: String,
            /// Reason, as given.
            reason: String,
        },
        /// Change the policy bundles of the tenant with this name.
        TenantPolicy(String, BundleChangeV1),
    }
}

leader_responses! {
    /// The change was made. After a problem, its result may be unknown.
    ChangeResponseV1 = ControlAck;
    /// The next records of the undo log.
    UndoResponseV1 = UndoPageV1;
}

impl From<ControlCommandV1> for ChangeRulesV1 {
    fn from(command: ControlCommandV1) -> Self {
        Self::Command(command)
    }
}
