//! All user-visible errors. Each error has a stable code, a class, and advice on what to do next.
//!
//! The class tells the caller whether the request took effect. With `refused` and `redirect`, the
//! action was not decided. With `unknown`, it may have been decided. The class of a code never
//! changes.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::ids::DecisionId;

string_enum! {
    /// Whether a failed request took effect, and what the caller should do next.
    pub enum Class {
        /// The request was not executed, and retrying will not help.
        Refused = "refused",
        /// The request was not executed. Retry with the same request id after the specified delay.
        Retry = "retry",
        /// The request was not executed. Send it to one of the endpoints listed in the error.
        Redirect = "redirect",
        /// The request may have been executed. Resend it with the same request id, never with a new
        /// id.
        Unknown = "unknown",
        /// The node had an internal error. An operator must investigate.
        Internal = "internal",
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $text:tt, $class:ident, $status:literal, $advice:literal;)*) => {
        /// A stable error code that clients can match on.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize,
            rkyv::Deserialize, utoipa::ToSchema,
        )]
        pub enum Code { $($(#[$doc])* #[serde(rename = $text)] $variant,)* }

        impl Code {
            /// All codes, in the order in which the documentation lists them.
            pub const ALL: &'static [Code] = &[$(Code::$variant,)*];

            /// Returns the string form of the code, which clients match on.
            pub fn as_str(self) -> &'static str { match self { $(Code::$variant => $text,)* } }

            /// Returns the class of the error.
            pub fn class(self) -> Class { match self { $(Code::$variant => Class::$class,)* } }

            /// Returns the HTTP status for this code.
            pub fn status(self) -> u16 { match self { $(Code::$variant => $status,)* } }

            /// Returns short advice on what to do next.
            pub fn advice(self) -> &'static str { match self { $(Code::$variant => $advice,)* } }
        }
    };
}

codes! {
    /// The request is not valid JSON or UTF-8, is missing a required field, or has an unknown or
    /// duplicate field.
    MalformedRequest = "malformed-request", Refused, 400,
        "Correct the field named in the error and resend the request.";
    /// `kind` is not one of the eight supported action kinds.
    UnknownKind = "unknown-kind", Refused, 400,
        "Use one of tool_call, message, model_call, code_execution, data_access, delegation, lifecycle, observation.";
    /// A name, string or list exceeds its size limit.
    TooLarge = "too-large", Refused, 413,
        "Shorten the part named in the error, or split it across several requests.";
    /// The endpoint or resource does not exist.
    NotFound = "not-found", Refused, 404, "Check the name, id or path in the request.";
    /// The endpoint does not support this HTTP method.
    MethodNotAllowed = "method-not-allowed", Refused, 405, "Use one of the methods listed in the Allow header.";
    /// The request body is not `application/json`.
    UnsupportedMediaType = "unsupported-media-type", Refused, 415, "Send the body as application/json.";
    /// The tenant does not exist.
    UnknownTenant = "unknown-tenant", Refused, 404, "Create the tenant first, or correct its name.";
    /// The request id was already used with a different body.
    RequestConflict = "request-conflict", Refused, 409,
        "Use a new request id for each new action; the decision on the first action remains valid.";
    /// The request id is older than the oldest id that is still stored for deduplication, so the
    /// cluster cannot tell whether the request was already executed.
    RequestTooOld = "request-too-old", Unknown, 409,
        "The action may already have been decided: check the audit trail before you resend it with a new request id.";
    /// A partition can store only a limited number of agents, and the tenant has used up its share.
    TooManyAgents = "too-many-agents", Refused, 409,
        "Retrying will not help: make room for more agents as described in the error.";
    /// A rate limit would be shared by several partitions, but its burst is too small to divide
    /// between them.
    BurstTooSmall = "burst-too-small", Refused, 422,
        "Increase the rate limit's burst, or add `agent` to its key to limit each agent separately. Alternatively, \
         create the tenant with `--placement single`, which keeps it on one partition.";
    /// The limit definition is invalid.
    InvalidLimit = "invalid-limit", Refused, 422, "Correct the field named in the error.";
    /// The request was to create a limit, but the tenant already has a limit with this id.
    LimitExists = "limit-exists", Refused, 409, "Choose another id, or edit the existing limit.";
    /// The change to a limit would discard the usage that the limit has counted.
    UsageWouldReset = "usage-would-reset", Refused, 409,
        "Add a limit with another id, or confirm the reset with --reset-usage (reset_usage=true in the API).";
    /// A policy has a syntax error or does not match the schema.
    InvalidPolicy = "invalid-policy", Refused, 422, "Correct the policy at the line and column given in the error.";
    /// A change to a hold, a tenant or another part of the cluster's configuration is invalid.
    InvalidChange = "invalid-change", Refused, 422, "Correct the field named in the error.";
    /// The decision has no reservation to settle.
    NoReservation = "no-reservation", Refused, 404,
        "Check the decision id; usage can be reported only for an allowed action that reserved costs.";
    /// The reservation was already settled with a different outcome.
    ReservationConflict = "reservation-conflict", Refused, 409,
        "Usage can be reported only once for each decision; to correct the charge, run `nethical limit adjust`.";
    /// The reservation expired before it was settled.
    ReservationExpired = "reservation-expired", Refused, 409,
        "Next time, reserve with a longer ttl_s. To correct the charge, run `nethical limit adjust`.";
    /// Too many actions are queued. The node rejected this action before submitting it to the Raft
    /// log.
    Overloaded = "overloaded", Retry, 503, "Wait for Retry-After, then retry with the same request id.";
    /// The partition has no leader with a quorum. The request was not executed.
    NoQuorum = "no-quorum", Retry, 503,
        "Wait for Retry-After, then retry; check that a majority of the partition's nodes is running.";
    /// This node is not the partition's leader.
    NotLeader = "not-leader", Retry, 503,
        "Retry with the same request id; the node could not reach the current leader before the deadline.";
    /// For more than ten seconds, the partition's leader has had no contact with the control group,
    /// which is the Raft group that stores the cluster's configuration.
    ControlGroupUnreachable = "control-group-unreachable", Retry, 503,
        "Wait for Retry-After, then retry; decisions resume when the nodes that store the cluster's \
         configuration are reachable again.";
    /// The agent's state changed repeatedly while its action was being evaluated.
    StaleEvaluation = "stale-evaluation", Retry, 503,
        "Retry with the same request id, and send fewer concurrent actions for this agent.";
    /// The node is starting, or lacks something that the request needs, such as an active policy.
    NotReady = "not-ready", Retry, 503, "Wait until /readyz reports ready; if no policy is active, activate one.";
    /// This node's clock disagrees with the other nodes, or is too far behind the latest timestamp
    /// in the partition's log.
    ClockUncertain = "clock-uncertain", Retry, 503,
        "Check clock synchronisation on all nodes, then retry after the indicated delay.";
    /// The deadline expired before the request was submitted to the Raft log.
    DeadlineBeforeProposal = "deadline-exceeded", Retry, 503,
        "The request was not executed: retry with the same request id and a longer deadline.";
    /// The action or configuration change was submitted to a Raft log, but the result did not
    /// arrive before the deadline.
    OutcomeUnknown = "outcome-unknown", Unknown, 504,
        "The request may have been executed. For an action, resend it with the same request id to get the outcome. \
         For a configuration change, check whether it took effect before you repeat it.";
    /// The request concerns data that must stay in certain regions, and this node is outside them.
    ResidencyRedirect = "residency-redirect", Redirect, 421,
        "Send the request to one of the endpoints listed in the error.";
    /// The data is not a valid protocol frame.
    MalformedFrame = "malformed-frame", Refused, 400,
        "Reconnect and use the nethical/1 protocol; the node has closed this connection.";
    /// This release does not support the frame's protocol version.
    UnknownVersion = "unknown-version", Refused, 400,
        "Use a client that supports the protocol version given in the error.";
    /// The peer or client did not present a valid credential.
    Unauthenticated = "unauthenticated", Refused, 401,
        "Send an API key as `Authorization: Bearer nth_…`, or use a client certificate; \
         create a key with `nethical key create`.";
    /// The caller is authenticated, but is not authorized for this operation, tenant or agent.
    Forbidden = "forbidden", Refused, 403,
        "Use a credential with the required role and tenant; \
         `nethical key list` shows the role and tenant of each key.";
    /// An unexpected error occurred because of a bug in this release.
    Internal = "internal", Internal, 500, "Report this bug and include the request id.";
    /// The partition has used up its share of a limit, and could not request more from the
    /// partition that coordinates the limit.
    LeaseUnavailable = "lease-unavailable", Retry, 503,
        "Wait for Retry-After, then retry with the same request id; \
         other partitions may have unused capacity for this limit.";
    /// The cluster already stores the maximum number of policy bundles.
    PolicyStoreFull = "policy-store-full", Refused, 422,
        "Find an unused policy bundle with `nethical policy list`, then remove it with `nethical policy remove \
         DIGEST`.";
    /// The action repeats a recently denied action, so the node denied it from a cache instead of
    /// deciding it again.
    DenialRepeated = "denial-repeated", Refused, 429,
        "Stop repeating the denied action; wait for Retry-After, or ask an administrator to raise the limit.";
    /// The approval's state does not permit the requested change.
    ApprovalConflict = "approval-conflict", Refused, 409,
        "Run `nethical approval show` to see the state and the answers of the approval.";
    /// The approval expired before it was answered or used.
    ApprovalExpired = "approval-expired", Refused, 409,
        "Have the agent resubmit the action; to give approvers more time, set @approval_ttl on the rule.";
    /// Differentially private counts were requested, but the tenant has no privacy budget.
    NoPrivacyBudget = "no-privacy-budget", Refused, 422,
        "Give the tenant a privacy budget: an enforced limit on the unit epsilon_micros. The limit must cover all of \
         the tenant's exports; see docs/concepts/differential-privacy.md.";
    /// A policy, hold or limit denied an export of differentially private counts.
    ExportDenied = "export-denied", Refused, 403,
        "If the tenant's differential privacy budget is exhausted, request a smaller epsilon or wait for the \
         budget to reset.";
    /// A legal hold covers data that the request would erase.
    LegalHold = "legal-hold", Refused, 409,
        "Retry the erasure after the legal hold is lifted; `nethical audit legal-hold list` shows the active holds.";
    /// The hold's target, such as an agent or tool, does not appear in any recorded decision.
    HoldTargetNotFound = "hold-target-not-found", Refused, 404,
        "Correct the name, or place the hold anyway with `--allow-unmatched` or `\"allow_unmatched\": true`.";
    /// There is no matching hold to lift.
    NotHeld = "not-held", Refused, 409, "Run `nethical hold list` to see the active holds.";
    /// A majority of the partition's nodes have nearly full disks.
    StorageFull = "storage-full", Retry, 503,
        "Free disk space on the nodes. Until then, you can still read data, report usage, and place or lift holds.";
    /// The bundle would block most of the actions that were recently allowed.
    PolicyTooRestrictive = "policy-too-restrictive", Refused, 409,
        "Correct the rule named in the error, or activate the policy bundle anyway with `--force` or `force=true`.";
    /// The bundle would remove rules of the active base without disabling them.
    PolicyRemovesBase = "policy-removes-base", Refused, 409,
        "Keep the base and disable single rules, or activate the policy bundle anyway with `--force` or `force=true`.";
    /// The action specifies a cost, but the caller's role may not report costs.
    CostRequiresGateway = "cost-requires-gateway", Refused, 403,
        "Omit `cost`, or use an API key with the gateway role.";
    /// The request needs a partition that was lost when a majority of its nodes was forgotten.
    PartitionLost = "partition-lost", Refused, 409,
        "Retrying will not help: run `nethical status`, which describes how to recover.";
}

impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error as sent between nodes and to clients, with a code, a detail message and an optional
/// retry delay.
#[skip_serializing_none]
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    thiserror::Error,
)]
#[error("{code}: {detail}")]
pub struct Problem {
    /// The stable code.
    pub code: Code,
    /// Human-readable explanation.
    pub detail: String,
    /// Milliseconds to wait before retrying. Set only for errors of class `retry`.
    pub retry_after_ms: Option<u64>,
    /// The decision that originally denied the action. Set only for `denial-repeated`.
    pub repeat_of: Option<DecisionId>,
    /// Where to send the request instead. Set only for `residency-redirect`.
    #[serde(flatten)]
    pub redirect: Option<Box<Redirect>>,
}

