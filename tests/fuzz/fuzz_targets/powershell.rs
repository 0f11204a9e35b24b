//! Entry point of the `powershell` fuzz target.
#![no_main]

nethical_fuzz::entry_point!(nethical_fuzz::targets::powershell::TARGET);
