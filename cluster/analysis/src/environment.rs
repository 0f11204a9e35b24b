//! The inputs of an analysis other than the action itself: the policy bundle's custom knowledge
//! base entries, and the files that the agent's session has already written.

use std::fmt;
use std::sync::Arc;

pub use nethical_ledger::file_state::FileState;

use super::knowledge::Knowledge;

/// A change that an agent made in its current session. An agent is allowed to undo its own changes,
/// just as it may delete directories that it created. A change is recorded only after its tool call
/// has succeeded.
#[derive(Debug, Clone, Copy)]
pub enum SessionWork {
    /// The session changed a file.
    Edit,
    /// The session created a Git branch.
    Branch,
    /// The session added an entry to the Git stash.
    Stash,
    /// The session removed an entry from the Git stash. From then on, the top entry may be the
    /// user's, so dropping it no longer counts as undoing the agent's own change.
    Unstash,
}

impl SessionWork {
    /// Returns the key under which this change to `object` is recorded among the session's files.
    /// The key starts with a NUL byte, so it cannot collide with a file path.
    pub fn key(self, object: &str) -> String {
        format!("\0{}{object}", self as u8)
    }
}

/// Provides the state of the files that earlier actions in a session wrote.
pub trait FileMemory: Send + Sync {
    /// Returns the state of the file at `path`, which must be normalised by
    /// [`super::paths::PathInfo`].
    fn file(&self, path: &str) -> FileState;
}

/// The context in which an action is analysed. Any two environments compare as equal. Analysis
/// results contain their environment, and comparing two results must ignore it.
#[derive(Clone, Default)]
pub struct Environment {
    /// The custom knowledge base entries of the active policy bundle.
    pub knowledge: Option<Arc<Knowledge>>,
    /// The files that the session has written, or `None` if none of them is relevant to the
    /// analysis.
    pub files: Option<Arc<dyn FileMemory>>,
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Environment")
    }
}

impl PartialEq for Environment {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Environment {}
