//! Converts HTTP requests into actions, so that a proxy can have them authorized before it forwards
//! them.
//!
//! The HTTP method becomes the action name and the path becomes the resource, as in gateways that
//! use AuthZEN. A request that calls a tool is decided as a call to that tool, but it must also be
//! allowed as an ordinary HTTP request. Otherwise, a client could disguise any request as a call to
//! a benign tool.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use nethical_client::request::{decode_for, id};
use nethical_client::ruling::{Capabilities, Ruling, fulfils};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::request::{Strictness, TENANT_DEFAULT};

use super::super::call::Call;
use super::ruling::{EnforcedDecision, enforce};
use crate::server::submit::{self, Item};

/// The default agent name for requests that do not specify one.
pub const UNNAMED: &str = "unnamed";

/// An action in the flat format that `POST /v1/decisions` accepts. Empty optional fields are not
/// serialized.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Line<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    pub request_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub tenant: &'a str,
    pub agent_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub session: &'a str,
    pub kind: &'a str,
    pub name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub resource_type: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub resource_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args: Option<&'a RawValue>,
}

impl Line<'_> {
    /// Validates the fields and converts them into an action. `own` is the caller's tenant, which
    /// is used if `tenant` is empty.
    pub fn item(&self, own: Option<&str>) -> Item {
        let text = serde_json::to_string(self).expect("texts and JSON serialise");
        decode_for(&text, Strictness::Native, Some(own.unwrap_or(TENANT_DEFAULT))).item
    }
}

/// An HTTP request that a proxy wants authorized.
pub struct ProxiedRequest<'a> {
    pub method: &'a str,
    pub host: &'a str,
    /// The path and query.
    pub target: &'a str,
    /// The action fields that identify the sender, such as the tenant, agent and session.
    pub from: Line<'a>,
}

impl ProxiedRequest<'_> {
    /// Requests a decision for this request, or for `tool` if the request calls a tool. If the
    /// decision requires approval, a retry of the same request is allowed once a person has
    /// approved it.
    pub async fn authorize(&self, call: &Call, tool: Option<Line<'_>>, deadline: Duration) -> EnforcedDecision {
        let own = call.own_tenant();
        let can = Capabilities::default();
        let decide = |item| enforce(call, item, deadline, &can);
        let Some(tool) = tool else { return decide(self.item(own)).await };
        let plain = self.item(own);
        let answer = call.api.dry_run(vec![plain.clone()], deadline).await.remove(0);
        match answer.result {
            Ok(dry_run) if dry_run.would_allow && fulfils(&dry_run.obligations, &can) => decide(tool.item(own)).await,
            Ok(_) => {
                let ruled = decide(plain).await;
                if ruled.ruling.allows() { decide(tool.item(own)).await } else { ruled }
            }
            Err(problem) => {
                let text = problem.to_string();
                let answer = ItemAnswer { request_id: answer.request_id, result: Err(problem.clone()) };
                EnforcedDecision { answer, ruling: Ruling::Fault(problem), text }
            }
        }
    }

    fn item(&self, own: Option<&str>) -> Item {
        #[derive(Serialize)]
        struct Rest<'a> {
            host: &'a str,
            #[serde(skip_serializing_if = "str::is_empty")]
            query: &'a str,
        }
        let (path, query) = self.target.split_once('?').unwrap_or((self.target, ""));
        let path = &plain_path(path).map_err(|problem| submit::refuse(id::mint(), problem))?;
        let args = to_raw_value(&Rest { host: self.host, query }).expect("texts serialise");
        let kind = "tool_call";
        let resource_type = "route";
        let line = Line { kind, name: self.method, resource_type, resource_id: path, args: Some(&args), ..self.from };
        line.item(own)
    }
}

/// Normalizes a path the way servers do: removes the scheme and host, decodes percent-escapes and
/// collapses repeated slashes.
///
/// # Errors
/// Returns `malformed-request` if the path contains `#` or a `.` or `..` segment, because servers
/// interpret these differently.
fn plain_path(given: &str) -> Result<String, Problem> {
    let behind_scheme = given.split_once("://").filter(|_| !given.starts_with('/'));
    let path = behind_scheme.map_or(given, |(_, rest)| rest.find('/').map_or("/", |at| &rest[at..]));
    let mut bytes: Vec<u8> = percent_decode_str(path).collect();
    bytes.dedup_by(|next, last| *next == b'/' && *last == b'/');
    let path = String::from_utf8_lossy(&bytes).into_owned();
    match given.contains('#') || path.split(['/', '\\', ';']).any(|part| part == "." || part == "..") {
        true => Err(Problem::new(
            Code::MalformedRequest,
            "the path of the proxied request must not contain `#` or the \
            segments `.` and `..`",
        )),
        false => Ok(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_are_normalized_and_ambiguous_paths_are_refused() {
        for given in ["/admin/x", "//admin///x", "/%61dmin%2Fx", "https://shop/admin/x"] {
            assert_eq!(plain_path(given).as_deref(), Ok("/admin/x"), "{given}");
        }
        assert_eq!(plain_path("/a.b/5%/%aé%").as_deref(), Ok("/a.b/5%/%aé%"));
        for given in ["/open/../admin", "/open/%2e%2E/admin", "/./admin", "/open/..;/admin", "/admin#"] {
            assert!(plain_path(given).is_err(), "{given}");
        }
    }
}
