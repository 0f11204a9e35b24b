//! Determines whether a file holds content that predates a session.
//!
//! Timestamps alone cannot show this. An editor that replaces a file gives it a new creation time, and
//! a tracked file has an old one even if only the agent has changed it. Each session therefore has
//! these state files:
//!
//! - The [`Baseline`] lists the user's files that Git cannot restore. It is taken at the session's first
//!   event. Each prompt adds the files that changed while the agent was idle.
//! - The list of work trees has those in which the session has changed files, other than that of the
//!   workspace. The baseline covers each of them from just before the first change.
//! - The journal records when each tool call began and ended, and the paths that it read and replaced.
//!   A file that was written while no call was running belongs to the user or to another session.
//!
//! Failures to write them are ignored. The session then has fewer files of its own, and the agent is
//! asked more often.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use nethical_analysis::local::{LocalFactQueries, Removal};
use nethical_protocol::sha256::Sha256;

use super::super::event::Event;
use super::files::{FileInfo, FileStamp, created_ns, modified_ns, to_unix_ns};
use super::paths::{KnownDirectories, list_directory, normalise};

/// Size at which a journal stops growing, in bytes. An ordinary call takes about 300.
const JOURNAL_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum number of work trees that the baseline covers, in addition to that of the workspace.
const WORK_TREES_MAX: usize = 8;
/// Age at which an unchanged state file is deleted.
const STATE_TTL: Duration = Duration::from_secs(14 * 86_400);
/// How far the clock of a file system may lag behind the system's, in nanoseconds.
const FILE_CLOCK_LAG_NS: u64 = 10_000_000;

/// The content that a session did not create and that Git cannot restore.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Baseline {
    /// The start of the session, in nanoseconds since the Unix epoch.
    pub started_ns: u64,
    /// The work trees all of whose changed files are in `files`.
    pub repositories: BTreeSet<PathBuf>,
    /// The files by their real paths. Untracked files are missing if there are too many.
    pub files: BTreeMap<PathBuf, FileStamp>,
}

/// A line of the journal.
#[derive(Debug, Serialize, Deserialize)]
enum JournalEntry {
    /// A turn or a tool call began. A call that is denied or interrupted never ends.
    Started { call_id: Option<String>, at_ns: u64 },
    /// A tool call ended.
    Completed { call_id: Option<String>, at_ns: u64, local_fact_queries: LocalFactQueries },
}

/// The state files of one session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SessionStore {
    /// The path of the files without their extensions, or `None` if no state can be kept.
    stem: Option<PathBuf>,
    /// The start of the session, if it has no baseline yet.
    started_ns: u64,
    /// The id of the current event's tool call, if the agent reports one.
    call_id: Option<String>,
}

impl SessionStore {
    /// Returns the store in `directory` for the session of `event`.
    pub fn for_event(event: &Event, directory: Option<&Path>) -> Self {
        let id = event.field::<String>("session_id").or_else(|| event.field("sessionId"));
        let name = id.map(|id| hex::encode(&Sha256::digest(id.as_bytes())[..16]));
        // The transcript of a resumed session is older than the files that the user has made since.
        let transcript = event.field::<PathBuf>("transcript_path").filter(|_| !event.is_prompt());
        let started = transcript.and_then(|path| path.metadata().ok()?.created().ok()).unwrap_or_else(SystemTime::now);
        Self {
            stem: directory.zip(name).map(|(directory, name)| directory.join(name)),
            started_ns: to_unix_ns(started),
            call_id: event.field("tool_use_id").or_else(|| event.field("toolUseId")),
        }
    }

    fn baseline_path(&self) -> Option<PathBuf> {
        Some(self.stem.as_ref()?.with_extension("json"))
    }

    fn journal_path(&self) -> Option<PathBuf> {
        Some(self.stem.as_ref()?.with_extension("jsonl"))
    }

    fn work_trees_path(&self) -> Option<PathBuf> {
        Some(self.stem.as_ref()?.with_extension("trees"))
    }

    /// Returns the real roots of the session's other work trees.
    pub fn work_trees(&self) -> Vec<PathBuf> {
        let saved = self.work_trees_path().and_then(|path| serde_json::from_slice(&std::fs::read(path).ok()?).ok());
        saved.unwrap_or_default()
    }

