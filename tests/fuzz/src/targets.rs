//! The fuzz targets, one module each.

pub mod arguments;
#[cfg(feature = "decoders")]
pub mod backup;
pub mod code;
#[cfg(feature = "decoders")]
pub mod frames;
#[cfg(feature = "decoders")]
pub mod log;
pub mod policy;
pub mod powershell;
pub mod shell;
pub mod sql;
