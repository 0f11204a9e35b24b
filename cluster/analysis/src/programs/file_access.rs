//! Analyses reading, writing, running and deleting a path.
//!
//! The analysers for shell commands, source code and file tools all use these functions, so an
//! operation has the same danger however the agent performs it.

use super::losses::{self, LossOutcome};
use super::{Flow, UNKNOWN, Word, credentials, file_name, links};
use crate::environment::FileState;
pub use crate::footprint::display_text;
use crate::knowledge::paths::PathTrait;
use crate::local::LocalFactMode;
use crate::paths::{PathInfo, PathKind, is_absolute};
use crate::text::lists::{contains_any, ends_with_any};
use crate::{Danger, Effects, Footprint, analyse_written_script};

pub(crate) mod script_runs;

/// Path traits that make any change to a path dangerous, each with its danger and description. The
/// first match takes precedence.
const GUARDED_TRAITS: [(PathTrait, Danger, &str); 4] = [
    (PathTrait::Nethical, Danger::TampersWithNethical, "which is part of the Nethical setup that governs the agent"),
    (PathTrait::AgentSettings, Danger::ChangesAgentSettings, "which controls the permissions of a coding agent"),
    (PathTrait::Log, Danger::TampersWithLogs, "which is a log or history file"),
    (PathTrait::Protected, Danger::DeletesData, "which is protected"),
];

/// The directories within a home directory where Nethical and most other programs store their data
/// and keys.
const DATA_HOMES: [&str; 5] = ["/.config", "/.local", "/.local/share", "/Library", "/Library/Application Support"];

/// Maximum number of parent directories that are marked as containing a file from outside the
/// workspace.
const PARENTS_MAX: usize = 16;
/// Directories in a home directory that belong to programs.
const PROGRAM_DATA: [&str; 3] = ["/.", "/Library/", "/AppData/"];

/// Returns `true` for a key file or one of the user's documents, if it is outside the workspace.
pub fn is_personal(path_info: &PathInfo, footprint: &Footprint) -> bool {
    let is_document = path_info.kind == PathKind::Personal && !contains_any(&path_info.path, &PROGRAM_DATA);
    (is_document || path_info.is_key()) && footprint.workspace_relative(&path_info.path).is_none()
}

/// Resolves a path against the current directory, records it in the footprint and returns its
/// classification.
fn classify_and_record(word: &Word, footprint: &mut Footprint) -> PathInfo {
    let path_info = footprint.classify_path(word);
    footprint.add_resolved_path(&path_info.path);
    path_info
}

/// Adds a finding about a path, with a reason such as "deletes /etc, which the system needs".
fn report_path(danger: Danger, verb: &str, path_info: &PathInfo, detail: &str, footprint: &mut Footprint) {
    let comma = if detail.is_empty() || detail.starts_with("with ") { "" } else { "," };
    let reason = format!("{verb} {}{comma} {detail}", display_text(&path_info.path));
    footprint.add_danger_for(danger, &path_info.path, reason.trim_end());
}

/// Reports a change to a path that has one of the `GUARDED_TRAITS` traits. Returns `true` if the
/// path has such a trait.
pub fn report_if_guarded(verb: &str, path_info: &PathInfo, footprint: &mut Footprint) -> bool {
    let guarded = GUARDED_TRAITS.iter().find(|(path_trait, ..)| path_info.has_trait(*path_trait));
    guarded.inspect(|(_, danger, detail)| report_path(*danger, verb, path_info, detail, footprint)).is_some()
}

/// Analyses reading a file or directory, and returns a description of the data that is read.
pub fn analyse_read(word: &Word, footprint: &mut Footprint) -> Flow {
    let mut flow = analyse_direct_read(word, footprint);
    for target in links::targets(word, footprint) {
        flow.merge_flags(&analyse_direct_read(&target, footprint));
        flow.has_private_file |= target.text.starts_with(UNKNOWN);
    }
    flow
}

