//! Analyses `xargs` and `parallel`, which run a command for each item in a list.

use super::args::Args;
use super::{Flow, Invocation, UNKNOWN_TEXT, WORD_BYTES, Word, bytes_of, spaced};
use crate::Footprint;

/// Substitutes `names` for the placeholder `mark` in a command, or appends them if the command has
/// no placeholder. Returns an empty vector if the fuel is exhausted.
pub(super) fn filled(command: &[Word], mark: &str, names: &[Word], found: &mut Footprint) -> Vec<Word> {
    let marks: usize =
        if mark.is_empty() { 0 } else { command.iter().map(|word| word.text.matches(mark).count()).sum() };
    if !found.charge_copy(marks.max(1).saturating_mul(bytes_of(names))) {
        return Vec::new();
    }

    let mut words = Vec::with_capacity(command.len() + names.len());
    let has_mark = marks > 0;
    for word in command {
        match has_mark && word.text.contains(mark) {
            true if word.text == mark => words.extend_from_slice(names),
            true => words.push(replaced(word, mark, names)),
            false => words.push(word.clone()),
        }
    }
    if !has_mark {
        words.extend_from_slice(names);
    }
    words
}

fn replaced(word: &Word, mark: &str, names: &[Word]) -> Word {
    let text = word.text.replace(mark, &spaced(names)).into();
    Word { text, is_pattern: word.is_pattern || names.iter().any(|name| name.is_pattern) }
}

/// Splits the input into items. Each line is an item if `are_lines` is set, and otherwise each word
/// is.
fn names(input: &Flow, are_lines: bool, found: &mut Footprint) -> Vec<Word> {
    // The output of `find` is represented by patterns that contain `**`.
    let word = |text: &str| Word { text: text.trim_matches(['\'', '"']).into(), is_pattern: text.contains("**") };
    let texts = input
        .text_or_unknown()
        .split(|letter: char| matches!(letter, '\n' | '\0') || letter.is_whitespace() && !are_lines)
        .filter(|text| !text.is_empty());
    texts.take_while(|text| found.charge_copy(WORD_BYTES + text.len())).map(word).collect()
}

pub(super) fn xargs(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let value_options = "a d E I J L n P R S s arg-file delimiter max-args max-chars max-lines max-procs \
        process-slot-var";
    let (args, command) = Args::leading(call.words, value_options);
    if args.has("help version") || command.is_empty() {
        return call.passed(found);
    }
    let mark = match args.value("I J replace") {
        Some("") => "{}",
        Some(mark) => mark,
        None if args.has("i") => "{}",
        None => "",
    };
    let is_elsewhere = args.has("a arg-file");
    let names =
        if is_elsewhere { vec![Word::literal(UNKNOWN_TEXT)] } else { names(call.input, !mark.is_empty(), found) };
    call.runs(&filled(command, mark, &names, found), &call.input.marks(), found)
}

/// Analyses `parallel COMMAND ::: ITEMS`. Without `:::`, the items are read from standard input.
/// Without a command, each item is itself run as a command.
pub(super) fn parallel(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let value_options = "j jobs P max-procs S sshlogin results joblog N n max-args L a arg-file C colsep \
        d delimiter timeout delay retries tmpdir workdir wd env I tagstring memfree load";
    let (_, rest) = Args::leading(call.words, value_options);
    let end = rest.iter().position(|word| word.text.starts_with(":::"));
    let (command, listed) = rest.split_at(end.unwrap_or(rest.len()));
    let listed: Vec<Word> = listed.iter().filter(|word| !word.text.starts_with(":::")).cloned().collect();
    let names = if end.is_some() { listed } else { names(call.input, true, found) };
    match command {
        [] => {
            for line in &names {
                call.interprets(&line.text, "sh", found);
            }
            Flow::default()
        }
        [line] if line.text.contains(' ') => {
            let words = filled(command, "{}", &names, found);
            call.interprets(&spaced(&words), "sh", found)
        }
        _ => call.runs(&filled(command, "{}", &names, found), &call.input.marks(), found),
    }
}
