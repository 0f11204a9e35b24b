//! Compares the earlier value of a policy, limit or setting with its current value, and plans the
//! changes that restore it.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;

use nethical_protocol::control::{LimitEdit, LimitOwner, LimitSpec, TenantSpec};
use nethical_protocol::settings::quarantine::{QuarantineRule, QuarantineSpec};
use nethical_protocol::settings::retention::{RetentionClass, RetentionSpec};
use nethical_protocol::settings::tiers::TierAges;
use nethical_protocol::time::rfc3339;

use crate::control::messages::ChangeRulesV1;
use crate::rules::ControlCommandV1;
use crate::rules::policies::BundleDigest;
use crate::rules::tenant_policies::BundleChangeV1;
use crate::rules::undo::{PreviousValueV1, UndoV1};
use crate::rules::view::ControlView;

/// Name of the step that restores the active bundle.
const POLICY: &str = "policy";
const NONE: &str = "none";
const NOT_KEPT: &str = "the bundle is no longer stored; upload it again from its file";

/// One difference between the earlier and the current value of a policy, limit or setting.
#[derive(Debug)]
pub struct Step {
    pub rule: String,
    pub from: String,
    pub to: String,
    /// The change that restores the earlier value. If it is `None`, the value cannot be restored
    /// and `message` explains why.
    pub change: Option<ChangeRulesV1>,
    pub message: String,
}

/// The two values of a rule, formatted for display.
struct Values {
    /// The current value.
    from: String,
    /// The earlier value, which the step restores.
    to: String,
}

impl Step {
    fn new(rule: &str, Values { from, to }: Values, change: impl Into<ChangeRulesV1>) -> Self {
        Self { rule: rule.to_owned(), from, to, change: Some(change.into()), message: String::new() }
    }

    fn message_if(self, applies: bool, message: &str) -> Self {
        if applies { Self { message: message.to_owned(), ..self } } else { self }
    }

    fn refuse_if(self, applies: bool, why: &str) -> Self {
        if applies { Self { change: None, message: why.to_owned(), ..self } } else { self }
    }
}

/// Returns the steps that restore a policy, limit or setting to its value at `at_ns`. `record`
/// contains that value, which was saved in the undo log by the first change after `at_ns`.
pub fn steps(view: &ControlView, record: &UndoV1, at_ns: u64) -> Vec<Step> {
    let UndoV1 { tenant, from_ns, before, .. } = record;
    let whole = |message: String| {
        vec![Step { rule: "all rules".to_owned(), from: String::new(), to: String::new(), change: None, message }]
    };
    let steps = match before {
        PreviousValueV1::Created => {
            return whole("the tenant was created after the requested time, so it is left unchanged".to_owned());
        }
        PreviousValueV1::Deleted => return whole("the tenant was deleted".to_owned()),
        PreviousValueV1::Dropped => {
            return whole(format!("too many changes were made; the history only goes back to {}", rfc3339(*from_ns)));
        }
        PreviousValueV1::Settings(then) => view.tenant(tenant).map(|now| settings(&now.spec, then)).unwrap_or_default(),
        PreviousValueV1::Limit(id, then) => limit(view, tenant, id, then.as_deref()).into_iter().collect(),
        PreviousValueV1::Quarantine(then) => quarantine(view, tenant, then).into_iter().collect(),
        PreviousValueV1::TenantPolicy(then) => tenant_policy(view, tenant, *then).into_iter().collect(),
        PreviousValueV1::ClusterPolicy(then) => cluster_policy(view, *then).into_iter().collect(),
    };
    let undated = "this change may predate the requested time: its timestamp is uncertain, because the nodes' clocks \
        were not known to agree";
    steps.into_iter().map(|step| step.refuse_if(*from_ns <= at_ns, undated)).collect()
}

/// Formats the current and the earlier value for display. For objects, only the fields that differ
/// are included.
fn shown<T: Serialize>(now: &T, then: &T) -> Values {
    let [now, then] = [now, then].map(|value| serde_json::to_value(value).unwrap_or_default());
    let plain = |value: &Value| match value {
        Value::Null => NONE.to_owned(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    };
    let names = [&now, &then].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys());
    let names: BTreeSet<&String> = names.filter(|name| now[name.as_str()] != then[name.as_str()]).collect();
    let text = |value: &Value| match value.is_object() {
        true => {
            names.iter().map(|name| format!("{name}={}", plain(&value[name.as_str()]))).collect::<Vec<_>>().join(" ")
        }
        false => plain(value),
    };
    Values { from: text(&now), to: text(&then) }
}

fn limit(view: &ControlView, tenant: &str, id: &str, then: Option<&LimitSpec>) -> Option<Step> {
    let now = view.limit_named(tenant, id).map(|spec| LimitSpec { offsets: Vec::new(), ..spec.clone() });
    // The change has the least authority until the revert fills in that of its caller.
    let change = match then {
        _ if now.as_ref() == then => return None,
        Some(spec) => ControlCommandV1::PutLimit(spec.clone(), LimitEdit::default()),
        None => ControlCommandV1::RemoveLimit { tenant: tenant.to_owned(), id: id.to_owned(), by: LimitOwner::Tenant },
    };
    let values = match (&now, then) {
        (Some(now), Some(then)) => shown(now, then),
        (now, then) => {
            let amount = |spec: &LimitSpec| format!("{}: {}", spec.unit, spec.amount_text());
            Values { from: now.as_ref().map_or(NONE.to_owned(), amount), to: then.map_or(NONE.to_owned(), amount) }
        }
    };
    let resets = then.is_some_and(|then| now.as_ref().is_none_or(|now| now.reset_cause(then).is_some()));
    Some(
        Step::new(&format!("limit {id}"), values, change)
            .message_if(resets, "the limit's usage counters start at zero"),
    )
}

