//! Implements `envoy.service.ratelimit.v3.RateLimitService`, which applies Nethical's limits to any
//! request that passes through a proxy.
//!
//! Envoy describes a request with *descriptors*, which are lists of key-value pairs, and counts
//! usage in *hits*. Each descriptor maps to an agent and a tenant. Every hit is charged in two
//! units, `requests` and `hits`. Use the unit `hits` for a limit that should only count this
//! service's traffic.
//!
//! A node prepays hits by charging a whole *block* of them in one decision. It then admits requests
//! from the cached block, without contacting the cluster, until the block is used up.

use std::sync::Arc;
use std::time::Instant;

use prost_types::Duration;
use tokio::task::JoinHandle;

use nethical_protocol::action::{Action, Cost};
use nethical_protocol::decision::{ItemAnswer, QuotaState, RESET_NEVER_S};
use nethical_protocol::error::{Code, Problem};

use super::super::super::call::{Call, retry_after_s};
use super::super::grpc::{FLAT, Layout};
use super::super::proxied::Line;
use super::super::ruling::{Capabilities, EnforcedDecision, Ruling, enforce};
use super::messages::{
    DescriptorStatus, HeaderValue, OK, OVER_LIMIT, RateLimit, RateLimitDescriptor, RateLimitRequest, RateLimitResponse,
};
use crate::server::admission::fair_share::holder_of;
use crate::server::http::memory::blocks::{Counter, TakeResult};
use crate::server::submit::deadline;

/// The units in which each hit is charged.
const UNITS: [&str; 2] = ["requests", "hits"];
/// Maximum number of descriptors in one request.
const DESCRIPTORS_MAX: usize = 16;

/// The [`Layout`] that is used to count the fields of a `RateLimitRequest`.
pub static REQUEST: Layout = Layout(&[(2, &FLAT)]);

/// Counts a request against the limits of each of its descriptors.
pub async fn should_rate_limit(call: Call, request: RateLimitRequest) -> Result<RateLimitResponse, Problem> {
    check(&request)?;
    let call = Arc::new(call);
    let mut response = RateLimitResponse { overall_code: OK, ..RateLimitResponse::default() };
    let mut wait_ms: Option<u64> = None;
    for descriptor in &request.descriptors {
        let hits = descriptor.hits_addend.unwrap_or(u64::from(request.hits_addend));
        let taken = take(&call, LimitDescriptor::of(descriptor, &request.domain), hits.max(1)).await?;
        wait_ms = wait_ms.max(taken.retry_after_ms);
        let code = if taken.passes { OK } else { OVER_LIMIT };
        response.overall_code = response.overall_code.max(code);
        response.statuses.push(status(code, taken.limit));
    }
    if let Some(wait_ms) = wait_ms {
        let key = "retry-after".to_owned();
        let value = retry_after_s(wait_ms).to_string();
        response.response_headers_to_add.push(HeaderValue { key, value, raw_value: Vec::new() });
    }
    Ok(response)
}

/// Refuses a request that has too many descriptors or uses unsupported features. This runs before
/// any hits are charged.
fn check(request: &RateLimitRequest) -> Result<(), Problem> {
    if request.descriptors.len() > DESCRIPTORS_MAX {
        return Err(Problem::new(
            Code::TooLarge,
            format!(
                "the Envoy rate limit request is too large: at most \
            {DESCRIPTORS_MAX} descriptors are allowed"
            ),
        ));
    }
    if request.descriptors.iter().any(|descriptor| descriptor.is_negative_hits) {
        return Err(Problem::new(
            Code::MalformedRequest,
            "Envoy's is_negative_hits is not supported: Nethical never \
            refunds requests that a rate limit has counted",
        ));
    }
    if request.descriptors.iter().any(|descriptor| descriptor.limit.is_some()) {
        return Err(Problem::new(
            Code::MalformedRequest,
            "an Envoy rate limit descriptor cannot override its limit: remove its `limit` field, and use `nethical \
             limit set`",
        ));
    }
    Ok(())
}

/// The result of fetching hits from the cluster.
type Fetched = Result<TakeResult, Problem>;

/// The tenant, agent and counter that an Envoy descriptor refers to.
#[derive(Clone)]
struct LimitDescriptor {
    tenant: String,
    agent: String,
    descriptor: String,
    domain: String,
}

impl LimitDescriptor {
    /// Parses a descriptor. If it has no `agent` entry, the whole descriptor is used as the agent
    /// name. If it has no `tenant` entry, hits are charged to the caller's tenant. If the caller
    /// has no tenant either, the request's `domain` is used as the tenant name.
    fn of(descriptor: &RateLimitDescriptor, domain: &str) -> Self {
        let entry =
            |key: &str| descriptor.entries.iter().find(|entry| entry.key == key).map(|entry| entry.value.clone());
        let all: Vec<String> =
            descriptor.entries.iter().map(|entry| format!("{}={}", entry.key, entry.value)).collect();
        let text = all.join(",");
        Self {
            tenant: entry("tenant").unwrap_or_default(),
            agent: entry("agent").unwrap_or_else(|| text.clone()),
            descriptor: text,
            domain: domain.to_owned(),
        }
    }

