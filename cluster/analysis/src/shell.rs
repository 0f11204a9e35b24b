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
use walk::Walker;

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

/// Parses the start of `text` as a shell script and returns `true` if its first command runs a
/// known program.
///
/// In `rm -rf $(helper)`, the program that runs first is not the one that is written first. The
/// result is `true` if either of them is known.
fn begins_with_program(text: &str) -> bool {
    let end = text.char_indices().nth(SAMPLE_CHARS).map_or(text.len(), |(pos, _)| pos);
    let sample = &text[..end];
    let leading_text = find_substitution_or_input(sample).map_or("", |pos| &sample[..pos]);
    let is_separator = |ch: char| ch.is_whitespace() || ";&|(\"'".contains(ch);

    let mut is_first_known = None;
    let mut is_leading_known = None;
    let mut run = |words: &[Word], _: &Flow, _: usize, _: &mut Footprint| {
        let program = &*words[0].text;
        let is_known =
            !program.contains("://") && known_programs::is_command(programs::file_name(program), &words[1..]);
        is_first_known.get_or_insert(is_known);
        if is_leading_known.is_none() && leading_text.split(is_separator).any(|word| word == program) {
            is_leading_known = Some(is_known);
        }
        Flow::default()
    };
    let mut footprint = Footprint::with_fuel(Fuel::for_sample(end));
    Walker::new(&mut run, 0, &mut footprint).walk_script(sample, &Flow::default());
    // If the fuel runs out before the first program is found, treat the string as a command.
    // Parsing ordinary prose would not use that much fuel.
    is_leading_known == Some(true) || is_first_known.unwrap_or_else(|| !footprint.check_fuel())
}

/// Returns the position of the first substitution or input redirection in `text`, ignoring quotes. A
/// shell evaluates these before it runs the command that contains them.
pub fn find_substitution_or_input(text: &str) -> Option<usize> {
    ["<", "`", "$(", ">("].iter().filter_map(|operator| text.find(operator)).min()
}
