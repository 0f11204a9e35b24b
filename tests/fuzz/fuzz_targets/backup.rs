//! Entry point of the `backup` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::backup::TARGET);
