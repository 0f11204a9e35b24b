//! Index of policies by kind of action and by the tool, agent or tenant in their heads.
//!
//! For each kind of action, a policy is in one slice: under the tool in its head, otherwise under
//! the agent, otherwise under the tenant, otherwise under all. An action reads at most five slices.
//! Permits and forbids are separate, because Cedar reports only the policies that determine its
//! answer, so in a mixed set only one of the two kinds.

use std::collections::BTreeMap;

use cedar_policy::{ActionConstraint, Effect, EntityUid, Policy, PolicySet, PrincipalConstraint, ResourceConstraint};
use nethical_protocol::action::ActionKind;

use super::facts::Facts;

/// Policies that are always evaluated together.
#[derive(Debug, Default)]
pub(super) struct Slice {
    pub permits: PolicySet,
    pub forbids: PolicySet,
}

impl Slice {
    pub(super) fn add(&mut self, policy: Policy) {
        let set = if policy.effect() == Effect::Permit { &mut self.permits } else { &mut self.forbids };
        set.add(policy).expect("ids within a bundle are unique, and a policy is added to a slice once");
    }
}

#[derive(Debug, Default)]
struct KindSlices {
    all: Slice,
    tools: BTreeMap<String, Slice>,
    agents: BTreeMap<String, Slice>,
    tenants: BTreeMap<String, Slice>,
}

/// All slices of a bundle, by kind of action.
#[derive(Debug)]
pub(super) struct Slices {
    kinds: Vec<KindSlices>,
}

impl Slices {
    pub(super) fn new<'a>(policies: impl Iterator<Item = &'a Policy>) -> Self {
        let mut slices = Self { kinds: ActionKind::ALL.iter().map(|_| KindSlices::default()).collect() };
        for policy in policies {
            let tool = tool_of(policy);
            let policy = if tool.is_some() { without_resource(policy) } else { policy.clone() };
            for (kind, place) in ActionKind::ALL.iter().zip(&mut slices.kinds) {
                if applies(&policy.action_constraint(), *kind) {
                    place.at(tool.clone(), &policy).add(policy.clone());
                }
            }
        }
        slices
    }

    /// The slices that may contain policies for an action.
    pub(super) fn of<'a>(&'a self, facts: &Facts<'_>) -> impl Iterator<Item = &'a Slice> + use<'a> {
        self.named(facts.kind, [facts.tool, &facts.tool_of_server, facts.agent, facts.tenant])
    }

    /// The same by the two names of a tool, its agent and its tenant.
    pub(super) fn named<'a>(&'a self, kind: ActionKind, names: [&str; 4]) -> impl Iterator<Item = &'a Slice> + use<'a> {
        let (kind, [tool, of_server, agent, tenant]) = (&self.kinds[kind as usize], names);
        let of_server = (of_server != tool).then(|| kind.tools.get(of_server)).flatten();
        let named = [kind.tools.get(tool), of_server, kind.agents.get(agent), kind.tenants.get(tenant)];
        std::iter::once(&kind.all).chain(named.into_iter().flatten())
    }
}

impl KindSlices {
    fn at(&mut self, tool: Option<String>, policy: &Policy) -> &mut Slice {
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
}

/// The tool in a policy's head. Prepared policies have `resource in Tool::"…"` for it.
fn tool_of(policy: &Policy) -> Option<String> {
    match policy.resource_constraint() {
        ResourceConstraint::In(tool) if is_type(&tool, "Tool") => Some(name_of(&tool)),
        _ => None,
    }
}

/// The policy for every resource. In the slice of its tool, it need not ask for the tool again.
fn without_resource(policy: &Policy) -> Policy {
    let json = policy.to_json().map(|mut json| {
        json["resource"] = serde_json::json!({ "op": "All" });
        json
    });
    let bare = json.ok().and_then(|json| Policy::from_json(Some(policy.id().clone()), json).ok());
    bare.unwrap_or_else(|| policy.clone())
}

/// True if a policy with this constraint applies to actions of this kind.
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
