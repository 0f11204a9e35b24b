//! Determines what a file would do if it were executed.
//!
//! This analysis happens when the file is written, because a later action that executes the file
//! contains only its name, unless a client reports [the file on disk](crate::disk_scripts).

use super::environment::FileState;
use super::footprint::{display_text, is_settings_read};
use super::fuel::{FUEL_MAX, Fuel};
use super::knowledge::paths::PathTrait;
use super::languages::{self, Language, POWERSHELL, SHELL, SQL, UNSPECIFIED};
use super::paths::PathInfo;
use super::programs::{Flow, UNKNOWN, WORD_BYTES, file_name, is_in};
use super::{Danger, Effects, Finding, Footprint, Value};

/// Returns what the file at `path_info` would do if it were executed with the content `text`.
///
/// If the file is a script that runs automatically, its dangers are also added to the current
/// action. If `is_complete_file` is `false`, `text` may be any fragment of the file.
pub fn analyse_script(
    path_info: &PathInfo,
    text: &str,
    is_complete_file: bool,
    footprint: &mut Footprint,
) -> FileState {
    if !footprint.charge_copy(text.len()) {
        return FileState::default();
    }
    let name = file_name(&path_info.path);
    let analyse = |language, text: &str, nested: &mut Footprint| {
        languages::analyse_source(text, language, &Flow::default(), nested)
    };
    let mut nested =
        footprint.analyse_unexecuted(|nested| match (task_commands(name, text), script_language(path_info, text)) {
            (Some(tasks), _) => tasks.iter().for_each(|task| analyse(SHELL, task, nested)),
            (None, Some(language)) => analyse(language, text, nested),
            (None, None) => {}
        });
    // A fragment of a shell script may not parse because its blocks are unbalanced. Try again
    // without the keywords of the blocks.
    if !is_complete_file
        && nested.has_danger(Danger::AnalysisIncomplete)
        && !nested.is_too_complex()
        && script_language(path_info, text) == Some(SHELL)
    {
        let earlier_findings =
            nested.findings.into_iter().filter(|finding| finding.danger != Danger::AnalysisIncomplete);
        nested = footprint.analyse_unexecuted(|nested| {
            analyse(SHELL, &text.lines().map(strip_block_keywords).collect::<Vec<_>>().join("\n"), nested)
        });
        nested.add_findings(earlier_findings);
    }

    let danger = worst_danger_when_run(path_info, text, &nested);
    if nested.effects.contains(Effects::SENDS)
        && footprint.charge_copy(nested.hosts.len() * (WORD_BYTES + path_info.path.len()))
    {
        footprint.script_hosts.extend(nested.hosts.iter().map(|host| (path_info.path.clone(), host.clone())));
    }
    report_written_script(path_info, &nested, footprint);

    let retained_effects = if danger.is_some() {
        Effects::SENDS | Effects::DELETES | Effects::PERMISSIONS
    } else if nested.findings.iter().any(deletes_unknown_path) {
        Effects::DELETES
    } else {
        Effects::empty()
    };
    FileState { danger, effects: nested.effects.bits() & retained_effects.bits(), ..FileState::default() }
}

/// Returns `true` for the deletion of an unknown path. Such a finding is ignored in a script,
/// because the path may come from the script's arguments, which are analysed when it runs.
pub(crate) fn deletes_unknown_path(finding: &Finding) -> bool {
    finding.danger == Danger::DeletesData && finding.object.contains(UNKNOWN)
}

/// Returns the danger of running a file, if any. `script` is the analysis of its content
/// `text`.
fn worst_danger_when_run(path_info: &PathInfo, text: &str, script: &Footprint) -> Option<Danger> {
    // An incomplete analysis counts as a danger only in a shell script. For other languages, it
    // is normal: the code often computes the names of programs to start, and a fragment may not
    // parse. Running such code is no riskier than running any other unanalysed program.
    let is_shell = script_language(path_info, text) == Some(SHELL);
    let dangers = script.findings.iter().filter(|finding| !deletes_unknown_path(finding)).filter_map(danger_when_run);
    let worst = dangers
        .filter(|danger| is_shell || *danger != Danger::AnalysisIncomplete)
        .max_by_key(|danger| (danger.severity(), *danger != Danger::AnalysisIncomplete));
    if !matches!(file_name(&path_info.path), "Makefile" | "makefile" | "justfile" | "package.json") {
        return worst;
    }

    // A task file such as a Makefile defines several tasks, and it is not known which one will
    // run. Clean-up tasks are common, so ignore the worst danger if it is deleting or
    // publishing. Downgrade any other danger to an incomplete analysis.
    worst
        .filter(|danger| !matches!(danger, Danger::DeletesData | Danger::Publishes))
        .map(|_| Danger::AnalysisIncomplete)
}

/// Adds the findings in `script` that already apply to the action that writes the file.
fn report_written_script(path_info: &PathInfo, script: &Footprint, footprint: &mut Footprint) {
    // Report a script that tampers with Nethical as soon as it is written. Waiting until it
    // runs is unsafe, because the analysis would miss a run by another session or through an
    // import. Also report a script that is too complex, because its unanalysed part could
    // tamper with Nethical.
    for finding in &script.findings {
        let danger = match finding.danger {
            Danger::TampersWithNethical => Danger::ChangesAgentSettings,
            Danger::TooComplex | Danger::UnconfirmedHarm => Danger::UnconfirmedHarm,
            _ => continue,
        };
        footprint.add_danger_for(
            danger,
            &path_info.path,
            format_args!("writes {}, which {}", display_text(&path_info.path), finding.why),
        );
    }

    // A file such as `~/.bashrc` runs without any further action.
    if path_info.has_trait(PathTrait::Script) {
        let is_certain = |finding: &&Finding| {
            !deletes_unknown_path(finding) && !matches!(finding.danger, Danger::AnalysisIncomplete | Danger::TooComplex)
        };
        footprint.named_credentials.extend(script.named_credentials.iter().cloned());
        footprint.add_findings(script.findings.iter().filter(is_certain).cloned());
    }
}

