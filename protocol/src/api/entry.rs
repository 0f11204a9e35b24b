//! Queries to the audit trail, their answers, and receipts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::action::price::Price;
use crate::decision::{Decision, Verdict};
use crate::error::{Code, Problem};
use crate::ids::DecisionId;
use crate::ids::GroupId;
use crate::json::Json;
use crate::schema;

operations! {
    "audit";

    /// Find audit entries of all partitions, newest first by default.
    ListEntries: GET "/v1/audit/entries" query: EntryQuery, -> EntryPage, Read in (query.tenant);

    /// Show one audit entry.
    GetEntry: GET "/v1/audit/entries/{decision_id}" (decision_id: DecisionId) -> EntryView, Read in [decision_id];

    /// Show an entry without masks, and record who has seen it.
    ///
    /// All other operations mask personal data for a browser's session. The record is a notice with
    /// the outcome `revealed`; repeats by one credential within a minute share it.
    RevealEntry: POST "/v1/audit/entries/{decision_id}/reveal" (decision_id: DecisionId) -> EntryView,
        Read in [decision_id];

    /// Prove a decision against a published checkpoint, with a signature of every replica that
    /// holds it.
    GetReceipt: GET "/v1/audit/receipts/{decision_id}" (decision_id: DecisionId) -> ReceiptView, Read in [decision_id];

    /// Get leaves and encrypted bodies as stored, from an index on.
    GetRawLeaves: GET "/v1/audit/raw/{partition}" (partition: GroupId) query: RawLeavesQuery, -> RawLeaves, Read in cluster;
}

/// Selects consecutive leaves of one log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RawLeavesQuery {
    /// Index of the first leaf.
    pub from: u64,
    /// Number of leaves: 256 by default, and at most 1,024.
    pub count: Option<u64>,
}

/// Filter for audit entries. An entry must match every field that is given. Agents, sessions and
/// tools can be named only together with their tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EntryQuery {
    /// One partition, or all.
    #[serde(rename = "partition")]
    pub group: Option<u32>,
    /// One tenant.
    pub tenant: Option<String>,
    /// Only this home. Default: all that the node may read; the answer names the others.
    pub home: Option<String>,
    /// One agent of that tenant.
    pub agent: Option<String>,
    /// One session of that tenant.
    pub session: Option<String>,
    /// One action name of that tenant.
    pub tool: Option<String>,
    /// First log time, included: a date, RFC 3339, or nanoseconds since 1970.
    #[serde(rename = "from", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = Option<String>)]
    pub from_ns: Option<u64>,
    /// End of the log time, excluded: a date, RFC 3339, or nanoseconds since 1970.
    #[serde(rename = "to", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = Option<String>)]
    pub to_ns: Option<u64>,
    /// One verdict.
    #[schema(value_type = Option<Verdict>)]
    pub verdict: Option<String>,
    /// Lowest risk, 0..=1000.
    #[schema(maximum = 1000)]
    pub risk_min: Option<u16>,
    /// Highest risk, included.
    #[schema(maximum = 1000)]
    pub risk_max: Option<u16>,
    /// Name of a rule that took part in the decision.
    pub rule: Option<String>,
    /// One kind of entry.
    #[schema(value_type = Option<schema::EntryKind>)]
    pub kind: Option<String>,
    /// Words that the body must contain: all of them, a phrase `"in a row"`, or a beginning
    /// `refun*`. The tenant must have text search. An entry with an unreadable body is returned as
    /// `unavailable`, because it may match.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub text: Option<String>,
    /// `desc`, newest first, or `asc`. Default: `desc`.
    #[schema(value_type = Option<schema::SortOrder>)]
    pub order: Option<String>,
    /// Cursor from an earlier page of the same query.
    pub cursor: Option<String>,
    /// Page size, 1..=1000. Default: 50.
    #[schema(minimum = 1, maximum = 1000, default = 50)]
    pub limit: Option<usize>,
    /// Skips all existing entries and returns only new ones. Needs `asc` and no cursor.
    #[serde(skip)]
    pub from_end: bool,
    /// Returns a cursor after each entry, for callers that pass entries on one by one.
    #[serde(skip)]
    pub cursors: bool,
}

impl EntryQuery {
    /// Refuses names that mean nothing without their tenant.
    ///
    /// # Errors
    /// `malformed-request`.
    pub fn check(&self) -> Result<(), Problem> {
        match self.tenant.is_none()
            && [&self.agent, &self.session, &self.tool, &self.text].iter().any(|one| one.is_some())
        {
            true => {
                Err(Problem::new(Code::MalformedRequest, "agent, session, tool and text need their tenant beside them"))
            }
            false => Ok(()),
        }
    }
}

