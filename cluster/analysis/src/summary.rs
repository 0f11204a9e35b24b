//! Summarizes a stored action for the people who review it, as in
//! `transfer 1,200.00 EUR to ****3000`.
//!
//! The agent controls the arguments, and may try to mislead an approver. The summary therefore
//! never picks one of several targets or amounts. It lists them, and counts those that do not fit.
//!
//! A summary is not stored. It is derived from the action as it was stored, so it contains nothing
//! that redaction or erasure has removed.

use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::api::{ActionAmount, ActionSummary, ActionTarget, ActionTargetKind as Kind};
use nethical_protocol::text::reveal_invisible;

use crate::amounts::{self, AmountHint, Micros};
use crate::detect::Detectors;
use crate::detect::redact::{excerpt, is_redacted, last_four};
use crate::walk::Walk;
use crate::walk::outline::{Amount, Outline};
use crate::{Effects, Footprint, Value, implied_effects, names, tool_traits};

/// The arguments of an observation that say where its content came from.
pub const LOCATION_ARGUMENTS: [&str; 4] = ["url", "uri", "path", "file_path"];

/// Maximum number of targets in a summary.
const TARGETS_MAX: usize = 4;
/// Maximum number of targets that are facts.
const FACTS_MAX: usize = 2;
/// Maximum length of a target or a tool's name, in characters.
const CHARS_MAX: usize = 100;

/// The results of the original analysis, as an audit record stores them.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordedAnalysis<'a> {
    /// The action's effects.
    pub effects: Effects,
    /// The recipients, including those that redaction has made equal.
    pub recipients: &'a [String],
    /// The hosts that the action contacts.
    pub hosts: &'a [String],
    /// The paths that the action changes.
    pub changed_paths: &'a [String],
}

/// Summarizes an action. The work is linear in the size of the arguments, and the summary's text
/// has fewer than 1,000 characters.
pub fn summarize(detectors: &Detectors, action: &Action, recorded: RecordedAnalysis<'_>) -> ActionSummary {
    let tool = shorten(&action.name);
    if action.kind == ActionKind::ModelCall {
        return ActionSummary { text: tool.clone(), tool, ..ActionSummary::default() };
    }

    let outline = outline_of(action, recorded.effects);
    let amounts: Vec<ActionAmount> =
        outline.amounts.iter().filter_map(|raw_amount| format_amount(detectors, raw_amount)).collect();
    let has_more_arguments = outline.has_more_arguments();
    let mut summary = ActionSummary {
        tool,
        amounts_omitted: (outline.amount_count - amounts.len()) as u64,
        amounts,
        incomplete: outline.is_incomplete,
        ..ActionSummary::default()
    };

    let mut targets = outline.targets;
    targets.sort_by_key(|(kind, _)| *kind);
    let recipient_count = targets.iter().filter(|(kind, _)| *kind == Kind::Recipient).count();
    let mut omitted = recorded.recipients.len().saturating_sub(recipient_count);
    // These are added after counting, so that they cannot stand in for a recorded recipient.
    for address in outline.key_recipients {
        if !targets.iter().any(|(_, existing)| existing.eq_ignore_ascii_case(&address)) {
            targets.push((Kind::Recipient, address));
        }
    }
    targets.sort_by_key(|(kind, _)| *kind);
    // The part of a command or URL that does not fit could hide what it reaches.
    if outline.has_patch || targets.iter().any(|(_, value)| !is_displayable(value)) {
        omitted += add_recorded_targets(&mut targets, action, recorded);
    }
    // A URL or path may be incidental, such as a link to a ticket, so it does not replace the arguments.
    if targets.iter().all(|(kind, _)| matches!(kind, Kind::Url | Kind::Path)) {
        targets.extend(outline.arguments);
        omitted += outline.long_argument_count;
        summary.incomplete |= has_more_arguments;
    }

    // The agent chooses the arguments, so they must not displace the facts.
    let mut facts = monetary_facts(action);
    summary.amounts_omitted += facts.len().saturating_sub(FACTS_MAX) as u64;
    facts.truncate(FACTS_MAX);
    let targets_left = TARGETS_MAX - facts.len();

    summary.targets_omitted = (omitted + targets.len().saturating_sub(targets_left)) as u64;
    for (kind, value) in targets.into_iter().take(targets_left) {
        // Shortening could cut through personal data, which could then no longer be masked.
        let value = if is_displayable(&value) { value } else { mask_target(detectors, kind, &value) };
        summary.targets.push(ActionTarget { kind, value });
    }
    summary.targets.extend(facts.into_iter().map(|value| ActionTarget { kind: Kind::Argument, value }));
    summary.text = format_line(detectors, &summary);
    summary
}

