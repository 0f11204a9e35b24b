//! Entry point of the `policy` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::policy::TARGET);
