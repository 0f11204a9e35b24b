//! The `nethical` executable.
//!
//! It is a package of its own so that a change to the console or the documentation, which it embeds,
//! does not recompile the node's library.

use nethical_node::Build;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    nethical_node::main(Build { console: include!(concat!(env!("OUT_DIR"), "/console.rs")) })
}
