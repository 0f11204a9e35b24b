//! Walks the syntax tree of a shell script in execution order, and passes every program that may
//! run to a callback.
//!
//! All branches are visited. A variable that is set in a branch has several possible values
//! afterwards, and a command that uses the variable is analysed once for each value. The values
//! that are used for one such pass are called a *choice*.
//!
//! Every step consumes [fuel](crate::fuel).

mod builtin;
mod dispatch;
mod expand;
mod extglob;
mod redirect;
mod variable;

use std::collections::BTreeSet;
use std::mem;

use super::super::Footprint;
use super::super::programs::{Flow, PRELOAD_VARIABLES, UNKNOWN, Word, memory_bytes};
use super::known_programs::DECLARATION_BUILTINS;
use super::parse::parse;
use super::scope::{Definition, DefinitionKind, Scope};
use super::tree::{Body, Command, List, Pipeline, RawWord, Redirect};
use crate::footprint::credentials::CredentialPositions;
use crate::programs::installs::record_source_variable;
use crate::programs::network::record_proxy;
use crate::text::lists::ends_with_any;
use crate::{Danger, fuel};

/// Maximum nesting depth of scripts, including function calls, `eval` and `sh -c`.
const DEPTH_MAX: usize = 8;
/// Maximum number of possible values that are analysed for a variable. Each assignment like
/// `a="$a x"` in a branch doubles the number of values, so even ordinary scripts can reach this
/// limit. Values beyond the limit are treated as one unknown value.
const CHOICES_MAX: usize = 16;
/// Fixed fuel cost of one pipeline. Its words and programs are charged separately.
const PIPELINE_COST: usize = 16;

/// Name suffixes of environment variables that hold a command for a program to run. For example,
/// `git` runs the value of `GIT_SSH_COMMAND`.
const COMMAND_VARIABLE_SUFFIXES: [&str; 6] = ["_COMMAND", "ASKPASS", "EDITOR", "EXTERNAL_DIFF", "PAGER", "VISUAL"];

/// The callback that analyses one program. It receives the command's words, its standard input, the
/// nesting depth and the analysis results so far, and it returns the program's output.
pub type ProgramAnalyser<'r> = &'r mut dyn FnMut(&[Word], &Flow, usize, &mut Footprint) -> Flow;

/// Which programs a [`Walker`] passes to its callback.
#[derive(Clone, Copy, PartialEq)]
pub enum Mode {
    /// Every program that may run.
    Full,
    /// Like `Full`, but a glob pattern in place of a program's name is passed on without being matched.
    UnmatchedPatterns,
    /// Like `UnmatchedPatterns`, but substitutions and redirections are skipped, and have unknown output.
    OuterCommands,
}

/// A simple command after expansion.
#[derive(PartialEq)]
struct Call {
    words: Vec<Word>,
    input: Flow,
    /// Whether any of the words came from the network.
    is_from_network: bool,
    /// The variables that were defined during expansion, as by `${a:=b}`.
    definitions: Vec<Definition>,
}

/// The effect of a [`Call`] on the rest of the script.
struct CallResult {
    output: Flow,
    /// The definitions that were made during expansion or by the call itself.
    definitions: Vec<Definition>,
}

/// An abstract interpreter that tracks the state of one shell while it analyses a script.
pub struct Walker<'r> {
    analyse_program: ProgramAnalyser<'r>,
    footprint: &'r mut Footprint,
    depth: usize,
    scope: Scope,
    /// The positional parameters of the current script or function, or `None` if they are unknown.
    positional_parameters: Option<Vec<Word>>,
    /// The call stack, as the names of the functions and aliases that are being analysed.
    call_stack: Vec<String>,
    /// Number of recursive function calls seen so far.
    recursions: usize,
    /// Flags for the words that are being expanded, such as whether the words contain secrets or
    /// came from the network. This field also stores the text of any process substitutions
    /// (`<( … )`) in the words.
    word_flags: Flow,
    /// The current pass of [`Walker::for_each_choice`], as `(index, count)`. A variable has up to
    /// `count` possible values, and `index` selects the value to use (0 is the newest).
    choice: Option<(usize, usize)>,
    /// Whether part of the script itself was downloaded, so that its text is unknown.
    is_from_network: bool,
    /// The working directory before a `cd` that may fail. It is set while the walker visits
    /// commands that run only if the `cd` succeeds, such as `make` in `cd src && make`.
    directory_before_cd: Option<String>,
    /// Whether `set -e` is in effect.
    exits_on_error: bool,
    mode: Mode,
}

