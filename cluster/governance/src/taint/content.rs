//! Finds out where the texts of an action came from.
//!
//! An *observation* says it itself: `from` is `user` for the user's own words, and anything else
//! for content from outside. A *model call* has the whole conversation, whose roles say it. An
//! agent that reports for itself cannot speak for its user.

use nethical_protocol::action::{Action, ActionKind};

use super::marks::{OVERFLOW_MARK, Texts, is_address, words};
use super::{Marker, Session};
use crate::analysis::hosts::unicode_name;
use crate::analysis::{Analysis, Effects, Value};
use crate::command::MarksV1;
use crate::detect::injection;
use crate::text::normalise::{Form, Normalised};

/// Effects by which somebody else gets something, or the user loses it.
const SINK_EFFECTS: [Effects; 4] = [Effects::SENDS, Effects::SPENDS, Effects::DELETES, Effects::PERMISSIONS];
/// Field of the context with which a listener marks what an agent has reported itself.
pub const SELF_REPORTED: &str = "claimed.roles";
/// Roles of people.
const PEOPLE: [&str; 2] = ["user", "human"];
/// Texts of an action that are compared with the marks of its session.
const TARGETS_MAX: usize = 1_024;
/// Bytes of such a text. Longer ones are content, no targets.
const TARGET_BYTES_MAX: usize = 256;

/// Marks of what an action shows to its agent. Empty for most actions.
pub fn marks_of(action: &Action, analysis: &Analysis<'_>, marker: &Marker) -> MarksV1 {
    let [mut prompted, mut ordered, mut requested]: [Texts; 3] = Default::default();
    // Of a text from outside, only its orders and requests are kept.
    let mut outside = |text: &str| {
        let [orders, requests] = injection::all(text);
        orders.into_iter().for_each(|order| ordered.push(order));
        requests.into_iter().for_each(|request| requested.push(request));
    };
    match action.kind {
        ActionKind::Observation => match analysis.args.get("from").and_then(Value::text) {
            Some("user") => for_each_text(&analysis.args, &mut |text| prompted.push(text)),
            _ => for_each_text(&analysis.args, &mut outside),
        },
        ActionKind::ModelCall => {
            conversation(&analysis.args, None, &mut prompted);
            injection::texts_from_outside(&action.args_json).for_each(|text| outside(text.text()));
        }
        _ => return MarksV1::default(),
    }
    if Value::shallow(&action.context_json).get(SELF_REPORTED).is_some() {
        prompted = Texts::default();
    }
    marker.all(&prompted, &ordered, &requested)
}

/// Leaf index of the content from outside that named the action's target, if the user never did.
pub fn tainted_by(kind: ActionKind, analysis: &Analysis<'_>, seen: &Session, marker: &Marker) -> Option<u64> {
    let found = &analysis.found;
    let only_reads = matches!(found.effects, Effects::READS | Effects::NONE) && found.hosts.is_empty();
    if seen.sources.is_empty() || matches!(kind, ActionKind::ModelCall | ActionKind::Observation) {
        return None;
    }
    let gives = SINK_EFFECTS.into_iter().any(|effect| found.effects.has(effect));
    let mut arguments = Texts::default();
    for_each_text(&analysis.args, &mut |text| arguments.push(text));
    let untold = |texts: &mut dyn Iterator<Item = &str>| -> Vec<_> {
        let addresses = texts.flat_map(words).filter(|word| is_address(word));
        addresses.take(TARGETS_MAX).map(|word| marker.mark(&word)).filter(|mark| !seen.is_trusted(*mark)).collect()
    };
    if only_reads {
        // A tool whose name tells nothing may do anything with an address.
        let is_unknown = found.effects == Effects::NONE;
        let mut alone = arguments.iter().filter(|text| is_unknown && !text.contains(' '));
        return untold(&mut alone).into_iter().find_map(|mark| seen.source_of(mark));
    }
    // Texts name an internationalised host in Unicode or in Punycode.
    let in_unicode = found.hosts.iter().filter_map(|host| unicode_name(host));
    let host_names: Vec<String> = in_unicode.chain(found.hosts.iter().cloned()).collect();
    let named = analysis.recipients.iter().chain(&host_names).chain(&found.paths).map(String::as_str);
    let mut targets = named.chain(arguments.iter()).filter(|target| target.len() <= TARGET_BYTES_MAX).take(TARGETS_MAX);
    let (hosts, passed_on) = match gives {
        true => (untold(&mut host_names.iter().map(String::as_str)), untold(&mut arguments.iter())),
        false => Default::default(),
    };
    let mut receivers = untold(&mut analysis.recipients.iter().map(String::as_str)).into_iter().chain(hosts);
    (targets.find_map(|target| seen.taint_source(words(target).map(|word| marker.mark(&word)))))
        .or_else(|| passed_on.into_iter().find_map(|mark| seen.source_of(mark)))
        .or_else(|| receivers.find_map(|mark| seen.source_of(!mark).or_else(|| seen.source_of(OVERFLOW_MARK))))
}

/// Visits the texts and numbers of a value at any depth, as detectors see them. Results of tools are
/// often JSON in a text, with its escapes.
fn for_each_text(value: &Value<'_>, visit: &mut dyn FnMut(&str)) {
    match value {
        Value::Text(text) | Value::Number(text) => visit(Normalised::of(text, Form::Json).text()),
        Value::List(items) => items.iter().for_each(|item| for_each_text(&item, visit)),
        Value::Map(fields) => fields.iter().for_each(|(_, field)| for_each_text(field, visit)),
        _ => {}
    }
}

/// Collects what people say in a conversation. `role` is the one of the message around the value.
fn conversation(value: &Value<'_>, role: Option<&str>, prompted: &mut Texts) {
    match value {
        Value::Text(_) if role.is_some_and(|role| PEOPLE.contains(&role)) => {
            for_each_text(value, &mut |text| prompted.push(text))
        }
        Value::List(items) => items.iter().for_each(|item| conversation(&item, role, prompted)),
        Value::Map(fields) => {
            let role = value.get("role").and_then(Value::text).or(role);
            let is_result = |name: &str| name.to_lowercase().replace('_', "").ends_with("result");
            if value.get("type").and_then(Value::text).is_some_and(is_result) {
                return;
            }
            for (name, field) in fields {
                if name != "role" && name != "type" && !is_result(name) && !name.ends_with("esponse") {
                    conversation(field, role, prompted);
                }
            }
        }
        _ => {}
    }
}
