//! Administration API for erasing the audit records of a data subject, such as an agent or a
//! person.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::control::EraseSpec;
use crate::schema;

operations! {
    "audit";

    /// Erase the audit records of an agent or a person by destroying all keys that encrypt those
    /// records.
    ///
    /// The response says how many records match and what stays readable. With `dry_run`, nothing is
    /// erased. If no record matches, the request fails with `not-found`. If that is unknown because
    /// a partition did not respond, it fails with `not-ready`.
    EraseSubject: POST "/v1/audit/erasures" body: Json EraseSpec, -> ErasureView, Operate in cluster;

    /// List the last 1,000 erasures, newest first.
    ListErasures: GET "/v1/audit/erasures" -> Vec<ErasureView>, Read in cluster;

    /// Show the progress of an erasure.
    GetErasure: GET "/v1/audit/erasures/{id}" (id: u64) -> ErasureView, Read in cluster;
}

/// Progress of an erasure. The fields from `records` on are only in the response to the request for
/// the erasure or its preview.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureView {
    /// The erasure's id, which is the revision (sequence number) of the configuration change that
    /// requested the erasure. It is 0 in a preview.
    pub id: u64,
    /// The tenant that the data subject belongs to.
    pub tenant: String,
    /// The kind of data subject: `agent`, `person` or `tenant`.
    #[schema(value_type = schema::SubjectKind)]
    pub kind: String,
    /// The data subject's keyed id, the pseudonym used in the audit trail.
    pub subject: String,
    /// The reason given by the requester.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Time of the request, in nanoseconds since 1970.
    pub at_ns: u64,
    /// The state of the erasure:
    ///
    /// - `preview`: this is the result of a dry run, and nothing was erased.
    /// - `pending`: some partitions may still return the data.
    /// - `erasing`: the data can no longer be read, but an encryption key may remain on a disk.
    /// - `erased`: all encryption keys have been destroyed.
    pub state: ErasureState,
    /// Partitions that have not completed the erasure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<PendingErasureStep>,
    /// Number of audit records that this request makes unreadable. It is a lower bound if
    /// `unsearched_partitions` is not empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
    /// Partitions that are lost or did not respond, or that have more records than one request searches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsearched_partitions: Vec<u32>,
    /// Number of records that contain the name and stay readable. Only the tenant's newest records
    /// are searched for the name, so it is a lower bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mentions: Option<u64>,
    /// Sentences that describe what stays readable, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retained: Vec<String>,
    /// In a preview, the legal holds that must be lifted before the erasure is accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_by: Vec<BlockingLegalHold>,
    /// Whether the earlier erasure with this `id` left nothing to erase.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub already_erased: bool,
}

string_enum! {
    /// The state of an erasure.
    #[derive(Default)]
    pub enum ErasureState {
        /// This is the result of a dry run, and nothing was erased.
        #[default]
        Preview = "preview",
        /// Some partitions may still return the data.
        Pending = "pending",
        /// The data can no longer be read, but an encryption key may remain on a disk.
        Erasing = "erasing",
        /// All encryption keys have been destroyed.
        Erased = "erased",
    }
}

/// A legal hold that prevents an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockingLegalHold {
    /// The legal hold's id.
    pub id: u64,
    /// The scope of the legal hold: `tenant`, `agent` or `person`.
    #[schema(value_type = schema::SubjectKind)]
    pub scope: String,
    /// Name of the tenant, agent or person, or the keyed id if the name cannot be read.
    pub name: String,
    /// The reason given for the legal hold.
    pub reason: String,
    /// Number of the erasure's records that the legal hold covers. Absent if the search was
    /// incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
}

impl std::fmt::Display for BlockingLegalHold {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "legal hold {} on {} {}", self.id, self.scope, self.name)?;
        if !self.reason.is_empty() {
            write!(out, " ({})", self.reason)?;
        }
        match self.records {
            Some(records) => write!(out, " covers {records} of the records"),
            None => write!(out, " may cover records that could not be searched"),
        }
    }
}

/// A partition that has not completed an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingErasureStep {
    /// The partition's id.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The step that the partition has yet to complete.
    pub step: String,
    /// Nodes that still store an encryption key that must be destroyed, or that do not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<u64>,
}
