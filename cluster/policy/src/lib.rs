//! Policy: a bundle of Cedar policies, and its evaluation of an action.
//!
//! Cedar has only permit and forbid, Nethical has five verdicts. Annotations select the verdict:
//! - A `permit` gives `allow`, or `restrict` with `@verdict("restrict")`. Without a permit, the
//!   action is blocked.
//! - A `forbid` gives `block`, or the value of its `@verdict`: `restrict`, `escalate`, `block` or
//!   `terminate`.
//! - The most severe verdict of all matching rules wins. A forbid that only restricts does not
//!   cancel a permit.
//! - `@id` is the name of the rule; leaves contain its hash. `@reason` is the explanation.
//!   `@obligation("a, b")` lists the caller's duties. `@approval_ttl("900")` is the time for an
//!   approval in seconds.
//! - Every bundle also has the rules of [`BUILT_IN`].
//! - A forbid with an evaluation error (a number overflows) counts as matching. A permit with an
//!   error does not.
//!
//! Cedar reports only the policies that determine its own answer. Permits and forbids are therefore
//! in separate sets and evaluated separately. For each such set, Cedar names all matching policies.
//! This module combines the verdicts.
//!
//! The request has the principal `Agent::"<agent>"`, in `Tenant::"<tenant>"` and
//! `Cohort::"<cohort>"`. The action is the kind, such as `Action::"tool_call"`. The resource is
//! `Tool::"<action name>"`, in any spelling of the name. If the action uses a resource, it is also
//! in `Resource::"<type>/<id>"` and `ResourceType::"<type>"`; write `resource in`, not `==`.
//! `schema.cedarschema` defines the context. Arguments, limits and places have one attribute
//! for each name that the bundle reads. Results are cached by the facts that the bundle reads.
//!
//! The agent's actor calls this module before it builds a command. Pure except for the cache, which
//! affects only the speed.

mod action;
mod compose;
mod diff;
mod error;
mod explain;
mod facts;
mod grounds;
mod knowledge;
pub mod offline;
mod read;
mod reads;
mod request;
mod rule;
mod slice;
pub mod taint;
mod tenant;
mod thresholds;

#[cfg(test)]
mod measured;
#[cfg(test)]
mod properties;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use cedar_policy::{AuthorizationError, Authorizer, Effect, Entities, PolicyId, Request};
use sha2::{Digest, Sha256};

use nethical_analysis::detect::Detectors;
use nethical_analysis::names::{canonical, with_server};
use nethical_analysis::{Analysis, Danger, Memo, QueriedTools};
use nethical_ledger::command::DetectionV1;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::{AgentStatus, Verdict};

pub use action::{AgentFacts, Evaluated, evaluate_action, evaluate_in_session, input};
pub use diff::{BundleDiff, DiffError, RuleChange, RuleView, diff};
pub use error::PolicyError;
pub use explain::{Explained, explain};
pub use facts::time::{LocalTime, is_zone};
pub use facts::tools;
pub use read::STACK_BYTES;
pub use rule::{BUILT_IN, DEFAULT_DENY, RuleText, TENANT_PREFIX, TOO_COMPLEX, rule_hash};
pub use tenant::DecidingBundles;

use compose::{TOO_MANY_REQUIREMENTS, compose};
use facts::{Facts, Names};
use knowledge::CustomKnowledge;
use read::Checks;
use reads::FactSet;
use request::Vocabulary;
use slice::{Slice, Slices};
use thresholds::Thresholds;

/// Policies in one bundle.
pub const POLICIES_MAX: usize = 4_096;

const SCHEMA: &str = include_str!("schema.cedarschema");

/// SHA-256 of a bundle's text. It identifies the bundle everywhere.
pub fn digest_of(text: &str) -> [u8; 32] {
    Sha256::digest(text.as_bytes()).into()
}

/// Number of statements in a bundle's text. In a valid bundle: the number of rules.
pub fn rule_count(text: &str) -> usize {
    read::statements(text).len()
}

/// Bundle of a new cluster.
pub fn default_bundle_text() -> &'static str {
    include_str!("../../../config/policies/default.cedar")
}

