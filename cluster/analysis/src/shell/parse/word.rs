//! Parses shell words, including quotes, variables, substitutions and brace expansions.

use super::super::super::programs::UNKNOWN_TEXT;
use super::super::super::programs::text::ansi_c;
use super::super::tree::{Part, Step, Template, Variable};
use super::Parser;

/// Maximum number of words that a range such as `{1..9}` expands to. A longer range is treated as
/// an unknown value.
const RANGE_MAX: usize = 32;
/// The operators that `${name…}` can apply to a value. The first match is used, so `##` must be
/// listed before `#`, and so on.
const OPERATORS: [&str; 21] = [
    ":-", ":=", ":+", ":?", "##", "%%", "//", "/#", "/%", "^^", ",,", ":", "-", "=", "+", "?", "#", "%", "/", "^", ",",
];

/// The context in which part of a word is parsed. It determines which characters are special.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// In an unquoted word.
    Word,
    /// In a brace expansion (`{…}`) within an unquoted word.
    Braces,
    /// In the operand of `${…}`.
    Operand,
    /// In the operand of `${x:-…}` within double quotes.
    QuotedOperand,
    /// In the array index of `${x[…]}`.
    Index,
    /// In a double-quoted string.
    Quoted,
    /// In a here-document.
    Here,
    /// In an arithmetic expression, `((…))`.
    Sum,
}

impl Mode {
    /// Returns `true` if `byte` may have a special meaning in this mode.
    fn minds(self, byte: u8) -> bool {
        let is_word = matches!(self, Self::Word | Self::Braces);
        match byte {
            b'\\' | b'$' | b'`' => true,
            b'"' => !matches!(self, Self::Here | Self::Sum),
            b'\'' => is_word || self == Self::Operand,
            b'}' => matches!(self, Self::Braces | Self::Operand | Self::QuotedOperand),
            b']' => self == Self::Index,
            b'<' | b'>' if self == Self::Operand => true,
            b',' => self == Self::Braces,
            b'(' | b')' => is_word || self == Self::Sum,
            b' ' | b'\t' | b'\r' | b'\n' | b';' | b'&' | b'|' | b'<' | b'>' | b'{' => is_word,
            _ => false,
        }
    }
}

impl<'a> Parser<'a> {
    /// Parses one word, without expanding it. The result is empty if no word starts at the current
    /// position.
    pub(super) fn template(&mut self) -> Template<'a> {
        let start = self.at;
        let mut parts = self.parts(Mode::Word);
        let mut template = Template { source: &self.text[start..self.at], parts: Vec::new() };
        if template.source.ends_with('=') && template.assigned().is_some() && self.takes("(") {
            let mut items = Vec::new();
            loop {
                self.gap();
                let item = self.inside(Self::template);
                if item.source.is_empty() {
                    break;
                }
                items.push(item);
            }
            self.expect(")");
            parts.push(Part::Array(items));
        }
        if !template.source.is_empty() {
            self.charge(size_of::<Template<'_>>());
        }
        template.parts = parts;
        template
    }

