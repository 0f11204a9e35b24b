//! Writes the pages in `docs/reference/` from the code, and compares the committed ones with it.
//!
//! `NETHICAL_WRITE=1 cargo test -p nethical-node reference` rewrites them.
#![allow(clippy::disallowed_methods, reason = "reads and writes this repository's own documents")]

use std::path::Path;

mod commands;
mod http;

/// Compares a committed page with what the code says. Writes it instead if `NETHICAL_WRITE` is set.
fn compare(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    if std::env::var_os("NETHICAL_WRITE").is_some() {
        return std::fs::write(&path, text).expect("the page is written");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    let differs = committed.lines().zip(text.lines()).position(|(old, new)| old != new);
    assert!(
        committed == text,
        "docs/reference/{name} is out of date from line {}: run NETHICAL_WRITE=1 cargo test -p nethical-node reference",
        differs.unwrap_or_else(|| committed.lines().count().min(text.lines().count())) + 1
    );
}

/// Returns a table with these columns, or nothing if it has no rows.
fn table(columns: &[&str], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
    let head = line(columns.iter().map(ToString::to_string).collect());
    let rule = format!("|{}\n", "---|".repeat(columns.len()));
    let body = rows.iter().map(|row| line(row.iter().map(|cell| escaped(cell)).collect()));
    format!("{head}{rule}{}\n", body.collect::<String>())
}

/// Returns a text for a cell of a table. There, a bar would end the cell, and `<x>` outside of code
/// would be a tag.
fn escaped(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    let parts = line.split('`').enumerate();
    let parts = parts.map(|(index, part)| if index % 2 == 0 { part.replace('<', "\\<") } else { part.to_owned() });
    parts.collect::<Vec<_>>().join("`")
}

/// Returns a text as a sentence with a full stop.
fn sentence(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() || text.ends_with(['.', '!', '?', ':']) { text.to_owned() } else { format!("{text}.") }
}
