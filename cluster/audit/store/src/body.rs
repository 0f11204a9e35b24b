//! The plaintext of an audit record's encrypted body: an action with its evaluation, or the details
//! of a hold or an approval.
//!
//! A body is encoded with rkyv inside a protocol frame. The frame's kind and version are checked
//! before decoding, so that bodies written by older releases remain readable.

use rkyv::rancor::Error;
use serde::Serialize;
use serde_json::value::RawValue;

use nethical_analysis::detect::external::ExternalScan;
use nethical_analysis::{Analysis, Effects, Finding, Footprint, QueriedTools, Value, names};
use nethical_ledger::command::{EvaluationV1, TargetsV1};
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::level::QuotaLevel;
use nethical_policy::{AgentAttributes, Bundle, DecidingBundles, LocalTime};
use nethical_protocol::action::price::Price;
use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::api::Target;
use nethical_protocol::control::{HoldSpec, Redaction};
use nethical_protocol::decision::AgentStatus;
use nethical_protocol::frame;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::json::Json;

/// The frame kind that identifies a record body.
pub const KIND_BODY: u16 = 60;

/// The decrypted content of a record body.
#[allow(clippy::large_enum_variant, reason = "built or read once and never kept in numbers")]
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum BodyV1 {
    /// A decision. It stores the action and its evaluation in enough detail to evaluate the action
    /// again.
    Decision {
        /// The action as it was decoded from the request, possibly redacted.
        action: Action,
        /// The evaluation of the action.
        evaluation: EvaluationV1,
        /// The inputs to policy evaluation other than the action.
        attributes: PolicyAttributesV1,
        /// Version of the detectors that scanned the action.
        detectors: u16,
        /// The redaction that was applied to the action and the policy inputs before encryption.
        redaction: Redaction,
        /// The price at which a model call is charged.
        price: Option<Box<Price>>,
    },
    /// A hold with the reason that was given for it.
    Hold(HoldSpec),
    /// An approver's answer to an approval request, or a change to approved targets.
    Approval(ApprovalBodyV1),
    /// Records who viewed a decision with its sensitive values unmasked.
    Reveal(RevealBodyV1),
    /// A charge without a reservation. The amounts are in the leaf.
    Charge {
        /// The call that is charged. It has no arguments, and its context contains only the user.
        action: Action,
        /// The operator who made an adjustment. Empty for reported usage.
        by: String,
        /// The reason that the operator gave. Empty for reported usage.
        reason: String,
    },
}

/// Identifies the person who viewed a decision with its sensitive values unmasked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RevealBodyV1 {
    /// The person's name.
    pub by: String,
    /// Id of the person's credential.
    pub credential: String,
}

/// A change of an approval or of approved targets, with the name and reason of the person who made it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ApprovalBodyV1 {
    /// `true` if the person approved the request or the targets, and `false` for any other change.
    pub approves: bool,
    /// The person who made the change. It is empty if Nethical made it.
    pub approver: String,
    /// The reason that the approver gave.
    pub reason: String,
    /// The lifetime that the approver chose, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_s: Option<u32>,
}

