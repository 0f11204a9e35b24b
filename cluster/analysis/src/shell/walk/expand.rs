//! Implements word expansion: substitutes variables and command output, and splits the result into
//! words as a shell does.

use std::mem;

use super::super::super::programs::{Flow, UNKNOWN_TEXT, WORD_BYTES, Word};
use super::super::scope::Kind;
use super::super::tree::{Part, Template};
use super::{Walker, extglob};
use crate::{Danger, Footprint};

/// Fixed fuel cost of one word. Its text is charged separately.
const WORD_COST: usize = 32;
/// Fixed fuel cost of one part of a word. Its text is charged separately.
const PART_COST: usize = 4;
/// The reason why the analysis is incomplete if an extended glob cannot be rewritten.
const UNKNOWN_GLOB: &str = "contains an extended glob whose matches are only known at run time";

/// Variables that disable the shell history if they are unset or empty.
pub(super) const HISTORY: [&str; 3] = ["HISTFILE", "HISTSIZE", "HISTFILESIZE"];

/// Variables whose values the shell runs or expands automatically.
pub(super) const RUN_LATER: [&str; 6] = ["BASH_ALIASES", "BASH_CMDS", "BASH_ENV", "PROMPT_COMMAND", "PS0", "PS4"];

/// Returns `true` if `text` could be an array element or array assignment. Returns `false` only if
/// `text` has several lines and has whitespace before its first `[` or `(`.
fn is_element(text: &str) -> bool {
    !text.contains('\n') || !text.split(['[', '(']).next().unwrap_or_default().contains(char::is_whitespace)
}

/// A builder for the words that an expansion produces.
pub(super) struct Words<'w> {
    done: &'w mut Vec<Word>,
    /// Whether further text is appended to the last word instead of starting a new word.
    is_open: bool,
    /// Whether unquoted text contained `(`, which may start an extended glob.
    has_group: bool,
    /// Whether quoted text contained a character that would delimit an extended glob if unquoted.
    has_quoted_delimiter: bool,
}

impl<'w> Words<'w> {
    fn new(done: &'w mut Vec<Word>, is_open: bool) -> Self {
        Self { done, is_open, has_group: false, has_quoted_delimiter: false }
    }

    fn last(&mut self) -> &mut Word {
        let is_open = mem::replace(&mut self.is_open, true);
        if !is_open || self.done.is_empty() {
            self.done.push(Word::default());
        }
        self.done.last_mut().expect("a word was pushed if there was none")
    }

    fn push(&mut self, text: &str) {
        self.has_quoted_delimiter |= text.contains(['(', '|', ')']);
        self.last().text.push_str(text);
    }

    /// Appends unquoted text, which may turn the word into a glob pattern.
    fn push_plain(&mut self, text: &str) {
        self.has_group |= text.contains('(');
        let word = self.last();
        word.text.push_str(text);
        word.is_pattern |= text.contains(['*', '?', '(']) || (text.contains(']') && word.text.contains('['));
    }

    /// Appends the value of an unquoted expansion, and splits it into words at `separators`.
    fn push_split(&mut self, value: &str, separators: &str) {
        for (index, piece) in value.split(|c| separators.contains(c)).enumerate() {
            self.is_open &= index == 0;
            if !piece.is_empty() {
                self.push_plain(piece);
            }
        }
    }
}

