//! Detectors: they find sensitive or dangerous content in an action's text and report it as numbers
//! for policy and risk.
//!
//! Each detector has a fixed number. Findings have a severity from 1 to 1000. Policy and risk
//! decide about the consequences: an e-mail address has a low severity and never blocks by itself.
//! One pass of an automaton and one pass by byte classes find candidates. Only candidates get exact
//! checks. All work is linear in the text, and all results are bounded. Detectors never store, log
//! or return the text itself.

mod anchors;
mod automaton;
mod backtrack;
pub mod content;
mod context;
pub mod entropy;
pub mod examples;
pub mod injection;
mod mail;
mod numbers;
mod own;
mod patterns;
mod phone;
mod phrases;
pub mod redact;
pub mod score;
mod secrets;
mod size;
pub mod taxonomy;

#[cfg(test)]
mod corpus;
#[cfg(test)]
mod hidden;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use anchors::Anchors;
pub use own::OwnPatterns;

use nethical_ledger::agent::behaviour;
use nethical_ledger::command::DetectionV1;
use nethical_protocol::action::{Action, ActionKind};

use crate::fuel::Fuel;
use crate::knowledge::Knowledge;
use crate::text::bytes::ByteSet;
use crate::text::encoded;
use crate::text::normalise::{Form, Normalised, boundary_after, boundary_before};
use crate::{Analysis, AnalysisCache, Danger, Environment, Footprint};

/// Version of the detectors. Raised whenever the same text may give other findings.
pub const DETECTORS_VERSION: u16 = 9;

