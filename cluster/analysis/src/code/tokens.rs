//! Tokenizes source code into names, numbers, string literals and symbols. Comments are dropped, so
//! that only executable code remains.

use crate::Footprint;
use crate::word::UNKNOWN;

/// The kind of a string literal, which determines how its content is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quote {
    /// A raw string without escape sequences, such as `r'\n'`.
    Raw,
    /// A string with escape sequences, such as `'\n'`.
    Plain,
    /// A string with escape sequences and interpolated code, such as `f'{x}'` or `` `${x}` ``.
    Template,
    /// A string that is run as a shell command, such as `` `ls` `` in Ruby, Perl and PHP.
    Command,
}

/// All variants of [`Quote`], in declaration order.
const QUOTES: [Quote; 4] = [Quote::Raw, Quote::Plain, Quote::Template, Quote::Command];

/// A token of source code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Token<'a> {
    Name(&'a str),
    Number(&'a str),
    Text(&'a str, Quote),
    /// An operator or punctuation symbol. `->`, `::` and `?.` are normalised to `.`, comparisons to
    /// `~`, and `:=` to `=`.
    Sign(char),
    /// The end of a statement.
    End,
}

/// Number of bits in a packed token that store its length or its symbol. The remaining bits store
/// its kind.
const VALUE_BITS: u32 = 28;

/// A token list that is packed into eight bytes per token: an offset into the code, followed by a
/// kind and a value. These fields cannot overflow, because the analysis does not have enough fuel
/// for such long code.
pub struct Tokens<'a> {
    code: &'a str,
    packed: Vec<(u32, u32)>,
}

impl<'a> Tokens<'a> {
    pub fn count(&self) -> usize {
        self.packed.len()
    }

    #[inline(always)]
    pub fn get(&self, at: usize) -> Option<Token<'a>> {
        let (start, tagged) = *self.packed.get(at)?;
        let code = self.code;
        let value = tagged & ((1 << VALUE_BITS) - 1);
        let text = move || code.get(start as usize..start as usize + value as usize).unwrap_or_default();
        Some(match tagged >> VALUE_BITS {
            0 => Token::Name(text()),
            1 => Token::Number(text()),
            kind @ 2..=5 => Token::Text(text(), QUOTES[kind as usize - 2]),
            6 => Token::Sign(char::from_u32(value)?),
            _ => Token::End,
        })
    }

    /// Returns an iterator over the tokens from index `start` onwards.
    pub fn starting_at(&self, start: usize) -> impl Iterator<Item = Token<'a>> {
        (start..self.count()).filter_map(move |at| self.get(at))
    }

    fn last(&self) -> Option<Token<'a>> {
        self.get(self.count().checked_sub(1)?)
    }

    /// Appends a token. Its text must be a slice of `self.code`.
    fn push(&mut self, token: Token<'a>) {
        let base = self.code.as_ptr() as usize;
        let span = |text: &str| ((text.as_ptr() as usize - base) as u32, text.len() as u32);
        let (kind, (start, value)): (u32, (u32, u32)) = match token {
            Token::Name(text) => (0, span(text)),
            Token::Number(text) => (1, span(text)),
            Token::Text(text, quote) => (2 + quote as u32, span(text)),
            Token::Sign(sign) => (6, (0, u32::from(sign))),
            Token::End => (7, (0, 0)),
        };
        self.packed.push((start, (kind << VALUE_BITS) | value));
    }
}

/// Multi-character operators, each with the single character that it is normalised to.
const SIGNS: [(&str, char); 14] = [
    ("===", '~'),
    ("!==", '~'),
    ("...", ','),
    ("->", '.'),
    ("::", '.'),
    ("?.", '.'),
    ("==", '~'),
    ("!=", '~'),
    ("<=", '~'),
    (">=", '~'),
    ("=~", '~'),
    ("=>", '~'),
    (":=", '='),
    ("..", ','),
];

