//! The answer to a question: what a decision would say now.
//!
//! A question writes, charges, opens and teaches nothing. Its answer is therefore never leave to
//! act: it has no `allowed` and no record (SPEC G1).

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::decision::{AgentSummary, Obligation, QuotaState, Reason, Revision, Risk, Verdict};
use crate::error::Problem;

/// Answer to a dry run.
#[skip_serializing_none]
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct DryRunResult {
    /// The request id of the question.
    pub request_id: String,
    /// Always true. Tells a question's answer from a decision.
    #[serde(rename = "dry_run")]
    pub is_dry_run: bool,
    /// The verdict that the action would get now.
    pub verdict: Verdict,
    /// True if the action would be allowed now.
    pub would_allow: bool,
    /// True if policy blocks this tool for this agent with all arguments and at all times.
    #[serde(default)]
    pub always_blocked: bool,
    /// Reasons of the verdict, most severe first.
    pub reasons: Vec<Reason>,
    /// Conditions that the caller would have to meet.
    pub obligations: Vec<Obligation>,
    /// Risk of the action with the agent's history.
    pub risk: Risk,
    /// The agent.
    pub agent: AgentSummary,
    /// State of every limit that matches, as if the action had been charged.
    pub quota: Vec<QuotaState>,
    /// Milliseconds after which every violated limit would pass.
    pub retry_after_ms: Option<u64>,
    /// Version of the rules.
    pub revision: Revision,
}

/// The answer to one question, or the problem that prevented it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DryRunAnswer {
    /// The request id of the question.
    pub request_id: String,
    /// Answer or problem.
    pub result: Result<DryRunResult, Problem>,
}
