//! What an analysis knows beside its action: a bundle's own knowledge, and the files that the
//! session has written before.

use std::fmt;
use std::sync::Arc;

pub use nethical_ledger::file_state::FileState;

use super::knowledge::Knowledge;

/// Work of a session that it may undo. It is remembered like a new directory: only once its call
/// has succeeded.
#[derive(Debug, Clone, Copy)]
pub enum SessionWork {
    /// It has changed the file.
    Edit,
    /// It has created the branch.
    Branch,
    /// It has added an entry to the stash.
    Stash,
    /// It has removed an entry from the stash, so the newest one may be the user's.
    Unstash,
}

impl SessionWork {
    /// The name under which this work on an object is remembered. No path is like it.
    pub fn key(self, object: &str) -> String {
        format!("\0{}{object}", self as u8)
    }
}

/// Remembers files from earlier actions of a session.
pub trait FileMemory: Send + Sync {
    /// State of the file with this path, as [`super::paths::PathInfo`] writes it.
    fn file(&self, path: &str) -> FileState;
}

/// The surroundings of an analysis. They are input, so they take no part in comparisons.
#[derive(Clone, Default)]
pub struct Environment {
    /// Entries of the bundle in force.
    pub knowledge: Option<Arc<Knowledge>>,
    /// Files of the session, if it has written any that matter.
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
