//! Builds the Cedar request for an action: the principal, action, resource and context, and their
//! parent entities.
//!
//! [`Facts`] contains only the attributes that a slice reads, and all other attributes are
//! blank. Both the request and the cache key are built from the same facts, so a cached result
//! depends only on its key.

use std::collections::HashSet;

use cedar_policy::{Context, Entities, Entity, EntityId, EntityTypeName, EntityUid, Request, RestrictedExpression};

use nethical_analysis::detect::{self, taxonomy};
use nethical_analysis::{Danger, Effects, QueriedTools};
use nethical_protocol::action::ActionKind;
use nethical_protocol::taxonomy::{Category, Classification, OwaspId};

use super::facts::cedar::{Pairs, long, record, text, texts};
use super::facts::{Facts, Names};
use super::read::PRESENT;
use super::reads::{FactSet, PatternRecord};

/// The Cedar entity type names and action ids, which are parsed once per bundle.
#[derive(Debug)]
pub(super) struct Vocabulary {
    agent: EntityTypeName,
    tenant: EntityTypeName,
    cohort: EntityTypeName,
    tool: EntityTypeName,
    resource: EntityTypeName,
    resource_type: EntityTypeName,
    actions: Vec<EntityUid>,
}

impl Vocabulary {
    pub(super) fn new() -> Self {
        let entity_type = |name: &str| name.parse::<EntityTypeName>().expect("an identifier is an entity type name");
        let action = entity_type("Action");
        let actions = ActionKind::ALL.iter().map(|kind| uid(&action, kind.as_str())).collect();
        Self {
            agent: entity_type("Agent"),
            tenant: entity_type("Tenant"),
            cohort: entity_type("Cohort"),
            tool: entity_type("Tool"),
            resource: entity_type("Resource"),
            resource_type: entity_type("ResourceType"),
            actions,
        }
    }

    /// Builds the Cedar request and its entities, using only the facts in `reads`.
    pub(super) fn request(&self, facts: &Facts<'_>, names: &Names, reads: FactSet) -> (Request, Entities) {
        let principal = uid(&self.agent, facts.agent);
        let tool = uid(&self.tool, facts.tool);
        let mut entities = Vec::new();
        if reads.any(FactSet::PRINCIPAL.or(FactSet::PRINCIPAL_ABOVE)) {
            let mut above = HashSet::from([uid(&self.tenant, facts.tenant)]);
            if !facts.cohort.is_empty() {
                above.insert(uid(&self.cohort, facts.cohort));
            }
            entities.push(Entity::new_no_attrs(principal.clone(), above));
        }
        // A policy may name the tool with or without its MCP server prefix. Add the prefixed name
        // as a parent entity, so that both names match.
        let mut above = HashSet::new();
        if facts.tool_of_server != facts.tool {
            above.insert(uid(&self.tool, facts.tool_of_server));
        }
        if reads.any(FactSet::RESOURCE_ABOVE) && !facts.resource_type.is_empty() {
            let name = format!("{}/{}", facts.resource_type, facts.resource_id);
            above.extend([uid(&self.resource, &name), uid(&self.resource_type, facts.resource_type)]);
        }
        if !above.is_empty() {
            entities.push(Entity::new_no_attrs(tool.clone(), above));
        }
        let entities = match entities.is_empty() {
            true => Entities::empty(),
            false => Entities::from_entities(entities, None).expect("two entities of two types do not repeat or cycle"),
        };
        let action = self.actions[facts.kind as usize].clone();
        let context = Context::from_pairs(context(facts, names, reads)).expect("the names of a context are distinct");
        let request =
            Request::new(principal, action, tool, context, None).expect("without a schema nothing is checked");
        (request, entities)
    }
}

fn uid(entity_type: &EntityTypeName, name: &str) -> EntityUid {
    EntityUid::from_type_name_and_id(entity_type.clone(), EntityId::new(name))
}