/// Some entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EntryPage {
    /// The entries by log time; within a partition by leaf index.
    pub entries: Vec<EntryView>,
    /// Cursor after this page. The same query with it continues there, now or when there are more
    /// entries.
    pub cursor: String,
    /// False if no partition that answered has more. A page may be short, even empty, and still
    /// have a next page.
    pub more: bool,
    /// Partitions without an answer from any replica. Their entries come with a later page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_partitions: Vec<u32>,
    /// Homes that this node may not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// One cursor for each entry, if the query asked for them. The same query with one continues
    /// after its entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cursors: Vec<String>,
}

/// A home that an answer leaves out, because the node is outside of its residency. Ask the same
/// question there, with `home`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemoteHome {
    /// Its name.
    pub home: String,
    /// Its partitions. The answer also lists them among those that did not answer.
    pub partitions: Vec<u32>,
    /// Listeners within its residency as `http://`, `https://` or `quic://host:port`, the best ones
    /// first.
    pub endpoints: Vec<String>,
}

/// One audit entry, opened where this node holds the key.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EntryView {
    /// The entry's id: its position in the audit trail.
    pub decision_id: DecisionId,
    /// `decision`, `control`, `hold-placed`, `hold-lifted`, `era-opened`, `reservation-ended`,
    /// `approval-decided`, `denials-repeated`, `subjects-erased`, `notice`.
    #[schema(value_type = schema::EntryKind)]
    pub kind: String,
    /// Log time, nanoseconds since 1970.
    pub at_ns: u64,
    /// RFC 6962 leaf hash, hex.
    pub leaf_hash: String,
    /// The decision as it was answered; absent for other kinds.
    pub decision: Option<Decision>,
    /// The encrypted body, opened: the action, or the reason of a hold.
    #[schema(value_type = Option<Value>)]
    pub body: Option<Json>,
    /// Reason for a missing body: `erased`, `expired`, or `unavailable` for now. Absent if the body
    /// is shown or the entry has none.
    #[schema(value_type = Option<schema::BodyState>)]
    pub body_state: Option<String>,
    /// What the entry means, with what it takes from the decision that it is about.
    #[serde(default)]
    pub details: EntryDetails,
}

/// The meaning of an audit entry. Names are absent where the body that has them cannot be read.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct EntryDetails {
    /// Log time in RFC 3339.
    pub at: String,
    /// The tenant.
    pub tenant: Option<String>,
    /// The agent.
    pub agent: Option<String>,
    /// The decision that an approval, a settlement, repeats or a notice are about.
    pub decision: Option<DecisionId>,
    /// The name of that decision's action, or of the entry's own: the tool or the model.
    pub name: Option<String>,
    /// For an approval, the action that it is about, like the `body` of that decision.
    #[schema(value_type = Option<Value>)]
    pub action: Option<Json>,
    /// How it ended. A reservation: `committed`, `released`, `expired` or `late`. An approval:
    /// `approved`, `denied`, `expired` or `closed`. A hold: the agent's state afterwards. A notice:
    /// `approval-expiring`, `limit-80`, `limit-95`, `limit-exhausted`, `alarm` or `revealed`.
    pub outcome: Option<String>,
    /// What the entry adds to the spending, by unit, without `requests`. A late settlement takes
    /// back what the expiry charged, so its amounts may be negative. All entries add up to the total.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub charged: BTreeMap<String, i64>,
    /// What the decision has reserved, by unit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved: BTreeMap<String, u64>,
    /// The price at which a model call is charged.
    pub price: Option<Price>,
    /// Number of repeated denials.
    pub count: Option<u64>,
    /// A notice or an erasure, in a sentence.
    pub text: Option<String>,
}

/// A proof that outlives the cluster. A verifier key is enough to check it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReceiptView {
    /// Id of the decision.
    pub decision_id: DecisionId,
    /// The leaf's canonical bytes, base64.
    pub leaf: String,
    /// The inclusion proof with its checkpoint and cosignatures, as text (c2sp.org/tlog-proof).
    pub receipt: String,
    /// Proof that the cluster log contains the checkpoint. Null until the cluster log has a
    /// checkpoint that covers the decision and that a quorum cosigned. Null also if the control
    /// partition's leader does not answer.
    #[serde(default)]
    pub cluster: Option<ClusterProofView>,
}

/// Proof that the cluster log contains a partition's checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterProofView {
    /// The checkpoint as the cluster log has it: a note with only its own log's signature.
    pub leaf: String,
    /// Its inclusion proof, with the cluster log's checkpoint and cosignatures
    /// (c2sp.org/tlog-proof).
    pub proof: String,
}

/// Leaves as stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RawLeaves {
    /// Index of the first leaf.
    pub from: u64,
    /// Canonical leaf bytes, base64.
    pub leaves: Vec<String>,
    /// Encrypted bodies, base64, one for each leaf.
    pub bodies: Vec<String>,
}
