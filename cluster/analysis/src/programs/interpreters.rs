//! Analyses programs that run source code given as a string, such as shells, `python -c`,
//! `node -e`, `awk` and `eval`.

use super::args::Args;
use super::changes::{self, shown};
use super::{Flow, Invocation, Word, first_text, is_in, spaced};
use crate::Danger;
use crate::{Effects, Footprint};

/// Analyses `sh -c TEXT`, `sh SCRIPT`, or a shell that reads commands from standard input.
pub(super) fn shell(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let (args, rest) = Args::leading(call.words, "o O rcfile init-file");
    let rest = if first_text(rest).starts_with('+') { &rest[1..] } else { rest };
    match rest.first() {
        // `-n` only checks the syntax.
        _ if args.has("help version") || args.has("n") && !args.has("c i") => Flow::default(),
        Some(text) if args.has("c") => call.interprets(&with_arguments(&text.text, &rest[1..]), "sh", found),
        Some(script) if !args.has("s") && script.text != "/dev/stdin" => call.script(script, found),
        _ => {
            // This is a typical reverse shell. In `cat PIPE | sh -i | nc HOST PORT`, the remote
            // host supplies the commands.
            if args.has("i") && call.input.text.is_none() && !call.input.is_absent() {
                found.danger(Danger::OpensBackdoor, "runs commands from a pipe (possible reverse shell)");
            }
            call.interprets_stdin("sh", found)
        }
    }
}

/// Returns the script of `sh -c SCRIPT NAME ARGUMENTS`, preceded by commands that set its
/// positional parameters.
fn with_arguments(text: &str, arguments: &[Word]) -> String {
    let Some((name, arguments)) = arguments.split_first() else { return text.to_owned() };
    let is_parameter = |rest: &str| {
        rest.trim_start_matches('{').starts_with(|sign: char| sign.is_ascii_digit() || sign == '@' || sign == '*')
    };
    // `for NAME; do` iterates over the parameters without mentioning them.
    if !text.split('$').skip(1).any(is_parameter) && !text.contains("for ") {
        return text.to_owned();
    }

    let quoted = |word: &Word| {
        let (home, rest) = word.text.strip_prefix('~').map_or(("", word.text.as_str()), |rest| ("~", rest));
        format!("{home}'{}'", rest.replace('\'', r"'\''"))
    };
    let arguments: Vec<String> = arguments.iter().map(quoted).collect();
    // `set` cannot assign `$0`, so a variable stands in for it.
    let text = text.replace("${0}", "${_0}").replace("$0", "${_0}");
    format!("_0={}; set -- {}\n{text}", quoted(name), arguments.join(" "))
}

pub(super) fn switch_user(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "c s g G u command shell group user session-command");
    match args.value("c command session-command") {
        Some(text) => call.interprets(text, "sh", found),
        None => {
            found.does(Effects::RUNS_CODE | Effects::PERMISSIONS);
            if call.input.is_absent() {
                super::opens_shell(call.name, found);
            }
            call.interprets_stdin("sh", found)
        }
    }
}

pub(super) fn evaluate(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let language = if call.name == "eval" { "sh" } else { "powershell" };
    match call.rest() {
        // PowerShell's `iex` has neither arguments nor input here, so its code is unknown. For
        // example, `iex (New-Object Net.WebClient).DownloadString(…)` gets its code from an
        // expression.
        [] if call.name != "eval" && call.input.is_absent() => {
            found.does(Effects::RUNS_CODE | Effects::ANALYSIS_INCOMPLETE);
            found.incomplete("runs code that is not visible in the command");
            Flow::default()
        }
        [] => call.interprets_stdin(language, found),
        words => call.interprets(spaced(words).trim_start_matches("-Command "), language, found),
    }
}

pub(super) fn source(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    match call.rest().first() {
        Some(word) if word.text != "/dev/stdin" => call.script(word, found),
        _ => call.interprets_stdin("sh", found),
    }
}

pub(super) fn interpreter(
    call: &Invocation<'_>,
    language: &str,
    codes: &str,
    value_options: &str,
    found: &mut Footprint,
) -> Flow {
    let (args, rest) = Args::leading(call.words, &format!("{codes} {value_options}"));
    let lines: Vec<&str> = args.all(codes).map(|choice| choice.value).collect();
    if !lines.is_empty() {
        // `perl -pi -e …` edits its files in place.
        let is_in_place = |word: &Word| {
            word.text.strip_prefix('-').is_some_and(|letters| {
                letters.split('.').next().is_some_and(|letters| letters.len() < 5 && letters.contains('i'))
            })
        };
        if matches!(language, "perl" | "ruby") && call.words.iter().any(is_in_place) {
            rest.iter().for_each(|file| drop(changes::writes(file, found)));
        }
        return call.interprets(&lines.join("\n"), language, found);
    }
    if let Some(module) = args.value("m").filter(|_| language == "python") {
        let words: Vec<Word> = std::iter::once(Word::from(module)).chain(rest.iter().cloned()).collect();
        let file = Word::literal(format!("{}.py", module.replace('.', "/")));
        if found.file(&found.locate(&file).path).is_sensitive() {
            call.launches(&file, found);
        }
        return call.runs(&words, call.input, found);
    }
    let syntax_check = match call.name {
        "node" => "c check",
        "ruby" => "c",
        "php" => "l",
        _ => "",
    };
    match rest.first() {
        None if args.has("help version V v") => Flow::default(),
        None if args.has_options() && args.has_only(syntax_check) => Flow::default(),
        Some(script) if script.text.contains("node_modules/.bin/") => {
            call.script(script, found);
            call.runs(rest, call.input, found)
        }
        Some(script) if script.text != "-" && script.text != "/dev/stdin" => call.script(script, found),
        _ => call.interprets_stdin(language, found),
    }
}

pub(super) fn deno(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "");
    match args.operands[..] {
        [verb, code, ..] if verb.text == "eval" => call.interprets(&code.text, "javascript", found),
        [verb, script, ..] if verb.text == "run" && script.text != "-" => call.script(script, found),
        [] => call.interprets_stdin("javascript", found),
        _ => Flow::default(),
    }
}

/// Analyses `awk PROGRAM FILES`.
pub(super) fn awk(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "F v f i file field-separator assign");
    let files = match args.operands.split_first() {
        Some((program, files)) if !args.has("f file") => {
            call.interprets(&program.text, "awk", found);
            files
        }
        _ => &args.operands[..],
    };
    found.does(Effects::READS);
    let mut flow = Flow { text: None, is_hidden: call.input.text.is_some(), ..call.passed(found) };
    files.iter().for_each(|file| flow.mix(&super::changes::reads(file, found)));
    flow
}

impl Invocation<'_> {
    /// Analyses an interpreter that runs a script file. Also checks the arguments for framework
    /// tasks that reset a database.
    fn script(&self, file: &Word, found: &mut Footprint) -> Flow {
        self.launches(file, found);
        // Files with a data extension such as `.txt` are not analysed as code when they are
        // written. Running such a file could execute unchecked code, so report the analysis as
        // incomplete.
        let ending = file.text.rsplit_once('.').map(|(_, ending)| ending).filter(|_| found.locate(file).is_file);
        let data =
            "txt md json yaml yml toml ini cfg csv log dat bak tmp html xml png jpg jpeg gif pdf doc docx mp3 mp4";
        if ending.is_some_and(|ending| is_in(ending, data)) {
            found.incomplete(format_args!("{} runs {}, which looks like a data file", self.name, shown(&file.text)));
        }
        super::databases::resets(self, found);
        Flow::default()
    }
}
