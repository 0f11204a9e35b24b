//! Validates a draft bundle and optionally evaluates a trial action against it. Nothing is stored
//! or changed.

use std::sync::Arc;

use nethical_analysis::detect::Detectors;
use nethical_env::run_blocking;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_policy::layer::Layered;
use nethical_policy::{AgentFacts, Bundle, DecidingBundles, LocalTime, PolicyError, evaluate_action};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::api::{PolicyCheck, PolicyDraft, PolicyProblem, TrialAction, check_bytes};
use nethical_protocol::decision::{AgentStatus, EnforcementMode, Verdict};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::POLICY_BYTES_MAX;

use crate::policy::{Policies, layering};
use crate::rules::compiled::Owner;
use crate::rules::validation::{ValidBundle, Validated};

const BLOCKS_EVERYTHING: &str = "This bundle was tested with one benign action of each kind, and blocks all of them. \
    An action is blocked unless a `permit` allows it, and a `forbid` without a condition applies to every action.";

/// Checks a draft of a tenant's bundle, or of the cluster's bundle if `tenant` is `None`.
///
/// The draft is first validated in the sandbox. If it is valid, it is then evaluated on the
/// blocking pool.
///
/// # Errors
/// Returns `overloaded`, `too-large`, `unknown-tenant`, or the validation error of a malformed
/// trial action.
pub async fn check(policy: Arc<Policies>, tenant: Option<String>, draft: PolicyDraft) -> Result<PolicyCheck, Problem> {
    if let Some(name) = &tenant {
        policy.rules.tenant(name)?;
    }
    let action =
        draft.action.map(|asked| action_of(TrialAction { tenant: tenant.clone().or(asked.tenant.clone()), ..asked }));
    if let Some(action) = &action {
        action.check_bounds()?;
    }
    check_bytes("the bundle", &draft.text, POLICY_BYTES_MAX)?;

    let expanded = layering::expand(&policy.rules.view(), tenant.as_deref(), &draft.text);
    let base = expanded.as_ref().ok().and_then(|text| Layered::of(text).base);
    let validated = match expanded {
        Ok(text) => policy.control.draft_validator().check(Owner::of(tenant.as_deref()), &text, action.clone()).await?,
        Err(problems) => Validated::Invalid(problems),
    };
    let valid = match validated {
        Validated::Valid(valid) => valid,
        Validated::Invalid(problems) => {
            return Ok(PolicyCheck { problems: problems.into_iter().map(view_of).collect(), ..Default::default() });
        }
    };

    let pool = policy.reader.env.blocking_pool.clone();
    let slot = policy.draft_slot.clone().lock_owned().await;
    let work = move || {
        let _slot = slot;
        evaluate_draft(&policy, tenant, &valid, action)
    };
    let checked = run_blocking(&*pool, work).await;
    let failed = || Problem::new(Code::Internal, "internal error: failed to check the draft policy");
    Ok(PolicyCheck { base, ..checked.ok_or_else(failed)?? })
}

/// Evaluates a valid draft against the caller's trial action, and against benign sample actions to
/// detect a draft that blocks everything.
fn evaluate_draft(
    policy: &Policies,
    tenant: Option<String>,
    valid: &ValidBundle,
    action: Option<Action>,
) -> Result<PolicyCheck, Problem> {
    let known = tenant.as_deref().map(|name| policy.rules.tenant(name)).transpose()?;
    let bundle = valid.compile(&policy.prepared)?;
    let rules = Some(bundle.policy_count());
    let warnings = bundle.warnings();
    let bundles = match policy.rules.view().policy() {
        _ if known.is_none() => DecidingBundles { cluster: bundle, tenant: None },
        Some((_, cluster)) => DecidingBundles { cluster, tenant: Some(bundle) },
        None => return Err(Problem::new(Code::NotReady, "the cluster has no policy yet").retry_after_ms(500)),
    };
    let zone = known.as_ref().map_or("", |known| known.time_zone());
    let time = LocalTime::at(policy.reader.env.clock.wall_ns(), zone);
    let trial = Trial { detectors: &policy.prepared.detectors, bundles, time };
    let mut check = PolicyCheck { rules, warnings, ..Default::default() };
    if trial.blocks_everything(tenant.as_deref()) {
        check.warnings.push(BLOCKS_EVERYTHING.to_owned());
    }
    if let Some(mut action) = action {
        known.iter().for_each(|known| known.resolve_alias(&mut action));
        let (verdict, reasons) = trial.judge(&action);
        check.verdict = Some(verdict);
        check.reasons = reasons;
    }
    Ok(check)
}

