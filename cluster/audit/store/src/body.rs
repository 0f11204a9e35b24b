//! Content of a leaf's encrypted body: an action with its evaluation, or the text of a hold or
//! approval.
//!
//! Encoded with rkyv in a protocol frame. Kind and version are checked first, so old bodies stay
//! readable.

use rkyv::rancor::Error;
use serde::Serialize;
use serde_json::value::RawValue;

use nethical_analysis::{Analysis, Effects, Finding, Footprint, QueriedTools, Value, names};
use nethical_ledger::command::EvaluationV1;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_policy::{AgentFacts, Bundle, LocalTime};
use nethical_protocol::action::price::Price;
use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::api::ApprovalScope;
use nethical_protocol::control::{HoldSpec, Redaction};
use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::frame;
use nethical_protocol::json::Json;

/// Frame kind of a body.
pub const KIND_BODY: u16 = 60;

/// Content of a body.
#[allow(clippy::large_enum_variant, reason = "built or read once and never kept in numbers")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum BodyV1 {
    /// A decision: the action and its evaluation, complete enough to be evaluated again.
    Decision {
        /// The action as decoded from the request, or redacted.
        action: Action,
        /// The evaluation of the action.
        evaluation: EvaluationV1,
        /// Facts that policy saw beside the action.
        seen: PolicyFactsV1,
        /// Result of the shadow policy. `None` if there was none.
        shadow: Option<ShadowV1>,
        /// Version of the detectors that examined the action.
        detectors: u16,
        /// Redaction of the action and of what policy saw, before sealing.
        redaction: Redaction,
        /// The price at which a model call is charged.
        price: Option<Box<Price>>,
    },
    /// A hold with its reason.
    Hold(HoldSpec),
    /// A person's decision on an approval.
    Word(ApprovalBodyV1),
    /// The person who has seen a decision without masks.
    Reveal(RevealBodyV1),
}

/// The person who has seen a decision without masks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RevealBodyV1 {
    /// The person's name.
    pub by: String,
    /// Id of the person's credential.
    pub credential: String,
}

/// Decision on an approval, with the person and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalBodyV1 {
    /// True to approve, false to deny.
    pub approves: bool,
    /// The person who decided.
    pub approver: String,
    /// The person's reason.
    pub reason: String,
    /// Reach of the approval. `None` if it covers one exact action once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<ApprovalScope>,
}

/// Facts that policy saw beside the action: the agent, its limits, the time, and what the action
/// does. A replay uses the same, whatever later releases would read in the action.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PolicyFactsV1 {
    /// Status of the agent.
    pub status: AgentStatus,
    /// Risk tier of the agent.
    pub tier: RiskTier,
    /// Increases with every change of the agent's state.
    pub epoch: u64,
    /// Time on the tenant's clocks.
    pub time: LocalTime,
    /// Remaining capacity under each limit named by an active bundle, the canary or the shadow
    /// policy, by id.
    pub bands: Vec<(String, QuotaLevel)>,
    /// First bytes of the digest of the bundle that decided.
    pub bundle: [u8; 8],
    /// The reading of the action.
    pub read: AnalysisFactsV1,
    /// Leaf index of the content that named the action's target, in the same log.
    pub tainted_by: Option<u64>,
}

/// The parts of a [`Analysis`] that policy can see. Its effects are in the evaluation.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AnalysisFactsV1 {
    /// Largest amount of money.
    pub amount: u64,
    /// Paths, changed paths, hosts, programs and recipients.
    pub places: [Vec<String>; 5],
    /// Dangers with their objects.
    pub findings: Vec<Finding>,
    /// What policy asked about the session, and was true.
    pub answers: QueriedTools,
}

impl AnalysisFactsV1 {
    /// Keeps what policy sees of a reading.
    pub fn of(analysis: &Analysis<'_>) -> Self {
        let Footprint { paths, changed, hosts, programs, .. } = &analysis.found;
        let places = [paths, changed, hosts, programs, &analysis.recipients].map(Clone::clone);
        Self {
            amount: analysis.amount,
            places,
            findings: analysis.found.findings.clone(),
            answers: analysis.answers.clone(),
        }
    }

    /// The reading of a recorded action.
    pub fn analysis<'a>(&self, action: &'a Action, evaluation: &EvaluationV1) -> Analysis<'a> {
        let mut found = Footprint::default();
        found.does(Effects::from_bits_retain(evaluation.effects));
        found.findings.clone_from(&self.findings);
        let recipients;
        [found.paths, found.changed, found.hosts, found.programs, recipients] = self.places.clone();
        Analysis {
            tool: names::canonical(&action.name),
            args: Value::of(&action.args_json),
            found,
            recipients,
            amount: self.amount,
            is_hidden: false,
            answers: self.answers.clone(),
        }
    }
}

impl PolicyFactsV1 {
    /// First limit named by the bundle that was not recorded at the evaluation.
    pub fn lacks<'b>(&self, bundle: &'b Bundle) -> Option<&'b String> {
        bundle.limits_named().iter().find(|limit| self.band(limit).is_none())
    }

    /// Remaining capacity under the limits named by a bundle, in the bundle's order.
    pub fn bands_for(&self, bundle: &Bundle) -> Vec<QuotaLevel> {
        bundle.limits_named().iter().map(|limit| self.band(limit).unwrap_or_default()).collect()
    }

    fn band(&self, limit: &str) -> Option<QuotaLevel> {
        self.bands.iter().find(|(named, _)| named == limit).map(|(_, band)| *band)
    }
}

