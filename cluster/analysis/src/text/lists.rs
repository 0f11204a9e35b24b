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

/// True if a pattern matches all of a text. `*` in the pattern stands for any text. Takes linear
/// time.
pub(crate) fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(mut left) = text.strip_prefix(first).and_then(|text| text.strip_suffix(last)) else { return false };
    middle.split('*').all(|part| left.find(part).map(|at| left = &left[at + part.len()..]).is_some())
}

/// Returns the [fuel](crate::fuel) for calling [`fits`] with a pattern on `texts` texts that have
/// `bytes` in total.
pub(crate) fn fits_cost(pattern: &str, texts: usize, bytes: usize) -> usize {
    let stars = pattern.bytes().filter(|byte| *byte == b'*').count();
    // Only a part between two stars is searched for in the whole text.
    let searched_bytes = if stars > 1 { bytes } else { 0 };
    texts * (1 + stars + pattern.len() / 16) + searched_bytes / 8
}
