//! Checks that the pure crates name no clock, random numbers, disk, network, environment or thread.

use crate::source::Source;

/// Packages whose functions depend only on their arguments.
pub const PURE: [&str; 5] =
    ["nethical-protocol", "nethical-ledger", "nethical-analysis", "nethical-policy", "nethical-audit"];

/// Segments of paths that lead outside of the program.
const IMPURE: [&str; 11] =
    ["tokio", "fs", "TcpStream", "TcpListener", "UdpSocket", "Instant", "SystemTime", "rand", "thread", "env", "stdin"];

/// Finds paths with such a segment, except in tests.
pub fn impure(file: &Source) -> Vec<String> {
    let complaints = file.outline.references.iter().filter_map(|reference| {
        let name = reference.segments.iter().find(|segment| IMPURE.contains(&segment.as_str()))?;
        Some(format!("{}:{}: a pure crate names `{name}`", file.path, reference.line))
    });
    complaints.collect()
}

#[test]
fn an_impure_path_is_reported_unless_a_test_has_it() {
    let reported = |body: &str| impure(&Source::new("a.rs", format!("fn f() {{ {body} }}"))).len();
    assert_eq!(reported("let brand = operand(command, \"std::fs\"); /* Instant */ self.env = m!(self.env);"), 0);
    assert_eq!(reported("#[cfg(test)] mod tests { use std::time::Instant; }"), 0);
    for bad in [
        "use tokio::sync;",
        "use std::{fmt, fs};",
        "std::fs::read(p)",
        "m!(Instant::now())",
        "let t: time::SystemTime;",
        "use rand::Rng;",
        "m!(env!(\"A\"))",
        "std::thread::spawn(f)",
    ] {
        assert_eq!(reported(bad), 1, "{bad}");
    }
}
