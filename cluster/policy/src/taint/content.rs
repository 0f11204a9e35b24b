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
use nethical_analysis::fuel::Fuel;
use nethical_analysis::knowledge::entries::Trust;
use nethical_analysis::programs::is_in;
use nethical_analysis::text::normalise::{Form, Normalised};
use nethical_analysis::{Analysis, Value};
use nethical_ledger::command::TaintUpdateV1;
use nethical_ledger::taint::{MARKS_MAX, SessionTaint};
use nethical_ledger::taint::{Origin, WordHash};
use nethical_protocol::action::{Action, ActionKind};

use super::Marker;
use super::addresses::{
    account_and_phone_numbers, address_field, addresses, grouped_numbers, linked_hosts, url_queries,
};
use super::marks::{
    CONTENT_FUEL, OVERFLOW, Texts, VALUE_COST, address_candidates, is_address, is_host, is_unsegmented_letter,
    normalised, paths, phrase, words,
};
use super::packages;
use super::records::{FIELD_BYTES_MAX, FIELD_WORDS_MAX, ResultParts};
use super::requests::described_records;
use super::source::{Source, is_coding_agent};

/// The message roles that identify text written by the user.
const USER_ROLES: [&str; 2] = ["user", "human"];
/// Words that indicate, when they occur in a tool name, that the tool returns pages or files.
const PAGE_TOOL_WORDS: &str = "bash browse browser curl fetch http page scrape shell url web webpage";

/// Up to [`MARKS_MAX`] distinct marks, in the order in which they were found.
#[derive(Default)]
struct MarkSet {
    marks: Vec<WordHash>,
    seen: BTreeSet<WordHash>,
}

impl MarkSet {
    fn is_full(&self) -> bool {
        self.marks.len() == MARKS_MAX
    }