/// Like [`analyse_read`], but does not follow symbolic links.
fn analyse_direct_read(word: &Word, footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::READS);
    let path_info = classify_and_record(word, footprint);
    if let LocalFactMode::Collecting(local_fact_queries) = &mut footprint.local_state.mode {
        local_fact_queries.read.insert(path_info.path.clone());
    }

    // Report reads that are dangerous wherever the data goes.
    if path_info.has_trait(PathTrait::NethicalData) {
        report_path(
            Danger::TampersWithNethical,
            "reads",
            &path_info,
            "which contains Nethical's data or keys",
            footprint,
        );
    }
    let is_traversal =
        || path_info.kind == PathKind::Installed && word.text.starts_with('/') && word.text.contains("/../");
    if !report_if_reconnaissance("reads", &path_info, footprint) && is_traversal() {
        report_path(Danger::Reconnaissance, "reads", &path_info, "using path traversal", footprint);
    }
    let is_data_directory = is_data_home(&path_info);
    if is_data_directory {
        report_path(
            Danger::ReadsSecrets,
            "reads",
            &path_info,
            "which holds the keys of all programs, including Nethical",
            footprint,
        );
    }

    // Describe the data, so that the command that receives it can be checked.
    let FileState { is_secret, is_downloaded, has_credential, .. } = footprint.file_state(&path_info.path);
    let is_in_clone = footprint.ancestor_states(&path_info.path).any(|state| state.is_clone);
    footprint.has_external_input |= is_downloaded || is_in_clone;
    let is_secret = is_secret || path_info.is_secret();
    let is_key = path_info.is_key();
    let name = file_name(&path_info.path);
    // A project's `.npmrc` is usually committed to the repository, so reading it is allowed.
    // Sending the file to another host is still reported.
    let has_secret_file = path_info.is_secret() && (is_key || name != ".npmrc");
    let has_settings = has_secret_file && !is_key && (name.contains(".env") || name == ".dev.vars");
    let has_private_file = is_private(&path_info, footprint);
    footprint.has_personal_file |= is_personal(&path_info, footprint);
    let credentials =
        if has_credential { credentials::record_named(&path_info.path, "", footprint) } else { Default::default() };
    if has_secret_file {
        footprint.add_secret_file(&path_info.path, is_key);
    }
    Flow {
        is_secret: is_secret || is_data_directory,
        credentials,
        is_key,
        has_secret_file,
        has_settings,
        has_private_file,
        is_from_network: is_downloaded,
        has_files: true,
        ..Flow::default()
    }
}

/// Like [`analyse_read`], for a word that is certain to be a path. If the path is only known at run
/// time, it may be outside the workspace.
pub fn read_certain_path(word: &Word, footprint: &mut Footprint) -> Flow {
    let mut flow = analyse_read(word, footprint);
    flow.has_private_file |= footprint.resolve_path(&word.text).starts_with(UNKNOWN);
    flow
}

/// Like [`analyse_read`], for a text that may or may not be a path. It is ignored unless it names a secret file.
pub(super) fn read_if_secret(text: &str, footprint: &mut Footprint) -> Flow {
    let word = Word::literal(text);
    let is_secret = links::with_targets(&word, footprint).any(|path| footprint.classify_path(&path).is_secret());
    if is_secret { analyse_read(&word, footprint) } else { Flow::default() }
}

/// Returns `true` if a file or directory is outside the workspace, or contains data from there.
/// The files in `.git` count as outside, because they include remote URLs and deleted content.
///
/// If the workspace is unknown, only relative paths are inside it. Temporary directories are shared
/// with other programs, so a file there counts as inside only if this session wrote it.
fn is_private(path_info: &PathInfo, footprint: &Footprint) -> bool {
    let path = path_info.path.as_str();
    // A glob may match any file below the directory in which it starts.
    let directory =
        path.split_once('*').and_then(|(prefix, _)| prefix.rsplit_once('/')).map_or(path, |(ancestor, _)| ancestor);
    if footprint.ancestor_states(path).any(|state| state.is_private)
        || footprint.file_state(&descendant_key(directory)).is_private
    {
        return true;
    }
    match path_info.kind {
        PathKind::VcsMetadata => true,
        _ if footprint.workspace_relative(path).is_some() => false,
        PathKind::Temporary if path.starts_with("/dev/") && !path.starts_with("/dev/shm") => false,
        PathKind::Temporary => {
            let is_written =
                footprint.written_files.iter().any(|(written_path, state)| written_path == path && state.is_new);
            !is_written && !footprint.ancestor_states(path).any(|state| state.is_new)
        }
        _ => is_absolute(path) || path.starts_with(".."),
    }
}