/// What the tokenizer assumes about text outside of strings that is only known at run time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expansion {
    /// The text is a value. Its token is the sign [`UNKNOWN`].
    Value,
    /// The text is empty, and has no token.
    Empty,
}

/// The state of the tokenizer, including the remaining code and the tokens so far.
struct Scanner<'a> {
    language: &'a str,
    expansion: Expansion,
    rest: &'a str,
    tokens: Tokens<'a>,
    /// Number of unclosed parentheses and square brackets. A line break inside them does not end
    /// the statement.
    open: usize,
    /// Number of bytes of code that follow the current line, including its line break. Cached by
    /// `line_length`, and outdated once it exceeds the length of `rest`.
    behind_line: usize,
    /// Number of bytes read by failed searches for a closing delimiter. The tokenizer has to read
    /// these bytes again, so they cost extra fuel.
    rescanned: usize,
}

/// Tokenizes `code` in the given language.
pub fn of<'a>(code: &'a str, language: &'a str, expansion: Expansion, found: &mut Footprint) -> Tokens<'a> {
    // Every token covers at least one byte of code, so the vector never needs to grow.
    let tokens = Tokens { code, packed: Vec::with_capacity(code.len()) };
    let mut scanner =
        Scanner { language, expansion, rest: code, tokens, open: 0, behind_line: usize::MAX, rescanned: 0 };
    while let Some(letter) = scanner.rest.chars().next() {
        scanner.step(letter);
        if scanner.rescanned > 0 && !found.charge_fuel(std::mem::take(&mut scanner.rescanned)) {
            break;
        }
    }
    scanner.tokens
}

