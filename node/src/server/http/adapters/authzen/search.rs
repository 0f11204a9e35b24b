//! AuthZEN's searches: which subjects, actions or resources would be allowed now.
//!
//! Nethical keeps no directory of people and things. A search therefore asks about candidates:
//! those that the request lists in `candidates`, or else those that clients of this node have named
//! before. It only asks, so it charges, records and opens nothing.

use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields, malformed, whole};
use nethical_protocol::request::{TENANT_DEFAULT, object};

use super::super::super::call::{Call, Handled, Reply};
use super::evaluation::{AuthZenObligation, custom, would_permit};
use super::question::{EntityKind, EvaluationRequest, check_expansion, parts_of};
use super::{dry_run, echo, shares_names};
use crate::server::http::memory::names::{Entity, Names, Parts};
use crate::server::submit::check_count;

/// Fields of a search that no evaluation has.
const OWN: [&str; 5] = ["subject", "action", "resource", "page", "candidates"];

/// `POST /access/v1/search/subject`
pub async fn subject(call: Call) -> Handled {
    search(&call, EntityKind::Subject).await
}

/// `POST /access/v1/search/action`
pub async fn action(call: Call) -> Handled {
    search(&call, EntityKind::Action).await
}

/// `POST /access/v1/search/resource`
pub async fn resource(call: Call) -> Handled {
    search(&call, EntityKind::Resource).await
}

/// The part of the results that the client wants.
#[derive(Default, Deserialize)]
struct Page {
    /// Name of the last result that the client has.
    #[serde(default)]
    token: String,
    /// A whole number.
    limit: Option<Box<RawValue>>,
}

/// One result.
#[derive(Serialize)]
struct SearchResults<'a> {
    #[serde(flatten)]
    name: &'a Entity,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    obligations: Vec<AuthZenObligation<'a>>,
}

async fn search(call: &Call, sought: EntityKind) -> Handled {
    #[derive(Deserialize)]
    struct SearchRequest {
        #[serde(default)]
        page: Page,
        candidates: Option<Vec<Box<RawValue>>>,
    }
    let mut fields = JsonFields::of("", &call.body)?;
    let parts = parts_of(&call.body, Some(sought))?;
    check_listed(&call.body)?;
    let SearchRequest { page, candidates } = serde_json::from_str(&call.body).map_err(|error| malformed("", &error))?;
    fields.take_where(|name, _| OWN.contains(&name));

    let tenant = tenant_of(call, &parts[0])?;
    let names = if shares_names(call) { call.server.adapters.known.names(&tenant) } else { Names::default() };
    let mut candidates = match candidates {
        Some(listed) => listed.iter().map(|one| candidate(one, sought, &parts)).collect::<Result<_, Problem>>()?,
        None => known(&names, &parts, sought),
    };
    check_count("candidates", candidates.len())?;
    candidates.sort_by(|one, other| key(one).cmp(key(other)));
    candidates.dedup_by(|one, other| one.is(other));

    check_expansion(call, candidates.len(), fields.left())?;
    let parts = completed(parts, &names);
    let read = |one: &Entity| EvaluationRequest::read(&evaluation(&fields, &parts, sought, one), call.own_tenant());
    let questions = candidates.iter().map(read).collect::<Result<Vec<EvaluationRequest>, Problem>>()?;
    let answers = dry_run(call, &questions.iter().cloned().map(Ok).collect::<Vec<_>>()).await;
    let bare: Vec<Entity> = candidates.into_iter().map(|one| Entity { properties: None, ..one }).collect();
    let mut found = Vec::new();
    for ((name, question), answer) in bare.iter().zip(&questions).zip(&answers) {
        match &answer.result {
            Ok(dry_run) if would_permit(question, dry_run) => {
                found.push(SearchResults { name, obligations: custom(&dry_run.obligations).collect() })
            }
            // The caller may not ask about this one.
            Err(problem) if problem.code != Code::Forbidden => return Err(problem.clone()),
            _ => {}
        }
    }
    Ok(page.reply(found)?.header("x-request-id", echo(call)))
}

/// Refuses a request that lists too many candidates, before any of them is allocated.
fn check_listed(body: &str) -> Result<(), Problem> {
    #[derive(Deserialize)]
    struct Counted {
        /// The items have no size, so the vector only counts them.
        candidates: Option<Vec<IgnoredAny>>,
    }
    let Counted { candidates } = serde_json::from_str(body).map_err(|error| malformed("", &error))?;
    check_count("candidates", candidates.map_or(0, |listed| listed.len()))
}

