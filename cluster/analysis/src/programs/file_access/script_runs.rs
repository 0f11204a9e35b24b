//! Records which scripts an action runs, and applies the client's [reports](crate::disk_scripts) on them.

use std::collections::BTreeSet;

use super::is_created_by_session;
use crate::danger::BLOCKED;
use crate::footprint::{FINDINGS_MAX, display_text};
use crate::local::{LocalFactMode, Script, ScriptFinding, ScriptRun};
use crate::paths::is_absolute;
use crate::programs::{Flow, UNKNOWN, Word};
use crate::{Danger, Footprint, glob};

/// The [`ScriptRun::language`] of a task file such as a Makefile. It is hashed but not analysed, because
/// most of its tasks do not run.
pub(crate) const TASK_FILE: &str = "tasks";
/// The [`ScriptRun::language`] of any other file that is only hashed.
pub(crate) const HASHED_FILE: &str = "hashed";
/// Maximum length of a reported reason, in characters.
const REASON_CHARS_MAX: usize = 240;
/// Fuel cost of comparing two paths, in addition to their length.
const COMPARISON_COST: usize = 16;

/// Replaces a danger that would be blocked with one that a person can approve.
pub(crate) fn approvable(danger: Danger) -> Danger {
    if danger.severity() >= BLOCKED { Danger::UnconfirmedHarm } else { danger }
}

/// Returns `true` if a script on disk names a file by a fixed path below an unknown directory, as in
/// `"$(dirname "$0")/versions.txt"`. Such a file is taken to be next to the script.
pub(crate) fn is_next_to_script(word: &Word, footprint: &Footprint) -> bool {
    let is_fixed = |rest: &str| rest.starts_with('/') && !rest.contains(UNKNOWN) && !rest.contains("..");
    footprint.local_state.is_disk_script && !word.is_pattern && word.text.strip_prefix(UNKNOWN).is_some_and(is_fixed)
}

/// Applies the client's report on the file `word`, which the action runs. `language` is the
/// [`ScriptRun::language`]. Returns `true` if there is a report.
pub(crate) fn check_run(word: &Word, language: &str, footprint: &mut Footprint) -> bool {
    let scripts = look_up(word, language, footprint);
    if scripts.is_empty() {
        return false;
    }

    let path = footprint.classify_path(word).path;
    for script in &scripts {
        add_script(&path, script, false, footprint);
        // As when a file is written, unknown content is only a danger in a shell script. Agents routinely
        // edit and run other source files in one command.
        if !script.shell_scripts.is_empty()
            && std::iter::once(&path).chain(&script.shell_scripts).any(|file| is_written(file, footprint))
        {
            footprint.mark_incomplete(format_args!(
                "changes a shell script and runs {} in the same command, so the new content cannot be checked",
                display_text(&path)
            ));
        }
    }
    true
}

/// Like [`check_run`], for a file to which the action has redirected text that the caller analyses. The
/// content on disk still runs if the text was appended, or if the redirection is skipped.
pub(crate) fn check_redirected_run(word: &Word, language: &str, footprint: &mut Footprint) {
    for script in look_up(word, language, footprint) {
        let path = footprint.classify_path(word).path;
        add_script(&path, &script, true, footprint);
    }
}

/// Records that the content of the file `word` may become the standard input of a later program.
pub(crate) fn record_input(word: &Word, footprint: &mut Footprint) {
    if footprint.local_state.is_active() {
        let path = footprint.resolve_path(&word.text);
        footprint.local_state.input_files.insert(path);
    }
}

/// Adds the digests of the files that a program runs from its standard `input`. A [`Flow`] does not record which
/// files its data came from, so these are all the recorded ones.
pub(crate) fn check_input_run(input: &Flow, footprint: &mut Footprint) {
    if input.has_files {
        for path in std::mem::take(&mut footprint.local_state.input_files) {
            check_run(&Word::literal(path), HASHED_FILE, footprint);
        }
    }
}

/// Records that the action writes to the normalised `path`, so that a report on that file may be outdated.
pub(crate) fn record_write(path: &str, footprint: &mut Footprint) {
    if footprint.local_state.is_active() {
        let path = footprint.workspace_relative(path).unwrap_or(path).to_owned();
        footprint.local_state.written_paths.insert(path);
    }
}

/// Records that the action copies or moves `from` to the normalised path `to`.
pub(crate) fn record_copy(from: &Word, to: &str, footprint: &mut Footprint) {
    if footprint.local_state.is_active() {
        let from = footprint.classify_path(from).path;
        footprint.local_state.copies.push((from, to.to_owned()));
        record_write(to, footprint);
    }
}

/// Returns `true` if an earlier command of the action writes to the normalised `path`.
fn is_written(path: &str, footprint: &mut Footprint) -> bool {
    let path = footprint.workspace_relative(path).unwrap_or(path);
    let mut cost = 0;
    for written in &footprint.local_state.written_paths {
        let steps = if glob::is_pattern(written) { written.len() * path.len() } else { written.len() };
        cost += COMPARISON_COST + steps;
    }
    let is_match = |written: &String| written == path || glob::is_pattern(written) && glob::matches(written, path);
    footprint.charge_fuel(cost) && footprint.local_state.written_paths.iter().any(is_match)
}