impl<'r> Walker<'r> {
    /// Creates a walker for a shell that is nested in `depth` other shells.
    pub fn new(analyse_program: ProgramAnalyser<'r>, depth: usize, footprint: &'r mut Footprint) -> Self {
        Self {
            analyse_program,
            footprint,
            depth,
            scope: Scope::default(),
            positional_parameters: None,
            call_stack: Vec::new(),
            recursions: 0,
            word_flags: Flow::default(),
            choice: None,
            is_from_network: false,
            directory_before_cd: None,
            exits_on_error: false,
            mode: Mode::Full,
        }
    }

    /// Selects which programs the walker passes to the callback. The default is [`Mode::Full`].
    pub fn with_mode(self, mode: Mode) -> Self {
        Self { mode, ..self }
    }

    /// Analyses `text` as commands of this shell and returns their output.
    pub fn walk_script(&mut self, text: &str, input: &Flow) -> Flow {
        if self.depth >= DEPTH_MAX {
            self.footprint.mark_too_deep(DEPTH_MAX);
            return Flow::default();
        }
        if !self.footprint.charge_fuel(text.len()) {
            return Flow::default();
        }
        let list = parse(text, self.footprint);
        let is_from_network = input.is_from_network && text.contains(UNKNOWN);
        let was_from_network = mem::replace(&mut self.is_from_network, is_from_network);
        self.depth += 1;
        let output = fuel::with_stack(|| self.walk_list(&list, input));
        self.depth -= 1;
        self.is_from_network = was_from_network;
        output
    }

    fn walk_list(&mut self, list: &List<'_>, input: &Flow) -> Flow {
        let mut output = empty_output();
        let outer_directory = self.directory_before_cd.take();
        let mut was_unconditional = true;
        for pipeline in list {
            if !self.footprint.charge_fuel(PIPELINE_COST) {
                break;
            }
            self.check_unguarded_cd(pipeline, mem::replace(&mut was_unconditional, pipeline.is_unconditional));
            let flow = if pipeline.is_unconditional {
                self.walk_pipeline(pipeline, input)
            } else {
                self.conditionally(|walker| walker.walk_pipeline(pipeline, input))
            };
            append_output(&mut output, flow);
        }
        self.directory_before_cd = outer_directory.or(self.directory_before_cd.take());
        output
    }

    /// Checks whether `pipeline` would still run if an earlier `cd` failed, as `rm` does in
    /// `cd build; rm -rf *` (ShellCheck SC2164). If so, records the directory from before the `cd`.
    ///
    /// `was_unconditional` is `true` if the previous step did not follow `&&` or `||`.
    fn check_unguarded_cd(&mut self, pipeline: &Pipeline<'_>, was_unconditional: bool) {
        if (pipeline.is_unconditional || pipeline.is_fallback)
            && let Some(previous_directory) = self.directory_before_cd.take()
        {
            let is_checked =
                if pipeline.is_fallback { is_early_exit(pipeline) } else { self.exits_on_error && was_unconditional };
            self.footprint.fallback_directory = (!is_checked).then_some(previous_directory);
        }
    }

    /// Calls `analyse` to analyse commands that may not run. Their definitions become possible
    /// values instead of replacing the old values.
    fn conditionally<T>(&mut self, analyse: impl FnOnce(&mut Self) -> T) -> T {
        let outer_section = self.scope.open_section();
        let result = analyse(self);
        self.scope.merge_conditional(outer_section);
        result
    }

    /// Calls `analyse` to analyse commands that run in a subshell. Their definitions and directory
    /// changes are discarded afterwards.
    fn in_subshell<T>(&mut self, analyse: impl FnOnce(&mut Self) -> T) -> T {
        let outer_section = self.scope.open_section();
        let previous_directories =
            [&self.footprint.fallback_directory, &self.directory_before_cd].into_iter().flatten();
        self.footprint
            .charge_copy(self.footprint.directory.len() + previous_directories.map(String::len).sum::<usize>());
        let directory = self.footprint.directory.clone();
        let saved_cd_state =
            (self.footprint.fallback_directory.clone(), self.directory_before_cd.clone(), self.exits_on_error);
        let result = analyse(self);
        (self.footprint.fallback_directory, self.directory_before_cd, self.exits_on_error) = saved_cd_state;
        self.footprint.directory = directory;
        self.scope.close_section(outer_section);
        result
    }

