//! Explains a recorded decision from its encrypted body: the rules behind policy's verdict, and the
//! facts that they read. Only reads.

use std::sync::Arc;

use nethical_audit_store::body::BodyV1;
use nethical_env::run_blocking;
use nethical_ledger::taint::SOURCE_ELSEWHERE;
use nethical_policy::{
    AgentFacts, Bundle, Explained, PolicyError, TENANT_PREFIX, explain as explained, input, rule_hash,
};
use nethical_protocol::api::{ExplainedFact, ExplainedRule, Explanation};
use nethical_protocol::decision::{Reason, Revision};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use crate::audit::reader::entry::recorded;
use crate::policy::Policies;
use crate::rules::view::ControlView;

/// Explains one decision.
///
/// # Errors
/// `not-found` if the record is not a decision.
pub async fn explain(policy: Arc<Policies>, id: DecisionId) -> Result<Explanation, Problem> {
    let (decision, body) = recorded(&policy.reader, id).await?;
    let mut decision =
        decision.ok_or_else(|| Problem::new(Code::NotFound, format!("the record {id} is not a decision")))?;
    if let Some(BodyV1::Decision { seen, .. }) = &body
        && let Some(leaf_index) = seen.tainted_by
    {
        decision.reasons.push(source(&policy, policy.topology.now().id_of(id.log.group, leaf_index)).await);
    }
    let action = body.as_ref().map(BodyV1::to_json);

    // Explaining parses the bundles again.
    let view = policy.rules.view();
    let work = move || (rules(&view, &decision.revision, body.as_ref()), decision);
    let done = run_blocking(&*policy.reader.env.blocking_pool, work).await;
    let (found, decision) = done.ok_or_else(|| Problem::new(Code::Internal, "the explanation has failed"))?;
    let (rules, incomplete_reason) = match found {
        Ok(rules) => (rules, None),
        Err(why) => (Vec::new(), Some(why)),
    };
    Ok(Explanation { decision, action, rules, incomplete_reason })
}

/// Names the content that steered an action. Only its id is left once its body is gone.
async fn source(policy: &Arc<Policies>, id: DecisionId) -> Reason {
    if id.leaf_index == SOURCE_ELSEWHERE {
        let detail =
            "content from outside named the target, long ago or before the agent moved to this partition".to_owned();
        return Reason { code: "tainted-target".to_owned(), detail };
    }
    let name = match recorded(&policy.reader, id).await {
        Ok((_, Some(BodyV1::Decision { action, .. }))) => action.name,
        _ => "outside".to_owned(),
    };
    Reason {
        code: "tainted-target".to_owned(),
        detail: format!("content from {name} named the target, recorded as {id}"),
    }
}

/// The rules behind policy's verdict. The error says what is missing.
fn rules(view: &ControlView, revision: &Revision, body: Option<&BodyV1>) -> Result<Vec<ExplainedRule>, String> {
    let Some(BodyV1::Decision { action, evaluation, seen, .. }) = body else {
        return Err("its body was erased, has expired or cannot be read now".to_owned());
    };
    let bundle = view.bundle_at(revision.policy, revision.canary);
    let kept = bundle.and_then(|bundle| Some((view.store().get(&bundle.digest())?.text.clone(), bundle)));
    let (text, bundle) = kept.filter(|(text, _)| !text.is_empty()).ok_or("its policy bundle is not kept any more")?;
    let own = view.tenant(&action.tenant).and_then(|tenant| view.tenant_bundle_at(tenant.id, revision.control));
    let own = own.ok_or("its tenant's bundle is not kept any more")?.bundle;
    let analysis = seen.read.analysis(action, evaluation);
    let of_bundle = |text: &str, bundle: &Bundle, rules: &[[u8; 8]]| -> Result<Vec<ExplainedRule>, String> {
        let bands = seen.bands_for(bundle);
        let input = input(action, &analysis, evaluation, AgentFacts::from(seen), &bands);
        let unread = |problems: Vec<PolicyError>| problems.first().map(ToString::to_string).unwrap_or_default();
        Ok(explained(text, rules, &input).map_err(unread)?.into_iter().map(view_of).collect())
    };
    let mut found = of_bundle(&text, &bundle, &evaluation.rules)?;
    if let Some(own) = own {
        let bundle = own.parsed().map_err(|problem| problem.detail)?;
        // The text has the ids without their prefix.
        let as_written = |rule: &[u8; 8]| bundle.describe(*rule)?.id.strip_prefix(TENANT_PREFIX).map(rule_hash);
        let rules: Vec<[u8; 8]> = evaluation.rules.iter().filter_map(as_written).collect();
        let prefixed = |rule: ExplainedRule| ExplainedRule { rule: format!("{TENANT_PREFIX}{}", rule.rule), ..rule };
        found.extend(of_bundle(&own.text, &bundle, &rules)?.into_iter().map(prefixed));
    }
    Ok(found)
}

fn view_of(explained: Explained) -> ExplainedRule {
    let Explained { rule, facts } = explained;
    let facts = facts.into_iter().map(|(name, value)| ExplainedFact { name, value }).collect();
    ExplainedRule { rule: rule.rule, verdict: rule.verdict, reason: rule.reason, text: rule.text, facts }
}
