//! Builds the router from the declarations of all operations and endpoints.

use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{MethodFilter, get, on};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tower::ServiceExt;

use nethical_cluster::runtime::api::{ErasedOperation, ErasedResponse, Freshness, Served};
use nethical_protocol::api::{
    BodyKind, Operation, RequestParts, RevealEntry, Route, STALE_HEADER, Visitor, visit_operations,
};
use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::Problem;

use super::adapters::{authzen, envoy, ext_mcp, forward, guardrail, hooks, legacy, opa};
use super::call::{BoundRoute, Call, HandlerResult, Reply};
use super::endpoint::{Endpoint, endpoints};
use super::state::HttpServer;
use super::{audit, console, csv_export, decide, feed, health, layers, mask, not_found, openapi, session, tail};
use crate::server::listen::Router;

endpoints! {
    "health";

    /// Get the OpenAPI description of this API.
    Openapi: GET "/openapi.json" None, Open => document,
        |description| { description.json::<nethical_protocol::schema::Object>(200, "The OpenAPI 3.1 document."); };
}

/// All endpoints, in the order in which the API reference lists them.
static ALL_ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(|| {
    let adapters = [authzen::ENDPOINTS, opa::ENDPOINTS, forward::ENDPOINTS, guardrail::ENDPOINTS, hooks::ENDPOINTS];
    let grpc = [envoy::ENDPOINTS, ext_mcp::ENDPOINTS];
    let mut all =
        EndpointCollector([decide::ENDPOINTS, &adapters.concat(), &grpc.concat(), legacy::ENDPOINTS].concat());
    visit_operations(&mut all);
    [
        &all.0,
        session::ENDPOINTS,
        feed::ENDPOINTS,
        tail::ENDPOINTS,
        csv_export::ENDPOINTS,
        audit::ENDPOINTS,
        health::ENDPOINTS,
        ENDPOINTS,
    ]
    .concat()
});

/// A visitor that collects one endpoint per administrative operation.
struct EndpointCollector(Vec<Endpoint>);

impl Visitor for EndpointCollector {
    fn visit<O: Operation>(&mut self) {
        self.0.push(Endpoint { route: O::ROUTE, handler: |call| Box::pin(execute(call, Codec::of::<O>())) });
    }
}

/// The parts of [`execute`] that depend on the operation's type. The rest is compiled only once.
struct Codec {
    route: &'static Route,
    decode: fn(RequestParts) -> Result<Box<dyn ErasedOperation>, Problem>,
    encode: fn(&ErasedResponse) -> HandlerResult,
}

impl Codec {
    fn of<O: Operation>() -> Self {
        Self {
            route: &O::ROUTE,
            decode: |parts| Ok(Box::new(O::decode(parts)?)),
            encode: |response| {
                let response: &O::Response =
                    response.downcast_ref().expect("an operation returns its own response type");
                Ok(Reply::json(response)?.status(StatusCode::from_u16(O::status(response)).unwrap_or_default()))
            },
        }
    }
}

/// Decodes an administrative operation, authorizes and executes it, and encodes the response.
async fn execute(mut call: Call, Codec { route, decode, encode }: Codec) -> HandlerResult {
    if matches!(route.body, BodyKind::Json | BodyKind::OptionalJson) {
        call.check_size().and_then(|()| call.check_fields())?;
    }
    let path = call.params.drain(..).map(|(_, value)| value).collect();
    let parts = RequestParts { path, query: call.uri.query().unwrap_or_default().to_owned(), body: call.body };
    let Served { mut response, freshness } = call.api.call_erased(decode(parts)?).await?;
    if route.name != RevealEntry::ROUTE.name && call.server.session(&call.headers).is_some() {
        mask::response(&mut *response);
    }

    let reply = encode(&response)?;
    match freshness {
        Freshness::Current => Ok(reply),
        Freshness::PossiblyStale => Ok(reply.header(STALE_HEADER, "true")),
    }
}

/// Returns all routes except the gRPC routes.
pub fn all() -> Vec<Route> {
    ALL_ENDPOINTS.iter().map(|endpoint| endpoint.route).filter(|route| route.body != BodyKind::Grpc).collect()
}

async fn document(_: Call) -> HandlerResult {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| openapi::document(&all()).into());
    Ok(Reply::text("application/json", DOCUMENT.clone()))
}

/// Builds a router with the routes that `is_included` accepts. Requests for unknown paths or
/// methods receive an RFC 9457 error, like all other failed requests.
pub fn router(server: &Arc<HttpServer>, is_included: fn(&Route) -> bool) -> Router {
    let mut router = axum::Router::<()>::new();
    let mut fast_routes = Vec::<Arc<BoundRoute>>::new();
    for Endpoint { route, handler } in ALL_ENDPOINTS.iter().filter(|endpoint| is_included(&endpoint.route)) {
        let method = route.method.parse::<Method>().ok().and_then(|method| MethodFilter::try_from(method).ok());
        let bound_route = BoundRoute::new(server.clone(), route, *handler);
        if route.permission == Some(Permission::Decide) && !route.path.contains('{') {
            fast_routes.push(bound_route.clone());
        }
        let serve = move |request: Request| layers::serve(bound_route, request);
        router = router.route(route.path, on(method.expect("routes have ordinary methods"), serve));
    }
    if is_included(&console::ROUTE) {
        let bound_route = BoundRoute::new(server.clone(), &console::ROUTE, |call| console::serve(call).boxed());
        let serve = move |request: Request| layers::serve(bound_route, request);
        router = console::paths().fold(router, |router, path| router.route(&path, get(serve.clone())));
    }
    let known: Vec<Route> = all().into_iter().filter(is_included).collect();
    let fallback_route = BoundRoute::new(server.clone(), &not_found::ROUTE, move |call: Call| {
        ready(Err(not_found::problem(call.uri.path(), &known))).boxed()
    });
    let fallback = move |request: Request| layers::serve(fallback_route, request);
    let router = router.fallback(fallback.clone()).method_not_allowed_fallback(fallback);
    // Without `with_state`, axum would rebuild a route's service for every request.
    let router: axum::Router = router.with_state(());
    Arc::new(move |request: Request| dispatch(&fast_routes, &router, request))
}

/// Passes a request to its route. The decision routes in `fast_routes` have fixed paths and bypass
/// axum, which would clone and box a service and its future for every request.
fn dispatch(fast_routes: &[Arc<BoundRoute>], router: &axum::Router, request: Request) -> BoxFuture<'static, Response> {
    let path = request.uri().path();
    let method = request.method().as_str();
    let matching =
        fast_routes.iter().find(|bound_route| bound_route.route.path == path && bound_route.route.method == method);
    match matching {
        Some(bound_route) => layers::serve(bound_route.clone(), request),
        None => router.clone().oneshot(request).map(|Ok(response)| response).boxed(),
    }
}

/// Returns `true` for the routes that are served on the port for health probes and metrics.
pub fn is_monitoring(route: &Route) -> bool {
    health::ENDPOINTS.iter().any(|endpoint| endpoint.route.name == route.name)
}