/// Builds the attributes of the Cedar context.
fn context(facts: &Facts<'_>, names: &Names, reads: FactSet) -> Pairs {
    let mut pairs = plain(facts, reads);
    if reads.any(FactSet::DETECTIONS) {
        pairs.extend(findings(facts.severities, reads));
    }
    if reads.any(FactSet::TAXONOMY) {
        pairs.extend(classifications(facts));
    }
    if reads.any(FactSet::QUOTA) {
        let bands = names.limits.iter().zip(&facts.bands).map(|(limit, band)| (limit.clone(), text(band.as_str())));
        pairs.insert("quota".to_owned(), record(bands));
    }
    let places = [("outside", &names.places, facts.outside), ("changes_outside", &names.kept, facts.changes_outside)];
    for (name, places, outside) in places.into_iter().filter(|(.., outside)| !outside.is_empty()) {
        let flag = |(place, outside): (&String, &bool)| (place.clone(), RestrictedExpression::new_bool(*outside));
        pairs.insert(name.to_owned(), record(places.iter().zip(outside).map(flag)));
    }
    for kind in PatternRecord::ALL {
        let lists = names.patterns.iter().zip(facts.matches).filter(|(list, _)| list.record == kind);
        let flags: Pairs =
            lists.map(|(list, holds)| (list.text.clone(), RestrictedExpression::new_bool(*holds))).collect();
        if !flags.is_empty() {
            pairs.insert(kind.name().to_owned(), record(flags));
        }
    }
    if let Some(answers) = facts.answers {
        let QueriedTools { recipients_from, called } = &names.questions;
        for (name, asked, holds) in
            [("recipients_from", recipients_from, &answers.recipients_from), ("called", called, &answers.called)]
        {
            if !asked.is_empty() {
                pairs.insert(
                    name.to_owned(),
                    record(
                        asked.iter().map(|tool| (tool.clone(), RestrictedExpression::new_bool(holds.contains(tool)))),
                    ),
                );
            }
        }
    }
    given(facts, names, reads, &mut pairs);
    pairs
}

/// Adds the caller-supplied attributes that the bundle refers to by name, such as `args.to`. The
/// `resource` record also keeps its standard `type` and `id` attributes.
fn given(facts: &Facts<'_>, names: &Names, reads: FactSet, pairs: &mut Pairs) {
    let mut present = Pairs::new();
    for (root, fact) in &facts.given {
        let Some(named) = names.given.under(root) else { continue };
        let mut inner = match *root == "resource" && reads.any(FactSet::RESOURCE_TEXT) {
            true => resource(facts),
            false => Pairs::new(),
        };
        named.put(fact, &mut inner);
        pairs.insert((*root).to_owned(), record(inner));
        if named.has_optional() {
            present.insert((*root).to_owned(), named.present(fact));
        }
    }
    if !present.is_empty() {
        pairs.insert(PRESENT.to_owned(), record(present));
    }
}

fn resource(facts: &Facts<'_>) -> Pairs {
    Pairs::from([("type".to_owned(), text(facts.resource_type)), ("id".to_owned(), text(facts.resource_id))])
}

/// Builds the attributes that the schema declares, except for those that come from detectors and
/// limits.
fn plain(facts: &Facts<'_>, reads: FactSet) -> Pairs {
    let mut pairs = Pairs::new();
    let mut put = |facts: FactSet, name: &str, value: &dyn Fn() -> RestrictedExpression| {
        if reads.any(facts) {
            pairs.insert(name.to_owned(), value());
        }
    };
    put(FactSet::STATUS.or(FactSet::TIER).or(FactSet::RISK).or(FactSet::EPOCH), "agent", &|| agent(facts, reads));
    put(FactSet::DETECTOR.or(FactSet::DETECTOR_SCORE), "detector", &|| facts.detector.to_record());
    put(FactSet::NAME.or(FactSet::AMOUNT).or(FactSet::BYTES), "action", &|| action(facts, reads));
    put(FactSet::USD.or(FactSet::TOKENS), "cost", &|| {
        record([("usd_micros", long(facts.usd_micros)), ("tokens", long(facts.tokens))])
    });
    put(FactSet::RESOURCE_TEXT, "resource", &|| record(resource(facts)));
    put(FactSet::EFFECTS, "effects", &|| effects(facts.effects, reads));
    let read = || Danger::ALL.into_iter().filter(|danger| reads.any(FactSet::danger(*danger)));
    let targets = |danger: Danger| {
        facts.dangers.iter().filter(move |(found, _)| *found == danger).map(|(_, object)| text(object))
    };
    put(FactSet::DANGERS, "danger", &|| {
        record(read().map(|danger| (danger.name(), RestrictedExpression::new_bool(targets(danger).next().is_some()))))
    });
    put(FactSet::DANGER_TARGETS, "danger_targets", &|| {
        record(read().map(|danger| (danger.name(), RestrictedExpression::new_set(targets(danger)))))
    });
    put(FactSet::PATHS, "paths", &|| texts(facts.paths));
    put(FactSet::HOSTS, "hosts", &|| texts(facts.hosts));
    put(FactSet::PROGRAMS, "programs", &|| texts(facts.programs));
    put(FactSet::RECIPIENTS, "recipients", &|| texts(facts.recipients));
    put(FactSet::HOUR.or(FactSet::WEEKDAY).or(FactSet::DATE), "time", &|| time(facts, reads));
    put(FactSet::TENANT, "tenant", &|| text(facts.tenant));
    put(FactSet::COHORT, "cohort", &|| text(facts.cohort));
    put(FactSet::REGION, "region", &|| text(facts.region));
    put(FactSet::SESSION, "session", &|| text(facts.session));
    put(FactSet::FLAGS, "automated", &|| RestrictedExpression::new_bool(facts.automated));
    put(FactSet::FLAGS, "privileged", &|| RestrictedExpression::new_bool(facts.privileged));
    put(FactSet::FLAGS, "sandboxed", &|| RestrictedExpression::new_bool(facts.sandboxed));
    pairs
}