impl<'a> Scanner<'a> {
    /// Consumes and returns the next `bytes` bytes.
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    /// Consumes and returns characters for as long as they satisfy `belongs`.
    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|letter| !belongs(letter)).unwrap_or(self.rest.len());
        self.take(end)
    }

    /// Returns the number of bytes up to the end of the line. The position is cached, so each line
    /// is searched only once.
    fn line_length(&mut self) -> usize {
        if self.behind_line > self.rest.len() {
            self.behind_line = self.rest.find('\n').map_or(0, |end| self.rest.len() - end);
        }
        self.rest.len() - self.behind_line
    }

    fn is(&self, languages: &[&str]) -> bool {
        languages.contains(&self.language)
    }

    fn step(&mut self, letter: char) {
        let is_script = self.language == "javascript";
        let is_name = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == '$' && is_script;
        if let Some(end) = self.comment() {
            self.take(end);
        } else if letter == '\n' || letter == ';' {
            self.take(1);
            if self.open == 0 || letter == ';' {
                self.tokens.push(Token::End);
            }
        } else if letter == UNKNOWN && self.expansion == Expansion::Empty {
            self.take(letter.len_utf8());
        } else if letter.is_whitespace() {
            self.take(self.rest.bytes().take_while(|byte| *byte == b' ').count().max(letter.len_utf8()));
        } else if matches!(letter, '"' | '\'' | '`') {
            self.text(letter);
        } else if letter == '/' && self.starts_pattern() {
            let line = self.line_length();
            let end = end_of_text(&self.rest[1..line], "/");
            self.rescanned += if end.is_none() { line } else { 0 };
            self.take(end.map_or(1, |end| end + 2));
        } else if letter.is_ascii_digit() {
            let number = self.take_while(|letter| letter.is_alphanumeric() || letter == '.' || letter == '_');
            self.tokens.push(Token::Number(number));
        } else if is_name(letter) {
            let name = self.take_while(is_name);
            if !self.delimited(name) {
                self.tokens.push(Token::Name(name));
            }
        } else {
            self.sign(letter);
        }
    }

    /// Returns the length of the comment that starts at the current position, if there is one.
    fn comment(&self) -> Option<usize> {
        let line = || Some(self.rest.find('\n').unwrap_or(self.rest.len()));
        let is_slashed = || self.is(&["javascript", "java", "php", "go"]);
        match self.rest.as_bytes() {
            [b'#', b'!', ..] => line(),
            [b'#', ..] if !self.is(&["javascript", "java", "go", "lua", "applescript"]) => line(),
            [b'/', b'/', ..] if is_slashed() => line(),
            [b'-', b'-', ..] if self.is(&["lua", "applescript"]) => line(),
            [b'/', b'*', ..] if is_slashed() => Some(self.rest.find("*/").map_or(self.rest.len(), |end| end + 2)),
            _ => None,
        }
    }

    /// Returns `true` if a slash at the current position starts a regular expression instead of a
    /// division.
    fn starts_pattern(&self) -> bool {
        let is_value = match self.tokens.last() {
            Some(Token::Name(name)) => name != "return",
            Some(Token::Number(_) | Token::Text(..) | Token::Sign(')' | ']' | '}')) => true,
            // In Perl, the slash usually belongs to a substitution such as `s/$OLD/new/`, whose text is not code.
            Some(Token::Sign(UNKNOWN)) => self.language != "perl",
            _ => false,
        };
        !is_value && self.is(&["javascript", "ruby", "perl", "awk"])
    }

    fn text(&mut self, mark: char) {
        let prefix = match self.tokens.last() {
            // In Python, a prefix directly before a string determines its kind, as in `f'…'`.
            Some(Token::Name(name)) if self.language == "python" && name.len() < 3 && self.touches(name) => name,
            _ => "",
        };
        let is_prefix = !prefix.is_empty() && prefix.chars().all(|letter| "rRbBfFuU".contains(letter));
        if is_prefix {
            self.tokens.packed.pop();
        }
        let rest = self.rest;
        let triple = ["\"\"\"", "'''"].into_iter().find(|triple| rest.starts_with(triple));
        let end_mark = triple.filter(|_| self.is(&["python", "java"])).unwrap_or(&rest[..1]);
        self.take(end_mark.len());
        // An unterminated string ends at the end of its line, so that a stray apostrophe cannot
        // hide the code after it.
        let spans_lines = end_mark.len() > 1 || mark == '`' || !self.is(&["python", "javascript", "java", "go"]);
        let line = self.line_length();
        let searched = if spans_lines { self.rest } else { &self.rest[..line] };
        let end = end_of_text(searched, end_mark);
        self.rescanned += if end.is_none() { searched.len() - line } else { 0 };
        let text = self.take(end.unwrap_or(line));
        if self.rest.starts_with(end_mark) {
            self.take(end_mark.len());
        }
        let quote = match mark {
            _ if is_prefix && prefix.contains(['f', 'F']) => Quote::Template,
            _ if is_prefix && prefix.contains(['r', 'R']) => Quote::Raw,
            '`' if self.is(&["ruby", "perl", "php"]) => Quote::Command,
            '`' if self.language == "javascript" => Quote::Template,
            '"' if self.is(&["ruby", "perl", "php"]) => Quote::Template,
            _ => Quote::Plain,
        };
        self.tokens.push(Token::Text(text, quote));
    }

    /// Returns `true` if `name` ends exactly at the current position.
    fn touches(&self, name: &str) -> bool {
        name.as_ptr() as usize + name.len() == self.rest.as_ptr() as usize
    }

    /// Parses a Perl or Ruby quoting operator, such as `qx(ls)`, `q(x)` or `%x(ls)`. Returns
    /// `false` if `name` does not start one.
    fn delimited(&mut self, name: &str) -> bool {
        let is_ruby = self.language == "ruby" && self.tokens.last() == Some(Token::Sign('%'));
        let quote = match name {
            "qx" if self.language == "perl" => Quote::Command,
            "x" if is_ruby => Quote::Command,
            "q" | "qq" | "qw" if self.language == "perl" => Quote::Plain,
            "q" | "Q" | "w" if is_ruby => Quote::Plain,
            _ => return false,
        };
        let end_mark = match self.rest.chars().next() {
            Some('(') => ")",
            Some('{') => "}",
            Some('[') => "]",
            Some('/') => "/",
            Some('|') => "|",
            _ => return false,
        };
        self.take(1);
        let end = end_of_text(self.rest, end_mark).unwrap_or(self.rest.len());
        let text = self.take(end);
        self.take(end_mark.len().min(self.rest.len()));
        self.tokens.push(Token::Text(text, quote));
        true
    }

    fn sign(&mut self, letter: char) {
        let may_be_long = matches!(self.rest.as_bytes(), [_, b'=' | b'.' | b'>' | b':' | b'~', ..]);
        let long = may_be_long.then(|| SIGNS.iter().find(|(sign, _)| self.rest.starts_with(sign))).flatten();
        let (length, sign) = long.map_or((letter.len_utf8(), letter), |(sign, meant)| (sign.len(), *meant));
        self.take(length);
        match sign {
            '(' | '[' => self.open += 1,
            ')' | ']' => self.open = self.open.saturating_sub(1),
            _ => {}
        }
        self.tokens.push(Token::Sign(sign));
    }
}

