//! Distributes administrators' changes to every partition.

pub mod change;
pub mod compact;
pub mod pump;
