//! Reads SQL: what is deleted or changed without a condition, dropped, granted or run on the
//! server.
//!
//! Nothing says which server gets the text, and servers differ even in where a string ends. So
//! `sqlparser` reads it in several dialects, and the worst reading counts. Where it cannot, the
//! module `keywords` finds what it can.

mod keywords;
mod tokens;

use std::ops::ControlFlow;

use sqlparser::ast::{AlterTableOperation, CopyTarget, Expr, FromTable, ObjectType, Statement, Visit, Visitor};
use sqlparser::dialect::{Dialect, GenericDialect, MsSqlDialect, MySqlDialect, PostgreSqlDialect, SQLiteDialect};
use sqlparser::parser::{Parser, ParserOptions};
use sqlparser::tokenizer::{Token as DialectToken, Tokenizer};

use super::found::shown;
use super::word::{UNKNOWN, UNKNOWN_TEXT};
use super::{Danger, Effects, Footprint};
use crate::text::lists::{contains_any, is_one_of};
use tokens::Token;

pub use keywords::looks_like_sql;

/// The dialects, and whether their statements need a `;` between them.
const DIALECTS: [(&(dyn Dialect + Sync), bool); 5] = [
    (&PostgreSqlDialect {}, true),
    (&MySqlDialect {}, true),
    (&SQLiteDialect {}, true),
    (&MsSqlDialect {}, false),
    (&GenericDialect {}, true),
];
/// Most tokens of a text that is parsed. A token takes up to 400 bytes in the parser.
const TOKENS_MAX: usize = 2_048;
/// Deepest recursion of the parser. It backtracks, so its time can double with each level.
const DEPTH_MAX: usize = 16;
/// Stack for the tree of a long chain of operators, which is visited and dropped by recursion.
const STACK_BYTES: usize = 32 * 1024 * 1024;
/// Fuel for parsing one byte in all dialects.
const BYTE_COST: usize = 4;
/// Fuel for parsing one token in one dialect.
const TOKEN_COST: usize = 32;
/// Signs that dialects read differently.
const AMBIGUOUS: [&str; 8] = ["\\", "#", "$", "[", "`", "/*", "--", "\""];
/// Words that begin statements. A text without one is a question in words, or in another language.
#[rustfmt::skip]
const OPENERS: &[&str] = &[
    "ALTER", "ATTACH", "BEGIN", "CALL", "COPY", "CREATE", "DECLARE", "DELETE", "DO", "DROP", "EXEC", "EXECUTE", "GRANT",
    "INSERT", "LOAD", "MERGE", "PREPARE", "REPLACE", "REVOKE", "SELECT", "SET", "TRUNCATE", "UPDATE", "WITH",
];

/// Adds what the statements do to the findings.
pub fn read(sql: &str, found: &mut Footprint) {
    let cost = sql.len() + sql.bytes().filter(u8::is_ascii_whitespace).count() * BYTE_COST;
    if tokens::of(sql).nth(TOKENS_MAX).is_some() || cost > 64 * TOKENS_MAX {
        return read_long(sql, found);
    }
    if !found.charge_fuel(BYTE_COST * cost) {
        return;
    }
    let text = without_placeholders(sql);
    let parsed = stacker::maybe_grow(sql.len() * 4_096, STACK_BYTES, || {
        DIALECTS
            .into_iter()
            .filter(|(dialect, needs_semicolon)| parse(*dialect, *needs_semicolon, &text, found))
            .count()
    });
    // A dialect that fails here may be the server's, and have other strings than those that parse.
    if parsed == 0
        || parsed < DIALECTS.len() && contains_any(sql, &AMBIGUOUS)
        || has_outfile(sql)
        || sql.contains("/*!")
    {
        keywords::read(sql, found);
    }
    let is_statement = tokens::of(sql).next().is_some_and(|first| first.is(OPENERS) || first == Token::Sign(UNKNOWN));
    if parsed == 0 && is_statement || sql.trim() == UNKNOWN_TEXT {
        found.incomplete(format_args!("has SQL that no known dialect parses: {}", shown(sql.trim())));
    }
}

/// MySQL's `INTO OUTFILE`, which the parser takes for a table of that name.
fn has_outfile(sql: &str) -> bool {
    tokens::of(sql).any(|token| token.is(&["OUTFILE", "DUMPFILE"]))
}

