//! Brings texts into the form in which they are compared: without tricks of Unicode, and decoded.

pub mod encoded;
pub(crate) mod lists;
pub mod normalise;
