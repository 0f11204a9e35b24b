//! Parses shell text into a tree. Knows what `sh`, `bash` and `zsh` have in common.
//!
//! Text that makes no sense is passed over, so that the commands behind it are still found. Every
//! byte is looked at a bounded number of times.

mod block;
mod word;

use super::tree::{Command, List, Part, Redirect, Step, Template};
use word::Mode;

/// Deepest nesting of blocks, brackets and quotes.
const DEPTH_MAX: usize = 24;
/// Bytes that the nodes of any tree may take.
const TREE_BYTES_BASE: usize = 1 << 20;
/// Further bytes of nodes for each byte of the text.
const TREE_BYTES_PER_BYTE: usize = 16;
/// Most bytes of nodes. The work budget of an action pays for 16,384 words at most, and this leaves
/// 160 bytes for each of them.
const TREE_BYTES_MAX: usize = 160 << 14;
/// Longest keyword, and the byte behind it.
const KEYWORD_BYTES: usize = 9;
/// Words that end a list of commands, because a block goes on or ends with them.
const ENDS: [&str; 8] = ["then", "do", "done", "fi", "elif", "else", "esac", "}"];
/// Redirections. A longer one precedes its own beginning.
const REDIRECTS: [&str; 12] = ["&>>", "&>", "<<<", "<<-", "<<", "<&", "<>", "<", ">>", ">&", ">|", ">"];

/// Parses a text. Also tells if all of it was understood, and if a part was left out
/// because it is nested too deeply or the tree is full.
pub fn parse(text: &str) -> (List<'_>, bool, bool) {
    let bytes_left = (TREE_BYTES_BASE + text.len().saturating_mul(TREE_BYTES_PER_BYTE)).min(TREE_BYTES_MAX);
    let mut parser = Parser { text, at: 0, depth: 0, bytes_left, here: None, is_whole: true, is_too_deep: false };
    let mut list = parser.list();
    while parser.at < text.len() {
        parser.skip();
        list.extend(parser.list());
    }
    (list, parser.is_whole, parser.is_too_deep)
}

