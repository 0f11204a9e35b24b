//! Routes for liveness, readiness, health and metrics.
//!
//! Health means progress, not role (ARCHITECTURE 19): a node is healthy if it can decide now, as
//! leader or not.

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use nethical_protocol::api::Route;
use nethical_protocol::api::openapi::Description;
use nethical_protocol::status::ReadyCheck;

use super::call::{Call, Handled, Reply};
use super::endpoint::endpoints;
use crate::telemetry;

endpoints! {
    "health";

    /// Check that the process runs.
    Live: GET "/livez" None, Open => live,
        |description| { description.json::<Live>(200, "Alive."); };

    /// Check that the node would decide now. `?verbose` names each check.
    Ready: GET "/readyz" None, Open => ready, describe_readiness;

    /// Check both, for load balancers.
    Health: GET "/health" None, Open => health,
        |description| { description.json::<Health>(200, "Healthy.").json::<Health>(503, "Unhealthy."); };

    /// The same as `/livez`.
    HealthLive: GET "/health/live" None, Open => live,
        |description| { description.json::<Live>(200, "Alive."); };

    /// The same as `/readyz`.
    HealthReady: GET "/health/ready" None, Open => ready, describe_readiness;

    /// The same as `/readyz`.
    HealthStartup: GET "/health/startup" None, Open => ready, describe_readiness;

    /// Get metrics in Prometheus' text format.
    Metrics: GET "/metrics" None, Open => metrics,
        |description| { description.text(200, "The metrics."); };
}

fn describe_readiness(description: &mut Description) {
    description.query::<ReadyQuery>().json::<Readiness>(200, "Ready.");
    description.json::<Readiness>(503, "Not ready; the failing checks are named.");
}

#[derive(Deserialize, ToSchema)]
struct ReadyQuery {
    /// Lists all checks, not only the failing ones.
    verbose: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Readiness {
    /// `ready` or `not-ready`.
    status: &'static str,
    ready: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    checks: Vec<ReadyCheck>,
}

#[derive(Serialize, ToSchema)]
struct Health {
    /// `healthy` or `unhealthy`.
    status: &'static str,
    ready: bool,
    version: &'static str,
    failing: Vec<ReadyCheck>,
}

#[derive(Serialize, ToSchema)]
struct Live {
    status: &'static str,
}

/// `GET /livez`: the process is running.
pub async fn live(_call: Call) -> Handled {
    Reply::json(&Live { status: "alive" })
}

/// `GET /readyz`: 200 if an action would be decided now, else 503 with the failing checks.
/// `?verbose` lists all checks.
pub async fn ready(call: Call) -> Handled {
    let query: ReadyQuery = call.query()?;
    let checks = call.api.service.ready();
    let ready = checks.iter().all(|check| check.ok);
    let verbose = query.verbose.is_some_and(|value| value != "false" && value != "0");
    let checks = checks.into_iter().filter(|check| verbose || !check.ok).collect();
    let status = if ready { "ready" } else { "not-ready" };
    Ok(Reply::json(&Readiness { status, ready, checks })?.status(status_code(ready)))
}

/// `GET /health`: for load balancers and people.
pub async fn health(call: Call) -> Handled {
    let failing: Vec<ReadyCheck> = call.api.service.ready().into_iter().filter(|check| !check.ok).collect();
    let ready = failing.is_empty();
    let status = if ready { "healthy" } else { "unhealthy" };
    let body = Health { status, ready, version: env!("CARGO_PKG_VERSION"), failing };
    Ok(Reply::json(&body)?.status(status_code(ready)))
}

/// `GET /metrics`
pub async fn metrics(_call: Call) -> Handled {
    Ok(Reply::text("text/plain; version=0.0.4; charset=utf-8", telemetry::render()))
}

/// True for the routes that orchestrators and load balancers ask. No ban or rate limit stops
/// them, because a failed probe would take the node out of service.
pub fn is_probe(route: &Route) -> bool {
    ["/livez", "/readyz", "/health"].iter().any(|path| route.path.starts_with(path))
}

fn status_code(ready: bool) -> StatusCode {
    if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}