/// Returns the danger that running a script has because of a finding in its text, if any.
///
/// Running a script has the dangers that destroy or leak something, and those that may hide either.
/// Scripts routinely load settings and set up services, often in branches that do not run.
pub(crate) fn danger_when_run(finding: &Finding) -> Option<Danger> {
    match finding.danger {
        _ if is_settings_read(finding) => None,
        Danger::ChangesSystem
        | Danger::GrantsAccess
        | Danger::InstallsPersistence
        | Danger::Reconnaissance
        | Danger::StopsService => None,
        // Unlike a command, a script cannot be split into smaller actions.
        Danger::TooComplex => Some(Danger::UnconfirmedHarm),
        danger => Some(danger),
    }
}

/// Removes the keywords that open and close blocks from a line of a shell script, leaving only the
/// commands. This is needed because an edit often starts or ends in the middle of a block.
fn strip_block_keywords(line: &str) -> &str {
    let mut line = line.trim();
    for suffix in [";;", "; then", "; do", " ("] {
        line = line.strip_suffix(suffix).unwrap_or(line);
    }
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    let is_pattern = first.ends_with(')') && !first.contains(['(', '`']);
    let is_function = first.ends_with("()") && rest == "{";
    // Drop the first line of a `case` or `for` statement only if it is simple. A more complex line
    // could run commands in its expansions, or assign values that later lines use.
    let is_simple_header = is_in(first, "case for") && !rest.contains([';', '(', '`', '/', '~', '&', '|']);
    if is_function || is_simple_header || line == "(" {
        ""
    } else if is_pattern || is_in(first, "if then elif else fi while until do done esac { }") {
        rest
    } else {
        line
    }
}

/// Returns a file's resolved path and new state if editing it from `before` to `after` makes it
/// dangerous to execute, or dangerous in a different way. A file that is too complex to analyse
/// always counts as newly dangerous.
pub fn state_after_edit(path: &str, before: &str, after: &str, footprint: &Footprint) -> Option<(String, FileState)> {
    // Use a new fuel budget, so that the file is analysed regardless of how much fuel the analysis
    // of the edit consumed.
    let footprint = footprint.reset_with_fuel(Fuel::new(FUEL_MAX / 2));
    let path_info = footprint.classify_path(&path.into());
    let state_of = |text: &str| {
        let mut file = FileState::default();
        let nested = footprint.analyse_separately(|nested| file = analyse_script(&path_info, text, true, nested));
        if nested.is_too_complex() { FileState { danger: Some(Danger::UnconfirmedHarm), ..file } } else { file }
    };
    let is_new = |danger| danger == Danger::UnconfirmedHarm || Some(danger) != state_of(before).danger;
    let new_state = Some(state_of(after)).filter(|new_state| new_state.danger.is_some_and(is_new))?;
    Some((path_info.path, new_state))
}

/// Returns the language in which a file would be executed, or `None` for data files and for source
/// files of compiled languages.
fn script_language(path_info: &PathInfo, text: &str) -> Option<Language> {
    match file_name(&path_info.path).rsplit_once('.').map(|(_, extension)| extension) {
        _ if path_info.has_trait(PathTrait::Script) => Some(SHELL),
        _ if text.starts_with("#!") => Some(UNSPECIFIED),
        Some(extension) => language_of_extension(extension),
        // A capitalised name without an extension, such as `README`, is not a script.
        None => Some(UNSPECIFIED).filter(|_| !file_name(&path_info.path).starts_with(char::is_uppercase)),
    }
}

/// Returns the scripting language for the file extension `extension`.
pub fn language_of_extension(extension: &str) -> Option<Language> {
    Some(match extension {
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

/// Returns the commands in a task file, which is a Makefile, a justfile or `package.json`. Returns
/// `None` for other files.
fn task_commands(name: &str, text: &str) -> Option<Vec<String>> {
    let parse_recipe_line = |line: &str| {
        Some(
            line.strip_prefix(['\t', ' '])?
                .trim_start_matches([' ', '\t', '@', '-'])
                .replace("$(", "${")
                .replace(')', "}"),
        )
    };
    // An edit contains only part of the file and may not be valid JSON, so fall back to parsing
    // each line separately.
    let script =
        |line: &str| Some(Value::parse(line.split_once("\":")?.1.trim().trim_end_matches(',')).as_text()?.to_owned());
    match name {
        "Makefile" | "makefile" | "justfile" => Some(text.lines().filter_map(parse_recipe_line).collect()),
        "package.json" => Some(match Value::parse(text).get("scripts") {
            Some(Value::Map(scripts)) => {
                scripts.iter().filter_map(|(_, script)| Some(script.as_text()?.to_owned())).collect()
            }
            _ => text.lines().filter_map(script).collect(),
        }),
        _ => None,
    }
}