/// The endpoints that can serve a redirected request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Redirect {
    /// Name of the home (set of partitions) that the request concerns.
    pub home: String,
    /// URLs of the nodes in the regions where the home's data may be stored, in order of
    /// preference. The scheme is `http://`, `https://` or `quic://`.
    pub endpoints: Vec<String>,
    /// Whether the redirect applies to all agents of the tenant, and not only to the agent in this
    /// request.
    #[serde(default)]
    pub whole_tenant: bool,
}

impl Problem {
    /// Creates an error with a code and a detail message.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), retry_after_ms: None, repeat_of: None, redirect: None }
    }

    /// Sets the decision that originally denied the action.
    pub fn repeat_of(mut self, decision: DecisionId) -> Self {
        self.repeat_of = Some(decision);
        self
    }

    /// Adapts an error for a request that has already had some effect. A retryable error would tell the
    /// client that it had none, so it becomes `outcome-unknown`.
    pub fn after_effect(self) -> Self {
        if self.code.class() == Class::Retry { Self::new(Code::OutcomeUnknown, self.detail) } else { self }
    }

    /// Sets the time to wait before retrying, in milliseconds.
    pub fn retry_after_ms(mut self, wait_ms: u64) -> Self {
        self.retry_after_ms = Some(wait_ms);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_parsed_from_top_level_fields() {
        let read = |text| serde_json::from_str::<Problem>(text).expect("a problem");
        let moved = read(r#"{"code":"residency-redirect","detail":"d","home":"eu","endpoints":["http://a:1"]}"#);
        assert_eq!(moved.redirect.expect("a redirect").endpoints, ["http://a:1"]);
        let busy = read(r#"{"code":"overloaded","detail":"d","retry_after_ms":5,"status":503}"#);
        assert_eq!(busy, Problem::new(Code::Overloaded, "d").retry_after_ms(5));
    }

    #[test]
    fn codes_are_unique_and_retryable_codes_have_status_503() {
        let mut seen = std::collections::BTreeSet::new();
        for code in Code::ALL {
            assert!(seen.insert(code.as_str()), "{code} twice");
            assert!(!code.advice().is_empty());
            if code.class() == Class::Retry {
                assert_eq!(code.status(), 503, "{code}: retry is always 503");
            }
        }
    }
}
