//! The home directory that a client reports for an action.
//!
//! The text of a path reveals only conventional home directories such as `/home/eve`, and not
//! `/data/eve` or `/home/CORP/eve`. A reported directory is protected in addition to the conventional
//! ones. The report is unverified, so it never adds a path to the exceptions of a policy.

use serde::Deserialize;

use super::{PathInfo, PathKind};

/// The field of an action's context that lists the absolute paths of the user's home directory.
pub const HOME_DIRECTORIES_FIELD: &str = "home_directories";
/// Maximum number of paths that are used: the value of `$HOME` and its real path.
const PATHS_MAX: usize = 2;
/// Maximum length of a path in bytes (`PATH_MAX` on Linux).
const PATH_BYTES_MAX: usize = 4_096;

#[derive(Deserialize)]
struct HomeContext {
    home_directories: Vec<String>,
}

/// The reported paths of the home directory, in normalised form.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HomeDirectories(Vec<PathInfo>);

impl HomeDirectories {
    /// Reads [`HOME_DIRECTORIES_FIELD`] from an action's context. Relative paths are ignored.
    pub(crate) fn from_context(context_json: &str) -> Self {
        if !context_json.contains(HOME_DIRECTORIES_FIELD) {
            return Self::default();
        }
        let Ok(HomeContext { home_directories }) = serde_json::from_str(context_json) else { return Self::default() };
        let valid = home_directories.iter().filter(|path| path.starts_with('/') && path.len() <= PATH_BYTES_MAX);
        Self(valid.take(PATHS_MAX).map(|path| PathInfo::classify(&path.as_str().into())).collect())
    }

    /// Returns all reported paths.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|home| home.path.as_str())
    }

    /// Returns the part of `path` after an unconventional home directory, such as `/.npmrc` for
    /// `/data/eve/.npmrc`. It is empty for the directory itself.
    ///
    /// Containers often set `$HOME` to `/`, `/tmp` or a workspace such as `/app`. These directories
    /// keep their classification, so they yield `None`.
    pub(crate) fn strip_unconventional<'p>(&self, path: &'p str) -> Option<&'p str> {
        self.0
            .iter()
            .filter(|home| {
                !matches!(home.kind, PathKind::Home | PathKind::System | PathKind::Temporary | PathKind::Workspace)
            })
            .filter_map(|home| path.strip_prefix(home.path.as_str()))
            .find(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}