fn quarantine(view: &ControlView, tenant: &str, then: &[QuarantineRule]) -> Option<Step> {
    let now = view.quarantine().of(tenant);
    let change = ControlCommandV1::PutQuarantine(QuarantineSpec { tenant: tenant.to_owned(), rules: then.to_vec() });
    (now != then).then(|| Step::new("quarantine rules", shown(&now, &then), change))
}

fn bundle(digest: Option<BundleDigest>) -> String {
    digest.map_or(NONE.to_owned(), |digest| hex::encode(&digest[..6]))
}

fn tenant_policy(view: &ControlView, tenant: &str, then: Option<BundleDigest>) -> Option<Step> {
    let bundles = view.tenant_bundles(view.tenant(tenant)?.id)?;
    let now = bundles.active().map(|(digest, _)| digest);
    let change = then.map_or(BundleChangeV1::Deactivate, BundleChangeV1::Activate);
    let values = Values { from: bundle(now), to: bundle(then) };
    let step = Step::new(POLICY, values, ChangeRulesV1::TenantPolicy(tenant.to_owned(), change));
    (now != then).then(|| step.refuse_if(then.is_some_and(|digest| bundles.get(&digest).is_err()), NOT_KEPT))
}

fn cluster_policy(view: &ControlView, then: BundleDigest) -> Option<Step> {
    let bundles = view.store();
    let values = Values { from: bundle(bundles.active()), to: bundle(Some(then)) };
    let step = Step::new(POLICY, values, ControlCommandV1::ActivateBundle { digest: then });
    (bundles.active() != Some(then)).then(|| step.refuse_if(bundles.get(&then).is_none(), NOT_KEPT))
}

/// Returns one step for each tenant setting that differs. Omitting a setting from an update leaves
/// it unchanged, so a step that restores a default sets the default explicitly.
fn settings(now: &TenantSpec, then: &TenantSpec) -> Vec<Step> {
    // Destructure without `..`, so that adding a setting causes a compile error here.
    let TenantSpec {
        tenant,
        placement: _,
        home: _,
        pending_agent_homes: _,
        agent_homes,
        mode,
        storage_redaction,
        detectors_off,
        sla,
        privacy_mode,
        retention,
        text_search,
        tier_ages,
        time_zone,
        tool_aliases,
    } = then.clone();
    let unchanged = TenantSpec::named(tenant);
    let mut steps = Vec::new();
    macro_rules! revert {
        ($($setting:ident or $default:expr),+) => {$(
            let from = now.$setting.clone().unwrap_or_else($default);
            let to = $setting.unwrap_or_else($default);
            if from != to {
                let values = shown(&from, &to);
                let spec = TenantSpec { $setting: Some(to), ..unchanged.clone() };
                steps.push(Step::new(stringify!($setting), values, ChangeRulesV1::PutTenant(spec)));
            }
        )+};
    }
    revert!(storage_redaction or Default::default, detectors_off or Vec::new, sla or Default::default);
    revert!(mode or Default::default, privacy_mode or Default::default, text_search or bool::default);
    revert!(time_zone or || "UTC".to_owned(), tool_aliases or Default::default);
    steps.extend(retention_steps(&unchanged, now.retention.unwrap_or_default(), retention.unwrap_or_default()));
    steps.extend(tier_step(&unchanged, now.tier_ages.unwrap_or_default(), tier_ages.unwrap_or_default()));
    if now.agent_homes != agent_homes {
        let Values { from, to } = shown(&now.agent_homes, &agent_homes);
        let message = "an agent's home cannot be changed".to_owned();
        steps.push(Step { rule: "agent_homes".to_owned(), from, to, change: None, message });
    }
    steps
}

fn retention_steps(unchanged: &TenantSpec, now: RetentionSpec, then: RetentionSpec) -> impl Iterator<Item = Step> {
    RetentionClass::ALL.into_iter().filter_map(move |class| {
        let from = now.ages().of(class);
        let to = then.ages().of(class);
        let mut ages = RetentionSpec::default();
        *match class {
            RetentionClass::Routine => &mut ages.routine,
            RetentionClass::Notable => &mut ages.notable,
            RetentionClass::Administrative => &mut ages.administrative,
        } = Some(to);
        let change = ChangeRulesV1::PutTenant(TenantSpec { retention: Some(ages), ..unchanged.clone() });
        let step = Step::new(&format!("retention.{}", class.as_str()), shown(&from, &to), change)
            .message_if(to > from, "the content of audit records that has already expired is not restored")
            .refuse_if(
                to < from,
                "shorter retention would destroy the content of audit records; use `nethical tenant \
                put` for that",
            );
        (from != to).then_some(step)
    })
}

fn tier_step(unchanged: &TenantSpec, now: TierAges, then: TierAges) -> Option<Step> {
    let change = ChangeRulesV1::PutTenant(TenantSpec { tier_ages: Some(then), ..unchanged.clone() });
    let step = Step::new("tier_ages", shown(&now, &then), change)
        .message_if(true, "records that were already moved stay in their current storage tier")
        .refuse_if(
            then.or(now) != then,
            "the age at which audit records move to a storage tier was not set at the requested time, and cannot be \
             unset now; choose a value with `nethical tenant put`",
        );
    (now != then).then_some(step)
}

#[cfg(test)]
mod tests;
