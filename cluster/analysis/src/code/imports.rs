//! Tracks the names that are bound by imports, destructuring and loops.

use super::tokens::Token;
use super::{Interpreter, Value};
use crate::fuel::BYTES_PER_UNIT;
use crate::programs::{Word, file_access};

/// Fuel cost of looking up a file.
const LOOKUP_COST: usize = 64;

impl<'a> Interpreter<'a, '_> {
    /// Analyses the next statement. It may stop partway, and the next call continues from there.
    pub(super) fn eval_statement(&mut self) {
        let next = self.tokens.get(self.pos + 1);
        match (self.peek(), next) {
            (Some(Token::Name("from")), Some(Token::Name(_))) => self.eval_from_import(),
            (Some(Token::Name("import")), Some(Token::Name(_) | Token::Symbol('{' | '*'))) => self.eval_import(),
            (Some(Token::Name("const" | "let" | "var")), Some(Token::Symbol('{'))) => self.eval_destructuring(),
            (Some(Token::Name("for")), Some(Token::Name(name))) => self.eval_for_loop(name),
            (Some(Token::Name("def" | "function")), Some(Token::Name(name))) => self.define_function(name),
            _ => drop(self.eval_expression()),
        }
    }

    /// Consumes and returns the tokens up to the end of the statement.
    fn take_statement(&mut self) -> Vec<Token<'a>> {
        let rest = self.tokens.starting_at(self.pos);
        let line: Vec<Token<'a>> = rest.take_while(|token| *token != Token::End).collect();
        self.pos += line.len();
        line
    }

    fn bind(&mut self, alias: &'a str, name: String) {
        if !self.charge_fuel(size_of::<Value>() / BYTES_PER_UNIT + name.len()) {
            return;
        }
        self.check_imported_file(&name);
        self.bindings.insert(alias, Value::from_name(name));
    }

    /// Analyses an import of a dangerous file that the agent itself wrote, as if the code ran that
    /// file. Imports of other files are ignored here.
    pub(super) fn check_imported_file(&mut self, name: &str) {
        let (directory, name) = name.rsplit_once('/').unwrap_or((".", name));
        let stem = name.split('.').next().unwrap_or_default();
        let extensions: &[&str] = if self.language == "python" { &["py"] } else { &["js", "mjs", "cjs", "ts"] };
        let has_tracked_files = self.footprint.environment.files.is_some() || !self.footprint.written_files.is_empty();
        for extension in extensions.iter().filter(|_| has_tracked_files) {
            let file = Word::literal(format!("{directory}/{stem}.{extension}"));
            if self.footprint.charge_fuel(file.text.len() + LOOKUP_COST)
                && self.footprint.file_state(&self.footprint.classify_path(&file).path).danger.is_some()
            {
                file_access::analyse_execution(&file, self.language, self.footprint);
            }
        }
    }

    /// Parses a Python statement such as `from shutil import rmtree as r`.
    fn eval_from_import(&mut self) {
        let line = self.take_statement();
        let pos = line.iter().position(|token| *token == Token::Name("import")).unwrap_or(line.len());
        let module = dotted_name(&line[1..pos]);
        if !self.charge_copy(module.len() * line.len()) {
            return;
        }
        for (name, alias) in aliases(&line[pos..]) {
            self.bind(alias, format!("{module}.{name}"));
        }
    }

    /// Parses `import os as o` in Python, or `import { rm as r } from 'fs'` in JavaScript.
    fn eval_import(&mut self) {
        let line = self.take_statement();
        let module =
            line.iter().rev().find_map(|token| if let Token::Text(text, _) = token { Some(*text) } else { None });
        if !self.charge_copy(module.map_or(0, str::len) * line.len()) {
            return;
        }
        let is_named_import = line.contains(&Token::Symbol('{'));
        for (name, alias) in aliases(&line[1..]) {
            let name = match module.map(|module| module.trim_start_matches("node:")) {
                Some(module) if is_named_import => format!("{module}.{name}"),
                module => module.unwrap_or(name).to_owned(),
            };
            self.bind(alias, name);
        }
    }

    /// Parses a destructuring assignment such as `const { rmSync: r } = require('fs')`.
    fn eval_destructuring(&mut self) {
        // Without a closing brace, the pattern extends to the last token.
        let end = self.tokens.starting_at(self.pos).position(|token| token == Token::Symbol('}'));
        let end = self.pos + end.unwrap_or(self.tokens.count() - self.pos - 1);
        let pattern: Vec<Token<'a>> = (self.pos + 1..end).filter_map(|pos| self.tokens.get(pos)).collect();
        let bindings: Vec<_> = aliases(&pattern).collect();
        self.pos = end + 1;
        if self.eat('=') {
            let module = self.eval_expression();
            if !self.charge_copy(bindings.len() * module.heap_bytes()) {
                return;
            }
            for (name, alias) in bindings {
                let mut value = module.clone();
                value.access_member(name);
                self.bindings.insert(alias, value);
            }
        }
    }

    /// Parses `for name in names`. The loop variable is bound to the entire list, so that it stands
    /// for all elements.
    fn eval_for_loop(&mut self, name: &'a str) {
        self.pos += 2;
        if self.peek() == Some(Token::Name("in")) {
            self.pos += 1;
            let iterable = self.eval_expression();
            self.bindings.insert(name, iterable);
        }
    }
}

fn dotted_name(tokens: &[Token<'_>]) -> String {
    let names = tokens.iter().filter_map(|token| if let Token::Name(name) = token { Some(*name) } else { None });
    names.collect::<Vec<_>>().join(".")
}

/// Returns pairs of an imported name and its local alias. The forms are `a as b`, `a: b`, and a
/// plain `a`, which is its own alias.
fn aliases<'a, 't>(tokens: &'t [Token<'a>]) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a, 't> {
    tokens.split(|token| matches!(token, Token::Symbol(','))).filter_map(|part| {
        let mut names = part.iter().filter_map(|token| match token {
            Token::Name("as" | "import" | "from") => None,
            Token::Name(name) => Some(*name),
            _ => None,
        });
        let first = names.next()?;
        Some((first, names.next_back().unwrap_or(first)))
    })
}
