//! An empty library that makes all packages build their dependencies with the same Cargo features.
//! Its manifest lists every dependency feature that any package in the workspace uses.
//!
//! Cargo chooses dependency features based on the packages it builds. Without this library,
//! `cargo test -p X` would recompile about a hundred crates with different features. Every package
//! has this library as a development dependency, and the executable enables it through a default
//! feature. `cargo hakari generate` writes the manifest.