/// The inputs to policy evaluation other than the action: the agent's state, how close the agent is
/// to its limits, the time, and the analysis of the action. When the decision is re-evaluated
/// against another policy, these recorded values are used, even if a later release would analyse
/// the action differently.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PolicyAttributesV1 {
    /// Status of the agent.
    pub status: AgentStatus,
    /// Risk tier of the agent.
    pub tier: RiskTier,
    /// Risk score of the agent before the action, from 0 to 1000.
    pub risk: u16,
    /// A counter that increases whenever the agent's state changes.
    pub epoch: u64,
    /// Keyed id of the user of an escalated action, who may not approve it. The stored name cannot be
    /// compared, because it may be redacted.
    pub requested_for: KeyedId,
    /// Keyed id of the name of the credential that requested an escalated action. That person does not count
    /// among the `approvers`.
    pub requested_by: KeyedId,
    /// Digest of the user or customer to whom the targets of an escalated action belong.
    pub target_owner: KeyedId,
    /// The people who must approve an escalated action. If it is empty, any one approver is enough.
    pub approvers: Vec<RequiredApproversV1>,
    /// The time in the tenant's time zone.
    pub time: LocalTime,
    /// The quota level of each limit, by limit id. The level indicates how much of the limit was
    /// left. Only limits that the active policy bundles refer to are listed.
    pub quota_levels: Vec<(String, QuotaLevel)>,
    /// First 8 bytes of the digest of the policy bundle that made the decision.
    pub bundle: [u8; 8],
    /// Result of the static analysis of the action.
    pub analysis: AnalysisAttributesV1,
    /// Set if the action's target, such as a recipient, came from untrusted content. It is the
    /// index of the leaf in this log that recorded that content.
    pub tainted_by: Option<u64>,
    /// The digests of [`AnalysisAttributesV1::targets`], in the same order, or the reason why
    /// approved targets cannot lift the escalation. The reason contains no part of the action. This
    /// is `None` unless the policy escalated the action.
    pub targets: Option<Result<TargetsV1, String>>,
}

/// The parts of an [`Analysis`] that are visible to policies. The action's effects are stored in
/// the evaluation instead.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AnalysisAttributesV1 {
    /// Largest monetary amount in the action.
    pub amount: u64,
    /// The bits of the effects that only the tool's untrusted annotations claimed.
    pub hinted_effects: u16,
    /// Five lists, in this order: paths, changed paths, hosts, programs and recipients.
    pub name_lists: [Vec<String>; 5],
    /// The dangers that the analysis found, each with the object that it affects.
    pub findings: Vec<Finding>,
    /// The descriptions of the findings because of which the policy stopped the action, most severe first.
    pub harms: Vec<String>,
    /// The causes of the action's escalation, if approved targets can lift it.
    pub targets: Vec<Target>,
    /// The tools for which a condition on the session's history was true. For example, this lists
    /// `lookup` if a policy tests `context.called.lookup` and the session had called that tool.
    /// `context.recipients_from` is recorded in the same way.
    pub matched_tools: QueriedTools,
    /// The earlier results that were visible in `context.results`, as a JSON object. Empty if there were none.
    pub results_json: String,
    /// The external detector's result, or `None` if no such detector covered the action.
    pub external: Option<Box<ExternalScan>>,
}

impl AnalysisAttributesV1 {
    /// Extracts the parts of `analysis` that are visible to policies.
    pub fn from_analysis(analysis: &Analysis<'_>) -> Self {
        let Footprint { paths, changed_paths, hosts, programs, findings, .. } = &analysis.footprint;
        let name_lists = [paths, changed_paths, hosts, programs, &analysis.recipients].map(Clone::clone);
        Self {
            amount: analysis.amount,
            hinted_effects: analysis.footprint.hinted_effects.bits(),
            name_lists,
            findings: findings.clone(),
            harms: Vec::new(),
            targets: Vec::new(),
            matched_tools: analysis.history_matches.clone(),
            results_json: analysis.results_json.clone(),
            external: analysis.external_scan.clone().map(Box::new),
        }
    }

    /// Reconstructs the analysis of a recorded action from the stored values.
    pub fn to_analysis<'a>(&self, action: &'a Action, evaluation: &EvaluationV1) -> Analysis<'a> {
        let mut footprint = Footprint::default();
        footprint.add_effects(Effects::from_bits_retain(evaluation.effects));
        footprint.hinted_effects = Effects::from_bits_retain(self.hinted_effects);
        footprint.findings.clone_from(&self.findings);
        let recipients;
        [footprint.paths, footprint.changed_paths, footprint.hosts, footprint.programs, recipients] =
            self.name_lists.clone();
        Analysis {
            tool: names::canonical(&action.name),
            args: Value::parse(&action.args_json),
            footprint,
            recipients,
            amount: self.amount,
            has_encoded_danger: false,
            history_matches: self.matched_tools.clone(),
            results_json: self.results_json.clone(),
            external_scan: self.external.as_deref().cloned(),
        }
    }
}

