//! Parses bundles of Cedar policies and evaluates actions against them. Each Cedar policy in a
//! bundle is called a rule.
//!
//! Cedar has only two effects, `permit` and `forbid`, whereas Nethical has five verdicts.
//! Annotations select the verdict:
//! - A `permit` yields `allow`, or `restrict` if it has `@verdict("restrict")`. If no permit
//!   matches, the action is blocked.
//! - A `forbid` yields `block` by default. `@verdict` can set it to `restrict`, `escalate`, `block`
//!   or `terminate`.
//! - The most severe verdict among all matching rules wins. Unlike in plain Cedar, a matching
//!   `forbid` does not always block. For example, a `permit` and a `forbid` with
//!   `@verdict("restrict")` together yield `restrict`.
//! - `@id` names the rule, and audit records store the hash of that name. `@reason` is a
//!   human-readable explanation. `@obligation("a, b")` lists the obligations that the caller must
//!   fulfil. `@approval_ttl("900")` sets the time limit for an approval, in seconds.
//! - Every bundle implicitly includes the rules in [`BUILT_IN`].
//! - A rule that fails to evaluate, for example because a value is missing, has its strictest effect.
//!   A forbid is treated as matching. A permit permits nothing, but its restriction and obligations
//!   apply if another permit matches.
//!
//! Cedar reports only the policies that determine its own decision. Permits and forbids are
//! therefore kept in separate policy sets and evaluated separately, which makes Cedar report every
//! matching policy. This crate then combines their verdicts.
//!
//! An action maps to a Cedar request as follows:
//! - The principal is `Agent::"<agent>"`, which is in `Tenant::"<tenant>"` and
//!   `Cohort::"<cohort>"`. A cohort is a caller-supplied label for a group of agents.
//! - The Cedar action is the action's kind, such as `Action::"tool_call"`.
//! - The resource is `Tool::"<action name>"`, which matches any spelling of the name. If the action
//!   accesses a resource, the tool is also in `Resource::"<type>/<id>"` and
//!   `ResourceType::"<type>"`. Match these with `resource in`, not `==`.
//! - The context is defined in `schema.cedarschema`. Some of its records, such as `context.args`
//!   and `context.quota`, have no fixed attributes. They get one attribute for each name that the
//!   bundle reads.
//!
//! A bundle is divided into slices by scope (see `slice.rs`). The result of each slice is cached,
//! keyed by the attributes that the slice reads.
//!
//! A partition's leader calls this crate before it appends an action to its log. Evaluation is a
//! pure function. The cache affects only its speed.

mod action;
mod attributes;
mod compose;
mod diff;
pub mod dotenv;
mod error;
mod escalating_values;
mod explain;
mod knowledge;
pub mod layer;
pub mod limit_arguments;
mod match_details;
pub mod offline;
mod parser;
mod read_set;
mod reporter;
mod request;
pub mod results;
mod rule;
mod slice;
pub mod taint;
pub mod targets;
mod task;
mod tenant;
mod text;
mod thresholds;
mod unseen_names;
mod value_errors;

#[cfg(test)]
mod cookbook;
#[cfg(test)]
mod measured;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod shipped;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use cedar_policy::Effect;
use nethical_protocol::sha256::Sha256;

use nethical_analysis::detect::Detectors;
use nethical_analysis::names::{canonical, with_server};
use nethical_analysis::{Analysis, Danger, Memo, QueriedTools};
use nethical_ledger::command::{DetectionV1, ObservedRulesV1};
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::level::QuotaLevel;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::{AgentStatus, Verdict};

pub use action::{AgentAttributes, Evaluated, evaluate_action, evaluate_in_session, policy_input};
pub use attributes::time::{LocalTime, is_zone};
pub use attributes::tools;
pub use diff::{BundleDiff, DiffError, RuleChange, RuleView, diff};
pub use error::PolicyError;
pub use explain::{RuleExplanation, explain};
pub use parser::{STACK_BYTES, schema};
pub use rule::{BUILT_IN, DEFAULT_DENY, RuleAnnotations, TENANT_PREFIX, TOO_COMPLEX, rule_hash};
pub use tenant::DecidingBundles;
pub use unseen_names::UnseenNames;

