//! A dialect-independent SQL tokenizer, which produces keywords, identifiers, literals and symbols.

use crate::text::lists::is_one_of;

/// An SQL token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Token<'a> {
    /// A keyword or an unquoted identifier.
    Word(&'a str),
    /// A quoted identifier, such as `"users"`, `` `users` `` or `[users]`.
    Name(&'a str),
    Text(&'a str),
    Number(&'a str),
    Sign(char),
}

impl Token<'_> {
    /// Returns `true` if the token is one of `keywords`, ignoring case.
    pub fn is(self, keywords: &[&str]) -> bool {
        matches!(self, Self::Word(word) if is_one_of(word, keywords))
    }
}

/// Keywords that precede a table name. After them, `#` starts the name of a temporary table instead
/// of a comment.
const BEFORE_NAMES: [&str; 6] = ["FROM", "INTO", "TABLE", "UPDATE", "JOIN", "EXISTS"];

/// Returns the tokens of `sql`. Comments are skipped, except for MySQL's executable comments
/// (`/*! … */`).
pub fn of(sql: &str) -> Tokens<'_> {
    Tokens { rest: sql, previous: None }
}

/// A lazy token iterator that does not buffer tokens. Clone it to look ahead.
#[derive(Debug, Clone)]
pub struct Tokens<'a> {
    rest: &'a str,
    previous: Option<Token<'a>>,
}

impl Tokens<'_> {}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        loop {
            let (token, length) = next(self.rest.chars().next()?, self.rest, self.previous);
            self.rest = &self.rest[length.min(self.rest.len())..];
            if token.is_some() {
                self.previous = token;
                return token;
            }
        }
    }
}

/// Returns the token at the start of `rest` and the number of bytes consumed. The token is `None`
/// for skipped input, such as whitespace or a comment.
fn next<'a>(letter: char, rest: &'a str, last: Option<Token<'a>>) -> (Option<Token<'a>>, usize) {
    let until = |mark: &str| rest.find(mark).map_or(rest.len(), |end| end + mark.len());
    let is_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '$' | '#' | '@');
    let word = || rest.find(|letter| !is_name(letter)).unwrap_or(rest.len());
    match letter {
        '-' if rest.starts_with("--") => (None, until("\n")),
        '/' if rest.starts_with("/*!") => (None, 3 + rest[3..].bytes().take_while(u8::is_ascii_digit).count()),
        '/' if rest.starts_with("/*") => (None, until("*/")),
        '*' if rest.starts_with("*/") => (None, 2),
        '#' if !last.is_some_and(|last| last.is(&BEFORE_NAMES)) => (None, until("\n")),
        '\'' => quoted(rest, '\'', Token::Text),
        '"' | '`' => quoted(rest, letter, Token::Name),
        '[' if rest[1..].starts_with(char::is_alphabetic) => quoted(rest, ']', Token::Name),
        // Text between `$$` or `$tag$` delimiters is code that also runs, so skip only the
        // delimiter.
        '$' if rest[1..].trim_start_matches(|letter| letter != '$' && is_name(letter)).starts_with('$') => {
            (None, rest[1..].find('$').map_or(1, |end| end + 2))
        }
        _ if letter.is_ascii_digit() => {
            let end = rest.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.').unwrap_or(rest.len());
            (Some(Token::Number(&rest[..end])), end)
        }
        _ if is_name(letter) => (Some(Token::Word(&rest[..word()])), word()),
        _ if letter.is_whitespace() => (None, letter.len_utf8()),
        _ => (Some(Token::Sign(letter)), letter.len_utf8()),
    }
}

/// Reads a quoted token up to the closing `mark`. A doubled mark is part of the token, and so is a
/// single quote that is escaped with a backslash.
fn quoted<'a>(rest: &'a str, mark: char, kind: fn(&'a str) -> Token<'a>) -> (Option<Token<'a>>, usize) {
    let body = &rest[1..];
    let mut letters = body.char_indices().peekable();
    while let Some((at, letter)) = letters.next() {
        if letter == '\\' && mark == '\'' {
            letters.next();
        } else if letter == mark && letters.next_if(|(_, next)| *next == mark).is_none() {
            return (Some(kind(&body[..at])), at + 2);
        }
    }
    (Some(kind(body)), rest.len())
}
