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
use nethical_protocol::decision::{ItemAnswer, QuotaState};
use nethical_protocol::error::{Code, Problem};

use super::super::super::call::{Call, retry_after_s};
use super::super::grpc::{FLAT, Layout};
use super::super::proxied::FlatAction;
use super::super::ruling::{Capabilities, EnforcedDecision, Ruling, enforce};
use super::messages::{
    DescriptorStatus, HeaderValue, OK, OVER_LIMIT, RateLimit, RateLimitDescriptor, RateLimitRequest, RateLimitResponse,
};
use crate::server::admission::fair_share::holder_key;
use crate::server::http::adapter_state::hit_blocks::{Counter, TakeResult};
use crate::server::submit::deadline;

/// The units in which each hit is charged.
const UNITS: [&str; 2] = ["requests", "hits"];
/// Maximum number of descriptors in one request.
const DESCRIPTORS_MAX: usize = 16;

/// The [`Layout`] that is used to count the fields of a `RateLimitRequest`.
pub static REQUEST_LAYOUT: Layout = Layout(&[(2, &FLAT)]);

/// Counts a request against the limits of each of its descriptors.
pub async fn should_rate_limit(call: Call, request: RateLimitRequest) -> Result<RateLimitResponse, Problem> {
    check_supported(&request)?;
    let call = Arc::new(call);
    let mut response = RateLimitResponse { overall_code: OK, ..RateLimitResponse::default() };
    let mut wait_ms: Option<u64> = None;
    for descriptor in &request.descriptors {
        // The descriptor's number of hits overrides the request's. An unset number is 0, and counts
        // as 1.
        let hits = descriptor.hits_addend.unwrap_or(u64::from(request.hits_addend));
        let result = take_hits(&call, LimitDescriptor::parse(descriptor, &request.domain), hits.max(1)).await?;
        wait_ms = wait_ms.max(result.retry_after_ms);
        let code = if result.is_admitted { OK } else { OVER_LIMIT };
        if !result.is_admitted {
            response.overall_code = OVER_LIMIT;
        }
        response.statuses.push(descriptor_status(code, result.limit));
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
fn check_supported(request: &RateLimitRequest) -> Result<(), Problem> {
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
type FetchResult = Result<TakeResult, Problem>;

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
    fn parse(descriptor: &RateLimitDescriptor, domain: &str) -> Self {
        let entry =
            |key: &str| descriptor.entries.iter().find(|entry| entry.key == key).map(|entry| entry.value.clone());
        let pairs: Vec<String> =
            descriptor.entries.iter().map(|entry| format!("{}={}", entry.key, entry.value)).collect();
        let text = pairs.join(",");
        Self {
            tenant: entry("tenant").unwrap_or_default(),
            agent: entry("agent").unwrap_or_else(|| text.clone()),
            descriptor: text,
            domain: domain.to_owned(),
        }
    }

    fn to_flat_action(&self) -> FlatAction<'_> {
        FlatAction {
            tenant: &self.tenant,
            agent_id: &self.agent,
            kind: "tool_call",
            name: "rate_limit",
            resource_type: "descriptor",
            resource_id: &self.descriptor,
            ..FlatAction::default()
        }
    }
}

/// Takes `hits` from the cached block of prepaid hits, or fetches a block from the cluster if there
/// is none. Prefetches the next block when the current one runs low.
async fn take_hits(call: &Arc<Call>, descriptor: LimitDescriptor, hits: u64) -> Result<TakeResult, Problem> {
    let tenant = call.caller.tenant.as_ref().unwrap_or(&descriptor.tenant);
    let key = [&call.caller.credential, tenant, &descriptor.domain, &descriptor.agent, &descriptor.descriptor]
        .map(Clone::clone);
    let counter = call.server.adapters.hit_counters.counter(key, now());
    if let Some(result) = counter.take(hits, now()) {
        if result.should_prefetch {
            let _ = spawn_fetch(call, descriptor, counter, 0);
        }
        return Ok(result);
    }

    let overloaded = || {
        Problem::new(
            Code::Overloaded,
            "too many rate limit requests are waiting for the cluster; retry \
        shortly",
        )
    };
    let fetch = spawn_fetch(call, descriptor, counter, hits).ok_or_else(overloaded)?;
    fetch.await.unwrap_or_else(|_| Err(overloaded()))
}

/// Spawns a task that fetches a block of prepaid hits. Returns `None` if too many fetches are in
/// flight.
///
/// The task keeps running if the proxy times out before the cluster responds, so the block is
/// available for the proxy's next request.
fn spawn_fetch(
    call: &Arc<Call>,
    descriptor: LimitDescriptor,
    counter: Arc<Counter>,
    hits: u64,
) -> Option<JoinHandle<FetchResult>> {
    let permit = call.server.adapters.hit_counters.fetch_permits.try_acquire(&holder_key(&call.caller, None), 1)?;
    let work = fetch_block(call.clone(), descriptor, counter, hits);
    Some(call.connection_info.scope.spawn(async move {
        let _permit = permit;
        work.await
    }))
}

/// Requests a block of prepaid hits from the cluster, and takes `hits` from it. If the limit has no
/// capacity for a whole block, requests only `hits`. For a prefetch, `hits` is 0.
async fn fetch_block(call: Arc<Call>, descriptor: LimitDescriptor, counter: Arc<Counter>, hits: u64) -> FetchResult {
    let _guard = counter.fetch_lock.lock().await;
    // Another request may have fetched a block while this one waited for the lock.
    if let Some(result) = counter.take(hits, now())
        && hits > 0
    {
        return Ok(result);
    }

    let mut size = counter.next_block_size(hits, now());
    let mut enforced = charge(&call, &descriptor, size).await;
    if matches!(enforced.ruling, Ruling::No { .. }) && size > hits && hits > 0 {
        size = hits;
        enforced = charge(&call, &descriptor, size).await;
    }

    let limit = tightest_limit(&enforced.answer);
    match enforced.ruling {
        Ruling::Fault(problem) => Err(problem),
        Ruling::No { retry_after_ms } => Ok(counter.record_denial(size, retry_after_ms, limit, now())),
        ruling if ruling.allows() => Ok(counter.grant(size, hits, limit, now())),
        _ => Ok(counter.record_denial(size, None, limit, now())),
    }
}

/// Requests a decision that charges `hits` to the descriptor's limits.
async fn charge(call: &Call, descriptor: &LimitDescriptor, hits: u64) -> EnforcedDecision {
    let tenant = call.caller_tenant().or(Some(&descriptor.domain));
    let cost = UNITS.map(|unit| Cost::charged(unit, hits)).to_vec();
    let item = descriptor.to_flat_action().to_item(tenant).map(|action| Action { cost, ..action });
    enforce(call, item, deadline(None), &Capabilities::default()).await
}

/// Returns the enforced limit with the least remaining capacity.
fn tightest_limit(answer: &ItemAnswer) -> Option<QuotaState> {
    let quota = &answer.result.as_ref().ok()?.quota;
    quota.iter().filter(|limit| limit.mode.is_enforce()).min_by_key(|limit| limit.remaining).cloned()
}

fn descriptor_status(code: i32, limit: Option<QuotaState>) -> DescriptorStatus {
    let saturate = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let Some(limit) = limit else { return DescriptorStatus { code, ..DescriptorStatus::default() } };
    let reset = limit.reset_s.map(|reset_s| Duration { seconds: i64::from(saturate(reset_s)), nanos: 0 });
    DescriptorStatus {
        code,
        limit_remaining: saturate(limit.remaining),
        current_limit: Some(RateLimit { requests_per_unit: saturate(limit.cap), name: limit.limit }),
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
        check_supported(&request).expect("ordinary hits");
        request.descriptors[1].is_negative_hits = true;
        let problem = check_supported(&request).expect_err("a refund");
        assert_eq!(problem.code, Code::MalformedRequest);
        assert!(problem.detail.contains("is_negative_hits"), "{problem}");
        request.descriptors[1] = RateLimitDescriptor { limit: Some(()), ..Default::default() };
        assert!(check_supported(&request).expect_err("an override").detail.contains("override"));
    }
}
