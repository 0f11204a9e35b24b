//! Finds import cycles between sibling modules. Submodules count as part of their parent: if `a::x`
//! imports `b::y`, then `a` imports `b`. A module may freely import its own ancestors and
//! descendants.

use std::collections::{BTreeMap, BTreeSet};

use crate::modules::{Dependency, Modules};
use crate::source::Source;

/// Maps each module to the siblings that it imports. The inner value is the file and line of one
/// import of that sibling.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// Finds the imports that are part of a cycle.
pub fn cycles(modules: &Modules<'_>) -> Vec<String> {
    let mut graph = Graph::new();
    for Dependency { from, to, location } in modules.dependencies() {
        if let Some((from, to)) = siblings(&from, &to) {
            graph.entry(from).or_default().entry(to).or_insert(location);
        }
    }
    let mut complaints = Vec::new();
    for (from, used) in &graph {
        for (to, location) in used.iter().filter(|(to, _)| reaches(&graph, to, from)) {
            complaints.push(format!("{location}: import cycle: {from} imports {to}, which depends on {from}"));
        }
    }
    complaints
}

/// Returns the two sibling modules that contain `from` and `to`. For example, `a/b/x` and `a/c/y`
/// give `a/b` and `a/c`. Returns `None` if one module contains the other.
fn siblings(from: &str, to: &str) -> Option<(String, String)> {
    let from: Vec<&str> = from.split('/').collect();
    let to: Vec<&str> = to.split('/').collect();
    let common = from.iter().zip(&to).take_while(|(from, to)| from == to).count();
    Some((from.get(..=common)?.join("/"), to.get(..=common)?.join("/")))
}

/// Returns `true` if `goal` is reachable from `start`, using a depth-first search.
fn reaches(graph: &Graph, start: &str, goal: &str) -> bool {
    let mut visited = BTreeSet::new();
    let mut stack = vec![start];
    while let Some(module) = stack.pop() {
        let used = graph.get(module).into_iter().flat_map(|used| used.keys()).map(String::as_str);
        stack.extend(used.filter(|next| visited.insert(*next)));
    }
    visited.contains(goal)
}

#[test]
fn every_import_of_a_cycle_is_reported() {
    let reported = |files: &[(&str, &str)]| -> Vec<String> {
        let files: Vec<Source> = files.iter().map(|(path, text)| Source::new(format!("a/src/{path}"), *text)).collect();
        let file_of = |complaint: &String| complaint.split(':').next().unwrap_or_default().replace("a/src/", "");
        cycles(&Modules::new(&files)).iter().map(file_of).collect()
    };
    let lib = ("lib.rs", "use b::c::C; #[cfg(test)] mod spec;");
    let fine = [lib, ("b.rs", "use crate::d::D; mod c;"), ("b/c.rs", "use super::B; use crate::d;"), ("d.rs", "")];
    assert!(reported(&fine).is_empty(), "imports between parent and child are not a cycle");
    assert!(reported(&[lib, ("d.rs", "use crate::spec;"), ("spec.rs", "use crate::d::D;")]).is_empty(), "test module");
    let direct = [lib, ("b.rs", "mod c;"), ("b/c.rs", "fn f() { m!(crate::d::g()) }"), ("d.rs", "use super::b::c::C;")];
    assert_eq!(reported(&direct), ["b/c.rs", "d.rs"]);
    let re_exported = [lib, ("b.rs", "use crate::d::D;"), ("b/c.rs", "struct C;"), ("d.rs", "use crate::C;")];
    assert_eq!(reported(&re_exported), ["b.rs", "d.rs"]);
    let glob = [lib, ("b.rs", "use e::*;"), ("b/e.rs", "struct E; use crate::b::f;"), ("b/f.rs", "use super::E;")];
    assert_eq!(reported(&glob), ["b/e.rs", "b/f.rs"]);
}
