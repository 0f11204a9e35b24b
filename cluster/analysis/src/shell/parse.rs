//! Parses a shell script into a syntax tree. The parser supports the syntax that `sh`, `bash` and
//! `zsh` have in common.
//!
//! Invalid syntax is skipped so that the commands after it are still found. Whenever the parser
//! skips text or has to guess, it reports the analysis as incomplete. Each byte is examined a
//! bounded number of times.

mod block;
mod word;

use super::tree::{Command, List, Part, Redirect, Step, Template};
use crate::Footprint;
use word::Mode;

/// Maximum nesting depth of blocks, brackets and quotes.
const DEPTH_MAX: usize = 24;
/// Length in bytes of the longest keyword plus the byte after it.
const KEYWORD_BYTES: usize = 9;
/// Maximum number of bytes that are searched backwards in a line for an unclosed `[`.
const LINE_BYTES_MAX: usize = 256;
/// Keywords that end a command list because they continue or close a block.
const ENDS: [&str; 8] = ["then", "do", "done", "fi", "elif", "else", "esac", "}"];
/// Keywords that start a block.
const BLOCKS: [&str; 8] = ["{", "[[", "if", "while", "until", "for", "select", "case"];
/// The redirection operators. The first match is used, so `<<` must be listed before `<`, and so
/// on.
const REDIRECTS: [&str; 12] = ["&>>", "&>", "<<<", "<<-", "<<", "<&", "<>", "<", ">>", ">&", ">|", ">"];

/// Parses a script. The memory that the syntax tree uses is charged as fuel (the work budget of the
/// analysis). Syntax errors and exceeded limits are recorded in `found`.
pub fn parse<'a>(text: &'a str, found: &mut Footprint) -> List<'a> {
    let bytes_left = found.bytes_left();
    let mut parser = Parser {
        text,
        at: 0,
        depth: 0,
        bytes_left,
        here: None,
        is_here_pending: false,
        is_quoted: false,
        is_whole: true,
        is_too_deep: false,
    };
    let mut list = parser.list();
    while parser.at < text.len() {
        parser.skip();
        list.extend(parser.list());
    }

    found.charge_copy(bytes_left - parser.bytes_left);
    if parser.is_too_deep {
        found.too_deep(DEPTH_MAX);
    }
    if !parser.is_whole || parser.is_here_pending {
        found.incomplete("contains shell syntax that could not be parsed");
    }
    list
}

