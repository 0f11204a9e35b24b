//! Turns an action into a command for the ledger. This module replaces names with keyed ids and
//! evaluates the policy. It then encrypts the body of the audit record and computes a cryptographic
//! commitment to that body.
//!
//! Evaluation uses optimistic concurrency control. It briefly reads the partition's applied state,
//! and the command records the versions that were read (of the policy, agent and session). The apply
//! stage rejects the command as stale if any of them has changed. The policy can see how much
//! capacity a limit has left, but that value is only a hint, because the apply stage checks the
//! limits itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nethical_analysis::Analysis;
use nethical_analysis::detect::external::ExternalScan;
use nethical_analysis::detect::{DETECTORS_VERSION, Detectors};
use nethical_audit_store::body::{AnalysisAttributesV1, BodyV1, PolicyAttributesV1, RequiredApproversV1};
use nethical_ledger::command::{
    ActorKeys, ApprovalInputV1, ApprovalTermsV1, BillingV1, CommandV1, CostV1, DecideV1, EvaluationV1, HeaderV1,
    LimitArgumentsV1, Requester, VerdictOrAllow,
};
use nethical_ledger::hold::region_id;
use nethical_ledger::ledger::ActivePolicy;
use nethical_ledger::quota::LimitSubject;
use nethical_ledger::quota::level::QuotaLevel;
use nethical_ledger::sessions::SessionKey;
use nethical_ledger::taint::SessionTaint;
use nethical_policy::limit_arguments::CallValues;
use nethical_policy::results::SessionResults;
use nethical_policy::taint::{Marker, SessionView, SourceNames, classifier_score};
use nethical_policy::{AgentAttributes, Bundle, DecidingBundles, LocalTime, evaluate_in_session, policy_input};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::api::Target;
use nethical_protocol::control::LimitSpec;
use nethical_protocol::decision::{EnforcementMode, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, KeyedId, LimitNumber, LogId};
use nethical_protocol::limits::APPROVAL_TTL_S_MAX;
use nethical_protocol::request::extract_person;
use nethical_protocol::slot::slot_of;
use nethical_protocol::{buggify, probe};

use crate::control::state::tools::ToolMatcher;
use crate::control::state::view::{ControlView, Tenant};
use crate::decide::actor::budget_gate;
use crate::decide::actor::costs::{CostContext, costs_and_billing};
use crate::decide::actor::digests::{approval_digest, match_details_digest, request_key};
use crate::decide::actor::encryption::{BodyEncryptor, EncryptedBody};
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::actor::lease_requests::LeaseAttempt;
use crate::decide::actor::redact::{self, StorageOptions};
use crate::decide::actor::request::{ActionRequest, BuiltCommand};
use crate::decide::actor::targets;
use crate::decide::external_detector::storage;
use crate::decide::match_details::MatchDetails;

/// Maximum number of names whose keyed ids an actor caches.
const CACHED_IDS_MAX: usize = 32;
const SECOND_NS: u64 = 1_000_000_000;

/// Builds the commands of one agent, and caches the keyed ids of the names that the agent uses.
#[derive(Default)]
pub struct CommandBuilder {
    actor_keys: Option<ActorKeys>,
    marker: Option<Marker>,
    /// Cache of keyed ids, as (purpose, name, keyed id).
    ids: Vec<(&'static str, Box<str>, KeyedId)>,
    /// Cached matchers for the tools that the agent has used, by tool name. The cache is valid only
    /// for the control revision that is stored with it.
    tools: (ControlRevision, BTreeMap<String, ToolMatcher>),
    sources: SourceNames,
    encryptor: BodyEncryptor,
}

/// An action that was evaluated against the applied state.
pub struct EvaluatedAction<'a> {
    /// Header of the action's command. It does not include the encrypted body.
    pub decide: DecideV1,
    /// Human-readable explanations of why the policy's rules matched.
    pub match_details: MatchDetails,
    analysis: Analysis<'a>,
    obligations: Vec<Arc<str>>,
    attributes: PolicyAttributesV1,
    /// The causes of the action's escalation, if approved targets can lift it.
    causes: Vec<Target>,
    /// The keyed id of the person that the action is about.
    person: Option<KeyedId>,
}