/// Returns the reports on the files whose content may run as `word`, or records the queries for them.
fn look_up(word: &Word, language: &str, footprint: &mut Footprint) -> Vec<Script> {
    let mut scripts = Vec::new();
    if !footprint.local_state.is_active() {
        return scripts;
    }

    for path in possible_sources(word, footprint) {
        let run = ScriptRun { path, directory: footprint.directory.clone(), language: language.to_owned() };
        let mut cost = COMPARISON_COST + run.path.len() + run.directory.len();
        let mut is_unread = false;
        match &mut footprint.local_state.mode {
            LocalFactMode::Unreported => {}
            LocalFactMode::Collecting(queries) => drop(queries.scripts.insert(run)),
            LocalFactMode::Reported(facts) => {
                cost *= 1 + facts.scripts.len();
                match facts.scripts.iter().find(|(reported, _)| *reported == run) {
                    None => {}
                    Some((_, None)) => is_unread = true,
                    Some((_, Some(script))) => {
                        cost += script.memory_bytes();
                        scripts.push(script.clone());
                    }
                }
            }
        }

        if is_unread {
            footprint.mark_incomplete(format_args!("runs {}, which the hook could not read", display_text(&word.text)));
        }
        if !footprint.charge_fuel(cost) {
            break;
        }
    }
    scripts
}

/// Returns the paths that have, before the action, the content that may run as `word`. These include the
/// path that it names if a `cd` fails, and the sources of earlier copies.
fn possible_sources(word: &Word, footprint: &mut Footprint) -> BTreeSet<String> {
    let mut paths = BTreeSet::from([footprint.resolve_path(&word.text)]);
    if let Some(fallback) = &footprint.fallback_directory
        && *fallback != footprint.directory
        && !is_absolute(&word.text)
    {
        paths.insert(format!("{fallback}/{}", word.text));
    }

    let copies = std::mem::take(&mut footprint.local_state.copies);
    if !copies.is_empty() {
        let mut sources = BTreeSet::from([footprint.classify_path(word).path]);
        for (from, to) in copies.iter().rev() {
            let cost: usize = sources.iter().map(|path| COMPARISON_COST + path.len() + from.len()).sum();
            if !footprint.charge_fuel(cost) {
                break;
            }
            for path in sources.clone() {
                if let Some(rest) = path.strip_prefix(to.as_str())
                    && (rest.is_empty() || rest.starts_with('/'))
                {
                    sources.insert(format!("{from}{rest}"));
                    paths.insert(format!("{from}{rest}"));
                }
            }
        }
    }
    footprint.local_state.copies = copies;

    paths.retain(|path| {
        let known = path.strip_prefix(UNKNOWN).unwrap_or(path.as_str());
        is_absolute(known) && !known.contains(UNKNOWN)
    });
    paths
}

/// Adds the digest and the findings of `script`, which runs as `path`. If the action `may_replace` the
/// reported content, its dangers do not block the action.
fn add_script(path: &str, script: &Script, may_replace: bool, footprint: &mut Footprint) {
    footprint.script_digests.insert(format!("{path} {}", script.digest));

    let is_truncated = script.findings.len() >= FINDINGS_MAX;
    for finding in script.findings.iter().take(FINDINGS_MAX) {
        if !is_truncated && is_known_harmless(finding, footprint) {
            continue;
        }
        let danger = if may_replace { approvable(finding.danger) } else { finding.danger };
        let why: String = finding.why.chars().filter(|ch| !ch.is_control()).take(REASON_CHARS_MAX).collect();
        footprint.add_danger_for(danger, path, format_args!("runs {}, which {why}", display_text(path)));
    }
}

/// Returns `true` if the session or the policy bundle, which the client does not know, refutes a finding.
fn is_known_harmless(finding: &ScriptFinding, footprint: &Footprint) -> bool {
    match finding.danger {
        Danger::DeletesData => {
            // The client has inspected this machine as it is before the action.
            let is_as_inspected = footprint.local_state.moves.is_empty()
                && !footprint.local_state.may_be_elsewhere
                && footprint.fallback_directory.as_ref().is_none_or(|fallback| *fallback == footprint.directory);
            (finding.is_lossless && is_as_inspected || is_created_by_session(&finding.object, footprint))
                && !footprint.file_state(&finding.object).has_moved_in
        }
        Danger::SendsCredentials => {
            let Some((_, host)) = finding.object.rsplit_once(" to ") else { return false };
            let custom = footprint.environment.knowledge.as_deref();
            !host.contains(UNKNOWN) && custom.is_some_and(|custom| custom.is_internal_host(host))
        }
        _ => false,
    }
}