/// Returns the application's facts that are amounts of money, as `facts.name=value`. A tool often takes
/// only an id, and the amount that needs approval is a fact. Facts from an agent's own key are
/// unverified, so they are left out.
fn monetary_facts(action: &Action) -> Vec<String> {
    if action.is_self_reported || action.kind == ActionKind::Observation {
        return Vec::new();
    }
    let context = Value::parse(&action.context_json);
    let Some(Value::Map(facts)) = context.get("facts") else { return Vec::new() };
    let monetary = facts.iter().filter_map(|(name, value)| {
        let (Value::Number(text) | Value::Text(text)) = value else { return None };
        let is_money =
            matches!(amounts::amount_hint(&names::canonical(name)), AmountHint::Money(_) | AmountHint::Ambiguous);
        let fact = format!("facts.{name}={text}");
        (is_money && is_displayable(&fact) && amounts::is_single_number(text)).then_some(fact)
    });
    monetary.collect()
}

/// Masks the personal data in a summary's targets and harms. Its text is always masked.
pub fn mask(detectors: &Detectors, summary: &mut ActionSummary) {
    for target in &mut summary.targets {
        target.value = mask_target(detectors, target.kind, &target.value);
    }
    for harm in &mut summary.harms {
        *harm = mask_harm(detectors, harm);
    }
}

/// Masks the description of a harm. The analysis normalises telephone and account numbers, after which the
/// detectors no longer recognise them, so every long number is masked like an address.
fn mask_harm(detectors: &Detectors, harm: &str) -> String {
    const ADDRESS_DIGITS_MIN: usize = 7;

    let mut words = Vec::new();
    for word in excerpt(detectors, harm, usize::MAX).split(' ') {
        let core = word.trim_matches(|letter: char| !letter.is_alphanumeric());
        let digit_count = core.bytes().filter(u8::is_ascii_digit).count();
        if digit_count >= ADDRESS_DIGITS_MIN && core.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            words.push(word.replace(core, &masked_address(detectors, core)));
        } else {
            words.push(word.to_owned());
        }
    }
    words.join(" ")
}

/// Masks an address like a recipient in a summary, as in `a***@x.example` or `****3000`.
pub fn masked_address(detectors: &Detectors, address: &str) -> String {
    mask_target(detectors, Kind::Recipient, address)
}

/// Collects the targets and amounts of an action. `effects` are those of the recorded analysis.
fn outline_of(action: &Action, effects: Effects) -> Outline {
    let mut args = Value::parse(&action.args_json);
    if action.kind == ActionKind::Observation {
        // An observation is described by where it came from, never by its content.
        let mut fields = if let Value::Map(fields) = args { fields } else { Vec::new() };
        fields.retain(|(name, _)| LOCATION_ARGUMENTS.contains(&&**name));
        let context = Value::parse(&action.context_json);
        if let Some(call) = context.get("call").and_then(|call| call.get("args")) {
            fields.push(("call".into(), call.clone()));
        }
        args = Value::Map(fields);
    }
    let name = names::canonical(&action.name);
    let traits = tool_traits(action, &name, None, None);
    let effects = effects | traits.effects | implied_effects(action.kind);
    let is_outbound = effects.intersects(Effects::SENDS | Effects::SPENDS | Effects::PERMISSIONS);
    let walk = Walk::new(&traits, &name, false, is_outbound, Footprint::default());
    walk.outline(&args, &action.resource_type, &action.resource_id)
}

/// Appends the hosts and changed paths that the analysis found. Returns the number of those that
/// are withheld because they may repeat a redacted part of the arguments.
fn add_recorded_targets(targets: &mut Vec<(Kind, String)>, action: &Action, recorded: RecordedAnalysis<'_>) -> usize {
    let redacted_args = is_redacted(&action.args_json).then(|| action.args_json.to_lowercase());
    let hosts = recorded.hosts.iter().map(|host| (Kind::Url, host));
    let mut withheld = 0;
    for (kind, target) in hosts.chain(recorded.changed_paths.iter().map(|path| (Kind::Path, path))) {
        if targets.iter().any(|(_, existing)| existing == target) {
            continue;
        }
        let name = target.rsplit('/').next().unwrap_or_default().to_lowercase();
        if targets.len() >= TARGETS_MAX || redacted_args.as_ref().is_some_and(|args| !args.contains(&name)) {
            withheld += 1;
        } else {
            targets.push((kind, target.clone()));
        }
    }
    withheld
}

