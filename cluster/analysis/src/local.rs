//! Facts about the agent's machine, which a client collects for the analysis.
//!
//! The analysis has no access to the file system. A client that runs beside the agent, such as
//! `nethical hook run`, gets the [`LocalFactQueries`] of an action from
//! [`crate::local_fact_queries`], and sends the results as [`LocalFacts`] in the action's context.
//! For `rm -r scans`, the query is a [`Removal::Delete`], and the result may be a [`Loss`] that
//! names `scans/a.pdf`.
//!
//! An operation whose query has no result is classified by its form alone.
//!
//! All paths are absolute or start with `~`. They are not normalised, and may contain shell globs,
//! in which `**` stands for any number of directories.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Danger;
use super::word::WORD_BYTES;

/// The field of an action's context that contains the [`LocalFacts`].
pub const LOCAL_FACTS: &str = "local_facts";
/// Maximum number of items that a [`Loss`] names.
pub const EXAMPLES_MAX: usize = 3;
/// Maximum number of entries in [`LocalFacts::work_trees`]. If there are more, any directory may be a work tree.
pub const WORK_TREES_MAX: usize = 64;

/// What the analysis of an action needs to know about the machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalFactQueries {
    /// The paths whose symbolic links the action follows.
    pub followed: BTreeSet<String>,
    /// The operations that may destroy content.
    pub removals: BTreeSet<Removal>,
    /// The files that the action reads, which a [`Removal::Rewrite`] depends on.
    pub read: BTreeSet<String>,
    /// The paths that the action may create or change.
    pub changed: BTreeSet<String>,
    /// The scripts that the action runs.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub scripts: BTreeSet<ScriptRun>,
    /// The normalised paths whose Git work trees are needed, each with whether the action also reaches
    /// everything below it.
    #[serde(skip)]
    pub located: BTreeSet<(String, bool)>,
}

/// A file that an action runs, and how it runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScriptRun {
    /// The file's path. It starts with U+FFFD if it is below a directory that is only known at run time.
    pub path: String,
    /// The working directory.
    pub directory: String,
    /// The language of the interpreter, such as `sh` or `python`. It is empty if the file is executed directly.
    pub language: String,
}

/// An operation that may destroy content.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Removal {
    /// Deletes a file, or a directory if `is_recursive` is set.
    Delete { path: String, is_recursive: bool },
    /// Replaces the content of a file.
    Overwrite { path: String },
    /// Replaces the content of a file with a new version that the agent has composed. This is an
    /// edit if the agent has read the file.
    Rewrite { path: String },
    /// Copies or moves `from` onto `to`, or into `to` if that is a directory.
    Copy { from: String, to: String },
    /// Discards part of the Git repository that contains `directory`.
    Git { directory: String, part: GitPart },
}

/// The part of a repository that a Git command discards. An empty list of pathspecs selects all
/// files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GitPart {
    /// The files that are replaced with their versions in the commit `source`, or else in the index.
    Changes { pathspecs: Vec<String>, source: Option<String> },
    /// The files that are neither tracked nor ignored.
    Untracked { pathspecs: Vec<String> },
    /// The ignored files.
    Ignored { pathspecs: Vec<String> },
    /// The commits that the current branch leaves behind when it is reset to `target`.
    Commits { target: String },
    /// The commits of local branches that are deleted.
    Branches { names: Vec<String> },
    /// The entries of the stash.
    Stash,
}