/// All facts about an action and its agent that policy can use.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PolicyInput<'a> {
    /// The tenant's name.
    pub tenant: &'a str,
    /// The agent's name.
    pub agent: &'a str,
    /// The session; empty if absent.
    pub session: &'a str,
    /// The cohort; empty if absent.
    pub cohort: &'a str,
    /// The region that the client named; empty if absent.
    pub region: &'a str,
    /// Kind of the action.
    pub kind: ActionKind,
    /// The action's name.
    pub name: &'a str,
    /// The reading of the action.
    pub analysis: &'a Analysis<'a>,
    /// The request's context, as JSON. It names the person behind the agent.
    pub context_json: &'a str,
    /// Time of the action on the tenant's clocks.
    pub time: LocalTime,
    /// The resource's type; empty if absent.
    pub resource_type: &'a str,
    /// The resource's id; empty if absent.
    pub resource_id: &'a str,
    /// Status of the agent.
    pub status: AgentStatus,
    /// The agent's risk tier.
    pub tier: RiskTier,
    /// The agent's epoch.
    pub epoch: u64,
    /// Findings of the detectors.
    pub detections: &'a [DetectionV1],
    /// Bytes of arguments and context.
    pub bytes: u64,
    /// The action's cost in `usd_micros`.
    pub usd_micros: u64,
    /// Cost in all units that begin with `tokens`.
    pub tokens: u64,
    /// True if the action is privileged.
    pub privileged: bool,
    /// True if nobody supervises the agent.
    pub automated: bool,
    /// Remaining quota of each limit that the bundle names, in the order of
    /// [`Bundle::limits_named`]. Missing ones count as [`QuotaLevel::None`].
    pub bands: &'a [QuotaLevel],
}

/// A bundle's evaluation of an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyResult {
    /// Most severe verdict of all matching rules.
    pub verdict: Verdict,
    /// Hashes of the rules that the leaf records, sorted, at most `REASONS_MAX`. Unless the action is
    /// blocked, they have the obligations and approver groups of all matching rules.
    pub rules: Vec<[u8; 8]>,
    /// Obligations of all matching rules, sorted, without duplicates.
    pub obligations: Vec<Arc<str>>,
    /// Explanations of the recorded rules, most severe first.
    pub reasons: Vec<Arc<str>>,
    /// Verdict after an approval of the escalation: allow, or restrict if a matching rule restricts
    /// or has obligations.
    pub lifted: Verdict,
    /// Time for an approval in seconds: the shortest of all escalating rules.
    pub approval_ttl_s: u32,
    /// Numbers of all matching rules, for [`Bundle::matched`]. Empty in the joint result of two bundles.
    matches: Arc<[u16]>,
}

/// A valid bundle, ready for evaluation. Created once per revision and shared by all actors.
#[derive(Debug)]
pub struct Bundle {
    digest: [u8; 32],
    /// Rules by position in the text. Cedar names them `policy0`, `policy1` …
    rules: Vec<RuleText>,
    forbids: Vec<bool>,
    /// Facts that each rule reads.
    reads_by_rule: Vec<FactSet>,
    default_deny: RuleText,
    built_in: [(Danger, RuleText); BUILT_IN.len()],
    by_hash: BTreeMap<[u8; 8], usize>,
    slices: Slices,
    reads: FactSet,
    /// Facts that the rules for each kind of action read. Only these are in the key of the memo.
    reads_by_kind: [FactSet; ActionKind::ALL.len()],
    thresholds: Thresholds,
    names: Names,
    own: CustomKnowledge,
    vocabulary: Vocabulary,
    memo: Memo<PolicyResult>,
}