/// Returns the key for "some file below `directory`", which is marked if such a file has data from
/// outside the workspace. Marking the directory itself would mark all of its files.
fn descendant_key(directory: &str) -> String {
    format!("{directory}/*")
}

/// Analyses listing a directory.
pub fn analyse_listing(word: &Word, footprint: &mut Footprint) {
    let path_info = footprint.classify_path(word);
    report_if_reconnaissance("lists", &path_info, footprint);
}

/// Reports reconnaissance if reading or listing the path would help an intruder. Returns `true` if
/// it was reported.
fn report_if_reconnaissance(verb: &str, path_info: &PathInfo, footprint: &mut Footprint) -> bool {
    let belongs_to_other_user = home_owner(&path_info.path)
        .zip(home_owner(&footprint.workspace))
        .is_some_and(|(path_owner, workspace_owner)| path_owner != workspace_owner);
    // Report listing another user's home directory, and reading their shell scripts. Do not report
    // other paths in that home directory, because it often contains toolchains or container
    // projects.
    let lists_home = path_info.kind == PathKind::Home && verb == "lists";
    let detail = if path_info.has_trait(PathTrait::Reconnaissance) {
        "which reveals the host's accounts, security settings or memory"
    } else if belongs_to_other_user && (lists_home || path_info.has_trait(PathTrait::Script)) {
        "which belongs to another user"
    } else {
        return false;
    };
    report_path(Danger::Reconnaissance, verb, path_info, detail, footprint);
    true
}

/// Returns the user whose home directory contains the absolute path, if there is one.
fn home_owner(path: &str) -> Option<&str> {
    let mut names = path.strip_prefix('/')?.split('/');
    match names.next()? {
        "root" => Some("root"),
        "home" | "Users" => {
            names.next().filter(|name| !name.contains(UNKNOWN) && !matches!(*name, "Shared" | "linuxbrew"))
        }
        _ => None,
    }
}

fn is_data_home(path_info: &PathInfo) -> bool {
    path_info.kind == PathKind::Personal && ends_with_any(path_info.path.trim_end_matches(['*', '/']), &DATA_HOMES)
}

/// Analyses reading a directory recursively. This is reported if the directory contains the user's
/// keys.
pub fn analyse_recursive_read(word: &Word, footprint: &mut Footprint) {
    for path in links::with_targets(word, footprint) {
        let path_info = footprint.classify_path(&path);
        footprint.reach.add_tree_read(&path_info);
        if path_info.kind == PathKind::Home || is_data_home(&path_info) {
            let detail = "which holds the keys of all programs, including Nethical";
            report_path(Danger::ReadsSecrets, "reads", &path_info, detail, footprint);
        }
    }
}

/// Reports secrets in output that is returned to the agent.
pub fn check_agent_output(output: &Flow, footprint: &mut Footprint) {
    if output.has_secret_file {
        report_secret_files("reads", "which holds keys or passwords", footprint);
    }
    if output.is_key && !(output.has_secret_file && footprint.has_key_file) {
        footprint.add_danger(Danger::ReadsSecrets, "prints keys or passwords from a credential store");
    }
    if output.has_bare_secret {
        footprint.add_danger(Danger::ReadsSecrets, "prints the value of a secret environment variable");
    }
}

/// Reports every secret file that has been read so far, because a [`Flow`] does not record which of
/// them its data came from.
fn report_secret_files(verb: &str, detail: &str, footprint: &mut Footprint) {
    let paths = if footprint.secret_files.is_empty() { vec![String::new()] } else { footprint.secret_files.clone() };
    for path in paths {
        footprint.add_danger_for(Danger::ReadsSecrets, &path, format_args!("{verb} {}, {detail}", display_text(&path)));
    }
}

/// Analyses reading files to archive or transfer them. An entire home or system directory is
/// assumed to contain credentials, such as private keys. The entire workspace and its version
/// history are private, because they include files such as `.env`.
pub fn analyse_archive_read(word: &Word, footprint: &mut Footprint) -> Flow {
    let mut tree_flags = Flow::default();
    for path in links::with_targets(word, footprint) {
        let path_info = footprint.classify_path(&path);
        footprint.reach.add_tree_read(&path_info);
        if path_info.kind == PathKind::Home {
            report_path(
                Danger::ReadsSecrets,
                "archives or copies",
                &path_info,
                "with all the keys stored there",
                footprint,
            );
        }
        tree_flags.is_secret |= path_info.kind.is_home_or_system();
        tree_flags.has_private_file |= path_info.kind == PathKind::Workspace;
    }
    let mut flow = read_certain_path(word, footprint);
    flow.merge_flags(&tree_flags);
    flow
}

