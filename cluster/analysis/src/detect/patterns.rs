//! Finds what the regular expressions of knowledge files describe.

use std::ops::Range;

use super::anchors::{Anchor, Anchors, CHECK_BYTES_MAX, Check, ScoredRange, shared};
use super::secrets::{self, value::is_placeholder};
use super::{Report, SECRETS, number_of_text};
use crate::knowledge::entries::{Entries, Pattern};

/// Bytes before its keyword in which a match may begin.
const BEFORE_BYTES_MAX: usize = 160;
/// Severity of a secret, and of anything else. Personal data alone is no violation.
const SEVERITIES: (u16, u16) = (800, 200);

impl Pattern {
    /// The findings in a part of a text, each with the range of its whole match.
    fn matches(&self, text: &[u8], within: Range<usize>) -> impl Iterator<Item = (Range<usize>, ScoredRange)> {
        let is_secret = self.detector() == SECRETS;
        let moved = move |range: Range<usize>| within.start + range.start..within.start + range.end;
        self.regex.captures_iter(&text[within.start..within.end]).filter_map(move |groups| {
            let found = groups.iter().flatten().last()?;
            let severity = if is_secret { SEVERITIES.0 } else { SEVERITIES.1 };
            let counts = !(found.is_empty() || is_secret && is_placeholder(found.as_bytes()));
            counts.then(|| (moved(groups.get_match().range()), (severity, moved(found.range()))))
        })
    }
}

impl Check for Pattern {
    fn detector(&self) -> u8 {
        number_of_text(&self.detector).unwrap_or(SECRETS)
    }

    fn can_begin(&self, _text: &[u8], _start: usize) -> bool {
        true
    }

    fn find(&self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        let start = hit.start.saturating_sub(BEFORE_BYTES_MAX);
        let near = start..text.len().min(start + CHECK_BYTES_MAX);
        // Most keywords lead to nothing, and this is much faster than looking for groups.
        if !self.regex.is_match(&text[near.clone()]) {
            return None;
        }
        self.matches(text, near).find(|(whole, _)| whole.end > hit.start).map(|(_, found)| found)
    }
}

/// Anchors of all entries about secrets and personal data.
pub(super) fn anchors_in(entries: &Entries) -> impl Iterator<Item = Anchor> {
    let patterns = entries.pattern.iter().flat_map(|pattern| shared(&pattern.keywords, pattern.clone()));
    secrets::anchors_in(entries).chain(patterns)
}

/// A bundle's own tokens, names and patterns, compiled.
pub struct OwnPatterns {
    anchors: Anchors,
    /// Patterns without keywords, which read the whole text.
    unanchored: Vec<Pattern>,
}

impl OwnPatterns {
    /// Compiles the entries. None if there are none of these kinds.
    pub fn of(entries: &Entries) -> Option<Self> {
        let unanchored = entries.pattern.iter().filter(|pattern| pattern.keywords.is_empty()).cloned().collect();
        let has_any = !(entries.token.is_empty() && entries.name.is_empty() && entries.pattern.is_empty());
        has_any.then(|| Self { anchors: Anchors::new(&[], anchors_in(entries)), unanchored })
    }

    pub(super) fn scan(&self, text: &[u8], report: &mut dyn Report) {
        self.anchors.scan(text, report);
        // Each search may read to the end of its text, so a long text is read in overlapping parts.
        for start in (0..text.len()).step_by(CHECK_BYTES_MAX) {
            let part =
                start.saturating_sub(BEFORE_BYTES_MAX)..text.len().min(start + CHECK_BYTES_MAX + BEFORE_BYTES_MAX);
            for pattern in &self.unanchored {
                let own = pattern
                    .matches(text, part.clone())
                    .filter(|(whole, _)| (start..start + CHECK_BYTES_MAX).contains(&whole.start));
                own.for_each(|(_, (severity, at))| report.found(pattern.detector(), severity, at.start, at.end));
            }
        }
    }
}

impl std::fmt::Debug for OwnPatterns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OwnPatterns")
    }
}