impl PolicyAttributesV1 {
    /// Checks that a quota level was recorded for every limit that `bundle` refers to. Returns the
    /// first limit without a recorded level.
    pub fn first_unrecorded_limit<'b>(&self, bundle: &'b Bundle) -> Option<&'b String> {
        bundle.referenced_limits().iter().find(|limit| self.quota_level(limit).is_none())
    }

    /// Returns the recorded quota level of each limit that `bundle` refers to, in the bundle's
    /// order.
    pub fn quota_levels_for(&self, bundle: &Bundle) -> Vec<QuotaLevel> {
        bundle.referenced_limits().iter().map(|limit| self.quota_level(limit).unwrap_or_default()).collect()
    }

    fn quota_level(&self, limit: &str) -> Option<QuotaLevel> {
        self.quota_levels.iter().find(|(id, _)| id == limit).map(|(_, level)| *level)
    }
}

impl From<&PolicyAttributesV1> for AgentAttributes {
    fn from(attributes: &PolicyAttributesV1) -> Self {
        Self {
            status: attributes.status,
            tier: attributes.tier,
            risk: attributes.risk,
            epoch: attributes.epoch,
            time: attributes.time,
            // A record has the effects that its analysis found, so it does not need the threshold.
            large_amount: Default::default(),
        }
    }
}

impl BodyV1 {
    /// Encodes the body as plaintext, ready for encryption.
    pub fn to_bytes(&self) -> Vec<u8> {
        let text_bytes = if let Self::Decision { action, .. } = self { action.text_bytes() } else { 0 };
        let bytes = rkyv::api::high::to_bytes_in::<_, Error>(self, Vec::with_capacity(text_bytes + 1_024));
        frame::encode(KIND_BODY, 0, &bytes.expect("encoding into memory cannot fail"))
    }

    /// Decodes a decrypted body.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        let (header, body, _) = frame::decode(bytes).map_err(|error| error.to_string())?;
        match header.kind {
            KIND_BODY => rkyv::from_bytes::<Self, Error>(body).map_err(|error| error.to_string()),
            other => Err(format!("cannot decode the audit record's content: unexpected frame kind {other}")),
        }
    }

    /// Renders the body as human-readable JSON. Numbers keep their full precision.
    pub fn to_json(&self) -> Json {
        match self {
            Self::Hold(spec) => Json::from_serializable(spec),
            Self::Approval(approval) => Json::from_serializable(approval),
            Self::Reveal(reveal) => Json::from_serializable(reveal),
            Self::Charge { action, by, reason } => Json::from_serializable(&serde_json::json!({
                "request_id": action.request_id,
                "tenant": action.tenant,
                "agent": action.agent,
                "session": action.session,
                "user": UserView::of(action),
                "kind": action.kind,
                "name": action.name,
                "context": serde_json::from_str::<serde_json::Value>(&action.context_json).unwrap_or_default(),
                "by": by,
                "reason": reason,
            })),
            Self::Decision { action, attributes, detectors, redaction, price, .. } => {
                Json::from_serializable(&DecisionBodyView {
                    request_id: &action.request_id,
                    tenant: &action.tenant,
                    agent: &action.agent,
                    session: &action.session,
                    user: UserView::of(action),
                    cohort: &action.cohort,
                    region: &action.region,
                    kind: action.kind,
                    name: &action.name,
                    resource: Resource { kind: &action.resource_type, id: &action.resource_id },
                    args: serde_json::from_str(&action.args_json).unwrap_or(RawValue::NULL),
                    context: serde_json::from_str(&action.context_json).unwrap_or(RawValue::NULL),
                    cost: &action.cost,
                    price: price.as_deref(),
                    harms: &attributes.analysis.harms,
                    detectors_version: *detectors,
                    detector: attributes.analysis.external.as_deref(),
                    redaction: *redaction,
                    approval: &action.approval,
                })
            }
        }
    }
}

