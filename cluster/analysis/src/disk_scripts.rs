//! Judges the scripts that an action runs by their content on the agent's disk.
//!
//! The text of a script never leaves that machine, because it may contain secrets. For `sh deploy.sh`,
//! the analysis of the action asks for a [`ScriptRun`]. The client reads the file, passes it to a
//! [`ScriptAnalyser`], and reports a [`Script`] in the [local facts](crate::local). The node adds its
//! findings to the action, and binds approvals to its digest.
//!
//! A report only adds findings, so a forged report achieves no more than a missing one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::danger::BLOCKED;
use super::footprint::{FINDINGS_MAX, display_text};
use super::fuel::{FUEL_MAX, Fuel};
use super::knowledge::paths::PathTrait;
use super::languages::{self, Language, SHELL};
use super::local::{LocalFactMode, LocalFactQueries, LocalFacts, Loss, Removal, Script, ScriptFinding, ScriptRun};
use super::paths::{HOME_DIRECTORIES_FIELD, HomeDirectories, PathInfo, PathKind, is_absolute};
use super::programs::file_access::is_created_by_session;
use super::programs::{Flow, UNKNOWN, Word};
use super::written_scripts::{danger_when_run, deletes_unknown_path};
use super::{Danger, Finding, Footprint, glob};
use crate::text::normalise::boundary_before;

/// The [`ScriptRun::language`] of a task file such as a Makefile. It is hashed but not analysed, because
/// most of its tasks do not run.
pub(crate) const TASK_FILE: &str = "tasks";
/// The [`ScriptRun::language`] of any other file that is only hashed.
const HASHED_FILE: &str = "hashed";
/// The extensions by which the scripts that a task file names are recognised.
const TASK_SCRIPT_EXTENSIONS: [&str; 5] = [".js", ".mjs", ".py", ".sh", ".sql"];
/// Maximum number of bytes at the start of a script that are analysed.
const ANALYSED_BYTES_MAX: usize = 256 * 1024;
/// The fuel that a script gets even if earlier scripts have used up the shared budget.
const SCRIPT_FUEL_MIN: usize = FUEL_MAX / 32;
/// Maximum length of a reported reason, in characters.
const REASON_CHARS_MAX: usize = 240;
/// Fuel cost of comparing two paths, in addition to their length.
const COMPARISON_COST: usize = 16;
/// The text with which a finding explains that a part of a script is too complex.
const LIMIT_REASON: &str = "exceeds the analysis limit";

impl ScriptRun {
    /// Returns `false` if the file is only hashed.
    pub fn is_analysed(&self) -> bool {
        !matches!(self.language.as_str(), TASK_FILE | HASHED_FILE)
    }
}

/// Analyses the scripts of one action on the client.
#[derive(Debug)]
pub struct ScriptAnalyser {
    workspace: String,
    home_directories: Arc<HomeDirectories>,
    fuel_left: usize,
}

/// What one file does when it runs, not counting the scripts that it starts.
#[derive(Debug, Default)]
pub struct ScriptAnalysis {
    /// The dangers that apply to the action.
    pub findings: Vec<ScriptFinding>,
    /// The scripts that the file runs.
    pub runs: BTreeSet<ScriptRun>,
    /// Whether the file is a shell script.
    pub is_shell: bool,
}

/// Where a script comes from, which determines how strictly it is judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Provenance {
    /// Installed software, a dependency or a built program. Little of its code runs in any one call.
    Installed,
    /// The file is unchanged since the last Git commit.
    Committed,
    /// Any other file, which an agent may have written in an earlier session.
    Uncommitted,
}

impl ScriptAnalyser {
    /// Creates an analyser with the fuel of one action. `workspace` is empty if there is none.
    pub fn new(workspace: &str, home_directories: &[String]) -> Self {
        let context_json = serde_json::json!({ HOME_DIRECTORIES_FIELD: home_directories }).to_string();
        let home_directories = Arc::new(HomeDirectories::from_context(&context_json));
        Self { workspace: workspace.to_owned(), home_directories, fuel_left: FUEL_MAX }
    }

    /// Returns `true` if the file at `path` is installed software or a dependency.
    pub fn is_installed(&self, path: &str) -> bool {
        let footprint = self.footprint(Fuel::default());
        is_installed(&footprint.classify_path(&Word::literal(path)), false, &footprint)
    }

