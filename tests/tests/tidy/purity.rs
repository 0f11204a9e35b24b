//! Checks the names that code may use: pure crates cannot reach the outside, and some libraries are
//! limited to one folder.

use std::collections::BTreeSet;

use crate::source::Source;

/// Crates whose functions depend only on their arguments.
const PURE: [&str; 3] = ["protocol/src/", "governance/src/", "audit/src/"];

/// Names that give access to clocks, random numbers, disks, the environment, threads or runtimes.
const OUTSIDE: [&str; 11] = [
    "tokio",
    "std::fs",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "Instant",
    "SystemTime",
    "rand",
    "thread",
    "env",
    "stdin",
];

/// Libraries that only one folder may use: (crate, folder).
const DOORS: [(&str, &str); 6] = [
    ("ractor_cluster", "node/src/supervisor/"),
    ("openraft", "cluster/replicate/src"),
    ("cedar_policy", "governance/src/policy"),
    ("axum", "node/src/door"),
    ("object_store", "cluster/host/src/objects"),
    ("jsonwebtoken", "cluster/src/node/tokens"),
];

/// Returns the files that are only compiled for tests, because their parent declares them so.
pub fn test_files(files: &[Source]) -> BTreeSet<String> {
    let mut tests = BTreeSet::new();
    for file in files {
        let folder = match file.path.rsplit_once('/') {
            Some((folder, "lib.rs" | "main.rs")) => folder.to_owned(),
            _ => file.path.trim_end_matches(".rs").to_owned(),
        };
        let declared = file.code.split("#[cfg(test)]").skip(1).filter_map(|rest| {
            let mut rest = rest.trim_start();
            while let Some((_, behind)) = rest.strip_prefix("#[").and_then(|attribute| attribute.split_once("]\n")) {
                rest = behind.trim_start();
            }
            let (item, _) = rest.split_once(';')?;
            let name = item.trim_start_matches("pub ").trim_start_matches("pub(crate) ").strip_prefix("mod ")?;
            (!name.contains('{')).then(|| format!("{folder}/{name}.rs"))
        });
        tests.extend(declared);
    }
    tests
}

/// Finds names of the outside in a pure crate, except in tests.
pub fn impure(file: &Source) -> Vec<String> {
    if !PURE.iter().any(|pure| file.path.starts_with(pure)) {
        return Vec::new();
    }
    let code = file.code_outside_tests();
    let lines = code.lines().enumerate();
    lines
        .filter_map(|(index, line)| {
            let name = OUTSIDE.iter().find(|name| names(line, name))?;
            Some(format!("{}:{}: a pure crate names `{name}`", file.path, index + 1))
        })
        .collect()
}

/// Finds uses of a library outside of its folder.
pub fn escaped(file: &Source) -> Vec<String> {
    let strangers = DOORS.iter().filter(|(_, door)| !file.path.starts_with(door));
    strangers
        .filter(|(library, _)| file.code.lines().any(|line| names(line, &format!("{library}::"))))
        .map(|(library, door)| format!("{}: names {library}, which stays behind {door}", file.path))
        .collect()
}

/// Returns true if the line uses the name as a path of its own: `tokio::…`, `Instant` or `env!`,
/// but not `command` or `my_env`.
fn names(line: &str, name: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(name).any(|(at, _)| {
        let before = line[..at].chars().next_back().is_none_or(|c| !is_word(c) && c != '.');
        let after = line[at + name.len()..].chars().next().is_none_or(|c| name.ends_with(':') || !is_word(c));
        before && after
    })
}

#[test]
fn an_impure_line_is_told_and_tests_are_not() {
    let pure = |text: &str| impure(&Source::new("audit/src/a.rs", text));
    assert!(pure("//! tokio\nlet brand = operand(command, \"std::fs\"); // Instant\nself.env = 1;").is_empty());
    assert!(pure("fn f() {}\n#[cfg(test)]\nmod tests {\n use std::time::Instant;\n}\n").is_empty());
    for bad in [
        "use tokio::sync;",
        "std::fs::read(p)",
        "Instant::now()",
        "time::SystemTime",
        "use rand::Rng;",
        "env!(\"A\")",
        "std::thread::spawn(f)",
    ] {
        assert_eq!(pure(bad).len(), 1, "{bad}");
    }
    assert!(impure(&Source::new("cluster/src/a.rs", "use tokio::sync;")).is_empty());
}

#[test]
fn test_files_are_those_declared_for_tests() {
    let files = [
        Source::new("audit/src/lib.rs", "#[cfg(test)]\n#[allow(x, reason = \"y\")]\nmod vectors;\npub mod tree;"),
        Source::new(
            "audit/src/tree.rs",
            "mod tiles;\n#[cfg(test)]\nmod tree_tests;\n#[cfg(test)]\nmod tests {\n mod inner;\n}\n#[cfg(test)]\npub(crate) mod measured;",
        ),
    ];
    let expected = ["audit/src/tree/measured.rs", "audit/src/tree/tree_tests.rs", "audit/src/vectors.rs"];
    assert_eq!(test_files(&files), expected.map(str::to_owned).into_iter().collect());
}

#[test]
fn a_library_outside_its_door_is_told() {
    let text = "use openraft::Raft;";
    assert!(escaped(&Source::new("cluster/replicate/src/group.rs", text)).is_empty());
    assert_eq!(escaped(&Source::new("cluster/src/lead.rs", text)).len(), 1);
    assert!(escaped(&Source::new("cluster/src/lead.rs", "// openraft::Raft\nlet myopenraft::x;")).is_empty());
}
