//! Protocols of other systems. Each one asks for the same decisions in its own form.
//!
//! An adapter decodes a request and encodes the answer. It judges nothing: whether an action may
//! pass is said by `nethical_client::ruling` alone.

use nethical_protocol::api::{BodyKind, Route};
use nethical_protocol::error::Problem;

use super::call::Reply;

pub mod authzen;
pub mod envoy;
pub mod ext_mcp;
pub mod forward;
pub mod guardrail;
pub mod hooks;
pub mod legacy;
pub mod opa;

mod grpc;
mod mcp;
mod proxied;
mod ruling;

/// Returns the reply to a request that failed, for clients that would go on after a problem
/// document. `None` for all others.
pub fn refusal(route: &Route, problem: &Problem, request_id: &str) -> Option<Reply> {
    if route.body == BodyKind::Grpc {
        return Some(grpc::refusal(problem));
    }
    hooks::refusal(route.path, problem, request_id)
}

/// Returns a time as in RFC 3339.
fn timestamp(at_ns: u64) -> String {
    jiff::Timestamp::from_nanosecond(i128::from(at_ns)).map_or_else(|_| at_ns.to_string(), |time| time.to_string())
}