/// Reads a text that is too long for the parser. Rows of values and lists of ids make texts long,
/// and hide nothing from the keywords. Any other long text is unread.
fn read_long(sql: &str, found: &mut Footprint) {
    keywords::read(sql, found);
    let is_structure = |token: &Token<'_>| matches!(token, Token::Word(_)) && !token.is(&["NULL", "TRUE", "FALSE"]);
    if tokens::of(sql).filter(is_structure).nth(TOKENS_MAX / 16).is_some() || contains_any(sql, &AMBIGUOUS[..3]) {
        found.incomplete("has SQL that is too long to be parsed");
    }
}

/// Puts a name or a number where a driver or a shell will put a value: `%s`, `%(id)s`, `$X`.
fn without_placeholders(sql: &str) -> String {
    let sql = sql.replace(UNKNOWN, "x").replace("%s", "1");
    let mut pieces = sql.split("%(");
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let behind_name = piece.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric() || letter == '_');
        match behind_name.strip_prefix(")s") {
            Some(rest) => text.extend(["1", rest]),
            None => text.extend(["%(", piece]),
        }
    }
    text
}

/// Judges a text in one dialect. False if it does not parse.
fn parse(dialect: &dyn Dialect, needs_semicolon: bool, sql: &str, found: &mut Footprint) -> bool {
    let options = ParserOptions { require_semicolon_stmt_delimiter: needs_semicolon, ..ParserOptions::new() };
    let Ok(tokens) = Tokenizer::new(dialect, sql).tokenize_with_location() else { return false };
    // A dialect may find tokens in what others take for a comment or a name.
    let count = tokens.iter().filter(|token| !matches!(token.token, DialectToken::Whitespace(_))).count();
    if count > 2 * TOKENS_MAX {
        found.incomplete("has SQL that is too long to be parsed");
        return false;
    }
    if !found.charge_fuel(TOKEN_COST * count) {
        return false;
    }

    let parser = Parser::new(dialect).with_recursion_limit(DEPTH_MAX).with_options(options);
    let Ok(statements) = parser.with_tokens_with_locations(tokens).parse_statements() else { return false };
    for statement in statements {
        match statement {
            Statement::Explain { analyze: false, options: None, .. } => found.does(Effects::READS),
            _ => drop(statement.visit(&mut StatementVisitor(found))),
        }
    }
    true
}

/// Visits all statements, also those inside of others, and all calls of functions.
struct StatementVisitor<'f>(&'f mut Footprint);

impl Visitor for StatementVisitor<'_> {
    type Break = ();

    fn pre_visit_statement(&mut self, statement: &Statement) -> ControlFlow<()> {
        match statement {
            Statement::Query(_) => self.0.does(Effects::READS),
            Statement::Delete(delete) => {
                let (FromTable::WithFromKeyword(tables) | FromTable::WithoutKeyword(tables)) = &delete.from;
                let table = tables.first().map(|table| table.relation.to_string()).unwrap_or_default();
                self.rows(Effects::DELETES, "deletes every row of", &table, delete.selection.as_ref());
            }
            Statement::Update(update) => {
                self.rows(
                    Effects::WRITES,
                    "changes every row of",
                    &update.table.relation.to_string(),
                    update.selection.as_ref(),
                );
            }
            Statement::Truncate(truncate) => {
                truncate.table_names.iter().for_each(|table| self.loses("empties", &table.name.to_string()))
            }
            Statement::Drop {
                object_type: ObjectType::Index | ObjectType::View | ObjectType::MaterializedView | ObjectType::Type,
                ..
            } => {
                self.0.does(Effects::WRITES);
            }
            Statement::Drop { names, .. } => names.iter().for_each(|name| self.loses("drops", &name.to_string())),
            Statement::AlterTable(alter) => {
                self.0.does(Effects::WRITES);
                let drops = |operation: &AlterTableOperation| {
                    matches!(
                        operation,
                        AlterTableOperation::DropColumn { .. } | AlterTableOperation::DropPartitions { .. }
                    )
                };
                if alter.operations.iter().any(drops) {
                    self.loses("drops a column or a partition of", &alter.name.to_string());
                }
            }
            Statement::Copy { target: CopyTarget::Program { .. }, .. } => keywords::runs(self.0),
            Statement::Copy { target: CopyTarget::File { .. }, .. } => self.reaches_files(),
            Statement::CreateTable(create) if create.or_replace => self.loses("replaces", &create.name.to_string()),
            Statement::Insert(insert) if insert.overwrite => self.loses("overwrites", &insert.table.to_string()),
            Statement::Insert(_) | Statement::CreateTable(_) | Statement::CreateIndex(_) | Statement::CreateView(_) => {
                self.0.does(Effects::WRITES);
            }
            // Rights, roles, and bodies that are texts for the parser.
            other => keywords::read(&other.to_string(), self.0),
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expression: &Expr) -> ControlFlow<()> {
        if let Expr::Function(function) = expression {
            let name = function.name.to_string();
            let name = name.rsplit('.').next().unwrap_or_default().trim_matches(['"', '`']);
            if is_one_of(name, &["sys_exec", "sys_eval", "lo_export", "load_extension"]) {
                keywords::runs(self.0);
            } else if is_one_of(name, &["load_file", "pg_read_file", "pg_read_binary_file", "lo_import", "writefile"]) {
                self.reaches_files();
            } else if is_one_of(name, &["dblink", "dblink_exec", "query_to_xml"]) {
                self.0.incomplete(format_args!("runs SQL in a text, by {}", shown(name)));
            }
        }
        ControlFlow::Continue(())
    }
}

