//! All errors that a user can see. Each has a stable code, a class, and advice on the next step.
//!
//! `refused` and `redirect`: the action was not decided. `unknown`: the action may have been
//! decided. The class of a code never changes.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::ids::DecisionId;

word_enum! {
    /// Outcome of a failed request, and the caller's next step.
    pub enum Class {
        /// Not done. Trying again does not help.
        Refused = "refused",
        /// Not done. Try again after the stated time, with the same request id.
        Retry = "retry",
        /// Not done here. The problem names another place.
        Redirect = "redirect",
        /// Possibly done. Ask again with the same request id, never with a new one.
        Unknown = "unknown",
        /// The node found a defect in itself. A person must look at it.
        Internal = "internal",
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $text:tt, $class:ident, $status:literal, $advice:literal;)*) => {
        /// A stable error code. The text form is what clients match on.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize,
            rkyv::Deserialize, utoipa::ToSchema,
        )]
        pub enum Code { $($(#[$doc])* #[serde(rename = $text)] $variant,)* }

        impl Code {
            /// All codes, in the order in which the documentation lists them.
            pub const ALL: &'static [Code] = &[$(Code::$variant,)*];

            /// The text that clients match on.
            pub fn as_str(self) -> &'static str { match self { $(Code::$variant => $text,)* } }

            /// Class of the error.
            pub fn class(self) -> Class { match self { $(Code::$variant => Class::$class,)* } }

            /// The HTTP status of a problem with this code.
            pub fn status(self) -> u16 { match self { $(Code::$variant => $status,)* } }

            /// Advice on the next step, in one sentence.
            pub fn advice(self) -> &'static str { match self { $(Code::$variant => $advice,)* } }
        }
    };
}

codes! {
    /// The request is not JSON or UTF-8, lacks a required field, or has one that is unknown or
    /// comes twice.
    MalformedRequest = "malformed-request", Refused, 400, "Correct the field that the detail names and send it again.";
    /// `kind` is not one of the eight.
    UnknownKind = "unknown-kind", Refused, 400, "Use one of tool_call, message, model_call, code_execution, data_access, delegation, lifecycle, observation.";
    /// A name, text or list is larger than its bound.
    TooLarge = "too-large", Refused, 413, "Shorten the part that the detail names; large payloads go by digest.";
    /// The endpoint does not exist.
    NotFound = "not-found", Refused, 404, "Check the path or the id.";
    /// The endpoint exists with another method.
    MethodNotAllowed = "method-not-allowed", Refused, 405, "Use a method that the Allow header lists.";
    /// The body is not application/json.
    UnsupportedMediaType = "unsupported-media-type", Refused, 415, "Send application/json.";
    /// The tenant does not exist.
    UnknownTenant = "unknown-tenant", Refused, 404, "Create the tenant first, or correct its name.";
    /// The same request id came with another body.
    RequestConflict = "request-conflict", Refused, 409, "Use a new request id for a new action; the first one stands.";
    /// The request id's time is older than the tenant's memory of requests.
    RequestTooOld = "request-too-old", Unknown, 409, "It may have been decided: look the request up in the audit trail; never send it under a new id blindly.";
    /// The tenant has used up its share of what the partition can remember for all tenants.
    TooManyAgents = "too-many-agents", Refused, 409, "Waiting does not help: free what the detail names.";
    /// A limit would span the partitions of a spread tenant, and its kind cannot be leased to them.
    BurstTooSmall = "burst-too-small", Refused, 422, "Give the rate a greater burst, give it a key with the agent in it, or place the tenant single.";
    /// A limit is not well formed.
    InvalidLimit = "invalid-limit", Refused, 422, "Correct the field that the detail names.";
    /// A policy does not parse or does not fit the schema.
    InvalidPolicy = "invalid-policy", Refused, 422, "Correct the policy at the line and column that the detail names.";
    /// A hold, tenant or other control change is not well formed.
    InvalidChange = "invalid-change", Refused, 422, "Correct the field that the detail names.";
    /// The action costs more than the limit's cap, so it can never pass.
    CostAboveCap = "cost-above-cap", Refused, 422, "Split the action or raise the limit; waiting will not help.";
    /// The decision reserved nothing.
    NoReservation = "no-reservation", Refused, 404, "Check the decision id; only an allowed action with reserved costs can be settled.";
    /// The reservation was settled with another outcome.
    ReservationConflict = "reservation-conflict", Refused, 409, "The first settlement stands; its record is in the audit trail.";
    /// The reservation expired before it was settled.
    ReservationExpired = "reservation-expired", Refused, 409, "Money stays charged, and other units were given back; reserve for longer.";
    /// Too many actions are waiting. The node refused this one before proposing it.
    Overloaded = "overloaded", Retry, 503, "Wait for Retry-After, then send it again with the same request id.";
    /// The partition has no leader with a quorum. Nothing was proposed.
    NoQuorum = "no-quorum", Retry, 503, "Wait for Retry-After; check that a majority of the partition's nodes is up.";
    /// This node is not the partition's leader.
    NotLeader = "not-leader", Retry, 503, "The listener retries by itself; a client sees this only when the deadline ran out.";
    /// The partition leader has not reached the control group within the revocation bound.
    ControlGroupUnreachable = "control-group-unreachable", Retry, 503, "Wait for Retry-After; the control group must be reachable before anything is decided.";
    /// The agent kept changing while its action was evaluated.
    StaleEvaluation = "stale-evaluation", Retry, 503, "Send it again with the same request id; fewer concurrent actions of this agent help.";
    /// No policy is active, or this node does not have the active bundle yet.
    NotReady = "not-ready", Retry, 503, "Wait until /readyz is green; activate a policy if there is none.";
    /// The partition's time is too far ahead of this node's clock.
    ClockUncertain = "clock-uncertain", Retry, 503, "Check the clocks of the nodes; the wait is stated.";
    /// The deadline ran out before anything was proposed.
    DeadlineBeforeProposal = "deadline-exceeded", Retry, 503, "Nothing happened: send it again with the same request id and a longer deadline.";
    /// The action was proposed, but its outcome did not arrive in time.
    OutcomeUnknown = "outcome-unknown", Unknown, 504, "It may have been decided: send it again with the same request id to learn the outcome.";
    /// This node is outside the residency of the home that the request is about.
    ResidencyRedirect = "residency-redirect", Redirect, 421, "Use one of the endpoints that the problem lists.";
    /// The bytes are not a frame of this protocol.
    MalformedFrame = "malformed-frame", Refused, 400, "Speak nethical/1; the connection is closed.";
    /// This release does not know the frame's version.
    UnknownVersion = "unknown-version", Refused, 400, "Use a client whose protocol version the detail lists.";
    /// The peer or client has no certificate that this node accepts.
    Unauthenticated = "unauthenticated", Refused, 401, "Send a key as `Authorization: Bearer nth_…`, or a certificate; `nethical key create` makes keys.";
    /// The caller is known, but may not do this, or not for this tenant or agent.
    Forbidden = "forbidden", Refused, 403, "Use a credential whose role and tenant allow it; `nethical key list` shows them.";
    /// The entry has been erased or its key destroyed.
    Erased = "erased", Refused, 410, "The content is gone; its proof still verifies.";
    /// The replica found a defect and stopped its partition on this node.
    PartitionStopped = "partition-stopped", Internal, 500, "A person must look at the node's log; other replicas go on.";
    /// A defect in this release.
    Internal = "internal", Internal, 500, "Report it with the request id.";
    /// The partition has spent its share of a limit and could not ask the limit's parent for more.
    LeaseUnavailable = "lease-unavailable", Retry, 503, "Wait for Retry-After, then send it again with the same request id; the limit may have capacity elsewhere.";
    /// The cluster has the maximum number of policy bundles.
    PolicyStoreFull = "policy-store-full", Refused, 422, "Remove a bundle that nobody needs: `nethical policy list`, then `nethical policy remove DIGEST`.";
    /// The action repeats a recent denial. The node answered from memory.
    DenialRepeated = "denial-repeated", Refused, 429, "Stop asking for the same thing; come back after Retry-After, or have the limit raised.";
    /// The approval already has the opposite answer.
    ApprovalConflict = "approval-conflict", Refused, 409, "The first word stands; its record is in the audit trail.";
    /// The approval expired before anybody decided.
    ApprovalExpired = "approval-expired", Refused, 409, "Have the agent ask again; decide sooner, or let the rule give more time with @approval_ttl.";
    /// Noisy counts were requested, but no limit counts their privacy cost.
    NoPrivacyBudget = "no-privacy-budget", Refused, 422, "Set an enforced limit in the unit epsilon_micros that binds every export of the tenant; docs/concepts/differential-privacy.md shows one.";
    /// A policy, hold or limit denied an export of noisy counts.
    ExportDenied = "export-denied", Refused, 403, "If the privacy budget is exhausted, request a smaller epsilon or wait for it to reset.";
    /// A legal hold covers data that the request would erase.
    LegalHold = "legal-hold", Refused, 409, "Erase it once the hold that the detail names is lifted: `nethical audit legal-hold list`.";
    /// The hold matches nobody.
    HoldTargetNotFound = "hold-target-not-found", Refused, 404, "Correct the name; or place the hold for what may come, with `--allow-unmatched` or `\"allow_unmatched\": true`.";
    /// The release matches no hold.
    NotHeld = "not-held", Refused, 409, "Look up what is held: `nethical hold list`.";
    /// The disks of most of the partition's nodes are nearly full.
    StorageFull = "storage-full", Retry, 503, "Free space on the nodes' disks; holds, releases, settlements and reads go on.";
    /// The bundle would block most of what was allowed lately.
    PolicyTooRestrictive = "policy-too-restrictive", Refused, 409, "Correct the rule that the detail names; or activate the bundle anyway, with `--force` or `force=true`.";
}

impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error as nodes and clients receive it: code, detail, and time to wait.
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
    /// Explanation for a person.
    pub detail: String,
    /// Milliseconds to wait before trying again. Only with class `retry`.
    pub retry_after_ms: Option<u64>,
    /// The denial that this answer repeats; only with `denial-repeated`.
    pub repeat_of: Option<DecisionId>,
    /// The place to ask instead; only with `residency-redirect`.
    #[serde(flatten)]
    pub redirect: Option<Box<Redirect>>,
}

