//! Problems as RFC 9457 documents. The type is a URN, which depends on no host, or a type that
//! draft-ietf-httpapi-ratelimit-headers registers.

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::call::{Handled, Reply};

/// Default wait for problems of class retry.
const RETRY_AFTER_DEFAULT_MS: u64 = 1_000;

/// Prefix of the registered types.
const REGISTERED: &str = "https://iana.org/assignments/http-problem-types#";

/// Returns the problem type of a code.
fn kind_of(code: Code) -> String {
    match code {
        Code::Overloaded | Code::LeaseUnavailable => format!("{REGISTERED}temporary-reduced-capacity"),
        code => format!("urn:nethical:problem:{code}"),
    }
}

/// Replies with a denial as a problem document of a registered type. It has the fields of both.
pub fn denial(decision: &impl Serialize, kind: &str, status: StatusCode, violated: &[&str]) -> Handled {
    let decision = serde_json::to_value(decision).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let Value::Object(mut fields) = decision else { return Reply::json(&decision) };
    for (name, value) in [
        ("type", Value::from(format!("{REGISTERED}{kind}"))),
        ("title", title(kind).into()),
        ("status", status.as_u16().into()),
        ("violated-policies", violated.into()),
    ] {
        fields.entry(name).or_insert(value);
    }
    Ok(Reply::text("application/problem+json", Value::Object(fields).to_string()))
}

/// A problem document. `code`, `class`, `request_id`, `advice` and `retry_after_ms` extend RFC
/// 9457.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct Document {
    /// `urn:nethical:problem:<code>`, or a registered type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Title: the code in words.
    pub title: String,
    /// HTTP status.
    pub status: u16,
    /// Description of the problem with this request.
    pub detail: String,
    /// Stable error code.
    pub code: Code,
    /// `refused` and `redirect`: it did not happen. `retry`: it did not happen, try again.
    /// `unknown`: it may have happened, ask again under the same id.
    pub class: Class,
    /// Request id to retry with, or to report.
    pub request_id: String,
    /// Advice for the caller.
    pub advice: String,
    /// Time until the next attempt, for problems of class retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The earlier denial that this one repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeat_of: Option<DecisionId>,
    /// With `residency-redirect`: the home that the request is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// With `residency-redirect`: listeners within the home's residency as `http://`, `https://` or
    /// `quic://host:port`, the best ones first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoints: Option<Vec<String>>,
    /// With `residency-redirect`: true if the tenant's other agents should ask there too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub whole_tenant: Option<bool>,
}

impl Document {
    /// Creates the document of a problem.
    pub fn new(problem: &Problem, request_id: &str) -> Self {
        let code = problem.code;
        let redirect = problem.redirect.as_deref();
        let wait = problem.retry_after_ms.or((code.class() == Class::Retry).then_some(RETRY_AFTER_DEFAULT_MS));
        Self {
            kind: kind_of(code),
            title: title(code.as_str()),
            status: code.status(),
            detail: problem.detail.clone(),
            code,
            class: code.class(),
            request_id: request_id.to_owned(),
            advice: code.advice().to_owned(),
            retry_after_ms: wait,
            repeat_of: problem.repeat_of,
            home: redirect.map(|redirect| redirect.home.clone()),
            endpoints: redirect.map(|redirect| redirect.endpoints.clone()),
            whole_tenant: redirect.map(|redirect| redirect.whole_tenant),
        }
    }
}

/// Creates the reply for a problem.
pub fn reply(problem: &Problem, request_id: &str) -> Reply {
    let document = Document::new(problem, request_id);
    let body = serde_json::to_vec(&document).expect("a struct of texts and numbers serialises");
    let status = StatusCode::from_u16(document.status).expect("codes have valid statuses");
    let reply = Reply::text("application/problem+json", body).status(status).retry_after(document.retry_after_ms);
    if problem.code == Code::Unauthenticated { reply.header("www-authenticate", "Bearer") } else { reply }
}

/// Turns a code into a title: `too-large` → `Too large`.
fn title(code: &str) -> String {
    let words = code.replace('-', " ");
    let mut letters = words.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_makes_a_document_and_retry_always_says_when() {
        for code in Code::ALL {
            let document = Document::new(&Problem::new(*code, "d"), "r");
            assert!(StatusCode::from_u16(document.status).is_ok(), "{code}");
            assert_eq!(document.retry_after_ms.is_some(), code.class() == Class::Retry, "{code}");
        }
        let document = Document::new(&Problem::new(Code::TooLarge, "d"), "r");
        assert_eq!((document.kind.as_str(), document.title.as_str()), ("urn:nethical:problem:too-large", "Too large"));
    }
}
