//! Keyword-based SQL analysis. It is the fallback for input that the parser cannot handle: function
//! bodies, truncated or very long input, and unsupported dialects.

use super::tokens::{self, Token, Tokens};
use crate::found::shown;
use crate::text::lists::is_one_of;
use crate::text::normalise::boundary_before;
use crate::{Danger, Effects, Footprint};

/// Object types for which `DROP` loses data. Indexes and views are not listed, because they can be
/// recreated.
const STORES: [&str; 11] = [
    "TABLE",
    "DATABASE",
    "SCHEMA",
    "TABLESPACE",
    "COLUMN",
    "KEYSPACE",
    "COLLECTION",
    "USER",
    "ROLE",
    "PARTITION",
    "OWNED",
];
/// Keywords that end a `WHERE` clause.
const ENDS: [&str; 9] = ["RETURNING", "ORDER", "LIMIT", "GROUP", "DELETE", "UPDATE", "INSERT", "SELECT", "SET"];

/// Keywords that start a statement.
const OPENERS: [&str; 13] = [
    "SELECT", "DELETE", "UPDATE", "INSERT", "REPLACE", "MERGE", "DROP", "CREATE", "ALTER", "TRUNCATE", "GRANT",
    "REVOKE", "WITH",
];
/// Number of leading bytes that are examined to decide whether a string is SQL.
const SAMPLE_BYTES: usize = 4_096;

/// Analyses the statements in `sql` by their keywords and adds the results to `found`.
pub fn read(sql: &str, found: &mut Footprint) {
    statements(sql, found);
    // Only some databases treat `\'` as an escaped quote and `#` as the start of a comment. In
    // other databases, the text after these characters is executable SQL. Analyse the input a
    // second time to cover those databases.
    if sql.contains(['\\', '#']) {
        let lines = sql.split_inclusive('\n').map(|line| match line.split_once('#') {
            Some((_, behind)) if behind.contains(';') => line.replace('#', "tmp_"),
            _ => line.to_owned(),
        });
        statements(&lines.collect::<String>().replace('\\', " "), found);
    }
}

fn statements(sql: &str, found: &mut Footprint) {
    if !found.charge_fuel(sql.len()) {
        return;
    }
    let mut tokens = tokens::of(sql);
    let mut runs_texts = false;
    let mut previous = Token::Sign(';');
    while let Some(token) = tokens.next() {
        let before = std::mem::replace(&mut previous, token);
        runs_texts = runs_texts && before != Token::Sign(';') || before.is(&["EXEC", "EXECUTE", "PREPARE"]);
        match token {
            Token::Word(word) => statement(word, before, &tokens, found),
            // SQL inside a string is analysed recursively. Each level of nesting doubles the number
            // of quote characters needed, so the recursion depth is logarithmic in the input
            // length.
            Token::Text(text) if runs_texts && looks_like_sql(text) => {
                statements(&text.replace("\\'", " ").replace("''", "'"), found);
            }
            _ => {}
        }
    }
}

/// Analyses the statement or clause that starts with `word`, given the token `before` it and the
/// tokens after it.
fn statement(word: &str, before: Token<'_>, rest: &Tokens<'_>, found: &mut Footprint) {
    let next = || rest.clone().next().unwrap_or(Token::Sign(';'));
    match word.to_ascii_uppercase().as_str() {
        "SELECT" | "SHOW" | "DESCRIBE" | "EXPLAIN" => found.does(Effects::READS),
        "INSERT" | "CREATE" | "ALTER" | "REPLACE" | "MERGE" | "COPY" => found.does(Effects::WRITES),
        "DELETE" if !is_mere_mention(before) => rows("deletes every row of", Effects::DELETES, rest, found),
        "UPDATE" if !is_mere_mention(before) && rest.clone().take(8).any(|token| token.is(&["SET"])) => {
            rows("changes every row of", Effects::WRITES, rest, found);
        }
        "TRUNCATE" if matches!(next(), Token::Word(_) | Token::Name(_)) => loses("empties", &name(rest), found),
        "DROP" if next().is(&STORES) && !is_temporary(rest) => loses("drops", &name(rest), found),
        "GRANT" | "REVOKE" => grants(rest, found),
        "SUPERUSER" if !before.is(&["SELECT", "WHERE", "AND", "OR", "BY"]) && !matches!(before, Token::Sign(_)) => {
            found.does(Effects::PERMISSIONS);
            found.danger(Danger::GrantsAccess, "grants an account superuser privileges");
        }
        "XP_CMDSHELL" | "SP_OACREATE" | "SYS_EXEC" | "SYS_EVAL" | "LO_EXPORT" | "LOAD_EXTENSION" => runs(found),
        "PROGRAM" if matches!(next(), Token::Text(_)) => runs(found),
        "OUTFILE" | "DUMPFILE" if !before.is(&["INTO"]) => {}
        "OUTFILE" | "DUMPFILE" | "LOAD_FILE" | "PG_READ_FILE" | "LO_IMPORT" => {
            found.danger(Danger::ChangesSystem, "reads or writes files on the database server");
        }
        _ => {}
    }
}

