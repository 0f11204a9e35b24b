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

use nethical_cluster::api::{ErasedOperation, ErasedResponse};
use nethical_protocol::api::{BodyKind, Operation, RequestParts, RevealEntry, Route, Visitor, visit_operations};
use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::Problem;

use super::adapters::{authzen, envoy, ext_mcp, forward, guardrail, hooks, legacy, opa};
use super::call::{Call, Handled, Reply, Routed};
use super::endpoint::{Endpoint, endpoints};
use super::state::HttpServer;
use super::{audit, console, decide, feed, health, layers, mask, not_found, openapi, session, spreadsheet, tail};
use crate::server::listen::Router;

endpoints! {
    "health";

    /// Get the OpenAPI description of this API.
    Openapi: GET "/openapi.json" None, Open => document,
        |description| { description.json::<nethical_protocol::schema::Object>(200, "The OpenAPI 3.1 document."); };
}

/// All endpoints, in the order in which the API reference lists them.
static ALL: LazyLock<Vec<Endpoint>> = LazyLock::new(|| {
    let adapters = [authzen::ENDPOINTS, opa::ENDPOINTS, forward::ENDPOINTS, guardrail::ENDPOINTS, hooks::ENDPOINTS];
    let grpc = [envoy::ENDPOINTS, ext_mcp::ENDPOINTS];
    let mut all = Endpoints([decide::ENDPOINTS, &adapters.concat(), &grpc.concat(), legacy::ENDPOINTS].concat());
    visit_operations(&mut all);
    [
        &all.0,
        session::ENDPOINTS,
        feed::ENDPOINTS,
        tail::ENDPOINTS,
        spreadsheet::ENDPOINTS,
        audit::ENDPOINTS,
        health::ENDPOINTS,
        ENDPOINTS,
    ]
    .concat()
});

/// A visitor that collects one endpoint per administrative operation.
struct Endpoints(Vec<Endpoint>);

impl Visitor for Endpoints {
    fn visit<O: Operation>(&mut self) {
        self.0.push(Endpoint { route: O::ROUTE, handler: |call| Box::pin(execute(call, Codec::of::<O>())) });
    }
}

/// The parts of [`execute`] that depend on the operation's type. The rest is compiled only once.
struct Codec {
    route: &'static Route,
    decode: fn(RequestParts) -> Result<Box<dyn ErasedOperation>, Problem>,
    encode: fn(&ErasedResponse) -> Handled,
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
async fn execute(mut call: Call, Codec { route, decode, encode }: Codec) -> Handled {
    if matches!(route.body, BodyKind::Json | BodyKind::OptionalJson) {
        call.check_size().and_then(|()| call.check_fields())?;
    }
    let path = call.params.drain(..).map(|(_, value)| value).collect();
    let parts = RequestParts { path, query: call.uri.query().unwrap_or_default().to_owned(), body: call.body };
    let mut response = call.api.call_erased(decode(parts)?).await?;
    if route.name != RevealEntry::ROUTE.name && call.server.cookies.session(&call.headers).is_some() {
        mask::response(&mut *response);
    }
    encode(&response)
}

/// Returns all routes except the gRPC routes.
pub fn all() -> Vec<Route> {
    ALL.iter().map(|endpoint| endpoint.route).filter(|route| route.body != BodyKind::Grpc).collect()
}

async fn document(_: Call) -> Handled {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| openapi::document(&all()).into());
    Ok(Reply::text("application/json", DOCUMENT.clone()))
}

/// Builds a router with the routes that `is_wanted` accepts. Requests for unknown paths or methods
/// receive an RFC 9457 error, like all other failed requests.
pub fn router(server: &Arc<HttpServer>, is_wanted: fn(&Route) -> bool) -> Router {
    let mut router = axum::Router::<()>::new();
    let mut direct = Vec::<Arc<Routed>>::new();
    for Endpoint { route, handler } in ALL.iter().filter(|endpoint| is_wanted(&endpoint.route)) {
        let method = route.method.parse::<Method>().ok().and_then(|method| MethodFilter::try_from(method).ok());
        let routed = Routed::new(server.clone(), route, *handler);
        if route.permission == Some(Permission::Decide) && !route.path.contains('{') {
            direct.push(routed.clone());
        }
        let serve = move |request: Request| layers::serve(routed, request);
        router = router.route(route.path, on(method.expect("routes have ordinary methods"), serve));
    }
    if is_wanted(&console::ROUTE) {
        let routed = Routed::new(server.clone(), &console::ROUTE, |call| console::serve(call).boxed());
        let serve = move |request: Request| layers::serve(routed, request);
        router = console::paths().fold(router, |router, path| router.route(&path, get(serve.clone())));
    }
    let known: Vec<Route> = all().into_iter().filter(is_wanted).collect();
    let unknown = Routed::new(server.clone(), &not_found::ROUTE, move |call: Call| {
        ready(Err(not_found::problem(call.uri.path(), &known))).boxed()
    });
    let fallback = move |request: Request| layers::serve(unknown, request);
    let router = router.fallback(fallback.clone()).method_not_allowed_fallback(fallback);
    // Without `with_state`, axum would rebuild a route's service for every request.
    let router: axum::Router = router.with_state(());
    Arc::new(move |request: Request| dispatch(&direct, &router, request))
}

/// Passes a request to its route. The decision routes in `direct` have fixed paths and bypass axum, which
/// would clone and box a service and its future for every request.
fn dispatch(direct: &[Arc<Routed>], router: &axum::Router, request: Request) -> BoxFuture<'static, Response> {
    let path = request.uri().path();
    let method = request.method().as_str();
    let found = direct.iter().find(|routed| routed.route.path == path && routed.route.method == method);
    match found {
        Some(routed) => layers::serve(routed.clone(), request),
        None => router.clone().oneshot(request).map(|Ok(response)| response).boxed(),
    }
}

/// Returns `true` for the routes that are served on the port for health probes and metrics.
pub fn is_monitoring(route: &Route) -> bool {
    health::ENDPOINTS.iter().any(|endpoint| endpoint.route.name == route.name)
}
