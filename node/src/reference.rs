//! Checks that the generated files in `docs/reference` are up to date. They are committed, because the
//! binary embeds them and therefore needs them before it is compiled.
//!
//! `NETHICAL_WRITE=1 cargo test -p nethical-node reference` rewrites them.
#![allow(clippy::disallowed_methods, reason = "reads and writes this repository's own documents")]

use serde_json::Value;

use crate::server::http::{openapi, routes};

mod commands;
mod compatibility;

#[test]
fn the_committed_openapi_document_is_the_one_that_nodes_serve() {
    let document: Value = serde_json::from_str(&openapi::document(&routes::all())).expect("the document is JSON");
    assert_up_to_date("openapi.json", &format!("{document:#}\n"));
}

#[test]
fn the_committed_command_reference_matches_the_command_line() {
    assert_up_to_date("commands.md", &commands::render());
}

fn assert_up_to_date(name: &str, generated: &str) {
    let path = format!("{}/../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("NETHICAL_WRITE").is_some() {
        std::fs::write(path, generated).expect("the document is written");
        return;
    }

    let committed = std::fs::read_to_string(path).unwrap_or_default();
    let equal_lines = committed.lines().zip(generated.lines()).take_while(|(old, new)| old == new).count();
    assert!(
        committed == generated,
        "docs/reference/{name} is out of date from line {}: run NETHICAL_WRITE=1 cargo test -p nethical-node reference",
        equal_lines + 1
    );
}
