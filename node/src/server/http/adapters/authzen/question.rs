//! Reads AuthZEN's requests. Fields that the standard requires must be there. Unknown ones become
//! part of the action's context, because the standard forbids refusing them.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use nethical_client::request::decode_for;
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields, malformed};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::limits::BATCH_ACTIONS_MAX;
use nethical_protocol::request::{Strictness, missing, object};

use super::super::super::call::Call;
use crate::server::http::memory::names::{Entity, Parts};

/// Bytes by which the copies of what evaluations share may exceed their request.
const EXPANSION_BYTES_MAX: usize = 384 * 1024;
/// Options of `/v1/decisions` that an evaluation may have as well. Others are ignored.
const OPTIONS: [&str; 5] = ["deadline_ms", "explain", "approval", "priority", "receipt"];
/// Fields of a context that serve AuthZEN's profiles, or tell the time. An approved action may
/// come again with others.
const PASSING: [&str; 7] =
    ["time", "approval", "access_request", "evaluation_id", "evaluated_at", "reason", "supported_obligations"];

/// Purpose of an evaluation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The action is about to happen: decide it.
    #[default]
    Enforce,
    /// Somebody wants to know what the decision would be.
    DryRun,
}

/// Rule for the number of evaluations that are judged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Semantic {
    #[default]
    ExecuteAll,
    DenyOnFirstDeny,
    PermitOnFirstPermit,
}

/// A part of an evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntityKind {
    Subject,
    Action,
    Resource,
}

impl EntityKind {
    /// All parts, in the order of [`Parts`].
    pub const ALL: [Self; 3] = [Self::Subject, Self::Action, Self::Resource];

    /// The part's field in a request.
    pub fn field(self) -> &'static str {
        ["subject", "action", "resource"][self as usize]
    }
}