/// Reads something to ask about. A text is an id, or the name of an action.
fn candidate(raw: &RawValue, sought: EntityKind, parts: &Parts) -> Result<Entity, Problem> {
    let refuse = |error: serde_json::Error| malformed("candidates", &error);
    let entity = match raw.get().starts_with('"') {
        false => serde_json::from_str(raw.get()).map_err(refuse)?,
        true => match serde_json::from_str(raw.get()).map_err(refuse)? {
            name if sought == EntityKind::Action => Entity { name, ..Entity::default() },
            id => Entity { id, ..Entity::default() },
        },
    };
    Ok(Entity { kind: parts[sought as usize].kind.clone(), ..entity })
}

/// Returns the tenant in which a search looks. Names that others have used are theirs.
fn tenant_of(call: &Call, subject: &Entity) -> Result<String, Problem> {
    #[derive(Deserialize)]
    struct Own {
        tenant: Option<String>,
    }
    let own = subject.properties.as_ref().and_then(|raw| serde_json::from_str::<Own>(raw.get()).ok()?.tenant);
    let tenant = call.caller.narrowed(Permission::Decide, own)?;
    Ok(tenant.unwrap_or_else(|| TENANT_DEFAULT.to_owned()))
}

/// Returns the names that clients have used for the part. Nothing if nobody has used the names of
/// the other parts: a rule that permits everybody must not invent people.
fn known(names: &Names, parts: &Parts, sought: EntityKind) -> Vec<Entity> {
    let is_known = |part: EntityKind| names[part as usize].iter().any(|known| known.is(&parts[part as usize]));
    if EntityKind::ALL.into_iter().any(|part| part != sought && !is_known(part)) {
        return Vec::new();
    }
    let kind = &parts[sought as usize].kind;
    names[sought as usize].iter().filter(|known| known.kind == *kind).cloned().collect()
}

/// Adds the last properties of parts that have none.
fn completed(parts: Parts, names: &Names) -> Parts {
    let mut lists = names.iter();
    parts.map(|part| {
        let known = lists.next().and_then(|list| list.iter().find(|known| known.is(&part)));
        let properties = part.properties.clone().or_else(|| known.and_then(|known| known.properties.clone()));
        Entity { properties, ..part }
    })
}

/// Writes the evaluation of one candidate. `others` are the fields that it shares with the search.
fn evaluation(others: &JsonFields<'_>, parts: &Parts, sought: EntityKind, candidate: &Entity) -> String {
    let written = EntityKind::ALL.map(|part| {
        let entity = if part == sought { candidate } else { &parts[part as usize] };
        (part, to_raw_value(entity).unwrap_or_else(|_| RawValue::NULL.to_owned()))
    });
    let own: Vec<JsonField<'_>> = written.iter().map(|(part, raw)| (Cow::Borrowed(part.field()), &**raw)).collect();
    object(&[others.left(), &own].concat())
}

/// The text by which results are sorted and pages continue.
fn key(name: &Entity) -> &str {
    if name.name.is_empty() { &name.id } else { &name.name }
}

impl Page {
    /// Replies with this page of the results.
    fn reply(&self, found: Vec<SearchResults<'_>>) -> Handled {
        let first = found.partition_point(|one| !self.token.is_empty() && key(one.name) <= self.token.as_str());
        let limit = self.limit.as_deref().map(|raw| whole("page.limit", raw)).transpose()?;
        let last = limit.map_or(found.len(), |limit| first.saturating_add(limit as usize).min(found.len()));
        let results = &found[first..last];
        let has_more = last < found.len();
        let next_token = results.last().filter(|_| has_more).map_or("", |one| key(one.name));
        let page = json!({ "next_token": next_token, "count": results.len(), "total": found.len() });
        Reply::json(&json!({ "page": page, "results": results }))
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::limits::BATCH_ACTIONS_MAX;

    use super::*;

    #[test]
    fn candidates_are_counted_without_being_read() {
        let body = |count: usize| format!(r#"{{"candidates":[{}]}}"#, vec!["0"; count].join(","));
        assert!(check_listed("{}").is_ok() && check_listed(&body(BATCH_ACTIONS_MAX)).is_ok());
        assert_eq!(check_listed(&body(BATCH_ACTIONS_MAX + 1)).expect_err("too many").code, Code::TooLarge);
    }
}