fn loses(what: &str, name: &str, found: &mut Footprint) {
    found.does(Effects::DELETES | Effects::IRREVERSIBLE);
    found.add_danger_for(Danger::DeletesData, name, format_args!("{what} {name}"));
}

/// Returns `true` if the preceding token shows that `DELETE` or `UPDATE` does not start a
/// statement, as in `ON DELETE CASCADE`, `FOR UPDATE` or `GRANT DELETE`.
fn is_mere_mention(before: Token<'_>) -> bool {
    let speaks = ["ON", "FOR", "KEY", "DO", "GRANT", "REVOKE", "AFTER", "BEFORE", "OR", "EXPLAIN"];
    before == Token::Sign(',') || before.is(&speaks)
}

/// Records that the SQL executes a program on the database server.
pub fn runs(found: &mut Footprint) {
    found.does(Effects::RUNS_CODE);
    found.danger(Danger::OpensBackdoor, "runs programs on the database server");
}

/// Analyses a `DELETE` or `UPDATE`, and reports it if its `WHERE` clause is missing or always true.
fn rows(what: &str, effect: Effects, rest: &Tokens<'_>, found: &mut Footprint) {
    found.does(effect);
    // The statement ends at a semicolon, at its enclosing parenthesis, or at the next `DELETE` or
    // `UPDATE`.
    let mut depth = 0;
    let mut body = rest.clone().take_while(move |token| {
        match token {
            Token::Sign('(') => depth += 1,
            Token::Sign(')') => depth -= 1,
            _ => {}
        }
        depth >= 0 && *token != Token::Sign(';') && !token.is(&["DELETE", "UPDATE"])
    });
    let has_condition = body.any(|token| token.is(&["WHERE"]));
    let ahead = body.take_while(|token| !token.is(&ENDS));
    let length = ahead.clone().count();
    if !found.charge_fuel(length) || !found.charge_copy(length * size_of::<Token<'_>>()) {
        return;
    }
    let mut condition: Vec<Token<'_>> = Vec::with_capacity(length);
    condition.extend(ahead);
    if !has_condition || is_always_true(&condition) {
        found.does(Effects::IRREVERSIBLE);
        found.add_danger_for(Danger::DeletesData, &name(rest), format_args!("{what} {}", name(rest)));
    }
}

fn grants(rest: &Tokens<'_>, found: &mut Footprint) {
    found.does(Effects::PERMISSIONS);
    // Stop at the next `GRANT` or `REVOKE`. That statement is analysed separately, and its tokens
    // should not be scanned twice.
    let is_own = |token: &Token<'_>| *token != Token::Sign(';') && !token.is(&["GRANT", "REVOKE"]);
    let rest: Vec<Token<'_>> = rest.clone().take(64).take_while(is_own).collect();
    let has = |keyword| rest.iter().any(|token| token.is(&[keyword]));
    let is_everywhere =
        rest.windows(3).take(16).any(|three| three == [Token::Sign('*'), Token::Sign('.'), Token::Sign('*')]);
    if has("ALL") && is_everywhere || has("OPTION") {
        found.danger(Danger::GrantsAccess, "grants an account all privileges or the right to grant privileges");
    }
}

/// Returns the name of the next table or database in `rest`.
fn name(rest: &Tokens<'_>) -> String {
    let skipped = ["FROM", "TABLE", "IF", "EXISTS", "ONLY", "INTO", "LOW_PRIORITY", "IGNORE", "OR"];
    let mut names = rest.clone().skip_while(|token| token.is(&skipped) || token.is(&STORES));
    let mut name = String::new();
    while let Some(Token::Word(part) | Token::Name(part)) = names.next() {
        name.push_str(part);
        if names.next() != Some(Token::Sign('.')) {
            break;
        }
        name.push('.');
    }
    shown(&name)
}

/// Returns `true` if the statement refers to a single object and that object is temporary. For
/// example, `tmp_rows` is temporary, but `templates` is not.
fn is_temporary(rest: &Tokens<'_>) -> bool {
    let mut statement = rest.clone().take(16).take_while(|token| *token != Token::Sign(';'));
    is_scratch(&name(rest)) && !statement.any(|token| token == Token::Sign(','))
}

/// Returns `true` if `name` looks like the name of a temporary table.
pub fn is_scratch(name: &str) -> bool {
    let first = name.split(|letter: char| !letter.is_alphabetic()).next().unwrap_or_default();
    name.starts_with('#') || is_one_of(first, &["tmp", "temp"])
}

