//! Exports counts of a tenant's decisions from the cluster, exact or with noise. Every export is
//! first decided and charged like an action.
//!
//! An export is an action of kind `data_access`, named `aggregate.export`, by a reserved subject of
//! the tenant. Policy, holds, limits and approvals therefore apply, its ε is a cost that
//! limits count, and it makes a leaf. The order is fixed: count, charge, then draw noise. The
//! charged action includes the counts, and the noise depends only on the tenant's key and the
//! charge's leaf. The same request id therefore always gives one charge and one answer, from any
//! node. If the tenant requires noise, no exact count leaves this module.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use noise::Scale;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::control::{KeyPart, LimitKind, LimitSpec};
use nethical_protocol::decision::{Decision, LimitMode};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::limits::AGGREGATE_CELLS_MAX;
use nethical_protocol::settings::privacy::{
    AggregateBy, AggregateCell, AggregateQuery, AggregateResult, AggregateView, EPSILON_MICROS_DEFAULT, EPSILON_UNIT,
    EXPORT_ACTION, EXPORT_SUBJECT, NoiseView, PER_AGENT_DEFAULT, PrivacyMode,
};

use crate::replicas::leaders::call_leader;
use crate::route::Decider;
use crate::rules::view::{ControlView, Tenant};
use crate::stats::Stats;
use crate::stats::messages::CountRequestV1;

pub mod count;
mod noise;

/// Time limit for counting in all groups.
const COUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for the decision on the export.
const DECIDE_TIMEOUT: Duration = Duration::from_secs(10);

/// Parameters of the noise: cost in millionths of ε, and the maximum contribution of one agent.
type Noise = Option<(u64, u32)>;

/// Counts, charges and answers.
///
/// # Errors
/// Returns a coded problem; nothing was exported. After `outcome-unknown`, repeat the request with
/// the same id.
pub async fn export(stats: Arc<Stats>, decider: Decider, query: AggregateQuery) -> Result<AggregateResult, Problem> {
    query.check()?;
    query.check_closed(stats.env.clock.wall_ns())?;
    let (tenant, view) = (stats.rules.tenant(&query.tenant)?, stats.rules.view());
    let noise = noise_of(&view, &tenant, &query)?;
    let named = named_cells(&view, &query)?;
    let counts = count(&stats, &tenant, &query, &named, noise).await?;
    let action = action_of(&tenant, &query, &named, &counts, noise);
    let bound = action.args_json.clone();
    let answer = decider.decide(vec![action], DECIDE_TIMEOUT).await.pop();
    let missing = || Problem::new(Code::OutcomeUnknown, "the export's decision was not answered");
    let decision = answer.ok_or_else(missing)?.result?;
    if !decision.allowed {
        return Ok(AggregateResult::Denied(Box::new(decision)));
    }
    if noise.is_some() && !is_charged(&decision) {
        return Err(no_budget(&query.tenant));
    }
    let counts = match noise {
        None => counts.into_iter().map(|count| i64::try_from(count).unwrap_or(i64::MAX)).collect(),
        Some(noise) => add_noise(&tenant, &decision.audit.leaf_hash, &bound, &counts, noise),
    };
    let cells = count::cells(query.by, &named).into_iter().zip(counts);
    Ok(AggregateResult::Exported(Box::new(AggregateView {
        mode: tenant.privacy_mode(),
        by: query.by,
        from_ns: query.from_ns,
        to_ns: query.to_ns,
        cells: cells.map(|(cell, count)| AggregateCell { cell, count }).collect(),
        noise: noise.map(noise_view),
        tenant: query.tenant,
        decision,
    })))
}

/// Noise required by the tenant's privacy mode. With noise, a limit must exist to which its cost is
/// charged.
fn noise_of(view: &ControlView, tenant: &Tenant, query: &AggregateQuery) -> Result<Noise, Problem> {
    if tenant.privacy_mode() == PrivacyMode::Standard {
        return match query.epsilon_micros.is_none() && query.per_agent_max.is_none() {
            true => Ok(None),
            false => Err(Problem::new(
                Code::MalformedRequest,
                "epsilon_micros and per_agent_max are for tenants in mode differential; this one's counts are exact",
            )),
        };
    }
    if !view.limits().any(|(_, limit)| limit.tenant == query.tenant && is_budget(limit)) {
        return Err(no_budget(&query.tenant));
    }
    let epsilon_micros = query.epsilon_micros.unwrap_or(EPSILON_MICROS_DEFAULT);
    Ok(Some((epsilon_micros, query.per_agent_max.unwrap_or(PER_AGENT_DEFAULT))))
}

/// True if the limit counts the ε of all the tenant's exports in one counter.
fn is_budget(limit: &LimitSpec) -> bool {
    let only = |named: &str, own: &str| named.is_empty() || named == own;
    limit.unit == EPSILON_UNIT
        && limit.mode == LimitMode::Enforce
        && !matches!(limit.kind, LimitKind::Concurrency { .. })
        && only(&limit.agent, EXPORT_SUBJECT)
        && limit.tools_named().all(|tool| tool == EXPORT_ACTION)
        && limit.except.is_empty()
        && limit.cohort.is_empty()
        // An export belongs to the region of the leader. With the region in its key, the limit
        // would give each region its own budget.
        && !limit.key.contains(&KeyPart::Region)
}

fn no_budget(tenant: &str) -> Problem {
    let detail =
        format!("tenant {tenant} exports with noise, and no enforced limit in {EPSILON_UNIT} binds its exports");
    Problem::new(Code::NoPrivacyBudget, detail)
}