impl CommandBuilder {
    /// Evaluates a request against the applied state, encrypts its audit body and builds its
    /// command.
    pub fn build(&mut self, leader_state: &LeaderState, request: &ActionRequest) -> Result<BuiltCommand, Problem> {
        let action = &*request.action;
        let tenant = &*request.tenant;
        let EvaluatedAction { mut decide, match_details, analysis, obligations, attributes, causes, person } =
            self.evaluate(leader_state, tenant, action, request.scan.as_deref())?;

        let detectors =
            &leader_state.context().control_cache.view().detectors(&leader_state.context().compile_cache.detectors);
        let redaction =
            redact::redaction_level(&leader_state.context().topology.latest(), leader_state.group(), tenant);
        let storage_options = StorageOptions::for_evaluation(redaction, action, &decide.evaluation, &obligations);
        let plaintext = body_plaintext(detectors, storage_options, action, analysis, &decide, attributes, causes);
        let EncryptedBody { bytes, commitment, encryption } =
            self.encryptor.encrypt(leader_state, &decide.actor, person, &plaintext)?;
        decide.body_commitment = commitment;
        decide.encryption = Some(encryption);
        decide.has_requested_lease = request.lease_attempt == LeaseAttempt::AfterShortfall;
        Ok(BuiltCommand { command: CommandV1 { header: HeaderV1::Decide(decide), body: bytes }, match_details })
    }

