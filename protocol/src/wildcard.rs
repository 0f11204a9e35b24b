//! Wildcard patterns, in which `*` matches any text and every other character is literal.
//!
//! This syntax is used in the settings of API keys and token issuers, in the rules that assign
//! agents to homes, and in the knowledge base files that describe programs and tools.

/// Returns true if `pattern` matches the whole of `text`. Takes linear time and does not allocate.
#[inline]
pub fn matches(pattern: &str, text: &str) -> bool {
    // Patterns are short, so a loop over the bytes is faster than setting up a string searcher.
    let is_wildcard = |byte: u8| byte == b'*';
    let Some(first) = pattern.bytes().position(is_wildcard) else { return pattern == text };
    let last = pattern.bytes().rposition(is_wildcard).unwrap_or(first);
    let prefix = &pattern[..first];
    let suffix = &pattern[last + 1..];
    let Some(mut text) = text.strip_prefix(prefix).and_then(|text| text.strip_suffix(suffix)) else { return false };

    // Match each literal part between two `*` as early as possible. That leaves the most text for
    // later parts, so there is no need to backtrack.
    for part in pattern[first..last].split('*').filter(|part| !part.is_empty()) {
        // `contains` rules out most texts much faster than `find`.
        if !text.contains(part) {
            return false;
        }
        let Some(start) = text.find(part) else { return false };
        text = &text[start + part.len()..];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reference implementation that backtracks and takes exponential time.
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some((b'*', rest)) => (0..=text.len()).any(|skipped| model(rest, &text[skipped..])),
            Some((byte, rest)) => text.first() == Some(byte) && model(rest, &text[1..]),
        }
    }

    /// Returns all strings of up to five characters from an alphabet.
    fn strings(alphabet: &str) -> Vec<String> {
        let mut all = vec![String::new()];
        let mut next = 0;
        while all[next].len() < 5 {
            let prefix = all[next].clone();
            all.extend(alphabet.chars().map(|character| format!("{prefix}{character}")));
            next += 1;
        }
        all
    }

    #[test]
    fn agrees_with_a_backtracking_matcher() {
        let texts = strings("ab");
        for pattern in strings("ab*") {
            for text in &texts {
                assert_eq!(matches(&pattern, text), model(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
            }
        }
    }

    #[test]
    fn other_shell_metacharacters_are_literal() {
        assert!(matches("a?[b]*", "a?[b]c"));
        assert!(!matches("a?", "ab"));
        assert!(!matches("[ab]", "a"));
    }
}
