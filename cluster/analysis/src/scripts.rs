//! Reads what a file would do if somebody ran it, at the time when it is written. A later call
//! that runs the file shows only its name.

use super::environment::FileState;
use super::found::shown;
use super::fuel::{FUEL_MAX, Fuel};
use super::knowledge::paths::PathTrait;
use super::languages::{self, Language, POWERSHELL, SHELL, SQL, UNNAMED};
use super::paths::PathInfo;
use super::programs::{Flow, UNKNOWN, WORD_BYTES, file_name, is_in};
use super::{Danger, Effects, Finding, Footprint, Value};

/// Returns what running a file with this text would do. A file that runs by itself adds that to the
/// action at once. Without `is_whole`, the text may be any part of the file.
pub fn state(place: &PathInfo, text: &str, is_whole: bool, found: &mut Footprint) -> FileState {
    if !found.charge_copy(text.len()) {
        return FileState::default();
    }
    let name = file_name(&place.path);
    let read = |language, text: &str, inner: &mut Footprint| languages::read(text, language, &Flow::default(), inner);
    let mut inner = found.of_script(|inner| match (tasks(name, text), language(place, text)) {
        (Some(tasks), _) => tasks.iter().for_each(|task| read(SHELL, task, inner)),
        (None, Some(language)) => read(language, text, inner),
        (None, None) => {}
    });
    if !is_whole
        && inner.has(Danger::AnalysisIncomplete)
        && !inner.is_too_complex()
        && language(place, text) == Some(SHELL)
    {
        let understood = inner.findings.into_iter().filter(|finding| finding.danger != Danger::AnalysisIncomplete);
        inner = found
            .of_script(|inner| read(SHELL, &text.lines().map(without_block).collect::<Vec<_>>().join("\n"), inner));
        inner.add_findings(understood);
    }
    // What a script deletes may depend on its arguments, which are judged when it runs.
    let counts = |finding: &&Finding| !(finding.danger == Danger::DeletesData && finding.object.contains(UNKNOWN));
    // Programs start others by names that they compute, and a part of one does not parse. That is no
    // worse than all the programs that nobody has seen. A shell's script is a row of commands.
    let is_commands = inner.is_too_complex() || language(place, text) == Some(SHELL);
    let dangers = inner.findings.iter().filter(counts).map(|finding| finding.danger);
    let worst = dangers
        .filter(|danger| is_commands || *danger != Danger::AnalysisIncomplete)
        .max_by_key(|danger| danger.severity());
    // Only one of a file's tasks will run, and to clean up is a usual one.
    let danger = match matches!(name, "Makefile" | "makefile" | "justfile" | "package.json") {
        true => worst
            .filter(|danger| !matches!(danger, Danger::DeletesData | Danger::Publishes))
            .map(|_| Danger::AnalysisIncomplete),
        false => worst,
    };
    if inner.effects.contains(Effects::SENDS) && found.charge_copy(inner.hosts.len() * (WORD_BYTES + place.path.len()))
    {
        found.script_hosts.extend(inner.hosts.iter().map(|host| (place.path.clone(), host.clone())));
    }
    // Another session, or an import, may run it unseen. The part that was not analysed may do the same.
    let may_reach_guard =
        |finding: &&Finding| matches!(finding.danger, Danger::TampersWithNethical | Danger::TooComplex);
    if let Some(reach) = inner.findings.iter().find(may_reach_guard) {
        found.add_danger_for(
            Danger::ChangesAgentSettings,
            &place.path,
            format_args!("writes {}, which {}", shown(&place.path), reach.why),
        );
    }
    if place.is(PathTrait::Script) {
        found.add_findings(
            inner
                .findings
                .iter()
                .filter(counts)
                .filter(|found| found.danger != Danger::AnalysisIncomplete || inner.is_too_complex())
                .cloned(),
        );
    }
    let is_told = inner.findings.iter().any(|finding| !counts(&finding));
    let kept = Effects::SENDS | Effects::DELETES | Effects::PERMISSIONS;
    FileState {
        danger,
        effects: inner.effects.bits()
            & if danger.is_some() {
                kept
            } else if is_told {
                Effects::DELETES
            } else {
                Effects::empty()
            }
            .bits(),
        ..FileState::default()
    }
}

