//! Finds the commands and code in an action's arguments, together with their arguments, input and
//! working directory.

use std::borrow::Cow;

use super::{Role, ValueHints, WORD_BYTES_MAX, Walk};
use crate::Danger;
use crate::languages::{self, Language, POWERSHELL, SHELL, UNSPECIFIED};
use crate::programs::{Flow, WORD_BYTES, Word, network};
use crate::text::encoded;
use crate::value::List;
use crate::{Effects, Footprint, Value, files, hosts, shell};

impl Walk<'_> {
    /// Analyses a string argument whose name does not indicate what it contains, such as a command,
    /// a path or a URL.
    pub(super) fn visit_unclassified(&mut self, text: &str, hints: ValueHints<'_>) {
        let is_word = text.len() <= WORD_BYTES_MAX && !text.contains(char::is_whitespace);
        if let Some(language) = self.tool.executed_language.filter(|_| !hints.siblings.has_code) {
            return self.analyse_code_argument(language, text, hints);
        }
        // A URL may be long and contain spaces, but a sentence that starts with "HTTP:" is not a
        // URL.
        let is_url = if is_word {
            hosts::is_url(text)
        } else {
            hosts::begins_with_scheme(text)
                && (hosts::file_path(text).is_some() || !network::candidate_hosts(text, &mut self.footprint).is_empty())
        };
        if is_url {
            self.visit_url(text, hints.siblings);
        }
        if is_word && text.starts_with(['/', '~', '.']) && text.contains('/') {
            files::analyse_access(text, hints.siblings.file_effects, &mut self.footprint);
            // Without an extension, the text may be a route or an address instead of a file.
            if self.footprint.classify_path(&text.into()).is_file {
                files::check_upload(text, hints.siblings.file_effects, &mut self.footprint);
            }
        } else if self.may_run
            && !self.tool.is_query
            && let Some(language) = languages::guess_from_argument(text)
        {
            self.analyse_code_argument(language, text, hints);
        }
    }

    /// Returns `true` if a source code argument is assumed to be executed. This is the case if the
    /// tool is known to run code, or if its effects are unknown and `text` is more than a single
    /// word.
    pub(super) fn runs_code(&self, text: &str) -> bool {
        let effects = self.tool.effects;
        let is_unknown = effects.is_empty() && text.contains([' ', '(', '\n']);
        self.tool.executed_language.is_some() || effects.contains(Effects::RUNS_CODE) || is_unknown
    }

    pub(super) fn analyse_code_argument(&mut self, language: Language, code: &str, hints: ValueHints<'_>) {
        if self.may_run {
            self.with_working_directory(hints, |footprint| {
                languages::analyse_source(code, language, &stdin_flow(hints), footprint)
            });
            self.check_encoded_code(code.as_bytes(), hints.layers_left);
        }
    }

    /// Runs the analysis `analyse` in the working directory that a sibling field specifies, or
    /// otherwise in the current directory.
    fn with_working_directory(&mut self, hints: ValueHints<'_>, analyse: impl FnOnce(&mut Footprint)) {
        let copied_bytes = hints.siblings.stdin.map_or(0, str::len) + self.footprint.directory.len();
        if !self.footprint.charge_copy(copied_bytes) {
            return;
        }
        let directory_override = hints.siblings.directory.map(|directory| self.footprint.resolve_path(directory));
        let outer_directory = self.footprint.directory.clone();
        self.footprint.directory = directory_override.unwrap_or_else(|| outer_directory.clone());
        analyse(&mut self.footprint);
        self.footprint.directory = outer_directory;
    }

    /// Analyses a command line, appending any arguments from a sibling field such as `args`.
    pub(super) fn visit_command(&mut self, text: &str, hints: ValueHints<'_>) {
        let words = match hints.siblings.argv {
            // Many commands can share one argument list, so every use of the list consumes fuel.
            Some(Value::List(items)) if self.footprint.charge_fuel(items.source_bytes()) => {
                collect_words(items.iter().filter_map(Value::into_word), &mut self.footprint)
            }
            Some(Value::Text(line)) if self.footprint.charge_fuel(line.len()) => {
                collect_words(line.split_whitespace().map(Cow::Borrowed), &mut self.footprint)
            }
            _ => Vec::new(),
        };
        if !words.is_empty() {
            let words = collect_words(text.split_whitespace().map(Cow::Borrowed).chain(words), &mut self.footprint);
            return self.analyse_invocation(&words, hints);
        }

        let line = format!("{} {text}", self.name);
        let is_tool_the_program = self.tool.executed_language.is_none()
            && !shell::looks_like_command(text)
            && shell::looks_like_command(&line);
        let shell = self.tool.executed_language.filter(|language| *language == POWERSHELL).unwrap_or(SHELL);
        // If the tool is named after a program, prepend the tool's name to the command line. For
        // example, the tool `kubectl` takes `delete namespace shop`.
        if is_tool_the_program {
            self.analyse_code_argument(shell, &line, hints);
        }
        // A substitution such as `$(which shred)` may be either an argument of the tool or another program.
        if !is_tool_the_program || shell::has_only_computed_programs(text) {
            self.analyse_code_argument(shell, text, hints);
        }
    }

    /// Returns `true` if a list argument contains either a program with its arguments or several
    /// command lines.
    pub(super) fn is_argv(&self, hints: ValueHints<'_>) -> bool {
        match hints.role {
            Role::Command => true,
            Role::Argv => !hints.siblings.has_code,
            _ => false,
        }
    }

    /// Analyses a list as a program with its arguments. If the first item is itself a command line,
    /// or an item is neither a string nor a number, each item is analysed separately instead.
    pub(super) fn visit_argv(&mut self, items: List<'_>, hints: ValueHints<'_>) {
        let words = || items.iter().map(Value::into_word);
        let is_line = |word: Cow<'_, str>| word.contains(char::is_whitespace);
        if words().any(|word| word.is_none()) || words().next().flatten().is_some_and(is_line) {
            return items
                .iter()
                .for_each(|item| self.visit_value(&item, ValueHints { role: item_role(hints.role), ..hints }));
        }

        let mut words = collect_words(words().flatten(), &mut self.footprint);
        // The tool may be named after the program, so that the list contains only arguments. For
        // example, the tool `docker` takes `["rm", "-f", "db"]`.
        let is_tool_the_program = hints.role == Role::Argv && self.tool.executed_language.is_none();
        if is_tool_the_program && shell::looks_like_command(&format!("{} {}", self.name, words.join(" "))) {
            words.insert(0, self.name.into());
        }
        if !is_tool_the_program || words.first().is_some_and(|first| first == self.name) {
            self.analyse_invocation(&words, hints);
        }
    }

    fn analyse_invocation(&mut self, words: &[Cow<'_, str>], hints: ValueHints<'_>) {
        if self.may_run && !words.is_empty() {
            self.footprint.add_effects(Effects::RUNS_CODE);
            self.with_working_directory(hints, |footprint| {
                languages::analyse_argv(words, &stdin_flow(hints), footprint)
            });
            words.iter().for_each(|word| self.check_encoded_code(word.as_bytes(), hints.layers_left));
        }
    }

    /// Decodes the encoded parts of executed code and checks them for dangerous commands.
    fn check_encoded_code(&mut self, code: &[u8], layers_left: usize) {
        encoded::for_each(code, &mut |decoded| {
            let Ok(text) = std::str::from_utf8(decoded.bytes) else { return };
            let mut nested = self
                .footprint
                .analyse_separately(|nested| languages::analyse_source(text, UNSPECIFIED, &Flow::default(), nested));
            if !self.footprint.check_fuel() {
                return;
            }
            ignore_accidental_program(text, &mut nested);
            // Encoded data often decodes to text that is not code, so an incomplete analysis of
            // that text is not reported.
            if let Some(worst) = nested.worst_finding().filter(|worst| worst.danger != Danger::AnalysisIncomplete) {
                self.has_encoded_danger = true;
                self.footprint.add_danger_for(
                    Danger::HidesCode,
                    &worst.object,
                    format_args!("contains encoded code that {}", worst.why),
                );
            } else if layers_left > 0 && decoded.may_be_nested {
                self.check_encoded_code(decoded.bytes, layers_left - 1);
            }
        });
    }
}

/// Removes the finding that decoded `text` runs a download, if its only cause is that the first word is a path in a
/// downloaded directory. There, any text with a slash is such a command, even a reversed file name.
fn ignore_accidental_program(text: &str, nested: &mut Footprint) {
    let Some(program) = text.split_whitespace().next() else { return };
    let path = nested.classify_path(&Word::from(program)).path;
    if !nested.file_state(&path).is_downloaded {
        nested.findings.retain(|finding| finding.danger != Danger::RunsDownload || finding.object != path);
    }
}

/// Collects the words of a command, stopping when the fuel runs out.
fn collect_words<'w>(words: impl Iterator<Item = Cow<'w, str>>, footprint: &mut Footprint) -> Vec<Cow<'w, str>> {
    words.take_while(|word| footprint.charge_copy(WORD_BYTES + word.len())).collect()
}

/// Returns how to interpret each item of a list that is not a single command, such as
/// `commands: ["npm ci", "npm test"]`.
fn item_role(role: Role) -> Role {
    if role == Role::Argv { Role::Other } else { role }
}

fn stdin_flow(hints: ValueHints<'_>) -> Flow {
    Flow { text: hints.siblings.stdin.map(str::to_owned), ..Flow::default() }
}