    /// Evaluates an action against the applied state, without encrypting an audit body. `scan` is
    /// the external detector's result for the action.
    pub fn evaluate<'a>(
        &mut self,
        leader_state: &LeaderState,
        tenant: &Tenant,
        action: &'a Action,
        scan: Option<&ExternalScan>,
    ) -> Result<EvaluatedAction<'a>, Problem> {
        let person = extract_person(action)?;
        let is_user_a_pseudonym = person
            .as_ref()
            .is_some_and(|person| *person == action.user && super::pseudonym::decode(tenant, person).is_some());
        if is_user_a_pseudonym {
            // Erasing the user by name would not cover the record.
            return Err(Problem::new(Code::MalformedRequest, "context.user is a pseudonym; send the user's own id"));
        }
        // This call only rejects a malformed score.
        classifier_score(&action.context_json)?;

        // Convert the action's names to keyed ids, and determine its costs.
        let actor = *self.actor_keys.get_or_insert_with(|| actor_keys(tenant, &action.agent));
        let view = leader_state.context().control_cache.view();
        // A tenant's settings may change after this check. The command contains the control
        // revision of `view`, so the apply stage can detect that and reject the command.
        view.check_home(tenant, &action.agent)?;
        let mode = view.tenant(&tenant.spec.tenant).and_then(|current| current.spec.mode);
        let is_observed = mode == Some(EnforcementMode::Observe);
        let tool = self.tool_matcher(&view, tenant, &action.name);
        let limit_arguments = read_limit_arguments(&view, tenant, action, &tool.argument_limits);
        let subject =
            LimitSubject { arguments: &limit_arguments, ..self.subject(leader_state, tenant, action, actor, &tool) };
        let now_ns = leader_state.context().env.clock.wall_ns();
        let has_hard_cap =
            action.kind == ActionKind::ModelCall && is_hard_capped(leader_state, &view, tenant, &subject);
        let (costs, reserve_ttl_s, billing) =
            self.costs(&view, tenant, action, CostContext { has_hard_cap, now_ns })?;

        // Read the partition's state, and select the bundles that are active at its revision.
        let AppliedState { log, policy, control_rev, agent_version, agent_attributes, session: session_state } =
            AppliedState::read(leader_state, &subject, action.is_self_reported);
        let (policy, bundles, patterns_rev) = active_bundles(&view, policy, control_rev, &actor)?;
        let headroom =
            QuotaHeadroom { leader_state, view: &view, tenant: &tenant.spec.tenant, subject: &subject, costs: &costs };
        let quota_levels = headroom.quota_levels(bundles.iter());

        // Evaluate the cluster's bundle, and then the tenant's.
        let marker = *self.marker.get_or_insert_with(|| tenant.marker());
        let time = LocalTime::at(now_ns, tenant.time_zone());
        let mut attributes =
            PolicyAttributesV1 { time, quota_levels, bundle: bundles.cluster.id(), ..agent_attributes };
        let detectors = leader_state.context().compile_cache.detectors.without(tenant.detectors_off());
        let agent_input = AgentAttributes { large_amount: tenant.large_amount(), ..AgentAttributes::from(&attributes) };
        let levels = attributes.quota_levels_for(&bundles.cluster);
        let queried_tools = Bundle::queried_tools(bundles.iter().map(Arc::as_ref));
        let session_version = session_state.version;
        let tenant_bundle = bundles.tenant.as_deref();
        let person_id = person.as_ref().map(|name| {
            super::pseudonym::decode(tenant, name).unwrap_or_else(|| self.keyed_id(tenant, "person", name))
        });
        let user_pseudonym = if action.verified_user().is_empty() {
            String::new()
        } else {
            super::pseudonym::encode(tenant, subject.user)
        };
        let results = SessionResults::new(&bundles.cluster, tenant_bundle, &session_state, marker, now_ns / SECOND_NS);
        // If the keys are not ready, a result counts as missing. Encrypting the body then fails as well.
        let results_json = results.recall(action, &user_pseudonym, |bytes| {
            // A result that is about no person was encrypted without a person's key.
            let mut decrypt = |person| self.encryptor.decrypt(leader_state, &actor, person, bytes);
            decrypt(person_id).or_else(|| decrypt(None))
        });
        let session = SessionView {
            session: session_state.clone(),
            marker,
            queried_tools,
            results_json: &results_json,
            user_pseudonym: &user_pseudonym,
            tenant_bundle,
            sources: &mut self.sources,
        };
        let mut evaluated =
            evaluate_in_session(&detectors, &bundles.cluster, action, agent_input, &levels, Some(session), scan);
        bundles.apply_tenant_bundle(&mut evaluated, action, agent_input, |tenant_bundle| {
            attributes.quota_levels_for(tenant_bundle)
        });
        results.update(action, &evaluated.analysis, &mut evaluated.taint_update, |json| {
            self.encryptor.encrypt(leader_state, &actor, person_id, json.as_bytes()).map(|encrypted| encrypted.bytes)
        })?;
        evaluated.evaluation.only_logs = evaluated.evaluation.verdict.0 == Verdict::Restrict
            && redact::are_storage_obligations(&evaluated.obligations);
        attributes.tainted_by = evaluated.tainted_by;
        leader_state.memo_counters.count(evaluated.is_cached);

        // The ledger needs these inputs to open an approval, or to match an existing one.
        let approved_verdict = VerdictOrAllow(evaluated.approved_verdict);
        let ttl_s = capped_approval_ttl_s(evaluated.approval_ttl_s);
        let request = leader_state.convert_to_log_time(request_key(tenant, action));
        let expected_index = expected_approval(log, action);
        let mut approval_input =
            ApprovalInputV1 { expected: expected_index, approved_verdict, ttl_s, ..ApprovalInputV1::default() };
        let mut causes = Vec::new();
        if evaluated.evaluation.verdict.0 == Verdict::Escalate {
            let mut read_values = String::new();
            for bundle in bundles.iter() {
                let levels = attributes.quota_levels_for(bundle);
                let input = policy_input(action, &evaluated.analysis, &evaluated.evaluation, agent_input, &levels);
                read_values += &bundle.escalating_values(&input);
            }
            let match_details = match_details_digest(tenant, &evaluated, &read_values);
            approval_input.digest = approval_digest(tenant, action, match_details);
            let escalation_causes = bundles.escalation_causes(
                action,
                &evaluated.analysis,
                &evaluated.evaluation,
                agent_input,
                |bundle_of_cause| attributes.quota_levels_for(bundle_of_cause),
            );
            let keyed_targets = escalation_causes.map(|escalation_causes| {
                causes = escalation_causes;
                targets::keyed_targets(tenant, action, person.as_deref(), &causes)
            });
            approval_input.targets = keyed_targets.clone().ok().map(Box::new);
            attributes.targets = Some(keyed_targets);
            attributes.target_owner = targets::owner_digest(tenant, action, person.as_deref());
            attributes.approvers = RequiredApproversV1::for_rules(&bundles, &evaluated.evaluation.rules);
            attributes.requested_for = tenant.requester_id(&action.user);
            attributes.requested_by = tenant.requester_id(action.owner.rsplit('\n').next().unwrap_or_default());
            approval_input.terms =
                Some(Box::new(approval_terms(tenant, action, person.as_deref(), &attributes.approvers)));
        }

        if !evaluated.evaluation.verdict.0.is_allowed() {
            attributes.analysis.harms = bundles.match_details(&evaluated.evaluation, &evaluated.analysis, false);
        }
        let describe_matches = |evaluation: &EvaluationV1| {
            let mut match_details = bundles.match_details(evaluation, &evaluated.analysis, action.explain);
            if evaluation.verdict.0 != Verdict::Allow {
                for bundle in bundles.iter() {
                    let levels = attributes.quota_levels_for(bundle);
                    let input = policy_input(action, &evaluated.analysis, evaluation, agent_input, &levels);
                    match_details.extend(bundle.value_errors(&input, &evaluation.rules));
                }
            }
            match_details
        };
        let match_details = MatchDetails::new(&evaluated.evaluation, is_observed, describe_matches);

        let decide = DecideV1 {
            request,
            actor,
            session: subject.session,
            cohort: subject.cohort,
            tool: tool.id,
            user: subject.user,
            named_user: self.user_id(tenant, &action.user),
            is_self_reported: action.is_self_reported,
            is_observed,
            region: subject.region,
            resource: resource_id(tenant, action),
            kind: action.kind,
            costs,
            limit_arguments,
            reserve_ttl_s,
            billing: BillingV1 { gate: budget_gate::from_action(&view, tenant, action)?, ..billing },
            policy_rev: policy.revision,
            agent_version,
            session_version,
            evaluation: evaluated.evaluation,
            // `build` sets this field, `encryption` and `has_requested_lease`.
            body_commitment: [0; 32],
            encryption: None,
            taint_update: if evaluated.taint_update.is_empty() { None } else { Some(Box::new(evaluated.taint_update)) },
            region_in_cluster: region_id(region_of(leader_state, action)),
            detector_failure: scan.and_then(|scan| leader_state.context().detector.failure_of(scan)),
            is_critical: action.is_critical,
            has_requested_lease: false,
            review: approval_input,
            tool_aliases: tool.other_ids,
            patterns_rev,
        };
        let analysis = evaluated.analysis;
        let obligations = evaluated.obligations;
        Ok(EvaluatedAction { decide, match_details, analysis, obligations, attributes, causes, person: person_id })
    }

    /// Returns the attributes of the action that select the applicable limits and their counters.
    fn subject<'t>(
        &mut self,
        leader_state: &LeaderState,
        tenant: &Tenant,
        action: &Action,
        actor: ActorKeys,
        tool: &'t ToolMatcher,
    ) -> LimitSubject<'t> {
        // An agent chooses its own session ids, so even an unverified user may stand in for one.
        let session = if action.session.is_empty() && action.is_self_reported && !action.user.is_empty() {
            tenant.keys.keyed_id("unverified user", self.user_id(tenant, &action.user).0)
        } else {
            self.keyed_id(tenant, "session", &action.session)
        };
        LimitSubject {
            actor,
            session,
            cohort: self.keyed_id(tenant, "cohort", &action.cohort),
            tool: tool.id,
            tool_aliases: &tool.other_ids,
            region: self.keyed_id(tenant, "region", region_of(leader_state, action)),
            user: self.user_id(tenant, action.verified_user()),
            arguments: &[],
            is_observation: action.kind == ActionKind::Observation,
            is_critical: action.is_critical,
            has_requested_lease: false,
        }
    }

    /// Like [`super::pseudonym::user_id`], but caches the ids of names.
    fn user_id(&mut self, tenant: &Tenant, user: &str) -> KeyedId {
        super::pseudonym::decode(tenant, user).unwrap_or_else(|| self.keyed_id(tenant, "user", user))
    }

    /// Returns the ids that the active limits and holds use to match the tool with this name.
    fn tool_matcher(&mut self, view: &ControlView, tenant: &Tenant, name: &str) -> ToolMatcher {
        if self.tools.0 != view.revision() || self.tools.1.len() >= CACHED_IDS_MAX {
            self.tools = (view.revision(), BTreeMap::new());
        }
        if let Some(tool) = self.tools.1.get(name) {
            return tool.clone();
        }
        let tool = view.tool_matcher(tenant, name);
        self.tools.1.insert(name.to_owned(), tool.clone());
        tool
    }

    /// Returns the keyed id of `name` for `purpose` from a small cache, or [`KeyedId::NONE`] if the
    /// name is empty.
    fn keyed_id(&mut self, tenant: &Tenant, purpose: &'static str, name: &str) -> KeyedId {
        if name.is_empty() {
            return KeyedId::NONE;
        }
        if let Some((.., id)) = self
            .ids
            .iter()
            .find(|(cached_purpose, cached_name, _)| **cached_name == *name && *cached_purpose == purpose)
        {
            return *id;
        }
        if self.ids.len() >= CACHED_IDS_MAX {
            self.ids.clear();
        }
        let id = tenant.keys.keyed_id(purpose, name);
        self.ids.push((purpose, name.into(), id));
        id
    }

    /// Returns the action's costs, the lifetime of its reservation in seconds, and its billing
    /// settings. The costs are sorted and have one item per unit. They include at least one `requests`
    /// unit, except for an observation: the result of a call is not a second call.
    fn costs(
        &mut self,
        view: &ControlView,
        tenant: &Tenant,
        action: &Action,
        context: CostContext,
    ) -> Result<(Vec<CostV1>, u32, BillingV1), Problem> {
        let (costs, billing) = costs_and_billing(view, tenant, action, context)?;

        // Maps each unit to its total amount and to whether it is reserved.
        let mut by_unit = BTreeMap::new();
        if action.kind != ActionKind::Observation {
            by_unit.insert(self.keyed_id(tenant, "unit", "requests"), (1u64, false));
        }
        for cost in costs.iter() {
            let unit = self.keyed_id(tenant, "unit", &cost.unit);
            let ((previous_amount, was_reserved), amount_min) = match cost.unit.as_str() {
                // A declared number of requests replaces the implicit one instead of adding to it.
                "requests" => ((0, false), 1),
                _ => (by_unit.get(&unit).copied().unwrap_or_default(), 0),
            };
            let amount = previous_amount.saturating_add(cost.amount.max(amount_min));
            by_unit.insert(unit, (amount, was_reserved || cost.ttl_s > 0));
        }
        let ttl_s = costs.iter().map(|cost| cost.ttl_s).max().map_or(0, |ttl_s| ttl_s as u32);
        let costs = by_unit.into_iter().map(|(unit, (amount, is_reserved))| CostV1 { unit, amount, is_reserved });
        Ok((costs.collect(), ttl_s, billing))
    }
}

