//! Parses AuthZEN requests. All fields that the standard requires must be present. Unknown fields
//! become part of the action's context, because the standard does not allow refusing them.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use nethical_client::request::decode_for;
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields, malformed};
use nethical_protocol::limits::BATCH_ACTIONS_MAX;
use nethical_protocol::request::{Strictness, merge_defaults, missing_field, to_json_object};

use super::super::super::call::Call;
use super::super::normalize;
use crate::server::http::adapter_state::entity_cache::{Entities, Entity};

/// The top-level fields of a batch request are copied into each of its evaluations. The copies
/// together may exceed the size of the request by at most this many bytes.
const EXPANSION_BYTES_MAX: usize = 384 * 1024;
/// The options of `/v1/decisions` that an evaluation supports too. Other options are ignored.
const SUPPORTED_OPTIONS: [&str; 5] = ["deadline_ms", "explain", "approval", "priority", "receipt"];
/// Context fields that are removed from the action: `time`, and the fields that AuthZEN profiles
/// define. Their values may change when an approved action is retried. If they were kept, the retry
/// would no longer match its approval.
const VOLATILE_CONTEXT_FIELDS: [&str; 7] =
    ["time", "approval", "access_request", "evaluation_id", "evaluated_at", "reason", "supported_obligations"];

/// Whether an evaluation is a real decision or a dry run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The action is about to run and needs a decision.
    #[default]
    Enforce,
    /// The client only wants to know what the decision would be.
    DryRun,
}

/// AuthZEN's `evaluations_semantic`, which determines whether a batch stops at the first denial, at
/// the first permit or not at all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Semantic {
    #[default]
    ExecuteAll,
    DenyOnFirstDeny,
    PermitOnFirstPermit,
}

/// One of the three entities in an evaluation: the subject, the action or the resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntityKind {
    Subject,
    Action,
    Resource,
}

impl EntityKind {
    /// All entity kinds, in the same order as in [`Entities`].
    pub const ALL: [Self; 3] = [Self::Subject, Self::Action, Self::Resource];

    /// Returns the name of the request field that contains this entity.
    pub fn field(self) -> &'static str {
        ["subject", "action", "resource"][self as usize]
    }
}