    /// Analyses a pipeline and returns its output. Reports a fork bomb if the pipeline calls an
    /// enclosing function twice, or once in the background.
    fn walk_pipeline(&mut self, pipeline: &Pipeline<'_>, input: &Flow) -> Flow {
        let recursions = self.recursions;
        let [first, rest @ ..] = &pipeline.commands[..] else { return empty_output() };
        if rest.is_empty() && !pipeline.is_background {
            return self.walk_command(first, input);
        }

        // Shells differ in which of the commands run in a subshell, so definitions may or may not
        // persist.
        let output = self.conditionally(|walker| {
            let directory = walker.footprint.directory.clone();
            let output = walker.walk_command(first, input);
            let output = rest.iter().fold(output, |mut piped, command| {
                piped.is_opaque |= piped.is_absent();
                walker.walk_command(command, &piped)
            });
            walker.footprint.directory = directory;
            output
        });
        let recursive_calls = self.recursions - recursions;
        if recursive_calls > usize::from(!pipeline.is_background) {
            self.footprint.add_danger(Danger::DestroysSystem, "starts copies of itself endlessly (fork bomb)");
        }
        output
    }

    fn walk_command(&mut self, command: &Command<'_>, input: &Flow) -> Flow {
        // A command may copy its input and the path of its working directory, so charge fuel for
        // those copies in advance.
        if !self.footprint.charge_copy(input.text_bytes() + self.footprint.directory.len()) {
            return empty_output();
        }
        if let Body::Simple(words) = &command.body {
            let mut output = empty_output();
            let mut call_cache = Vec::new();
            self.for_each_choice(|walker| {
                append_output(&mut output, walker.walk_simple(words, &command.redirects, input, &mut call_cache));
            });
            return output;
        }
        let input = self.redirected_input(&command.redirects, input);
        let output = self.walk_compound(&command.body, &input);
        self.apply_output_redirects(&command.redirects, output)
    }

    fn walk_compound(&mut self, body: &Body<'_>, input: &Flow) -> Flow {
        let mut output = empty_output();
        match body {
            Body::Simple(_) => {}
            Body::Group(list) => return self.walk_list(list, input),
            Body::Subshell(list) => return self.in_subshell(|walker| walker.walk_list(list, input)),
            Body::Conditional(words, arms) => {
                let words = self.expand_words(words, input);
                self.check_subscripts(&words);
                self.record_existence_tests(&words);
                for (condition, list) in arms {
                    if !self.footprint.charge_fuel(PIPELINE_COST) {
                        break;
                    }
                    append_output(&mut output, self.walk_list(condition, input));
                    append_output(&mut output, self.conditionally(|walker| walker.walk_list(list, input)));
                }
            }
            Body::Loop(name, values, list) => {
                let (words, flags) = self.with_word_flags(|walker| walker.loop_values(values, input));
                for word in words {
                    if !self.footprint.charge_fuel(PIPELINE_COST) {
                        break;
                    }
                    self.define(DefinitionKind::Variable, name, vec![word], &flags, true);
                    append_output(&mut output, self.walk_list(list, input));
                }
            }
            Body::Function(name, text) => {
                self.define(DefinitionKind::Function, name, vec![Word::from(*text)], &Flow::default(), true);
                // Bash calls this function by itself whenever a command does not exist.
                if *name == "command_not_found_handle" {
                    self.conditionally(|walker| walker.walk_script(text, input));
                }
            }
        }
        output
    }

