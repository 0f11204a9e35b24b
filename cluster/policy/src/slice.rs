//! Divides a bundle into *slices*, which are evaluated and cached independently.
//!
//! Each policy is stored once, under the most specific key in its scope: its tool, otherwise its
//! agent, otherwise its tenant. Policies with none of these are stored in a general list. Under
//! each key, the policies of one [`Class`] form a slice.
//!
//! A slice's cache key and Cedar request contain only the facts that its policies read for the
//! action's kind. For example, a rule on the `text` argument of the tool `reply` costs other tools
//! nothing. A reply with a new text evaluates that rule, while the base's result stays cached.

use std::collections::BTreeMap;
use std::sync::Arc;

use cedar_policy::{
    AuthorizationError, Authorizer, Effect, Entities, EntityUid, Policy, PolicyId, PolicySet, PrincipalConstraint,
    Request,
};

use nethical_analysis::Memo;
use nethical_protocol::action::ActionKind;

use super::facts::given::Selection;
use super::facts::{FactSource, Facts, cache_key};
use super::read::Statement;
use super::reads::{FactSet, Kinds};
use super::request::Vocabulary;
use super::thresholds::Thresholds;

/// A class of rules. Each class has its own cache, so that its misses cannot evict the results of
/// another class. The classification affects only speed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    /// The rules of the bundle's base.
    Base,
    /// Custom rules whose facts have few distinct values, such as flags and rounded numbers.
    LowCardinality,
    /// Custom rules whose facts may differ for every action, such as ids and text.
    HighCardinality,
}

impl Class {
    fn of_custom(statement: &Statement, kinds: Kinds, thresholds: &Thresholds) -> Self {
        let mut selection = Selection::default();
        selection.add(&statement.json, statement.reads, kinds);
        if statement.reads.has_high_cardinality() || thresholds.has_exact() || selection.has_exact() {
            Self::HighCardinality
        } else {
            Self::LowCardinality
        }
    }
}

/// The policies of a slice that have the same effect and apply to the same action kinds.
///
/// Cedar reports only the policies that determine its decision. For a mixed set, it would report
/// either the matching permits or the matching forbids, but not both.
#[derive(Debug)]
struct Group {
    effect: Effect,
    kinds: Kinds,
    policies: PolicySet,
}

/// Policies that share a cache key and a Cedar request.
#[derive(Debug)]
struct Slice {
    /// The index of the slice's first rule, which distinguishes its cache keys from other slices'.
    id: u16,
    class: Class,
    groups: Vec<Group>,
    /// For each action kind, the facts that the applicable policies read.
    reads_by_kind: [FactSet; ActionKind::ALL.len()],
    selection: Selection,
    thresholds: Thresholds,
}

impl Slice {
    fn new(id: u16, class: Class) -> Self {
        Self {
            id,
            class,
            groups: Vec::new(),
            reads_by_kind: [FactSet::NOTHING; ActionKind::ALL.len()],
            selection: Selection::default(),
            thresholds: Thresholds::new(),
        }
    }

    fn add(&mut self, statement: Statement, kinds: Kinds, thresholds: Thresholds) {
        statement.reads.add_to(&mut self.reads_by_kind, kinds);
        self.selection.add(&statement.json, statement.reads, kinds);
        self.thresholds.merge(thresholds);

        let effect = statement.policy.effect();
        let group = find_or_push(
            &mut self.groups,
            |group| group.effect == effect && group.kinds == kinds,
            || Group { effect, kinds, policies: PolicySet::new() },
        );
        group.policies.add(statement.policy).expect("ids within a bundle are unique");
    }

    fn groups_for(&self, kind: ActionKind) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(move |group| group.kinds.contains(kind))
    }
}

/// All slices of a bundle, indexed by scope, and their cached results.
#[derive(Debug)]
pub(super) struct Slices {
    all: Vec<Slice>,
    tools: BTreeMap<String, Vec<Slice>>,
    agents: BTreeMap<String, Vec<Slice>>,
    tenants: BTreeMap<String, Vec<Slice>>,
    vocabulary: Vocabulary,
    /// For each [`Class`], the indices of the matching rules by slice and facts.
    caches: [Memo<Arc<[u16]>>; 3],
}

impl Slices {
    pub(super) fn new() -> Self {
        Self {
            all: Vec::new(),
            tools: BTreeMap::new(),
            agents: BTreeMap::new(),
            tenants: BTreeMap::new(),
            vocabulary: Vocabulary::new(),
            caches: [Memo::new(), Memo::new(), Memo::new()],
        }
    }

