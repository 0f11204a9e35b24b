//! `GET /.well-known/authzen-configuration`: tells AuthZEN's clients which endpoints there are.

use serde::Serialize;

use super::super::super::call::{Call, Handled, Reply};
use super::evaluation::{CUSTOM, STOP};

#[derive(Serialize)]
struct Metadata {
    policy_decision_point: String,
    access_evaluation_endpoint: String,
    access_evaluations_endpoint: String,
    search_subject_endpoint: String,
    search_resource_endpoint: String,
    search_action_endpoint: String,
    access_request_endpoint: String,
    capabilities: [&'static str; 1],
    supported_obligations: [&'static str; 2],
}

/// Describes this node under the address that the client used.
pub async fn configuration(call: Call) -> Handled {
    let base = base(&call);
    let at = |path: &str| format!("{base}/access/v1/{path}");
    Reply::json(&Metadata {
        access_evaluation_endpoint: at("evaluation"),
        access_evaluations_endpoint: at("evaluations"),
        search_subject_endpoint: at("search/subject"),
        search_resource_endpoint: at("search/resource"),
        search_action_endpoint: at("search/action"),
        access_request_endpoint: at("requests"),
        capabilities: ["urn:openid:authzen:capability:access-request"],
        supported_obligations: [CUSTOM, STOP],
        policy_decision_point: base,
    })
}

/// Returns the address under which the client reached this node. A proxy that terminates TLS says
/// so in `X-Forwarded-Proto`.
pub fn base(call: &Call) -> String {
    let scheme = if call.link.has_tls || call.header("x-forwarded-proto") == Some("https") { "https" } else { "http" };
    // HTTP/2 has the name in the address.
    let host = call.header("host").or_else(|| call.uri.authority().map(|authority| authority.as_str()));
    format!("{scheme}://{}", host.unwrap_or("localhost"))
}
