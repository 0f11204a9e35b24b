//! A recursive descent parser for PowerShell.
//!
//! The grammar follows appendix B of the Windows PowerShell Language Specification 3.0, plus the
//! `&&` and `||` operators of PowerShell 7. A statement that starts with a value, such as a
//! variable or a quoted string, is parsed in *expression mode*. Any other statement is parsed in
//! *argument mode*, in which an unquoted word is a string. Operator precedence is ignored, because
//! the analysis only evaluates strings and lists.

use crate::Footprint;
use crate::text::lists::is_one_of;

/// Maximum nesting depth of blocks, brackets and quotes.
const DEPTH_MAX: usize = 32;
/// Estimated memory of one node in bytes. It includes the lists that contain the node, but not the
/// node's text.
const NODE_BYTES: usize = 256;
/// Keywords that start a statement with conditions and blocks.
#[rustfmt::skip]
const CONTROL: &[&str] = &[
    "if", "elseif", "else", "while", "do", "until", "for", "foreach", "switch", "try", "catch", "finally", "trap",
    "function", "filter", "param", "begin", "process", "end", "clean", "dynamicparam",
];
/// Keywords that may be followed by a pipeline.
const JUMPS: &[&str] = &["return", "throw", "exit", "break", "continue"];
const SINGLE_QUOTES: [char; 5] = ['\'', '‘', '’', '‚', '‛'];
const DOUBLE_QUOTES: [char; 4] = ['"', '“', '”', '„'];

/// A node in the syntax tree.
#[derive(Debug, Clone, PartialEq)]
pub enum Node {
    /// A string or number literal.
    Text(String),
    /// A variable name, in lower case and without the `$`.
    Variable(String),
    /// A type name, in lower case and without the `System.` prefix.
    Type(String),
    /// Parts that are concatenated into one string, as in `"a$b"` or `'a' + $b`.
    Concat(Vec<Node>),
    /// A sequence of values or statements, as in `a, b`, `( … )`, `$( … )` or `{ … }`.
    Sequence(Vec<Node>),
    /// An expression whose value the analysis does not compute. The node contains only the
    /// operands.
    Opaque(Vec<Node>),
    /// A member access. It holds the object or type, the member name and, for a method call, the
    /// arguments.
    Member(Box<[Node; 2]>, Option<Vec<Node>>),
    /// A command with its arguments.
    Command(Vec<Node>),
    /// A pipeline, in which each command receives the output of the previous command.
    Pipeline(Vec<Node>),
    /// An assignment, with its target and its value.
    Assignment(Box<[Node; 2]>),
}

/// Parses a script, and consumes fuel for the memory of the syntax tree. Syntax errors and exceeded
/// limits are recorded in `found`.
pub fn parse(text: &str, found: &mut Footprint) -> Node {
    let nodes_max = found.bytes_left() / NODE_BYTES;
    let mut parser = Parser { rest: text, depth: 0, nodes: 0, nodes_max, is_whole: true, is_too_deep: false };
    let script = parser.statements(None);

    found.charge_copy(parser.nodes * NODE_BYTES);
    if parser.is_too_deep {
        found.too_deep(DEPTH_MAX);
    }
    if !parser.is_whole {
        found.incomplete("contains PowerShell syntax that could not be parsed");
    }
    script
}

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
    nodes: usize,
    /// Maximum number of nodes that the remaining fuel allows.
    nodes_max: usize,
    is_whole: bool,
    is_too_deep: bool,
}

