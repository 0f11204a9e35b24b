//! Walks through the tree of a shell text as the shell would, and hands every program that may run
//! to a runner.
//!
//! All branches are taken. A variable that is set in one of them has several possible values from
//! then on, and a command that uses it is read once for each.

mod builtin;
mod expand;
mod redirect;
mod start;
mod variable;

use std::collections::BTreeSet;
use std::mem;

use super::super::Footprint;
use super::super::programs::{Flow, UNKNOWN, Word, bytes_of};
use super::known::DECLARATIONS;
use super::parse::parse;
use super::scope::{Definition, Kind, Scope};
use super::tree::{Body, Command, List, Redirect, Step, Template};
use crate::text::lists::ends_with_any;
use crate::{Danger, fuel};

/// Most texts inside each other: functions, `eval`, `sh -c`.
const DEPTH_MAX: usize = 8;
/// Most possible values of a variable that are tried. Each conditional `a="$a x"` doubles them, also
/// in ordinary scripts, so further values are widened to an unknown one.
const CHOICES_MAX: usize = 16;
/// Fuel for one pipeline, beside that for its words and programs.
const STEP_COST: usize = 16;

/// Ends of the names of variables whose values programs run: `GIT_SSH_COMMAND`.
const HOOKS: [&str; 6] = ["_COMMAND", "ASKPASS", "EDITOR", "EXTERNAL_DIFF", "PAGER", "VISUAL"];

/// Judges one program: gets its words, its input, the shells around it and the findings so far.
/// Returns what it writes.
pub type Run<'r> = &'r mut dyn FnMut(&[Word], &Flow, usize, &mut Footprint) -> Flow;

/// A simple command after expansion.
#[derive(PartialEq)]
struct Call {
    words: Vec<Word>,
    input: Flow,
    /// True if words came from the network.
    is_foreign: bool,
    /// The definitions that the expansion made, as in `${a:=b}`.
    defined: Vec<Definition>,
}

/// The effect of a [`Call`] on the rest of the text.
struct CallResult {
    output: Flow,
    /// The definitions that the expansion and the call made.
    defined: Vec<Definition>,
}

/// A shell that reads a text.
pub struct Walker<'r> {
    run: Run<'r>,
    found: &'r mut Footprint,
    depth: usize,
    scope: Scope,
    /// The arguments of the text or function; `None` if nobody knows.
    arguments: Option<Vec<Word>>,
    /// Names of the functions and aliases that are being read.
    calls: Vec<String>,
    /// Number of times that a function has called itself.
    recursions: usize,
    /// Marks of the data in the words that are being made, and the text of their `<( … )`.
    from: Flow,
    /// While words are made: which of the possible values of variables count, from the newest, and
    /// the number of possible values.
    choice: Option<(usize, usize)>,
    /// True if unknown parts of the text itself come from the network.
    is_foreign: bool,
    /// The directory before a `cd`, as long as the commands behind it run only if it succeeds.
    before_cd: Option<String>,
    /// True behind `set -e`.
    exits_on_error: bool,
}

impl<'r> Walker<'r> {
    /// Makes a shell inside of `depth` others.
    pub fn new(run: Run<'r>, depth: usize, found: &'r mut Footprint) -> Self {
        Self {
            run,
            found,
            depth,
            scope: Scope::default(),
            arguments: None,
            calls: Vec::new(),
            recursions: 0,
            from: Flow::default(),
            choice: None,
            is_foreign: false,
            before_cd: None,
            exits_on_error: false,
        }
    }

    /// Reads a text as commands of this shell. Returns what they write.
    pub fn text(&mut self, text: &str, input: &Flow) -> Flow {
        if self.depth >= DEPTH_MAX {
            self.found.too_deep(DEPTH_MAX);
            return Flow::default();
        }
        if !self.found.charge_fuel(text.len()) {
            return Flow::default();
        }
        let list = parse(text, self.found);
        let is_foreign = input.is_foreign && text.contains(UNKNOWN);
        let outer = mem::replace(&mut self.is_foreign, is_foreign);
        self.depth += 1;
        let output = fuel::with_stack(|| self.list(&list, input));
        self.depth -= 1;
        self.is_foreign = outer;
        output
    }