/// The parts of the partition's applied state that an evaluation needs. They are read in a single
/// critical section, because the apply stage contends for the same lock.
struct AppliedState {
    log: LogId,
    policy: Option<ActivePolicy>,
    control_rev: ControlRevision,
    agent_version: [u8; 8],
    /// The agent's state.
    agent_attributes: PolicyAttributesV1,
    /// The session's taint tracking state, which records the addresses that came from untrusted
    /// content.
    session: Arc<SessionTaint>,
}

impl AppliedState {
    fn read(leader_state: &LeaderState, subject: &LimitSubject<'_>, is_self_reported: bool) -> Self {
        let machine = leader_state.machine().lock();
        let actor = &subject.actor;
        let ledger = &machine.ledger;
        let agent_state =
            ledger.policy_summary(&Requester::new(*actor, subject.session, subject.user), is_self_reported);
        let status = agent_state.status;
        let tier = agent_state.tier;
        let epoch = agent_state.epoch;
        Self {
            log: machine.log(),
            policy: ledger.policy(),
            control_rev: ledger.control_revision(),
            agent_version: if buggify!("actor.stale-version") { [0; 8] } else { agent_state.version },
            agent_attributes: PolicyAttributesV1 {
                status,
                tier,
                risk: agent_state.risk,
                epoch,
                ..PolicyAttributesV1::default()
            },
            session: ledger.session(&SessionKey::new(*actor, subject.session, subject.user)),
        }
    }
}

