//! Administration API for erasing the audit records of a data subject, such as an agent or a
//! person.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::LostRecords;
use crate::control::EraseSpec;
use crate::schema;

operations! {
    "audit";

    /// Erase the audit records of an agent or a person by destroying all keys that encrypt those
    /// records.
    EraseSubject: POST "/v1/audit/erasures" body: Json EraseSpec, -> ErasureView, Operate in cluster;

    /// List the last 1,000 erasures, newest first.
    ListErasures: GET "/v1/audit/erasures" -> Vec<ErasureView>, Read in cluster;

    /// Show the progress of an erasure.
    GetErasure: GET "/v1/audit/erasures/{id}" (id: u64) -> ErasureView, Read in cluster;
}

/// Progress of an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureView {
    /// The erasure's id, which is the revision (sequence number) of the configuration change that
    /// requested the erasure.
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
    /// - `pending`: some partitions may still return the data.
    /// - `erasing`: the data can no longer be read, but an encryption key may remain on a disk.
    /// - `erased`: all encryption keys have been destroyed, except as described for `lost_records`.
    #[schema(value_type = schema::ErasureState)]
    pub state: String,
    /// Partitions that have not completed the erasure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<PendingErasureStep>,
    /// Permanently lost records that a tenant's deletion could not search. If one of the tenant's
    /// agents appears only in these records, its key was not destroyed, and would decrypt a copy of
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_records: Vec<LostRecords>,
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