fn agent(facts: &Facts<'_>, reads: FactSet) -> RestrictedExpression {
    read_of(
        reads,
        [
            (FactSet::STATUS, "status", &|| text(facts.status.as_str())),
            (FactSet::TIER, "tier", &|| text(facts.tier.as_str())),
            (FactSet::TIER, "tier_level", &|| long(facts.tier as u64)),
            (FactSet::RISK, "risk", &|| long(facts.risk)),
            (FactSet::EPOCH, "epoch", &|| long(facts.epoch)),
        ],
    )
}

fn action(facts: &Facts<'_>, reads: FactSet) -> RestrictedExpression {
    read_of(
        reads,
        [
            (FactSet::NAME, "name", &|| text(facts.tool)),
            (FactSet::NAME, "kind", &|| text(facts.kind.as_str())),
            (FactSet::AMOUNT, "amount", &|| long(facts.amount)),
            (FactSet::BYTES, "bytes", &|| long(facts.bytes)),
        ],
    )
}

fn time(facts: &Facts<'_>, reads: FactSet) -> RestrictedExpression {
    read_of(
        reads,
        [
            (FactSet::HOUR, "hour", &|| long(facts.hour)),
            (FactSet::WEEKDAY, "weekday", &|| text(facts.weekday)),
            (FactSet::DATE, "date", &|| text(&facts.date)),
        ],
    )
}

fn effects(effects: Effects, reads: FactSet) -> RestrictedExpression {
    let read = Effects::NAMES.into_iter().enumerate().filter(|(place, _)| reads.any(FactSet::effect(*place)));
    record(read.map(|(place, name)| (name, RestrictedExpression::new_bool(effects.bits() >> place & 1 == 1))))
}

/// A field of a context record: the fact that it depends on, its name, and a function that computes
/// its value.
type Fact<'a> = (FactSet, &'static str, &'a dyn Fn() -> RestrictedExpression);

/// Builds a record that contains only the fields in `reads`. No policy reads the other fields, so
/// omitting them cannot change a result.
fn read_of<const N: usize>(reads: FactSet, facts: [Fact<'_>; N]) -> RestrictedExpression {
    let read = facts.into_iter().filter(|(fact, ..)| reads.any(*fact));
    record(read.map(|(_, name, value)| (name, value())))
}

/// Builds `context.detect` and `context.severity`, including only the attributes in `reads`.
fn findings(severities: [u16; detect::NAMES.len()], reads: FactSet) -> Pairs {
    let pii = detect::DetectorSet::PERSONAL.numbers().any(|detector| severities[usize::from(detector) - 1] > 0);
    let max = severities.iter().copied().max().unwrap_or(0);
    let each = || detect::NAMES.into_iter().zip(severities).enumerate();
    let found = each().filter(|(place, _)| reads.any(FactSet::found(*place)));
    let found = found.map(|(_, (name, severity))| (name, RestrictedExpression::new_bool(severity > 0)));
    let severe = each().filter(|(place, _)| reads.any(FactSet::severity(*place)));
    let severe = severe.map(|(_, (name, severity))| (name, long(severity.into())));
    let pii = reads.any(FactSet::PII).then(|| ("pii", RestrictedExpression::new_bool(pii)));
    let max = reads.any(FactSet::MAX).then(|| ("max", long(max.into())));
    let detect = record(found.chain(pii).chain(max));
    Pairs::from([("detect".to_owned(), detect), ("severity".to_owned(), record(severe))])
}

/// Builds `context.category` and `context.owasp` from the detectors' findings. `facts` may omit
/// findings that the bundle does not need, so attributes that no policy reads may be wrongly
/// `false`.
fn classifications(facts: &Facts<'_>) -> Pairs {
    let detectors = (1u8..).zip(facts.severities).filter(|(_, severity)| *severity > 0);
    let mut found: Vec<Classification> = detectors.filter_map(|(number, _)| taxonomy::of_detection(number)).collect();
    found.extend(facts.dangers.iter().map(|(danger, _)| taxonomy::of_danger(*danger)));

    let categories = Category::ALL.map(|category| {
        let is_found = found.iter().any(|finding| finding.category == category);
        (category.as_str(), RestrictedExpression::new_bool(is_found))
    });
    let owasp_ids = OwaspId::ALL.map(|id| {
        let is_found = found.iter().any(|finding| finding.owasp == Some(id));
        (id.as_str(), RestrictedExpression::new_bool(is_found))
    });
    Pairs::from([("category".to_owned(), record(categories)), ("owasp".to_owned(), record(owasp_ids))])
}