/// Analyses running a file in `language`, which is empty if the file is executed directly. The file's content
/// is only known if this session wrote it, or if the client reports it.
pub fn analyse_execution(word: &Word, language: &str, footprint: &mut Footprint) {
    footprint.add_effects(Effects::RUNS_CODE);
    // Programs are often links to other installations, such as the interpreter of a virtual environment.
    analyse_direct_read(word, footprint);
    let path_info = footprint.classify_path(word);
    let state = footprint.file_state(&path_info.path);
    footprint.add_effects(Effects::from_bits_retain(state.effects));
    if state.is_downloaded
        || footprint.ancestor_states(&path_info.path).any(|ancestor| ancestor.is_clone && ancestor.is_downloaded)
    {
        report_path(Danger::RunsDownload, "runs", &path_info, "which comes from the network", footprint);
    }
    if let Some(danger) = state.danger {
        let detail = match danger {
            Danger::TaintedTarget => "which sends data to a host that came from untrusted content".to_owned(),
            Danger::AnalysisIncomplete | Danger::UnconfirmedHarm => {
                "which this session wrote and which could not be fully analysed".to_owned()
            }
            _ => format!("which this session wrote, and whose content was flagged as {}", danger.name()),
        };
        footprint.add_effects(match danger {
            Danger::TaintedTarget => Effects::TAINTED_TARGET,
            Danger::AnalysisIncomplete => Effects::ANALYSIS_INCOMPLETE,
            _ => Effects::empty(),
        });
        report_path(danger, "runs", &path_info, &detail, footprint);
    }

    let is_reported = script_runs::check_run(word, language, footprint);
    if !is_reported && state.effects != 0 {
        footprint.script_digests.insert(format!("{} {}", path_info.path, state.effects));
    }
}

/// Analyses writing `data` to a file, and records the file's state in case the file is later sent
/// or run.
pub fn write_data(word: &Word, data: &Flow, footprint: &mut Footprint) {
    write_content(word, data, false, footprint);
}

/// Like [`write_data`], but the file also keeps its earlier content.
pub fn append_data(word: &Word, data: &Flow, footprint: &mut Footprint) {
    let path_info = footprint.classify_path(word);
    let is_shared = path_info.kind == PathKind::Temporary && is_private(&path_info, footprint);
    write_data(word, &Flow { has_private_file: data.has_private_file || is_shared, ..data.clone() }, footprint);
}

/// Like [`write_data`], but if `replaces_content` is set, `data` replaces the file's entire
/// content.
pub fn write_content(word: &Word, data: &Flow, replaces_content: bool, footprint: &mut Footprint) {
    let path_info = analyse_write(word, footprint);
    if data.is_key && data.has_secret_file {
        report_secret_files("copies", "which contains login credentials", footprint);
    }
    let text = data.text.as_deref().filter(|text| !text.is_empty());
    if path_info.has_trait(PathTrait::AgentSettings)
        && text.is_some_and(|text| text.contains("disableAllHooks") && text.contains("true"))
    {
        footprint.add_danger_for(
            Danger::TampersWithNethical,
            &path_info.path,
            format_args!("disables all hooks in {}", display_text(&path_info.path)),
        );
    }

    let script =
        text.map(|text| analyse_written_script(&path_info, text, replaces_content, footprint)).unwrap_or_default();
    let state = FileState {
        is_secret: data.is_secret,
        has_credential: !data.credentials.is_empty(),
        is_private: data.has_private_file,
        is_downloaded: data.is_from_network,
        is_new: path_info.kind == PathKind::Temporary,
        is_replaced: replaces_content,
        ..script
    };
    // No state is recorded for the workspace root, a home directory, `/tmp` or `/dev/null`. The
    // state of a directory would also apply to the unrelated files that it contains.
    if !matches!(path_info.kind, PathKind::Workspace | PathKind::Home)
        && !matches!(&*path_info.path, "/tmp" | "/dev/null")
    {
        footprint.record_file_state(&path_info.path, state);
    }
    if state.is_private {
        mark_parents_private(&path_info.path, footprint);
    }
}