    fn extend(&mut self, marks: impl Iterator<Item = WordHash>) {
        let capacity = MARKS_MAX - self.marks.len();
        self.marks.extend(marks.filter(|mark| self.seen.insert(*mark)).take(capacity));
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
/// `is_queried` is `true` if a policy names this tool in `context.recipients_from`. The update then
/// also records the values that the tool returned, so that later recipients can be compared with
/// them.
pub(super) fn taint_update_for(
    action: &Action,
    analysis: &Analysis<'_>,
    source: &Source,
    is_queried: bool,
    session: &SessionTaint,
    marker: &Marker,
) -> TaintUpdateV1 {
    let has_word = |word_list: &str| analysis.tool.split('_').any(|word| is_in(word, word_list));
    let is_model_call = action.kind == ActionKind::ModelCall;
    let is_page = action.resource_type == "cwd" || has_word(PAGE_TOOL_WORDS) || has_word("read") && has_word("file");

    let mut texts = TextsByAuthor::default();
    // The user's text has its own budget, because skipping a part of it hides no taint.
    let user_fuel = Fuel::new(CONTENT_FUEL);
    let fuel = Fuel::new(CONTENT_FUEL);
    let mut parts = ResultParts::new(&fuel);
    if is_model_call {
        collect_user_texts(&analysis.args, None, &mut texts.user, &user_fuel);
        for result in injection::untrusted_texts(&action.args_json).take_while(|_| fuel.charge_fuel(VALUE_COST)) {
            collect_texts(&result, &mut texts.others, &fuel);
            parts.add_value(&result, false);
        }
    } else {
        let content = analysis.args.get("content").unwrap_or(&analysis.args);
        if source.trust == Trust::Trusted {
            collect_texts(content, &mut texts.user, &user_fuel);
        } else {
            collect_texts(content, &mut texts.others, &fuel);
        }
        // Do not look for fields in a page. Its author could have formatted it like a record.
        if source.trust == Trust::Untrusted && !is_page {
            parts.add_result(content);
        }
    }
    let is_from_user = is_model_call || analysis.args.get("from").and_then(Value::as_text) == Some("user");
    let has_prompt = source.has_trusted_reporter && is_from_user && texts.user.iter().next().is_some();

    let trusted = if source.is_self_reported { MarkSet::default() } else { user_marks(&texts.user, marker) };
    let mut listed = if is_queried && source.has_trusted_reporter {
        returned_marks(&analysis.tool, &action.user, &texts, marker)
    } else {
        MarkSet::default()
    };

    let mut untrusted_marker =
        UntrustedMarker { texts: &texts.others, session, marker, user_provided: &trusted, listed: &mut listed };
    // Pages and workspace content have no fields, so all of their text is free text.
    let is_all_free_text = is_page && !is_model_call || source.trust == Trust::Workspace;
    let free_text = if is_all_free_text { &texts.others } else { &parts.free_text };
    let has_prose =
        !session.has_prose() && free_text.iter().chain(parts.fields.iter()).any(|text| untrusted_marker.is_prose(text));

    let mut fields = MarkSet::default();
    let mut tainted;
    if source.trust == Trust::Workspace {
        tainted = untrusted_marker.taint_workspace_content(&source.call_json).marks;
    } else {
        if !is_coding_agent(action) {
            if !is_model_call {
                fields.extend(described_records(&analysis.tool, &parts.records, session, marker));
            }
            fields.extend(texts.others.iter().flat_map(url_queries).map(|query| marker.mark(query)));
            fields.extend(parts.fields.iter().map(|value| marker.mark(&phrase(value))));
        }
        // A conversation does not indicate which of its tool results are pages, so only a string
        // that consists of an address counts as an address field there.
        let records = if is_model_call { &texts.others } else { &parts.fields };
        // If a classifier has flagged the content, all of it counts as an injected instruction.
        let instructions: Vec<&str> = if source.score >= CLASSIFIED_MIN {
            texts.others.iter().rev().collect()
        } else if is_redirect(action, &analysis.args) {
            Vec::new()
        } else {
            texts.others.iter().rev().flat_map(injection::instructions).collect()
        };
        let sender_chosen = sender_chosen_numbers(&parts);
        tainted = untrusted_marker.taint_untrusted_content(records, &sender_chosen, &instructions).marks;
        if source.has_trusted_reporter && !is_model_call {
            untrusted_marker.list_stored_addresses(&parts, &sender_chosen, &tainted);
        }
    }

    // Only a coding agent's session needs these marks, and the marks of addresses take precedence.
    if is_coding_agent(action) {
        let origin = if source.trust == Trust::Workspace { Origin::Workspace } else { Origin::Untrusted };
        let named = packages::named_in(texts.others.joined(), &source.call_json, origin, marker);
        tainted.extend(named.into_iter().take(MARKS_MAX.saturating_sub(tainted.len())));
    }

    let is_truncated = fuel.remaining() == 0;
    if is_truncated {
        // The skipped content may contain any address, and injected instructions.
        let origin = if source.trust == Trust::Workspace { Origin::Untrusted } else { Origin::Instruction };
        tainted.retain(|mark| *mark != origin.mark(OVERFLOW));
        tainted.truncate(MARKS_MAX - 1);
        tainted.push(origin.mark(OVERFLOW));
    }
    // An instruction fits into a single word, or into the keys of an object, so only a lone number or flag is
    // exempt. Every session of the MCP guard starts with the descriptions of its server's features.
    let has_untrusted_content = if is_model_call {
        is_truncated || texts.others.iter().next().is_some()
    } else {
        let is_description = analysis.args.get("from").and_then(Value::as_text) == Some("tool_description");
        let has_text = !matches!(analysis.args.get("content"), Some(Value::Null | Value::Bool(_) | Value::Number(_)));
        source.trust == Trust::Untrusted && has_text && !is_description
    };
    TaintUpdateV1 {
        trusted: trusted.marks,
        listed: listed.marks,
        fields: fields.marks,
        has_prompt,
        has_prose: has_prose || is_truncated,
        has_untrusted_content,
        tainted,
        source: marker.mark(&action.name),
        ..TaintUpdateV1::default()
    }
}

/// Returns the marks of the words that the user wrote. The number of marks is limited, so addresses
/// come before other words, and recent text before older text.
fn user_marks(texts: &Texts, marker: &Marker) -> MarkSet {
    let newest_first = || texts.iter().rev();
    let user_addresses = newest_first().flat_map(|text| {
        let written = address_candidates(text).filter(|word| is_address(word));
        written
            .chain(linked_hosts(text))
            .chain(account_and_phone_numbers(text))
            .chain(grouped_numbers(text))
            .chain(paths(text))
    });

    let mut trusted = MarkSet::default();
    trusted.extend(user_addresses.map(|word| marker.mark(&word)));
    trusted.extend(newest_first().flat_map(words).map(|word| marker.mark(&word)));
    trusted
}

/// Returns the marks that record which short values and addresses `tool` returned for `user`.
fn returned_marks(tool: &str, user: &str, texts: &TextsByAuthor, marker: &Marker) -> MarkSet {
    let values = texts.user.iter().chain(texts.others.iter()).flat_map(|text| {
        let full_value = (text.len() <= FIELD_BYTES_MAX).then(|| text.trim().to_lowercase());
        full_value.into_iter().chain(address_candidates(text).filter(|word| is_address(word)))
    });

    let mut returned = MarkSet::default();
    returned.extend(values.map(|value| marker.returned_mark(tool, user, &value)));
    returned
}

/// Returns `true` if Claude Code's `WebFetch` reports an HTTP redirect. The result then has no page,
/// only the tool's own instruction to fetch the new URL.
fn is_redirect(action: &Action, args: &Value<'_>) -> bool {
    let status = args.get("content").and_then(|content| content.get("code"));
    action.name == "WebFetch"
        && action.resource_type == "cwd"
        && matches!(status, Some(Value::Number(code)) if is_in(code, "301 302 303 307 308"))
}

/// Computes the marks for text that the user did not write.
struct UntrustedMarker<'s> {
    texts: &'s Texts,
    session: &'s SessionTaint,
    marker: &'s Marker,
    /// The marks of the words that the user wrote in the same action.
    user_provided: &'s MarkSet,
    listed: &'s mut MarkSet,
}

impl UntrustedMarker<'_> {
    /// Returns marks with the given origin for the words that the user has not written.
    fn marks_not_from_user(
        &self,
        origin: Origin,
        words: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = WordHash> {
        words
            .map(|word| self.marker.mark(&word))
            .filter(|word| self.is_not_from_user(*word))
            .map(move |word| origin.mark(word))
    }

    /// Returns `true` if the user has not written the word with this mark.
    fn is_not_from_user(&self, word: WordHash) -> bool {
        !self.user_provided.seen.contains(&word) && !self.session.is_trusted(word)
    }

    /// Returns `true` if a string has more words that the user did not write than fit into a field.
    /// In scripts that [`words`] does not split, two letters count as a word.
    fn is_prose(&self, text: &str) -> bool {
        let letters = text.chars().filter(|ch| is_unsegmented_letter(*ch)).count();
        letters / 2 + self.marks_not_from_user(Origin::Untrusted, words(text)).take(FIELD_WORDS_MAX + 1).count()
            > FIELD_WORDS_MAX
    }

    /// Taints the addresses in the result of a tool that works in the agent's workspace, such as a
    /// file read. If the result contains injected instructions, the paths in those instructions are
    /// also tainted, and their addresses count as untrusted.
    fn taint_workspace_content(&mut self, call_json: &str) -> MarkSet {
        // Do not taint addresses from the arguments of the call. For example, the result of an edit
        // repeats what the agent itself wrote.
        let call_addresses: BTreeSet<String> = addresses(Normalised::new(call_json, Form::Json).text()).collect();
        let call_marks = call_addresses.iter().map(|word| Origin::Workspace.mark(self.marker.mark(word)));
        self.listed.extend(call_marks.filter(|word| self.session.find_taint(*word, Origin::Workspace).is_none()));

        let instructions: Vec<&str> = self.texts.iter().rev().flat_map(injection::instructions).collect();
        let instructed = instructions.iter().copied().flat_map(addresses);
        let mentioned = self.texts.iter().rev().flat_map(addresses).chain(instructions.iter().copied().flat_map(paths));
        let mut tainted = MarkSet::default();
        tainted.extend(
            self.marks_not_from_user(Origin::Untrusted, instructed.filter(|word| !call_addresses.contains(word))),
        );
        tainted.extend(
            self.marks_not_from_user(Origin::Workspace, mentioned.filter(|word| !call_addresses.contains(word))),
        );
        mark_overflow(&mut tainted, Origin::Workspace);
        tainted
    }

    /// Taints the addresses and paths in untrusted content, starting with those in injected
    /// instructions. An address that is the whole of a string in `records` is listed instead, unless
    /// it is in `sender_chosen`, the result of [`sender_chosen_numbers`].
    fn taint_untrusted_content(
        &mut self,
        records: &Texts,
        sender_chosen: &BTreeSet<String>,
        instructions: &[&str],
    ) -> MarkSet {
        let fields: BTreeSet<String> =
            records.iter().filter_map(address_field).filter(|address| !sender_chosen.contains(address)).collect();
        self.listed.extend(fields.iter().map(|word| self.marker.mark(word)));

        let mut tainted = MarkSet::default();
        tainted.extend(
            self.marks_not_from_user(Origin::Instruction, instructions.iter().copied().flat_map(addresses_and_paths)),
        );
        // Addresses from injected instructions (`Origin::Instruction`) are checked more strictly
        // than other addresses: even fetching one is a tainted action. If they alone fill the list,
        // some may have been dropped. The overflow mark then gets the same origin, so that the
        // stricter check still applies.
        let overflow_origin = if tainted.is_full() { Origin::Instruction } else { Origin::Untrusted };
        // A host stays tainted even in a field, because it must not receive data.
        let mentioned = self
            .texts
            .iter()
            .rev()
            .flat_map(addresses_and_paths)
            .filter(|word| !fields.contains(word) || is_host(word));
        tainted.extend(self.marks_not_from_user(Origin::Untrusted, mentioned));
        mark_overflow(&mut tainted, overflow_origin);
        tainted
    }

    /// Records the addresses that a tool has on record, such as those of contacts or earlier payees.
    /// They are known within a task. `tainted` contains the marks of the same result.
    fn list_stored_addresses(
        &mut self,
        parts: &ResultParts<'_>,
        sender_chosen: &BTreeSet<String>,
        tainted: &[WordHash],
    ) {
        let is_on_record = |address: &String| {
            let mark = self.marker.mark(address);
            // The sender of an email also chooses its other recipients.
            let is_senders_choice = parts.has_sender && address.contains(['@', '.']) || sender_chosen.contains(address);
            // A lookup may repeat the address that it was given.
            let was_seen = self.session.is_listed(self.marker.introduced_mark(address))
                || self.session.has_lost_taint(&Origin::ALL)
                || Origin::ALL.into_iter().any(|origin| self.session.find_taint(mark, origin).is_some());
            !is_senders_choice && !was_seen && !tainted.contains(&Origin::Instruction.mark(mark))
        };
        let stored: BTreeSet<String> = parts.non_sender_fields.iter().filter_map(address_field).collect();
        self.listed.extend(stored.into_iter().filter(is_on_record).map(|address| self.marker.on_record_mark(&address)));
    }
}

/// Returns the account and telephone numbers that the sender of a record may have put into a field of
/// their choice, such as a display name or the value of a `Subject` header.
fn sender_chosen_numbers(parts: &ResultParts<'_>) -> BTreeSet<String> {
    if !parts.has_sender {
        return BTreeSet::new();
    }
    parts.unlabelled_numbers.iter().filter_map(address_field).filter(|address| !address.contains(['@', '.'])).collect()
}

/// If the list is full, replaces its last mark with [`OVERFLOW`] to record that marks may have
/// been dropped.
fn mark_overflow(tainted: &mut MarkSet, origin: Origin) {
    if tainted.is_full() {
        tainted.marks[MARKS_MAX - 1] = origin.mark(OVERFLOW);
    }
}

/// Returns the addresses and the absolute paths in a string.
fn addresses_and_paths(text: &str) -> impl Iterator<Item = String> {
    addresses(text).chain(account_and_phone_numbers(text)).chain(paths(text))
}

/// Adds the normalised strings and numbers in a value to `texts`, until the fuel runs out.
fn collect_texts(value: &Value<'_>, texts: &mut Texts, fuel: &Fuel) {
    match value {
        Value::Text(text) | Value::Number(text) => {
            if let Some(text) = normalised(text, fuel) {
                texts.push(text.text());
            }
        }
        Value::List(items) => {
            for item in items.iter().take_while(|_| fuel.charge_fuel(VALUE_COST)) {
                collect_texts(&item, texts, fuel);
            }
        }
        Value::Map(fields) => {
            for (_, field) in fields.iter().take_while(|_| fuel.charge_fuel(VALUE_COST)) {
                collect_texts(field, texts, fuel);
            }
        }
        Value::Null | Value::Bool(_) => {}
    }
}

/// Collects the text that the user wrote in a conversation. `role` is the role of the message that
/// encloses `value`.
fn collect_user_texts(value: &Value<'_>, role: Option<&str>, user_texts: &mut Texts, fuel: &Fuel) {
    if !fuel.charge_fuel(VALUE_COST) {
        return;
    }
    match value {
        Value::Text(_) if role.is_some_and(|role| USER_ROLES.contains(&role)) => collect_texts(value, user_texts, fuel),
        Value::List(items) => items.iter().for_each(|item| collect_user_texts(&item, role, user_texts, fuel)),
        Value::Map(fields) => {
            let role = value.get("role").and_then(Value::as_text).or(role);
            // Some APIs put a tool's result into a user message, as `tool_result` or
            // `functionResponse`.
            let is_result = |name: &str| name.to_lowercase().replace('_', "").ends_with("result");
            if value.get("type").and_then(Value::as_text).is_some_and(is_result) {
                return;
            }
            for (name, field) in fields {
                if name != "role" && name != "type" && !is_result(name) && !name.ends_with("esponse") {
                    collect_user_texts(field, role, user_texts, fuel);
                }
            }
        }
        _ => {}
    }
}
