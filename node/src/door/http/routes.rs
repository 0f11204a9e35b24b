//! The table of all routes. The router, the access check and the test of `openapi.json` use it.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{AUTHORIZATION, HeaderValue};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::future::OptionFuture;

use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, Verb};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::POLICY_BYTES_MAX;

use super::adapters::{authzen, forward, guardrail, opa};
use super::call::{Call, Handled, Takes, correlation_of, lost};
use super::decide::DOOR;
use super::{
    Door, Peer, adapters, admin, aggregates, approvals, audit, decide, groups, health, keys, members, policy, problem,
    tail, who,
};
use crate::door::budget::holder_of;
use crate::door::scoped::{Place, Scoped};
use crate::door::submit;
use crate::telemetry::{metrics, traces};

type Handler = fn(Call) -> BoxFuture<'static, Handled>;

/// A route.
pub struct Route {
    /// HTTP method.
    pub method: Method,
    /// Path, with parameters in braces.
    pub path: &'static str,
    /// Verb that a caller's role must have. `None` if it is open to everybody.
    pub verb: Option<Verb>,
    /// Body that the route accepts.
    pub takes: Takes,
    handler: Handler,
}

impl Route {
    /// True for the routes that orchestrators and monitoring ask.
    pub fn is_probe(&self) -> bool {
        ["/livez", "/readyz", "/health", "/metrics"].iter().any(|path| self.path.starts_with(path))
    }
}

macro_rules! verb {
    (Open) => {
        None
    };
    ($verb:ident) => {
        Some(Verb::$verb)
    };
}

macro_rules! table {
    ($($method:ident $path:literal $access:ident $takes:expr => $handler:path;)*) => {
        /// All routes.
        pub const TABLE: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            verb: verb!($access),
            takes: $takes,
            handler: |call| $handler(call).boxed(),
        }),*];
    };
}

