//! Erasures in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::control::EraseSpec;
use crate::schema;

operations! {
    "audit";

    /// Erase the records of an agent or a person, by destroying every key of them.
    EraseSubject: POST "/v1/audit/erasures" body: Json EraseSpec, -> ErasureView, Operate in cluster;

    /// List the last 1,000 erasures, newest first.
    ListErasures: GET "/v1/audit/erasures" -> Vec<ErasureView>, Read in cluster;

    /// Show the progress of an erasure.
    GetErasure: GET "/v1/audit/erasures/{id}" (id: u64) -> ErasureView, Read in cluster;
}

/// Progress of an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureView {
    /// Its id: the control revision that requested it.
    pub id: u64,
    /// The tenant.
    pub tenant: String,
    /// `agent`, `person` or `tenant`.
    #[schema(value_type = schema::SubjectKind)]
    pub kind: String,
    /// The subject's keyed id, as in audit leaves.
    pub subject: String,
    /// Reason, as given by the requester.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Time of the request, nanoseconds since 1970.
    pub at_ns: u64,
    /// `pending`: some partition may still show the data. `erasing`: nobody can read the data, but
    /// some disk may still hold a key. `erased`: every key is destroyed.
    #[schema(value_type = schema::ErasureState)]
    pub state: String,
    /// Partitions that are not done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting: Vec<PendingErasureStep>,
}

/// A partition that has not completed an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingErasureStep {
    /// The partition.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The step that is not done.
    pub step: String,
    /// Nodes that still hold a key that must be destroyed, or that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<u64>,
}
