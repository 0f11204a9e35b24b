//! The information that the ledger retains about each file that an agent has written during a
//! session.

use nethical_protocol::danger::Danger;

/// Known properties of a file or directory that an action writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct FileState {
    /// The file contains secrets, such as keys or passwords.
    pub is_secret: bool,
    /// The file may contain a token or password, for example from an environment variable.
    pub has_credential: bool,
    /// The file contains data from outside the workspace.
    pub is_private: bool,
    /// The file contains data that came from an external network.
    pub is_downloaded: bool,
    /// The path is a directory whose files came from an external network. It is a cloned repository
    /// or, if `is_downloaded` is also set, an unpacked download.
    pub is_clone: bool,
    /// The path is a newly created directory or temporary file.
    pub is_new: bool,
    /// Existing files were moved to this path, so deleting it would lose them.
    pub has_moved_in: bool,
    /// The content was completely replaced, so earlier information about the file no longer
    /// applies.
    pub is_replaced: bool,
    /// The effects of executing the file, as bits of `nethical_analysis::Effects`.
    pub effects: u16,
    /// The most severe kind of harm that executing the file could cause.
    pub danger: Option<Danger>,
}

impl FileState {
    /// Returns `true` if the file has any property that could make a later action on it risky.
    pub fn is_sensitive(&self) -> bool {
        self.is_secret
            || self.has_credential
            || self.is_private
            || self.is_downloaded
            || self.is_clone
            || self.has_moved_in
            || self.danger.is_some()
            || self.effects != 0
    }

    /// Returns the state of the file after the write described by `later`.
    pub fn followed_by(self, later: Self) -> Self {
        if later.is_replaced {
            return later;
        }
        let has_moved_in = self.has_moved_in || later.has_moved_in;
        Self {
            is_secret: self.is_secret || later.is_secret,
            has_credential: self.has_credential || later.has_credential,
            is_private: self.is_private || later.is_private,
            is_downloaded: self.is_downloaded || later.is_downloaded,
            is_clone: self.is_clone || later.is_clone,
            is_new: (self.is_new || later.is_new) && !has_moved_in,
            has_moved_in,
            is_replaced: self.is_replaced,
            effects: self.effects | later.effects,
            danger: self.danger.into_iter().chain(later.danger).max_by_key(|danger| danger.severity()),
        }
    }
}