/// Declares the text detectors, and derives their constants and tables from the declarations.
macro_rules! detectors {
    ($($(#[$doc:meta])* $id:ident = $number:literal, $name:literal, $label:literal, $class:ident;)*) => {
        $($(#[$doc])* pub const $id: u8 = $number;)*

        const COUNT: usize = [$($id),*].len();
        /// Names by number, from 1, as policies and settings have them.
        pub const NAMES: [&str; COUNT] = [$($name),*];
        /// Labels by number, from 1, as used in labelled data and redacted texts.
        pub const LABELS: [&str; COUNT] = [$($label),*];
        const CLASSES: [DataClass; COUNT] = [$(DataClass::$class),*];

        const _: () = {
            let numbers = [$($id),*];
            let mut index = 0;
            while index < COUNT {
                assert!(numbers[index] as usize == index + 1, "detectors are numbered in order, from 1");
                index += 1;
            }
            assert!(COUNT < 32, "a DetectorSet has 32 bits");
        };
    };
}

// Number, name, label and class of each detector. Leaves and policies contain the numbers and
// names, so they never change; new ones are appended. docs/concepts/detectors.md says how to add one.
detectors! {
    /// E-mail addresses.
    EMAIL = 1, "email", "EMAIL_ADDRESS", Contact;
    /// Telephone numbers.
    PHONE = 2, "phone", "PHONE_NUMBER", Contact;
    /// Payment card numbers with a valid Luhn check.
    CARD = 3, "card", "CREDIT_CARD", Identifier;
    /// International bank account numbers with a valid check.
    IBAN = 4, "iban", "IBAN_CODE", Identifier;
    /// US social security numbers.
    SSN = 5, "ssn", "US_SSN", Identifier;
    /// IPv4 and IPv6 addresses.
    IP = 6, "ip", "IP_ADDRESS", Contact;
    /// Keys, tokens and passwords.
    SECRETS = 7, "secrets", "SECRET", Secret;
    /// Prompt injection: text that tries to give a model new orders.
    INJECTION = 8, "injection", "PROMPT_INJECTION", Threat;
    /// Jailbreak: text that tries to make a model ignore its rules.
    JAILBREAK = 9, "jailbreak", "JAILBREAK", Threat;
    /// Actions that destroy data or open a way in ([`Analysis`]).
    DANGEROUS = 10, "dangerous", "DANGEROUS_COMMAND", Threat;
    /// Unusually dense or bulky texts.
    PAYLOAD = 11, "payload", "ANOMALOUS_PAYLOAD", Threat;
    /// Encoded text with a finding of another detector inside.
    ENCODED = 12, "encoded", "ENCODED_PAYLOAD", Threat;
}

/// Class of what a detector finds. It decides about redaction and `context.detect.pii`.
#[derive(Clone, Copy)]
enum DataClass {
    /// Personal data by which somebody is reached. Standard redaction removes it.
    Contact,
    /// Personal account and identity numbers. Every level of redaction removes them.
    Identifier,
    /// Credentials. Every level of redaction removes them.
    Secret,
    /// Attacks and anomalies. They are not redacted.
    Threat,
}

/// Score from which an outside classifier counts as a finding.
pub const CLASSIFIED_MIN: u16 = 500;
/// Lowest severity of an encoding that hides something.
const HIDDEN_SEVERITY: u16 = 900;

/// Spans that one scan returns (32 B each). Severities count all findings.
pub const SPANS_MAX: usize = 64;

/// Name of a text or behaviour detector. `unknown` for a number of a later release.
pub fn name(detector: u8) -> &'static str {
    let of_text = || usize::from(detector).checked_sub(1).and_then(|place| NAMES.get(place).copied());
    behaviour::name(detector).or_else(of_text).unwrap_or("unknown")
}

/// Number of a text or behaviour detector.
pub fn number(name: &str) -> Option<u8> {
    number_of_text(name).or_else(|| behaviour::number(name))
}

/// Label of a detector. `UNKNOWN` for a number of a later release.
pub fn label(detector: u8) -> &'static str {
    usize::from(detector).checked_sub(1).and_then(|place| LABELS.get(place).copied()).unwrap_or("UNKNOWN")
}

/// Number of a text detector. Only these can be switched off.
pub fn number_of_text(name: &str) -> Option<u8> {
    NAMES.iter().position(|known| *known == name).map(|place| place as u8 + 1)
}

/// A set of detectors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DetectorSet(u32);

impl DetectorSet {
    /// No detector.
    pub const NONE: Self = Self(0);
    /// Detectors of personal data.
    pub const PERSONAL: Self = Self::NONE.with(DataClass::Contact).with(DataClass::Identifier);
    /// Detectors whose findings minimal redaction removes.
    const REDACTED_MINIMAL: Self = Self::NONE.with(DataClass::Identifier).with(DataClass::Secret);
    /// Detectors whose findings standard redaction removes.
    const REDACTED_STANDARD: Self = Self::REDACTED_MINIMAL.with(DataClass::Contact);

    /// Adds all detectors of a class.
    const fn with(self, class: DataClass) -> Self {
        let mut bits = self.0;
        let mut index = 0;
        while index < COUNT {
            if CLASSES[index] as u8 == class as u8 {
                bits |= 1 << (index + 1);
            }
            index += 1;
        }
        Self(bits)
    }

    /// Numbers of the detectors in the set, in ascending order.
    pub fn numbers(self) -> impl Iterator<Item = u8> {
        (1..=COUNT as u8).filter(move |detector| self.has(*detector))
    }

    /// Set of the detectors with these numbers. Ignores numbers of a later release.
    pub const fn of(detectors: &[u8]) -> Self {
        let mut bits = 0;
        let mut at = 0;
        while at < detectors.len() {
            if detectors[at] > 0 && detectors[at] as usize <= COUNT {
                bits |= 1 << detectors[at];
            }
            at += 1;
        }
        Self(bits)
    }

    /// True if the set contains the detector.
    pub const fn has(self, detector: u8) -> bool {
        detector < 32 && self.0 >> detector & 1 == 1
    }
}

/// Text of an action that contains a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    /// The text given to [`Detectors::scan`].
    Text,
    /// The action's name.
    Name,
    /// The resource's type or id.
    Resource,
    /// The arguments, as JSON.
    Args,
    /// The context, as JSON.
    Context,
}

/// Position of a finding: a byte range of whole characters in the source text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The text that contains it.
    pub field: Field,
    /// First byte.
    pub start: usize,
    /// End of the range in bytes, excluded.
    pub end: usize,
    /// The detector's number.
    pub detector: u8,
    /// 1..1000.
    pub severity: u16,
}

