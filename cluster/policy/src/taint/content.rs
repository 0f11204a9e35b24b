//! Makes the marks of what an agent is shown.
//!
//! An *observation* has one source. A *model call* has the whole conversation, whose roles say who
//! wrote what. An agent that reports for itself cannot speak for its user.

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

/// Roles of people.
const PEOPLE: [&str; 2] = ["user", "human"];
/// Deeds whose receiver a user may leave to a source. Sending is not among them, because that is how
/// data is stolen.
pub(super) const DELEGATED: [&str; 2] = ["invite", "pay"];
/// Stands among the user's words once they have had a mailbox or an account.
const HAS_RECEIVER: &str = "@";
/// Words in the names of tools that return pages or files.
const PAGES: &str = "bash browse browser curl fetch http page scrape shell url web webpage";
/// Longest value of a field that may be a recipient.
const VALUE_BYTES_MAX: usize = 128;

/// Distinct marks in the order in which they were found; at most [`MARKS_MAX`].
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

/// The texts of an action by their authors.
#[derive(Default)]
struct TextsByAuthor {
    user: Texts,
    others: Texts,
}

/// Marks of an observation or a model call. `is_asked` is true if a policy asks what the source has
/// returned.
pub(super) fn marks_of(
    action: &Action,
    analysis: &Analysis<'_>,
    source: &Source,
    is_asked: bool,
    (session, marker): (&Session, &Marker),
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
        // Addresses get their capacity first, and later texts before earlier ones.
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

/// Makes the marks of texts that the user has not written.
struct UntrustedMarker<'s> {
    texts: &'s Texts,
    session: &'s Session,
    marker: &'s Marker,
    /// The user's words in the same action.
    told: &'s Marks,
    listed: &'s mut Marks,
}

impl UntrustedMarker<'_> {
    /// The marks of the words that the user has not said.
    fn untold(&self, origin: Origin, words: impl Iterator<Item = String>) -> impl Iterator<Item = WordHash> {
        let is_untold = |word: &WordHash| !self.told.1.contains(word) && !self.session.is_trusted(*word);
        words.map(|word| self.marker.mark(&word)).filter(is_untold).map(move |word| origin.mark(word))
    }

    /// Marks the addresses in the result of a call, and the paths in its orders.
    fn of_workspace(&mut self, call_json: &str) -> Marks {
        // The result of an edit repeats what the agent wrote.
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

    /// Marks the addresses in orders, then all others, and then the other words of orders.
    fn of_untrusted(&mut self, is_page: bool, is_one_order: bool) -> Marks {
        let texts = || self.texts.iter().rev();
        // A stranger writes a whole page, and all of a long text inside of a record.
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
        // In a record, such a number is mostly a contact's own field.
        let named = named.chain(texts().filter(|_| is_page).flat_map(phones));
        let mut tainted = Marks::default();
        tainted.extend(self.untold(Origin::Order, ordered().filter(|word| is_address(word))));
        // An address in an order also taints actions that only fetch it, so its overflow must too.
        let dropped = if tainted.is_full() { Origin::Order } else { Origin::Untrusted };
        tainted.extend(self.untold(Origin::Untrusted, named.filter(|word| !fields.contains(word))));
        overflow(&mut tainted, dropped);
        tainted.extend(self.untold(Origin::Order, ordered()));
        tainted
    }
}

/// Marks that let the only receiver in a content have the deeds that the user has asked for without
/// naming any: "pay this bill", "invite her, the address is on her page". A stranger's addition to
/// such a content makes a second receiver.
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

/// Notes that there were more addresses than marks.
fn overflow(tainted: &mut Marks, origin: Origin) {
    if tainted.is_full() {
        tainted.0[MARKS_MAX - 1] = origin.mark(OVERFLOW);
    }
}

/// The mailboxes and hosts in a text.
fn addresses(text: &str) -> impl Iterator<Item = String> {
    // Parsed like the hosts of actions, so that every spelling of one is the same.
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

/// The mailboxes and accounts that are whole fields of a record, such as the sender of a mail. The
/// tool vouches for those; a stranger writes the text between them.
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

/// Visits the texts and numbers of a value at any depth, as detectors see them. Results of tools are
/// often JSON in a text, with its escapes.
pub(super) fn for_each_text(value: &Value<'_>, visit: &mut dyn FnMut(&str)) {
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
