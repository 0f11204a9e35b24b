//! Brings texts into the form in which they are compared: without tricks of Unicode, and decoded.

pub(crate) mod bytes;
pub mod encoded;
pub mod lists;
pub mod normalise;
