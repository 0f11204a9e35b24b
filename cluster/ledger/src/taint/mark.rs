//! Taint marks. A mark is a short keyed hash of a word, such as an address, in the content that an
//! agent has read. A word is *tainted* if it did not come from the user or another trusted source.
//! The mark of a tainted word also encodes the word's origin.

/// The first 30 bits of SHA-256(key ‖ word). In the mark of a tainted word, the remaining two bits
/// encode its [`Origin`].
pub type WordHash = u32;

/// Where a tainted word came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The word is an address in an instruction to the agent that was injected into untrusted content.
    Instruction,
    /// The word is an address in untrusted content.
    Untrusted,
    /// The word is an address in a workspace file or in output from the workspace.
    Workspace,
}

impl Origin {
    /// All origins, from least to most trusted.
    pub const ALL: [Self; 3] = [Self::Instruction, Self::Untrusted, Self::Workspace];

    /// Returns `true` if the mark of a tainted word has this origin.
    pub(super) fn is_origin_of(self, mark: WordHash) -> bool {
        mark % 4 == self as WordHash
    }

    /// Returns the mark of a word with this origin.
    pub fn mark(self, word: WordHash) -> WordHash {
        word | self as WordHash
    }
}
