//! Collects the attributes of an action that a policy bundle reads. Attributes that the bundle does
//! not read are left empty.

pub mod cedar;
pub mod detector;
pub mod given;
pub mod patterns;
pub mod places;
mod redacted;
mod sandbox;
pub mod time;
pub mod tools;

use std::hash::{Hash, Hasher};

use nethical_analysis::detect;
use nethical_analysis::found::PLACES_MAX;
use nethical_analysis::{Analysis, Danger, Effects, Finding, QueriedTools, names};
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::AgentStatus;

use super::PolicyInput;
use super::reads::FactSet;
use detector::DetectorFacts;
use given::{AttributeShape, Fact, RequestProperties};
use patterns::PatternList;
use tools::Tools;

/// Maximum length in bytes of a key in the evaluation cache. An action with a longer key is never
/// cached.
const KEY_BYTES_MAX: usize = 640;

/// The user-defined names that a bundle refers to. The Cedar context gets one attribute for each
/// name.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// The limit ids used in `context.quota`, sorted.
    pub limits: Vec<String>,
    /// The directories and domains used in `context.outside`, sorted.
    pub places: Vec<String>,
    /// The directories used in `context.changes_outside`, sorted.
    pub kept: Vec<String>,
    /// The pattern lists used in `context.path_matches` and similar records.
    pub patterns: Vec<PatternList>,
    /// The tools used in `context.recipients_from` and `context.called`.
    pub questions: QueriedTools,
    /// The arguments, user properties and resource properties that policies read.
    pub given: AttributeShape,
    /// The argument types that the bundle declares for its tools.
    pub tools: Tools,
}

/// The attributes of an action that are visible to policies.
#[derive(Debug, Hash)]
pub(super) struct Facts<'a> {
    pub kind: ActionKind,
    /// The tool's canonical name: lowercase words joined by `_`, without a server prefix.
    pub tool: &'a str,
    /// The tool's canonical name, prefixed with the name of the server that provides the tool. It
    /// equals `tool` if there is no server.
    pub tool_of_server: String,
    pub tenant: &'a str,
    pub agent: &'a str,
    pub session: &'a str,
    pub cohort: &'a str,
    pub region: &'a str,
    pub resource_type: &'a str,
    pub resource_id: &'a str,
    pub status: AgentStatus,
    pub tier: RiskTier,
    pub risk: u64,
    pub detector: DetectorFacts<'a>,
    pub epoch: u64,
    /// The highest severity reported by each detector, indexed by detector number minus one.
    pub severities: [u16; detect::NAMES.len()],
    pub amount: u64,
    pub bytes: u64,
    pub usd_micros: u64,
    pub tokens: u64,
    pub privileged: bool,
    pub automated: bool,
    pub sandboxed: bool,
    pub effects: Effects,
    /// The kinds of harm that the action could cause, each with the object that it would affect.
    pub dangers: Vec<(Danger, &'a str)>,
    pub paths: &'a [String],
    pub hosts: &'a [String],
    pub programs: &'a [String],
    pub recipients: &'a [String],
    pub hour: u64,
    pub weekday: &'static str,
    pub date: String,
    /// Roughly how much quota is left for each limit in `Names::limits`, in the same order.
    pub bands: Vec<QuotaLevel>,
    /// For each entry of `Names::places`, whether the action accesses anything outside it.
    pub outside: Vec<bool>,
    /// For each entry of `Names::kept`, whether the action changes anything outside it.
    pub changes_outside: Vec<bool>,
    /// For each entry of `Names::patterns`, whether the action matches it.
    pub matches: Vec<bool>,
    /// Tools for which `context.recipients_from` and `context.called` are true.
    pub answers: &'a QueriedTools,
    /// The values of the attributes that the bundle reads by name, grouped by root: `args`, `user`, `facts`
    /// or `resource`.
    pub given: Vec<(&'static str, Fact)>,
}

impl<'a> Facts<'a> {
    pub(super) fn of(input: &PolicyInput<'a>, names: &Names, reads: FactSet) -> Self {
        let text = |facts: FactSet, text: &'a str| if reads.any(facts) { text } else { "" };
        let number = |facts: FactSet, number: u64| if reads.any(facts) { number } else { 0 };
        let list = |facts: FactSet, list: &'a [String]| if reads.any(facts) { list } else { &[] };
        let analysis = input.analysis;
        let found = &input.analysis.found;
        let bands = input.bands.iter().copied().chain(std::iter::repeat(QuotaLevel::None));
        let outside = |lists: &[String], only_changes: bool| {
            places::evaluate(lists, only_changes, input.kind, found, &analysis.recipients)
        };
        Self {
            kind: input.kind,
            tool: &analysis.tool,
            tool_of_server: names::with_server(input.name),
            tenant: text(FactSet::PRINCIPAL.or(FactSet::TENANT), input.tenant),
            agent: text(FactSet::PRINCIPAL, input.agent),
            session: text(FactSet::SESSION, input.session),
            cohort: text(FactSet::PRINCIPAL.or(FactSet::COHORT), input.cohort),
            region: text(FactSet::REGION, input.region),
            resource_type: text(FactSet::RESOURCE, input.resource_type),
            resource_id: text(FactSet::RESOURCE, input.resource_id),
            status: if reads.any(FactSet::STATUS) { input.status } else { AgentStatus::default() },
            tier: if reads.any(FactSet::TIER) { input.tier } else { RiskTier::default() },
            risk: number(FactSet::RISK, input.risk.into()),
            detector: DetectorFacts::of(analysis.external.as_ref(), reads),
            epoch: number(FactSet::EPOCH, input.epoch),
            severities: if reads.any(FactSet::DETECTIONS) { severities(input) } else { Default::default() },
            amount: number(FactSet::AMOUNT, analysis.amount),
            bytes: number(FactSet::BYTES, input.bytes),
            usd_micros: number(FactSet::USD, input.usd_micros),
            tokens: number(FactSet::TOKENS, input.tokens),
            privileged: reads.any(FactSet::FLAGS) && input.privileged,
            automated: reads.any(FactSet::FLAGS) && input.automated,
            sandboxed: reads.any(FactSet::FLAGS) && sandbox::is_sandboxed(input),
            effects: Effects::from_bits_retain(found.effects.bits() & reads.effects()),
            dangers: dangers(&found.findings, reads, reads_a_cut_list(analysis, names, reads)),
            paths: list(FactSet::PATHS, &found.paths),
            hosts: list(FactSet::HOSTS, &found.hosts),
            programs: list(FactSet::PROGRAMS, &found.programs),
            recipients: list(FactSet::RECIPIENTS, &analysis.recipients),
            hour: number(FactSet::HOUR, input.time.hour()),
            weekday: if reads.any(FactSet::WEEKDAY) { input.time.weekday() } else { "" },
            date: if reads.any(FactSet::DATE) { input.time.date() } else { String::new() },
            bands: bands.take(names.limits.len()).collect(),
            outside: outside(&names.places, false),
            changes_outside: outside(&names.kept, true),
            matches: patterns::evaluate(&names.patterns, found),
            answers: &analysis.answers,
            given: given(input, names),
        }
    }

    /// Encodes all attributes as a cache key. Returns `None` if the key is too long to be cached.
    ///
    /// The key is the concatenation of the bytes that `Hash` writes for each attribute. That
    /// encoding is prefix-free, so the boundaries between attributes are unambiguous. Actions with
    /// different attributes never share a key.
    pub(super) fn key(&self) -> Option<Vec<u8>> {
        let mut key = KeyWriter(Some(Vec::with_capacity(KEY_BYTES_MAX)));
        self.hash(&mut key);
        key.0
    }
}

/// A `Hasher` that collects the bytes written to it instead of hashing them. It contains `None`
/// once the bytes exceed [`KEY_BYTES_MAX`].
struct KeyWriter(Option<Vec<u8>>);

impl Hasher for KeyWriter {
    fn write(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            Some(key) if key.len() + bytes.len() <= KEY_BYTES_MAX => key.extend_from_slice(bytes),
            _ => self.0 = None,
        }
    }

    /// Unused, because the cache compares entire keys.
    fn finish(&self) -> u64 {
        0
    }
}