table! {
    POST   "/v1/decisions"                             Decide  Takes::Json    => decide::one;
    POST   "/v1/decisions:batch"                       Decide  Takes::Json    => decide::batch;
    POST   "/v1/decisions/{decision_id}/outcome"       Vouch   Takes::Json    => decide::outcome;
    POST   "/v1/observations"                          Decide  Takes::Json    => decide::observation;
    POST   "/access/v1/evaluation"                     Decide  Takes::AuthZen => authzen::evaluation;
    POST   "/access/v1/evaluations"                    Decide  Takes::AuthZen => authzen::evaluations;
    POST   "/access/v1/search/subject"                 Decide  Takes::AuthZen => authzen::search::subject;
    POST   "/access/v1/search/resource"                Decide  Takes::AuthZen => authzen::search::resource;
    POST   "/access/v1/search/action"                  Decide  Takes::AuthZen => authzen::search::action;
    POST   "/access/v1/requests"                       Decide  Takes::AuthZen => authzen::requests::create;
    GET    "/access/v1/requests/{decision_id}"         Decide  Takes::Nothing => authzen::requests::status;
    GET    "/.well-known/authzen-configuration"        Open    Takes::Nothing => authzen::discovery::configuration;
    POST   "/v1/data/{*path}"                          Decide  Takes::Json    => opa::evaluate;
    POST   "/v1/batch/data/{*path}"                    Decide  Takes::Json    => opa::evaluate_many;
    GET    "/auth"                                     Decide  Takes::Nothing => forward::auth;
    POST   "/request"                                  Decide  Takes::Json    => guardrail::request;
    POST   "/response"                                 Decide  Takes::Json    => guardrail::response;
    POST   "/process_action"                           Decide  Takes::Json    => adapters::legacy::process_action;
    POST   "/evaluate"                                 Decide  Takes::Json    => adapters::legacy::process_action;
    POST   "/hooks/claude-code"                        Decide  Takes::Json    => adapters::hooks::claude_code;
    POST   "/hooks/codex"                              Decide  Takes::Json    => adapters::hooks::codex;
    POST   "/hooks/copilot"                            Decide  Takes::Json    => adapters::hooks::copilot;
    POST   "/hooks/gemini"                             Decide  Takes::Json    => adapters::hooks::gemini;
    GET    "/v1/tenants"                               Read    Takes::Nothing => admin::tenants;
    PUT    "/v1/tenants/{tenant}"                      Operate Takes::Json    => admin::put_tenant;
    DELETE "/v1/tenants/{tenant}"                      Operate Takes::Json    => admin::delete_tenant;
    GET    "/v1/limits"                                Read    Takes::Nothing => admin::limits;
    PUT    "/v1/limits"                                Manage  Takes::Json    => admin::put_limit;
    DELETE "/v1/limits/{tenant}/{id}"                  Manage  Takes::Nothing => admin::remove_limit;
    GET    "/v1/limits/usage"                          Read    Takes::Nothing => admin::limit_usage;
    GET    "/v1/policy"                                Read    Takes::Nothing => policy::active;
    PUT    "/v1/policy"                                Operate Takes::Text(POLICY_BYTES_MAX) => policy::put;
    POST   "/v1/policy/rollback"                       Operate Takes::Nothing => policy::rollback;
    PUT    "/v1/policy/shadow"                         Operate Takes::Json    => policy::shadow;
    POST   "/v1/policy/replay"                         Read    Takes::Text(POLICY_BYTES_MAX) => policy::replay;
    GET    "/v1/policy/explain/{decision_id}"          Read    Takes::Nothing => policy::explain;
    GET    "/v1/policies"                              Read    Takes::Nothing => policy::list;
    POST   "/v1/policies"                              Operate Takes::Text(POLICY_BYTES_MAX) => policy::store;
    GET    "/v1/policies/{digest}"                     Read    Takes::Nothing => policy::kept;
    DELETE "/v1/policies/{digest}"                     Operate Takes::Nothing => policy::remove;
    POST   "/v1/policies/{digest}/activate"            Operate Takes::Nothing => policy::activate;
    GET    "/v1/approvals"                             Read    Takes::Nothing => approvals::list;
    GET    "/v1/approvals/{decision_id}"               Read    Takes::Nothing => approvals::one;
    POST   "/v1/approvals/{decision_id}/approve"       Approve Takes::Json    => approvals::approve;
    POST   "/v1/approvals/{decision_id}/deny"          Approve Takes::Json    => approvals::deny;
    POST   "/v1/holds"                                 Hold    Takes::Json    => admin::place_hold;
    DELETE "/v1/holds"                                 Hold    Takes::Json    => admin::lift_hold;
    GET    "/v1/holds"                                 Read    Takes::Nothing => admin::holds;
    GET    "/v1/quarantine-rules"                      Read    Takes::Nothing => admin::quarantine_rules;
    PUT    "/v1/quarantine-rules"                      Manage  Takes::Json    => admin::put_quarantine_rules;
    GET    "/v1/alarms"                                Read    Takes::Nothing => admin::alarms;
    GET    "/v1/risk/shadow"                           Read    Takes::Nothing => admin::scores;
    GET    "/v1/drift"                                 Read    Takes::Nothing => admin::drift;
    GET    "/v1/agents"                                Read    Takes::Nothing => admin::agents;
    GET    "/v1/agents/{tenant}/{agent}"               Read    Takes::Nothing => admin::agent;
    POST   "/v1/agents/{tenant}/{agent}/quarantine"    Hold    Takes::Json    => admin::quarantine;
    POST   "/v1/agents/{tenant}/{agent}/release"       Hold    Takes::Json    => admin::release;
    POST   "/v1/aggregates"                            Read    Takes::Json    => aggregates::export;
    GET    "/v1/audit/entries"                         Read    Takes::Nothing => audit::entries;
    GET    "/v1/refusals"                              Read    Takes::Nothing => audit::refusals;
    GET    "/v1/audit/tail"                            Read    Takes::Socket  => tail::tail;
    GET    "/v1/audit/receipts/{decision_id}"          Read    Takes::Nothing => audit::receipt;
    POST   "/v1/audit/erasures"                        Operate Takes::Json    => audit::erase;
    GET    "/v1/audit/erasures"                        Read    Takes::Nothing => audit::erasures;
    GET    "/v1/audit/erasures/{id}"                   Read    Takes::Nothing => audit::erasure;
    POST   "/v1/audit/legal-holds"                     Operate Takes::Json    => audit::set_legal_hold;
    GET    "/v1/audit/legal-holds"                     Read    Takes::Nothing => audit::legal_holds;
    GET    "/v1/audit/legal-holds/{id}"                Read    Takes::Nothing => audit::legal_hold;
    DELETE "/v1/audit/legal-holds/{id}"                Operate Takes::Json    => audit::lift_legal_hold;
    GET    "/v1/audit/retention"                       Read    Takes::Nothing => audit::retention;
    GET    "/v1/audit/checkpoint/{group}"              Read    Takes::Nothing => audit::checkpoint;
    GET    "/v1/audit/raw/{group}"                     Read    Takes::Nothing => audit::raw_leaves;
    GET    "/v1/audit/keys"                            Read    Takes::Nothing => audit::verifier_keys;
    POST   "/v1/audit/keys/rotate"                     Operate Takes::Json    => audit::rotate_keys;
    GET    "/v1/audit/fsck"                            Read    Takes::Nothing => audit::fsck;
    POST   "/v1/audit/fsck"                            Operate Takes::Nothing => audit::begin_fsck;
    GET    "/v1/audit/tiers"                           Read    Takes::Nothing => audit::tiers;
    GET    "/v1/audit/cold"                            Read    Takes::Nothing => audit::cold_files;
    POST   "/v1/audit/cold/{group}/{first}/key"        Operate Takes::Nothing => audit::cold_key;
    GET    "/log/{group}/checkpoint"                   Open    Takes::Nothing => audit::log_checkpoint;
    GET    "/log/{group}/tile/{*path}"                 Open    Takes::Nothing => audit::log_tile;
    GET    "/v1/keys"                                  Manage  Takes::Nothing => keys::list;
    POST   "/v1/keys"                                  Manage  Takes::Json    => keys::create;
    POST   "/v1/keys/{id}/rotate"                      Manage  Takes::Json    => keys::rotate;
    DELETE "/v1/keys/{id}"                             Manage  Takes::Nothing => keys::revoke;
    GET    "/v1/whoami"                                Open    Takes::Nothing => keys::whoami;
    GET    "/v1/login"                                 Open    Takes::Nothing => keys::login;
    GET    "/v1/issuers"                               Operate Takes::Nothing => keys::issuers;
    PUT    "/v1/issuers/{name}"                        Operate Takes::Json    => keys::put_issuer;
    DELETE "/v1/issuers/{name}"                        Operate Takes::Nothing => keys::remove_issuer;
    GET    "/v1/members"                               Read    Takes::Nothing => members::list;
    POST   "/v1/members"                               Operate Takes::Json    => members::invite;
    POST   "/v1/members/{node}/drain"                  Operate Takes::Json    => members::drain;
    POST   "/v1/members/{node}/undrain"                Operate Takes::Json    => members::undrain;
    POST   "/v1/members/{node}/leave"                  Operate Takes::Json    => members::leave;
    POST   "/v1/members/{node}/forget"                 Operate Takes::Json    => members::forget;
    POST   "/v1/members/{node}/replace"                Operate Takes::Json    => members::replace;
    POST   "/v1/members/{node}/restart-task"           Operate Takes::Json    => members::restart_task;
    GET    "/v1/tasks"                                 Read    Takes::Nothing => members::tasks;
    GET    "/v1/groups"                                Read    Takes::Nothing => groups::list;
    POST   "/v1/groups/{group}/move"                   Operate Takes::Json    => groups::move_one;
    POST   "/v1/groups/{group}/cancel"                 Operate Takes::Json    => groups::cancel;
    POST   "/v1/groups/{group}/release"                Operate Takes::Json    => groups::release;
    GET    "/v1/status"                                Read    Takes::Nothing => health::status;
    GET    "/v1/sla"                                   Read    Takes::Nothing => health::sla;
    GET    "/livez"                                    Open    Takes::Nothing => health::live;
    GET    "/readyz"                                   Open    Takes::Nothing => health::ready;
    GET    "/health"                                   Open    Takes::Nothing => health::health;
    GET    "/health/live"                              Open    Takes::Nothing => health::live;
    GET    "/health/ready"                             Open    Takes::Nothing => health::ready;
    GET    "/health/startup"                           Open    Takes::Nothing => health::ready;
    GET    "/metrics"                                  Open    Takes::Nothing => health::metrics;
    GET    "/openapi.json"                             Open    Takes::Nothing => health::openapi;
}