    /// Adds `roots` to the session's work trees, as far as there is room. Returns those that are new.
    pub fn add_work_trees(&self, mut roots: BTreeSet<PathBuf>) -> Vec<PathBuf> {
        if roots.is_empty() {
            return Vec::new();
        }
        let Some(path) = self.work_trees_path() else { return Vec::new() };
        let known = self.work_trees();
        roots.retain(|root| !known.contains(root));
        let added: Vec<PathBuf> = roots.into_iter().take(WORK_TREES_MAX.saturating_sub(known.len())).collect();
        let save = || std::fs::write(path, serde_json::to_vec(&[&known[..], &added[..]].concat())?);
        if added.is_empty() || save().is_err() { Vec::new() } else { added }
    }

    /// Returns `true` if a baseline must be taken before an event, and can be saved.
    pub fn needs_baseline(&self, is_prompt: bool) -> bool {
        let Some(path) = self.baseline_path() else { return false };
        let create = |directory: &Path| DirBuilder::new().recursive(true).mode(0o700).create(directory).is_ok();
        if path.exists() { is_prompt } else { path.parent().is_some_and(create) }
    }

    /// Saves the result of a baseline scan. If the scan failed, it saves a baseline that covers no repository.
    pub fn save_baseline(&self, scanned: Option<Baseline>) {
        let Some(path) = self.baseline_path() else { return };
        if !path.exists() {
            remove_expired(path.parent().unwrap_or(&path));
        }

        let baseline = scanned.unwrap_or_else(|| Baseline { repositories: BTreeSet::new(), ..self.load_baseline() });
        let temporary = path.with_extension(std::process::id().to_string());
        let save = || -> io::Result<()> {
            std::fs::write(&temporary, serde_json::to_vec(&baseline)?)?;
            std::fs::rename(&temporary, &path)
        };
        if save().is_err() {
            let _ = std::fs::remove_file(&temporary);
        }
    }

    /// Appends the start of a turn or a tool call to the journal.
    pub fn record_start(&self) {
        self.append(&JournalEntry::Started { call_id: self.call_id.clone(), at_ns: to_unix_ns(SystemTime::now()) });
    }

    /// Appends a completed tool call to the journal.
    pub fn record_completion(&self, local_fact_queries: LocalFactQueries) {
        let local_fact_queries =
            LocalFactQueries { followed: BTreeSet::new(), scripts: BTreeSet::new(), ..local_fact_queries };
        self.append(&JournalEntry::Completed {
            call_id: self.call_id.clone(),
            at_ns: to_unix_ns(SystemTime::now()),
            local_fact_queries,
        });
    }

    fn append(&self, entry: &JournalEntry) {
        let Some(path) = self.journal_path() else { return };
        let append = || -> io::Result<()> {
            let mut journal = OpenOptions::new().create(true).append(true).open(path)?;
            if journal.metadata()?.len() >= JOURNAL_BYTES_MAX {
                // `idle_since_ns` depends on the modification time, so keep it current.
                return journal.set_modified(SystemTime::now());
            }
            // One write keeps the lines of parallel hooks apart.
            journal.write_all(format!("{}\n", serde_json::to_string(entry)?).as_bytes())
        };
        let _ = append();
    }

    /// Returns when the agent last began or completed a tool call or got a prompt, if it has.
    pub fn idle_since_ns(&self) -> Option<u64> {
        let paths = self.baseline_path().into_iter().chain(self.journal_path());
        paths.filter_map(|path| path.metadata().ok()).map(|metadata| modified_ns(&metadata)).max()
    }

    fn load_baseline(&self) -> Baseline {
        let saved = self.baseline_path().and_then(|path| serde_json::from_slice(&std::fs::read(path).ok()?).ok());
        saved.unwrap_or_else(|| Baseline { started_ns: self.started_ns, ..Baseline::default() })
    }

