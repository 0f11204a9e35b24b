//! Checks the shape of files: their opening comment and their name.

use crate::source::Source;

/// Names that say nothing about the contents.
const EMPTY_NAMES: [&str; 6] = ["mod", "util", "utils", "common", "helpers", "misc"];

/// Finds a file that does not begin with `//!`.
pub fn silent_file(file: &Source) -> Vec<String> {
    let opening = file.text.lines().next().unwrap_or_default();
    match opening.strip_prefix("//! ") {
        Some(words) if words.split_whitespace().count() >= 3 => Vec::new(),
        _ => vec![format!("{}:1: does not open with `//!` and what it is for", file.path)],
    }
}

/// Finds a file or directory with an empty name.
pub fn empty_name(file: &Source) -> Vec<String> {
    let stem = file.path.trim_end_matches(".rs");
    let bad = stem.split('/').find(|part| EMPTY_NAMES.contains(part));
    bad.map(|part| format!("{}: `{part}` says nothing about what is inside", file.path)).into_iter().collect()
}

#[test]
fn a_silent_file_is_told() {
    assert!(silent_file(&Source::new("a.rs", "//! Opens the listener.\n")).is_empty());
    for bad in ["", "use a;\n", "// Opens the listener.\n", "//! placeholder\n", "\n//! Opens the listener.\n"] {
        assert_eq!(silent_file(&Source::new("a.rs", bad)).len(), 1, "{bad:?}");
    }
}

#[test]
fn an_empty_name_is_told() {
    assert!(empty_name(&Source::new("cluster/src/model.rs", "")).is_empty());
    for bad in ["a/src/mod.rs", "a/src/util.rs", "a/tests/common/x.rs", "a/src/helpers.rs"] {
        assert_eq!(empty_name(&Source::new(bad, "")).len(), 1, "{bad}");
    }
}