impl Walker<'_> {
    pub(super) fn words(&mut self, templates: &[Template<'_>], input: &Flow) -> Vec<Word> {
        let mut words = Vec::new();
        templates.iter().for_each(|template| self.word(template, input, &mut words));
        words
    }

    /// Expands one shell word and appends the resulting words to `done`.
    pub(super) fn word(&mut self, template: &Template<'_>, input: &Flow, done: &mut Vec<Word>) {
        let first = done.len();
        let mut words = Words::new(done, false);
        if template.parts.iter().any(|part| matches!(part, Part::Braces(_))) {
            for parts in spread(&template.parts, self.found) {
                self.found.charge_fuel(WORD_COST);
                words.is_open = false;
                parts.into_iter().for_each(|part| self.part(part, false, input, &mut words));
            }
        } else {
            self.found.charge_fuel(WORD_COST);
            template.parts.iter().for_each(|part| self.part(part, false, input, &mut words));
        }
        if !words.has_group {
            return;
        }

        let is_ambiguous = words.has_quoted_delimiter;
        for word in done.split_off(first) {
            if !word.is_pattern || extglob::last_group(&word.text).is_none() {
                done.push(word);
            } else if !is_ambiguous && let Some(globs) = extglob::expand(&word.text, self.found) {
                done.extend(globs.into_iter().map(|text| Word { text: text.into(), is_pattern: true }));
            } else {
                self.found.incomplete(UNKNOWN_GLOB);
                done.extend([word, Word::from(UNKNOWN_TEXT)]);
            }
        }
    }

    /// Returns the file that a redirection opens. `path` is the result of joining `parts`.
    pub(super) fn redirected(&mut self, parts: &[Part<'_>], path: String) -> String {
        let may_be_group = |part: &Part<'_>| {
            matches!(part, Part::Plain("(") | Part::Variable(_) | Part::Output(_) | Part::Backquoted(_))
        };
        if !parts.iter().any(may_be_group) || extglob::last_group(&path).is_none() {
            return path;
        }
        if let Some([only]) = extglob::expand(&path, self.found).as_deref() {
            return only.clone();
        }
        self.found.incomplete(UNKNOWN_GLOB);
        UNKNOWN_TEXT.to_owned()
    }

    /// Expands `parts` into a single string, without word splitting.
    pub(super) fn joined(&mut self, parts: &[Part<'_>], input: &Flow) -> String {
        let mut done = Vec::new();
        parts.iter().for_each(|part| self.part(part, true, input, &mut Words::new(&mut done, true)));
        done.into_iter().map(|word| word.text).collect()
    }

    /// Applies the assignment `name=value`. The forms `name+=value` and `name[index]=value` append
    /// to the old value.
    pub(super) fn assign(&mut self, name: &str, template: &Template<'_>, input: &Flow) {
        let (target, _) = template.source.split_once('=').unwrap_or_default();
        let (words, from) = self.marked(|walker| {
            let is_array = matches!(template.parts.last(), Some(Part::Array(_)));
            let mut words = match template.parts.last() {
                Some(Part::Array(items)) => walker.words(items, input),
                _ => {
                    let text = walker.joined(&template.parts, input);
                    let value = text.split_once('=').map_or("", |(_, value)| value);
                    vec![Word::from(value)]
                }
            };
            if target.len() > name.len() {
                let mut old = walker.value(name).unwrap_or_default();
                if let [old] = &mut old[..]
                    && !is_array
                    && target.ends_with('+')
                {
                    old.text.push_str(&words.remove(0).text);
                }
                old.append(&mut words);
                words = old;
            }
            words
        });
        let is_off = words.first().is_none_or(|word| matches!(&*word.text, "" | "0" | "/dev/null"));
        if is_off && HISTORY.contains(&name) || name == "HISTIGNORE" {
            self.found.danger(Danger::TampersWithLogs, "disables the shell history");
        }
        self.subscripts(&words);
        if RUN_LATER.contains(&name) {
            self.found.incomplete(format_args!("sets {name}, whose value the shell later runs as code"));
        } else if crate::programs::PRELOADS.contains(&name) {
            self.found.incomplete(format_args!("sets {name}, which makes a program run other code"));
        }
        self.define(Kind::Variable, name, words, &from, true);
    }

    /// Marks the analysis as incomplete if a word contains a quoted command substitution that Bash
    /// may run later.
    ///
    /// Bash runs such a substitution when it evaluates the string as an array subscript or an array
    /// literal, as in `let 'a[$(x)]'` and `declare -a 'a=($(x))'`.
    pub(super) fn subscripts(&mut self, words: &[Word]) {
        for text in words.iter().map(|word| word.text.as_str()) {
            let list = text.strip_prefix('(').or_else(|| Some(text.split_once("=(")?.1));
            let inner =
                list.or_else(|| text.split_once('[').map(|(_, inner)| inner).filter(|inner| inner.contains(']')));
            if inner.is_some_and(|inner| inner.contains("$(") || inner.contains('`')) && is_element(text) {
                self.found.incomplete("contains a command substitution in a string that the shell may evaluate later");
            }
        }
    }

    fn part(&mut self, part: &Part<'_>, is_quoted: bool, input: &Flow, words: &mut Words<'_>) {
        if !self.found.charge_fuel(PART_COST) {
            return;
        }
        match part {
            Part::Plain(text) if self.found.charge_fuel(text.len()) => match is_quoted {
                true => words.push(text),
                false => words.push_plain(text),
            },
            Part::Literal(text) if self.found.charge_fuel(text.len()) => words.push(text),
            Part::Plain(_) | Part::Literal(_) => {}
            Part::Quoted(parts) => {
                words.push("");
                parts.iter().for_each(|part| self.part(part, true, input, words));
            }
            Part::Variable(variable) => {
                for (index, value) in self.variable(variable, input).iter().enumerate() {
                    words.is_open &= index == 0;
                    self.insert(&value.text, is_quoted, words);
                    if value.is_pattern {
                        words.last().is_pattern = true;
                    }
                }
            }
            Part::Output(list) => {
                let output = self.apart(|walker| walker.list(list, input));
                self.insert_output(output, is_quoted, words);
            }
            Part::Backquoted(text) => {
                let output = self.apart(|walker| walker.text(text, input));
                self.insert_output(output, is_quoted, words);
            }
            Part::Process(list) => {
                let output = self.apart(|walker| walker.list(list, input));
                self.from.mark(&output);
                self.from.text.get_or_insert_default().push_str(output.text_or_unknown());
                words.push("/dev/stdin");
            }
            Part::Sum(parts) => {
                self.joined(parts, input);
                words.push(UNKNOWN_TEXT);
            }
            Part::Braces(options) => {
                self.found.charge_fuel(options.len());
                options.iter().flatten().for_each(|part| self.part(part, true, input, words));
            }
            Part::Array(items) => drop(self.words(items, input)),
        }
    }

    fn insert_output(&mut self, output: Flow, is_quoted: bool, words: &mut Words<'_>) {
        self.from.mark(&output);
        self.insert(output.text_or_unknown().trim_end_matches('\n'), is_quoted, words);
    }

    fn insert(&mut self, value: &str, is_quoted: bool, words: &mut Words<'_>) {
        if !self.found.charge_fuel(value.len()) {
            return;
        }
        if is_quoted {
            return words.push(value);
        }

        let ifs = self.lookup(Kind::Variable, "IFS", 0).and_then(|(ifs, _)| ifs.words.first().cloned());
        let separators = ifs.as_ref().map_or(" \t\n", |word| word.text.as_str());
        if !self.found.charge_copy(value.len() * separators.len()) {
            return;
        }
        let pieces = value.split(|letter| separators.contains(letter)).count();
        if self.found.charge_copy(pieces * WORD_BYTES) {
            words.push_split(value, separators);
        }
    }
}

/// Performs brace expansion, which turns `a{b,c}d` into `abd` and `acd`. Returns no words if the
/// fuel is exhausted.
fn spread<'t, 'a>(parts: &'t [Part<'a>], found: &mut Footprint) -> Vec<Vec<&'t Part<'a>>> {
    let bytes_of =
        |words: &[Vec<&Part<'_>>]| words.iter().map(|word| WORD_BYTES + size_of_val(&word[..])).sum::<usize>();
    if !found.charge_copy(WORD_BYTES) {
        return Vec::new();
    }
    let mut words = vec![Vec::new()];
    for part in parts {
        let tails = match part {
            Part::Braces(options) => options.iter().flat_map(|option| spread(option, found)).collect(),
            _ => vec![vec![part]],
        };
        let copied = if tails.len() == 1 { 0 } else { bytes_of(&words) * tails.len() };
        if !found.charge_copy(copied + bytes_of(&tails) * words.len()) {
            return Vec::new();
        }
        match &tails[..] {
            [tail] => words.iter_mut().for_each(|word| word.extend(tail)),
            _ => words = words.iter().flat_map(|head| tails.iter().map(|tail| [&head[..], tail].concat())).collect(),
        }
    }
    words
}