/// Returns the offset of the delimiter `mark` that closes a string. A backslash escapes the
/// character after it.
fn end_of_text(text: &str, mark: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let first = *mark.as_bytes().first()?;
    let mut at = 0;
    loop {
        at += memchr::memchr2(first, b'\\', bytes.get(at..)?)?;
        match bytes[at] {
            b'\\' => at += 2,
            _ if bytes[at..].starts_with(mark.as_bytes()) => return Some(at),
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of<'a>(code: &'a str, language: &'a str) -> Tokens<'a> {
        super::of(code, language, Expansion::Value, &mut Footprint::default())
    }

    #[test]
    fn comments_and_regular_expressions_are_skipped() {
        let names = |code, language| -> Vec<&str> {
            let name = |token| if let Token::Name(name) = token { Some(name) } else { None };
            of(code, language).starting_at(0).filter_map(name).collect()
        };
        assert_eq!(names("a # b\nc", "python"), ["a", "c"]);
        assert_eq!(names("a // b\n/* c\n */ d", "javascript"), ["a", "d"]);
        assert_eq!(names("a = /b'/; c / d", "javascript"), ["a", "c", "d"]);
        assert_eq!(names("it's a\nb", "python"), ["it", "b"]);
    }

    #[test]
    fn tokens_take_at_most_eight_bytes_per_byte_of_code() {
        let code = "a(1);".repeat(60_000);
        let tokens = of(&code, "python");
        assert!(tokens.packed.capacity() * size_of_val(&tokens.packed[0]) <= 8 * code.len());
        let last: Vec<Token<'_>> = tokens.starting_at(code.len() - 5).collect();
        assert_eq!(last, [Token::Name("a"), Token::Sign('('), Token::Number("1"), Token::Sign(')'), Token::End]);
    }

    #[test]
    fn string_literals_have_the_right_quote_kind() {
        let texts = |code, language| -> Vec<(&str, Quote)> {
            let text = |token| if let Token::Text(text, quote) = token { Some((text, quote)) } else { None };
            of(code, language).starting_at(0).filter_map(text).collect()
        };
        assert_eq!(
            texts("f'a' r'b' '''c'\n'''", "python"),
            [("a", Quote::Template), ("b", Quote::Raw), ("c'\n", Quote::Plain)]
        );
        assert_eq!(texts("`a` %x(b)", "ruby"), [("a", Quote::Command), ("b", Quote::Command)]);
        assert_eq!(texts(r#"'a\'b' "c"#, "javascript"), [(r"a\'b", Quote::Plain), ("c", Quote::Plain)]);
    }
}