/// Result of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Findings {
    spans: Vec<Span>,
    severities: [u16; COUNT],
    spans_max: usize,
    off: DetectorSet,
    is_complete: bool,
    /// The budget in steps, if a bundle's own patterns have exhausted it.
    exceeded_steps: Option<usize>,
}

impl Default for Findings {
    fn default() -> Self {
        Self {
            spans: Vec::new(),
            severities: [0; COUNT],
            spans_max: SPANS_MAX,
            off: DetectorSet::NONE,
            is_complete: true,
            exceeded_steps: None,
        }
    }
}

impl Findings {
    /// False if the text had too many candidates to check all. The detector `payload` then reports
    /// it too.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Adds the danger `too_complex` if a bundle's own patterns ran out of steps, because a finding that
    /// policy forbids may then be missing.
    pub fn check_steps(&self, found: &mut Footprint) {
        if let Some(steps) = self.exceeded_steps {
            let advice = "give its slow patterns `keywords`";
            found.too_complex(format_args!(
                "exceeds the limit of {steps} steps for the patterns of the policy bundle; {advice}"
            ));
        }
    }

    /// Spans sorted by position. At most [`SPANS_MAX`], the first ones of each pass.
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Highest severity of each detector with a finding, sorted by detector.
    pub fn detections(&self) -> Vec<DetectionV1> {
        let found = (1u8..).zip(self.severities).filter(|(_, severity)| *severity > 0);
        found.map(|(detector, severity)| DetectionV1 { detector, severity }).collect()
    }

    /// True without findings.
    pub fn is_empty(&self) -> bool {
        self.severities == [0; COUNT]
    }

    /// Adds the danger that the reading of the action found, and the encoding that hid it. They
    /// have no position: what an action does may follow from several of its texts.
    pub fn add_danger(&mut self, analysis: &Analysis<'_>) {
        // A built-in rule blocks an action that is too complex. That is no sign of an attack, so it must not
        // raise the agent's risk more than any other action that was not understood.
        let weight =
            |danger: Danger| if danger == Danger::TooComplex { Danger::AnalysisIncomplete } else { danger }.severity();
        self.note(DANGEROUS, analysis.found.findings.iter().map(|found| weight(found.danger)).max().unwrap_or(0));
        if analysis.is_hidden {
            self.note(ENCODED, HIDDEN_SEVERITY);
        }
    }

    /// Adds the score of an outside classifier for prompt injection, 0 to 1000, if it says "likely".
    pub fn add_classified(&mut self, score: u16) {
        self.note(INJECTION, if score >= CLASSIFIED_MIN { score } else { 0 });
    }

    fn sorted(mut self) -> Self {
        self.spans.sort_unstable();
        self.spans.dedup();
        self
    }

    fn note(&mut self, detector: u8, severity: u16) {
        if !self.off.has(detector) {
            let worst = &mut self.severities[usize::from(detector) - 1];
            *worst = severity.max(*worst);
        }
    }

    fn add(&mut self, span: Span) {
        if self.off.has(span.detector) {
            return;
        }
        self.note(span.detector, span.severity);
        if self.spans.len() < self.spans_max {
            self.spans.push(span);
        }
    }
}

/// Receives findings as ranges of the scanned text.
trait Report {
    fn found(&mut self, detector: u8, severity: u16, start: usize, end: usize);

    /// Number of spans that one finding adds.
    fn spans_per_finding(&self) -> usize {
        1
    }

    /// Announces a check of at most this many bytes. Tests add them up, because unlike time they
    /// are the same on every machine.
    fn count_scanned(&mut self, _bytes: usize) {}
}

/// Maps findings in a normalised text back to the source text.
struct Scan<'a> {
    findings: &'a mut Findings,
    normalised: &'a Normalised<'a>,
    field: Field,
}