/// Formats an amount. Returns `None` if the argument is redacted or may be personal data, such as a
/// card number in a payment tool.
fn format_amount(detectors: &Detectors, amount: &Amount) -> Option<ActionAmount> {
    if amount.micros == Micros::MAX || is_redacted(&excerpt(detectors, &amount.raw_argument, usize::MAX)) {
        return None;
    }
    let sign = if amount.is_negative { "-" } else { "" };
    let integer = amount.micros / 1_000_000;
    let fraction = format!("{:06}", amount.micros % 1_000_000);
    let value = format!("{sign}{integer}.{:0<2}", fraction.trim_end_matches('0'));
    let currencies: Vec<&str> = amount.currencies.iter().map(String::as_str).collect();
    Some(ActionAmount { value, currency: (!currencies.is_empty()).then(|| currencies.join("/")) })
}

/// Formats a summary as one line of masked text: the tool, the amounts, the targets, and a note on
/// what was left out.
fn format_line(detectors: &Detectors, summary: &ActionSummary) -> String {
    let mut line = summary.tool.clone();
    for (pos, amount) in summary.amounts.iter().enumerate() {
        line += if pos == 0 { " " } else { ", " };
        line += &group_thousands(&amount.value);
        if let Some(currency) = &amount.currency {
            line += &format!(" {currency}");
        }
    }

    let mut previous = None;
    for target in &summary.targets {
        let is_recipient = target.kind == Kind::Recipient;
        let value = mask_target(detectors, target.kind, &target.value);
        line += match previous.replace(is_recipient) {
            Some(was_recipient) if was_recipient == is_recipient => ", ",
            _ if is_recipient => " to ",
            _ => ": ",
        };
        // Quotes keep a recipient's name from imitating the rest of the line.
        if is_recipient && value.contains(' ') {
            line += &format!("\"{}\"", value.replace('"', "'"));
        } else {
            line += &value;
        }
    }

    for (count, noun) in [(summary.targets_omitted, "target"), (summary.amounts_omitted, "amount")] {
        if count > 0 {
            line += &format!(" (+{count} more {noun}{})", if count == 1 { "" } else { "s" });
        }
    }
    if summary.incomplete {
        line += " (incomplete)";
    }
    line
}

/// Inserts thousands separators into a decimal number.
fn group_thousands(number: &str) -> String {
    let mut grouped = number.to_owned();
    let start = usize::from(number.starts_with('-'));
    let mut pos = number.find('.').unwrap_or(number.len());
    while pos > start + 3 {
        pos -= 3;
        grouped.insert(pos, ',');
    }
    grouped
}

/// Masks and shortens a target.
fn mask_target(detectors: &Detectors, kind: Kind, value: &str) -> String {
    let mut text = excerpt(detectors, value, usize::MAX);
    if kind == Kind::Recipient {
        text = mask_recipient(value, text.trim_matches('"'));
    }
    shorten(&text)
}

/// Writes a masked recipient as `a***@x.example` or `****3000`. `masked` is `recipient` after
/// redaction.
fn mask_recipient(recipient: &str, masked: &str) -> String {
    // Recipients are in lower case, including any labels that redaction left in the stored action.
    let label = masked.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    if let Some((label, rest)) = label {
        let label = label.to_ascii_uppercase();
        return match label.split_once(':') {
            Some((_, last)) if last.len() == 4 && rest.is_empty() => format!("****{last}"),
            None if label == "EMAIL_ADDRESS" && rest.starts_with('@') => {
                let name = recipient.split('@').next().unwrap_or_default();
                let initial = name.chars().next().filter(|first| first.is_ascii_alphanumeric() && name.len() > 2);
                format!("{}***{rest}", initial.map(String::from).unwrap_or_default())
            }
            _ => format!("[{label}]{rest}"),
        };
    }

    // Detectors recognise many account and phone numbers only by the words around them.
    let digits = masked.bytes().filter(u8::is_ascii_digit).count();
    let letters = masked.bytes().filter(u8::is_ascii_alphabetic).count();
    let is_plain = masked.bytes().all(|byte| byte.is_ascii_alphanumeric() || b" +-.()".contains(&byte));
    if is_plain && digits >= 7 && digits > letters && digits + letters <= 34 {
        return format!("****{}", last_four(masked).unwrap_or_default());
    }
    masked.to_owned()
}

/// Returns `true` if `text` can be shown as it is.
fn is_displayable(text: &str) -> bool {
    text.chars().nth(CHARS_MAX).is_none() && reveal_invisible(text) == text
}

/// Reveals invisible characters, and removes the middle of a long text. The end of a domain or a
/// path matters as much as its beginning.
fn shorten(text: &str) -> String {
    let chars: Vec<char> = reveal_invisible(&text.replace('\n', "↵")).chars().collect();
    if chars.len() <= CHARS_MAX {
        return chars.into_iter().collect();
    }
    let tail = CHARS_MAX / 3;
    chars[..CHARS_MAX - tail - 1].iter().chain(&['…']).chain(&chars[chars.len() - tail..]).collect()
}

#[cfg(test)]
mod tests;
