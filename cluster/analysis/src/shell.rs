//! Reads shell commands: a tolerant parser for what `sh`, `bash` and `zsh` run.
//!
//! It finds every program that will run, through quotes, variables that are assigned in sight,
//! substitutions, here-documents, functions and control flow, and hands each one with its words to
//! [`super::programs::run`]. What is only text, such as an argument of `echo`, is not a command.

mod known;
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

/// Characters of a text that tell if it is a command.
const SAMPLE_CHARS: usize = 200;

/// Reads a text as shell commands that get `input`, and returns what they write to their standard
/// output. `depth` counts the shells around it (`sh -c "sh -c …"`).
pub fn read(text: &str, input: &Flow, depth: usize, found: &mut Footprint) -> Flow {
    found.charge_copy(found.directory.len() + found.former_directory.as_ref().map_or(0, String::len));
    let outer = (found.directory.clone(), found.former_directory.clone());
    let output = Walker::new(&mut programs::run, depth, found).text(text, input);
    (found.directory, found.former_directory) = outer;
    output
}

/// True if a text is a shell command, for callers who do not know what it is: its first words name
/// a known program where a command begins. False for prose, data and other languages.
pub fn looks_like_command(text: &str) -> bool {
    !known::starts_with_prose(text) && begins_with_program(text)
}

/// The same, by reading the beginning as a shell does.
fn begins_with_program(text: &str) -> bool {
    let end = text.char_indices().nth(SAMPLE_CHARS).map_or(text.len(), |(at, _)| at);
    let mut first = None;
    let mut run = |words: &[Word], _: &Flow, _: usize, _: &mut Footprint| {
        let name = programs::file_name(&words[0].text);
        first.get_or_insert(!words[0].text.contains("://") && known::is_command(name, &words[1..]));
        Flow::default()
    };
    let mut found = Footprint::with_fuel(Fuel::for_sample(end));
    Walker::new(&mut run, 0, &mut found).text(&text[..end], &Flow::default());
    // A text that uses up the fuel before its first program is no prose.
    first.unwrap_or_else(|| !found.check_fuel())
}