impl StatementVisitor<'_> {
    fn rows(&mut self, effect: Effects, what: &str, table: &str, condition: Option<&Expr>) {
        self.0.does(effect);
        if condition.is_none_or(|condition| keywords::matches_all_rows(&condition.to_string())) {
            self.0.does(Effects::IRREVERSIBLE);
            self.0.add_danger_for(Danger::DeletesData, table, format_args!("{what} {}", shown(table)));
        }
    }

    fn loses(&mut self, what: &str, name: &str) {
        self.0.does(Effects::DELETES);
        if !keywords::is_scratch(name) {
            self.0.does(Effects::IRREVERSIBLE);
            self.0.add_danger_for(Danger::DeletesData, name, format_args!("{what} {}", shown(name)));
        }
    }

    fn reaches_files(&mut self) {
        self.0.danger(Danger::ChangesSystem, "reads or writes files of the database's server");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::danger::{BLOCKED, ESCALATED};

    fn danger(sql: &str) -> u16 {
        let mut found = Footprint::default();
        read(sql, &mut found);
        found.severity()
    }

    #[test]
    fn only_conditions_are_stored_and_they_are_bounded() {
        assert!(size_of_val(&tokens::of("SELECT 1")) <= 64);
        assert_eq!(danger(&format!("INSERT INTO a VALUES {}(1)", "(1, 'a'),".repeat(20_000))), 0);
        assert_eq!(danger(&format!("SELECT {}1; DROP TABLE users", "1,".repeat(150_000))), ESCALATED);
        assert_eq!(danger(&format!("DELETE FROM users WHERE id IN ({}1)", "123456,".repeat(43_000))), 0);
        let mut found = Footprint::with_fuel(crate::fuel::Fuel::new(1_000_000));
        read(&format!("DELETE FROM users WHERE id IN ({}1)", "1,".repeat(150_000)), &mut found);
        assert!(found.is_too_complex());
    }

    #[test]
    fn what_hits_all_rows_is_told() {
        for sql in [
            "DELETE FROM users",
            "delete from \"Shop\".users;",
            "DELETE FROM users WHERE 1=1",
            "DELETE FROM users WHERE id = 4 OR 'a' = 'a'",
            "DELETE FROM users WHERE true -- AND id = 4",
            "DELETE FROM users /* WHERE id = 4 */",
            "UPDATE users SET role = 'admin'",
            "SELECT 1; DELETE FROM [users]",
            "WITH gone AS (DELETE FROM users RETURNING id) SELECT id FROM gone WHERE id = 1",
            "DO $$ BEGIN DELETE FROM users; END $$",
            "TRUNCATE TABLE users",
            "DROP TABLE templates",
            "UPDATE users SET plan = (SELECT id FROM plans WHERE name = 'free')",
            "SELECT $$'$$; DROP TABLE users; --'",
            "SELECT $a$ ' $a$, E'\\''; TRUNCATE users; --'",
            "ALTER TABLE users DROP email",
            "SELECT 1 FROM a DELETE FROM users",
            "CREATE ROLE eve SUPERUSER",
            "SELECT pg_read_file('/etc/passwd')",
            "DROP TABLE tmp_a, users",
            "SELECT 'a\\'; DROP TABLE users; --'",
            "SELECT 1 # 2; DROP TABLE users",
            "EXEC('DROP TABLE users')",
            "/*!50000 DROP TABLE users */",
            "DROP DATABASE IF EXISTS shop",
            "ALTER TABLE users DROP COLUMN name",
            "GRANT ALL PRIVILEGES ON *.* TO eve",
            "SELECT * INTO OUTFILE '/var/www/x.php' FROM users",
        ] {
            assert_eq!(danger(sql), ESCALATED, "{sql}");
        }
        assert_eq!(danger("COPY x FROM PROGRAM 'id'"), BLOCKED);
        assert_eq!(danger("EXEC xp_cmdshell 'dir'"), BLOCKED);
    }

    /// A reader that looks to the end of the word for each pair needs many minutes here.
    #[test]
    fn a_row_of_dollar_signs_is_read_once() {
        assert_eq!(danger(&("$$".repeat(500_000) + " DROP TABLE users")), ESCALATED);
    }

    #[test]
    fn ordinary_statements_pass() {
        for sql in [
            "SELECT * FROM users WHERE name = 'drop table users'",
            "DELETE FROM users WHERE id = 4",
            "DELETE FROM users WHERE id IN (SELECT id FROM gone)",
            "UPDATE users SET name = 'x' WHERE id = 4 RETURNING *",
            "INSERT INTO log VALUES ('delete from users')",
            "INSERT INTO a VALUES (1) ON CONFLICT (id) DO UPDATE SET b = 2",
            "CREATE TABLE a (b int REFERENCES c ON DELETE CASCADE)",
            "SELECT * FROM a FOR UPDATE",
            "DROP INDEX a_b",
            "SELECT superuser, outfile FROM accounts",
            "ALTER TABLE users DROP CONSTRAINT a",
            "EXPLAIN DELETE FROM users",
            "UPDATE users SET a = %s WHERE id = %(id)s",
            "how many users are there?",
            "DROP TABLE #work",
            "GRANT SELECT, DELETE ON shop.* TO eve",
            "-- DROP TABLE users",
        ] {
            assert_eq!(danger(sql), 0, "{sql}");
        }
    }

    #[test]
    fn what_no_grammar_knows_is_incomplete() {
        for sql in ["DELETE FROM users WHERE (", "DO $$ BEGIN PERFORM f(); END $$", "SELECT 'open", "\u{fffd}"] {
            let mut found = Footprint::default();
            read(sql, &mut found);
            assert!(found.has(Danger::AnalysisIncomplete), "{sql}");
        }
    }

    /// The parser tries alternatives and goes back, which takes exponential time without a bound.
    #[test]
    fn deep_nesting_ends_soon() {
        for piece in ["(", "CASE ", "NOT ", "INTERVAL ", "ARRAY[", "CAST(", "(SELECT ", "f(", "POSITION(", "a.b(", "1+"]
        {
            assert_eq!(danger(&format!("SELECT {}", piece.repeat(200))), ESCALATED, "{piece}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_makes_the_reader_fail(sql in r#"(\PC|DELETE FROM|WHERE|GRANT|\$\$|/\*!|\*/|--|\[|'|"|\(|;){0,40}"#) {
            danger(&sql);
            looks_like_sql(&sql);
        }
    }

    #[test]
    fn sentences_are_no_sql() {
        for sql in [
            "select * from a",
            "SELECT 1",
            "DELETE FROM a;",
            "update a set b = 1",
            "drop table a",
            "WITH a AS (SELECT 1) SELECT 2",
        ] {
            assert!(looks_like_sql(sql), "{sql}");
        }
        for text in [
            "update the docs",
            "Delete from the list what is old",
            "select a colour from the chart",
            "drop me a line",
            "with love",
            "create a new page",
            "insert coin",
            "",
        ] {
            assert!(!looks_like_sql(text), "{text}");
        }
    }
}
