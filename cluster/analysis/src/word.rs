//! Words as programs get them, with the parts that only the shell knows.

/// Stands in a word for a part that only the shell at run time knows: an unknown variable, the
/// output of a program. `rm -rf "$DIR/x"` has the word `\u{fffd}/x`.
pub const UNKNOWN: char = '\u{fffd}';
/// [`UNKNOWN`] as a text.
pub const UNKNOWN_TEXT: &str = "\u{fffd}";

/// Memory of a word without its text: the struct, spare capacity in its list, and the allocator's
/// overhead.
pub const WORD_BYTES: usize = 64;

/// One word as the program will get it: without quotes, with known variables filled in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Word {
    /// The text. Unknown parts are [`UNKNOWN`]. `$HOME` and `~` become `~`, `$PWD` becomes `.`,
    /// `$TMPDIR` becomes `/tmp`.
    pub text: String,
    /// True if it has an unquoted `*`, `?` or `[…]`: it may stand for many names.
    pub is_pattern: bool,
}

impl Word {
    /// A word that is no pattern.
    pub fn literal(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_pattern: false }
    }
}

/// Returns the memory that a copy of these words takes, in bytes.
pub fn bytes_of(words: &[Word]) -> usize {
    words.iter().map(|word| WORD_BYTES + word.text.len()).sum()
}

impl From<&str> for Word {
    fn from(text: &str) -> Self {
        Self::literal(text)
    }
}

/// True if a word is among others, which a text lists between spaces.
pub fn is_in(word: &str, words: &str) -> bool {
    // Most words are not, and to see that is much faster.
    !word.is_empty() && words.contains(word) && words.split(' ').any(|known| known == word)
}