    /// Parses the parts of a word, and stops at the first byte that ends the word in `mode`.
    pub(super) fn parts(&mut self, mode: Mode) -> Vec<Part<'a>> {
        // Most words have one part.
        let mut parts = Vec::with_capacity(1);
        let mut open = 0;
        while let Some(byte) = self.peek() {
            match byte {
                _ if !mode.minds(byte) => {
                    let length = self.text.as_bytes()[self.at..].iter().take_while(|byte| !mode.minds(**byte)).count();
                    parts.push(Part::Plain(self.take(length)));
                }
                b'\\' | b'\'' | b'"' if parts.is_empty() && mode == Mode::Word && self.is_no_home() => {
                    parts.push(Part::Plain("./"));
                    parts.extend(self.quotation(byte, mode));
                }
                b'"' if mode == Mode::Quoted => break,
                b'\\' | b'\'' | b'"' => parts.extend(self.quotation(byte, mode)),
                b'$' => parts.push(self.dollar(mode)),
                b'`' => parts.push(self.backquoted(mode)),
                b'{' => parts.extend(self.braces()),
                b'<' | b'>' if self.text.as_bytes().get(self.at + 1) == Some(&b'(') => {
                    self.at += 2;
                    parts.push(Part::Process(self.substitution()));
                }
                b'<' | b'>' if mode == Mode::Operand => parts.push(Part::Plain(self.take(1))),
                // Parentheses belong to the word in an arithmetic expression, and in an extended
                // glob such as `!(a|b)` or `*(.)`.
                b'(' if mode == Mode::Sum || (!parts.is_empty() && self.is_behind_pattern()) => {
                    open += 1;
                    parts.push(Part::Plain(self.take(1)));
                }
                b')' | b'|' if open > 0 => {
                    open -= u32::from(byte == b')');
                    parts.push(Part::Plain(self.take(1)));
                }
                _ => break,
            }
            self.charge(parts.last().map_or(0, bytes_of));
        }
        parts
    }

    fn take(&mut self, length: usize) -> &'a str {
        let start = self.at;
        self.at += length;
        &self.text[start..self.at]
    }

    fn is_behind_pattern(&self) -> bool {
        matches!(self.text.as_bytes()[self.at - 1], b'?' | b'*' | b'+' | b'@' | b'!')
    }

    /// Returns `true` if a quoted tilde comes next, as in `"~"`, `'~/…'` or `\~`. It refers to a
    /// file named `~` in the current directory and not to the home directory.
    fn is_no_home(&self) -> bool {
        let ahead = &self.text.as_bytes()[self.at + 1..];
        ahead.first() == Some(&b'~') && ahead.get(1).is_none_or(|byte| b"/'\" \n;".contains(byte))
    }

    fn quotation(&mut self, quote: u8, mode: Mode) -> Option<Part<'a>> {
        self.at += 1;
        match quote {
            b'\'' => Some(Part::Literal(self.enclosed(b'\'', false).into())),
            b'"' => {
                let was_quoted = std::mem::replace(&mut self.is_quoted, true);
                let parts = self.inside(|parser| parser.parts(Mode::Quoted));
                self.is_quoted = was_quoted;
                self.expect("\"");
                Some(Part::Quoted(parts))
            }
            _ => {
                let next = self.text[self.at..].chars().next();
                let is_text =
                    matches!(mode, Mode::Quoted | Mode::Here) && !next.is_some_and(|c| "$`\"\\\n".contains(c));
                if is_text {
                    return Some(Part::Plain("\\"));
                }
                let escaped = self.take(next.map_or(0, char::len_utf8));
                (escaped != "\n").then(|| Part::Literal(escaped.into()))
            }
        }
    }

    /// Consumes the input up to and including the closing quote, and returns the text before the
    /// quote.
    fn enclosed(&mut self, quote: u8, has_escapes: bool) -> &'a str {
        let start = self.at;
        while let Some(byte) = self.peek() {
            if byte == quote {
                self.at += 1;
                return &self.text[start..self.at - 1];
            }
            self.at += if has_escapes && byte == b'\\' { 2 } else { 1 };
        }
        self.at = self.text.len();
        self.is_whole = false;
        &self.text[start..]
    }

    fn backquoted(&mut self, mode: Mode) -> Part<'a> {
        self.at += 1;
        let text = self.enclosed(b'`', true);
        if !text.contains('\\') {
            return Part::Backquoted(text.into());
        }
        let mut plain = String::with_capacity(text.len());
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            let is_escape = |next: &char| "$`\\".contains(*next) || (mode == Mode::Quoted && *next == '"');
            let escaped = if character == '\\' { characters.next_if(is_escape) } else { None };
            plain.push(escaped.unwrap_or(character));
        }
        Part::Backquoted(plain.into())
    }

    /// Parses the commands of a substitution and its closing parenthesis.
    fn substitution(&mut self) -> Vec<Step<'a>> {
        let was_quoted = std::mem::take(&mut self.is_quoted);
        let list = self.inside(Self::list);
        self.is_quoted = was_quoted;
        self.expect(")");
        list
    }

    fn dollar(&mut self, mode: Mode) -> Part<'a> {
        self.at += 1;
        while self.takes("\\\n") {}
        // `$[…]` is an obsolete form of `$((…))` that the parser does not support.
        self.is_whole &= self.peek() != Some(b'[');
        match self.peek() {
            Some(b'(') if self.is_sum() => self.sum().parts.remove(0),
            Some(b'(') => {
                self.at += 1;
                Part::Output(self.substitution())
            }
            Some(b'{') => {
                self.at += 1;
                self.inside(|parser| Some(parser.braced())).unwrap_or(Part::Plain("${"))
            }
            Some(b'\'')
                if !matches!(mode, Mode::Quoted | Mode::Here | Mode::Sum | Mode::Index | Mode::QuotedOperand) =>
            {
                self.at += 1;
                Part::Literal(ansi_c(self.enclosed(b'\'', true)))
            }
            Some(b'"') if mode != Mode::Quoted => Part::Plain(""),
            _ => match self.name() {
                "" => Part::Plain("$"),
                name => Part::Variable(Box::new(Variable { name, ..Variable::default() })),
            },
        }
    }

    /// Consumes a variable name, or the single character that names a special parameter such as
    /// `$@`.
    pub(super) fn name(&mut self) -> &'a str {
        let ahead = &self.text.as_bytes()[self.at..];
        let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
        let length = match ahead.first() {
            Some(b'0'..=b'9') => ahead.iter().take_while(|byte| byte.is_ascii_digit()).count(),
            Some(b'@' | b'*' | b'#' | b'?' | b'-' | b'$' | b'!') => 1,
            _ => ahead.iter().take_while(is_word).count(),
        };
        self.take(length)
    }

    /// Parses the rest of an expansion after `${`.
    fn braced(&mut self) -> Part<'a> {
        if matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'|')) {
            self.at += 1;
            let list = self.list();
            self.expect("}");
            return Part::Output(list);
        }
        let is_indirect = self.takes("!");
        let mut name = self.name();
        if name == "#" && self.peek() != Some(b'}') {
            // `${#name}` expands to the length of the value.
            self.name();
        } else if name.is_empty() {
            name = "!";
        }
        let start = self.at + 1;
        let has_index = self.takes("[");
        let subscript = if has_index { self.parts(Mode::Index) } else { Vec::new() };
        let index = if has_index { &self.text[start..self.at] } else { "" };
        if has_index {
            self.expect("]");
        }
        // `${x@P}` expands the value as a prompt string, which runs any command substitutions in
        // it.
        self.is_whole &= !self.looking_at("@P");
        let operator = OPERATORS.into_iter().find(|operator| self.looking_at(operator)).unwrap_or_default();
        self.at += operator.len();
        let is_default = operator.ends_with(['-', '=', '+', '?']) && self.is_quoted || operator == ":";
        let operand = self.parts(if is_default { Mode::QuotedOperand } else { Mode::Operand });
        self.expect("}");
        Part::Variable(Box::new(Variable { name, is_indirect, index, subscript, operator, operand }))
    }

    /// Parses a brace expansion such as `{a,b}` or `{1..5}`. Other braces are literal text.
    fn braces(&mut self) -> Vec<Part<'a>> {
        self.at += 1;
        let mut options = vec![self.inside(|parser| parser.parts(Mode::Braces))];
        while self.takes(",") {
            self.charge(size_of::<Part<'_>>());
            options.push(self.inside(|parser| parser.parts(Mode::Braces)));
        }
        let is_closed = self.takes("}");
        if is_closed && options.len() > 1 {
            return vec![Part::Braces(options)];
        }
        if is_closed
            && let [Part::Plain(text)] = options[0][..]
            && let Some(range) = range(text)
        {
            return vec![range];
        }
        let mut parts = vec![Part::Plain("{")];
        for (index, option) in options.into_iter().enumerate() {
            parts.extend((index > 0).then_some(Part::Plain(",")));
            parts.extend(option);
        }
        parts.extend(is_closed.then_some(Part::Plain("}")));
        parts
    }
}

