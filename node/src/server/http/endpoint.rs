//! Declares routes whose handlers need direct access to the HTTP request: decision requests in
//! their various formats, protocol adapters, streams and health probes. The operations of the
//! administration API are declared in [`nethical_protocol::api`] instead.

use futures::future::BoxFuture;

use nethical_protocol::api::Route;

use super::call::{Call, HandlerResult};

/// A route with its handler.
#[derive(Clone, Copy)]
pub struct Endpoint {
    /// The route's method, path, required permission and documentation.
    pub route: Route,
    /// Handles a request that has passed admission control and the route's permission check.
    pub handler: fn(Call) -> BoxFuture<'static, HandlerResult>,
}

/// Defines a module's `ENDPOINTS` constant. Each declaration consists of a name, a method, a path,
/// a body kind, the required permission (or `Open` for a public route), the handler, and a function
/// that describes the route for OpenAPI.
macro_rules! endpoints {
    ($tag:literal; $(
        $(#[doc = $doc:literal])+
        $name:ident: $method:ident $path:literal $body:ident, $permission:ident => $handler:expr, $describe:expr;
    )+) => {
        /// The routes of this module.
        pub const ENDPOINTS: &[$crate::server::http::endpoint::Endpoint] = &[$($crate::server::http::endpoint::Endpoint {
            route: nethical_protocol::api::Route {
                name: stringify!($name),
                tag: $tag,
                doc: concat!($($doc, "\n"),+),
                method: stringify!($method),
                path: $path,
                permission: nethical_protocol::permission!($permission),
                body: nethical_protocol::api::BodyKind::$body,
                availability: nethical_protocol::api::Availability::NoBarrier,
                describe: $describe,
            },
            handler: |call| {
                let handler: fn(_) -> _ = $handler;
                Box::pin(handler(call))
            },
        }),+];
    };
}
pub(super) use endpoints;
