//! Entry point of the `sql` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::sql::TARGET);