/// Returns `true` if the bundle reads a list that the action's analysis truncated at its size
/// limit. The element that a rule looks for may then be missing from the list.
fn reads_a_cut_list(analysis: &Analysis<'_>, names: &Names, reads: FactSet) -> bool {
    let found = &analysis.found;
    let is_cut = |list: &[String]| list.len() >= PLACES_MAX && found.effects.contains(Effects::ANALYSIS_INCOMPLETE);
    let reads_domains = || names.places.iter().any(|place| !places::is_directory(place));
    is_cut(&found.paths) && reads.any(FactSet::PATHS)
        || is_cut(&found.programs) && reads.any(FactSet::PROGRAMS)
        || is_cut(&found.hosts) && (reads.any(FactSet::HOSTS) || reads_domains())
        || is_cut(&analysis.recipients) && (reads.any(FactSet::RECIPIENTS) || reads_domains())
}

/// Returns the action's dangers (kinds of harm) that the bundle refers to, sorted. The target of
/// each danger is left empty unless the bundle also reads `context.danger_targets`.
fn dangers(findings: &[Finding], reads: FactSet, is_list_cut: bool) -> Vec<(Danger, &str)> {
    let read = findings.iter().filter(|found| reads.any(FactSet::danger(found.danger)));
    let mut dangers: Vec<_> = read
        .map(|found| (found.danger, if reads.any(FactSet::DANGER_TARGETS) { &*found.object } else { "" }))
        .collect();
    dangers.extend(is_list_cut.then_some((Danger::TooComplex, "")));
    dangers.sort_unstable();
    dangers.dedup();
    dangers
}

/// Returns the highest severity reported by each detector. Detectors from a later release are
/// ignored, because no policy for this schema can refer to them.
fn severities(input: &PolicyInput<'_>) -> [u16; detect::NAMES.len()] {
    let mut severities = [0; detect::NAMES.len()];
    for detection in input.detections {
        if let Some(place) = usize::from(detection.detector).checked_sub(1).and_then(|place| severities.get_mut(place))
        {
            *place = detection.severity.max(*place);
        }
    }
    severities
}

/// Extracts the attributes that the bundle reads by name. The request context is parsed only if the
/// bundle reads user or resource properties, which most bundles do not.
fn given(input: &PolicyInput<'_>, named: &Names) -> Vec<(&'static str, Fact)> {
    let mut given = Vec::new();
    if let Some(args_named) = named.given.under("args") {
        let args = &input.analysis.args;
        let tool = named.tools.called(input.tenant, &names::with_server(input.name), &input.analysis.tool);
        let fact = tool.map(|tool| args_named.read(Some(&tool.filled(args))));
        given.push(("args", fact.unwrap_or_else(|| args_named.read(Some(args)))));
    }
    let user = named.given.under("user");
    let resource = named.given.under("resource");
    let facts = named.given.under("facts");
    if facts.is_some() || user.is_some() || resource.is_some() {
        let around = RequestProperties::verified(input);
        given.extend(user.map(|named| ("user", named.read(Some(&around.user)))));
        given.extend(facts.map(|named| ("facts", named.read(Some(&around.facts)))));
        given.extend(resource.map(|named| ("resource", named.read(Some(&around.resource)))));
    }
    given
}