fn is_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn next(&mut self) -> Option<char> {
        self.peek().inspect(|letter| self.rest = &self.rest[letter.len_utf8()..])
    }

    fn takes(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(self.rest.find(|letter| !belongs(letter)).unwrap_or(self.rest.len()));
        taken
    }

    /// Consumes the input up to and including `mark`, and returns the text before `mark`.
    fn take_until(&mut self, mark: &str) -> &'a str {
        let (taken, rest) = self.rest.split_once(mark).unwrap_or((self.rest, ""));
        self.is_whole &= taken.len() < self.rest.len();
        self.rest = rest;
        taken
    }

    /// Skips blanks, comments and line continuations. Also skips line breaks if `with_lines` is
    /// set.
    fn blanks(&mut self, with_lines: bool) {
        loop {
            self.take_while(|letter| letter.is_whitespace() && (with_lines || !matches!(letter, '\n' | '\r')));
            if self.takes("<#") {
                self.take_until("#>");
            } else if self.takes("#") {
                self.take_while(|letter| !matches!(letter, '\n' | '\r'));
            } else if !self.takes("`\n") && !self.takes("`\r\n") {
                return;
            }
        }
    }

    /// Calls `parse` one nesting level deeper. If the depth or node limit is reached, the rest of
    /// the input is discarded and the parse is marked as incomplete.
    fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Node) -> Node {
        self.nodes += 1;
        if self.depth == DEPTH_MAX || self.nodes > self.nodes_max {
            self.is_too_deep |= self.depth == DEPTH_MAX;
            self.rest = "";
            self.is_whole = false;
            return Node::Opaque(Vec::new());
        }
        self.depth += 1;
        let node = parse(self);
        self.depth -= 1;
        node
    }

    /// Parses statements up to the closing bracket `close`, or to the end of the input.
    fn statements(&mut self, close: Option<char>) -> Node {
        let mut all = Vec::new();
        loop {
            self.blanks(true);
            if self.takes(";") || self.takes("&&") || self.takes("||") {
                continue;
            }
            if self.peek() == close || self.peek().is_none() {
                self.is_whole &= self.next() == close;
                return Node::Sequence(all);
            }
            let before = self.rest.len();
            all.push(self.nested(Self::statement));
            if self.rest.len() == before {
                _ = self.next();
                self.is_whole = false;
            }
        }
    }

    fn statement(&mut self) -> Node {
        let word = self.rest.split(|letter: char| !letter.is_alphabetic()).next().unwrap_or_default();
        let behind = &self.rest[word.len()..];
        if behind.starts_with(|letter: char| !letter.is_whitespace() && !"({[;})".contains(letter)) {
            return self.pipeline();
        }
        if is_one_of(word, CONTROL) || is_one_of(word, JUMPS) {
            self.rest = behind;
        }
        self.is_whole &= !is_one_of(word, &["class", "enum", "workflow", "configuration", "data"]);
        if is_one_of(word, CONTROL) { self.control() } else { self.pipeline() }
    }

    /// Parses the names, types, condition and block after a control keyword such as `if` or
    /// `while`. The condition and the block are both assumed to run.
    fn control(&mut self) -> Node {
        let mut parts = Vec::new();
        loop {
            self.blanks(true);
            if self.takes("{") {
                parts.push(self.statements(Some('}')));
                return Node::Sequence(parts);
            } else if self.takes("(") {
                parts.push(Node::Opaque(vec![self.statements(Some(')'))]));
                self.blanks(true);
                if self.peek() != Some('{') {
                    return Node::Sequence(parts);
                }
            } else if self.peek() == Some('[') {
                self.type_name();
            } else if self.take_while(|letter| is_name(letter) || "-:,".contains(letter)).is_empty() {
                self.is_whole = false;
                return Node::Sequence(parts);
            }
        }
    }

    fn pipeline(&mut self) -> Node {
        self.blanks(false);
        let is_number = self.rest.starts_with(|letter: char| letter.is_ascii_digit())
            && !self.rest.trim_start_matches(|letter: char| letter.is_ascii_digit()).starts_with(['z', 'Z']);
        let begins_value = |letter: char| "$@([{-!+,".contains(letter) || is_quote(letter);
        let first =
            if is_number || self.rest.starts_with(begins_value) { self.expression(true) } else { self.command() };
        self.blanks(false);
        // `foreach ($file in …)` is treated as an assignment too.
        let assigns =
            ["=", "+=", "-=", "*=", "/=", "??=", "in ", "In ", "IN "].into_iter().any(|sign| self.takes(sign));
        if assigns {
            self.blanks(true);
            return Node::Assignment(Box::new([first, self.nested(Self::statement)]));
        }
        let mut all = vec![first];
        loop {
            self.blanks(false);
            let redirect = self.rest.trim_start_matches(['1', '2', '3', '4', '5', '6', '*']);
            if let Some(target) = redirect.strip_prefix('>') {
                self.rest = target.trim_start_matches('>');
                self.blanks(false);
                if !self.takes("&1") && !self.takes("&2") {
                    all.push(Node::Command(vec![Node::Text("tee-object".into()), self.argument()]));
                }
            } else if !self.rest.starts_with("||") && self.takes("|") {
                self.blanks(true);
                all.push(self.nested(Self::command));
            } else {
                return Node::Pipeline(all);
            }
        }
    }

    /// Parses a command in argument mode. A leading call operator (`&`) or dot-sourcing operator
    /// (`.`) is skipped.
    fn command(&mut self) -> Node {
        if !self.takes("&") {
            let _ = self.takes(". ") || self.rest.starts_with(".(") && self.takes(".");
        }
        let mut words = Vec::new();
        loop {
            self.blanks(false);
            let is_redirect = self.rest.trim_start_matches(['1', '2', '3', '4', '5', '6', '*']).starts_with('>');
            if is_redirect || self.peek().is_none_or(|letter| ";|&)}\r\n".contains(letter)) {
                return Node::Command(words);
            } else if self.takes(",") {
                self.blanks(true);
            } else if self.takes("--%") {
                let line = self.take_while(|letter| !matches!(letter, '\n' | '|'));
                words.extend(line.split_whitespace().map(|word| Node::Text(word.to_owned())));
            } else {
                words.push(self.nested(Self::argument));
            }
        }
    }

    /// Parses one argument, which is either a value or a word that may contain quotes and
    /// variables.
    fn argument(&mut self) -> Node {
        let mut parts = Vec::new();
        if self.rest.starts_with(['(', '{', '@', '$']) || self.rest.starts_with(is_quote) {
            let is_closed = self.rest.starts_with(['(', '{']);
            parts.push(self.value());
            if is_closed {
                return Node::Concat(parts);
            }
        }
        while let Some(letter) = self.peek().filter(|letter| !letter.is_whitespace() && !";|&,(){}".contains(*letter)) {
            self.nodes += 1;
            parts.push(match letter {
                _ if self.nodes > self.nodes_max => self.nested(Self::primary),
                '$' => self.nested(Self::primary),
                _ if is_quote(letter) => self.nested(Self::primary),
                '`' => Node::Text(self.escape().to_string()),
                _ => Node::Text(
                    self.take_while(|letter| {
                        !letter.is_whitespace() && !is_quote(letter) && !";|&,(){}$`".contains(letter)
                    })
                    .to_owned(),
                ),
            });
        }
        Node::Concat(parts)
    }

    /// Parses operands and the operators between them. `has_lists` is `false` in method arguments,
    /// where a comma ends the expression.
    fn expression(&mut self, has_lists: bool) -> Node {
        let mut operands = vec![self.nested(Self::operand)];
        let mut is_sum = true;
        let mut is_list = true;
        loop {
            self.blanks(false);
            let is_assignment = self.rest.bytes().take(3).find(|byte| !b"+-*/?".contains(byte)) == Some(b'=');
            let operator = match self.peek() {
                _ if is_assignment || self.rest.starts_with("*>") => "",
                Some(',') if !has_lists => "",
                Some('-') => self.take_while(|letter| letter == '-' || letter.is_ascii_alphabetic()),
                _ => self.take_while(|letter| "+*/%,?:.".contains(letter)),
            };
            match operator {
                "" if operands.len() == 1 || is_list => return Node::Sequence(operands),
                "" if is_sum => return Node::Concat(operands),
                "" => return Node::Opaque(operands),
                "++" | "--" => continue,
                _ => {
                    is_sum = is_sum && operator == "+";
                    is_list = is_list && operator == ",";
                }
            }
            self.blanks(true);
            operands.push(self.nested(Self::operand));
        }
    }

    /// Parses a value with any unary operators and casts before it.
    fn operand(&mut self) -> Node {
        self.blanks(false);
        if self.rest.starts_with(['-', '!', '+', ',']) {
            self.next();
            self.take_while(|letter| letter.is_ascii_alphabetic());
            return Node::Opaque(vec![self.nested(Self::operand)]);
        }
        let value = self.value();
        let Node::Type(name) = &value else { return value };
        let after_type = self.rest;
        self.blanks(true);
        if !self
            .rest
            .starts_with(|letter: char| "$@([{".contains(letter) || is_quote(letter) || letter.is_ascii_digit())
        {
            self.rest = after_type;
            return value;
        }
        let cast = self.nested(Self::operand);
        if is_one_of(name, &["string", "void", "io.fileinfo", "io.directoryinfo", "uri"]) {
            cast
        } else {
            Node::Opaque(vec![cast])
        }
    }

    /// Parses a value with any member accesses, method calls and indexes after it.
    fn value(&mut self) -> Node {
        let mut value = self.primary();
        for _ in 0..DEPTH_MAX {
            let names_member = |rest: &str| {
                rest.starts_with(|letter: char| is_name(letter) || is_quote(letter) || "$(".contains(letter))
            };
            if self.takes("[") {
                value = Node::Opaque(vec![value, self.nested(|parser| parser.statements(Some(']')))]);
                continue;
            }
            let Some(rest) = ["::", ".", "?."]
                .iter()
                .find_map(|sign| self.rest.strip_prefix(sign))
                .filter(|rest| names_member(rest))
            else {
                return value;
            };
            self.rest = rest;
            self.nodes += 1;
            let name = match self.take_while(is_name) {
                "" => self.nested(Self::primary),
                name => Node::Text(name.to_owned()),
            };
            let arguments = self.takes("(").then(|| self.arguments());
            value = Node::Member(Box::new([value, name]), arguments);
        }
        self.is_whole = false;
        value
    }

    /// Parses the arguments of a method call and the closing parenthesis.
    fn arguments(&mut self) -> Vec<Node> {
        let mut all = Vec::new();
        loop {
            self.blanks(true);
            let before = self.rest.len();
            if self.takes(")") {
                return all;
            } else if !self.takes(",") {
                all.push(self.expression(false));
            }
            if self.rest.len() == before {
                self.is_whole = false;
                return all;
            }
        }
    }

    fn primary(&mut self) -> Node {
        if self.takes("(") || self.takes("$(") || self.takes("@(") {
            return self.statements(Some(')'));
        } else if self.takes("@{") {
            return self.table();
        } else if self.takes("{") {
            return self.statements(Some('}'));
        } else if self.takes("${") {
            return Node::Variable(self.take_until("}").to_lowercase());
        } else if self.takes("@'") {
            return Node::Text(self.take_until("\n'@").trim_start().to_owned());
        } else if self.takes("@\"") {
            let mut inner = Parser { rest: self.take_until("\n\"@").trim_start(), ..*self };
            let text = inner.expandable(false);
            *self = Parser { rest: self.rest, ..inner };
            return text;
        }
        match self.peek() {
            Some('[') => Node::Type(self.type_name()),
            Some('$' | '@') => {
                self.next();
                self.variable()
            }
            Some(quote) if SINGLE_QUOTES.contains(&quote) => self.verbatim(),
            Some(quote) if DOUBLE_QUOTES.contains(&quote) => {
                self.next();
                self.expandable(true)
            }
            first => {
                self.is_whole &= first.is_some_and(|first| first.is_ascii_digit());
                Node::Text(self.take_while(is_name).to_owned())
            }
        }
    }

    /// Parses the variable name after `$`, including a drive or scope prefix, as in `env:TEMP`.
    fn variable(&mut self) -> Node {
        let mut name = self.take_while(is_name).to_lowercase();
        if self.rest.strip_prefix(':').is_some_and(|rest| rest.starts_with(is_name)) && self.takes(":") {
            let inner = self.take_while(is_name).to_lowercase();
            name = if name == "env" { format!("env:{inner}") } else { inner };
        }
        if name.is_empty() && !self.takes("?") { Node::Text("$".into()) } else { Node::Variable(name) }
    }

    /// Parses a type literal, `[name]`, which may contain nested brackets and attribute arguments.
    fn type_name(&mut self) -> String {
        let mut open = 0;
        let closes = |letter: char| {
            open += i32::from(letter == '[') - i32::from(letter == ']');
            open == 0
        };
        let end = self.rest.find(closes);
        let name = &self.rest[1..end.unwrap_or(self.rest.len())];
        self.is_whole &= end.is_some() && !name.contains('{') && !name.contains("$(");
        self.rest = end.map_or("", |end| &self.rest[end + 1..]);
        name.trim().to_lowercase().trim_start_matches("system.").to_owned()
    }

    /// Parses the entries of a hash table, `@{ name = value; … }`.
    fn table(&mut self) -> Node {
        let mut values = Vec::new();
        loop {
            self.blanks(true);
            if self.takes("}") {
                return Node::Opaque(values);
            } else if self.takes(";") {
                continue;
            } else if self.take_while(is_name).is_empty() {
                values.push(self.nested(Self::value));
            }
            self.blanks(false);
            if !self.takes("=") {
                self.is_whole = false;
                return Node::Opaque(values);
            }
            self.blanks(true);
            values.push(self.nested(Self::statement));
        }
    }

    /// Parses a single-quoted string, in which a doubled quote represents one quote.
    fn verbatim(&mut self) -> Node {
        let mut text = String::new();
        self.next();
        loop {
            text.push_str(self.take_while(|letter| !SINGLE_QUOTES.contains(&letter)));
            self.is_whole &= self.next().is_some();
            if !self.rest.starts_with(SINGLE_QUOTES) {
                return Node::Text(text);
            }
            text.extend(self.next());
        }
    }

    /// Parses a string in which variables and `$( … )` are expanded. The string ends at the closing
    /// quote if `has_quote` is set, and otherwise at the end of the input.
    fn expandable(&mut self, has_quote: bool) -> Node {
        let mut parts = Vec::new();
        let mut text = String::new();
        loop {
            text.push_str(
                self.take_while(|letter| !("$`".contains(letter) || has_quote && DOUBLE_QUOTES.contains(&letter))),
            );
            match self.peek() {
                Some('`') => text.push(self.escape()),
                Some('$') => parts.extend([Node::Text(std::mem::take(&mut text)), self.nested(Self::primary)]),
                end => {
                    self.next();
                    self.is_whole &= end.is_some() == has_quote;
                    if !self.rest.starts_with(DOUBLE_QUOTES) {
                        parts.push(Node::Text(text));
                        return Node::Concat(parts);
                    }
                    text.extend(self.next());
                }
            }
        }
    }

    /// Parses an escape sequence, which is a backtick and the character after it.
    fn escape(&mut self) -> char {
        self.next();
        match self.next() {
            Some('n') => '\n',
            Some('t') => '\t',
            Some('r') => '\r',
            other => other.unwrap_or('`'),
        }
    }
}

fn is_quote(letter: char) -> bool {
    SINGLE_QUOTES.contains(&letter) || DOUBLE_QUOTES.contains(&letter)
}
