//! Declares routes whose handlers work on the HTTP request itself: decisions in their dialects, other
//! systems' protocols, streams and probes. The operations of the administration API are declared in
//! [`nethical_protocol::api`] instead.

use futures::future::BoxFuture;

use nethical_protocol::api::Route;

use super::call::{Call, Handled};

/// A route with its handler.
#[derive(Clone, Copy)]
pub struct Endpoint {
    /// Method, path, permission and documentation.
    pub route: Route,
    /// Answers an admitted request whose caller has the route's verb.
    pub handler: fn(Call) -> BoxFuture<'static, Handled>,
}

/// Defines the constant `ENDPOINTS` of a module. Each line has a name, method, path, kind of body,
/// verb or `Open`, the handler, and a function that describes the route for OpenAPI.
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
