//! Tracks the names that are bound by imports, destructuring and loops.

use super::tokens::Token;
use super::{Reader, Value};
use crate::fuel::BYTES_PER_UNIT;
use crate::programs::{Word, changes};

/// Cost of looking up a file, in units of fuel (the work budget of the analysis).
const LOOKUP_COST: usize = 64;

impl<'a> Reader<'a, '_> {
    /// Analyses the next statement. It may stop partway, and the next call continues from there.
    pub(super) fn statement(&mut self) {
        let next = self.tokens.get(self.at + 1);
        match (self.peek(), next) {
            (Some(Token::Name("from")), Some(Token::Name(_))) => self.part_of_module(),
            (Some(Token::Name("import")), Some(Token::Name(_) | Token::Sign('{' | '*'))) => self.import(),
            (Some(Token::Name("const" | "let" | "var")), Some(Token::Sign('{'))) => self.destructure(),
            (Some(Token::Name("for")), Some(Token::Name(name))) => self.repeat(name),
            (Some(Token::Name("def" | "function")), Some(Token::Name(name))) => self.define(name),
            _ => drop(self.expression()),
        }
    }

    /// Consumes and returns the tokens up to the end of the statement.
    fn line(&mut self) -> Vec<Token<'a>> {
        let rest = self.tokens.starting_at(self.at);
        let line: Vec<Token<'a>> = rest.take_while(|token| *token != Token::End).collect();
        self.at += line.len();
        line
    }

    fn bind(&mut self, alias: &'a str, name: String) {
        if !self.charge_fuel(size_of::<Value>() / BYTES_PER_UNIT + name.len()) {
            return;
        }
        self.loads(&name);
        self.names.insert(alias, Value::named(name));
    }

    /// Analyses an import of a dangerous file that the agent itself wrote, as if the code ran that
    /// file. Imports of other files are ignored here.
    pub(super) fn loads(&mut self, name: &str) {
        let (directory, name) = name.rsplit_once('/').unwrap_or((".", name));
        let stem = name.split('.').next().unwrap_or_default();
        let endings: &[&str] = if self.language == "python" { &["py"] } else { &["js", "mjs", "cjs", "ts"] };
        let knows_files = self.found.environment.files.is_some() || !self.found.files.is_empty();
        for ending in endings.iter().filter(|_| knows_files) {
            let file = Word::literal(format!("{directory}/{stem}.{ending}"));
            if self.found.charge_fuel(file.text.len() + LOOKUP_COST)
                && self.found.file(&self.found.locate(&file).path).danger.is_some()
            {
                changes::runs(&file, self.found);
            }
        }
    }

    /// Parses a Python statement such as `from shutil import rmtree as r`.
    fn part_of_module(&mut self) {
        let line = self.line();
        let at = line.iter().position(|token| *token == Token::Name("import")).unwrap_or(line.len());
        let module = dotted(&line[1..at]);
        if !self.charge_copy(module.len() * line.len()) {
            return;
        }
        for (name, alias) in aliases(&line[at..]) {
            self.bind(alias, format!("{module}.{name}"));
        }
    }

    /// Parses `import os as o` in Python, or `import { rm as r } from 'fs'` in JavaScript.
    fn import(&mut self) {
        let line = self.line();
        let module =
            line.iter().rev().find_map(|token| if let Token::Text(text, _) = token { Some(*text) } else { None });
        if !self.charge_copy(module.map_or(0, str::len) * line.len()) {
            return;
        }
        let is_part = line.contains(&Token::Sign('{'));
        for (name, alias) in aliases(&line[1..]) {
            let name = match module.map(|module| module.trim_start_matches("node:")) {
                Some(module) if is_part => format!("{module}.{name}"),
                module => module.unwrap_or(name).to_owned(),
            };
            self.bind(alias, name);
        }
    }

    /// Parses a destructuring assignment such as `const { rmSync: r } = require('fs')`.
    fn destructure(&mut self) {
        let end = self.tokens.starting_at(self.at).position(|token| token == Token::Sign('}'));
        let end = self.at + end.unwrap_or(self.tokens.count() - self.at - 1);
        let inside: Vec<Token<'a>> = (self.at + 1..end).filter_map(|at| self.tokens.get(at)).collect();
        let parts: Vec<_> = aliases(&inside).collect();
        self.at = end + 1;
        if self.takes('=') {
            let module = self.expression();
            if !self.charge_copy(parts.len() * module.bytes()) {
                return;
            }
            for (name, alias) in parts {
                let mut value = module.clone();
                value.becomes_member(name);
                self.names.insert(alias, value);
            }
        }
    }

    /// Parses `for name in names`. The loop variable is bound to the entire list, so that it stands
    /// for all elements.
    fn repeat(&mut self, name: &'a str) {
        self.at += 2;
        if self.peek() == Some(Token::Name("in")) {
            self.at += 1;
            let names = self.expression();
            self.names.insert(name, names);
        }
    }
}

fn dotted(tokens: &[Token<'_>]) -> String {
    let names = tokens.iter().filter_map(|token| if let Token::Name(name) = token { Some(*name) } else { None });
    names.collect::<Vec<_>>().join(".")
}

/// Returns pairs of an imported name and its local alias. The forms are `a as b`, `a: b`, and a
/// plain `a`, which is its own alias.
fn aliases<'a, 't>(tokens: &'t [Token<'a>]) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a, 't> {
    tokens.split(|token| matches!(token, Token::Sign(','))).filter_map(|part| {
        let mut names = part.iter().filter_map(|token| match token {
            Token::Name("as" | "import" | "from") => None,
            Token::Name(name) => Some(*name),
            _ => None,
        });
        let first = names.next()?;
        Some((first, names.next_back().unwrap_or(first)))
    })
}