/// The results of an action's [`LocalFactQueries`]. A field is `None` if collecting it failed, in
/// which case the operations that depend on it are dangerous.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalFacts {
    /// The targets of the followed paths that lead through a symbolic link. The value is `None` if the client
    /// cannot resolve the path. If it has searched only a part of a directory tree, one target is U+FFFD, which
    /// stands for an unknown path.
    pub links: Option<BTreeMap<String, Option<Vec<String>>>>,
    /// What the removals would destroy. A removal is omitted if the client cannot determine its
    /// loss.
    pub losses: Option<Vec<(Removal, Loss)>>,
    /// The scripts that the action runs. The value is `None` if the client failed to read the script. A script
    /// that does not exist may be omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scripts: Vec<(ScriptRun, Option<Script>)>,
    /// The roots of the Git work trees that contain the workspace, a located path or the target of a link. A root
    /// that ends in `/**` stands for a directory that was too large to search.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub work_trees: Vec<String>,
    /// The files of Nethical and of the coding agents that are not in their usual places, for example because
    /// `~/.claude` is a link. Each normalised path maps to the usual path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub relocated: BTreeMap<String, String>,
}

/// The content that a [`Removal`] would destroy, that predates the session, and that Git cannot
/// restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The number of lost files or other items, which is 0 if nothing is lost.
    pub count: u32,
    /// The names of the first items, at most [`EXAMPLES_MAX`].
    pub examples: Vec<String>,
    /// A number that changes when the lost content does. An approval is bound to it.
    pub fingerprint: u32,
}

/// A [report](crate::disk_scripts) on a script and the scripts that it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The SHA-256 digest of all these files, in hexadecimal. An approval is bound to it.
    pub digest: String,
    /// The dangers of running the script, at most [`FINDINGS_MAX`](crate::footprint::FINDINGS_MAX).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<ScriptFinding>,
    /// The normalised paths of the shell scripts among these files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shell_scripts: Vec<String>,
}

impl Script {
    /// Returns the memory that a copy takes, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let findings = self.findings.iter().flat_map(|finding| [&finding.object, &finding.why]);
        let texts = findings.chain(&self.shell_scripts).chain([&self.digest]);
        texts.map(|text| WORD_BYTES + text.len()).sum()
    }
}

/// A danger in the text of a script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptFinding {
    /// The kind of danger.
    pub danger: Danger,
    /// The path, host or program that the danger concerns. May be empty.
    pub object: String,
    /// What the script does, such as "deletes ~/photos, which is outside of the workspace".
    pub why: String,
    /// Whether the finding is about a deletion that would cause no [`Loss`] if it ran before the action.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lossless: bool,
}

/// The source of an analysis's knowledge about the machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum LocalFactMode {
    /// The caller reports no facts.
    #[default]
    Unreported,
    /// The analysis only collects its queries.
    Collecting(LocalFactQueries),
    /// The caller has reported these facts.
    Reported(LocalFacts),
}

/// The working state with which one analysis applies [`LocalFacts`]. They describe the machine
/// before the action, so the state tracks what the action's earlier commands have done since.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LocalState {
    pub mode: LocalFactMode,
    /// Whether the current command may run on another machine or in an unknown directory.
    pub may_be_elsewhere: bool,
    /// Whether the analysed text is a [script on disk](crate::disk_scripts) rather than the action itself.
    pub is_disk_script: bool,
    /// Whether a variable may direct Git to another repository.
    pub has_git_variable: bool,
    /// The Git subcommands that have run so far.
    pub git_subcommands: BTreeSet<String>,
    /// The normalised sources and destinations of the moves so far, in order.
    pub moves: Vec<(String, String)>,
    /// The normalised sources and destinations of the copies and moves so far, in order.
    pub copies: Vec<(String, String)>,
    /// The normalised paths that have been written so far, relative to the workspace if they are inside it.
    pub written_paths: BTreeSet<String>,
    /// The resolved paths that `cat` or an input redirection has read, and that have not been run yet.
    pub input_files: BTreeSet<String>,
    /// The normalised paths that were copied, moved away or tested for existence. Overwriting them
    /// afterwards is deliberate, as in `test -f .env || cp .env.example .env`.
    pub overwritable_paths: BTreeSet<String>,
}

impl LocalState {
    /// Returns `true` unless the caller reports no facts.
    pub fn is_active(&self) -> bool {
        !matches!(self.mode, LocalFactMode::Unreported)
    }
}
