//! Parses here-documents: texts behind a command's line that are its input.

use super::super::tree::{Part, Template};
use super::Parser;
use super::word::Mode;

impl<'a> Parser<'a> {
    /// Parses the document that the word ahead ends. It begins behind this line, or behind the
    /// line's previous document. Without its last line it goes on to the end of the text.
    pub(super) fn here_document(&mut self) -> Template<'a> {
        let word = self.template().source;
        let (line_end, start) = self.here.filter(|(line_end, _)| *line_end >= self.at).unwrap_or_else(|| {
            let line_end = self.text[self.at..].find('\n').map_or(self.text.len(), |length| self.at + length);
            (line_end, (line_end + 1).min(self.text.len()))
        });
        let is_quote = |c: char| matches!(c, '\'' | '"' | '\\');
        let last = word.replace(is_quote, "");
        let (mut end, mut behind) = (start, self.text.len());
        for line in self.text[start..].split_inclusive('\n') {
            if line.trim_start_matches('\t').trim_end() == last {
                behind = end + line.len();
                break;
            }
            end += line.len();
        }
        self.here = Some((line_end, behind));
        let source = &self.text[start..end];
        let parts = match word.contains(is_quote) {
            true => vec![Part::Literal(source.into())],
            false => self.inside(|parser| parser.filled_in(start, end)),
        };
        Template { source, parts }
    }

    /// Parses a document in which variables and substitutions count.
    fn filled_in(&mut self, start: usize, end: usize) -> Vec<Part<'a>> {
        let mut inner = Parser { text: &self.text[..end], at: start, here: None, ..*self };
        let parts = inner.parts(Mode::Here);
        self.is_whole &= inner.is_whole;
        self.is_too_deep |= inner.is_too_deep;
        parts
    }
}
