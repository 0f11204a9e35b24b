//! The result of a dry run, which reports how an action would be decided now.
//!
//! A dry run does not write an audit record, charge limits, create approvals or update the agent's
//! history. Only a recorded decision can authorize an action (guarantee G1 in ARCHITECTURE.md), so
//! the result of a dry run has no `allowed` field.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::decision::{AgentSummary, Obligation, Observed, QuotaState, Reason, Revision, Risk, Verdict};
use crate::error::Problem;

/// The result of a dry run.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct DryRunResult {
    /// The request id of the dry run.
    pub request_id: String,
    /// Always true. It distinguishes a dry run result from a decision.
    #[serde(rename = "dry_run")]
    pub is_dry_run: bool,
    /// The verdict that the action would get now.
    pub verdict: Verdict,
    /// Whether the action would be allowed now.
    pub would_allow: bool,
    /// Whether policy blocks this tool for this agent regardless of the arguments and the time.
    #[serde(default)]
    pub always_blocked: bool,
    /// Reasons for the verdict, most severe first.
    pub reasons: Vec<Reason>,
    /// The verdict that was not enforced because the tenant or a rule is in observe mode. Absent
    /// unless it is stricter than `verdict`.
    pub observed: Option<Observed>,
    /// Conditions that the caller would have to meet.
    pub obligations: Vec<Obligation>,
    /// The risk of the action, taking the agent's history into account.
    pub risk: Risk,
    /// State of the agent.
    pub agent: AgentSummary,
    /// State of every limit that applies to the action, as if the action had been charged.
    pub quota: Vec<QuotaState>,
    /// Milliseconds until all exceeded limits would allow the action.
    pub retry_after_ms: Option<u64>,
    /// The versions of the policy and of the cluster's configuration that were used.
    pub revision: Revision,
}

/// The response to one dry run: either its result or the error that prevented it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DryRunAnswer {
    /// The request id of the dry run.
    pub request_id: String,
    /// The result or the error.
    pub result: Result<DryRunResult, Problem>,
}