/// Returns the memory that one part of a word uses, in bytes. Nested parts and commands are
/// excluded, because their memory was charged to the budget when they were parsed.
fn bytes_of(part: &Part<'_>) -> usize {
    let inner = match part {
        Part::Variable(_) => size_of::<Variable<'_>>(),
        Part::Braces(options) => options.len() * (size_of::<Vec<Part<'_>>>() + size_of::<Part<'_>>()),
        _ => 0,
    };
    size_of::<Part<'_>>() + inner
}

/// Expands a range such as `1..5` or `a..e`.
fn range<'a>(text: &str) -> Option<Part<'a>> {
    let (first, last) = text.split_once("..")?;
    let letter = |text: &str| text.parse::<char>().ok().filter(char::is_ascii_alphabetic);
    Some(match (first.parse::<i32>(), last.parse::<i32>()) {
        (Ok(from), Ok(to)) => sequence(from.min(to)..=from.max(to), from > to),
        _ => {
            let from = letter(first)?;
            let to = letter(last)?;
            sequence(from.min(to)..=from.max(to), from > to)
        }
    })
}

fn sequence<'a>(up: impl Iterator<Item: ToString> + Clone, is_reversed: bool) -> Part<'a> {
    if up.clone().nth(RANGE_MAX).is_some() {
        return Part::Literal(UNKNOWN_TEXT.into());
    }
    let mut items: Vec<_> = up.map(|item| vec![Part::Literal(item.to_string().into())]).collect();
    if is_reversed {
        items.reverse();
    }
    Part::Braces(items)
}