use attributes::{AttributeSource, ReferencedNames, cache_key};
use compose::{TOO_MANY_REQUIREMENTS, compose};
use knowledge::CustomKnowledge;
use parser::Checks;
use read_set::{ActionKinds, AttributeSet};
use slice::{RuleOutcome, Slices};
use value_errors::ValueReads;

/// Maximum number of policies in one bundle.
pub const POLICIES_MAX: usize = 4_096;

const SCHEMA: &str = include_str!("schema.cedarschema");

/// Returns the SHA-256 digest of a bundle's text, which identifies the bundle throughout the
/// system.
pub fn digest_of(text: &str) -> [u8; 32] {
    Sha256::digest(text.as_bytes())
}

/// Returns the number of statements in a bundle's text. For a valid bundle, this is the number of
/// rules.
pub fn rule_count(text: &str) -> usize {
    parser::statements(text).len()
}

/// Returns the text of the default bundle, which a new cluster starts with. It is an empty layer on
/// the base `default`.
pub fn default_bundle_text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| layer::Base::DEFAULT.bundle_text());
    &TEXT
}

/// The attributes of an action and its agent that policies can read.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PolicyInput<'a> {
    /// The tenant's name.
    pub tenant: &'a str,
    /// The agent's name.
    pub agent: &'a str,
    /// The session id, or an empty string if there is none.
    pub session: &'a str,
    /// The agent's cohort (a caller-supplied label for a group of agents), or an empty string if
    /// there is none.
    pub cohort: &'a str,
    /// The region that the client specified, or an empty string if there is none.
    pub region: &'a str,
    /// The action's kind.
    pub kind: ActionKind,
    /// The action's name.
    pub name: &'a str,
    /// The result of the static analysis of the action.
    pub analysis: &'a Analysis<'a>,
    /// The request's context as JSON. It identifies the user on whose behalf the agent acts.
    pub context_json: &'a str,
    /// Whether the context is unverified. Policies then see no user, facts or resource properties.
    pub is_self_reported: bool,
    /// The time of the action in the tenant's time zone.
    pub time: LocalTime,
    /// The resource's type, or an empty string if there is none.
    pub resource_type: &'a str,
    /// The resource's id, or an empty string if there is none.
    pub resource_id: &'a str,
    /// The agent's status.
    pub status: AgentStatus,
    /// The agent's risk tier.
    pub tier: RiskTier,
    /// The agent's risk score before this action, from 0 to 1000.
    pub risk: u16,
    /// The version of the agent's state.
    pub epoch: u64,
    /// The detectors' findings.
    pub detections: &'a [DetectionV1],
    /// The combined size of the arguments and the context, in bytes.
    pub bytes: u64,
    /// The action's cost in millionths of a US dollar.
    pub usd_micros: u64,
    /// The action's total cost in all units whose names begin with `tokens`.
    pub tokens: u64,
    /// Whether the action is privileged.
    pub privileged: bool,
    /// Whether the agent runs without human supervision.
    pub automated: bool,
    /// Roughly how much quota is left for each limit that the bundle refers to, in the order of
    /// [`Bundle::referenced_limits`]. Missing entries are treated as [`QuotaLevel::None`].
    pub quota_levels: &'a [QuotaLevel],
}

/// The result of evaluating an action against a bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyResult {
    /// The most severe verdict among all matching rules.
    pub verdict: Verdict,
    /// The sorted hashes of the rules to list in the audit record, at most `REASONS_MAX`. Unless
    /// the action is blocked, these rules cover the obligations and approver groups of all matching
    /// rules.
    pub rules: Vec<[u8; 8]>,
    /// The obligations of all matching rules, sorted and deduplicated.
    pub obligations: Vec<Arc<str>>,
    /// A human-readable reason for each rule in `rules`, most severe first.
    pub reasons: Vec<Arc<str>>,
    /// The verdict that applies if the escalation is approved. It is `restrict` if any matching
    /// rule restricts or has obligations, and `allow` otherwise.
    pub approved_verdict: Verdict,
    /// The time limit for the approval, in seconds. It is the shortest limit among all escalating
    /// rules.
    pub approval_ttl_s: u32,
    /// A digest of the ids and approver groups of all escalating rules, or zeros for another verdict.
    pub escalated_by: [u8; 32],
    /// Whether the action is blocked or escalated only by business rules.
    pub by_business_rule: bool,
    /// The result including the rules in observe mode, if its verdict is stricter. The other public
    /// fields ignore those rules.
    pub observed: Option<Box<ObservedRulesV1>>,
    /// The indices of all matching rules, for use with [`Bundle::rules_at`]. The list is empty if
    /// this result combines the cluster's and a tenant's bundle.
    matches: Arc<[u16]>,
}

