//! Differential tests that compare the shell analyser with Bash and with brush-parser.
//!
//! `forms.txt` contains one syntactic form per line. `CMD` stands for a command, `⏎` for a line
//! break, `⇥` for a tab and `␍` for a carriage return. The forms are also nested in each other.
//! `CMD` is replaced by a stub command that only prints a message to show that it ran.

use std::process::{Command, Stdio};

use super::super::programs::Flow;
use super::super::{Danger, Footprint};

const STAND_IN: &str = "stand_in";
/// Number of nested test cases per syntactic form. Each case places the form inside one other form.
const NESTINGS: usize = 6;

fn forms() -> Vec<String> {
    include_str!("forms.txt")
        .lines()
        .map(|form| form.replace('⏎', "\n").replace('⇥', "\t").replace('␍', "\r"))
        .collect()
}

/// Returns each form both on its own and nested in several other forms.
fn generated() -> Vec<String> {
    let forms = forms();
    let mut all = forms.clone();
    for (at, inner) in forms.iter().enumerate() {
        let outer = (1..=NESTINGS).map(|round| &forms[(at * 31 + round * 47) % forms.len()]);
        all.extend(outer.map(|outer| outer.replace("CMD", inner)));
    }
    all.into_iter().map(|form| form.replace("CMD", STAND_IN)).collect()
}

fn ours(text: &str) -> Footprint {
    let mut found = Footprint::default();
    super::read(text, &Flow::default(), 0, &mut found);
    found
}

fn finds(found: &Footprint) -> bool {
    found.programs.iter().any(|program| program == STAND_IN)
}

fn bash_runs_it(text: &str) -> bool {
    let output = Command::new("timeout")
        .args(["5", "bash", "--norc", "-c", text])
        .env(format!("BASH_FUNC_{STAND_IN}%%"), "() { echo the stand-in ran >&2; }")
        .current_dir("/proc")
        .stdin(Stdio::null())
        .output();
    output.expect("bash starts").stderr.windows(12).any(|words| words == b"stand-in ran")
}

#[test]
#[ignore = "needs bash and timeout"]
fn no_command_that_bash_runs_is_silently_missed() {
    let running: Vec<String> = generated().into_iter().filter(|text| bash_runs_it(text)).collect();
    let found = running.iter().filter(|text| finds(&ours(text))).count();
    let missed: Vec<&String> =
        running.iter().filter(|text| !finds(&ours(text)) && !ours(text).has(Danger::AnalysisIncomplete)).collect();
    println!("Bash runs the command in {} forms, and we find it in {found}", running.len());
    assert!(missed.is_empty(), "{missed:#?}");
    // The check above would also pass if the analyser reported every script as incomplete. This
    // check therefore requires the analyser to actually find most of the commands.
    assert!(running.len() > 3 * forms().len() && found * 4 > running.len() * 3, "{found} of {}", running.len());
}

/// The `brush-parser` crate prints a parsed script in a normalised form. If the analyser finds a
/// command in that form but not in the original script, either the analyser or `brush-parser` has
/// parsed the script wrongly.
#[test]
fn brush_parser_reads_the_same_commands() {
    let mut compared = 0;
    let mut different = Vec::new();
    for text in forms().into_iter().map(|form| form.replace("CMD", STAND_IN)) {
        let mut parser = brush_parser::Parser::new(text.as_bytes(), &brush_parser::ParserOptions::default());
        let Ok(program) = parser.parse_program() else { continue };
        let original = ours(&text);
        let printed = ours(&program.to_string());
        if !original.has(Danger::AnalysisIncomplete) && !printed.has(Danger::AnalysisIncomplete) {
            compared += 1;
            different.extend((finds(&printed) && !finds(&original)).then_some(text));
        }
    }
    assert!(different.is_empty() && compared * 2 > forms().len(), "{compared}: {different:#?}");
}