struct Parser<'a> {
    text: &'a str,
    /// Byte offset of the next input to parse.
    at: usize,
    depth: usize,
    /// Remaining memory budget for tree nodes, in bytes.
    bytes_left: usize,
    /// The offsets `(line_end, document_end)` of the most recent here-document. `line_end` is the
    /// end of the line that contains the `<<`.
    here: Option<(usize, usize)>,
    /// Whether the parser has seen a here-document's `<<` but has not reached the end of that line.
    /// The parser assumes that the document starts after the next line break. If that line break
    /// turns out to be inside quotes, the assumption was wrong. The flag then stays set, and the
    /// analysis is reported as incomplete.
    is_here_pending: bool,
    /// Whether the parser is inside double quotes or a here-document. In both places, the single
    /// quotes in `${x:-'…'}` are ordinary characters.
    is_quoted: bool,
    is_whole: bool,
    is_too_deep: bool,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn looking_at(&self, text: &str) -> bool {
        self.text.as_bytes()[self.at..].starts_with(text.as_bytes())
    }

    /// Consumes `text` if it comes next, and returns whether it did.
    fn takes(&mut self, text: &str) -> bool {
        let looking_at = self.looking_at(text);
        self.at += if looking_at { text.len() } else { 0 };
        looking_at
    }

    fn expect(&mut self, text: &str) {
        self.is_whole &= self.takes(text);
    }

    /// Returns the next word if it could be a keyword, meaning that it is short and unquoted.
    /// Otherwise returns an empty string.
    fn keyword(&self) -> &'a str {
        let ahead = &self.text.as_bytes()[self.at..];
        let is_part = |byte: &&u8| matches!(byte, b'a'..=b'z' | b'{' | b'}' | b'!' | b'[' | b']');
        let length = ahead.iter().take(KEYWORD_BYTES).take_while(is_part).count();
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b";&|<>()".contains(byte);
        if ahead.get(length).is_none_or(is_end) { &self.text[self.at..self.at + length] } else { "" }
    }

    /// Consumes the keyword `word` if it comes next, and returns whether it did.
    fn eat_keyword(&mut self, word: &str) -> bool {
        self.keyword() == word && self.takes(word)
    }

    fn expect_keyword(&mut self, word: &str) {
        self.is_whole &= self.eat_keyword(word);
    }

    /// Skips an unexpected keyword or character, and marks the parse as incomplete.
    fn skip(&mut self) {
        let character = self.text[self.at..].chars().next().map_or(1, char::len_utf8);
        self.at += self.keyword().len().max(character);
        self.is_whole = false;
    }

    /// Calls `parse` one nesting level deeper. At the depth limit, returns a default value and
    /// marks the parse as incomplete.
    fn inside<T: Default>(&mut self, parse: impl FnOnce(&mut Self) -> T) -> T {
        if self.depth == DEPTH_MAX {
            self.is_whole = false;
            self.is_too_deep = true;
            return T::default();
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Charges the memory of new nodes to the budget. When the budget is exhausted, the parser
    /// jumps to the end of the input, which terminates all of its loops.
    fn charge(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        if self.bytes_left == 0 {
            self.at = self.text.len();
        }
    }

    /// Skips blanks, line continuations and a comment.
    fn blanks(&mut self) {
        while let Some(byte) = self.peek() {
            match byte {
                b' ' | b'\t' | b'\r' => self.at += 1,
                b'\\' if self.looking_at("\\\n") => self.at += 2,
                // Bash treats a carriage return as an ordinary character, so a `#` after it does
                // not start a comment.
                b'#' if self.text[..self.at].ends_with('\r') => return,
                b'#' => self.at += self.text[self.at..].find('\n').unwrap_or(self.text.len() - self.at),
                _ => return,
            }
        }
    }

    /// Skips blanks, line breaks, and any here-documents that follow those line breaks.
    fn gap(&mut self) {
        self.blanks();
        while self.peek() == Some(b'\n') {
            let here = self.here.filter(|(line_end, _)| *line_end == self.at);
            self.is_here_pending &= here.is_none();
            self.at = here.map_or(self.at + 1, |(_, end)| end);
            self.blanks();
        }
    }

    /// Returns `true` if the current list ends here, at the end of the input, a closing
    /// parenthesis, a `case` terminator or a closing keyword.
    fn is_end(&self) -> bool {
        matches!(self.peek(), None | Some(b')'))
            || self.looking_at(";;")
            || self.looking_at(";&")
            || ENDS.contains(&self.keyword())
    }

    /// Parses commands until the end of the current list.
    fn list(&mut self) -> List<'a> {
        let mut list = Vec::new();
        let mut is_sure = true;
        let mut is_fallback = false;
        loop {
            self.gap();
            let start = self.at;
            if self.is_end() {
                return list;
            }
            let commands = self.pipeline();
            let is_next_fallback = self.looking_at("||");
            let is_next_sure = !(self.takes("&&") || self.takes("||"));
            let is_background = is_next_sure && self.takes("&");
            let is_ended = !is_next_sure || is_background || self.is_end() || self.takes(";");
            self.is_whole &= is_ended || self.peek() == Some(b'\n');
            list.push(Step { commands, is_sure, is_fallback, is_background });
            is_sure = is_next_sure;
            is_fallback = is_next_fallback;
            if self.at == start {
                self.skip();
            }
        }
    }

    fn pipeline(&mut self) -> Vec<Command<'a>> {
        let mut commands = vec![self.command()];
        while !self.looking_at("||") && self.takes("|") {
            self.takes("&");
            self.gap();
            commands.push(self.command());
        }
        commands
    }

    /// Parses one command and the blanks after it.
    fn command(&mut self) -> Command<'a> {
        self.charge(size_of::<Step<'_>>() + size_of::<Command<'_>>());
        self.blanks();
        while matches!(self.keyword(), "!" | "time" | "coproc") {
            let keyword = self.keyword();
            self.at += keyword.len();
            self.blanks();
            let start = self.at;
            let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
            self.at += self.text[start..].bytes().take_while(is_plain).count();
            let word = &self.text[start..self.at];
            self.blanks();
            // The word after `coproc` is a name only if a block follows, as in `coproc NAME { … }`.
            let is_name =
                keyword == "coproc" && !word.is_empty() && (self.looking_at("(") || BLOCKS.contains(&self.keyword()));
            match word {
                "-p" | "--" if keyword == "time" => drop(self.takes("-- ")),
                _ if is_name && !BLOCKS.contains(&word) => {}
                _ => self.at = start,
            }
            self.blanks();
        }
        let Some(body) = self.inside(Self::block) else { return self.simple() };
        let mut redirects = Vec::new();
        self.blanks();
        while let Some(redirect) = self.redirect() {
            redirects.push(redirect);
            self.blanks();
        }
        Command { body, redirects }
    }

    fn redirect(&mut self) -> Option<Redirect<'a>> {
        if !matches!(self.peek()?, b'<' | b'>' | b'&' | b'{' | b'0'..=b'9') {
            return None;
        }
        let ahead = &self.text[self.at..];
        // `{name}>file` lets the shell choose the descriptor.
        let name = ahead.bytes().skip(1).take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
        let digits = match ahead.starts_with('{') && ahead[1 + name..].starts_with('}') {
            true => name + 2,
            false => ahead.bytes().take_while(u8::is_ascii_digit).count(),
        };
        let (descriptor, rest) = ahead.split_at(digits);
        let operator = REDIRECTS.into_iter().find(|operator| rest.starts_with(operator))?;
        if rest[operator.len()..].starts_with('(') {
            return None;
        }
        self.at += digits + operator.len();
        self.blanks();
        let target = match operator {
            "<<" | "<<-" => self.here_document(operator == "<<-"),
            _ => self.template(),
        };
        self.charge(size_of::<Redirect<'_>>());
        Some(Redirect { descriptor, operator, target })
    }
}