    fn list(&mut self, list: &List<'_>, input: &Flow) -> Flow {
        let mut output = nothing();
        let outer = self.before_cd.take();
        let mut was_sure = true;
        for step in list {
            if !self.found.charge_fuel(STEP_COST) {
                break;
            }
            self.settle_cd(step, mem::replace(&mut was_sure, step.is_sure));
            let flow = match step.is_sure {
                true => self.pipeline(step, input),
                false => self.conditionally(|walker| walker.pipeline(step, input)),
            };
            append(&mut output, flow);
        }
        self.before_cd = outer.or(self.before_cd.take());
        output
    }

    /// Notes if a step would also run after a `cd` that has failed (ShellCheck's SC2164). `was_sure`
    /// is true if the step before it began its list of `&&` and `||`.
    fn settle_cd(&mut self, step: &Step<'_>, was_sure: bool) {
        if (step.is_sure || step.is_fallback)
            && let Some(former) = self.before_cd.take()
        {
            let is_checked = if step.is_fallback { leaves(step) } else { self.exits_on_error && was_sure };
            self.found.former_directory = (!is_checked).then_some(former);
        }
    }

    /// Reads what may not run.
    fn conditionally<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let outer = self.scope.open();
        let result = read(self);
        self.scope.merge_conditional(outer);
        result
    }

    /// Reads what runs in a shell of its own.
    fn apart<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let outer = self.scope.open();
        let former = [&self.found.former_directory, &self.before_cd].into_iter().flatten();
        self.found.charge_copy(self.found.directory.len() + former.map(String::len).sum::<usize>());
        let directory = self.found.directory.clone();
        let cd = (self.found.former_directory.clone(), self.before_cd.clone(), self.exits_on_error);
        let result = read(self);
        (self.found.former_directory, self.before_cd, self.exits_on_error) = cd;
        self.found.directory = directory;
        self.scope.close(outer);
        result
    }

    fn pipeline(&mut self, step: &Step<'_>, input: &Flow) -> Flow {
        let recursions = self.recursions;
        let [first, rest @ ..] = &step.commands[..] else { return nothing() };
        if rest.is_empty() && !step.is_background {
            return self.command(first, input);
        }
        let output = self.conditionally(|walker| {
            let directory = walker.found.directory.clone();
            let output = walker.command(first, input);
            let output = rest.iter().fold(output, |output, command| walker.command(command, &output));
            walker.found.directory = directory;
            output
        });
        let copies = self.recursions - recursions;
        if copies > usize::from(!step.is_background) {
            self.found.danger(Danger::DestroysSystem, "starts copies of itself without end");
        }
        output
    }

    fn command(&mut self, command: &Command<'_>, input: &Flow) -> Flow {
        // A command may copy its input and the name of its directory.
        if !self.found.charge_copy(input.bytes() + self.found.directory.len()) {
            return nothing();
        }
        if let Body::Simple(words) = &command.body {
            let mut output = nothing();
            let mut started = Vec::new();
            self.for_each_choice(|walker| {
                append(&mut output, walker.simple(words, &command.redirects, input, &mut started));
            });
            return output;
        }
        let input = self.input(&command.redirects, input);
        let output = self.block(&command.body, &input);
        self.output(&command.redirects, output)
    }

    fn block(&mut self, body: &Body<'_>, input: &Flow) -> Flow {
        let mut output = nothing();
        match body {
            Body::Simple(_) => {}
            Body::Group(list) => return self.list(list, input),
            Body::Subshell(list) => return self.apart(|walker| walker.list(list, input)),
            Body::Choice(words, arms) => {
                let words = self.words(words, input);
                self.subscripts(&words);
                for (condition, list) in arms {
                    if !self.found.charge_fuel(STEP_COST) {
                        break;
                    }
                    append(&mut output, self.list(condition, input));
                    append(&mut output, self.conditionally(|walker| walker.list(list, input)));
                }
            }
            Body::Loop(name, values, list) => {
                let (words, from) = self.marked(|walker| walker.loop_values(values, input));
                for word in words {
                    if !self.found.charge_fuel(STEP_COST) {
                        break;
                    }
                    self.define(Kind::Variable, name, vec![word], &from, true);
                    append(&mut output, self.list(list, input));
                }
            }
            Body::Function(name, text) => {
                self.define(Kind::Function, name, vec![Word::from(*text)], &Flow::default(), true);
                if *name == "command_not_found_handle" {
                    self.conditionally(|walker| walker.text(text, input));
                }
            }
        }
        output
    }

    /// Returns the words of a `for` loop. If its list has several possible values, the result ends with
    /// the oldest list, after the words that only newer lists have, each once. With all lists in full, a
    /// variable that collects the words would grow sixteenfold in every loop.
    fn loop_values(&mut self, templates: &[Template<'_>], input: &Flow) -> Vec<Word> {
        let mut lists = Vec::new();
        self.for_each_choice(|walker| lists.push(walker.words(templates, input)));
        let oldest = lists.pop().unwrap_or_default();
        if lists.is_empty() {
            return oldest;
        }

        let key = |word: &Word| (word.text.clone(), word.is_pattern);
        let mut seen: BTreeSet<_> = oldest.iter().map(key).collect();
        lists.into_iter().flatten().filter(|word| seen.insert(key(word))).chain(oldest).collect()
    }

    /// Calls `read` once for each possible value of the variables that it uses. What it defines has
    /// as many possible values.
    fn for_each_choice(&mut self, mut read: impl FnMut(&mut Self)) {
        if self.choice.is_some() {
            return read(self);
        }
        // From the oldest value to the newest. The oldest one ends the list of possible values.
        let mut defined = Vec::new();
        for choice in 0..CHOICES_MAX {
            let outer = self.scope.open();
            self.choice = Some((choice, 1));
            read(self);
            let choices = self.choice.take().map_or(1, |(_, choices)| choices);
            let is_last = choice + 1 >= choices.min(CHOICES_MAX);
            let new = self.scope.close(outer).into_iter();
            let mut new: Vec<_> = new.map(|new| Definition { is_sure: new.is_sure && is_last, ..new }).collect();
            new.append(&mut defined);
            defined = new;
            if is_last {
                if choices > CHOICES_MAX {
                    self.found.incomplete("uses a variable with too many possible values");
                }
                break;
            }
        }
        defined.into_iter().for_each(|new| self.put(new));
    }

    /// Makes words, and returns the marks of the data in them.
    fn marked<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> (T, Flow) {
        let outer = mem::take(&mut self.from);
        let made = make(self);
        (made, mem::replace(&mut self.from, outer))
    }

    /// Reads assignments, or a program with its words, under one choice of values. `started` has the
    /// calls that the same command made under earlier choices, with their results.
    fn simple(
        &mut self,
        templates: &[Template<'_>],
        redirects: &[Redirect<'_>],
        input: &Flow,
        started: &mut Vec<(Call, CallResult)>,
    ) -> Flow {
        let source_bytes: usize = templates.iter().map(|template| 1 + template.source.len()).sum();
        if !self.found.charge_fuel(source_bytes) || !self.found.charge_copy(input.bytes()) {
            return nothing();
        }
        let mut input = self.input(redirects, input);
        self.found.names_work_tree |= templates.iter().any(|template| template.source.starts_with("GIT_WORK_TREE"));
        let program = templates.iter().position(|template| template.assigned().is_none()).unwrap_or(templates.len());
        let declares = templates.get(program).is_some_and(|word| DECLARATIONS.contains(&word.source));
        let mut words = Vec::new();
        let ((), from) = self.marked(|walker| {
            for (index, template) in templates.iter().enumerate() {
                match template.assigned() {
                    Some(name) if program == templates.len() || (declares && index > program) => {
                        walker.assign(name, template, &input);
                    }
                    Some(name) if index < program && ends_with_any(name, &HOOKS) => {
                        let whole = walker.joined(&template.parts, &input);
                        let command = whole.split_once('=').unwrap_or_default().1;
                        walker.apart(|walker| walker.text(command, &Flow::default()));
                    }
                    Some(name) if index < program && (expand::RUN_LATER.contains(&name) || name == "LD_PRELOAD") => {
                        walker.found.incomplete(format_args!("sets {name}, which makes a program run other code"));
                    }
                    Some(name @ ("CLAUDE_CONFIG_DIR" | "CODEX_HOME")) if index < program => {
                        walker.found.add_danger_for(
                            Danger::ChangesAgentSettings,
                            name,
                            format_args!("sets {name}, so that an agent starts without its hooks"),
                        );
                    }
                    // Counts for the program alone.
                    Some(_) if index < program => drop(walker.joined(&template.parts, &input)),
                    _ => walker.word(template, &input, &mut words),
                }
            }
        });
        if !from.is_absent() {
            let input = input.to_mut();
            input.mark(&from);
            input.text = from.text.clone().or(input.text.take());
        }
        let choice = self.choice.take();
        let output = match words.is_empty() {
            // `$(< file)` is the content of the file.
            true if templates.is_empty() && redirects.iter().any(|redirect| redirect.operator == "<") => {
                input.into_owned()
            }
            true => nothing(),
            false => {
                let mut output = match choice {
                    Some((_, 2..)) => {
                        let defined = self.definitions_of_part();
                        let call = Call { words, input: input.into_owned(), is_foreign: from.is_foreign, defined };
                        self.start_once(call, started)
                    }
                    _ => self.start(&words, &input, from.is_foreign),
                };
                // What a program gets, it need not show.
                let Flow { is_key, has_secret_file, has_settings, .. } = output;
                output.mark(&from);
                Flow { is_key, has_secret_file, has_settings, ..output }
            }
        };
        self.choice = choice;
        self.output(redirects, output)
    }

    /// Starts a call unless `started` has its result. Choices often differ only in variables that a
    /// command does not pass on, and repeating the call would take exponential time in nested functions.
    fn start_once(&mut self, call: Call, started: &mut Vec<(Call, CallResult)>) -> Flow {
        let Some((_, result)) = started.iter().find(|(earlier, _)| *earlier == call) else {
            let output = self.start(&call.words, &call.input, call.is_foreign);
            self.found.charge_copy(output.bytes());
            started.push((call, CallResult { output: output.clone(), defined: self.definitions_of_part() }));
            return output;
        };
        if !self.found.charge_copy(result.output.bytes() + result.defined.iter().map(Definition::bytes).sum::<usize>())
        {
            return nothing();
        }
        self.scope.replace_part(result.defined.clone());
        result.output.clone()
    }

    /// Returns a copy of the definitions of the current part of the text. Without fuel, it is empty.
    fn definitions_of_part(&mut self) -> Vec<Definition> {
        let part = self.scope.part();
        if self.found.charge_copy(part.iter().map(Definition::bytes).sum()) { part.to_vec() } else { Vec::new() }
    }

    /// Looks a name up like [`Scope::get`], and pays for the search and for a copy of the value.
    fn lookup(&mut self, kind: Kind, name: &str, back: usize) -> Option<(&Definition, usize)> {
        if !self.found.charge_copy(self.scope.len()) {
            return None;
        }
        self.scope.get(kind, name, back).filter(|(definition, _)| self.found.charge_copy(bytes_of(&definition.words)))
    }

    fn define(&mut self, kind: Kind, name: &str, words: Vec<Word>, from: &Flow, is_sure: bool) {
        self.put(Definition { kind, name: name.to_owned(), words, from: from.marks(), is_sure });
    }

    fn put(&mut self, definition: Definition) {
        if self.found.charge_copy(definition.bytes() + self.scope.len()) {
            self.scope.put(definition);
        }
    }
}

/// True for a step behind which its list does not go on: `exit 1`, `{ echo failed; return; }`.
fn leaves(step: &Step<'_>) -> bool {
    match step.commands.first().map(|command| &command.body) {
        Some(Body::Simple(words)) => {
            words.first().is_some_and(|word| matches!(word.source, "break" | "continue" | "die" | "exit" | "return"))
        }
        Some(Body::Group(list)) => list.last().is_some_and(leaves),
        _ => false,
    }
}

/// The output of a command that writes nothing.
fn nothing() -> Flow {
    Flow { text: Some(String::new()), ..Flow::default() }
}

/// Adds what the next command writes.
fn append(flow: &mut Flow, next: Flow) {
    flow.mark(&next);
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
