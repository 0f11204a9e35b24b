//! Entry point of the `code` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::code::TARGET);
