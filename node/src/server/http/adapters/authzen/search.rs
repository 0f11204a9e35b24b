//! AuthZEN searches, which find the subjects, actions or resources that would currently be allowed.
//!
//! Nethical has no directory of subjects and resources, so a search evaluates a list of candidates.
//! The candidates come from the request's `candidates` field or, if that is absent, from earlier
//! evaluations on this node. A search is a dry run: it charges no limits, writes no audit records
//! and creates no approvals.

use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use nethical_protocol::control::caller::Permission;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{JsonField, JsonFields, malformed, parse_u64};
use nethical_protocol::request::{TENANT_DEFAULT, merge_defaults};

use super::super::super::call::{Call, HandlerResult, Reply};
use super::evaluation::{AuthZenObligation, custom_obligations, would_permit};
use super::request::{EntityKind, EvaluationRequest, check_expansion, parse_entities};
use super::{dry_run, may_use_entity_cache, request_id_to_echo};
use crate::server::http::adapter_state::entity_cache::{Entities, Entity, EntityLists};
use crate::server::submit::check_count;

/// The fields of a search request that are not part of a candidate's evaluation.
const SEARCH_FIELDS: [&str; 2] = ["page", "candidates"];

/// Handles `POST /access/v1/search/subject`.
pub async fn subject(call: Call) -> HandlerResult {
    search(&call, EntityKind::Subject).await
}

/// Handles `POST /access/v1/search/action`.
pub async fn action(call: Call) -> HandlerResult {
    search(&call, EntityKind::Action).await
}

/// Handles `POST /access/v1/search/resource`.
pub async fn resource(call: Call) -> HandlerResult {
    search(&call, EntityKind::Resource).await
}

/// The pagination parameters of a search.
#[derive(Default, Deserialize)]
struct Page {
    /// The id or name of the last result on the previous page.
    #[serde(default)]
    token: String,
    /// Maximum number of results. It must be an integer.
    limit: Option<Box<RawValue>>,
}

/// One search result.
#[derive(Serialize)]
struct SearchResult<'a> {
    #[serde(flatten)]
    entity: &'a Entity,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    obligations: Vec<AuthZenObligation<'a>>,
}

/// Dry-runs one evaluation per candidate for the `sought` entity, and responds with a page of the
/// candidates that would be allowed.
async fn search(call: &Call, sought: EntityKind) -> HandlerResult {
    #[derive(Deserialize)]
    struct SearchRequest {
        #[serde(default)]
        page: Page,
        candidates: Option<Vec<Box<RawValue>>>,
    }
    let mut fields = JsonFields::parse("", &call.body)?;
    let entities = parse_entities(&call.body, Some(sought))?;
    check_candidate_count(&call.body)?;
    let SearchRequest { page, candidates } = serde_json::from_str(&call.body).map_err(|error| malformed("", &error))?;
    // The fields that remain are shared by the evaluations of all candidates.
    fields.take_where(|name, _| SEARCH_FIELDS.contains(&name));

    let tenant = search_tenant(call, &entities[0])?;
    let last_erasure = call.api.service.last_erasure(&tenant);
    let cached = if may_use_entity_cache(call) {
        call.server.adapters.entities.entities(&tenant, last_erasure)
    } else {
        EntityLists::default()
    };

    let mut candidates = match candidates {
        Some(listed) => {
            // Check before parsing, which already copies the entity's type into each candidate.
            check_expansion(call, listed.len(), fields.remaining())?;
            listed.iter().map(|entity| parse_candidate(entity, sought, &entities)).collect::<Result<_, Problem>>()?
        }
        None => {
            let known = cached_candidates(&cached, &entities, sought);
            check_expansion(call, known.len(), fields.remaining())?;
            known
        }
    };
    check_count("candidates", candidates.len())?;
    candidates.sort_by(|entity, other_entity| sort_key(entity).cmp(sort_key(other_entity)));
    candidates.dedup_by(|entity, other_entity| entity.is_same_entity(other_entity));

    let entities = with_cached_properties(entities, &cached);
    let parse = |entity: &Entity| {
        EvaluationRequest::parse(&candidate_evaluation(&fields, &entities, sought, entity), call.caller_tenant())
    };
    let requests = candidates.iter().map(parse).collect::<Result<Vec<EvaluationRequest>, Problem>>()?;
    let answers = dry_run(call, &requests.iter().cloned().map(Ok).collect::<Vec<_>>()).await;

    let without_properties: Vec<Entity> =
        candidates.into_iter().map(|entity| Entity { properties: None, ..entity }).collect();
    let mut permitted = Vec::new();
    for ((entity, request), answer) in without_properties.iter().zip(&requests).zip(&answers) {
        match &answer.result {
            Ok(dry_run) if would_permit(request, dry_run) => {
                permitted.push(SearchResult { entity, obligations: custom_obligations(&dry_run.obligations).collect() })
            }
            // Fail the search on any error except `forbidden`. That error means that the caller may
            // not query this candidate, which is then skipped.
            Err(problem) if problem.code != Code::Forbidden => return Err(problem.clone()),
            _ => {}
        }
    }
    Ok(page.reply(permitted)?.header("x-request-id", request_id_to_echo(call)))
}

/// Refuses a request with too many candidates, before memory is allocated for any of them.
fn check_candidate_count(body: &str) -> Result<(), Problem> {
    #[derive(Deserialize)]
    struct CandidateList {
        /// `IgnoredAny` is zero-sized, so this vector only counts the items.
        candidates: Option<Vec<IgnoredAny>>,
    }
    let CandidateList { candidates } = serde_json::from_str(body).map_err(|error| malformed("", &error))?;
    check_count("candidates", candidates.map_or(0, |listed| listed.len()))
}

