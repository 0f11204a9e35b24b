//! Administration API for querying the audit trail and fetching receipts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{ActionSummary, TaintSource};
use crate::action::price::{CostSource, Price};
use crate::decision::{Decision, Verdict};
use crate::error::{Code, Problem};
use crate::ids::DecisionId;
use crate::ids::GroupId;
use crate::json::Json;
use crate::schema;
pub use crate::topology::restore::LostRecords;

operations! {
    "audit";

    /// Search the audit entries of all partitions, newest first by default.
    ListEntries: GET "/v1/audit/entries" query: EntryQuery, -> EntryPage, Read in (query.tenant), served in Outage;

    /// Show one audit entry.
    GetEntry: GET "/v1/audit/entries/{decision_id}" (decision_id: DecisionId) -> EntryView, Read in [decision_id],
        served in Outage;

    /// Show an unmasked audit entry, and record who viewed it.
    ///
    /// All other operations mask personal data for users who are logged in with a browser. The
    /// access is recorded as an audit entry of kind `notice` with the outcome `revealed`. Repeated
    /// requests with the same credential within one minute are recorded only once.
    RevealEntry: POST "/v1/audit/entries/{decision_id}/reveal" (decision_id: DecisionId) -> EntryView,
        Read in [decision_id];

    /// Get a receipt that proves that a decision is in the audit log.
    ///
    /// The receipt shows that the decision is included in a published checkpoint, which is a signed
    /// statement of the log's size and root hash. Every replica that stores the decision also signs
    /// the checkpoint.
    GetReceipt: GET "/v1/audit/receipts/{decision_id}" (decision_id: DecisionId) -> ReceiptView, Read in [decision_id],
        served in Outage;

    /// Get a range of audit records exactly as stored.
    ///
    /// Each record consists of a Merkle tree leaf and an encrypted body.
    GetRawLeaves: GET "/v1/audit/raw/{partition}" (partition: GroupId) query: RawLeavesQuery, -> RawLeaves, Read in cluster;
}

/// Query parameters that select consecutive records (Merkle tree leaves) of one audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RawLeavesQuery {
    /// Index of the first leaf.
    pub from: u64,
    /// Number of leaves to return. The default is 256, and the maximum is 1,024.
    pub count: Option<u64>,
}

/// Query parameters for searching audit entries. An entry must match all given filters. Filtering
/// by agent, user, session, tool or text also requires `tenant`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EntryQuery {
    /// Return only entries of this partition. By default, all partitions are searched.
    #[serde(rename = "partition")]
    pub group: Option<u32>,
    /// Return only entries of this tenant.
    pub tenant: Option<String>,
    /// Return only entries in this home (a named set of partitions). By default, the response
    /// covers all homes that data residency allows this node to read, and lists the other homes in
    /// `remote_homes`.
    pub home: Option<String>,
    /// Return only entries of this agent. Requires `tenant`.
    pub agent: Option<String>,
    /// Return only this session's decisions and charges. Requires `tenant`.
    pub session: Option<String>,
    /// Return only entries with this action name. Requires `tenant`.
    pub tool: Option<String>,
    /// Start of the time range, inclusive: a date, an RFC 3339 timestamp, or nanoseconds since
    /// 1970.
    #[serde(rename = "from", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = Option<String>)]
    pub from_ns: Option<u64>,
    /// End of the time range, exclusive: a date, an RFC 3339 timestamp, or nanoseconds since 1970.
    #[serde(rename = "to", deserialize_with = "crate::time::deserialize")]
    #[schema(value_type = Option<String>)]
    pub to_ns: Option<u64>,
    /// Return only entries with this verdict.
    #[schema(value_type = Option<Verdict>)]
    pub verdict: Option<String>,
    /// Minimum risk score, inclusive, from 0 to 1000.
    #[schema(maximum = 1000)]
    pub risk_min: Option<u16>,
    /// Maximum risk score, inclusive, from 0 to 1000.
    #[schema(maximum = 1000)]
    pub risk_max: Option<u16>,
    /// Return only decisions that this rule contributed to.
    pub rule: Option<String>,
    /// Return only entries of this kind.
    #[schema(value_type = Option<schema::EntryKind>)]
    pub kind: Option<String>,
    /// Full-text search terms, all of which must occur in the body. Use quotes for a phrase
    /// (`"in a row"`) and `*` for a prefix (`refun*`). Text search must be enabled for the tenant.
    /// An entry whose body is `corrupt` is returned, because it might match.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub text: Option<String>,
    /// Return only this user's decisions (`context.user`, verified or not), with their settlements,
    /// approvals, repeated denials and adjustments. Requires `tenant`.
    pub user: Option<String>,
    /// Return only decisions with a verdict that observe mode did not enforce. `verdict` and `rule`
    /// then refer to that verdict.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub observed: bool,
    /// Return only settlements and charges whose amount is an estimate.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub estimated: bool,
    /// The sort order: `desc` (newest first, the default) or `asc` (oldest first).
    #[schema(value_type = Option<schema::SortOrder>)]
    pub order: Option<String>,
    /// The cursor returned with an earlier page of the same query.
    pub cursor: Option<String>,
    /// Page size, from 1 to 1000. Default: 50.
    #[schema(minimum = 1, maximum = 1000, default = 50)]
    pub limit: Option<usize>,
    /// Skips all existing entries and returns only new entries. Requires the order `asc` and no
    /// cursor.
    #[serde(skip)]
    pub from_end: bool,
    /// Returns a cursor for each entry, for callers that forward entries one at a time.
    #[serde(skip)]
    pub cursors: bool,
    /// Returns only backdated adjustments that take effect before this time.
    #[serde(skip)]
    pub effective_before_ns: Option<u64>,
}