/// Checks in the decision itself that a limit was charged. The limit may have been removed after
/// the first check.
fn is_charged(decision: &Decision) -> bool {
    decision.quota.iter().any(|quota| quota.unit == EPSILON_UNIT && quota.mode == LimitMode::Enforce)
}

/// Names of cells that the counting mode alone does not determine: those given by the caller, or
/// the rules of the active bundles.
fn named_cells(view: &ControlView, query: &AggregateQuery) -> Result<Vec<String>, Problem> {
    if query.by != AggregateBy::Rule || !query.cells.is_empty() {
        return Ok(query.cells.clone());
    }
    let missing = || Problem::new(Code::NotReady, "no policy is in force on this node yet").retry_after_ms(500);
    let (_, bundle) = view.policy().ok_or_else(missing)?;
    let own = view.tenant(&query.tenant).and_then(|tenant| view.tenant_bundle_at(tenant.id, view.revision()));
    let own = own.map_or(Ok(None), |own| own.parsed())?;
    let ids: Vec<&str> = bundle.rule_ids().chain(own.iter().flat_map(|own| own.rule_ids())).collect();
    match ids.len() {
        rules if rules > AGGREGATE_CELLS_MAX => Err(Problem::new(
            Code::MalformedRequest,
            format!("cells: the bundle in force has {rules} rules; name up to {AGGREGATE_CELLS_MAX} of them"),
        )),
        _ => Ok(ids.into_iter().map(str::to_owned).collect()),
    }
}

/// Counts of all groups that host the tenant's agents. Fails if one does not answer.
async fn count(
    stats: &Arc<Stats>,
    tenant: &Tenant,
    query: &AggregateQuery,
    named: &[String],
    noise: Noise,
) -> Result<Vec<u64>, Problem> {
    let groups = stats.topology.now().partitions_of_tenant(&tenant.spec);
    let request = |group: GroupId| CountRequestV1 {
        group,
        tenant: query.tenant.clone(),
        by: query.by,
        cells: named.to_vec(),
        from_ns: query.from_ns,
        to_ns: query.to_ns,
        per_agent_max: noise.map(|(_, most)| most),
    };
    let asks: Vec<CountRequestV1> = groups.into_iter().map(request).collect();
    let asked = asks.iter().map(|request| call_leader(&stats.replicas, request.group, request, COUNT_TIMEOUT));
    let mut sums = vec![0u64; count::cells(query.by, named).len()];
    for counts in join_all(asked).await {
        for (sum, count) in sums.iter_mut().zip(counts?) {
            *sum = sum.saturating_add(count);
        }
    }
    Ok(sums)
}

/// Describes the export as an action. Its arguments contain everything that determines the answer,
/// and a keyed digest of the counts.
fn action_of(tenant: &Tenant, query: &AggregateQuery, named: &[String], counts: &[u64], noise: Noise) -> Action {
    let numbers: Vec<u8> = counts.iter().flat_map(|count| count.to_le_bytes()).collect();
    let mut args = serde_json::json!({
        "mode": tenant.privacy_mode().as_str(),
        "by": query.by.as_str(),
        "cells": named,
        "from_ns": query.from_ns,
        "to_ns": query.to_ns,
        "counted": tenant.keys.content_digest(&[b"aggregate", &numbers]).to_string(),
    });
    if let Some((epsilon_micros, per_agent_max)) = noise {
        args["epsilon_micros"] = epsilon_micros.into();
        args["per_agent_max"] = per_agent_max.into();
    }
    Action {
        request_id: query.request_id.clone(),
        client_chosen: query.client_chosen,
        issued_at_ms: query.issued_at_ms,
        tenant: query.tenant.clone(),
        agent: EXPORT_SUBJECT.to_owned(),
        kind: ActionKind::DataAccess,
        name: EXPORT_ACTION.to_owned(),
        resource_type: "aggregate".to_owned(),
        resource_id: query.by.as_str().to_owned(),
        args_json: args.to_string(),
        context_json: "{}".to_owned(),
        cost: noise.map(|(epsilon_micros, _)| Cost::charged(EPSILON_UNIT, epsilon_micros)).into_iter().collect(),
        approval: query.approval.clone(),
        ..Action::default()
    }
}

/// Adds noise to the counts. The random numbers are derived from the tenant's key, the charge's
/// leaf and the charged content. Any node can therefore repeat the same answer; two different
/// answers for one charge would halve the noise. The owner of the key can remove the noise, but can
/// also read the whole audit trail.
fn add_noise(
    tenant: &Tenant,
    leaf_hash: &str,
    bound: &str,
    counts: &[u64],
    (epsilon_micros, most): (u64, u32),
) -> Vec<i64> {
    let context = [leaf_hash.as_bytes(), bound.as_bytes()].concat();
    let mut rng = ChaCha12Rng::from_seed(tenant.keys.derive(b"nethical/aggregate-noise/v1", &context));
    let scale = Scale::new(most, epsilon_micros);
    let exact = counts.iter().map(|count| i64::try_from(*count).unwrap_or(i64::MAX));
    exact.map(|count| count.saturating_add(scale.draw(&mut rng))).collect()
}

fn noise_view((epsilon_micros, per_agent_max): (u64, u32)) -> NoiseView {
    let scale = Scale::new(per_agent_max, epsilon_micros);
    NoiseView {
        epsilon_micros,
        per_agent_max,
        scale_thousandths: scale.thousandths(),
        half_width_95: scale.half_width_95(),
    }
}

#[cfg(test)]
mod tests;
