//! Marks: short keyed digests of words, with the origin of a tainted word.

/// The first 30 bits of SHA-256(key ‖ word). In the mark of a tainted word, the other two say its
/// origin.
pub type WordHash = u32;

/// Where a tainted word came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// It is any word of an order to an agent, in untrusted content.
    Order,
    /// It is an address in untrusted content.
    Untrusted,
    /// It is an address in a file or an output of the workspace.
    Workspace,
}

impl Origin {
    /// All origins, the least trusted first.
    pub const ALL: [Self; 3] = [Self::Order, Self::Untrusted, Self::Workspace];

    /// Returns the mark of a word with this origin.
    pub fn mark(self, word: WordHash) -> WordHash {
        word | self as WordHash
    }
}