/// Reads the parts of a request. `sought` is the one that a search looks for: its id or name may be
/// missing.
pub fn parts_of(text: &str, sought: Option<EntityKind>) -> Result<Parts, Problem> {
    #[derive(Deserialize)]
    struct Given {
        subject: Option<Entity>,
        action: Option<Entity>,
        resource: Option<Entity>,
    }
    let given: Given = serde_json::from_str(text).map_err(|error| malformed("", &error))?;
    let [subject, action, resource] = [given.subject, given.action, given.resource].map(Option::unwrap_or_default);
    let needed = [
        ("subject.type", &subject.kind, None),
        ("subject.id", &subject.id, Some(EntityKind::Subject)),
        ("action.name", &action.name, Some(EntityKind::Action)),
        ("resource.type", &resource.kind, None),
        ("resource.id", &resource.id, Some(EntityKind::Resource)),
    ];
    let lacks =
        |(_, text, part): &(&str, &String, Option<EntityKind>)| text.is_empty() && (part.is_none() || *part != sought);
    if let Some((what, ..)) = needed.iter().find(|one| lacks(one)) {
        return Err(missing(what));
    }
    // The id of a resource is not a name.
    if let Some((what, ..)) = needed[..4].iter().find(|(_, text, _)| text.contains(char::is_control)) {
        let detail = format!("{what} has a control character, which no name needs");
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    Ok([subject, action, resource])
}

/// One evaluation.
#[derive(Debug, Clone)]
pub struct EvaluationRequest {
    /// Subject, action and resource, as the client wrote them.
    pub parts: Parts,
    /// The action.
    pub action: Action,
    /// Milliseconds that the client waits, if given.
    pub deadline_ms: Option<u64>,
    /// Types of obligations that the client fulfils. `None` if it does not say.
    pub supported: Option<Vec<String>>,
}

impl EvaluationRequest {
    /// Reads one evaluation. `own` is the tenant that the client means if it names none.
    pub fn read(text: &str, own: Option<&str>) -> Result<Self, Problem> {
        let mut fields = JsonFields::of("", text)?;
        let parts = parts_of(text, None)?;
        let options = fields.object("options")?.take_where(|name, _| OPTIONS.contains(&name));
        let mut context = fields.object("context")?;
        let passing = context.take_where(|name, _| PASSING.contains(&name));
        let options = raw(&options);
        let context = raw(context.left());
        let rewritten: [JsonField<'_>; 2] =
            [(Cow::Borrowed("options"), &options), (Cow::Borrowed("context"), &context)];
        let text = object(&[fields.left(), &rewritten].concat());
        let decoded = decode_for(&text, Strictness::AuthZen, own);
        let mut action = decoded.item.map_err(|refusal| refusal.problem)?;
        if let (true, Some(approval)) = (action.approval.is_empty(), approval_in(&passing)) {
            action.approval = approval.to_string();
        }
        let supported = passing.iter().find(|(name, _)| name == "supported_obligations");
        let supported = supported.and_then(|(_, raw)| serde_json::from_str(raw.get()).ok());
        Ok(Self { parts, action, deadline_ms: decoded.deadline_ms, supported })
    }
}

/// Returns the approval that the client presents, as in AuthZEN's profile for access requests.
fn approval_in(passing: &[JsonField<'_>]) -> Option<DecisionId> {
    #[derive(Deserialize)]
    struct Approval {
        id: String,
    }
    let (_, raw) = passing.iter().find(|(name, _)| name == "approval")?;
    serde_json::from_str::<Approval>(raw.get()).ok()?.id.parse().ok()
}

fn raw(fields: &[JsonField<'_>]) -> Box<RawValue> {
    RawValue::from_string(object(fields)).expect("fields are JSON")
}

/// A request with one evaluation or many.
pub struct Request {
    /// Purpose of the evaluations.
    pub mode: Mode,
    /// Rule for the number of them that are judged.
    pub semantic: Semantic,
    /// False if the request is itself the evaluation.
    pub is_many: bool,
    /// Each evaluation as a whole; at least one.
    pub texts: Vec<String>,
}

impl Request {
    /// Reads a request. `takes_many` is true if it may have a list of evaluations.
    pub fn read(call: &Call, takes_many: bool) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct Query {
            mode: Option<Mode>,
        }
        let mut fields = JsonFields::of("", &call.body)?;
        let mut options = match fields.left().iter().find(|(name, _)| name == "options") {
            Some((_, raw)) if raw.get() != "null" => JsonFields::of("options", raw.get())?,
            _ => JsonFields::default(),
        };
        let Query { mode } = call.query()?;
        let mode = options.read("mode")?.or(mode).unwrap_or_default();
        let semantic = options.read("evaluations_semantic")?.unwrap_or_default();
        let many: Vec<&RawValue> =
            if takes_many { fields.read("evaluations")?.unwrap_or_default() } else { Vec::new() };
        if many.len() > BATCH_ACTIONS_MAX {
            let detail = format!("{} evaluations; at most {BATCH_ACTIONS_MAX} are accepted", many.len());
            return Err(Problem::new(Code::TooLarge, detail));
        }
        check_expansion(call, many.len(), fields.left())?;
        let texts: Vec<String> = many.iter().map(|one| with_defaults(one.get(), fields.left())).collect();
        let is_many = !texts.is_empty();
        Ok(Self { mode, semantic, is_many, texts: if is_many { texts } else { vec![call.body.clone()] } })
    }
}

/// Refuses a request whose `count` evaluations share so much that their copies would be far larger
/// than the request.
pub fn check_expansion(call: &Call, count: usize, shared: &[JsonField<'_>]) -> Result<(), Problem> {
    let shared_bytes: usize = shared.iter().map(|(name, raw)| name.len() + raw.get().len()).sum();
    let fit = (call.body.len() + EXPANSION_BYTES_MAX) / shared_bytes.max(1);
    if count <= fit {
        return Ok(());
    }
    let detail = format!("{count} evaluations share {shared_bytes} bytes; send at most {fit} of them in one request");
    Err(Problem::new(Code::TooLarge, detail))
}

/// Adds the fields that an evaluation lacks. Leaves one that is not an object; it fails by itself.
fn with_defaults(one: &str, defaults: &[JsonField<'_>]) -> String {
    let Ok(own) = JsonFields::of("", one) else { return one.to_owned() };
    let lacks = |name: &str| !own.left().iter().any(|(given, _)| given == name);
    let others: Vec<JsonField<'_>> = defaults.iter().filter(|(name, _)| lacks(name)).cloned().collect();
    object(&[own.left(), &others].concat())
}