struct Parser<'a> {
    text: &'a str,
    /// Byte offset of what is parsed next.
    at: usize,
    depth: usize,
    /// Bytes that further nodes may take.
    bytes_left: usize,
    /// The end of the last line with a here-document, and the end of that document.
    here: Option<(usize, usize)>,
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

    /// Takes `text` if it comes next.
    fn takes(&mut self, text: &str) -> bool {
        let looking_at = self.looking_at(text);
        self.at += if looking_at { text.len() } else { 0 };
        looking_at
    }

    fn expect(&mut self, text: &str) {
        self.is_whole &= self.takes(text);
    }

    /// The word ahead if it may be a keyword: short, and without quotes.
    fn keyword(&self) -> &'a str {
        let ahead = &self.text.as_bytes()[self.at..];
        let is_part = |byte: &&u8| matches!(byte, b'a'..=b'z' | b'{' | b'}' | b'!' | b'[' | b']');
        let length = ahead.iter().take(KEYWORD_BYTES).take_while(is_part).count();
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b";&|<>()".contains(byte);
        if ahead.get(length).is_none_or(is_end) { &self.text[self.at..self.at + length] } else { "" }
    }

    /// Takes `word` if it is the keyword ahead.
    fn eat_keyword(&mut self, word: &str) -> bool {
        self.keyword() == word && self.takes(word)
    }

    fn expect_keyword(&mut self, word: &str) {
        self.is_whole &= self.eat_keyword(word);
    }

    /// Passes over a word or a character that has no place here.
    fn skip(&mut self) {
        let character = self.text[self.at..].chars().next().map_or(1, char::len_utf8);
        self.at += self.keyword().len().max(character);
        self.is_whole = false;
    }

    /// Parses what is inside of something else. Gives up where that is too deep.
    fn inside<T: Default>(&mut self, parse: impl FnOnce(&mut Self) -> T) -> T {
        if self.depth == DEPTH_MAX {
            (self.is_whole, self.is_too_deep) = (false, true);
            return T::default();
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// Counts the bytes of nodes. Once the tree is full, gives up and goes to the end of the text,
    /// where every loop of the parser ends.
    fn charge(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        if self.bytes_left == 0 {
            (self.at, self.is_whole, self.is_too_deep) = (self.text.len(), false, true);
        }
    }

    /// Passes over blanks, continued lines and a comment.
    fn blanks(&mut self) {
        while let Some(byte) = self.peek() {
            match byte {
                b' ' | b'\t' | b'\r' => self.at += 1,
                b'\\' if self.looking_at("\\\n") => self.at += 2,
                b'#' => self.at += self.text[self.at..].find('\n').unwrap_or(self.text.len() - self.at),
                _ => return,
            }
        }
    }

    /// Passes over blanks and line breaks, and over the here-documents behind them.
    fn gap(&mut self) {
        self.blanks();
        while self.peek() == Some(b'\n') {
            self.at = self.here.filter(|(line_end, _)| *line_end == self.at).map_or(self.at + 1, |(_, end)| end);
            self.blanks();
        }
    }

    /// True where a list ends: at the end of the text, a closing bracket or a keyword.
    fn is_end(&self) -> bool {
        matches!(self.peek(), None | Some(b')'))
            || self.looking_at(";;")
            || self.looking_at(";&")
            || ENDS.contains(&self.keyword())
    }

    /// Parses commands up to the end of their list.
    fn list(&mut self) -> List<'a> {
        let mut list = Vec::new();
        let mut is_sure = true;
        loop {
            self.gap();
            let start = self.at;
            if self.is_end() {
                return list;
            }
            let commands = self.pipeline();
            let is_next_sure = !(self.takes("&&") || self.takes("||"));
            let is_background = is_next_sure && self.takes("&");
            let is_ended = !is_next_sure || is_background || self.is_end() || self.takes(";");
            self.is_whole &= is_ended || self.peek() == Some(b'\n');
            list.push(Step { commands, is_sure, is_background });
            is_sure = is_next_sure;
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

    /// Parses one command, and the blanks behind it.
    fn command(&mut self) -> Command<'a> {
        self.charge(size_of::<Step<'_>>() + size_of::<Command<'_>>());
        self.blanks();
        while matches!(self.keyword(), "!" | "time" | "coproc") {
            self.at += self.keyword().len();
            self.blanks();
            self.takes("-p ");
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
        if !matches!(self.peek()?, b'<' | b'>' | b'&' | b'0'..=b'9') {
            return None;
        }
        let ahead = &self.text[self.at..];
        let digits = ahead.bytes().take_while(u8::is_ascii_digit).count();
        let (descriptor, rest) = ahead.split_at(digits);
        let operator = REDIRECTS.into_iter().find(|operator| rest.starts_with(operator))?;
        if rest[operator.len()..].starts_with('(') {
            return None;
        }
        self.at += digits + operator.len();
        self.blanks();
        let target = match operator {
            "<<" | "<<-" => self.here_document(),
            _ => self.template(),
        };
        self.charge(size_of::<Redirect<'_>>());
        Some(Redirect { descriptor, operator, target })
    }
}

// Parses here-documents: texts behind a command's line that are its input.

impl<'a> Parser<'a> {
    /// Parses the document that the word ahead ends. It begins behind this line, or behind the
    /// line's previous document. Without its last line it goes on to the end of the text.
    fn here_document(&mut self) -> Template<'a> {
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
        self.bytes_left = inner.bytes_left;
        self.is_whole &= inner.is_whole;
        self.is_too_deep |= inner.is_too_deep;
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::super::tree::Body;
    use super::*;

    #[test]
    fn a_full_tree_ends_the_parse() {
        for piece in ["a;", "a|", "a ", "$(a)", "$a", "''", ">a", "{1..9}", "{,}", "if a;then b;fi;"] {
            let text = piece.repeat(300_000 / piece.len());
            let (list, is_whole, is_cut) = parse(&text);
            assert!(is_cut && !is_whole, "{piece}");
            let mut bytes = size_of_val(&list[..]);
            for command in list.iter().flat_map(|step| &step.commands) {
                bytes += size_of_val(command) + size_of_val(&command.redirects[..]);
                if let Body::Simple(words) = &command.body {
                    bytes += words.iter().map(|word| size_of_val(word) + size_of_val(&word.parts[..])).sum::<usize>();
                }
            }
            assert!(bytes <= TREE_BYTES_MAX + 1_024, "{piece}: {bytes}");
        }
    }

    #[test]
    fn long_scripts_and_documents_fit() {
        let script = "cp -r \"$FROM/file\" /srv/app/releases\n".repeat(3_000);
        let functions = "f() { cp -r a b; ls -l b; }\n".repeat(10_000);
        let document = format!("cat > a <<END\n{}END", "one line of a template with $NAME in it\n".repeat(8_000));
        for text in [script, functions, document] {
            let (_, is_whole, is_cut) = parse(&text);
            assert!(is_whole && !is_cut, "{}", &text[..30]);
        }
    }
}
