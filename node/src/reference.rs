//! Checks that the committed `docs/reference/openapi.json` is the document that nodes serve.
//!
//! `NETHICAL_WRITE=1 cargo test -p nethical-node reference` rewrites it.
#![allow(clippy::disallowed_methods, reason = "reads and writes this repository's own documents")]

use serde_json::Value;

use crate::server::http::{openapi, routes};

mod compatibility;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/openapi.json");

#[test]
fn the_committed_openapi_document_is_the_one_that_nodes_serve() {
    let document: Value = serde_json::from_str(&openapi::document(&routes::all())).expect("the document is JSON");
    let served = format!("{document:#}\n");
    if std::env::var_os("NETHICAL_WRITE").is_some() {
        std::fs::write(PATH, served).expect("the document is written");
        return;
    }

    let committed = std::fs::read_to_string(PATH).unwrap_or_default();
    let equal_lines = committed.lines().zip(served.lines()).take_while(|(old, new)| old == new).count();
    assert!(
        committed == served,
        "docs/reference/openapi.json is out of date from line {}: \
         run NETHICAL_WRITE=1 cargo test -p nethical-node reference",
        equal_lines + 1
    );
}
