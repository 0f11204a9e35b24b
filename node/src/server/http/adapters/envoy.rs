//! Envoy's services for external authorization and rate limits, version 3, by gRPC. Many gateways
//! speak them as well.

use super::super::endpoint::endpoints;
use super::grpc::unary;

mod check;
mod limit;

endpoints! {
    "adapters";

    /// Decide a request that Envoy holds back.
    EnvoyCheck: POST "/envoy.service.auth.v3.Authorization/Check" Grpc, Decide
        => |call| unary(call, &check::REQUEST, check::check), |_| ();

    /// Count a request against limits.
    EnvoyRateLimit: POST "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit" Grpc, Decide
        => |call| unary(call, &limit::REQUEST, limit::should_rate_limit), |_| ();
}