/// Returns `true` if a limit with a hard cap applies to the action. A limit that the partition has
/// not received yet is assumed to apply, because it may arrive before the action is applied.
fn is_hard_capped(leader_state: &LeaderState, view: &ControlView, tenant: &Tenant, subject: &LimitSubject<'_>) -> bool {
    view.limits_of(&tenant.spec.tenant).filter(|(_, spec)| spec.hard_cap).any(|(number, _)| {
        let machine = leader_state.machine().lock();
        machine.ledger.limit(number).is_none_or(|limit| subject.is_subject_to(limit))
    })
}

/// Reads the keys and amounts that `limits` take from an action's arguments.
pub fn read_limit_arguments(
    view: &ControlView,
    tenant: &Tenant,
    action: &Action,
    limits: &[LimitNumber],
) -> Vec<LimitArgumentsV1> {
    if limits.is_empty() || action.kind == ActionKind::Observation {
        return Vec::new();
    }

    let call = CallValues::of(action);
    let read = |spec: &LimitSpec| {
        let key = if spec.key_argument.is_empty() { String::new() } else { call.key(spec)? };
        let amount = if spec.sum.is_empty() { 0 } else { call.amount(spec)? };
        Ok((tenant.keys.keyed_id("limit key", &key), amount))
    };
    let mut arguments = Vec::new();
    for &limit in limits {
        if let Some(spec) = view.limit(limit) {
            arguments.push(LimitArgumentsV1 { limit, values: read(spec) });
        }
    }
    arguments
}

