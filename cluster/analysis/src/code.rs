//! Reads code of other languages than shells: `python -c`, `node -e`, cells of notebooks.
//!
//! It is not an interpreter. It follows names through imports and assignments, puts texts together,
//! and looks at each call: what is deleted, run or sent. Comments, and texts that nothing runs, are
//! only text. What it cannot follow is [`UNKNOWN`].

mod call_effects;
mod calls;
mod functions;
mod imports;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::BTreeMap;
use std::rc::Rc;

use super::fuel::BYTES_PER_UNIT;
use super::programs::text::unescaped;
use super::programs::{Flow, UNKNOWN, UNKNOWN_TEXT, Word, bytes_of};
use super::{Footprint, run_text};
use crate::Danger;
use functions::Functions;
use tokens::{Quote, Token, Tokens};

/// Most brackets in each other that are followed.
const NESTED_MAX: usize = 64;
/// Added to the depth of a pass that only learns, so that it follows no code inside of the code.
const SCRATCH_DEPTH: usize = super::programs::DEPTH_MAX;
/// Name of an object without members.
const EMPTY: &str = "{}";
/// Name of the options of a request that has a body.
const WITH_BODY: &str = "{body}";
/// Fuel for one operand, beside that for the value that it copies.
const OPERAND_COST: usize = 4;
/// Names by which a pickle runs code.
const PICKLE_PAYLOADS: [&str; 5] = ["eval", "exec", "popen", "subprocess", "system"];

/// Reads code in a language: `python`, `javascript`, `ruby`, `perl`, `php`, `lua`, `r`, `java`,
/// `go`, `awk`, `applescript`.
pub fn read(code: &str, language: &str, depth: usize, found: &mut Footprint) {
    let tokens = tokens::of(code, language, found);
    if code.contains("fork") && is_fork_bomb(&tokens) {
        found.danger(Danger::DestroysSystem, "starts copies of itself without end");
    }
    if code.contains("__reduce")
        && names_any(&tokens, &["__reduce__", "__reduce_ex__"])
        && names_any(&tokens, &PICKLE_PAYLOADS)
    {
        found.incomplete("builds a pickle that runs code when it is loaded");
    }
    // A function's body comes before its calls. Earlier passes therefore only learn what the
    // functions are given, and the last one counts.
    let mut functions = Functions::default();
    let defines = tokens.starting_at(0).any(|token| matches!(token, Token::Name("def" | "function")));
    for _ in 0..if defines { functions::PASSES } else { 0 } {
        let mut has_learned = false;
        found.apart(|scratch| {
            has_learned = Reader::pass(&tokens, language, depth + SCRATCH_DEPTH, &mut functions, scratch);
        });
        if !has_learned {
            break;
        }
    }
    Reader::pass(&tokens, language, depth, &mut functions, found);
}

/// True for a loop around `fork`.
fn is_fork_bomb(tokens: &Tokens<'_>) -> bool {
    names_any(tokens, &["fork"]) && names_any(tokens, &["while", "loop", "until"])
}

/// True if the code has one of these names.
fn names_any(tokens: &Tokens<'_>, wanted: &[&str]) -> bool {
    tokens.starting_at(0).any(|token| matches!(token, Token::Name(name) if wanted.contains(&name)))
}

/// Everything that is known of a value.
#[derive(Debug, Clone, Default, PartialEq)]
struct Value {
    /// Its text, or that of the file or place it stands for. Empty for what has none.
    word: Word,
    /// Dotted name of the module or function that it is: `os.system`.
    name: String,
    /// Members of a list. Copies share them, so only building a list consumes fuel.
    items: Rc<Vec<Word>>,
    /// True if it has keys, passwords or the environment.
    is_secret: bool,
    /// True if it came from the network.
    is_foreign: bool,
    /// True if it has a file of the system or of the user's home.
    has_private_file: bool,
    /// True if it was decoded from something that was not readable.
    is_hidden: bool,
}

impl Value {
    fn text(text: impl Into<String>) -> Self {
        Self { word: Word::literal(text), ..Self::default() }
    }

    fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::text(UNKNOWN) }
    }

    /// Goes on to a member of itself.
    fn becomes_member(&mut self, name: &str) {
        self.name.push('.');
        self.name.push_str(name);
    }

    /// Takes over where another value comes from.
    fn mix(&mut self, other: &Self) {
        self.is_secret |= other.is_secret;
        self.is_foreign |= other.is_foreign;
        self.has_private_file |= other.has_private_file;
        self.word.is_pattern |= other.word.is_pattern;
        self.is_hidden |= other.is_hidden;
    }

    /// Puts a text behind this one.
    fn then(mut self, between: &str, next: &Self) -> Self {
        self.mix(next);
        self.word.text.push_str(between);
        self.word.text.push_str(&next.word.text);
        self.name.clear();
        self
    }

    /// Bytes that a copy of this value allocates.
    fn bytes(&self) -> usize {
        self.word.text.len() + self.name.len()
    }

    /// Words that a program would get for this value.
    fn words(&self) -> &[Word] {
        match &self.items[..] {
            [] if self.word.text.is_empty() => &[],
            [] => std::slice::from_ref(&self.word),
            items => items,
        }
    }
}

/// Arguments of a call.
#[derive(Default)]
struct CallArguments<'a> {
    values: Vec<Value>,
    /// Those with names: `shell=True`, `{recursive: true}`.
    named: Vec<(&'a str, Value)>,
}

struct Reader<'a, 'f> {
    tokens: &'f Tokens<'a>,
    functions: &'f mut Functions<'a>,
    at: usize,
    names: BTreeMap<&'a str, Value>,
    language: &'a str,
    depth: usize,
    nested: usize,
    /// True if the code has connected to another machine.
    is_connected: bool,
    /// True if it has started a shell that waits for commands.
    has_shell: bool,
    found: &'f mut Footprint,
}

