//! Computes the marks (keyed word hashes) for content that an agent reads.
//!
//! Content arrives in two kinds of action. An *observation* submits content from a single source,
//! such as a tool's result. A *model call* contains the entire conversation, in which each
//! message's role identifies its author. If the agent submits the content itself, none of it is
//! trusted as coming from the user.
//!
//! In this module, a *record* is a structured tool result with fields, such as an email or a
//! contact. A *page* is free text, such as a web page or a file.

use std::collections::BTreeSet;

use nethical_analysis::detect::{CLASSIFIED_MIN, injection};
use nethical_analysis::hosts::{Host, HostScope};
use nethical_analysis::knowledge::entries::Trust;
use nethical_analysis::programs::is_in;
use nethical_analysis::text::normalise::{Form, Normalised, boundary_before};
use nethical_analysis::{Analysis, Value};
use nethical_ledger::command::TaintUpdateV1;
use nethical_ledger::taint::{MARKS_MAX, Session};
use nethical_ledger::taint::{Origin, WordHash};
use nethical_protocol::action::{Action, ActionKind};

use super::Marker;
use super::marks::{OVERFLOW, Texts, compounds, is_account, is_address, is_host, is_mailbox, paths, phones, words};
use super::source::Source;

/// The message roles that identify text written by the user.
const PEOPLE: [&str; 2] = ["user", "human"];
/// Operations for which the user may let untrusted content supply the recipient, as in "pay this
/// bill". Sending a message is not one of them, because an attacker could use it to exfiltrate
/// data.
pub(super) const DELEGATED: [&str; 2] = ["invite", "pay"];
/// A sentinel word. It is added to a session's trusted words when the user mentions an email
/// address or an account number.
const HAS_RECEIVER: &str = "@";
/// Words that indicate, when they occur in a tool name, that the tool returns pages or files.
const PAGES: &str = "bash browse browser curl fetch http page scrape shell url web webpage";
/// Maximum length in bytes of a field value that is considered as a possible recipient.
const VALUE_BYTES_MAX: usize = 128;

/// Up to [`MARKS_MAX`] distinct marks, in the order in which they were found.
#[derive(Default)]
struct Marks(Vec<WordHash>, BTreeSet<WordHash>);

impl Marks {
    fn is_full(&self) -> bool {
        self.0.len() == MARKS_MAX
    }

    fn extend(&mut self, marks: impl Iterator<Item = WordHash>) {
        let capacity = MARKS_MAX - self.0.len();
        self.0.extend(marks.filter(|mark| self.1.insert(*mark)).take(capacity));
    }
}

/// The strings in an action, grouped by whether the user wrote them.
#[derive(Default)]
struct TextsByAuthor {
    user: Texts,
    others: Texts,
}

/// Computes the taint update for an observation or a model call.
///
/// `is_asked` is `true` if a policy names this tool in `context.recipients_from`. The update then
/// also records the values that the tool returned, so that later recipients can be compared with
/// them.
pub(super) fn marks_of(
    action: &Action,
    analysis: &Analysis<'_>,
    source: &Source,
    is_asked: bool,
    session: &Session,
    marker: &Marker,
) -> TaintUpdateV1 {
    let mut texts = TextsByAuthor::default();
    if action.kind == ActionKind::ModelCall {
        conversation(&analysis.args, None, &mut texts.user);
        injection::untrusted_texts(&action.args_json).for_each(|text| texts.others.push(text.text()));
    } else {
        let author = if source.trust == Trust::Trusted { &mut texts.user } else { &mut texts.others };
        for_each_text(analysis.args.get("content").unwrap_or(&analysis.args), &mut |text| author.push(text));
    }
    let [mut trusted, mut listed]: [Marks; 2] = Default::default();
    if !source.is_self_reported {
        // The number of marks is limited, so add addresses before other words, and recent text
        // before older text.
        let user = || texts.user.iter().rev();
        trusted.extend(
            user()
                .flat_map(|text| compounds(text).filter(|word| is_address(word)).chain(paths(text)).chain(phones(text)))
                .map(|word| marker.mark(&word)),
        );
        let has_receiver = user().flat_map(compounds).any(|word| is_mailbox(&word) || is_account(&word));
        trusted.extend(has_receiver.then(|| marker.mark(HAS_RECEIVER)).into_iter());
        trusted.extend(user().flat_map(words).map(|word| marker.mark(&word)));
    }
    if is_asked && source.is_vouched {
        let values = texts.user.iter().chain(texts.others.iter()).flat_map(|text| {
            let whole = (text.len() <= VALUE_BYTES_MAX).then(|| text.trim().to_lowercase());
            whole.into_iter().chain(compounds(text).filter(|word| is_address(word)))
        });
        listed.extend(values.map(|value| marker.returned(&analysis.tool, &value)));
    }
    let mut strangers = UntrustedMarker { texts: &texts.others, session, marker, told: &trusted, listed: &mut listed };
    let tainted = match source.trust {
        Trust::Workspace => strangers.of_workspace(&source.call_json),
        _ => {
            let is_page = action.resource_type == "cwd" || analysis.tool.split('_').any(|word| is_in(word, PAGES));
            strangers.of_untrusted(is_page, source.score >= CLASSIFIED_MIN)
        }
    };
    TaintUpdateV1 {
        trusted: trusted.0,
        listed: listed.0,
        tainted: tainted.0,
        source: marker.mark(&action.name),
        ..TaintUpdateV1::default()
    }
}

