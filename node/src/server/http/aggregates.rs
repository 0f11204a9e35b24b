//! The route for aggregates of decisions. The service decides, charges and counts.
//!
//! A denied export always has the status of its verdict, because there are no numbers to return.

use serde::Deserialize;
use utoipa::ToSchema;

use nethical_client::request::id;
use nethical_protocol::api::{check_bytes, check_name};
use nethical_protocol::control::caller::Verb;
use nethical_protocol::decision::Decision;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::limits::REQUEST_ID_BYTES_MAX;
use nethical_protocol::settings::privacy::{AggregateBy, AggregateQuery, AggregateResult, AggregateView};

use super::answer;
use super::call::{Call, Handled, Reply};
use super::endpoint::endpoints;

endpoints! {
    "audit";

    /// Count a tenant's decisions, exactly or with noise. Each export is decided and charged as an
    /// action.
    ExportAggregate: POST "/v1/aggregates" Json, Read => export,
        |description| {
            description.body::<Body>().json::<AggregateView>(200, "Exported, now or before under the same id.");
            description.json::<Decision>(202, "Escalated: nothing was exported, and the approval is named.");
            description.json::<Decision>(403, "Denied: nothing was exported or charged.");
            description.response::<Decision>("429", "application/problem+json", "Denied by a limit.");
        };
}

/// Unknown fields are refused: a typing error could spend privacy budget by mistake.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AggregateRequest)]
struct Body {
    tenant: String,
    by: AggregateBy,
    /// Names to count by: required for `tool`, `cohort` and `region`, and allowed for `rule`.
    #[serde(default)]
    #[schema(max_items = 64)]
    cells: Vec<String>,
    /// First log time, nanoseconds since 1970.
    from_ns: u64,
    /// End of the log time, excluded. It must have been over for 10 seconds.
    to_ns: u64,
    /// Highest privacy cost, in millionths of ε. Only for a tenant in mode `differential`.
    #[schema(minimum = 1000, maximum = 10000000, default = 500000)]
    epsilon_micros: Option<u64>,
    /// Highest contribution of one agent to all counts together. Only in mode `differential`.
    #[schema(minimum = 1, maximum = 1000, default = 10)]
    per_agent_max: Option<u32>,
    /// A repeat under the same id is answered with the same numbers and charged once.
    request_id: Option<String>,
    /// Milliseconds since 1970. Required if the id is neither a UUIDv7 nor a ULID.
    issued_at: Option<u64>,
    /// The approval that the export claims, if policy escalated it.
    #[serde(default)]
    approval: String,
}

/// `POST /v1/aggregates`
pub async fn export(call: Call) -> Handled {
    let body: Body = call.json()?;
    check_name("tenant", &body.tenant)?;
    check_bytes("request_id", body.request_id.as_deref().unwrap_or_default(), REQUEST_ID_BYTES_MAX)?;
    if !body.approval.is_empty() {
        let named = body.approval.parse::<DecisionId>();
        named.map_err(|error| Problem::new(Code::MalformedRequest, format!("approval: {error}")))?;
    }
    let id = id::resolve(body.request_id, body.issued_at);
    // An export that is taken for a new one spends the budget twice.
    if id.issued_at_ms == 0 {
        let detail = "request_id is neither a UUIDv7 nor a ULID, so issued_at (milliseconds since 1970) is required";
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    let query = AggregateQuery {
        tenant: body.tenant,
        by: body.by,
        cells: body.cells,
        from_ns: body.from_ns,
        to_ns: body.to_ns,
        epsilon_micros: body.epsilon_micros,
        per_agent_max: body.per_agent_max,
        request_id: id.text.clone(),
        client_chosen: id.client_chosen,
        issued_at_ms: id.issued_at_ms,
        approval: body.approval,
    };
    query.check()?;
    call.api.check(Verb::Read, Some(&query.tenant))?;
    match call.api.service.aggregate(query).await? {
        AggregateResult::Exported(view) => Ok(Reply::json(&view)?.header("x-request-id", &id.text)),
        AggregateResult::Denied(decision) => answer::denied(&decision, &id.text),
    }
}