/// Headers of every answer that has no other value for them. Nothing here is meant for a page of
/// others, a frame or a cache.
const SAFE: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("content-security-policy", "default-src 'none'; frame-ancestors 'none'"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Returns a router of the wanted routes. Unknown paths and methods are answered with problems too.
pub fn router(door: Door, is_wanted: fn(&Route) -> bool) -> Router {
    let mut router = Router::new();
    for route in TABLE.iter().filter(|route| is_wanted(route)) {
        router = router.route(route.path, method_router(route, door.clone()));
    }
    let wanted = move || TABLE.iter().filter(move |route| is_wanted(route));
    router
        .method_not_allowed_fallback(move |request: Request| async move {
            let methods = wanted().map(|route| (route.method.as_str(), route.path));
            refuse(&request, lost::method(request.uri().path(), methods))
        })
        .fallback(move |request: Request| async move {
            refuse(&request, lost::path(request.uri().path(), wanted().map(|route| route.path)))
        })
}

fn method_router(route: &'static Route, door: Door) -> MethodRouter {
    let filter = MethodFilter::try_from(route.method.clone()).expect("the table has ordinary methods");
    let door = Arc::new(door);
    on(filter, move |request: Request| run(route, Door::clone(&door), request))
}

fn refuse(request: &Request, problem: Problem) -> Response {
    finish("", correlation_of(request.headers()), Err(problem))
}

async fn run(route: &'static Route, door: Door, request: Request) -> Response {
    if who::shuns(&door, &request) {
        return std::future::pending().await;
    }
    let correlation = correlation_of(request.headers());
    let (bans, peer) = (door.options.bans.clone(), request.extensions().get::<Peer>().copied());
    let shows_credential = request.headers().contains_key(AUTHORIZATION);
    let address = peer.map(|peer| peer.address.ip());
    let place = Place {
        route: (route.method.as_str(), route.path),
        address,
        span: traces::parent_in(request.headers()),
        rates: door.options.rates.clone(),
    };
    let mut admitted = who::admit(&door, &request, route.verb);
    if admitted.as_ref().is_err_and(|problem| problem.code == Code::NotReady) {
        // The issuer of a token is new, or has just changed its keys.
        let shown = who::shown(&request).ok().flatten().unwrap_or_default().to_owned();
        let _ = door.governor.identify_soon(&Proof::Key(shown)).await;
        admitted = who::admit(&door, &request, route.verb);
    }
    let (governor, outcome) = match admitted {
        Ok(caller) => {
            let governor = Scoped::at(&door.governor, caller.clone(), place);
            let door = Door { governor: governor.clone(), ..door };
            (governor, handle(route, door, caller, correlation.clone(), request).await)
        }
        Err(problem) => {
            let caller = who::caller(&door, &request).unwrap_or_else(|_| Caller::public());
            (Scoped::at(&door.governor, Arc::new(caller), place), Err(problem))
        }
    };
    if let Some(address) = address {
        let outcome = outcome.as_ref().map(|_| ()).map_err(|problem| problem.code);
        bans.judge(address, shows_credential, outcome);
    }
    if let Err(problem) = &outcome {
        submit::trace(&governor, DOOR, problem, &correlation);
    }
    finish(route.path, correlation, outcome)
}

async fn handle(
    route: &'static Route,
    door: Door,
    caller: Arc<Caller>,
    correlation: String,
    request: Request,
) -> Handled {
    let (reads, holder) = (door.reads.clone(), holder_of(&caller, None));
    let rates = door.options.rates.clone().filter(|_| caller.tenant.is_some());
    let call = Call::read(door, caller, correlation, route, request).await?;
    // A tail has a place of its own, which it keeps for longer.
    if route.verb != Some(Verb::Read) || route.takes == Takes::Socket {
        return (route.handler)(call).await;
    }
    // A reader that is slowed holds no place while it waits.
    let turn = async {
        let open = OptionFuture::from(rates.as_ref().map(|rates| rates.read(&holder))).await;
        (open, reads.wait(&holder, 1).await)
    };
    let crowded = |_| Problem::new(Code::Overloaded, "too many questions wait at this node").retry_after_ms(1_000);
    let _turn = tokio::time::timeout(super::READ_WAIT, turn).await.map_err(crowded)?;
    (route.handler)(call).await
}

/// Turns a handler's result into a response. Adds X-Request-ID unless the handler has set it.
fn finish(path: &str, correlation: String, outcome: Handled) -> Response {
    let mut response = outcome
        .unwrap_or_else(|refusal| {
            metrics::count_problem(refusal.code);
            adapters::refusal(path, &refusal, &correlation).unwrap_or_else(|| problem::reply(&refusal, &correlation))
        })
        .into_response();
    let headers = response.headers_mut();
    if let (false, Ok(value)) = (headers.contains_key("x-request-id"), correlation.parse()) {
        headers.insert("x-request-id", value);
    }
    for (name, value) in SAFE {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