/// The listeners to which a request belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Redirect {
    /// Name of the home.
    pub home: String,
    /// Listeners within its residency as `http://`, `https://` or `quic://host:port`, the best ones
    /// first.
    pub endpoints: Vec<String>,
    /// True if the tenant's other agents should ask there too.
    #[serde(default)]
    pub whole_tenant: bool,
}

impl Problem {
    /// A problem with its detail.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), retry_after_ms: None, repeat_of: None, redirect: None }
    }

    /// Adds the denial that this answer repeats.
    pub fn repeat_of(mut self, decision: DecisionId) -> Self {
        self.repeat_of = Some(decision);
        self
    }

    /// Adds the time to wait before trying again, in milliseconds.
    pub fn retry_after_ms(mut self, wait_ms: u64) -> Self {
        self.retry_after_ms = Some(wait_ms);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_read_from_the_fields_beside_the_code() {
        let read = |text| serde_json::from_str::<Problem>(text).expect("a problem");
        let moved = read(r#"{"code":"residency-redirect","detail":"d","home":"eu","endpoints":["http://a:1"]}"#);
        assert_eq!(moved.redirect.expect("a redirect").endpoints, ["http://a:1"]);
        let busy = read(r#"{"code":"overloaded","detail":"d","retry_after_ms":5,"status":503}"#);
        assert_eq!(busy, Problem::new(Code::Overloaded, "d").retry_after_ms(5));
    }

    #[test]
    fn codes_are_unique_and_their_classes_fit_their_statuses() {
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
