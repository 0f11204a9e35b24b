//! The HTTP server. It serves the routes in [`routes`] behind the middleware in [`layers`], and
//! serves gRPC on the same port.
//!
//! The server only translates requests into service calls. It makes no decisions and has no durable
//! state.

mod adapters;
mod answer;
mod audit;
mod authentication;
mod call;
pub mod console;
mod cookies;
mod decide;
mod described;
mod endpoint;
mod feed;
mod health;
mod layers;
mod mask;
mod memory;
mod not_found;
pub mod openapi;
mod problem;
mod providers;
pub mod routes;
mod session;
mod spreadsheet;
mod state;
mod tail;
mod topics;

#[cfg(test)]
mod tests;

pub(crate) use adapters::hooks::Event as HookEvent;

pub use cookies::Cookies;
pub use state::{HttpServer, Options};
