//! An empty library that makes all packages build their dependencies with the same Cargo features.
//! Its manifest lists every dependency feature that any package in the workspace uses.
//!
//! Cargo resolves features for the selected packages only. Without this library, `cargo test -p X`
//! would compile its own variant of about a hundred crates. Every package has this library as a
//! development dependency, and the executable enables it through a default feature.
//! `cargo hakari generate` writes the manifest.