impl Bundle {
    /// Parses a bundle, checks it against the schema and reads its annotations.
    ///
    /// # Errors
    /// The first problem that [`Bundle::check`] finds.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        Self::check(text).map_err(|problems| problems.into_iter().next().expect("a bundle is refused for a reason"))
    }

    /// Like [`Bundle::parse`], but returns all problems by line and column; at most 256.
    pub fn check(text: &str) -> Result<Self, Vec<PolicyError>> {
        read::with_stack(|| Self::build(text, Checks::Types))
    }

    /// Compiles a text that has passed [`Bundle::validate`] before. Skips the limits on size, the type
    /// checker and the examples of knowledge, so it must not be given untrusted text.
    ///
    /// # Errors
    /// The first problem of a text that does not parse.
    pub fn compile(text: &str) -> Result<Self, PolicyError> {
        let built = read::with_stack(|| Self::build(text, Checks::Syntax));
        built.map_err(|problems| problems.into_iter().next().expect("a bundle is refused for a reason"))
    }

    fn build(text: &str, checks: Checks) -> Result<Self, Vec<PolicyError>> {
        let built_in_reads =
            BUILT_IN.iter().map(|(danger, ..)| FactSet::danger(*danger)).fold(FactSet::NOTHING, FactSet::or);
        let mut reads_by_kind = [built_in_reads; ActionKind::ALL.len()];
        let mut reads_by_rule = Vec::new();
        let mut rules = Vec::new();
        let mut forbids = Vec::new();
        let mut thresholds = Thresholds::new();
        let mut slices = Slices::default();
        let names = read::read(text, checks, |statement| {
            let constraint = statement.policy.action_constraint();
            for (kind, reads) in ActionKind::ALL.into_iter().zip(&mut reads_by_kind) {
                if slice::applies(&constraint, kind) {
                    *reads = reads.or(statement.reads);
                }
            }
            reads_by_rule.push(statement.reads);
            rules.push(statement.rule);
            forbids.push(statement.policy.effect() == Effect::Forbid);
            thresholds.add(&statement.json);
            slices.add(statement.tool, statement.policy);
        })?;

        Ok(Self {
            digest: digest_of(text),
            by_hash: rules.iter().enumerate().map(|(number, rule)| (rule.hash(), number)).collect(),
            rules,
            forbids,
            reads: reads_by_rule.iter().copied().fold(FactSet::NOTHING, FactSet::or),
            reads_by_rule,
            default_deny: RuleText::default_deny(),
            built_in: RuleText::built_in(),
            slices,
            reads_by_kind,
            thresholds,
            names,
            own: CustomKnowledge::of(text, checks)?,
            vocabulary: Vocabulary::new(),
            memo: Memo::new(),
        })
    }

    /// Like [`Bundle::check`], for a bundle that is new. If it has no other problems, it is also
    /// refused for parts of conditions that never hold, and if its evaluation can be too expensive.
    pub fn validate(text: &str) -> Result<Self, Vec<PolicyError>> {
        read::with_stack(|| Self::build(text, Checks::All))
    }

    /// Like [`Bundle::validate`], for a tenant's bundle. Refuses knowledge before reading any of it:
    /// an action is analysed once, so a tenant's entries could weaken the cluster's rules.
    pub fn validate_for_tenant(text: &str) -> Result<Self, Vec<PolicyError>> {
        match knowledge::first_entry(text) {
            Some(at) => {
                Err(vec![PolicyError::at(text, at, "knowledge (lines with `//@ `) belongs in the cluster's bundle")])
            }
            None => Self::validate(text).map(Self::for_tenant),
        }
    }

    /// Evaluates an action.
    pub fn evaluate(&self, input: &PolicyInput<'_>) -> PolicyResult {
        self.recall(input).0
    }

    /// Like [`Bundle::evaluate`]. Also returns true if the result came from the cache.
    fn recall(&self, input: &PolicyInput<'_>) -> (PolicyResult, bool) {
        let reads = self.reads_by_kind[input.kind as usize];
        let mut facts = Facts::of(input, &self.names, reads);
        self.thresholds.round(&mut facts);
        let key = facts.key();
        self.memo.get_or(key.as_deref(), || self.compute(&facts, reads, &mut self.slices.of(&facts)))
    }

    /// True if the rules that decided an action block each call of its tool by its agent. False if
    /// other arguments or another moment may help.
    pub fn bars(&self, action: &Action, decided_by: &[[u8; 8]]) -> bool {
        let is_steady = |number: usize| self.reads_by_rule[number].are_invariant();
        let blocks = |number: &usize| is_steady(*number) && self.rules[*number].verdict >= Verdict::Block;
        let has_no_permit = || {
            let tool = canonical(&action.name);
            let of_server = with_server(&action.name);
            let slices = self.slices.named(action.kind, [&tool, &of_server, &action.agent, &action.tenant]);
            let permits =
                slices.filter(|slice| slice.effect == Effect::Permit).flat_map(|slice| slice.policies.policies());
            permits.filter_map(|permit| number_of(permit.id())).all(is_steady)
        };
        decided_by.iter().filter_map(|rule| self.by_hash.get(rule)).any(blocks)
            || (decided_by.contains(&self.default_deny.hash()) && has_no_permit())
    }

    /// The tools that any of these bundles names in `context.recipients_from` and `context.called`.
    pub fn questions<'b>(bundles: impl IntoIterator<Item = &'b Self>) -> QueriedTools {
        let mut all = QueriedTools::default();
        for QueriedTools { recipients_from, called } in bundles.into_iter().map(|bundle| &bundle.names.questions) {
            all.recipients_from.extend_from_slice(recipients_from);
            all.called.extend_from_slice(called);
        }
        all
    }

    /// True if the bundle adds entries to the built-in knowledge.
    pub fn has_knowledge(&self) -> bool {
        self.own.knowledge.is_some()
    }

    /// Returns the detectors with the bundle's own patterns.
    pub fn detectors(&self, built_in: &Detectors) -> Detectors {
        built_in.with(self.own.patterns.clone())
    }

    /// True if a policy reads the time.
    pub fn reads_time(&self) -> bool {
        self.reads.any(FactSet::HOUR.or(FactSet::WEEKDAY).or(FactSet::DATE))
    }

    /// Ids of the limits that policies read in `context.quota`, sorted; at most `POLICY_QUOTAS_MAX`.
    pub fn limits_named(&self) -> &[String] {
        &self.names.limits
    }

    /// Returns the text of a rule, also for [`BUILT_IN`] and [`DEFAULT_DENY`].
    pub fn describe(&self, rule: [u8; 8]) -> Option<RuleText> {
        let own = self.by_hash.get(&rule).map(|number| &self.rules[*number]);
        own.or_else(|| self.implied().find(|implied| implied.hash() == rule)).cloned()
    }

    /// The rules that are not in the text.
    fn implied(&self) -> impl Iterator<Item = &RuleText> {
        self.built_in.iter().map(|(_, rule)| rule).chain([&self.default_deny, &*TOO_MANY_REQUIREMENTS])
    }

    /// Returns the rules with these numbers. Those of [`Bundle::implied`] follow the rules of the text.
    fn matched(&self, numbers: &[u16]) -> Vec<&RuleText> {
        let rule = |number: &u16| self.rules.iter().chain(self.implied()).nth(usize::from(*number));
        numbers.iter().map(|number| rule(number).expect("the number is from an evaluation by this bundle")).collect()
    }

    /// Ids of all rules in the order of the text, then the built-in ones and [`DEFAULT_DENY`]. Leaves
    /// under this bundle can name only these.
    pub fn rule_ids(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().chain(self.implied()).map(|rule| &*rule.id)
    }

    /// SHA-256 of the bundle's text.
    pub fn digest(&self) -> [u8; 32] {
        self.digest
    }

    /// First bytes of the digest. They tell the bundles of a cluster apart.
    pub fn id(&self) -> [u8; 8] {
        *self.digest.first_chunk().expect("a digest has 32 bytes")
    }

    /// Number of policies in the bundle.
    pub fn policy_count(&self) -> usize {
        self.rules.len()
    }

    fn compute(&self, facts: &Facts<'_>, reads: FactSet, slices: &mut dyn Iterator<Item = &Slice>) -> PolicyResult {
        let (request, entities) = self.vocabulary.request(facts, &self.names, reads);
        let mut numbers = Vec::new();
        let mut is_permitted = false;
        for slice in slices {
            let matching = matching(&request, slice, &entities);
            is_permitted |= slice.effect == Effect::Permit && !matching.is_empty();
            numbers.extend(matching);
        }

        for (offset, (danger, _)) in self.built_in.iter().enumerate() {
            if facts.dangers.iter().any(|(found, _)| found == danger) {
                numbers.push(self.rules.len() + offset);
            }
        }
        if !is_permitted {
            let default_deny = self.rules.len() + self.built_in.len();
            numbers.push(default_deny);
        }
        numbers.sort_unstable();
        numbers.dedup();

        let narrow = |number: usize| u16::try_from(number).expect("a bundle has at most POLICIES_MAX rules");
        let matches: Arc<[u16]> = numbers.into_iter().map(narrow).collect();
        let result = compose(self.matched(&matches));
        PolicyResult { matches, ..result }
    }
}

/// Returns the numbers of the matching policies of a slice. Includes forbids with an evaluation error.
fn matching(request: &Request, slice: &Slice, entities: &Entities) -> Vec<usize> {
    let response = Authorizer::new().is_authorized(request, &slice.policies, entities);
    let broken = response.diagnostics().errors().filter(|_| slice.effect == Effect::Forbid).map(|error| match error {
        AuthorizationError::PolicyEvaluationError(error) => error.policy_id(),
    });
    response.diagnostics().reason().chain(broken).filter_map(number_of).collect()
}

/// Position in the text of the policy that Cedar calls `policy<n>`.
fn number_of(id: &PolicyId) -> Option<usize> {
    let name: &str = id.as_ref();
    name.strip_prefix("policy")?.parse().ok()
}