    /// Adds a policy. All policies must be added before the first evaluation.
    pub(super) fn add(&mut self, mut statement: Statement, is_of_base: bool) {
        let number = number_of(statement.policy.id()).expect("the parser numbers the policies");
        let kinds = Kinds::of(&statement.policy);
        let thresholds = Thresholds::of(&statement.json);
        let class = if is_of_base { Class::Base } else { Class::of_custom(&statement, kinds, &thresholds) };

        let slices = self.under(statement.tool.take(), &statement.policy);
        let slice = find_or_push(slices, |slice| slice.class == class, || Slice::new(number, class));
        slice.add(statement, kinds, thresholds);
    }

    fn under(&mut self, tool: Option<String>, policy: &Policy) -> &mut Vec<Slice> {
        if let Some(tool) = tool {
            return self.tools.entry(tool).or_default();
        }
        match policy.principal_constraint() {
            PrincipalConstraint::Eq(agent) => self.agents.entry(name_of(&agent)).or_default(),
            PrincipalConstraint::In(above) | PrincipalConstraint::IsIn(_, above) if is_type(&above, "Tenant") => {
                self.tenants.entry(name_of(&above)).or_default()
            }
            _ => &mut self.all,
        }
    }

    /// Returns the indices of the policies that match an action, in no particular order, and the
    /// number of slices whose result was not cached.
    pub(super) fn evaluate(&self, source: &FactSource<'_>) -> (Vec<u16>, usize) {
        let input = source.input;
        let kind = input.kind;
        let scope = [input.analysis.tool.as_str(), source.tool_of_server.as_str(), input.agent, input.tenant];
        let mut numbers = Vec::new();
        let mut misses = 0;
        for slice in self.applicable(kind, scope) {
            let reads = slice.reads_by_kind[kind as usize];
            let mut facts = Facts::of(source, reads, slice.selection.for_kind(kind));
            slice.thresholds.round(&mut facts);

            let key = cache_key(&(slice.id, &facts));
            let (matches, is_cached) = self.caches[slice.class as usize].get_or(key.as_deref(), || {
                let (request, entities) = self.vocabulary.request(&facts, source.names, reads);
                let of_group = |group: &Group| matching(&group.policies, group.effect, &request, &entities);
                slice.groups_for(kind).flat_map(of_group).collect()
            });
            numbers.extend_from_slice(&matches);
            misses += usize::from(!is_cached);
        }
        (numbers, misses)
    }

    /// Returns the indices of the policies that can apply to an action. `scope` contains the tool's
    /// name without its server prefix, its name with the prefix, the agent and the tenant.
    pub(super) fn candidates(&self, kind: ActionKind, scope: [&str; 4]) -> Vec<usize> {
        let groups = self.applicable(kind, scope).flat_map(|slice| slice.groups_for(kind));
        let policies = groups.flat_map(|group| group.policies.policies());
        policies.filter_map(|policy| number_of(policy.id())).map(usize::from).collect()
    }

    fn applicable<'a>(&'a self, kind: ActionKind, scope: [&str; 4]) -> impl Iterator<Item = &'a Slice> + use<'a> {
        let [tool, of_server, agent, tenant] = scope;
        let of_server = (of_server != tool).then(|| self.tools.get(of_server)).flatten();
        let named =
            [Some(&self.all), self.tools.get(tool), of_server, self.agents.get(agent), self.tenants.get(tenant)];
        named.into_iter().flatten().flatten().filter(move |slice| slice.groups_for(kind).next().is_some())
    }
}

/// Returns the indices of the `policies` that match the request. They must all have this `effect`.
/// A forbid that fails to evaluate is treated as matching.
pub(super) fn matching(policies: &PolicySet, effect: Effect, request: &Request, entities: &Entities) -> Vec<u16> {
    let response = Authorizer::new().is_authorized(request, policies, entities);
    let broken = response.diagnostics().errors().filter(|_| effect == Effect::Forbid).map(|error| match error {
        AuthorizationError::PolicyEvaluationError(error) => error.policy_id(),
    });
    response.diagnostics().reason().chain(broken).filter_map(number_of).collect()
}

/// Returns the index `n` of the policy that Cedar names `policy<n>`.
fn number_of(id: &PolicyId) -> Option<u16> {
    let name: &str = id.as_ref();
    name.strip_prefix("policy")?.parse().ok()
}

/// Returns the wanted item, which is created if necessary. The vector gets no spare capacity,
/// because slices and groups are large and most vectors contain only one.
fn find_or_push<T>(items: &mut Vec<T>, is_wanted: impl Fn(&T) -> bool, create: impl FnOnce() -> T) -> &mut T {
    let position = items.iter().position(is_wanted);
    let position = position.unwrap_or_else(|| {
        items.reserve_exact(1);
        items.push(create());
        items.len() - 1
    });
    &mut items[position]
}

fn name_of(entity: &EntityUid) -> String {
    entity.id().unescaped().to_owned()
}

fn is_type(entity: &EntityUid, name: &str) -> bool {
    entity.type_name().basename() == name
}
