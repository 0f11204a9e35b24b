//! Entry point of the `log` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::log::TARGET);