/// The people whom one rule requires to approve an action.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RequiredApproversV1 {
    /// Id of the rule.
    pub rule: String,
    /// Number of different people.
    pub count: u8,
    /// Each person must belong to one of these groups, if there are any.
    pub groups: Vec<String>,
    /// Those of `groups` that the cluster's bundle names in any rule.
    pub cluster_groups: Vec<String>,
}

impl RequiredApproversV1 {
    /// Returns the requirements of the rules with these hashes.
    pub fn for_rules(bundles: &DecidingBundles, rules: &[[u8; 8]]) -> Vec<Self> {
        let mut required = Vec::new();
        for rule in rules.iter().filter_map(|rule| bundles.describe(*rule)).filter(|rule| rule.restricts_approvers()) {
            let groups: Vec<String> = rule.approvers.iter().map(ToString::to_string).collect();
            let cluster_groups =
                groups.iter().filter(|group| bundles.cluster.has_approver_group(group)).cloned().collect();
            required.push(Self { rule: rule.id.to_string(), count: rule.min_approvers, groups, cluster_groups });
        }
        required
    }
}

/// The JSON form of an action's user.
#[derive(Serialize)]
struct UserView<'a> {
    id: &'a str,
    verified: bool,
}

impl<'a> UserView<'a> {
    fn of(action: &'a Action) -> Option<Self> {
        (!action.user.is_empty()).then_some(Self { id: &action.user, verified: !action.is_self_reported })
    }
}

/// The human-readable JSON form of a decision's body.
#[derive(Serialize)]
struct DecisionBodyView<'a> {
    request_id: &'a str,
    tenant: &'a str,
    agent: &'a str,
    session: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<UserView<'a>>,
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
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    harms: &'a [String],
    detectors_version: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    detector: Option<&'a ExternalScan>,
    redaction: Redaction,
    approval: &'a str,
}

#[derive(Serialize)]
struct Resource<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    id: &'a str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_body_preserves_policy_inputs() {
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
        let quota_levels = vec![("daily".to_owned(), QuotaLevel::Low)];
        let analysis = AnalysisAttributesV1 {
            amount: 5,
            name_lists: [vec!["/srv".into()], vec![], vec![], vec![], vec!["a@x.example".into()]],
            ..AnalysisAttributesV1::default()
        };
        let status = AgentStatus::Restricted;
        let tier = RiskTier::High;
        let time = LocalTime { seconds: 3_600, utc_offset_s: 60 };
        let targets = TargetsV1 { ids: vec![KeyedId([5; 16])], people: [KeyedId([6; 16]); 2] };
        let attributes = PolicyAttributesV1 {
            requested_for: KeyedId::NONE,
            requested_by: KeyedId::NONE,
            target_owner: KeyedId::NONE,
            approvers: Vec::new(),
            status,
            tier,
            risk: 600,
            epoch: 7,
            time,
            quota_levels,
            bundle: [3; 8],
            analysis,
            tainted_by: Some(4),
            targets: Some(Ok(targets)),
        };
        let redaction = Redaction::Minimal;
        let evaluation = EvaluationV1::default();
        let body = BodyV1::Decision { action, evaluation, attributes, detectors: 2, redaction, price: None };
        assert_eq!(BodyV1::from_bytes(&body.to_bytes()), Ok(body.clone()));
        assert_eq!(body.to_json()["redaction"], "minimal");
        let shown = serde_json::to_string(&body.to_json()).expect("JSON");
        assert!(shown.contains(r#""args":{"wei":2500000000000000000001}"#), "{shown}");
        assert!(BodyV1::from_bytes(&body.to_bytes()[..40]).is_err());
    }
}