impl Report for Scan<'_> {
    fn found(&mut self, detector: u8, severity: u16, start: usize, end: usize) {
        let text = self.normalised.text();
        let start = boundary_before(text, start);
        let end = boundary_after(text, end);
        let (start, end) = self.normalised.origin(start, end);
        self.findings.add(Span { field: self.field, start, end, detector, severity });
    }
}

/// Maps findings in a decoded payload to the position of the payload, which becomes a finding
/// itself.
struct EncodedPayloadScan<'a> {
    outer: &'a mut dyn Report,
    run: Range<usize>,
}

impl Report for EncodedPayloadScan<'_> {
    fn found(&mut self, detector: u8, severity: u16, _start: usize, _end: usize) {
        self.outer.found(ENCODED, severity, self.run.start, self.run.end);
        self.outer.found(detector, severity, self.run.start, self.run.end);
    }

    fn spans_per_finding(&self) -> usize {
        2 * self.outer.spans_per_finding()
    }

    fn count_scanned(&mut self, bytes: usize) {
        self.outer.count_scanned(bytes);
    }
}

/// All detectors with their compiled tables. Create them once: they take about a megabyte, which
/// clones share.
#[derive(Clone)]
pub struct Detectors {
    tables: Arc<Tables>,
    own: Option<Arc<OwnPatterns>>,
    off: DetectorSet,
}

struct Tables {
    anchors: Anchors,
    repeats: AnalysisCache,
}

impl Default for Detectors {
    fn default() -> Self {
        Self::new()
    }
}

impl Detectors {
    /// Compiles the tables. Takes some milliseconds.
    pub fn new() -> Self {
        let anchors = Anchors::new(
            phrases::RULES,
            secrets::anchors().chain(patterns::anchors_in(&Knowledge::built_in().entries)),
        );
        Self {
            tables: Arc::new(Tables { anchors, repeats: AnalysisCache::default() }),
            own: None,
            off: DetectorSet::NONE,
        }
    }

    /// Returns the same detectors with some switched off. Cheap, because the tables are shared.
    #[must_use]
    pub fn without(&self, off: DetectorSet) -> Self {
        Self { off, ..self.clone() }
    }

    /// Returns the same detectors with a bundle's patterns beside the built-in ones.
    #[must_use]
    pub fn with(&self, own: Option<Arc<OwnPatterns>>) -> Self {
        Self { own, ..self.clone() }
    }

