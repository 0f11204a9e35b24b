//! Analyses shell commands with an error-tolerant parser for `sh`, `bash` and `zsh`.
//!
//! The analysis finds every program that may run and passes it, with its arguments, to
//! [`super::programs::analyse_invocation`]. It handles quoting, variables that are assigned in the
//! same script, substitutions, here-documents, functions and control flow. Text that is never
//! executed, such as an argument of `echo`, is not treated as a command.

mod known_programs;
mod parse;
mod scope;
mod tree;
mod walk;

#[cfg(test)]
mod differential;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

use super::Footprint;
use super::fuel::Fuel;
use super::programs::{self, Flow, Word};
use walk::{Mode, Walker};

/// Number of leading characters that are examined to decide whether a string is a command.
const SAMPLE_CHARS: usize = 200;

/// Analyses `text` as a shell script with `input` as its standard input, and returns a description
/// of its standard output. `depth` is the number of enclosing shells, as in `sh -c "sh -c …"`.
pub fn analyse(text: &str, input: &Flow, depth: usize, footprint: &mut Footprint) -> Flow {
    footprint.charge_copy(footprint.directory.len() + footprint.fallback_directory.as_ref().map_or(0, String::len));
    let outer_directories = (footprint.directory.clone(), footprint.fallback_directory.clone());
    let output = Walker::new(&mut programs::analyse_invocation, depth, footprint).walk_script(text, input);
    (footprint.directory, footprint.fallback_directory) = outer_directories;
    output
}

/// Returns `true` if a string of unknown type looks like a shell command, that is, if its first
/// command names a known program. Returns `false` for prose, data and code in other languages.
pub fn looks_like_command(text: &str) -> bool {
    !known_programs::starts_with_prose(text) && begins_with_program(text)
}

/// Returns `true` if the command line `text` has a substitution or an input redirection, and names
/// no program outside of them, as in `$(which shred) /dev/sda`.
pub fn has_only_computed_programs(text: &str) -> bool {
    let sample = sample(text);
    find_substitution_or_input(sample).is_some() && first_invocation(sample, Mode::OuterCommands).is_none()
}

/// Parses the start of `text` as a shell script and returns `true` if its first command runs a
/// known program, or a pattern that is likely to stand for one.
///
/// In `rm -rf $(helper)`, the program that runs first is not the one that is written first. The
/// result is `true` if either of them qualifies.
fn begins_with_program(text: &str) -> bool {
    let sample = sample(text);
    if first_invocation(sample, Mode::UnmatchedPatterns).is_some_and(|runs_first| runs_first.is_command) {
        return true;
    }
    let Some(pos) = find_substitution_or_input(sample) else { return false };
    let Some(written_first) = first_invocation(sample, Mode::OuterCommands) else { return false };
    written_first.is_command && (written_first.has_option || !is_markup_after_one_word(sample, pos))
}

/// Returns the first [`SAMPLE_CHARS`] characters of `text`.
fn sample(text: &str) -> &str {
    text.char_indices().nth(SAMPLE_CHARS).map_or(text, |(pos, _)| &text[..pos])
}

/// Returns the position of the first substitution or input redirection in `text`, ignoring quotes. A
/// shell evaluates these before it runs the command that contains them.
fn find_substitution_or_input(text: &str) -> Option<usize> {
    ["<", "`", "$(", ">("].iter().filter_map(|operator| text.find(operator)).min()
}

/// Returns `true` if a Markdown code span or a tag starts at the byte position `pos`, and at most one
/// word precedes it on its line, as in "node <id> failed".
fn is_markup_after_one_word(text: &str, pos: usize) -> bool {
    let (before, after) = text.split_at(pos);
    let tag_name = after.strip_prefix('<').and_then(|rest| rest.split_once('>')).map(|(name, _)| name);
    let is_tag = tag_name.is_some_and(|name| name.chars().all(|ch| ch.is_alphanumeric() || matches!(ch, '-' | '_')));
    let line = before.rsplit('\n').next().unwrap_or(before);
    let word_count = line.split_whitespace().filter(|word| word.contains(char::is_alphanumeric)).count();
    (is_tag || after.starts_with('`')) && word_count <= 1
}

/// A program that a text would run if it were a shell script.
struct Invocation {
    /// Whether the program and its arguments look like a command, and not like a sentence.
    is_command: bool,
    has_option: bool,
}

/// Returns the first invocation that a walk of `text` finds. Skips glob patterns that are unlikely
/// to stand for a program.
fn first_invocation(text: &str, mode: Mode) -> Option<Invocation> {
    let mut first = None;
    let mut record = |words: &[Word], _: &Flow, _: usize, _: &mut Footprint| {
        let (program, arguments) = (&words[0], &words[1..]);
        let is_command = if program.is_pattern {
            known_programs::is_command_pattern(&program.text, arguments)
        } else {
            !program.text.contains("://") && known_programs::is_command(programs::file_name(&program.text), arguments)
        };
        if first.is_none() && (is_command || !program.is_pattern) {
            first = Some(Invocation { is_command, has_option: arguments.iter().any(known_programs::is_option) });
        }
        Flow::default()
    };
    let mut footprint = Footprint::with_fuel(Fuel::for_sample(text.len()));
    Walker::new(&mut record, 0, &mut footprint).with_mode(mode).walk_script(text, &Flow::default());
    // If the fuel runs out before the first program is found, treat the string as a command.
    // Parsing ordinary prose would not use that much fuel.
    if first.is_none() && !footprint.check_fuel() {
        return Some(Invocation { is_command: true, has_option: false });
    }
    first
}