/// Parses the subject, action and resource of a request. For a search, `sought` is the entity that
/// is searched for, which may omit its id or name.
pub fn parse_entities(text: &str, sought: Option<EntityKind>) -> Result<Entities, Problem> {
    #[derive(Deserialize)]
    struct RequestEntities {
        subject: Option<Entity>,
        action: Option<Entity>,
        resource: Option<Entity>,
    }
    let entities: RequestEntities = serde_json::from_str(text).map_err(|error| malformed("", &error))?;
    let [subject, action, resource] =
        [entities.subject, entities.action, entities.resource].map(Option::unwrap_or_default);

    // Each row has a field, its value, and the kind of search in which it may be omitted.
    let required = [
        ("subject.type", &subject.kind, None),
        ("subject.id", &subject.id, Some(EntityKind::Subject)),
        ("action.name", &action.name, Some(EntityKind::Action)),
        ("resource.type", &resource.kind, None),
        ("resource.id", &resource.id, Some(EntityKind::Resource)),
    ];
    let is_missing = |(_, text, optional_in): &(&str, &String, Option<EntityKind>)| {
        let may_be_omitted = sought.is_some() && *optional_in == sought;
        text.is_empty() && !may_be_omitted
    };
    if let Some((field_name, ..)) = required.iter().find(|field| is_missing(field)) {
        return Err(missing_field(field_name));
    }
    // Only the resource id, in the last row, may contain control characters.
    if let Some((field_name, ..)) = required[..4].iter().find(|(_, text, _)| text.contains(char::is_control)) {
        let detail = format!("{field_name} must not contain control characters");
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    Ok([subject, action, resource])
}

/// One parsed evaluation.
#[derive(Debug, Clone)]
pub struct EvaluationRequest {
    /// The subject, action and resource as the client sent them.
    pub entities: Entities,
    /// The Nethical action that the evaluation maps to.
    pub action: Action,
    /// The client's deadline in milliseconds, if it specified one.
    pub deadline_ms: Option<u64>,
    /// The obligation types that the client can fulfil, or `None` if it did not declare any.
    pub supported_obligations: Option<Vec<String>>,
}

impl EvaluationRequest {
    /// Parses one evaluation. `caller_tenant` is used if the evaluation does not specify a tenant.
    pub fn parse(text: &str, caller_tenant: Option<&str>) -> Result<Self, Problem> {
        let mut fields = JsonFields::parse("", text)?;
        let entities = parse_entities(text, None)?;

        // The shared decoder gets a copy of the request without unsupported options and volatile
        // context fields.
        let options = fields.object("options")?.take_where(|name, _| SUPPORTED_OPTIONS.contains(&name));
        let mut context = fields.object("context")?;
        let volatile = context.take_where(|name, _| VOLATILE_CONTEXT_FIELDS.contains(&name));
        let options = to_raw_object(&options);
        let context = to_raw_object(context.remaining());
        let rewritten: [JsonField<'_>; 2] =
            [(Cow::Borrowed("options"), &options), (Cow::Borrowed("context"), &context)];
        let text = to_json_object(&[fields.remaining(), &rewritten].concat());

        let decoded = decode_for(&text, Strictness::AuthZen, caller_tenant);
        let mut action = decoded.item.map_err(|refusal| refusal.problem)?;
        action.resource_id = normalize::resource_id(&action.resource_type, &action.resource_id)?;

        let supported_obligations = volatile.iter().find(|(name, _)| name == "supported_obligations");
        let supported_obligations = supported_obligations.and_then(|(_, raw)| serde_json::from_str(raw.get()).ok());
        Ok(Self { entities, action, deadline_ms: decoded.deadline_ms, supported_obligations })
    }
}

fn to_raw_object(fields: &[JsonField<'_>]) -> Box<RawValue> {
    RawValue::from_string(to_json_object(fields)).expect("fields are JSON")
}

/// A request that contains one or more evaluations.
pub struct Request {
    /// Whether the evaluations are real decisions or dry runs.
    pub mode: Mode,
    /// Whether the batch stops at the first denial, at the first permit or not at all.
    pub semantic: Semantic,
    /// `false` if the request has no list of evaluations and is itself a single evaluation.
    pub is_batch: bool,
    /// The JSON text of each evaluation, with omitted fields copied from the top level of the
    /// request. There is at least one evaluation.
    pub texts: Vec<String>,
}

impl Request {
    /// Parses a request. A list of evaluations is read only if the route `accepts_batch`.
    pub fn parse(call: &Call, accepts_batch: bool) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct Query {
            mode: Option<Mode>,
        }
        let mut fields = JsonFields::parse("", &call.body)?;
        // Read `options` without removing it, because it is also copied into each evaluation.
        let mut options = match fields.remaining().iter().find(|(name, _)| name == "options") {
            Some((_, raw)) if raw.get() != "null" => JsonFields::parse("options", raw.get())?,
            _ => JsonFields::default(),
        };
        let Query { mode } = call.query()?;
        let mode = options.read("mode")?.or(mode).unwrap_or_default();
        let semantic = options.read("evaluations_semantic")?.unwrap_or_default();

        let evaluations: Vec<&RawValue> =
            if accepts_batch { fields.read("evaluations")?.unwrap_or_default() } else { Vec::new() };
        if evaluations.len() > BATCH_ACTIONS_MAX {
            let detail =
                format!("the request has {} evaluations; the maximum is {BATCH_ACTIONS_MAX}", evaluations.len());
            return Err(Problem::new(Code::TooLarge, detail));
        }
        check_expansion(call, evaluations.len(), fields.remaining())?;
        let texts: Vec<String> =
            evaluations.iter().map(|evaluation| with_defaults(evaluation.get(), fields.remaining())).collect();
        let is_batch = !texts.is_empty();
        Ok(Self { mode, semantic, is_batch, texts: if is_batch { texts } else { vec![call.body.clone()] } })
    }
}

/// Refuses a request if copying the `shared` fields into each of its `count` evaluations would need
/// far more memory than the request itself.
pub fn check_expansion(call: &Call, count: usize, shared: &[JsonField<'_>]) -> Result<(), Problem> {
    let shared_bytes: usize = shared.iter().map(|(name, raw)| name.len() + raw.get().len()).sum();
    let count_max = (call.body.len() + EXPANSION_BYTES_MAX) / shared_bytes.max(1);
    if count <= count_max {
        return Ok(());
    }
    let detail = format!(
        "the request is too large: its {shared_bytes} bytes of shared fields are copied into each of its {count} \
         evaluations; send at most {count_max} evaluations per request"
    );
    Err(Problem::new(Code::TooLarge, detail))
}

/// Adds the fields in `defaults` that an evaluation omits. An evaluation that is not a JSON object
/// is returned unchanged, and fails later when it is parsed.
fn with_defaults(evaluation: &str, defaults: &[JsonField<'_>]) -> String {
    let Ok(fields) = JsonFields::parse("", evaluation) else { return evaluation.to_owned() };
    merge_defaults(fields.remaining(), defaults)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// Comparing every pair of names takes about a minute, and an index less than a second.
    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test measures real time")]
    fn many_defaults_are_merged_into_many_fields_without_quadratic_work() {
        let object = |prefix: char| {
            let fields: Vec<String> = (0..60_000).map(|number| format!(r#""{prefix}{number:05}":0"#)).collect();
            format!("{{{}}}", fields.join(","))
        };
        let evaluation = object('a');
        let shared = object('b');
        let defaults = JsonFields::parse("", &shared).expect("an object");

        let started = Instant::now();
        let merged = with_defaults(&evaluation, defaults.remaining());

        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
        assert_eq!(merged.len(), evaluation.len() + shared.len() - 1);
    }
}
