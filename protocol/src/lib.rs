//! Types and rules that all machines must agree on: ids, units, limits, errors, frames, messages,
//! slots and the hash ring.
//!
//! Pure code: no clock, no random numbers, no sockets, no files, no hash-map iteration. All other
//! crates use this crate. It uses none of them.

#[macro_use]
mod word;

pub mod action;
pub mod api;
pub mod control;
pub mod danger;
pub mod decision;
pub mod error;
pub mod fields;
pub mod frame;
pub mod ids;
pub mod json;
pub mod limits;
pub mod message;
pub mod network;
pub mod probe;
pub mod request;
pub mod ring;
pub mod schema;
pub mod settings;
pub mod size;
pub mod slot;
pub mod status;
pub mod taxonomy;
pub mod time;
pub mod topology;
pub mod wildcard;

/// True for 0, `false` and default variants. Fields name it in `skip_serializing_if`.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
