//! Parses simple commands, blocks, conditionals, loops and function definitions.

use super::super::tree::{Body, Command, List, Part, Template, Variable};
use super::Parser;
use super::word::Mode;

/// Maximum number of bytes that are searched for the end of an arithmetic expression.
const SUM_BYTES_MAX: usize = 256;

/// The branches of a conditional, each as a condition and a body.
type Arms<'a> = Vec<(List<'a>, List<'a>)>;

impl<'a> Parser<'a> {
    /// Parses a compound command. Returns `None` if the next command is a simple command.
    pub(super) fn block(&mut self) -> Option<Body<'a>> {
        let keyword = self.keyword();
        self.at += keyword.len();
        let body = match keyword {
            "{" => {
                let list = self.list();
                self.expect_keyword("}");
                Body::Group(list)
            }
            "[[" => Body::Choice(self.test(), Vec::new()),
            "if" => Body::Choice(Vec::new(), self.condition()),
            "while" | "until" => {
                let condition = self.list();
                Body::Choice(Vec::new(), vec![(condition, self.repeated())])
            }
            "for" | "select" => self.for_each(),
            "case" => self.case(),
            "function" => {
                self.blanks();
                let name = self.template().source;
                self.blanks();
                self.takes_brackets();
                self.function(name)
            }
            _ => {
                self.at -= keyword.len();
                return self.bracket();
            }
        };
        Some(body)
    }

    fn bracket(&mut self) -> Option<Body<'a>> {
        if self.is_sum() {
            return Some(Body::Choice(vec![self.sum()], Vec::new()));
        }
        // If `((` is not closed within the search limit, it could start either a subshell or a long
        // arithmetic expression. The difference matters, because `<<` starts a here-document only
        // in a subshell. Assume a subshell and mark the parse as incomplete.
        self.is_whole &= !self.looking_at("((") || self.sum_end().is_some();
        self.takes("(").then(|| {
            let list = self.list();
            self.expect(")");
            Body::Subshell(list)
        })
    }

    /// Returns `true` if an arithmetic expression comes next, that is, a `((` that is closed by
    /// `))`. For example, `((i + 1))` is arithmetic, but `((a); b)` is a pair of nested subshells.
    pub(super) fn is_sum(&self) -> bool {
        self.looking_at("((")
            && self.sum_end().is_some_and(|end| self.text.as_bytes().get(self.at + end + 1) == Some(&b')'))
    }

    /// With the parser at `((`, returns the offset of the `)` that closes the inner parenthesis.
    fn sum_end(&self) -> Option<usize> {
        let ahead = &self.text.as_bytes()[self.at..];
        let mut open = 0;
        let closes = |byte: &u8| {
            open += i32::from(*byte == b'(') - i32::from(*byte == b')');
            open == 1 && *byte == b')'
        };
        ahead.iter().take(SUM_BYTES_MAX).position(closes)
    }

    /// Parses an arithmetic expression, `((…))`.
    pub(super) fn sum(&mut self) -> Template<'a> {
        let start = self.at;
        self.expect("((");
        let parts = self.inside(|parser| parser.parts(Mode::Sum));
        self.expect("))");
        Template { source: &self.text[start..self.at], parts: vec![Part::Sum(parts)] }
    }

    /// Parses the words of a `[[ … ]]` test, up to and including `]]`.
    fn test(&mut self) -> Vec<Template<'a>> {
        let mut words = Vec::new();
        loop {
            self.gap();
            match self.peek() {
                _ if self.eat_keyword("]]") => return words,
                None | Some(b';') => {
                    self.is_whole = false;
                    return words;
                }
                Some(b'(' | b')' | b'&' | b'|' | b'<' | b'>') => self.at += 1,
                _ => words.push(self.template()),
            }
        }
    }

    fn condition(&mut self) -> Arms<'a> {
        let mut arms = Vec::new();
        loop {
            let condition = self.list();
            self.expect_keyword("then");
            arms.push((condition, self.list()));
            self.charge(2 * size_of::<List<'_>>());
            if !self.eat_keyword("elif") {
                break;
            }
        }
        if self.eat_keyword("else") {
            arms.push((Vec::new(), self.list()));
        }
        self.expect_keyword("fi");
        arms
    }

    /// Parses a loop body, `do … done`. Some shells also allow a body without these keywords. Such
    /// a body is parsed too, but the parse is marked as incomplete.
    fn repeated(&mut self) -> List<'a> {
        self.expect_keyword("do");
        let list = self.list();
        self.expect_keyword("done");
        list
    }

    fn for_each(&mut self) -> Body<'a> {
        self.blanks();
        if self.looking_at("((") {
            let header = vec![self.sum()];
            self.next_line();
            return Body::Choice(header, vec![(Vec::new(), self.repeated())]);
        }
        let name = self.name();
        self.gap();
        let values = match self.eat_keyword("in") {
            true => self.templates(),
            false => vec![Template {
                source: "",
                parts: vec![Part::Quoted(vec![Part::Variable(Box::new(Variable {
                    name: "@",
                    ..Variable::default()
                }))])],
            }],
        };
        self.next_line();
        Body::Loop(name, values, self.repeated())
    }

    fn next_line(&mut self) {
        self.blanks();
        self.takes(";");
        self.gap();
    }

    /// Parses words up to the end of the command.
    fn templates(&mut self) -> Vec<Template<'a>> {
        let mut templates = Vec::new();
        loop {
            self.blanks();
            let template = self.template();
            if template.source.is_empty() {
                return templates;
            }
            templates.push(template);
        }
    }

    fn case(&mut self) -> Body<'a> {
        self.blanks();
        let mut words = vec![self.template()];
        self.gap();
        self.expect_keyword("in");
        let mut arms = Vec::new();
        loop {
            self.gap();
            if self.peek().is_none() || self.eat_keyword("esac") {
                return Body::Choice(words, arms);
            }
            self.takes("(");
            words.extend(self.templates());
            while self.takes("|") {
                words.extend(self.templates());
            }
            self.expect(")");
            arms.push((Vec::new(), self.list()));
            self.charge(2 * size_of::<List<'_>>());
            if !(self.takes(";;&") || self.takes(";;") || self.takes(";&")) {
                self.expect_keyword("esac");
                return Body::Choice(words, arms);
            }
        }
    }

    /// Consumes the `()` after a function name, and returns whether it was present.
    fn takes_brackets(&mut self) -> bool {
        let start = self.at;
        self.takes("(");
        self.blanks();
        let is_closed = self.at > start && self.takes(")");
        self.at = if is_closed { self.at } else { start };
        is_closed
    }

    /// Parses a function body but keeps only its source text, which is analysed at each call.
    fn function(&mut self, name: &'a str) -> Body<'a> {
        self.gap();
        let start = self.at;
        self.command();
        Body::Function(name, &self.text[start..self.at])
    }

    /// Parses a simple command, which consists of assignments, a program, arguments and
    /// redirections in any order. Also parses a function definition of the form `name() …`.
    pub(super) fn simple(&mut self) -> Command<'a> {
        let mut words = Vec::new();
        let mut redirects = Vec::new();
        loop {
            self.blanks();
            if let Some(redirect) = self.redirect() {
                redirects.push(redirect);
                continue;
            }
            if let [Template { source, .. }] = words[..]
                && self.takes_brackets()
            {
                return Command { body: self.inside(|parser| parser.function(source)), redirects };
            }
            let template = self.template();
            if template.source.is_empty() {
                // A `Vec` initially allocates four elements, which wastes memory for a one-word
                // command.
                if words.len() == 1 {
                    words.shrink_to_fit();
                }
                return Command { body: Body::Simple(words), redirects };
            }
            words.push(template);
        }
    }
}
