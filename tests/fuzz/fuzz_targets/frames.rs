//! Entry point of the `frames` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::frames::TARGET);