/// Parses a candidate. A plain string is the id of a subject or resource, or the name of an action.
fn parse_candidate(raw: &RawValue, sought: EntityKind, entities: &Entities) -> Result<Entity, Problem> {
    let refuse = |error: serde_json::Error| malformed("candidates", &error);
    let entity: Entity = if raw.get().starts_with('"') {
        let text: String = serde_json::from_str(raw.get()).map_err(refuse)?;
        match sought {
            EntityKind::Action => Entity { name: text, ..Entity::default() },
            EntityKind::Subject | EntityKind::Resource => Entity { id: text, ..Entity::default() },
        }
    } else {
        serde_json::from_str(raw.get()).map_err(refuse)?
    };
    // Every candidate has the type that the search specifies.
    Ok(Entity { kind: entities[sought as usize].kind.clone(), ..entity })
}

/// Returns the tenant to search in, after checking that the caller has access to it. The check
/// prevents a caller from seeing the cached search candidates of other tenants.
fn search_tenant(call: &Call, subject: &Entity) -> Result<String, Problem> {
    #[derive(Deserialize)]
    struct SubjectProperties {
        tenant: Option<String>,
    }
    let requested_tenant =
        subject.properties.as_ref().and_then(|raw| serde_json::from_str::<SubjectProperties>(raw.get()).ok()?.tenant);
    let tenant = call.caller.resolve_tenant(Permission::Decide, requested_tenant)?;
    Ok(tenant.unwrap_or_else(|| TENANT_DEFAULT.to_owned()))
}

/// Returns the cached entities of the kind `sought`, as candidates for a search.
///
/// A search specifies two entities and looks for the third, for example a subject for a given
/// action and resource. If either specified entity is not in the cache, there are no candidates.
/// Without this check, a search on a nonexistent resource could return results, because a policy
/// may permit every resource.
fn cached_candidates(cached: &EntityLists, entities: &Entities, sought: EntityKind) -> Vec<Entity> {
    let is_known = |entity_kind: EntityKind| {
        cached[entity_kind as usize]
            .iter()
            .any(|cached_entity| cached_entity.is_same_entity(&entities[entity_kind as usize]))
    };
    if EntityKind::ALL.into_iter().any(|entity_kind| entity_kind != sought && !is_known(entity_kind)) {
        return Vec::new();
    }
    let kind = &entities[sought as usize].kind;
    cached[sought as usize].iter().filter(|cached_entity| cached_entity.kind == *kind).cloned().collect()
}

/// Fills in the latest cached properties for each entity that has no properties.
fn with_cached_properties(entities: Entities, cached: &EntityLists) -> Entities {
    // `entities` and `cached` are in the same order: subject, action, resource.
    let mut lists = cached.iter();
    entities.map(|entity| {
        let cached_entity =
            lists.next().and_then(|list| list.iter().find(|cached_entity| cached_entity.is_same_entity(&entity)));
        let properties = entity
            .properties
            .clone()
            .or_else(|| cached_entity.and_then(|cached_entity| cached_entity.properties.clone()));
        Entity { properties, ..entity }
    })
}

/// Builds the JSON evaluation for one candidate. All fields other than the entities are copied from
/// `shared_fields`.
fn candidate_evaluation(
    shared_fields: &JsonFields<'_>,
    entities: &Entities,
    sought: EntityKind,
    candidate: &Entity,
) -> String {
    let encoded = EntityKind::ALL.map(|entity_kind| {
        let entity = if entity_kind == sought { candidate } else { &entities[entity_kind as usize] };
        (entity_kind, to_raw_value(entity).unwrap_or_else(|_| RawValue::NULL.to_owned()))
    });
    let entity_fields: Vec<JsonField<'_>> =
        encoded.iter().map(|(entity_kind, raw)| (Cow::Borrowed(entity_kind.field()), &**raw)).collect();
    merge_defaults(&entity_fields, shared_fields.remaining())
}

/// Returns the sort key of a result, which is also used as the page token.
fn sort_key(entity: &Entity) -> &str {
    if entity.name.is_empty() { &entity.id } else { &entity.name }
}

impl Page {
    /// Builds a response with the requested page of the `permitted` results.
    fn reply(&self, permitted: Vec<SearchResult<'_>>) -> HandlerResult {
        let first = permitted
            .partition_point(|result| !self.token.is_empty() && sort_key(result.entity) <= self.token.as_str());
        let limit = self.limit.as_deref().map(|raw| parse_u64("page.limit", raw)).transpose()?;
        let last = limit.map_or(permitted.len(), |limit| first.saturating_add(limit as usize).min(permitted.len()));
        let results = &permitted[first..last];
        let has_more = last < permitted.len();
        let next_token = match results.last() {
            Some(result) if has_more => sort_key(result.entity),
            _ => "",
        };
        let page = json!({ "next_token": next_token, "count": results.len(), "total": permitted.len() });
        Reply::json(&json!({ "page": page, "results": results }))
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::limits::BATCH_ACTIONS_MAX;

    use super::*;

    #[test]
    fn candidates_are_counted_without_being_parsed() {
        let body = |count: usize| format!(r#"{{"candidates":[{}]}}"#, vec!["0"; count].join(","));
        assert!(check_candidate_count("{}").is_ok() && check_candidate_count(&body(BATCH_ACTIONS_MAX)).is_ok());
        assert_eq!(check_candidate_count(&body(BATCH_ACTIONS_MAX + 1)).expect_err("too many").code, Code::TooLarge);
    }
}
