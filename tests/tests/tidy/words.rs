//! Finds forbidden words: unfinished work, local paths, and hosts of package registries.
//!
//! The words are joined from halves, so that this file does not match itself.

use crate::source::Source;

/// Words for unfinished work, in comments and text. Clippy finds the macros for it.
const UNFINISHED: [&str; 2] = [concat!("TO", "DO"), concat!("FIX", "ME")];

/// Directories of the machines on which this was written, and hosts of package registries.
const PLACES: [&str; 8] = [
    concat!("/wo", "rk/"),
    concat!("/ro", "ot/.cargo"),
    concat!("crates", ".io"),
    concat!("docs", ".rs/"),
    concat!("registry.np", "mjs.org"),
    concat!("py", "pi.org"),
    concat!("pythonho", "sted.org"),
    concat!("proxy.go", "lang.org"),
];

/// Finds unfinished work.
pub fn unfinished(file: &Source) -> Vec<String> {
    found(&file.path, &file.text, &UNFINISHED, "is left unfinished")
}

/// Finds local paths and registry hosts. Ignores lock files, which must name their registry.
pub fn places(path: &str, text: &str) -> Vec<String> {
    if path == "Cargo.lock" || path.ends_with("/Cargo.lock") {
        return Vec::new();
    }
    found(path, text, &PLACES, "names a place that only one machine or one registry has")
}

fn found(path: &str, text: &str, words: &[&str], why: &str) -> Vec<String> {
    let lines = text.lines().enumerate();
    lines
        .filter_map(|(index, line)| {
            let word = words.iter().find(|word| line.contains(**word))?;
            Some(format!("{path}:{}: `{word}` {why}", index + 1))
        })
        .collect()
}

#[test]
fn unfinished_work_is_told() {
    for word in UNFINISHED {
        let text = format!("fn f() {{}}\n// {word} later\n");
        let complaints = unfinished(&Source::new("a.rs", text));
        assert_eq!(complaints.len(), 1, "{word}");
        assert!(complaints[0].starts_with("a.rs:2:"), "{}", complaints[0]);
    }
    assert!(unfinished(&Source::new("a.rs", "// what there is to do; ignored; a methodology\n")).is_empty());
}

#[test]
fn places_are_told_and_the_lock_file_is_not() {
    for place in PLACES {
        assert_eq!(places("a.md", &format!("see\n{place}x\n")).len(), 1, "{place}");
        assert!(places("Cargo.lock", place).is_empty() && places("a/Cargo.lock", place).is_empty());
        assert_eq!(places("aCargo.lock", place).len(), 1, "{place}");
    }
    assert!(places("a.md", "/etc/nethical/node.toml, /var/lib/nethical, a framework/, 127.0.0.1\n").is_empty());
}