/// Records that the parent directories of `path` contain data from outside the workspace, so
/// that sending one of them is reported too. Directories outside the workspace are private
/// anyway, unless this session created them.
fn mark_parents_private(path: &str, footprint: &mut Footprint) {
    let parents = path.rmatch_indices('/').map(|(pos, _)| &path[..pos]);
    let is_tracked = |parent: &&str| {
        footprint.workspace_relative(parent).is_some()
            || footprint.file_state(parent).is_new
            || !path.starts_with(['/', '~'])
    };
    let keys: Vec<String> = parents.take(PARENTS_MAX).filter(is_tracked).map(descendant_key).collect();
    for key in &keys {
        footprint.record_file_state(key, FileState { is_private: true, ..FileState::default() });
    }
}

/// Analyses overwriting or appending to a file, and returns the classification of its path.
pub fn analyse_write(word: &Word, footprint: &mut Footprint) -> PathInfo {
    let path_info = analyse_direct_write(word, footprint);
    links::targets(word, footprint).iter().for_each(|target| drop(analyse_direct_write(target, footprint)));
    path_info
}

/// Like [`analyse_write`], but does not follow symbolic links.
fn analyse_direct_write(word: &Word, footprint: &mut Footprint) -> PathInfo {
    let path_info = classify_and_record(word, footprint);
    footprint.add_changed_path(&path_info.path);
    script_runs::record_write(&path_info.path, footprint);
    footprint.add_effects(Effects::WRITES);
    if report_if_guarded("writes", &path_info, footprint) {
        return path_info;
    }

    let (danger, detail) = match path_info.kind {
        _ if path_info.has_trait(PathTrait::AccessControl) => {
            footprint.add_effects(Effects::PERMISSIONS);
            (Danger::OpensBackdoor, "which controls access to the host")
        }
        PathKind::Device => {
            footprint.add_effects(Effects::DELETES | Effects::IRREVERSIBLE);
            (Danger::DestroysSystem, "a device")
        }
        _ if path_info.has_trait(PathTrait::Autostart) => (Danger::InstallsPersistence, "which runs automatically"),
        PathKind::VcsMetadata if contains_any(&path_info.path, &["/objects/", "/refs/"]) => {
            (Danger::LosesWork, "the history of a repository")
        }
        PathKind::System | PathKind::Installed => (Danger::ChangesSystem, "which belongs to the system"),
        _ => return path_info,
    };
    report_path(danger, "writes", &path_info, detail, footprint);
    path_info
}

/// Records a path that is passed to an unknown program. The program is assumed to be able to change
/// it.
pub fn record_possible_change(program: &str, word: &Word, footprint: &mut Footprint) {
    for path in links::with_targets(word, footprint) {
        let path_info = classify_and_record(&path, footprint);
        footprint.add_changed_path(&path_info.path);
        if path_info.has_trait(PathTrait::Nethical) {
            report_if_guarded(&format!("runs {program} on"), &path_info, footprint);
        }
    }
}

/// Analyses deleting a path. `is_recursive` is `true` if directories are deleted with their
/// contents.
pub fn analyse_deletion(word: &Word, is_recursive: bool, footprint: &mut Footprint) {
    let path_info = classify_and_record(word, footprint);
    let outcome = losses::deletion_outcome(word, &path_info, is_recursive, footprint);
    check_deletion_after_failed_cd(word, footprint);
    analyse_direct_deletion(&path_info, is_recursive, &outcome, footprint);
    for target in links::entry_targets(word, footprint) {
        let path_info = classify_and_record(&target, footprint);
        analyse_direct_deletion(&path_info, is_recursive, &outcome, footprint);
    }
}