/// A valid bundle that is ready for evaluation. It is built once per revision of the cluster's
/// configuration, and shared by all tasks that evaluate actions.
#[derive(Debug)]
pub struct Bundle {
    digest: [u8; 32],
    /// The rules in source order. Cedar names them `policy0`, `policy1` and so on.
    rules: Vec<RuleAnnotations>,
    is_forbid: Vec<bool>,
    /// For each rule, the attributes that it reads.
    reads_by_rule: Vec<AttributeSet>,
    /// For each rule, the arguments, facts and properties that it reads.
    values_by_rule: Vec<ValueReads>,
    /// For each rule, the canonical name of the tool in its scope.
    tools_by_rule: Vec<Option<String>>,
    /// The number of rules that the bundle's author wrote. They come before the rules of its base.
    layer_rule_count: usize,
    default_deny: RuleAnnotations,
    /// Whether the bundle has permits, none of which applies to model calls.
    exempts_model_calls: bool,
    built_in: [(Danger, RuleAnnotations); BUILT_IN.len()],
    by_hash: BTreeMap<[u8; 8], usize>,
    slices: Slices,
    reads: AttributeSet,
    /// For each action kind, the attributes that the applicable rules read.
    reads_by_kind: [AttributeSet; ActionKind::ALL.len()],
    names: ReferencedNames,
    custom_knowledge: CustomKnowledge,
    /// The tools in the `keep_links` directive.
    tools_with_kept_links: BTreeSet<String>,
    /// The results by the indices of their matching rules.
    results: Memo<Arc<PolicyResult>>,
}