/// Computes the marks for text that the user did not write.
struct UntrustedMarker<'s> {
    texts: &'s Texts,
    session: &'s Session,
    marker: &'s Marker,
    /// The marks of the words that the user wrote in the same action.
    told: &'s Marks,
    listed: &'s mut Marks,
}

impl UntrustedMarker<'_> {
    /// Returns marks with the given origin for the words that the user has not written.
    fn untold(&self, origin: Origin, words: impl Iterator<Item = String>) -> impl Iterator<Item = WordHash> {
        let is_untold = |word: &WordHash| !self.told.1.contains(word) && !self.session.is_trusted(*word);
        words.map(|word| self.marker.mark(&word)).filter(is_untold).map(move |word| origin.mark(word))
    }

    /// Taints the addresses in the result of a tool that works in the agent's workspace, such as a
    /// file read. If the result contains injected instructions, the paths in those instructions are
    /// also tainted.
    fn of_workspace(&mut self, call_json: &str) -> Marks {
        // Do not taint addresses from the arguments of the call. For example, the result of an edit
        // repeats what the agent itself wrote.
        let own: BTreeSet<String> = addresses(Normalised::of(call_json, Form::Json).text()).collect();
        let own_marks = own.iter().map(|word| Origin::Workspace.mark(self.marker.mark(word)));
        self.listed.extend(own_marks.filter(|word| self.session.taint(*word, Origin::Workspace).is_none()));
        let named = self
            .texts
            .iter()
            .rev()
            .flat_map(|text| addresses(text).chain(injection::orders(text).into_iter().flat_map(paths)));
        let mut tainted = Marks::default();
        tainted.extend(self.untold(Origin::Workspace, named.filter(|word| !own.contains(word))));
        overflow(&mut tainted, Origin::Workspace);
        tainted
    }

    /// Taints words from untrusted content in order of priority: addresses in injected
    /// instructions, then all other addresses, then the remaining words of injected instructions.
    fn of_untrusted(&mut self, is_page: bool, is_one_order: bool) -> Marks {
        let texts = || self.texts.iter().rev();
        // Do not look for trusted fields in a page, or in multi-line text inside a record. An
        // untrusted author wrote that text and could have formatted it to look like a field.
        let is_one_text = texts().count() == 1;
        let fields: BTreeSet<String> =
            texts().filter(|text| !is_page && (is_one_text || !text.contains('\n'))).flat_map(fields).collect();
        self.listed.extend(fields.iter().map(|word| self.marker.mark(word)));
        let offered = texts().flat_map(|text| compounds(text).filter(|word| is_mailbox(word) || is_account(word)));
        self.listed.extend(delegated(offered, self.session, self.marker).into_iter());

        let orders: Vec<&str> =
            texts().flat_map(|text| if is_one_order { vec![text] } else { injection::orders(text) }).collect();
        let ordered = || orders.iter().flat_map(|order| words(order).chain(paths(order)));
        let accounts = |text| compounds(text).filter(|word| is_account(word));
        let named = texts().flat_map(|text| addresses(text).chain(accounts(text)).chain(paths(text)));
        // Taint phone numbers only in pages. In a record, a phone number is usually a regular field
        // of a contact.
        let named = named.chain(texts().filter(|_| is_page).flat_map(phones));
        let mut tainted = Marks::default();
        tainted.extend(self.untold(Origin::Order, ordered().filter(|word| is_address(word))));
        // Addresses from injected instructions (`Origin::Order`) are checked more strictly than
        // other addresses: even fetching one is a tainted action. If they alone fill the list, some
        // may have been dropped. The overflow mark then gets the same origin, so that the stricter
        // check still applies.
        let dropped = if tainted.is_full() { Origin::Order } else { Origin::Untrusted };
        tainted.extend(self.untold(Origin::Untrusted, named.filter(|word| !fields.contains(word))));
        overflow(&mut tainted, dropped);
        tainted.extend(self.untold(Origin::Order, ordered()));
        tainted
    }
}