// Parsing of here-documents, which supply a command's input on the lines after the command.

impl<'a> Parser<'a> {
    /// Parses a here-document whose delimiter is the next word.
    ///
    /// The document starts on the next line. If one line declares several here-documents, they
    /// follow each other in order. If the closing delimiter is missing, the document extends to the
    /// end of the input.
    fn here_document(&mut self, strips_tabs: bool) -> Template<'a> {
        // After an unclosed `[`, as in `a[1<<2]=x`, `<<` may be a shift operator, so the parse is
        // marked as incomplete.
        let line = self.text.as_bytes()[..self.at].iter().rev().take(LINE_BYTES_MAX);
        self.is_whole &= { line }.find(|byte| b"[]\n;&|'\"".contains(byte)) != Some(&b'[');
        let Template { source: word, parts } = self.template();
        let is_quoted = word.contains(['\'', '"', '\\']);
        let last = delimiter(&parts).unwrap_or_else(|| {
            self.is_whole = false;
            word.to_owned()
        });
        let (line_end, start) = self.here.filter(|(line_end, _)| *line_end >= self.at).unwrap_or_else(|| {
            let breaks = self.text[self.at..].match_indices('\n').map(|(length, _)| self.at + length);
            let line_end = { breaks }.find(|at| !self.text[..*at].ends_with('\\')).unwrap_or(self.text.len());
            self.is_whole &= !self.is_here_pending;
            // A trailing backslash continues a line, except in a comment. A `#` may or may not
            // start a comment, so mark the parse as incomplete if a continued line contains one.
            let line = &self.text[self.at..line_end];
            self.is_whole &= !(line.contains('#') && line.contains('\n'));
            (line_end, (line_end + 1).min(self.text.len()))
        });
        self.is_here_pending = line_end < self.text.len();
        let mut end = start;
        let mut behind = self.text.len();
        let mut is_continued = false;
        for line in self.text[start..].split_inclusive('\n') {
            let text = line.strip_suffix('\n').unwrap_or(line);
            let text = if strips_tabs { text.trim_start_matches('\t') } else { text };
            if !is_continued
                && text.strip_suffix('\r').filter(|_| self.text[..line_end].ends_with('\r')).unwrap_or(text) == last
            {
                behind = end + line.len();
                break;
            }
            // If the delimiter is unquoted, the shell joins continued lines before it compares them
            // with the delimiter. A delimiter that is split across two lines can therefore end the
            // document.
            is_continued = !is_quoted && text.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
            self.is_whole &= !(is_continued && last.starts_with(&text[..text.len() - 1]));
            end += line.len();
        }
        self.here = Some((line_end, behind));
        let source = &self.text[start..end];
        let parts = match is_quoted {
            true => vec![Part::Literal(source.into())],
            false => self.inside(|parser| parser.filled_in(start, end)),
        };
        Template { source, parts }
    }

    /// Parses the body of a here-document in which variables and substitutions are expanded.
    fn filled_in(&mut self, start: usize, end: usize) -> Vec<Part<'a>> {
        let mut inner =
            Parser { text: &self.text[..end], at: start, here: None, is_here_pending: false, is_quoted: true, ..*self };
        let parts = inner.parts(Mode::Here);
        self.bytes_left = inner.bytes_left;
        self.is_whole &= inner.is_whole && !inner.is_here_pending;
        self.is_too_deep |= inner.is_too_deep;
        parts
    }
}

