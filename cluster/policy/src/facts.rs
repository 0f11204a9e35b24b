//! Collects the attributes of an action that a set of policies reads. The other attributes are left
//! empty.

pub mod cedar;
pub mod detector;
pub mod given;
pub mod patterns;
pub mod places;
mod redacted;
mod sandbox;
pub mod time;
pub mod tools;

use std::cell::OnceCell;
use std::hash::{Hash, Hasher};

use nethical_analysis::detect;
use nethical_analysis::found::PLACES_MAX;
use nethical_analysis::{Analysis, Danger, Effects, Finding, QueriedTools, Value, names};
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::band::QuotaLevel;
use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::AgentStatus;

use super::PolicyInput;
use super::reads::FactSet;
use detector::DetectorFacts;
use given::{AttributeShape, Fact, RequestProperties, Selected};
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

/// An action from which the [`Facts`] of several slices are taken. Expensive values are computed at
/// most once, when a slice first needs them.
pub(super) struct FactSource<'a> {
    pub input: &'a PolicyInput<'a>,
    pub names: &'a Names,
    /// See [`Facts::tool_of_server`].
    pub tool_of_server: String,
    is_list_cut: bool,
    outside: OnceCell<Vec<bool>>,
    changes_outside: OnceCell<Vec<bool>>,
    /// All of the bundle's pattern lists are matched together, because they share a step limit.
    matches: OnceCell<Vec<bool>>,
    /// The arguments with their default values, or `None` if the tool is not declared.
    filled_args: OnceCell<Option<Value<'a>>>,
    properties: OnceCell<RequestProperties<'a>>,
}

impl<'a> FactSource<'a> {
    /// `bundle_reads` contains the facts that the whole bundle reads for the action's kind.
    pub(super) fn new(input: &'a PolicyInput<'a>, names: &'a Names, bundle_reads: FactSet) -> Self {
        Self {
            input,
            names,
            tool_of_server: names::with_server(input.name),
            is_list_cut: reads_a_cut_list(input.analysis, names, bundle_reads),
            outside: OnceCell::new(),
            changes_outside: OnceCell::new(),
            matches: OnceCell::new(),
            filled_args: OnceCell::new(),
            properties: OnceCell::new(),
        }
    }

    /// Returns `true` if the action has this danger.
    pub(super) fn has(&self, danger: Danger) -> bool {
        self.input.analysis.found.findings.iter().any(|found| found.danger == danger)
            || (danger == Danger::TooComplex && self.is_list_cut)
    }

    fn outside(&self) -> &[bool] {
        self.outside.get_or_init(|| self.leaves(&self.names.places, false)).as_slice()
    }

    fn changes_outside(&self) -> &[bool] {
        self.changes_outside.get_or_init(|| self.leaves(&self.names.kept, true)).as_slice()
    }

    fn leaves(&self, lists: &[String], only_changes: bool) -> Vec<bool> {
        let analysis = self.input.analysis;
        places::evaluate(lists, only_changes, self.input.kind, &analysis.found, &analysis.recipients)
    }

    fn matches(&self) -> &[bool] {
        self.matches.get_or_init(|| patterns::evaluate(&self.names.patterns, &self.input.analysis.found)).as_slice()
    }

    fn args(&self) -> &Value<'a> {
        let input = self.input;
        let tools = &self.names.tools;
        let filled = self.filled_args.get_or_init(move || {
            let tool = tools.called(input.tenant, &self.tool_of_server, &input.analysis.tool)?;
            Some(tool.filled(&input.analysis.args))
        });
        filled.as_ref().unwrap_or(&input.analysis.args)
    }

    fn properties(&self) -> &RequestProperties<'a> {
        self.properties.get_or_init(|| RequestProperties::verified(self.input))
    }

    /// Extracts the selected arguments and properties.
    fn given(&self, selected: Selected<'_>) -> Vec<(&'static str, Fact)> {
        let read = |root: &'static str| {
            let part = selected.under(root)?;
            let shape = self.names.given.under(root)?;
            let value = match root {
                "args" => self.args(),
                "user" => &self.properties().user,
                "facts" => &self.properties().facts,
                _ => &self.properties().resource,
            };
            Some((root, shape.read_selected(Some(value), part)))
        };
        ["args", "user", "facts", "resource"].into_iter().filter_map(read).collect()
    }
}

