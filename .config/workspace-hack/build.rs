//! An empty build script, without which Cargo ignores the build dependencies.

fn main() {}
