//! Entry point of the `shell` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::shell::TARGET);