    /// Returns an empty footprint in the workspace.
    fn footprint(&self, fuel: Fuel) -> Footprint {
        let mut footprint = Footprint::with_fuel(fuel);
        footprint.workspace.clone_from(&self.workspace);
        footprint.home_directories = Arc::clone(&self.home_directories);
        footprint
    }

    /// Analyses `text`, the content of the file at `path` that `run` selects.
    ///
    /// `is_committed` returns whether the file is unchanged since the last Git commit, and `find_losses`
    /// answers queries as in [`LocalFacts::losses`]. Each is only called if the result depends on it.
    pub fn analyse(
        &mut self,
        run: &ScriptRun,
        path: &str,
        text: &str,
        is_committed: impl FnOnce() -> bool,
        find_losses: impl FnOnce(LocalFactQueries) -> Vec<(Removal, Loss)>,
    ) -> ScriptAnalysis {
        let analysed = &text[..boundary_before(text, ANALYSED_BYTES_MAX)];
        let language = match run.language.as_str() {
            TASK_FILE => return ScriptAnalysis { runs: named_scripts(run, analysed), ..ScriptAnalysis::default() },
            HASHED_FILE => None,
            "" if text.starts_with("#!") => Some(languages::detect_language(text)),
            "" => Some(SHELL),
            name => languages::from_word(name),
        };
        let Some(language) = language else { return ScriptAnalysis::default() };

        let mut script =
            self.analyse_text(run, analysed, language, LocalFactMode::Collecting(LocalFactQueries::default()));
        if analysed.len() < text.len() {
            script.mark_too_complex(format_args!("{LIMIT_REASON} of {ANALYSED_BYTES_MAX} bytes"));
        }

        let is_bundle = language == "javascript" || run.language.is_empty() && analysed.contains('\0');
        let mut findings = reported_findings(path, &script, is_bundle, is_committed);
        let LocalFactQueries { mut removals, scripts: runs, .. } = match script.local_state.mode {
            LocalFactMode::Collecting(queries) => queries,
            _ => LocalFactQueries::default(),
        };

        // As for a command, a second analysis applies what the deletions would destroy.
        if findings.iter().any(|finding| finding.danger == Danger::DeletesData) {
            removals.retain(|removal| matches!(removal, Removal::Delete { .. }));
            let losses = find_losses(LocalFactQueries { removals, ..LocalFactQueries::default() });
            if losses.iter().any(|(_, loss)| loss.count == 0) {
                let facts = LocalFacts { links: Some(BTreeMap::new()), losses: Some(losses), ..LocalFacts::default() };
                mark_lossless(
                    &mut findings,
                    &self.analyse_text(run, analysed, language, LocalFactMode::Reported(facts)),
                );
            }
        }
        ScriptAnalysis { findings, runs, is_shell: language == SHELL }
    }

    /// Analyses `text` in the directory of `run`, and charges the shared fuel.
    fn analyse_text(&mut self, run: &ScriptRun, text: &str, language: Language, mode: LocalFactMode) -> Footprint {
        let mut outer = self.footprint(Fuel::new(self.fuel_left.max(SCRIPT_FUEL_MIN)));
        outer.directory.clone_from(&run.directory);
        let script = outer.analyse_unexecuted(|nested| {
            nested.local_state.mode = mode;
            nested.local_state.is_disk_script = true;
            languages::analyse_source(text, language, &Flow::default(), nested);
        });
        self.fuel_left = outer.fuel_left();
        script
    }
}

/// Marks the deletions in `findings` that are missing from `informed`, an analysis that knows their losses.
fn mark_lossless(findings: &mut [ScriptFinding], informed: &Footprint) {
    let remaining = Vec::from_iter(informed.findings.iter().filter(|finding| finding.danger == Danger::DeletesData));
    if informed.is_too_complex() || remaining.len() >= FINDINGS_MAX {
        return;
    }
    for finding in findings {
        // The findings of a secret file have no object to compare.
        finding.is_lossless = finding.danger == Danger::DeletesData
            && !finding.object.is_empty()
            && remaining.iter().all(|other| other.object != finding.object);
    }
}