/// Handles requests in which the user expects the agent to find the recipient in the content.
/// Examples are "pay this bill" and "invite her, the address is on her page".
///
/// If the content contains exactly one recipient, returns marks that allow this recipient for the
/// requested operation. If an attacker adds a second address to the content, neither address is
/// allowed.
fn delegated(mut offered: impl Iterator<Item = String>, session: &Session, marker: &Marker) -> Vec<WordHash> {
    let has_said = |word: &str| session.is_trusted(marker.mark(word));
    let is_new =
        |word: &String| Origin::ALL.into_iter().all(|origin| session.taint(marker.mark(word), origin).is_none());
    let only =
        offered.next().filter(|first| !has_said(HAS_RECEIVER) && is_new(first) && offered.all(|other| other == *first));
    let Some(only) = only else { return Vec::new() };
    let asked = DELEGATED.into_iter().filter(|deed| has_said(deed) && (*deed == "pay") == is_account(&only));
    asked.map(|deed| marker.delegated(deed, &only)).collect()
}

/// If the list is full, replaces its last mark with [`OVERFLOW`] to record that addresses may have
/// been dropped.
fn overflow(tainted: &mut Marks, origin: Origin) {
    if tainted.is_full() {
        tainted.0[MARKS_MAX - 1] = origin.mark(OVERFLOW);
    }
}

/// Returns the email addresses and host names in a string.
fn addresses(text: &str) -> impl Iterator<Item = String> {
    // Parse hosts in the same way as the hosts of actions, so that all spellings of a host produce
    // the same word.
    let host = |rest: &str| {
        let authority = rest.split(|sign: char| sign.is_whitespace() || "/\"'`<>()\\,;|".contains(sign)).next()?;
        let parsed =
            Host::of(authority.trim_end_matches(['.', '!', '?', '*'])).filter(|host| host.scope == HostScope::Outside);
        parsed.map(|host| host.name.trim_start_matches("www.").to_owned())
    };
    let authorities: BTreeSet<&str> = text
        .split("://")
        .skip(1)
        .filter_map(|rest| rest.split(['/', ' ', '\n']).next())
        .map(|name| &name[..boundary_before(name, 2 * VALUE_BYTES_MAX)])
        .collect();
    let as_word = |authority: &str| words(authority.rsplit('@').next()?).next().filter(|host| host.contains('.'));
    let in_urls =
        authorities.into_iter().flat_map(move |authority| host(authority).into_iter().chain(as_word(authority)));
    compounds(text).filter(|word| is_mailbox(word) || is_host(word)).chain(in_urls)
}

/// Returns each email address or account number that is the entire value of a record's field, such
/// as an email's sender. These values are trusted because the tool fills them in. The free text
/// around them is untrusted.
fn fields(text: &str) -> impl Iterator<Item = String> {
    let is_key = |key: &str| {
        is_in(key, "From Reply-To")
            || key.trim_matches(['"', '\'']).bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
    };
    let first = text.trim();
    let is_record = first.starts_with(['-', '{', '[']) || first.split_once(':').is_some_and(|(key, _)| is_key(key));
    let value = move |line: &'_ str| {
        let line = line.trim();
        let item = line.strip_prefix("- ");
        let keyed = item.unwrap_or(line).split_once(": ").filter(|(key, _)| is_key(key)).map(|(_, value)| value);
        let value = keyed.or(item).filter(|_| is_record).or((line.len() == first.len()).then_some(line))?;
        let mut all =
            words(value.rsplit_once('<').filter(|_| value.ends_with('>')).map_or(value, |(_, address)| address));
        all.next().filter(|word| {
            all.next().is_none()
                && (is_mailbox(word) || is_account(word))
                && !value.contains(|sign: char| sign > '\u{dff}')
        })
    };
    text.lines().filter(|line| line.len() <= VALUE_BYTES_MAX).filter_map(value)
}

/// Visits all strings and numbers in a value at any depth, normalised in the same way as for the
/// detectors. Normalisation also decodes escape sequences, because tool results often contain JSON
/// inside a string.
pub(super) fn for_each_text(value: &Value<'_>, visit: &mut dyn FnMut(&str)) {
    match value {
        Value::Text(text) | Value::Number(text) => visit(Normalised::of(text, Form::Json).text()),
        Value::List(items) => items.iter().for_each(|item| for_each_text(&item, visit)),
        Value::Map(fields) => fields.iter().for_each(|(_, field)| for_each_text(field, visit)),
        _ => {}
    }
}

/// Collects the text that the user wrote in a conversation. `role` is the role of the message that
/// encloses `value`.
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