impl From<&PolicyFactsV1> for AgentFacts {
    fn from(seen: &PolicyFactsV1) -> Self {
        Self { status: seen.status, tier: seen.tier, epoch: seen.epoch, time: seen.time }
    }
}

/// Result of a candidate bundle that ran beside the active policy.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ShadowV1 {
    /// SHA-256 of the candidate's text.
    pub digest: [u8; 32],
    /// Verdict of the candidate.
    pub verdict: Verdict,
    /// Rules that determined the verdict, as in an evaluation.
    pub rules: Vec<[u8; 8]>,
}

impl BodyV1 {
    /// Encodes the plaintext for sealing.
    pub fn to_bytes(&self) -> Vec<u8> {
        let text_bytes = if let Self::Decision { action, .. } = self { action.text_bytes() } else { 0 };
        let bytes = rkyv::api::high::to_bytes_in::<_, Error>(self, Vec::with_capacity(text_bytes + 1_024));
        frame::encode(KIND_BODY, 0, &bytes.expect("encoding into memory cannot fail"))
    }

    /// Decodes an opened body.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        let (header, body, _) = frame::decode(bytes).map_err(|error| error.to_string())?;
        match header.kind {
            KIND_BODY => rkyv::from_bytes::<Self, Error>(body).map_err(|error| error.to_string()),
            other => Err(format!("frame kind {other} is not a body")),
        }
    }

    /// The action or hold as JSON for people. Numbers keep their digits.
    pub fn to_json(&self) -> Json {
        match self {
            Self::Hold(spec) => Json::of(spec),
            Self::Word(words) => Json::of(words),
            Self::Reveal(reveal) => Json::of(reveal),
            Self::Decision { action, shadow, detectors, redaction, price, .. } => Json::of(&DecisionBodyView {
                request_id: &action.request_id,
                tenant: &action.tenant,
                agent: &action.agent,
                session: &action.session,
                cohort: &action.cohort,
                region: &action.region,
                kind: action.kind,
                name: &action.name,
                resource: Resource { kind: &action.resource_type, id: &action.resource_id },
                args: serde_json::from_str(&action.args_json).unwrap_or(RawValue::NULL),
                context: serde_json::from_str(&action.context_json).unwrap_or(RawValue::NULL),
                cost: &action.cost,
                price: price.as_deref(),
                detectors_version: *detectors,
                redaction: *redaction,
                approval: &action.approval,
                shadow: shadow.as_ref().map(|shadow| ShadowView {
                    digest: hex::encode(shadow.digest),
                    verdict: shadow.verdict,
                    rules: shadow.rules.iter().map(hex::encode).collect(),
                }),
            }),
        }
    }
}

/// A decision's body as people see it.
#[derive(Serialize)]
struct DecisionBodyView<'a> {
    request_id: &'a str,
    tenant: &'a str,
    agent: &'a str,
    session: &'a str,
    cohort: &'a str,
    region: &'a str,
    kind: ActionKind,
    name: &'a str,
    resource: Resource<'a>,
    args: &'a RawValue,
    context: &'a RawValue,
    cost: &'a [Cost],
    #[serde(skip_serializing_if = "Option::is_none")]
    price: Option<&'a Price>,
    detectors_version: u16,
    redaction: Redaction,
    approval: &'a str,
    shadow: Option<ShadowView>,
}

#[derive(Serialize)]
struct Resource<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    id: &'a str,
}

#[derive(Serialize)]
struct ShadowView {
    digest: String,
    verdict: Verdict,
    rules: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_keeps_all_that_policy_saw_and_what_the_shadow_said() {
        let action = Action {
            request_id: "r".into(),
            client_chosen: true,
            issued_at_ms: 1,
            tenant: "t".into(),
            agent: "a".into(),
            kind: nethical_protocol::action::ActionKind::Message,
            name: "reply".into(),
            args_json: r#"{"wei": 2500000000000000000001}"#.into(),
            context_json: "{}".into(),
            ..Action::default()
        };
        let bands = vec![("daily".to_owned(), QuotaLevel::Low)];
        let read = AnalysisFactsV1 {
            amount: 5,
            places: [vec!["/srv".into()], vec![], vec![], vec![], vec!["a@x.example".into()]],
            ..AnalysisFactsV1::default()
        };
        let status = AgentStatus::Restricted;
        let tier = RiskTier::High;
        let time = LocalTime { seconds: 3_600 };
        let seen = PolicyFactsV1 { status, tier, epoch: 7, time, bands, bundle: [3; 8], read, tainted_by: Some(4) };
        let shadow = ShadowV1 { digest: [1; 32], verdict: Verdict::Escalate, rules: vec![[2; 8]] };
        let redaction = Redaction::Minimal;
        let evaluation = EvaluationV1::default();
        let body =
            BodyV1::Decision { action, evaluation, seen, shadow: Some(shadow), detectors: 2, redaction, price: None };
        assert_eq!(BodyV1::from_bytes(&body.to_bytes()), Ok(body.clone()));
        assert_eq!(body.to_json()["shadow"]["verdict"], "escalate");
        assert_eq!(body.to_json()["redaction"], "minimal");
        let shown = serde_json::to_string(&body.to_json()).expect("JSON");
        assert!(shown.contains(r#""args":{"wei":2500000000000000000001}"#), "{shown}");
        assert!(BodyV1::from_bytes(&body.to_bytes()[..40]).is_err());
    }
}