impl EntryQuery {
    /// Checks that filters which only make sense within a tenant are accompanied by `tenant`.
    ///
    /// # Errors
    /// Returns `malformed-request` if `agent`, `user`, `session`, `tool` or `text` is set without `tenant`.
    pub fn check(&self) -> Result<(), Problem> {
        let tenant_filters = [&self.agent, &self.user, &self.session, &self.tool, &self.text];
        if self.tenant.is_none() && tenant_filters.iter().any(|filter| filter.is_some()) {
            return Err(Problem::new(
                Code::MalformedRequest,
                "the filters `agent`, `user`, `session`, `tool` and `text` require a tenant; specify one",
            ));
        }
        Ok(())
    }
}

/// One page of audit entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EntryPage {
    /// The entries, ordered by their timestamps. Entries of the same partition are ordered by their
    /// position in its audit log.
    pub entries: Vec<EntryView>,
    /// Further entries of the `missing_partitions`, without their bodies. They come from a replica that
    /// may lag. When the partition has recovered, a later page returns them again in `entries`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub provisional_entries: Vec<EntryView>,
    /// The position after this page. Repeat the query with this cursor to continue from there,
    /// either immediately or after new entries have been written.
    pub cursor: String,
    /// True if the next page may have more entries, even if this page is short or empty. If it is false
    /// and no partition is missing, the pages include every entry that was acknowledged before the query.
    pub more: bool,
    /// Partitions that could not be read completely, for example because they have no leader. The cursor
    /// does not pass their remaining entries, so a later page returns them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_partitions: Vec<u32>,
    /// Permanently lost records that may have matched the query. Every page lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_records: Vec<LostRecords>,
    /// Records that the request's cursor had passed, and that a restore has discarded since. The page
    /// resumes before them, because new records reuse their indexes. Only that page lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discarded_records: Vec<LostRecords>,
    /// Homes (sets of partitions) that are omitted because data residency does not allow this node
    /// to read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_homes: Vec<RemoteHome>,
    /// One cursor per entry, if the query requested them. Repeating the query with one of these
    /// cursors continues after the corresponding entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cursors: Vec<String>,
}

/// A home (a named set of partitions) that is omitted from a response because its data must stay in
/// regions other than the responding node's. To read that data, send the same query to one of the
/// home's `endpoints`, and add the `home` parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemoteHome {
    /// The home's name.
    pub home: String,
    /// The home's partitions. They are also listed in the response's `missing_partitions`.
    pub partitions: Vec<u32>,
    /// Addresses of nodes in the regions where the home's data is allowed, in order of preference.
    /// Each is an `http://`, `https://` or `quic://host:port` URL.
    pub endpoints: Vec<String>,
}

/// An audit entry. Its body is decrypted if this node has the encryption key.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EntryView {
    /// The entry's id, which identifies its position in the audit trail.
    pub decision_id: DecisionId,
    /// The kind of entry: `decision`, `control`, `hold-placed`, `hold-lifted`, `era-opened`,
    /// `reservation-ended`, `approval-decided`, `denials-repeated`, `subjects-erased`, `notice`,
    /// `charge`, `targets-changed` or `lost`.
    #[schema(value_type = schema::EntryKind)]
    pub kind: String,
    /// Time of the entry, in nanoseconds since 1970, according to the Raft leader's clock (log
    /// time).
    pub at_ns: u64,
    /// The RFC 6962 leaf hash, in hexadecimal.
    pub leaf_hash: String,
    /// The decision as it was returned to the caller. Absent for other kinds of entries.
    pub decision: Option<Decision>,
    /// The entry's decrypted body. It contains the action or, for a hold (kill switch), the reason
    /// for the hold.
    #[schema(value_type = Option<Value>)]
    pub body: Option<Json>,
    /// The reason why the body is missing: `erased`, `expired`, `corrupt`, or temporarily `unavailable`.
    /// Absent if the body is included or the entry has no body. The `entries` of a page are never
    /// `unavailable`.
    pub body_state: Option<BodyState>,
    /// A summary of the entry, including details from the decision that it refers to.
    #[serde(default)]
    pub details: EntryDetails,
}

