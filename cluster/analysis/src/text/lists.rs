//! Compares a text with a short list of known ones.

/// True if the text begins with one of these.
pub(crate) fn starts_with_any(text: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| text.starts_with(prefix))
}

/// True if the text ends with one of these.
pub(crate) fn ends_with_any(text: &str, suffixes: &[&str]) -> bool {
    suffixes.iter().any(|suffix| text.ends_with(suffix))
}

/// True if the text contains one of these.
pub fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// True if the word is one of these, ignoring ASCII case.
pub(crate) fn is_one_of(word: impl AsRef<[u8]>, words: &[&str]) -> bool {
    words.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(word.as_ref()))
}