/// Returns the scripts that `text`, the content of the task file of `run`, names by a relative path.
fn named_scripts(run: &ScriptRun, text: &str) -> BTreeSet<ScriptRun> {
    let mut scripts = BTreeSet::new();
    for name in text.split(|ch: char| !ch.is_alphanumeric() && !"_-./".contains(ch)) {
        if !name.starts_with('/') && TASK_SCRIPT_EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
            let path = format!("{}/{name}", run.directory);
            scripts.insert(ScriptRun { path, directory: run.directory.clone(), language: HASHED_FILE.to_owned() });
        }
    }
    scripts
}

/// Returns the findings in `script`, the analysis of the file at `path`, that apply to an action that runs it.
/// See [`is_installed`] for `is_bundle`.
fn reported_findings(
    path: &str,
    script: &Footprint,
    is_bundle: bool,
    is_committed: impl FnOnce() -> bool,
) -> Vec<ScriptFinding> {
    // Ordinary scripts compute the names of the programs that they start, and of the paths that they delete.
    let mut candidates = Vec::new();
    for finding in &script.findings {
        if finding.danger != Danger::AnalysisIncomplete
            && !deletes_unknown_path(finding)
            && let Some(danger) = danger_when_run(finding)
        {
            candidates.push(Finding { danger, ..finding.clone() });
        }
    }
    if candidates.is_empty() {
        return Vec::new();
    }

    let footprint = script.reset_with_fuel(Fuel::default());
    let path_info = footprint.classify_path(&Word::literal(path));
    let provenance = if is_installed(&path_info, is_bundle, &footprint) {
        Provenance::Installed
    } else if is_committed() {
        Provenance::Committed
    } else {
        Provenance::Uncommitted
    };

    let mut findings = Vec::new();
    for finding in candidates {
        if !applies(&finding, provenance, &footprint) {
            continue;
        }
        let Finding { mut danger, mut object, mut why } = finding;
        // A reason may quote the script.
        if path_info.is_secret() {
            object.clear();
            why = format!("was flagged as {}", danger.name());
        }
        if provenance != Provenance::Uncommitted {
            danger = approvable(danger);
        }
        findings.push(ScriptFinding { danger, object, why, is_lossless: false });
    }
    findings
}

/// Returns `true` if a file has [`Provenance::Installed`]. Scripts are also written by hand in directories such as
/// `build` and `tmp`, so a file there only counts if it may contain its dependencies (`is_bundle`).
fn is_installed(path_info: &PathInfo, is_bundle: bool, footprint: &Footprint) -> bool {
    let relative = footprint.workspace_relative(&path_info.path);
    match path_info.kind {
        _ if relative.is_none() && path_info.path.starts_with("~/.") => true,
        PathKind::Installed => true,
        PathKind::Regenerable => {
            is_bundle
                || path_info.has_trait(PathTrait::Regenerable)
                || relative.is_some_and(|relative| relative.starts_with("vendor/"))
        }
        _ => false,
    }
}

/// Returns `true` if a finding in a script of this provenance is worth a person's attention.
fn applies(finding: &Finding, provenance: Provenance, footprint: &Footprint) -> bool {
    match provenance {
        Provenance::Uncommitted => true,
        _ if finding.why.contains(LIMIT_REASON) => false,
        // A project's scripts clean up the directories that they generate.
        Provenance::Committed if finding.danger == Danger::DeletesData => {
            let is_in_workspace = footprint.workspace_relative(&finding.object).is_some();
            !is_in_workspace || footprint.classify_path(&Word::from(&*finding.object)).kind != PathKind::InWorkspace
        }
        // A build wrapper such as `mvnw` installs its tool below `~/.m2` or a similar directory, and starts it.
        // The reason has the path even if there are too many possible paths for each to be an object.
        Provenance::Committed if finding.danger == Danger::RunsDownload => !finding.why.starts_with("runs ~/."),
        Provenance::Committed => true,
        Provenance::Installed => {
            finding.danger.severity() >= BLOCKED
                || matches!(finding.danger, Danger::SendsCredentials | Danger::SendsFiles)
        }
    }
}

/// Replaces a danger that would be blocked with one that a person can approve.
fn approvable(danger: Danger) -> Danger {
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