string_enum! {
    /// The reason why the body of an audit record cannot be read.
    pub enum BodyState {
        /// The data of the agent or person that the body concerns was erased.
        Erased = "erased",
        /// The tenant's retention period for the body has ended.
        Expired = "expired",
        /// The body cannot be decrypted at the moment, but a retry may succeed.
        Unavailable = "unavailable",
        /// The stored body or its key is damaged.
        Corrupt = "corrupt",
    }
}

/// A summary of an audit entry. Names are absent if the body that contains them cannot be read.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct EntryDetails {
    /// Time of the entry according to the Raft leader's clock (log time), in RFC 3339 format.
    pub at: String,
    /// The tenant's name.
    pub tenant: Option<String>,
    /// The agent's name.
    pub agent: Option<String>,
    /// The user of this entry's action, or of the decision that it refers to. The user may be
    /// unverified, and the tenant's redaction level applies to the id.
    pub user: Option<String>,
    /// The decision that the entry refers to, for approvals, settlements, repeated denials and
    /// notices.
    pub decision: Option<DecisionId>,
    /// The action name (a tool or model) of this entry, or of the decision that it refers to.
    pub name: Option<String>,
    /// The summary of the action of this entry, or of the decision that it refers to.
    pub summary: Option<ActionSummary>,
    /// The untrusted content that named that action's target, if there is any.
    pub source: Option<TaintSource>,
    /// For an approval or a settlement, the action that it refers to. It has the same format as the
    /// `body` of the decision.
    #[schema(value_type = Option<Value>)]
    pub action: Option<Json>,
    /// The outcome, whose values depend on the kind of entry:
    ///
    /// - For a reservation: `committed`, `released`, `expired` or `late`.
    /// - For an approval: `approved`, `partly-approved`, `denied`, `withdrawn`, `expired`, `cancelled`,
    ///   `closed`, `confirmed` or `declined`.
    /// - For a hold: the agent's resulting state.
    /// - For a charge: `adjustment` or `usage`.
    /// - For a notice: `approval-expiring`, `limit-80`, `limit-95`, `limit-exhausted`,
    ///   `limit-denied`, `alarm` or `revealed`.
    pub outcome: Option<String>,
    /// The amounts that this entry adds to the spending, by unit, excluding the unit `requests`.
    /// Amounts can be negative: if a reservation was charged on expiry and the actual usage is
    /// reported later, the earlier charge is refunded. The sum over all entries is the total
    /// spending.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub charged: BTreeMap<String, i64>,
    /// For a backdated adjustment, the time at which `charged` counts, in RFC 3339 format.
    pub effective_at: Option<String>,
    /// The amounts that the decision reserved, by unit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved: BTreeMap<String, u64>,
    /// True if the entry ends a reservation with an estimated charge.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub estimated: bool,
    /// The origin of the monetary cost, if the entry ends a reservation.
    pub cost_source: Option<CostSource>,
    /// The model's entry in the price table at the time of the decision, if it had one.
    pub price: Option<Price>,
    /// Number of repeated denials.
    pub count: Option<u64>,
    /// A human-readable description of a notice or an erasure.
    pub text: Option<String>,
}

/// Proof that a decision is in the audit trail. Checking the proof requires only a public key, so
/// the proof remains valid even if the cluster no longer exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReceiptView {
    /// Id of the decision.
    pub decision_id: DecisionId,
    /// The canonical bytes of the decision's leaf in the audit log's Merkle tree, in base64.
    pub leaf: String,
    /// The Merkle inclusion proof, the signed checkpoint to verify it against, and the checkpoint's
    /// cosignatures. The text format is c2sp.org/tlog-proof.
    pub receipt: String,
    /// Proof that the receipt's checkpoint is in the cluster log, which collects the checkpoints of
    /// all partitions. Null until the cluster log covers the decision and a quorum of replicas has
    /// signed that version of the log. Also null if the control group's leader does not respond.
    /// The control group is the Raft group that stores the cluster's configuration.
    #[serde(default)]
    pub cluster: Option<ClusterProofView>,
}

/// Proof that a partition's checkpoint is in the cluster log, which collects the checkpoints of all
/// partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterProofView {
    /// The partition's checkpoint as stored in the cluster log, in the C2SP signed note format. It
    /// is signed only with the key of the partition's audit log, and has no cosignatures.
    pub leaf: String,
    /// The inclusion proof of `leaf`, with the cluster log's checkpoint and cosignatures
    /// (c2sp.org/tlog-proof).
    pub proof: String,
}

/// A range of audit records exactly as stored. Each record consists of a Merkle tree leaf and an
/// encrypted body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RawLeaves {
    /// Index of the first leaf.
    pub from: u64,
    /// The canonical bytes of each leaf, in base64.
    pub leaves: Vec<String>,
    /// The encrypted body of each leaf, in base64.
    pub bodies: Vec<String>,
    /// The permanently lost range that contains record `from`, if there is one. The response then has
    /// no leaves, and the log continues after that range.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_records: Vec<LostRecords>,
}