/// Returns the region that the action specifies, or this node's region if it specifies none.
fn region_of<'a>(leader_state: &'a LeaderState, action: &'a Action) -> &'a str {
    if action.region.is_empty() { leader_state.context().options.region() } else { &action.region }
}

/// Looks up how much capacity the tenant's limits have left for an action. It resolves limit names
/// to counters in the partition's applied state.
struct QuotaHeadroom<'a> {
    leader_state: &'a LeaderState,
    view: &'a ControlView,
    tenant: &'a str,
    subject: &'a LimitSubject<'a>,
    costs: &'a [CostV1],
}

impl QuotaHeadroom<'_> {
    /// Returns the quota level (remaining capacity, such as `ok` or `low`) of every limit that any
    /// of `bundles` refers to, by limit id. Most bundles refer to no limit, in which case this
    /// function does not lock the ledger.
    fn quota_levels<'b>(&self, bundles: impl Iterator<Item = &'b Arc<Bundle>>) -> Vec<(String, QuotaLevel)> {
        let limit_ids: BTreeSet<&String> = bundles.flat_map(|bundle| bundle.referenced_limits()).collect();
        if limit_ids.is_empty() {
            return Vec::new();
        }
        let now_ns = self.leader_state.context().env.clock.wall_ns();
        let machine = self.leader_state.machine().lock();
        let levels = limit_ids.into_iter().map(|limit| {
            let level = match self.view.limit_number(self.tenant, limit) {
                Some(number) => machine.ledger.quota_level(number, self.subject, self.costs, now_ns),
                None => QuotaLevel::None,
            };
            (limit.clone(), level)
        });
        levels.collect()
    }
}

