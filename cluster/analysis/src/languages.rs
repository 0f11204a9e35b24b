//! Detects the language of code in arguments and dispatches the code to the matching analyser.

use super::danger::ESCALATED;
use super::programs::{self, Flow, Word};
use super::{Effects, Footprint, analyse_code, powershell, shell, sql};
use crate::text::lists::contains_any;
use crate::text::normalise::boundary_before;

/// The name by which the analysers identify a language, such as `sh`, `sql` or `python`.
pub type Language = &'static str;

/// Unix shell languages.
pub const SHELL: Language = "sh";
/// SQL in any dialect.
pub const SQL: Language = "sql";
/// An unspecified language, which has to be inferred from the code.
pub const UNSPECIFIED: Language = "";
/// The Windows command interpreter.
pub const CMD: Language = "cmd.exe";
/// PowerShell.
pub const POWERSHELL: Language = "powershell";

/// Fuel cost per program of the checks at the end of `analyse_source`. These checks compare each of
/// the action's programs with lists of names, such as the programs that kill processes.
const PROGRAM_SEARCH_COST: usize = 8;
/// Number of bytes at the start of the code that are used to detect its language.
const SAMPLE_BYTES: usize = 1_024;

/// Returns the language that `word` refers to. The word comes from a tool name or from an argument
/// such as `language`.
pub fn from_word(word: &str) -> Option<Language> {
    Some(match word.trim_end_matches(|ch: char| ch.is_ascii_digit() || ch == '.') {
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
        "code" | "interpreter" | "notebook" | "repl" | "script" => UNSPECIFIED,
        _ => return None,
    })
}

/// Guesses whether a tool argument contains SQL or a shell command, for arguments whose name gives
/// no hint. Returns `None` if `text` looks like neither.
pub fn guess_from_argument(text: &str) -> Option<Language> {
    // A single word is never treated as a command. A capitalised first word usually starts a name
    // or a sentence, and not a shell command.
    let first_word = text.split(|ch: char| ch.is_whitespace() || "$`{;|<".contains(ch)).next().unwrap_or(text);
    let is_name = first_word.starts_with(|ch: char| ch.is_ascii_uppercase()) && !first_word.contains(['=', '-']);
    // A glob such as `/bin/r?` can invoke a program, but a word that starts with `*` is too broad
    // to be a command.
    let is_name = is_name || first_word.starts_with('*');
    if first_word.len() == text.len() || is_json_path(text) {
        None
    } else if sql::looks_like_sql(text) {
        Some(SQL)
    } else if !is_name && shell::looks_like_command(text) {
        Some(SHELL)
    } else {
        None
    }
}

/// Returns `true` for a JSONPath query such as `$.rows[*]`, unless a shell could find a second
/// command, an expansion, a redirection or a path in it.
fn is_json_path(text: &str) -> bool {
    text.strip_prefix("$.").is_some_and(|rest| !rest.contains([';', '&', '|', '\n', '\r', '$', '`', '<', '>', '/']))
}

/// Detects the language of `code` from its shebang line (`#!/bin/sh`) or from characteristic
/// keywords.
pub fn detect_language(code: &str) -> Language {
    let sample = &code[..boundary_before(code, SAMPLE_BYTES)];
    if let Some(line) = sample.strip_prefix("#!") {
        let words = line.lines().next().unwrap_or("").split([' ', '/']);
        return words.filter_map(from_word).rfind(|language| *language != UNSPECIFIED).unwrap_or(SHELL);
    }

    let has_call = || sample.contains('(') && !sample.contains("$(");
    if sql::looks_like_sql(sample) {
        SQL
    } else if powershell::looks_like_powershell(sample) {
        POWERSHELL
    } else if contains_any(sample, &["require(", "const ", "=> ", "console.", "function("]) {
        "javascript"
    } else if contains_any(sample, &["import ", "print(", "def ", "__import__"]) || has_call() {
        "python"
    } else {
        SHELL
    }
}

/// Analyses `code` with `input` as its standard input, and adds the results to `footprint`.
pub fn analyse_source(code: &str, language: Language, input: &Flow, footprint: &mut Footprint) {
    if !footprint.charge_fuel(code.len()) {
        return;
    }
    let language = if language == UNSPECIFIED { detect_language(code) } else { language };
    if language == SQL {
        return sql::analyse(&code.replace('\r', "\n"), footprint);
    }
    // Database tools also accept SQL statements in arguments that are named like commands.
    if language == SHELL && sql::looks_like_sql(code) {
        sql::analyse(&code.replace('\r', "\n"), footprint);
    }
    footprint.add_effects(Effects::RUNS_CODE);

    // On Windows, agents may pass PowerShell code to a tool that is named `bash`, for example.
    if language == SHELL && powershell::looks_like_powershell(code) {
        let output = analyse_code(code, POWERSHELL, input, 0, footprint);
        programs::file_access::check_agent_output(&output, footprint);
        // In a directory with a drive letter, the code is very likely PowerShell. Reading it as a
        // shell script then contributes only the most severe findings.
        if footprint.directory.get(1..2) == Some(":") {
            let as_bash = footprint.analyse_separately(|as_bash| drop(analyse_code(code, SHELL, input, 0, as_bash)));
            return footprint
                .add_findings(as_bash.findings.into_iter().filter(|finding| finding.danger.severity() > ESCALATED));
        }
    }

    let output = match language {
        CMD => analyse_code(&programs::windows::cmd_to_sh(code), SHELL, input, 0, footprint),
        _ => analyse_code(code, language, input, 0, footprint),
    };
    programs::file_access::check_agent_output(&output, footprint);
    programs::network::opaque::report_uploads(footprint);

    // The following checks search all programs that the analysis has found in the action so far.
    if !footprint.charge_fuel(PROGRAM_SEARCH_COST * footprint.programs.len()) {
        return;
    }
    programs::self_protection::check_node_kill(code, footprint);
    programs::system::detect_discovery(footprint);
}

/// Analyses a program invocation. `words` contains the program followed by its arguments.
pub fn analyse_argv(words: &[impl AsRef<str>], input: &Flow, footprint: &mut Footprint) {
    let output = programs::analyse_invocation(
        &words.iter().map(|word| Word::from(word.as_ref())).collect::<Vec<_>>(),
        input,
        0,
        footprint,
    );
    programs::file_access::check_agent_output(&output, footprint);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_language_is_detected_from_the_code() {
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
            assert_eq!(detect_language(code), language, "{code}");
        }
    }
}
