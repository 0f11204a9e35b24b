//! An index that limits evaluation to the policies that can apply to an action.
//!
//! Each policy is stored once, under the most specific key in its scope: its tool, otherwise its
//! agent, otherwise its tenant. Policies with none of these are stored in a general list. Under
//! each key, policies that have the same effect (`permit` or `forbid`) and apply to the same action
//! kinds form a *slice*.
//!
//! Permits and forbids are kept in separate slices because Cedar reports only the policies that
//! determine its decision. For a mixed set, Cedar would report either the matching permits or the
//! matching forbids, but not both.

use std::collections::BTreeMap;

use cedar_policy::{ActionConstraint, Effect, EntityUid, Policy, PolicySet, PrincipalConstraint};
use nethical_protocol::action::ActionKind;

use super::facts::Facts;

/// A set of policies that are always evaluated together.
#[derive(Debug)]
pub(super) struct Slice {
    pub effect: Effect,
    /// For each action kind, whether the policies apply to it.
    pub kinds: [bool; ActionKind::ALL.len()],
    pub policies: PolicySet,
}

/// The index of all slices of a bundle.
#[derive(Debug, Default)]
pub(super) struct Slices {
    all: Vec<Slice>,
    tools: BTreeMap<String, Vec<Slice>>,
    agents: BTreeMap<String, Vec<Slice>>,
    tenants: BTreeMap<String, Vec<Slice>>,
}

impl Slices {
    /// Adds a policy that has been prepared for evaluation. If `tool` is set, the policy is
    /// evaluated only for calls to that tool.
    pub(super) fn add(&mut self, tool: Option<String>, policy: Policy) {
        let effect = policy.effect();
        let constraint = policy.action_constraint();
        let kinds = ActionKind::ALL.map(|kind| applies(&constraint, kind));

        let slices = self.under(tool, &policy);
        let position = slices.iter().position(|slice| slice.effect == effect && slice.kinds == kinds);
        let position = position.unwrap_or_else(|| {
            // Avoid spare capacity in the vector, because each element uses a lot of memory and
            // most tools and agents have only one slice.
            slices.reserve_exact(1);
            slices.push(Slice { effect, kinds, policies: PolicySet::new() });
            slices.len() - 1
        });
        slices[position].policies.add(policy).expect("ids within a bundle are unique");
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

    /// Returns the slices whose policies can apply to an action.
    pub(super) fn of<'a>(&'a self, facts: &Facts<'_>) -> impl Iterator<Item = &'a Slice> + use<'a> {
        self.named(facts.kind, [facts.tool, &facts.tool_of_server, facts.agent, facts.tenant])
    }

    /// Like [`Slices::of`], but takes the lookup keys directly. `names` contains the tool's name
    /// without its server prefix, its name with the prefix, the agent and the tenant.
    pub(super) fn named<'a>(&'a self, kind: ActionKind, names: [&str; 4]) -> impl Iterator<Item = &'a Slice> + use<'a> {
        let [tool, of_server, agent, tenant] = names;
        let of_server = (of_server != tool).then(|| self.tools.get(of_server)).flatten();
        let named =
            [Some(&self.all), self.tools.get(tool), of_server, self.agents.get(agent), self.tenants.get(tenant)];
        named.into_iter().flatten().flatten().filter(move |slice| slice.kinds[kind as usize])
    }
}

/// Returns `true` if a policy with the given action constraint applies to actions of `kind`.
pub(super) fn applies(constraint: &ActionConstraint, kind: ActionKind) -> bool {
    let is_kind = |action: &EntityUid| action.id().unescaped() == kind.as_str();
    match constraint {
        ActionConstraint::Any => true,
        ActionConstraint::Eq(action) => is_kind(action),
        ActionConstraint::In(actions) => actions.iter().any(is_kind),
    }
}

fn name_of(entity: &EntityUid) -> String {
    entity.id().unescaped().to_owned()
}

fn is_type(entity: &EntityUid, name: &str) -> bool {
    entity.type_name().basename() == name
}