/// The attributes of an action that are visible to policies.
#[derive(Debug, Hash)]
pub(super) struct Facts<'a> {
    pub kind: ActionKind,
    /// The tool's canonical name: lowercase words joined by `_`, without a server prefix.
    pub tool: &'a str,
    /// The tool's canonical name, prefixed with the name of the server that provides the tool. It
    /// equals `tool` if there is no server.
    pub tool_of_server: &'a str,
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
    pub outside: &'a [bool],
    /// For each entry of `Names::kept`, whether the action changes anything outside it.
    pub changes_outside: &'a [bool],
    /// For each entry of `Names::patterns`, whether the action matches it.
    pub matches: &'a [bool],
    /// Tools for which `context.recipients_from` and `context.called` are true.
    pub answers: Option<&'a QueriedTools>,
    /// The values of the attributes that the bundle reads by name, grouped by root: `args`, `user`, `facts`
    /// or `resource`.
    pub given: Vec<(&'static str, Fact)>,
}

impl<'a> Facts<'a> {
    /// Collects the facts in `reads`, and the `selected` arguments and properties.
    pub(super) fn of(source: &'a FactSource<'_>, reads: FactSet, selected: Selected<'_>) -> Self {
        let input: &'a PolicyInput<'a> = source.input;
        let text = |facts: FactSet, text: &'a str| if reads.any(facts) { text } else { "" };
        let number = |facts: FactSet, number: u64| if reads.any(facts) { number } else { 0 };
        let list = |facts: FactSet, list: &'a [String]| if reads.any(facts) { list } else { &[] };
        let analysis = input.analysis;
        let found = &input.analysis.found;
        let bands = input.bands.iter().copied().chain(std::iter::repeat(QuotaLevel::None));
        let principal = FactSet::PRINCIPAL.or(FactSet::PRINCIPAL_ABOVE);
        let tool = FactSet::NAME.or(FactSet::RESOURCE_ABOVE);
        Self {
            kind: input.kind,
            tool: text(tool, &analysis.tool),
            tool_of_server: text(tool, &source.tool_of_server),
            tenant: text(principal.or(FactSet::TENANT), input.tenant),
            agent: text(FactSet::PRINCIPAL, input.agent),
            session: text(FactSet::SESSION, input.session),
            cohort: text(principal.or(FactSet::COHORT), input.cohort),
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
            dangers: dangers(&found.findings, reads, source.is_list_cut),
            paths: list(FactSet::PATHS, &found.paths),
            hosts: list(FactSet::HOSTS, &found.hosts),
            programs: list(FactSet::PROGRAMS, &found.programs),
            recipients: list(FactSet::RECIPIENTS, &analysis.recipients),
            hour: number(FactSet::HOUR, input.time.hour()),
            weekday: if reads.any(FactSet::WEEKDAY) { input.time.weekday() } else { "" },
            date: if reads.any(FactSet::DATE) { input.time.date() } else { String::new() },
            bands: if reads.any(FactSet::QUOTA) { bands.take(source.names.limits.len()).collect() } else { Vec::new() },
            outside: if reads.any(FactSet::PLACES) { source.outside() } else { &[] },
            changes_outside: if reads.any(FactSet::PLACES) { source.changes_outside() } else { &[] },
            matches: if reads.any(FactSet::PATTERNS) { source.matches() } else { &[] },
            answers: reads.any(FactSet::ANSWERS).then_some(&analysis.answers),
            given: source.given(selected),
        }
    }
}

/// Encodes a value as a cache key. Returns `None` if the key is too long to be cached.
///
/// The key is the concatenation of the bytes that `Hash` writes for each field. That encoding is
/// prefix-free, so the boundaries between fields are unambiguous. Different values of one type
/// never share a key.
pub(super) fn cache_key(value: &impl Hash) -> Option<Vec<u8>> {
    let mut key = KeyWriter(Some(Vec::with_capacity(KEY_BYTES_MAX)));
    value.hash(&mut key);
    key.0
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