impl Bundle {
    /// Parses a bundle, including its annotations, and type-checks it against the schema.
    ///
    /// # Errors
    /// Returns the first error that [`Bundle::check`] finds.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        Self::check(text).map_err(|problems| problems.into_iter().next().expect("a bundle is refused for a reason"))
    }

    /// Like [`Bundle::parse`], but returns all errors (up to 256), sorted by line and column.
    pub fn check(text: &str) -> Result<Self, Vec<PolicyError>> {
        parser::with_stack(|| Self::build(text, Checks::Types))
    }

    /// Compiles a bundle that has already passed [`Bundle::validate`].
    ///
    /// This skips the size limits, the type checker and the examples in knowledge entries, so it
    /// must not be called with untrusted text.
    ///
    /// # Errors
    /// Returns the first syntax error if the text does not parse.
    pub fn compile(text: &str) -> Result<Self, PolicyError> {
        let built = parser::with_stack(|| Self::build(text, Checks::Syntax));
        built.map_err(|problems| problems.into_iter().next().expect("a bundle is refused for a reason"))
    }

    /// Parses a bundle with the given `checks`, and indexes its rules for evaluation.
    fn build(text: &str, checks: Checks) -> Result<Self, Vec<PolicyError>> {
        let mut reads_by_kind = [AttributeSet::NOTHING; ActionKind::ALL.len()];
        let mut reads_by_rule = Vec::new();
        let mut values_by_rule = Vec::new();
        let mut tools_by_rule = Vec::new();
        let mut layer_rule_count = 0;
        let mut rules = Vec::new();
        let mut is_forbid = Vec::new();
        let mut has_permit_for_models = false;
        let mut slices = Slices::new();
        let base_start = layer::Layered::split(text).layer.len();
        let names = parser::parse_bundle(text, checks, |statement| {
            let kinds = ActionKinds::of(&statement.policy);
            statement.reads.add_to(&mut reads_by_kind, kinds);
            has_permit_for_models |=
                statement.policy.effect() == Effect::Permit && kinds.contains(ActionKind::ModelCall);
            reads_by_rule.push(statement.reads);
            values_by_rule.push(ValueReads::of(&statement.json));
            rules.push(RuleAnnotations { is_security_rule: statement.reads.has_findings(), ..statement.rule.clone() });
            is_forbid.push(statement.policy.effect() == Effect::Forbid);
            let is_base_rule = statement.range.start >= base_start;
            layer_rule_count += usize::from(!is_base_rule);
            tools_by_rule.push(statement.tool.clone());
            slices.add(statement, is_base_rule);
        })
        .map_err(|problems| layer::locate_in_layer(text, problems))?;

        Ok(Self {
            digest: digest_of(text),
            by_hash: rules.iter().enumerate().map(|(index, rule)| (rule.hash(), index)).collect(),
            rules,
            exempts_model_calls: is_forbid.contains(&false) && !has_permit_for_models,
            is_forbid,
            reads: reads_by_rule.iter().copied().fold(AttributeSet::NOTHING, AttributeSet::union),
            reads_by_rule,
            values_by_rule,
            tools_by_rule,
            layer_rule_count,
            default_deny: RuleAnnotations::default_deny(),
            built_in: RuleAnnotations::built_in(),
            slices,
            reads_by_kind,
            names,
            custom_knowledge: CustomKnowledge::parse(text, checks)?,
            tools_with_kept_links: layer::tools_with_kept_links(text)?,
            results: Memo::new(),
        })
    }

    /// Like [`Bundle::check`], but with the stricter checks for a newly submitted bundle. An
    /// otherwise valid bundle is also refused if part of a condition can never be true, or if its
    /// worst-case evaluation is too expensive.
    pub fn validate(text: &str) -> Result<Self, Vec<PolicyError>> {
        parser::with_stack(|| Self::build(text, Checks::All))
    }

    /// Returns `true` if the `keep_links` directive exempts the links in the results of `tool` from redaction.
    ///
    /// Unlike in a rule, a name without a server does not cover MCP tools. Any server could otherwise obtain
    /// the exemption by choosing that name.
    pub fn keeps_links(&self, tool: &str) -> bool {
        !self.tools_with_kept_links.is_empty()
            && self.tools_with_kept_links.contains(&nethical_analysis::names::with_server(tool))
    }

    /// Like [`Bundle::validate`], but for a tenant's bundle.
    ///
    /// A tenant's bundle may not add entries to the knowledge base, and such entries are refused
    /// without being parsed. The cluster's and the tenant's bundle share one analysis of each
    /// action, so a tenant's entries could weaken the cluster's rules.
    pub fn validate_for_tenant(text: &str) -> Result<Self, Vec<PolicyError>> {
        match knowledge::first_entry_offset(text) {
            Some(offset) => Err(vec![PolicyError::at(
                text,
                offset,
                "a tenant's policy bundle cannot contain knowledge entries (`//@ ` lines other than `base`, \
                     `disable` and `keep_links`); they must be in the cluster's bundle",
            )]),
            None => Self::validate(text).map(Self::for_tenant),
        }
    }

    /// Evaluates an action against this bundle.
    pub fn evaluate(&self, input: &PolicyInput<'_>) -> PolicyResult {
        self.evaluate_cached(input).0
    }

    /// Like [`Bundle::evaluate`], but also returns whether every slice's result was cached.
    ///
    /// An untrusted annotation must not loosen the verdict, as it would by adding an effect that a
    /// `permit` requires. An action with such effects is therefore evaluated with and without them,
    /// and the rules that match either way apply.
    fn evaluate_cached(&self, input: &PolicyInput<'_>) -> (PolicyResult, bool) {
        let (mut indices, mut misses) = self.matching_rule_indices(input);
        if !input.analysis.footprint.hinted_effects.is_empty() {
            let mut analysis = input.analysis.clone();
            analysis.footprint.effects.remove(analysis.footprint.hinted_effects);
            let (without_hints, more_misses) =
                self.matching_rule_indices(&PolicyInput { analysis: &analysis, ..*input });
            indices.extend(without_hints);
            misses += more_misses;
        }
        indices.sort_unstable();
        indices.dedup();

        let (result, _) =
            self.results.get_or_compute(cache_key(&indices).as_deref(), || Arc::new(self.result_of(&indices)));
        (Arc::unwrap_or_clone(result), misses == 0)
    }

    /// Returns the indices of all matching rules, and the number of slices that Cedar evaluated.
    fn matching_rule_indices(&self, input: &PolicyInput<'_>) -> (Vec<u16>, usize) {
        let source = AttributeSource::new(input, &self.names, self.reads_by_kind[input.kind as usize]);
        let (outcomes, misses) = self.slices.evaluate(&source);
        (self.applicable_rules(&source, &outcomes), misses)
    }

    /// Returns `true` if the rules in `decided_by` block every call of this tool by this agent.
    /// Returns `false` if the call might be allowed with different arguments or at a different
    /// time.
    pub fn always_blocks(&self, action: &Action, decided_by: &[[u8; 8]]) -> bool {
        // An invariant rule has the same result for every call of this tool by this agent.
        let is_invariant = |index: usize| self.reads_by_rule[index].are_invariant();
        let blocks = |index: &usize| is_invariant(*index) && self.rules[*index].verdict >= Verdict::Block;
        // If no permit matched this call, an invariant one cannot match any other call either.
        let are_permits_invariant = || {
            let tool = canonical(&action.name);
            let tool_of_server = with_server(&action.name);
            let candidates =
                self.slices.candidates(action.kind, [&tool, &tool_of_server, &action.agent, &action.tenant]);
            candidates.into_iter().filter(|index| !self.is_forbid[*index]).all(is_invariant)
        };
        decided_by.iter().filter_map(|rule| self.by_hash.get(rule)).any(blocks)
            || (decided_by.contains(&self.default_deny.hash()) && are_permits_invariant())
    }

    /// Returns the tools that any of the given bundles refers to in `context.recipients_from`,
    /// `context.called` or `context.succeeded`.
    pub fn queried_tools<'b>(bundles: impl IntoIterator<Item = &'b Self>) -> QueriedTools {
        let mut combined = QueriedTools::default();
        for QueriedTools { recipients_from, called, succeeded } in
            bundles.into_iter().map(|bundle| &bundle.names.queried_tools)
        {
            combined.recipients_from.extend_from_slice(recipients_from);
            combined.called.extend_from_slice(called);
            combined.succeeded.extend_from_slice(succeeded);
        }
        combined
    }

    /// Returns `true` if the bundle adds entries to the built-in knowledge base.
    pub fn has_knowledge(&self) -> bool {
        self.custom_knowledge.knowledge.is_some()
    }

    /// Returns the built-in detectors extended with the bundle's custom patterns.
    pub fn detectors(&self, built_in: &Detectors) -> Detectors {
        built_in.with_custom_patterns(self.custom_knowledge.patterns.clone())
    }

    /// Returns `true` if any policy reads `context.time`.
    pub fn reads_time(&self) -> bool {
        self.reads.intersects(AttributeSet::TIME)
    }

    /// Returns `true` if any policy tests a pattern or reads `context.outside` or
    /// `context.changes_outside`. Such a bundle needs [`Analysis::restore_reach`] to evaluate a
    /// recorded action.
    pub fn needs_reach(&self) -> bool {
        !self.names.patterns.is_empty()
            || !self.names.outside_lists.is_empty()
            || !self.names.changes_outside_lists.is_empty()
    }

    /// Returns the sorted ids of the limits that policies read through `context.quota`. There are
    /// at most `POLICY_QUOTAS_MAX`.
    pub fn referenced_limits(&self) -> &[String] {
        &self.names.limits
    }

    /// Looks up a rule's annotations by the rule's hash. The lookup includes the [`BUILT_IN`] rules
    /// and [`DEFAULT_DENY`].
    pub fn describe(&self, rule: [u8; 8]) -> Option<RuleAnnotations> {
        let explicit = self.by_hash.get(&rule).map(|index| &self.rules[*index]);
        explicit.or_else(|| self.implicit_rules().find(|implicit| implicit.hash() == rule)).cloned()
    }

    /// Returns `true` if a rule of this bundle lists `group` in `@approvers`.
    pub fn has_approver_group(&self, group: &str) -> bool {
        self.rules.iter().flat_map(|rule| &rule.approvers).any(|listed| **listed == *group)
    }

    /// Returns the implicit rules, which every bundle has although they are not in its text.
    fn implicit_rules(&self) -> impl Iterator<Item = &RuleAnnotations> {
        self.built_in.iter().map(|(_, rule)| rule).chain([&self.default_deny, &*TOO_MANY_REQUIREMENTS])
    }

    /// Returns the rules with the given indices. The rules of [`Bundle::implicit_rules`] are
    /// numbered after the rules in the bundle's text.
    fn rules_at(&self, indices: &[u16]) -> Vec<&RuleAnnotations> {
        let rule = |index: &u16| self.rules.iter().chain(self.implicit_rules()).nth(usize::from(*index));
        indices.iter().map(|index| rule(index).expect("the number is from an evaluation by this bundle")).collect()
    }

    /// Returns the ids of all rules in source order, followed by the built-in rules and
    /// [`DEFAULT_DENY`]. The audit record of a decision that was made with this bundle can refer
    /// only to these rules.
    pub fn rule_ids(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().chain(self.implicit_rules()).map(|rule| &*rule.id)
    }

    /// Returns the rules that the bundle's author wrote, without those of its base.
    pub fn layer_rules(&self) -> &[RuleAnnotations] {
        &self.rules[..self.layer_rule_count]
    }

    /// Returns the SHA-256 digest of the bundle's text.
    pub fn digest(&self) -> [u8; 32] {
        self.digest
    }

    /// Returns the first 8 bytes of the digest, which are enough to distinguish the bundles of a
    /// cluster.
    pub fn id(&self) -> [u8; 8] {
        *self.digest.first_chunk().expect("a digest has 32 bytes")
    }

    /// Returns the number of policies in the bundle.
    pub fn policy_count(&self) -> usize {
        self.rules.len()
    }

    /// Returns warnings about behaviour that is valid but that the author may not expect.
    pub fn warnings(&self) -> Vec<String> {
        const ALLOWS_ALL_MODELS: &str = "No `permit` applies to model calls, so this allowlist does not restrict \
            models. To list the allowed models, add a `permit` with `action == Action::\"model_call\"`.";

        if self.exempts_model_calls { vec![ALLOWS_ALL_MODELS.to_owned()] } else { Vec::new() }
    }

    /// Returns `true` if an action of this kind is blocked unless a permit matches it.
    ///
    /// An allowlist of tools must leave the agent able to call its model and to read the tools'
    /// results. It still blocks the other kinds, such as running code, which could bypass the list.
    fn needs_permit(&self, kind: ActionKind) -> bool {
        match kind {
            ActionKind::Observation => false,
            ActionKind::ModelCall => !self.exempts_model_calls,
            _ => true,
        }
    }

    /// Returns the indices of the rules that determine the verdict, given the `outcomes` of the rules in the
    /// bundle's text. The result includes the implicit rules.
    fn applicable_rules(&self, source: &AttributeSource<'_>, outcomes: &[RuleOutcome]) -> Vec<u16> {
        let needs_permit = self.needs_permit(source.input.kind);
        let is_permitted =
            outcomes.iter().any(|outcome| !outcome.has_failed && !self.is_forbid[usize::from(outcome.index)]);

        let mut indices = Vec::with_capacity(outcomes.len());
        for outcome in outcomes {
            let index = usize::from(outcome.index);
            // Omitting a value must not remove a permit's restriction from an action that another one permits.
            let restricts = needs_permit && is_permitted && self.rules[index].verdict == Verdict::Restrict;
            if !outcome.has_failed || self.is_forbid[index] || restricts {
                indices.push(outcome.index);
            }
        }

        let implicit_index =
            |offset: usize| u16::try_from(self.rules.len() + offset).expect("a bundle has at most POLICIES_MAX rules");
        for (offset, (danger, _)) in self.built_in.iter().enumerate() {
            if source.has_danger(*danger) {
                indices.push(implicit_index(offset));
            }
        }
        if !is_permitted && needs_permit {
            let default_deny = implicit_index(self.built_in.len());
            indices.push(default_deny);
        }
        indices
    }

    /// Builds the result from the sorted indices of all matching rules.
    fn result_of(&self, indices: &[u16]) -> PolicyResult {
        PolicyResult { matches: indices.into(), ..compose(self.rules_at(indices)) }
    }
}
