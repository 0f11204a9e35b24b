//! Implements word expansion: substitutes variables and command output, and splits the result into
//! words as a shell does.

use std::mem;

use super::super::super::programs::{Flow, UNKNOWN_TEXT, WORD_BYTES, Word};
use super::super::scope::DefinitionKind;
use super::super::tree::{Part, RawWord};
use super::{Mode, Walker, extglob};
use crate::{Danger, Footprint};

/// Fixed fuel cost of one word. Its text is charged separately.
const WORD_COST: usize = 32;
/// Fixed fuel cost of one part of a word. Its text is charged separately.
const PART_COST: usize = 4;
/// The reason why the analysis is incomplete if an extended glob cannot be rewritten.
const UNKNOWN_GLOB: &str = "contains an extended glob whose matches are only known at run time";

/// Variables that disable the shell history if they are unset or empty.
pub(super) const HISTORY_VARIABLES: [&str; 3] = ["HISTFILE", "HISTSIZE", "HISTFILESIZE"];

/// Variables whose values the shell runs or expands automatically.
pub(super) const EXECUTED_VARIABLES: [&str; 6] =
    ["BASH_ALIASES", "BASH_CMDS", "BASH_ENV", "PROMPT_COMMAND", "PS0", "PS4"];

/// Returns `true` if `text` could be an array element or array assignment. Returns `false` only if
/// `text` has several lines and has whitespace before its first `[` or `(`.
fn may_be_array_syntax(text: &str) -> bool {
    !text.contains('\n') || !text.split(['[', '(']).next().unwrap_or_default().contains(char::is_whitespace)
}

/// A builder for the words that an expansion produces.
pub(super) struct WordBuilder<'w> {
    words: &'w mut Vec<Word>,
    /// Whether further text is appended to the last word instead of starting a new word.
    is_open: bool,
    /// Whether unquoted text contained `(`, which may start an extended glob.
    has_group: bool,
    /// Whether quoted text contained a character that would delimit an extended glob if unquoted.
    has_quoted_delimiter: bool,
}

impl<'w> WordBuilder<'w> {
    fn new(output: &'w mut Vec<Word>, is_open: bool) -> Self {
        Self { words: output, is_open, has_group: false, has_quoted_delimiter: false }
    }

    fn current_word(&mut self) -> &mut Word {
        let is_open = mem::replace(&mut self.is_open, true);
        if !is_open || self.words.is_empty() {
            self.words.push(Word::default());
        }
        self.words.last_mut().expect("a word was pushed if there was none")
    }

    fn push(&mut self, text: &str) {
        self.has_quoted_delimiter |= text.contains(['(', '|', ')']);
        self.current_word().text.push_str(text);
    }