    /// Reads the baseline and the journal. Missing or corrupt parts count as empty.
    pub fn load(&self, directories: &KnownDirectories) -> SessionHistory {
        let baseline = self.load_baseline();
        let by_stamp = baseline.files.iter().map(|(path, stamp)| (*stamp, path.clone())).collect();
        let mut session = SessionHistory { baseline, by_stamp, ..SessionHistory::default() };

        let journal = self.journal_path().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        let mut starts = BTreeMap::new();
        for entry in journal.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()) {
            match entry {
                JournalEntry::Started { call_id, at_ns } => {
                    session.journal_started_ns = session.journal_started_ns.or(Some(at_ns));
                    starts.insert(call_id, at_ns);
                }
                JournalEntry::Completed { call_id, at_ns, local_fact_queries } => {
                    session.add_busy_period(starts.get(&call_id).copied().unwrap_or(at_ns), at_ns);
                    session.replay_call(at_ns, &local_fact_queries, directories);
                }
            }
        }
        session
    }
}

fn remove_expired(directory: &Path) {
    for path in list_directory(directory) {
        let age = path.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        if age.is_some_and(|age| age > STATE_TTL) {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// What is known about a session. All paths are absolute.
#[derive(Debug, Default)]
pub(super) struct SessionHistory {
    pub baseline: Baseline,
    by_stamp: BTreeSet<(FileStamp, PathBuf)>,
    read_paths: BTreeSet<PathBuf>,
    changed_paths: BTreeSet<PathBuf>,
    /// The files whose whole content was replaced, and when. They no longer hold their old content.
    replaced_paths: BTreeMap<PathBuf, u64>,
    /// The time of the journal's first start. Earlier tool calls are not known.
    journal_started_ns: Option<u64>,
    /// The periods in which a tool call was running, in nanoseconds. They are sorted and disjoint.
    busy_periods: Vec<Range<u64>>,
}

impl SessionHistory {
    /// Adds the period of a tool call, and merges it with those of parallel calls.
    fn add_busy_period(&mut self, started_ns: u64, completed_ns: u64) {
        let mut period = started_ns.saturating_sub(FILE_CLOCK_LAG_NS)..completed_ns;
        while let Some(earlier) = self.busy_periods.pop_if(|earlier| earlier.end >= period.start) {
            period = earlier.start.min(period.start)..earlier.end.max(period.end);
        }
        self.busy_periods.push(period);
    }

    /// Records the paths that a completed tool call read, changed and replaced.
    fn replay_call(
        &mut self,
        completed_ns: u64,
        local_fact_queries: &LocalFactQueries,
        directories: &KnownDirectories,
    ) {
        let path = |text: &String| directories.absolute_path(text).map(|path| normalise(&path));
        self.add_reads(local_fact_queries, directories);
        self.changed_paths.extend(local_fact_queries.changed.iter().filter_map(path));
        for removal in &local_fact_queries.removals {
            // Writing a file that the agent has read may be an edit, which keeps some of the old
            // content.
            let (paths, may_be_edit) = match removal {
                Removal::Delete { path: text, .. } | Removal::Overwrite { path: text } => ([path(text), None], false),
                Removal::Rewrite { path: text } => ([path(text), None], true),
                Removal::Copy { from, to } => {
                    // Whether `to` was a directory is not known, so record both possible targets.
                    let in_directory = path(to).zip(Path::new(from).file_name()).map(|(to, name)| to.join(name));
                    ([path(to), in_directory], true)
                }
                Removal::Git { .. } => continue,
            };
            let replaced = paths.into_iter().flatten().filter(|path| !(may_be_edit && self.read_paths.contains(path)));
            self.replaced_paths.extend(replaced.map(|path| (path, completed_ns)));
        }
    }

    /// Records the files that a call reads.
    pub fn add_reads(&mut self, local_fact_queries: &LocalFactQueries, directories: &KnownDirectories) {
        self.read_paths.extend(
            local_fact_queries
                .read
                .iter()
                .filter_map(|text| directories.absolute_path(text))
                .map(|path| normalise(&path)),
        );
    }

    /// Returns `true` if the agent has read the file that it calls `path`.
    pub fn has_read(&self, path: &Path) -> bool {
        self.read_paths.contains(&normalise(path))
    }

    /// Returns `true` if `path` was created during the session.
    pub fn is_created_in_session(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok_and(|metadata| created_ns(&metadata) > self.baseline.started_ns)
    }

    /// Returns `true` if `path` is new, and a tool call has named it or a new directory above it.
    pub fn has_created(&self, path: &Path) -> bool {
        path.ancestors()
            .take_while(|ancestor| self.is_created_in_session(ancestor))
            .any(|ancestor| self.changed_paths.contains(ancestor))
    }

    /// Returns `true` if `file` is in the baseline under a path that it no longer has.
    pub fn was_moved(&self, file: &FileInfo) -> bool {
        let mut same_stamp =
            self.by_stamp.range((file.stamp, PathBuf::new())..).take_while(|entry| entry.0 == file.stamp);
        same_stamp.any(|(stamp, path)| FileInfo::from_path(path.clone()).is_none_or(|current| current.stamp != *stamp))
    }

    /// Returns `true` if an untracked file holds content that the session did not create.
    pub fn is_preexisting(&self, file: &FileInfo) -> bool {
        if self.is_replaced(file) {
            return false;
        }
        let predates_session = file.created_ns <= self.baseline.started_ns;
        predates_session || self.is_in_baseline(file) || self.is_written_while_idle(file)
    }

    /// Returns `true` if a changed file in the work tree `root` may have changes that the session did not make.
    pub fn has_preexisting_changes(&self, file: &FileInfo, root: &Path) -> bool {
        let is_covered_by_baseline = self.baseline.repositories.contains(root);
        if !is_covered_by_baseline && self.is_new_repository(root) {
            // The session created or cloned the repository, so treat its files like untracked ones.
            return self.is_preexisting(file);
        }
        if self.is_replaced(file) {
            // Any earlier changes are already gone.
            return false;
        }
        if !is_covered_by_baseline {
            // Nothing shows who made the changes, so assume that the user did.
            return true;
        }

        let predates_session = !self.is_modified_in_session(file);
        predates_session || self.is_in_baseline(file) || self.is_written_while_idle(file)
    }

    /// Returns `true` if the repository with the work tree `root` was created during the session.
    pub fn is_new_repository(&self, root: &Path) -> bool {
        // Only a real creation time counts, because Git modifies this directory all the time.
        let created = root.join(".git").metadata().and_then(|metadata| metadata.created());
        created.is_ok_and(|time| to_unix_ns(time) > self.baseline.started_ns)
    }

    fn is_modified_in_session(&self, file: &FileInfo) -> bool {
        file.stamp.modified_ns > self.baseline.started_ns
    }

    /// Returns `true` if `file` was written while no tool call was running. Paths that a call has named are
    /// exempt, because background jobs and formatters write to them after the call has ended.
    fn is_written_while_idle(&self, file: &FileInfo) -> bool {
        let written_ns = file.stamp.modified_ns;
        // Only the first period that ends after the write can contain it.
        let next = self.busy_periods.partition_point(|period| period.end <= written_ns);
        let is_between_calls = self.busy_periods.get(next).is_none_or(|period| written_ns < period.start);
        let is_covered_by_journal = self.journal_started_ns.is_some_and(|since_ns| written_ns > since_ns);
        is_covered_by_journal
            && is_between_calls
            && !self.changed_paths.contains(&file.path)
            && !self.has_created(&file.path)
    }

    fn is_in_baseline(&self, file: &FileInfo) -> bool {
        self.baseline.files.contains_key(&file.path) || self.was_moved(file)
    }

    /// Returns `true` if a tool call has replaced the whole content of `file`, and the user has not
    /// written to it since, as far as the baseline shows. A file of the user that was moved to this
    /// path does not count.
    fn is_replaced(&self, file: &FileInfo) -> bool {
        let baseline_ns = self.baseline.files.get(&file.path).map_or(0, |stamp| stamp.modified_ns);
        let is_replaced_after_baseline =
            self.replaced_paths.get(&file.path).is_some_and(|replaced_ns| *replaced_ns > baseline_ns);
        is_replaced_after_baseline && self.is_modified_in_session(file) && !self.was_moved(file)
    }
}