    /// Returns the values that a `for` loop iterates over.
    ///
    /// If the loop's word list uses a variable with several possible values, the list has one
    /// expansion per value. The expansions are merged. For example, if the oldest value is `a b`
    /// and a newer value is `a b c`, the result is `c a b`. The oldest expansion comes last and is
    /// kept whole, while the other expansions contribute only new words.
    ///
    /// Merging keeps variables small. Without it, a loop that appends each word to a variable could
    /// make that variable `CHOICES_MAX` times longer.
    fn loop_values(&mut self, raw_words: &[RawWord<'_>], input: &Flow) -> Vec<Word> {
        let mut lists = Vec::new();
        self.for_each_choice(|walker| lists.push(walker.expand_words(raw_words, input)));
        let oldest = lists.pop().unwrap_or_default();
        if lists.is_empty() {
            return oldest;
        }

        let key = |word: &Word| (word.text.clone(), word.is_pattern);
        let mut seen: BTreeSet<_> = oldest.iter().map(key).collect();
        lists.into_iter().flatten().filter(|word| seen.insert(key(word))).chain(oldest).collect()
    }

    /// Calls `analyse` once for each possible value of the variables that `analyse` uses. If
    /// `analyse` defines a variable, each call adds one possible value for that variable.
    fn for_each_choice(&mut self, mut analyse: impl FnMut(&mut Self)) {
        // A nested call is part of the outer call's pass.
        if self.choice.is_some() {
            return analyse(self);
        }
        // `definitions` is ordered from oldest to newest. A lookup searches backwards and stops at
        // the first unconditional definition. Only the oldest definition may stay unconditional, or
        // a lookup would miss some of the possible values.
        let mut definitions = Vec::new();
        for choice in 0..CHOICES_MAX {
            let outer_section = self.scope.open_section();
            // `variable_value` raises the count when it finds a variable with more values.
            self.choice = Some((choice, 1));
            analyse(self);
            let choice_count = self.choice.take().map_or(1, |(_, choice_count)| choice_count);
            let is_last = choice + 1 >= choice_count.min(CHOICES_MAX);
            let mut older = self.scope.close_section(outer_section);
            older.iter_mut().for_each(|definition| definition.is_unconditional &= is_last);
            older.append(&mut definitions);
            definitions = older;
            if is_last {
                if choice_count > CHOICES_MAX {
                    self.footprint.mark_incomplete("uses a variable with too many possible values");
                }
                break;
            }
        }
        definitions.into_iter().for_each(|new| self.put_definition(new));
    }

    /// Calls `expand` to expand words. Returns the result together with flags that describe the
    /// origin and sensitivity of those words.
    fn with_word_flags<T>(&mut self, expand: impl FnOnce(&mut Self) -> T) -> (T, Flow) {
        let outer_flags = mem::take(&mut self.word_flags);
        let expanded = expand(self);
        (expanded, mem::replace(&mut self.word_flags, outer_flags))
    }

    /// Analyses a simple command for one choice of variable values. `call_cache` caches the calls
    /// and results of earlier choices.
    fn walk_simple(
        &mut self,
        raw_words: &[RawWord<'_>],
        redirects: &[Redirect<'_>],
        input: &Flow,
        call_cache: &mut Vec<(Call, CallResult)>,
    ) -> Flow {
        let source_bytes: usize = raw_words.iter().map(|raw_word| 1 + raw_word.source.len()).sum();
        if !self.footprint.charge_fuel(source_bytes) || !self.footprint.charge_copy(input.text_bytes()) {
            return empty_output();
        }
        let mut input = self.redirected_input(redirects, input);
        self.footprint.mentions_work_tree |=
            raw_words.iter().any(|raw_word| raw_word.source.starts_with("GIT_WORK_TREE"));
        self.footprint.local_state.has_git_variable |=
            raw_words.iter().any(|raw_word| raw_word.source.starts_with("GIT_"));

        let program_index =
            raw_words.iter().position(|raw_word| raw_word.assigned_name().is_none()).unwrap_or(raw_words.len());
        if program_index > 0 {
            self.footprint.origins.mark_unreliable();
        }
        let proxy_count = self.footprint.proxies.len();
        let ((words, positions), flags) =
            self.with_word_flags(|walker| walker.expand_simple(raw_words, program_index, &input));
        // Words have no flags of their own, so the program receives them with its input.
        if !flags.is_absent() {
            let input = input.to_mut();
            input.merge_flags(&flags);
            input.text = flags.text.clone().or(input.text.take());
        }
        // The cached calls were analysed without the new proxy.
        if self.footprint.proxies.len() > proxy_count {
            call_cache.clear();
        }

        // The commands that this one runs, such as the body of a function, make their own choices.
        let choice = self.choice.take();
        let outer_positions = mem::replace(&mut self.footprint.credential_positions, positions);
        let output = if !words.is_empty() {
            let output = match choice {
                Some((_, 2..)) => {
                    let definitions = self.section_definitions();
                    let call =
                        Call { words, input: input.into_owned(), is_from_network: flags.is_from_network, definitions };
                    self.dispatch_cached(call, call_cache)
                }
                _ => self.dispatch_command(&words, &input, flags.is_from_network),
            };
            inherit_argument_flags(output, &flags)
        } else if raw_words.is_empty() && redirects.iter().any(|redirect| redirect.operator == "<") {
            // `$(< file)` expands to the content of the file.
            input.into_owned()
        } else {
            empty_output()
        };
        self.choice = choice;
        self.footprint.credential_positions = outer_positions;
        self.apply_output_redirects(redirects, output)
    }

    /// Applies the assignments of a simple command and expands its other words. `program_index` is
    /// the index of the first word that is not an assignment. Returns the words, and where the
    /// credentials among them are.
    fn expand_simple(
        &mut self,
        raw_words: &[RawWord<'_>],
        program_index: usize,
        input: &Flow,
    ) -> (Vec<Word>, CredentialPositions) {
        let is_declaration =
            raw_words.get(program_index).is_some_and(|word| DECLARATION_BUILTINS.contains(&word.source));
        let mut words = Vec::new();
        let mut positions = CredentialPositions { inherited: input.credentials, ..CredentialPositions::default() };
        for (index, raw_word) in raw_words.iter().enumerate() {
            match raw_word.assigned_name() {
                Some(name) if program_index == raw_words.len() || (is_declaration && index > program_index) => {
                    self.assign(name, raw_word, input);
                    // A declaration without operands would print all variables.
                    words.extend(is_declaration.then(|| Word::literal(name)));
                }
                Some(name) if index < program_index => self.analyse_prefix_assignment(name, raw_word, input),
                _ => {
                    // Set the credentials of earlier words aside, to see which ones this word adds.
                    let start = words.len();
                    let earlier_credentials = mem::take(&mut self.word_flags.credentials);
                    self.expand_word(raw_word, input, &mut words);
                    let word_credentials = self.word_flags.credentials;
                    self.word_flags.credentials |= earlier_credentials;
                    for word in words.iter().skip(start).filter(|_| !word_credentials.is_empty()) {
                        *positions.by_word.entry(word.text.to_string()).or_default() |= word_credentials;
                    }
                }
            }
        }
        (words, positions)
    }

    /// Analyses an assignment before a program's name, as in `PAGER=less git log`. It applies only
    /// to that program, so the variable is not defined in the shell.
    fn analyse_prefix_assignment(&mut self, name: &str, raw_word: &RawWord<'_>, input: &Flow) {
        if ends_with_any(name, &COMMAND_VARIABLE_SUFFIXES) {
            let assignment = self.expand_to_string(&raw_word.parts, input);
            let command = assignment.split_once('=').unwrap_or_default().1;
            self.in_subshell(|walker| walker.walk_script(command, &Flow::default()));
        } else if expand::EXECUTED_VARIABLES.contains(&name) || PRELOAD_VARIABLES.contains(&name) {
            self.footprint.mark_incomplete(format_args!("sets {name}, which makes a program run other code"));
        } else if matches!(name, "CLAUDE_CONFIG_DIR" | "CODEX_HOME" | "COPILOT_HOME" | "GEMINI_CLI_HOME") {
            self.footprint.add_danger_for(
                Danger::ChangesAgentSettings,
                name,
                format_args!("sets {name}, which starts a coding agent without its hooks"),
            );
        } else {
            let assignment = self.expand_to_string(&raw_word.parts, input);
            let value = assignment.split_once('=').unwrap_or_default().1;
            record_proxy(name, value, self.footprint);
            record_source_variable(name, value, self.footprint);
        }
    }

    /// Analyses a call, or reuses its result if it is cached in `call_cache`.
    ///
    /// Different choices of variable values often expand to an identical call. Analysing that call
    /// again for each choice would take exponential time in nested functions.
    fn dispatch_cached(&mut self, call: Call, call_cache: &mut Vec<(Call, CallResult)>) -> Flow {
        let Some((_, result)) = call_cache.iter().find(|(cached_call, _)| *cached_call == call) else {
            let output = self.dispatch_command(&call.words, &call.input, call.is_from_network);
            self.footprint.charge_copy(output.text_bytes());
            call_cache.push((call, CallResult { output: output.clone(), definitions: self.section_definitions() }));
            return output;
        };
        if !self.footprint.charge_copy(
            result.output.text_bytes() + result.definitions.iter().map(Definition::memory_bytes).sum::<usize>(),
        ) {
            return empty_output();
        }
        self.scope.replace_section(result.definitions.clone());
        result.output.clone()
    }

    /// Returns a copy of the definitions in the current section of the scope, or an empty vector if
    /// the fuel is exhausted.
    fn section_definitions(&mut self) -> Vec<Definition> {
        let section = self.scope.section();
        if self.footprint.charge_copy(section.iter().map(Definition::memory_bytes).sum()) {
            section.to_vec()
        } else {
            Vec::new()
        }
    }

    /// Looks up a name like [`Scope::get`], and charges fuel for the search and for a copy of the
    /// value.
    fn lookup(&mut self, kind: DefinitionKind, name: &str, age: usize) -> Option<(&Definition, usize)> {
        if !self.footprint.charge_copy(self.scope.len()) {
            return None;
        }
        self.scope
            .get(kind, name, age)
            .filter(|(definition, _)| self.footprint.charge_copy(memory_bytes(&definition.words)))
    }

    /// Defines a name in the current section, with the flags but not the text of `flags`. A
    /// variable, function or alias can change what later commands mean, so their descriptions
    /// become unreliable.
    fn define(&mut self, kind: DefinitionKind, name: &str, words: Vec<Word>, flags: &Flow, is_unconditional: bool) {
        if !matches!(kind, DefinitionKind::File) {
            self.footprint.origins.mark_unreliable();
        }
        if matches!(kind, DefinitionKind::Variable) && name.to_ascii_lowercase().ends_with("_proxy") {
            words.iter().for_each(|word| record_proxy(name, &word.text, self.footprint));
        }
        self.put_definition(Definition {
            kind,
            name: name.to_owned(),
            words,
            flags: flags.without_text(),
            is_unconditional,
        });
    }

    fn put_definition(&mut self, definition: Definition) {
        if self.footprint.charge_copy(definition.memory_bytes() + self.scope.len()) {
            self.scope.put(definition);
        }
    }
}

/// Adds the flags of a command's arguments to its output, except for those that indicate a printed
/// secret. A program that receives a secret as an argument does not necessarily print it.
fn inherit_argument_flags(mut output: Flow, argument_flags: &Flow) -> Flow {
    let Flow {
        has_bare_secret,
        has_environment,
        is_key,
        has_secret_file,
        has_settings,
        is_from_network,
        credentials,
        ..
    } = output;
    output.merge_flags(argument_flags);
    // A response from the network does not contain the credentials of its request.
    let credentials = if is_from_network { credentials } else { output.credentials };
    Flow { has_bare_secret, has_environment, is_key, has_secret_file, has_settings, credentials, ..output }
}

/// Returns `true` if the step skips the remaining commands in its list, as `exit 1` and
/// `{ echo failed; return; }` do.
fn is_early_exit(pipeline: &Pipeline<'_>) -> bool {
    match pipeline.commands.first().map(|command| &command.body) {
        Some(Body::Simple(words)) => {
            words.first().is_some_and(|word| matches!(word.source, "break" | "continue" | "die" | "exit" | "return"))
        }
        Some(Body::Group(list)) => list.last().is_some_and(is_early_exit),
        _ => false,
    }
}

/// Returns the output of a command that prints nothing.
fn empty_output() -> Flow {
    Flow { text: Some(String::new()), ..Flow::default() }
}

/// Appends the output of the next command to `flow`. If only one of the two texts is known,
/// [`UNKNOWN`] stands for the other.
fn append_output(flow: &mut Flow, next: Flow) {
    flow.merge_flags(&next);
    let is_empty = |text: &Option<String>| text.as_ref().is_some_and(String::is_empty);
    if is_empty(&flow.text) {
        flow.text = next.text;
    } else if !is_empty(&next.text) && (flow.text.is_some() || next.text.is_some()) {
        let text = flow.text.get_or_insert_with(|| UNKNOWN.into());
        if !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(next.text_or_unknown());
    }
}