impl<'a> Reader<'a, '_> {
    /// Reads all tokens once. True if the pass has learned something about a function.
    fn pass(
        tokens: &Tokens<'a>,
        language: &'a str,
        depth: usize,
        functions: &mut Functions<'a>,
        found: &mut Footprint,
    ) -> bool {
        let names = BTreeMap::new();
        let mut reader = Reader {
            tokens,
            functions,
            at: 0,
            names,
            language,
            depth,
            nested: 0,
            is_connected: false,
            has_shell: false,
            found,
        };
        while reader.at < reader.tokens.count() && reader.charge_fuel(1) {
            let before = reader.at;
            reader.statement();
            // A sign that begins nothing is skipped.
            reader.at = reader.at.max(before + 1);
        }
        functions.end_pass()
    }

    fn peek(&self) -> Option<Token<'a>> {
        self.tokens.get(self.at)
    }

    /// Consumes fuel. Without any, skips to the end of the code, where every loop of the reader ends.
    fn charge_fuel(&mut self, units: usize) -> bool {
        let has_fuel = self.found.charge_fuel(units);
        if !has_fuel {
            self.at = self.tokens.count();
        }
        has_fuel
    }

    /// Like [`Reader::charge_fuel`], for allocating or copying `bytes`.
    fn charge_copy(&mut self, bytes: usize) -> bool {
        self.charge_fuel(bytes.div_ceil(BYTES_PER_UNIT))
    }

    /// Copies the words of values into one list. Without fuel, it is empty.
    fn flatten(&mut self, values: &[Value]) -> Vec<Word> {
        let mut words = Vec::new();
        for value in values {
            if !self.charge_copy(bytes_of(value.words())) {
                return Vec::new();
            }
            words.extend_from_slice(value.words());
        }
        words
    }

    /// Takes a sign, if it comes next.
    fn takes(&mut self, sign: char) -> bool {
        let is_next = self.peek() == Some(Token::Sign(sign));
        self.at += usize::from(is_next);
        is_next
    }

    /// Reads operands and what joins them.
    fn expression(&mut self) -> Value {
        let mut value = self.operand();
        while let Some(Token::Sign(sign @ ('+' | '/' | '%' | '*' | '|' | '.'))) = self.peek() {
            self.at += 1;
            let next = self.operand();
            if self.language == "awk" && sign == '|' {
                // `print | "sh"` and `"ls" | getline`.
                self.runs(std::slice::from_ref(if next.word.text == UNKNOWN_TEXT { &value } else { &next }));
            }
            value = match sign {
                '+' | '.' => value.then("", &next),
                '/' => value.then("/", &next),
                _ => {
                    value.mix(&next);
                    Value { word: Word { text: UNKNOWN.into(), ..value.word }, ..value }
                }
            };
        }
        // `with open(path) as file`.
        if let (Some(Token::Name("as")), Some(Token::Name(name)), "python") =
            (self.peek(), self.tokens.get(self.at + 1), self.language)
        {
            self.at += 2;
            self.names.insert(name, value.clone());
        }
        value
    }

    /// Reads a value with its members, indexes and calls.
    fn operand(&mut self) -> Value {
        let Some(token) = self.peek() else { return Value::default() };
        self.at += 1;
        if self.nested >= NESTED_MAX {
            self.found.too_deep(NESTED_MAX);
            return Value::named("");
        }
        self.nested += 1;
        let value = match token {
            Token::Text(text, quote) => self.texts(text, quote),
            Token::Number(digits) => Value::text(digits),
            Token::Name(name) => self.named(name),
            Token::Sign('(' | '[' | '{') => self.brackets(token),
            Token::Sign('$' | '@' | '&' | '!' | '-' | '\\' | '%') => self.operand(),
            Token::Sign(_) | Token::End => Value::default(),
        };
        // A bracket behind the end of a statement, or behind a colon, calls nothing.
        let value =
            if matches!(token, Token::End | Token::Sign(':' | '=' | ',')) { value } else { self.members(value) };
        self.nested -= 1;
        self.charge_fuel(OPERAND_COST + value.bytes() / BYTES_PER_UNIT);
        value
    }

    /// Reads texts that stand side by side, which some languages join.
    fn texts(&mut self, text: &'a str, quote: Quote) -> Value {
        let mut value = self.text(text, quote);
        while let Some(Token::Text(text, quote)) = self.peek() {
            self.at += 1;
            let next = self.text(text, quote);
            self.charge_fuel(OPERAND_COST);
            value = value.then("", &next);
        }
        value
    }

    fn text(&mut self, text: &'a str, quote: Quote) -> Value {
        match quote {
            Quote::Raw => Value::text(text),
            Quote::Plain => Value::text(unescaped(text)),
            Quote::Template => self.template(text),
            Quote::Command => {
                let command = self.template(text);
                self.runs(&[command])
            }
        }
    }

    /// Fills known names into a text, and reads the code inside of it.
    fn template(&mut self, text: &'a str) -> Value {
        let mark = match self.language {
            "python" => "{",
            "ruby" => "#{",
            "javascript" => "${",
            _ => "$",
        };
        if !text.contains(mark) {
            return Value::text(unescaped(text));
        }
        let mut value = Value::text("");
        let mut rest = text;
        while let Some((before, behind)) = rest.split_once(mark) {
            value = value.then("", &Value::text(unescaped(before)));
            let is_name = |letter: char| letter.is_alphanumeric() || letter == '_';
            let end = if mark == "$" { behind.find(|letter| !is_name(letter)) } else { behind.find('}') };
            let (code, left) = behind.split_at(end.unwrap_or(behind.len()));
            rest = if mark == "$" { left } else { left.get(1..).unwrap_or_default() };
            let known = self.names.get(code.trim()).cloned();
            if !self.charge_fuel(OPERAND_COST + known.as_ref().map_or(0, Value::bytes) / BYTES_PER_UNIT) {
                return Value::default();
            }
            if known.is_none() && code.contains(['(', '`']) {
                run_text(code, self.language, &Flow::default(), self.depth + 1, self.found);
            }
            value = value.then("", &known.unwrap_or_else(|| Value::text(UNKNOWN)));
        }
        value.then("", &Value::text(unescaped(rest)))
    }

    /// Reads a name, and what it is set to.
    fn named(&mut self, name: &'a str) -> Value {
        let adds = matches!(self.peek(), Some(Token::Sign('+' | '.')))
            && self.tokens.get(self.at + 1) == Some(Token::Sign('='));
        if adds || self.peek() == Some(Token::Sign('=')) {
            self.at += 1 + usize::from(adds);
            let value = self.expression();
            // Only the added part is returned, so that building a long text takes linear time.
            let old = self.names.remove(name).filter(|_| adds);
            self.names.insert(name, old.map_or_else(|| value.clone(), |old| old.then("", &value)));
            return value;
        }
        match self.names.get(name) {
            _ if name == "return" => {
                let value = self.expression();
                self.functions.returns(&value);
                value
            }
            _ if matches!(name, "new" | "await" | "yield") || name == "with" && self.language == "python" => {
                self.operand()
            }
            Some(value) => value.clone(),
            _ if matches!(name, "True" | "False" | "None" | "true" | "false" | "null" | "nil" | "undefined") => {
                Value::default()
            }
            _ => Value::named(name),
        }
    }

    /// Reads what stands in brackets: one value, or a list.
    fn brackets(&mut self, open: Token<'a>) -> Value {
        let arguments = self.arguments();
        let mut value = match (&arguments.values[..], open) {
            ([value], Token::Sign('(')) => value.clone(),
            ([], Token::Sign('{')) if self.language == "javascript" && arguments.named.is_empty() => {
                Value { name: EMPTY.into(), ..Value::default() }
            }
            (_, Token::Sign('{')) if arguments.named.iter().any(|(name, _)| *name == "body") => {
                Value { name: WITH_BODY.into(), ..Value::default() }
            }
            (_, Token::Sign('{')) => Value::default(),
            (values, _) => {
                let items = Rc::new(self.flatten(values));
                Value {
                    word: values.first().map(|first| first.word.clone()).unwrap_or_default(),
                    items,
                    ..Value::default()
                }
            }
        };
        arguments.values.iter().for_each(|part| value.mix(part));
        // Whoever asks has to say who it is.
        let data = arguments.named.iter().filter(|(name, _)| !matches!(*name, "headers" | "auth"));
        data.for_each(|(_, part)| value.mix(part));
        value
    }

    /// Reads values up to the closing bracket.
    fn arguments(&mut self) -> CallArguments<'a> {
        let mut arguments = CallArguments::default();
        while let Some(token) = self.peek() {
            let before = self.at;
            let name = match token {
                Token::Name(name) | Token::Text(name, _) => name,
                _ => "",
            };
            match (token, self.tokens.get(self.at + 1)) {
                (Token::Sign(')' | ']' | '}'), _) => {
                    self.at += 1;
                    return arguments;
                }
                (Token::Name(_), Some(Token::Sign('=')))
                | (Token::Name(_) | Token::Text(..), Some(Token::Sign(':'))) => {
                    self.at += 2;
                    let value = self.expression();
                    arguments.named.push((name, value));
                }
                (Token::Sign(',' | ':' | '~') | Token::End, _) => self.at += 1,
                _ => {
                    let value = self.expression();
                    arguments.values.push(value);
                }
            }
            self.at = self.at.max(before + 1);
            self.charge_copy(if matches!(token, Token::Sign(',') | Token::End) { 1 } else { size_of::<Value>() });
        }
        arguments
    }

    /// Follows `.name`, `['name']` and calls.
    fn members(&mut self, mut value: Value) -> Value {
        while self.charge_fuel(1 + value.name.len() / BYTES_PER_UNIT) {
            match (self.peek(), self.tokens.get(self.at + 1)) {
                (Some(Token::Sign('.')), Some(Token::Name(name))) => {
                    self.at += 2;
                    value.becomes_member(name);
                }
                (Some(Token::Sign('(')), _) => {
                    self.at += 1;
                    let arguments = self.arguments();
                    value = self.call(value, &arguments);
                }
                (Some(Token::Sign('[')), _) if !value.name.is_empty() => {
                    self.at += 1;
                    let index = self.arguments();
                    value.becomes_member(index.values.first().map_or("", |index| &index.word.text));
                }
                _ if self.calls_without_brackets(&value.name) => {
                    let mut arguments = CallArguments { values: vec![self.expression()], ..CallArguments::default() };
                    while self.takes(',') {
                        arguments.values.push(self.expression());
                    }
                    value = self.call(value, &arguments);
                }
                _ => break,
            }
        }
        let is_environment = ["os.environ", "process.env", "ENV", "os.Environ"].contains(&&*value.name);
        value.is_secret |= is_environment;
        if ["os.environ.HOME", "process.env.HOME"].contains(&&*value.name) {
            value.word.text = "~".into();
        } else if value.name == "sys.executable" {
            value.word.text = "python".into();
        }
        value
    }

    /// True for `unlink 'x'` in Ruby, Perl and the like, and for `` $`ls` ``.
    fn calls_without_brackets(&self, name: &str) -> bool {
        let may = matches!(self.language, "ruby" | "perl" | "php" | "lua" | "applescript" | "awk") || name == "$";
        let is_value = matches!(self.peek(), Some(Token::Text(..) | Token::Name(_) | Token::Sign('$' | '@' | '[')));
        may && is_value
            && !name.is_empty()
            && calls::call_kind(name, self.language).is_some_and(|call_kind| call_kind.takes_words())
    }
}
