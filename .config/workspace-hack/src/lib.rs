//! An empty library whose manifest names every feature of a dependency that any package uses.
//!
//! Cargo resolves features for the selected packages only, so `cargo test -p X` would otherwise
//! compile its own variant of about a hundred crates. Every package has this one as a development
//! dependency, and the executable has it as a default feature. `cargo hakari generate` writes the
//! manifest.