/// Builds the plaintext of a decision's audit body, which contains everything needed to evaluate
/// the action again.
fn body_plaintext(
    detectors: &Detectors,
    StorageOptions { redaction, omits_content }: StorageOptions,
    action: &Action,
    analysis: Analysis<'_>,
    decide: &DecideV1,
    mut attributes: PolicyAttributesV1,
    targets: Vec<Target>,
) -> Vec<u8> {
    let harms = std::mem::take(&mut attributes.analysis.harms);
    let mut analysis_attributes =
        AnalysisAttributesV1 { targets, harms, ..AnalysisAttributesV1::from_analysis(&analysis) };
    // Free the parsed arguments first, because they can be many times larger than the copies made
    // below.
    drop(analysis);
    let masked = storage::mask(detectors, redaction, action, &mut analysis_attributes);
    let action = if omits_content {
        redact::without_content(masked.as_ref().unwrap_or(action))
    } else {
        masked.unwrap_or_else(|| action.clone())
    };
    let (action, analysis_attributes) = redact::redact_for_storage(detectors, redaction, action, analysis_attributes);
    // The name of an API key can identify a person, and evaluation does not depend on it.
    let action = Action { owner: String::new(), ..action };
    let evaluation = decide.evaluation.clone();
    let price = decide.billing.price.clone();
    let attributes = PolicyAttributesV1 { analysis: analysis_attributes, ..attributes };
    BodyV1::Decision { action, evaluation, attributes, detectors: DETECTORS_VERSION, redaction, price }.to_bytes()
}

/// Returns an agent's hash slot and the keyed ids of the agent and its tenant.
pub fn actor_keys(tenant: &Tenant, agent: &str) -> ActorKeys {
    let slot = slot_of(&tenant.spec.tenant, agent, tenant.spec.placement.unwrap_or_default());
    ActorKeys { slot, tenant: tenant.id, agent: tenant.keys.keyed_id("agent", agent) }
}

/// Returns three values:
///
/// - the partition's active policy;
/// - the policy bundles that apply to this agent at the partition's control revision;
/// - the last control revision at which the tenant's bundle is known to be current.
///
/// Fails with `not-ready` if there is no active policy or this node is missing a bundle.
fn active_bundles(
    view: &ControlView,
    policy: Option<ActivePolicy>,
    control_rev: ControlRevision,
    actor: &ActorKeys,
) -> Result<(ActivePolicy, DecidingBundles, ControlRevision), Problem> {
    let policy = policy.ok_or_else(|| not_ready("this partition has no active policy yet"))?;
    let bundle = view.bundle_at(policy.revision);
    let cluster = bundle.ok_or_else(|| not_ready("this node has not received the active policy bundle yet"))?;
    let tenant_bundle = view.tenant_bundle_at(actor.tenant, control_rev);
    let tenant_bundle =
        tenant_bundle.ok_or_else(|| not_ready("this node has not received the tenant's active policy bundle yet"))?;
    Ok((policy, DecidingBundles { cluster, tenant: tenant_bundle.compile()? }, tenant_bundle.valid_through))
}

fn not_ready(detail: &str) -> Problem {
    Problem::new(Code::NotReady, detail).retry_after_ms(200)
}

/// Returns who must approve an escalated action, and to whom its approval belongs. `person` is the action's
/// data subject.
fn approval_terms(
    tenant: &Tenant,
    action: &Action,
    person: Option<&str>,
    approvers: &[RequiredApproversV1],
) -> ApprovalTermsV1 {
    let required = if approvers.is_empty() { vec![1] } else { approvers.iter().map(|rule| rule.count).collect() };
    let owner = if action.owner.is_empty() { None } else { Some(tenant.keys.keyed_id("owner", &action.owner)) };
    ApprovalTermsV1 { required, owner, people: targets::people_of(tenant, action, person) }
}

/// Returns the audit log index of the approval that the caller expects, if any. An approval from
/// another audit log maps to index 0, which is never a valid approval.
fn expected_approval(log: LogId, action: &Action) -> Option<u64> {
    let approval_id: DecisionId = action.approval.parse().ok()?;
    Some(if approval_id.log == log { approval_id.leaf_index } else { 0 })
}

/// Caps the lifetime of an approval, in seconds. The simulator can lower the cap.
fn capped_approval_ttl_s(seconds: u32) -> u32 {
    let ttl_max_s = probe::knob("approval.ttl-s", APPROVAL_TTL_S_MAX);
    seconds.min(u32::try_from(ttl_max_s).unwrap_or(u32::MAX))
}

fn resource_id(tenant: &Tenant, action: &Action) -> KeyedId {
    if action.resource_type.is_empty() && action.resource_id.is_empty() {
        return KeyedId::NONE;
    }
    tenant.keys.keyed_id("resource", format!("{}/{}", action.resource_type, action.resource_id))
}