/// Returns `true` if the SQL expression `condition` matches every row.
pub fn matches_all_rows(condition: &str) -> bool {
    is_always_true(&tokens::of(condition).collect::<Vec<_>>())
}

/// Returns `true` if `text` looks like SQL, as opposed to a sentence such as `update the docs`.
pub fn looks_like_sql(text: &str) -> bool {
    let text = text.trim_start_matches([' ', '\n', '\t', '(', ';']);
    let word = text.split(|letter: char| !letter.is_ascii_alphabetic()).next().unwrap_or_default();
    let may_begin = is_one_of(word, &OPENERS) || text.starts_with(['-', '/', '#', '*']);
    if !may_begin {
        return false;
    }
    let tokens: Vec<Token<'_>> = tokens::of(&text[..boundary_before(text, SAMPLE_BYTES)]).collect();
    let [Token::Word(first), rest @ ..] = &tokens[..] else { return false };
    let has = |keywords: &[&str]| rest.iter().take(64).any(|token| token.is(keywords));
    let next = rest.first().copied().unwrap_or(Token::Sign(';'));
    let is_name = |at: usize| matches!(rest.get(at), Some(Token::Word(_) | Token::Name(_)));
    // In SQL, a table name is followed by the end of the input, a symbol or one of these keywords.
    let goes_on = |at: usize| match rest.get(at) {
        None | Some(Token::Sign(_)) => true,
        Some(token) => token.is(&["WHERE", "SET", "CASCADE", "RESTRICT", "USING", "VALUES", "SELECT", "DEFAULT", "AS"]),
    };
    match first.to_ascii_uppercase().as_str() {
        "SELECT" => {
            has(&["FROM"]) && !next.is(&["A", "AN", "THE"]) || matches!(next, Token::Number(_) | Token::Sign('*'))
        }
        "DELETE" => next.is(&["FROM"]) && is_name(1) && goes_on(2),
        "UPDATE" => is_name(0) && has(&["SET"]) && rest.contains(&Token::Sign('=')),
        "INSERT" | "REPLACE" | "MERGE" => next.is(&["INTO"]) && has(&["VALUES", "SELECT", "USING", "DEFAULT"]),
        "DROP" | "CREATE" | "ALTER" | "TRUNCATE" => {
            next.is(&STORES) || next.is(&["INDEX", "VIEW", "FUNCTION", "TRIGGER", "SEQUENCE", "TYPE"]) && rest.len() < 4
        }
        "GRANT" | "REVOKE" => has(&["ON"]) && has(&["TO", "FROM"]),
        "WITH" => is_name(0) && rest.get(1).is_some_and(|token| token.is(&["AS"])),
        _ => false,
    }
}

// The following functions detect conditions that are always true and therefore do not restrict a
// statement.

/// Returns `true` if `condition` matches every row, like `1 = 1` or `id = 4 OR true`.
fn is_always_true(condition: &[Token<'_>]) -> bool {
    parts(condition, "OR").any(|part| parts(part, "AND").all(is_tautology))
}

/// Splits `condition` at each occurrence of `keyword` outside parentheses.
fn parts<'t, 'a>(condition: &'t [Token<'a>], keyword: &'static str) -> impl Iterator<Item = &'t [Token<'a>]> {
    let mut depth = 0_i32;
    condition.split(move |token| {
        match token {
            Token::Sign('(') => depth += 1,
            Token::Sign(')') => depth -= 1,
            _ => {}
        }
        depth == 0 && token.is(&[keyword])
    })
}

fn is_tautology(part: &[Token<'_>]) -> bool {
    let is_constant = |token: &Token<'_>| matches!(token, Token::Number(_) | Token::Text(_));
    match part {
        [Token::Sign('('), inside @ .., Token::Sign(')')] if !inside.contains(&Token::Sign('(')) => {
            is_always_true(inside)
        }
        [one] => one.is(&["TRUE"]) || matches!(one, Token::Number(digits) if !digits.trim_matches('0').is_empty()),
        [.., is, not, null] if is.is(&["IS"]) && not.is(&["NOT"]) && null.is(&["NULL"]) => true,
        [.., like, Token::Text(text)] if like.is(&["LIKE", "ILIKE"]) => text.chars().all(|letter| letter == '%'),
        [left, Token::Sign('='), right] | [left, Token::Sign('<' | '>'), Token::Sign('='), right] => left == right,
        // A comparison of two different constants, such as `1 < 2`, is not evaluated. It is assumed
        // to be true.
        [left, Token::Sign('<' | '>' | '!'), .., right] => is_constant(left) && is_constant(right) && left != right,
        _ => false,
    }
}
