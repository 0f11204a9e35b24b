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
use super::footprint::FINDINGS_MAX;
use super::fuel::{FUEL_MAX, Fuel};
use super::knowledge::paths::PathTrait;
use super::languages::{self, Language, SHELL};
use super::local::{LocalFactMode, LocalFactQueries, LocalFacts, Loss, Removal, ScriptFinding, ScriptRun};
use super::paths::{HOME_DIRECTORIES_FIELD, HomeDirectories, PathInfo, PathKind};
use super::programs::file_access::script_runs::{HASHED_FILE, TASK_FILE, approvable};
use super::programs::{Flow, Word};
use super::written_scripts::{danger_when_run, deletes_unknown_path};
use super::{Danger, Finding, Footprint};
use crate::text::normalise::boundary_before;

/// The extensions by which the scripts that a task file names are recognised.
const TASK_SCRIPT_EXTENSIONS: [&str; 5] = [".js", ".mjs", ".py", ".sh", ".sql"];
/// Maximum number of bytes at the start of a script that are analysed.
const ANALYSED_BYTES_MAX: usize = 256 * 1024;
/// The fuel that a script gets even if earlier scripts have used up the shared budget.
const SCRIPT_FUEL_MIN: usize = FUEL_MAX / 32;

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
            script.mark_too_complex(format_args!("exceeds the analysis limit of {ANALYSED_BYTES_MAX} bytes"));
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
            candidates.push((finding.danger == Danger::TooComplex, Finding { danger, ..finding.clone() }));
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
    for (is_too_complex, finding) in candidates {
        if (is_too_complex && provenance != Provenance::Uncommitted) || !applies(&finding, provenance, &footprint) {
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
