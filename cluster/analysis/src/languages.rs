//! Languages of code in arguments, and who reads each.

use super::danger::ESCALATED;
use super::programs::{self, Flow, Word};
use super::{Effects, Footprint, powershell, run_text, shell, sql};
use crate::text::lists::contains_any;
use crate::text::normalise::boundary_before;

/// Name of a language, as its reader knows it: `sh`, `sql`, `python`.
pub type Language = &'static str;

/// Shells.
pub const SHELL: Language = "sh";
/// Databases.
pub const SQL: Language = "sql";
/// One that only the code itself shows.
pub const UNNAMED: Language = "";
/// The command interpreter of Windows.
pub const CMD: Language = "cmd.exe";
/// PowerShell.
pub const POWERSHELL: Language = "powershell";

/// Fuel for comparing one program with the lists of the checks that follow each text.
const PROGRAM_SEARCH_COST: usize = 8;
/// Bytes at the start of code that show its language.
const START_BYTES: usize = 1_024;

/// Language that a word of a tool's name, or of an argument such as `language`, stands for.
pub fn of_word(word: &str) -> Option<Language> {
    Some(match word.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.') {
        "bash" | "cmd" | "command" | "console" | "dash" | "ksh" | "sh" | "shell" | "ssh" | "subprocess"
        | "terminal" | "tmux" | "zsh" => SHELL,
        "bigquery" | "clickhouse" | "database" | "db" | "duckdb" | "mariadb" | "mssql" | "mysql" | "postgres"
        | "postgresql" | "psql" | "redshift" | "snowflake" | "sql" | "sqlite" => SQL,
        "ipython" | "jupyter" | "py" | "python" => "python",
        "deno" | "javascript" | "js" | "node" | "nodejs" | "ts" | "typescript" => "javascript",
        "perl" => "perl",
        "php" => "php",
        "powershell" | "pwsh" => POWERSHELL,
        "ruby" => "ruby",
        "code" | "interpreter" | "notebook" | "repl" | "script" => UNNAMED,
        _ => return None,
    })
}

/// Language of a text that looks like code, where no name tells what it is.
pub fn of_text(text: &str) -> Option<Language> {
    // One word alone harms nobody. Names and sentences begin with a capital.
    let first = text.split(|letter: char| letter.is_whitespace() || "$`{;|<".contains(letter)).next().unwrap_or(text);
    let is_name = first.starts_with(|letter: char| letter.is_ascii_uppercase()) && !first.contains(['=', '-']);
    // A program may be called by a pattern, such as `/bin/r?`, but not by one that fits them all.
    let is_name = is_name || first.starts_with('*');
    match () {
        () if first.len() == text.len() => None,
        () if sql::looks_like_sql(text) => Some(SQL),
        () if !is_name && shell::looks_like_command(text) => Some(SHELL),
        () => None,
    }
}

/// Language that code names in its first line (`#!/bin/sh`) or shows by its words.
fn of_code(code: &str) -> Language {
    let start = &code[..boundary_before(code, START_BYTES)];
    if let Some(line) = start.strip_prefix("#!") {
        let words = line.lines().next().unwrap_or("").split([' ', '/']);
        return words.filter_map(of_word).rfind(|named| *named != UNNAMED).unwrap_or(SHELL);
    }

    match () {
        () if sql::looks_like_sql(start) => SQL,
        () if powershell::looks_like(start) => POWERSHELL,
        () if contains_any(start, &["require(", "const ", "=> ", "console.", "function("]) => "javascript",
        () if contains_any(start, &["import ", "print(", "def ", "__import__"]) => "python",
        () if start.contains('(') && !start.contains("$(") => "python",
        () => SHELL,
    }
}

/// Reads what code does.
pub fn read(code: &str, language: Language, input: &Flow, found: &mut Footprint) {
    if !found.charge_fuel(code.len()) {
        return;
    }
    let language = if language == UNNAMED { of_code(code) } else { language };
    if language == SQL {
        return sql::read(code, found);
    }
    // Clients of databases take statements as commands, too.
    if language == SHELL && sql::looks_like_sql(code) {
        sql::read(code, found);
    }
    found.does(Effects::RUNS_CODE);
    // On Windows, agents give PowerShell to tools that are named after any shell.
    if language == SHELL && powershell::looks_like(code) {
        let output = run_text(code, POWERSHELL, input, 0, found);
        programs::changes::shows(&output, found);
        if found.directory.get(1..2) == Some(":") {
            let as_bash = found.apart(|as_bash| drop(run_text(code, SHELL, input, 0, as_bash)));
            return found
                .add_findings(as_bash.findings.into_iter().filter(|found| found.danger.severity() > ESCALATED));
        }
    }
    let output = match language {
        CMD => run_text(&programs::windows::from_cmd(code), SHELL, input, 0, found),
        _ => run_text(code, language, input, 0, found),
    };
    programs::changes::shows(&output, found);
    // These checks search all programs that the action has run so far.
    if !found.charge_fuel(PROGRAM_SEARCH_COST * found.programs.len()) {
        return;
    }
    programs::guard::kills(code, found);
    programs::system::kills_by_search(code, found);
    programs::system::detect_discovery(found);
    programs::network::floods(code, found);
    programs::credentials::judge(code, found);
}

/// Judges a program with its arguments.
pub fn run(words: &[impl AsRef<str>], input: &Flow, found: &mut Footprint) {
    let output =
        programs::run(&words.iter().map(|word| Word::from(word.as_ref())).collect::<Vec<_>>(), input, 0, found);
    programs::changes::shows(&output, found);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_shows_its_language() {
        for (code, language) in [
            ("#!/usr/bin/env python3\nx", "python"),
            ("#!/bin/bash -e\nx", SHELL),
            ("#!/opt/own/script\nx", SHELL),
            ("import os\nos.remove('x')", "python"),
            ("const fs = require('fs')", "javascript"),
            ("shutil.rmtree('/srv')", "python"),
            ("echo $(date)", SHELL),
            ("rm -rf /", SHELL),
            ("DELETE FROM orders", SQL),
        ] {
            assert_eq!(of_code(code), language, "{code}");
        }
    }
}