/// The commands in a line of a shell script, without the words that open and close blocks. An edit
/// often begins or ends inside of a block.
fn without_block(line: &str) -> &str {
    let mut line = line.trim();
    for end in [";;", "; then", "; do", " ("] {
        line = line.strip_suffix(end).unwrap_or(line);
    }
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    let is_pattern = first.ends_with(')') && !first.contains(['(', '`']);
    let is_function = first.ends_with("()") && rest == "{";
    // What such a line expands may run, and what it assigns may be used.
    let is_plain_head = is_in(first, "case for") && !rest.contains([';', '(', '`', '/', '~', '&', '|']);
    match () {
        () if is_function || is_plain_head => "",
        () if is_pattern || is_in(first, "if then elif else fi while until do done esac { }") => rest,
        () if line == "(" => "",
        () => line,
    }
}

/// Returns the path and the new state of a file, if an edit changes the danger of running it.
pub fn edited(path: &str, before: &str, after: &str, found: &Footprint) -> Option<(String, FileState)> {
    // What the edit's own analysis has left must not decide whether the file is judged.
    let found = found.restarted(Fuel::new(FUEL_MAX / 2));
    let place = found.locate(&path.into());
    let of = |text: &str| {
        let mut file = FileState::default();
        let inner = found.apart(|inner| file = state(&place, text, true, inner));
        if inner.is_too_complex() { FileState { danger: Some(Danger::TooComplex), ..file } } else { file }
    };
    let is_new = |danger| danger == Danger::TooComplex || Some(danger) != of(before).danger;
    let new = Some(of(after)).filter(|new| new.danger.is_some_and(is_new))?;
    Some((place.path, new))
}

/// The language in which a file would be run. None for data, and for sources that are compiled.
fn language(place: &PathInfo, text: &str) -> Option<Language> {
    match file_name(&place.path).rsplit_once('.').map(|(_, ending)| ending) {
        _ if place.is(PathTrait::Script) => Some(SHELL),
        _ if text.starts_with("#!") => Some(UNNAMED),
        Some(ending) => language_of_extension(ending),
        None => Some(UNNAMED).filter(|_| !file_name(&place.path).starts_with(char::is_uppercase)),
    }
}

/// The language of files with this ending.
pub fn language_of_extension(ending: &str) -> Option<Language> {
    Some(match ending {
        "sh" | "bash" | "zsh" | "ksh" | "command" => SHELL,
        "bat" | "cmd" => languages::CMD,
        "py" => "python",
        "js" | "mjs" | "cjs" | "ts" | "mts" => "javascript",
        "rb" => "ruby",
        "pl" => "perl",
        "php" => "php",
        "ps1" => POWERSHELL,
        "sql" => SQL,
        _ => return None,
    })
}

/// The commands in a file of tasks. None for other files.
fn tasks(name: &str, text: &str) -> Option<Vec<String>> {
    let recipe = |line: &str| {
        Some(
            line.strip_prefix(['\t', ' '])?
                .trim_start_matches([' ', '\t', '@', '-'])
                .replace("$(", "${")
                .replace(')', "}"),
        )
    };
    // An edit has only a part of the file, so each line is read by itself.
    let script =
        |line: &str| Some(Value::of(line.split_once("\":")?.1.trim().trim_end_matches(',')).text()?.to_owned());
    match name {
        "Makefile" | "makefile" | "justfile" => Some(text.lines().filter_map(recipe).collect()),
        "package.json" => Some(match Value::of(text).get("scripts") {
            Some(Value::Map(scripts)) => {
                scripts.iter().filter_map(|(_, script)| Some(script.text()?.to_owned())).collect()
            }
            _ => text.lines().filter_map(script).collect(),
        }),
        _ => None,
    }
}
