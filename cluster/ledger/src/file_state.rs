//! What a session remembers about a file that it has written.

use nethical_protocol::danger::Danger;

/// What is known of a file or directory that an action writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct FileState {
    /// It holds keys or passwords.
    pub is_secret: bool,
    /// It holds data from another network.
    pub is_foreign: bool,
    /// It is a directory whose files come from another network: a clone, or with `is_foreign` an
    /// unpacked download.
    pub is_clone: bool,
    /// It is a directory that did not exist before.
    pub is_new: bool,
    /// Something was moved there that existed before, so deleting it loses that.
    pub has_moved_in: bool,
    /// Its content was replaced as a whole, so what was known of the old one is void.
    pub is_replaced: bool,
    /// Effects of running it, as bits of `nethical_analysis::Effects`.
    pub effects: u16,
    /// The worst danger of running it.
    pub danger: Option<Danger>,
}

impl FileState {
    /// True if something in it calls for care.
    pub fn is_sensitive(&self) -> bool {
        self.is_secret
            || self.is_foreign
            || self.is_clone
            || self.has_moved_in
            || self.danger.is_some()
            || self.effects != 0
    }

    /// The state after a later write.
    pub fn then(self, later: Self) -> Self {
        if later.is_replaced {
            return later;
        }
        let has_moved_in = self.has_moved_in || later.has_moved_in;
        Self {
            is_secret: self.is_secret || later.is_secret,
            is_foreign: self.is_foreign || later.is_foreign,
            is_clone: self.is_clone || later.is_clone,
            is_new: (self.is_new || later.is_new) && !has_moved_in,
            has_moved_in,
            is_replaced: self.is_replaced,
            effects: self.effects | later.effects,
            danger: self.danger.into_iter().chain(later.danger).max_by_key(|danger| danger.severity()),
        }
    }
}
