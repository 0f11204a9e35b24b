//! Entry point of the `arguments` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::arguments::TARGET);