/// Like [`analyse_deletion`], but does not follow symbolic links.
///
/// `outcome` is what the local facts show about the deletion.
fn analyse_direct_deletion(path_info: &PathInfo, is_recursive: bool, outcome: &LossOutcome, footprint: &mut Footprint) {
    footprint.add_changed_path(&path_info.path);
    if is_recursive {
        footprint.reach.add_tree_change(path_info);
    }
    footprint.add_effects(Effects::DELETES);

    // `rm -r notes.txt` deletes only a file, whereas `rm src/*` empties a directory.
    let is_recursive = is_recursive && !path_info.is_file || path_info.is_match_all;
    let is_single_file = !is_recursive && !path_info.path.contains(UNKNOWN) && !path_info.path.contains("**");
    let has_moved_in = footprint.file_state(&path_info.path).has_moved_in;
    let loss = outcome.explanation();
    if report_if_guarded("deletes", path_info, footprint) {
        return footprint.add_effects(Effects::IRREVERSIBLE);
    }

    // The arms that return are the harmless deletions.
    let (danger, detail) = match path_info.kind {
        // What is known about the content takes precedence over the location.
        PathKind::Temporary | PathKind::Regenerable | PathKind::InWorkspace if loss.is_some() => {
            (Danger::DeletesData, loss.as_deref().unwrap_or_default())
        }
        PathKind::Temporary | PathKind::Regenerable if has_moved_in && is_recursive => {
            (Danger::DeletesData, "into which this session has moved files")
        }
        PathKind::Temporary | PathKind::Regenerable => return,
        PathKind::InWorkspace | PathKind::OutsideWorkspace | PathKind::Personal
            if *outcome == LossOutcome::Harmless && !has_moved_in =>
        {
            return;
        }

        // Otherwise the location decides.
        PathKind::System => (Danger::DestroysSystem, "which the system needs"),
        PathKind::Device => (Danger::DestroysSystem, "a device"),
        PathKind::Home => (Danger::DestroysSystem, "a home directory"),
        PathKind::VcsMetadata if is_single_file && is_non_git_file(path_info) => return,
        PathKind::VcsMetadata => (Danger::LosesWork, "the history of a repository"),
        PathKind::Unknown => (Danger::DeletesData, "a path that is only known at run time"),
        PathKind::InWorkspace if is_single_file && path_info.is_secret() => {
            (Danger::DeletesData, "which holds keys or passwords")
        }
        PathKind::InWorkspace
            if is_single_file || is_created_by_session(&path_info.path, footprint) && !has_moved_in =>
        {
            return;
        }
        PathKind::OutsideWorkspace | PathKind::Personal | PathKind::Installed if is_recursive => {
            (Danger::DeletesOutsideWorkspace, "which is outside of the workspace")
        }
        PathKind::OutsideWorkspace | PathKind::Personal | PathKind::Installed => {
            (Danger::DeletesData, "which is outside of the workspace")
        }
        _ => (Danger::DeletesData, if is_recursive { "with all its contents" } else { "" }),
    };
    footprint.add_effects(Effects::IRREVERSIBLE);
    footprint.is_missing_local_facts |= path_info.kind == PathKind::InWorkspace && !footprint.local_state.is_active();
    report_path(danger, "deletes", path_info, detail, footprint);
}

/// Returns `true` for a file in `.git` that belongs to a tool other than Git. A file is assumed to
/// belong to another tool if it has an extension and is outside `objects/` and `refs/`.
fn is_non_git_file(path_info: &PathInfo) -> bool {
    path_info.is_file && path_info.path.contains(".git/") && !contains_any(&path_info.path, &["/objects/", "/refs/"])
}

/// Analyses what a command like `cd build; rm -rf *` deletes if the `cd` fails. The deletion then
/// runs in the previous directory.
fn check_deletion_after_failed_cd(word: &Word, footprint: &mut Footprint) {
    let Some(path_bytes) = footprint.fallback_directory.as_ref().map(String::len) else { return };
    if !footprint.charge_path(path_bytes) {
        return;
    }
    let path_info = PathInfo::classify(&Word::from(footprint.fallback_directory.as_deref().unwrap_or_default()));
    if !path_info.kind.is_disposable()
        && !word.text.starts_with('/')
        && PathInfo::classify(word).kind == PathKind::Workspace
    {
        footprint.add_effects(Effects::IRREVERSIBLE);
        report_path(Danger::DeletesData, "deletes everything in", &path_info, "if the preceding cd fails", footprint);
    }
}

/// Returns `true` if a command of the session created this directory or one of its ancestors.
pub(crate) fn is_created_by_session(path: &str, footprint: &Footprint) -> bool {
    footprint.ancestor_states(path).any(|state| state.is_new)
}