fn view_of(PolicyError { line, column, message, help, .. }: PolicyError) -> PolicyProblem {
    PolicyProblem { line, column, message, help }
}

fn action_of(TrialAction { tenant, agent, kind, name, args }: TrialAction) -> Action {
    let args_json = args.and_then(|args| serde_json::to_string(&args).ok()).unwrap_or_else(|| "{}".to_owned());
    let request_id = "trial".to_owned();
    let tenant = tenant.unwrap_or_else(|| "default".to_owned());
    Action { request_id, tenant, agent, kind, name, args_json, context_json: "{}".to_owned(), ..Action::default() }
}

/// Evaluates trial actions against a set of bundles, as if they came from a new agent.
struct Trial<'a> {
    detectors: &'a Detectors,
    bundles: DecidingBundles,
    time: LocalTime,
}

impl Trial<'_> {
    /// Returns the policy verdict and a human-readable description of each rule that determined it.
    fn judge(&self, action: &Action) -> (Verdict, Vec<String>) {
        let agent =
            AgentFacts { status: AgentStatus::Active, tier: RiskTier::of(0), risk: 0, epoch: 0, time: self.time };
        let bands = |bundle: &Bundle| vec![QuotaLevel::default(); bundle.limits_named().len()];
        let cluster = &self.bundles.cluster;
        let mut evaluated = evaluate_action(self.detectors, cluster, action, agent, &bands(cluster));
        self.bundles.tighten(&mut evaluated, action, agent, bands);
        let rules = evaluated.evaluation.rules.iter().filter_map(|rule| self.bundles.describe(*rule));
        let reasons = rules.map(|rule| match &*rule.reason {
            "" => rule.id.to_string(),
            reason => format!("{}: {reason}", rule.id),
        });
        let observed = evaluated.evaluation.observed.iter().flat_map(|observed| &observed.rules);
        let observed = observed
            .filter_map(|rule| self.bundles.describe(*rule))
            .filter(|rule| rule.mode == EnforcementMode::Observe);
        let observed =
            observed.map(|rule| format!("{} would {}, but is in observe mode", rule.id, rule.verdict.as_str()));
        (evaluated.evaluation.verdict.0, reasons.chain(observed).collect())
    }

    fn blocks_everything(&self, tenant: Option<&str>) -> bool {
        // Observations need no permit, and an agent can do nothing with them alone.
        ActionKind::ALL.into_iter().filter(|kind| *kind != ActionKind::Observation).all(|kind| {
            let tenant = tenant.map(str::to_owned);
            let agent = "agent".to_owned();
            let name = "search".to_owned();
            self.judge(&action_of(TrialAction { tenant, agent, kind, name, args: None })).0 >= Verdict::Block
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_forbid_blocks_everything_in_a_cluster_bundle_but_only_its_tool_in_a_tenant_bundle() {
        let forbid = r#"@id("no-wire") @reason("too risky") forbid(principal, action, resource == Tool::"wire");"#;
        let parsed = |text: &str| Bundle::parse(text).expect("a valid bundle");
        let detectors = Detectors::default();
        let permit = r#"@id("all") permit(principal, action, resource);"#;
        let trial = |cluster: &str, tenant: Option<&str>| {
            let tenant = tenant.map(|text| Arc::new(parsed(text).for_tenant()));
            let bundles = DecidingBundles { cluster: Arc::new(parsed(cluster)), tenant };
            Trial { detectors: &detectors, bundles, time: LocalTime::default() }
        };
        assert!(trial(forbid, None).blocks_everything(None));
        assert!(!trial(&format!("{permit}{forbid}"), None).blocks_everything(None));
        assert!(!trial(permit, Some(forbid)).blocks_everything(Some("bank")));
        let wire = TrialAction {
            tenant: None,
            agent: "a".into(),
            kind: ActionKind::ToolCall,
            name: "wire".into(),
            args: None,
        };
        let reasons = vec!["tenant:no-wire: too risky".to_owned()];
        assert_eq!(trial(permit, Some(forbid)).judge(&action_of(wire)), (Verdict::Block, reasons));
    }
}