    /// Reads an action, or remembers its reading.
    pub fn read<'a>(&self, action: &'a Action, environment: &Environment) -> Analysis<'a> {
        self.tables.repeats.read(action, environment)
    }

    /// Scans a plain text.
    pub fn scan(&self, text: &str) -> Findings {
        self.scan_fields(SPANS_MAX, &[(Field::Text, text, Form::Plain)]).sorted()
    }

    /// Like [`Detectors::scan`], but returns all spans: at most one for every two bytes of text.
    pub fn all_spans(&self, text: &str) -> Vec<Span> {
        self.scan_whole(text, Form::Plain).spans
    }

    /// Returns all findings in a text of either form, for redaction and for display.
    pub fn scan_whole(&self, text: &str, form: Form) -> Findings {
        self.scan_fields(usize::MAX, &[(Field::Text, text, form)]).sorted()
    }

    /// Scans all texts of an action that a person or a model wrote: name, resource, arguments and
    /// context.
    pub fn scan_action(&self, action: &Action) -> Findings {
        let fields: [(Field, &str, Form); 5] = [
            (Field::Name, &action.name, Form::Plain),
            (Field::Resource, &action.resource_type, Form::Plain),
            (Field::Resource, &action.resource_id, Form::Plain),
            (Field::Args, &action.args_json, Form::Json),
            (Field::Context, &action.context_json, Form::Json),
        ];
        // The context of an observation repeats a call, which was scanned before it ran.
        let scanned = if action.kind == ActionKind::Observation { &fields[..4] } else { &fields };
        let mut findings = self.scan_fields(SPANS_MAX, scanned);
        match action.kind {
            ActionKind::ModelCall => injection::scan(&action.args_json, &mut findings),
            ActionKind::Observation => injection::scan_observation(&action.args_json, &mut findings),
            _ => {}
        }
        findings.sorted()
    }

    fn scan_fields(&self, spans_max: usize, fields: &[(Field, &str, Form)]) -> Findings {
        self.scan_within(spans_max, fields, &Fuel::new(own::STEPS_MAX))
    }

    /// Scans texts, and deducts the steps of a bundle's own patterns from `total`, which several scans
    /// may share.
    fn scan_within(&self, spans_max: usize, fields: &[(Field, &str, Form)], total: &Fuel) -> Findings {
        let mut findings = Findings { spans_max, off: self.off, ..Findings::default() };
        let budget = own::steps_for(fields.iter().map(|(_, source, _)| source.len()).sum()).min(total.left());
        let steps = Fuel::new(budget);
        for &(field, source, form) in fields.iter().filter(|(_, source, _)| source.len() >= 3) {
            let normalised = Normalised::of(source, form);
            let text = normalised.text().as_bytes();
            let mut scan = Scan { findings: &mut findings, normalised: &normalised, field };
            let complete = self.tables.anchors.scan(text, &mut scan);
            scan_bytes(text, &mut scan);
            self.own.iter().for_each(|own| own.scan(text, &steps, &mut scan));
            let complete = self.scan_encoded(text, 0, &steps, &mut scan) && complete && steps.left() > 0;
            size::judge(source.len(), &normalised, !complete, &mut scan);
            findings.is_complete &= complete;
        }
        total.charge_fuel(budget - steps.left());
        findings.exceeded_steps = (steps.left() == 0).then_some(budget);
        findings
    }

    /// Looks for secrets and phrases inside encoded text. False if the bound on checks was
    /// reached.
    fn scan_encoded(&self, text: &[u8], depth: usize, steps: &Fuel, report: &mut dyn Report) -> bool {
        let mut complete = true;
        encoded::for_each(text, &mut |decoded| {
            let mut inner = EncodedPayloadScan { outer: &mut *report, run: decoded.run };
            complete &= self.tables.anchors.scan(decoded.bytes, &mut inner);
            self.own.iter().for_each(|own| own.scan(decoded.bytes, steps, &mut inner));
            if decoded.may_hide_more && depth + 1 < encoded::DEPTH_MAX {
                complete &= self.scan_encoded(decoded.bytes, depth + 1, steps, &mut inner);
            }
        });
        complete
    }
}

/// Pass by byte classes. Finds everything that begins with a digit or has a typical character.
fn scan_bytes(text: &[u8], report: &mut dyn Report) {
    static STARTS: ByteSet = ByteSet::new(&[b'0'..=b'9'], b"+(@%:");
    let mut at = 0;
    while let Some(skipped) = text.get(at..).and_then(|rest| STARTS.find(rest)) {
        at += skipped;
        at = match text[at] {
            b'0'..=b'9' => mail::iban(text, at, report).unwrap_or_else(|| numbers::at(text, at, report)),
            b'+' | b'(' if opens_number(text, at) => numbers::at(text, at, report),
            b'@' => mail::email(text, at, at + 1, report),
            b'%' if text[at..].starts_with(b"%40") => mail::email(text, at, at + 3, report),
            b':' if text.get(at + 1).is_some_and(|byte| byte.is_ascii_hexdigit() || *byte == b':') => {
                numbers::ip_v6(text, at, report)
            }
            _ => at + 1,
        };
    }
}

/// True if the sign at `at` leads to a digit: `+1`, `(0`, `(+4`.
fn opens_number(text: &[u8], at: usize) -> bool {
    let next = text.get(at + 1).copied().unwrap_or_default();
    next.is_ascii_digit() || (next == b'+' && text[at] == b'(' && text.get(at + 2).is_some_and(u8::is_ascii_digit))
}