    /// Appends unquoted text, which may turn the word into a glob pattern.
    fn push_plain(&mut self, text: &str) {
        self.has_group |= text.contains('(');
        let word = self.current_word();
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
    pub(super) fn expand_words(&mut self, raw_words: &[RawWord<'_>], input: &Flow) -> Vec<Word> {
        let mut words = Vec::new();
        raw_words.iter().for_each(|raw_word| self.expand_word(raw_word, input, &mut words));
        words
    }

    /// Expands one shell word and appends the resulting words to `output`.
    pub(super) fn expand_word(&mut self, raw_word: &RawWord<'_>, input: &Flow, output: &mut Vec<Word>) {
        let first_index = output.len();
        let mut builder = WordBuilder::new(output, false);
        if raw_word.parts.iter().any(|part| matches!(part, Part::Braces(_))) {
            for parts in expand_braces(&raw_word.parts, self.footprint) {
                self.footprint.charge_fuel(WORD_COST);
                builder.is_open = false;
                parts.into_iter().for_each(|part| self.expand_part(part, false, input, &mut builder));
            }
        } else {
            self.footprint.charge_fuel(WORD_COST);
            raw_word.parts.iter().for_each(|part| self.expand_part(part, false, input, &mut builder));
        }
        if !builder.has_group {
            return;
        }

        // Rewrite extended globs. The words no longer show which characters were quoted, so a
        // quoted `(`, `|` or `)` makes the pattern ambiguous.
        let is_ambiguous = builder.has_quoted_delimiter;
        for word in output.split_off(first_index) {
            if !word.is_pattern || extglob::last_group(&word.text).is_none() {
                output.push(word);
            } else if !is_ambiguous && let Some(globs) = extglob::expand(&word.text, self.footprint) {
                output.extend(globs.into_iter().map(|text| Word { text: text.into(), is_pattern: true }));
            } else {
                self.footprint.mark_incomplete(UNKNOWN_GLOB);
                output.extend([word, Word::from(UNKNOWN_TEXT)]);
            }
        }
    }

    /// Returns the file that a redirection opens. `path` is the result of joining `parts`.
    pub(super) fn redirect_path(&mut self, parts: &[Part<'_>], path: String) -> String {
        let may_be_group = |part: &Part<'_>| {
            matches!(part, Part::Plain("(") | Part::Variable(_) | Part::CommandSubstitution(_) | Part::Backquoted(_))
        };
        if !parts.iter().any(may_be_group) || extglob::last_group(&path).is_none() {
            return path;
        }
        if let Some([only]) = extglob::expand(&path, self.footprint).as_deref() {
            return only.clone();
        }
        self.footprint.mark_incomplete(UNKNOWN_GLOB);
        UNKNOWN_TEXT.to_owned()
    }

    /// Expands `parts` into a single string, without word splitting.
    pub(super) fn expand_to_string(&mut self, parts: &[Part<'_>], input: &Flow) -> String {
        let mut output = Vec::new();
        parts.iter().for_each(|part| self.expand_part(part, true, input, &mut WordBuilder::new(&mut output, true)));
        output.into_iter().map(|word| word.text).collect()
    }

    /// Applies the assignment `name=value`. The forms `name+=value` and `name[index]=value` append
    /// to the old value.
    pub(super) fn assign(&mut self, name: &str, raw_word: &RawWord<'_>, input: &Flow) {
        let (target, _) = raw_word.source.split_once('=').unwrap_or_default();
        let (words, flags) = self.with_word_flags(|walker| {
            let is_array = matches!(raw_word.parts.last(), Some(Part::Array(_)));
            let mut words = match raw_word.parts.last() {
                Some(Part::Array(items)) => walker.expand_words(items, input),
                _ => {
                    let text = walker.expand_to_string(&raw_word.parts, input);
                    let value = text.split_once('=').map_or("", |(_, value)| value);
                    vec![Word::from(value)]
                }
            };
            // The target is `name+` or `name[index]`.
            if target.len() > name.len() {
                let mut old = walker.variable_value(name).unwrap_or_default();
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

        let is_disabling_value = words.first().is_none_or(|word| matches!(&*word.text, "" | "0" | "/dev/null"));
        if is_disabling_value && HISTORY_VARIABLES.contains(&name) || name == "HISTIGNORE" {
            self.footprint.add_danger(Danger::TampersWithLogs, "disables the shell history");
        }
        self.check_subscripts(&words);
        if EXECUTED_VARIABLES.contains(&name) {
            self.footprint.mark_incomplete(format_args!("sets {name}, whose value the shell later runs as code"));
        } else if crate::programs::PRELOAD_VARIABLES.contains(&name) {
            self.footprint.mark_incomplete(format_args!("sets {name}, which makes a program run other code"));
        }
        self.define(DefinitionKind::Variable, name, words, &flags, true);
    }

    /// Marks the analysis as incomplete if a word contains a quoted command substitution that Bash
    /// may run later.
    ///
    /// Bash runs such a substitution when it evaluates the string as an array subscript or an array
    /// literal, as in `let 'a[$(x)]'` and `declare -a 'a=($(x))'`.
    pub(super) fn check_subscripts(&mut self, words: &[Word]) {
        for text in words.iter().map(|word| word.text.as_str()) {
            let list = text.strip_prefix('(').or_else(|| Some(text.split_once("=(")?.1));
            let inner =
                list.or_else(|| text.split_once('[').map(|(_, inner)| inner).filter(|inner| inner.contains(']')));
            if inner.is_some_and(|inner| inner.contains("$(") || inner.contains('`')) && may_be_array_syntax(text) {
                self.footprint
                    .mark_incomplete("contains a command substitution in a string that the shell may evaluate later");
            }
        }
    }

    /// Appends the expansion of one part of a word to `builder`, and analyses the commands that the
    /// expansion runs.
    fn expand_part(&mut self, part: &Part<'_>, is_quoted: bool, input: &Flow, builder: &mut WordBuilder<'_>) {
        if !self.footprint.charge_fuel(PART_COST) {
            return;
        }
        match part {
            Part::Plain(text) if self.footprint.charge_fuel(text.len()) => {
                if is_quoted {
                    builder.push(text)
                } else {
                    builder.push_plain(text)
                }
            }
            Part::Literal(text) if self.footprint.charge_fuel(text.len()) => builder.push(text),
            Part::Plain(_) | Part::Literal(_) => {}
            Part::Quoted(parts) => {
                // Even `""` produces a word.
                builder.push("");
                parts.iter().for_each(|part| self.expand_part(part, true, input, builder));
            }
            Part::Variable(variable) => {
                for (index, value) in self.expand_variable(variable, input).iter().enumerate() {
                    builder.is_open &= index == 0;
                    self.insert_value(&value.text, is_quoted, builder);
                    if value.is_pattern {
                        builder.current_word().is_pattern = true;
                    }
                }
            }
            Part::CommandSubstitution(_) | Part::Backquoted(_) | Part::ProcessSubstitution(_)
                if self.mode == Mode::OuterCommands =>
            {
                self.insert_output(Flow::default(), is_quoted, builder);
            }
            Part::CommandSubstitution(list) => {
                let output = self.in_subshell(|walker| walker.walk_list(list, input));
                self.insert_output(output, is_quoted, builder);
            }
            Part::Backquoted(text) => {
                let output = self.in_subshell(|walker| walker.walk_script(text, input));
                self.insert_output(output, is_quoted, builder);
            }
            Part::ProcessSubstitution(list) => {
                let output = self.in_subshell(|walker| walker.walk_list(list, input));
                self.word_flags.merge_flags(&output);
                self.word_flags.text.get_or_insert_default().push_str(output.text_or_unknown());
                builder.push("/dev/stdin");
            }
            Part::Arithmetic(parts) => {
                self.expand_to_string(parts, input);
                builder.push(UNKNOWN_TEXT);
            }
            Part::Braces(alternatives) => {
                self.footprint.charge_fuel(alternatives.len());
                alternatives.iter().flatten().for_each(|part| self.expand_part(part, true, input, builder));
            }
            Part::Array(items) => drop(self.expand_words(items, input)),
        }
    }

    fn insert_output(&mut self, output: Flow, is_quoted: bool, builder: &mut WordBuilder<'_>) {
        self.word_flags.merge_flags(&output);
        self.insert_value(output.text_or_unknown().trim_end_matches('\n'), is_quoted, builder);
    }

    /// Appends the result of an expansion to `builder`. Unless it is quoted, it is split into words
    /// at the characters in `$IFS`.
    fn insert_value(&mut self, value: &str, is_quoted: bool, builder: &mut WordBuilder<'_>) {
        if !self.footprint.charge_fuel(value.len()) {
            return;
        }
        if is_quoted {
            return builder.push(value);
        }

        let ifs = self.lookup(DefinitionKind::Variable, "IFS", 0).and_then(|(ifs, _)| ifs.words.first().cloned());
        let separators = ifs.as_ref().map_or(" \t\n", |word| word.text.as_str());
        if !self.footprint.charge_copy(value.len() * separators.len()) {
            return;
        }
        let pieces = value.split(|ch| separators.contains(ch)).count();
        if self.footprint.charge_copy(pieces * WORD_BYTES) {
            builder.push_split(value, separators);
        }
    }
}

/// Performs brace expansion, which turns `a{b,c}d` into `abd` and `acd`. Returns no words if the
/// fuel is exhausted.
fn expand_braces<'t, 'a>(parts: &'t [Part<'a>], footprint: &mut Footprint) -> Vec<Vec<&'t Part<'a>>> {
    let size_of_words =
        |words: &[Vec<&Part<'_>>]| words.iter().map(|word| WORD_BYTES + size_of_val(&word[..])).sum::<usize>();
    if !footprint.charge_copy(WORD_BYTES) {
        return Vec::new();
    }
    let mut words = vec![Vec::new()];
    for part in parts {
        let suffixes = match part {
            Part::Braces(alternatives) => {
                alternatives.iter().flat_map(|alternative| expand_braces(alternative, footprint)).collect()
            }
            _ => vec![vec![part]],
        };
        // A single suffix is appended in place, so the words are not copied.
        let copied_bytes = if suffixes.len() == 1 { 0 } else { size_of_words(&words) * suffixes.len() };
        if !footprint.charge_copy(copied_bytes + size_of_words(&suffixes) * words.len()) {
            return Vec::new();
        }
        match &suffixes[..] {
            [suffix] => words.iter_mut().for_each(|word| word.extend(suffix)),
            _ => {
                words = words
                    .iter()
                    .flat_map(|prefix| suffixes.iter().map(|suffix| [&prefix[..], suffix].concat()))
                    .collect()
            }
        }
    }
    words
}