/// Returns the delimiter of a here-document with its quotes removed. Returns `None` if the
/// delimiter contains expansion syntax such as `$x`, because the parser cannot predict which text
/// the shell would then use as the delimiter.
fn delimiter(parts: &[Part<'_>]) -> Option<String> {
    let text = |part: &Part<'_>| match part {
        Part::Plain(text) => Some((*text).to_owned()),
        Part::Literal(text) => Some(text.to_string()),
        Part::Quoted(parts) => delimiter(parts),
        _ => None,
    };
    parts.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tree::Body;
    use super::*;
    use crate::fuel::Fuel;

    #[test]
    fn the_tree_size_is_bounded_by_the_fuel() {
        for piece in ["a;", "a|", "a ", "$(a)", "$a", "''", ">a", "{1..9}", "{,}", "if a;then b;fi;"] {
            let text = piece.repeat(300_000 / piece.len());
            let mut found = Footprint::with_fuel(Fuel::new(100_000));
            let bytes_max = found.bytes_left();
            let list = parse(&text, &mut found);
            assert!(found.is_too_complex(), "{piece}");
            let mut bytes = size_of_val(&list[..]);
            for command in list.iter().flat_map(|step| &step.commands) {
                bytes += size_of_val(command) + size_of_val(&command.redirects[..]);
                if let Body::Simple(words) = &command.body {
                    bytes += words.iter().map(|word| size_of_val(word) + size_of_val(&word.parts[..])).sum::<usize>();
                }
            }
            assert!(bytes <= bytes_max + 1_024, "{piece}: {bytes}");
        }
    }

    #[test]
    fn long_scripts_and_here_documents_are_within_the_limits() {
        let script = "cp -r \"$FROM/file\" /srv/app/releases\n".repeat(3_000);
        let functions = "f() { cp -r a b; ls -l b; }\n".repeat(10_000);
        let document = format!("cat > a <<END\n{}END", "one line of a template with $NAME in it\n".repeat(8_000));
        for text in [script, functions, document] {
            let mut found = Footprint::default();
            parse(&text, &mut found);
            assert!(found.findings.is_empty(), "{}", &text[..30]);
        }
    }
}