    fn line(&self) -> Line<'_> {
        Line {
            tenant: &self.tenant,
            agent_id: &self.agent,
            kind: "tool_call",
            name: "rate_limit",
            resource_type: "descriptor",
            resource_id: &self.descriptor,
            ..Line::default()
        }
    }
}

/// Takes `hits` from the cached block of prepaid hits, or fetches a block from the cluster if there
/// is none. Prefetches the next block when the current one runs low.
async fn take(call: &Arc<Call>, counted: LimitDescriptor, hits: u64) -> Result<TakeResult, Problem> {
    let own = call.caller.tenant.as_ref().unwrap_or(&counted.tenant);
    let key = [&call.caller.credential, own, &counted.domain, &counted.agent, &counted.descriptor].map(Clone::clone);
    let counter = call.server.adapters.blocks.counter(key, now());
    if let Some(taken) = counter.take(hits, now()) {
        if taken.runs_low {
            let _ = begin(call, counted, counter, 0);
        }
        return Ok(taken);
    }
    let refuse = || {
        Problem::new(
            Code::Overloaded,
            "too many rate limit requests are waiting for the cluster; retry \
        shortly",
        )
    };
    begin(call, counted, counter, hits).ok_or_else(refuse)?.await.unwrap_or_else(|_| Err(refuse()))
}

/// Spawns a task that fetches a block of prepaid hits. Returns `None` if too many fetches are in
/// flight.
///
/// The task keeps running if the proxy times out before the cluster responds, so the block is
/// available for the proxy's next request.
fn begin(call: &Arc<Call>, counted: LimitDescriptor, counter: Arc<Counter>, hits: u64) -> Option<JoinHandle<Fetched>> {
    let permit = call.server.adapters.blocks.asks.take(&holder_of(&call.caller, None), 1)?;
    let work = fetch(call.clone(), counted, counter, hits);
    Some(call.link.scope.spawn(async move {
        let _permit = permit;
        work.await
    }))
}

/// Requests a block of prepaid hits from the cluster, and takes `hits` from it. If the limit has no
/// capacity for a whole block, requests only `hits`.
async fn fetch(call: Arc<Call>, counted: LimitDescriptor, counter: Arc<Counter>, hits: u64) -> Fetched {
    let _turn = counter.turn.lock().await;
    if let Some(taken) = counter.take(hits, now()).filter(|_| hits > 0) {
        return Ok(taken);
    }
    let mut size = counter.next(hits, now());
    let mut ruled = charge(&call, &counted, size).await;
    if matches!(ruled.ruling, Ruling::No { .. }) && size > hits && hits > 0 {
        size = hits;
        ruled = charge(&call, &counted, size).await;
    }
    let limit = tightest(&ruled.answer);
    match ruled.ruling {
        Ruling::Fault(problem) => Err(problem),
        Ruling::No { retry_after_ms } => Ok(counter.refuse(size, retry_after_ms, limit, now())),
        ruling if ruling.allows() => Ok(counter.grant(size, hits, limit, now())),
        _ => Ok(counter.refuse(size, None, limit, now())),
    }
}

/// Requests a decision that charges `hits` to the descriptor's limits.
async fn charge(call: &Call, counted: &LimitDescriptor, hits: u64) -> EnforcedDecision {
    let own = call.own_tenant().or(Some(&counted.domain));
    let cost = UNITS.map(|unit| Cost::charged(unit, hits)).to_vec();
    let item = counted.line().item(own).map(|action| Action { cost, ..action });
    enforce(call, item, deadline(None), &Capabilities::default()).await
}

/// Returns the enforced limit with the least remaining capacity.
fn tightest(answer: &ItemAnswer) -> Option<QuotaState> {
    let quota = &answer.result.as_ref().ok()?.quota;
    quota.iter().filter(|limit| limit.mode.is_enforce()).min_by_key(|limit| limit.remaining).cloned()
}

fn status(code: i32, limit: Option<QuotaState>) -> DescriptorStatus {
    let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let Some(limit) = limit else { return DescriptorStatus { code, ..DescriptorStatus::default() } };
    let reset =
        (limit.reset_s != RESET_NEVER_S).then_some(Duration { seconds: i64::from(small(limit.reset_s)), nanos: 0 });
    DescriptorStatus {
        code,
        limit_remaining: small(limit.remaining),
        current_limit: Some(RateLimit { requests_per_unit: small(limit.cap), name: limit.limit }),
        duration_until_reset: reset,
    }
}

#[allow(clippy::disallowed_methods, reason = "the HTTP layer expires cached hits in real time")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_hits_and_limit_overrides_are_refused_with_specific_errors() {
        let descriptors = vec![RateLimitDescriptor::default(); 2];
        let mut request = RateLimitRequest { descriptors, ..RateLimitRequest::default() };
        check(&request).expect("ordinary hits");
        request.descriptors[1].is_negative_hits = true;
        let problem = check(&request).expect_err("a refund");
        assert_eq!(problem.code, Code::MalformedRequest);
        assert!(problem.detail.contains("is_negative_hits"), "{problem}");
        request.descriptors[1] = RateLimitDescriptor { limit: Some(()), ..Default::default() };
        assert!(check(&request).expect_err("an override").detail.contains("override"));
    }
}
