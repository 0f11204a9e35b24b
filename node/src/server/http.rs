//! The HTTP server. It serves the routes in [`routes`] behind the middleware in [`layers`], and
//! serves gRPC on the same port.
//!
//! The server only translates requests into service calls. It makes no decisions and has no durable
//! state.

mod adapter_state;
mod adapters;
mod audit;
mod authentication;
mod call;
pub(crate) mod console;
mod cookies;
mod csv_export;
mod decide;
mod decision_reply;
mod endpoint;
mod feed;
mod field_validation;
mod health;
mod layers;
mod loopback_console;
mod mask;
mod not_found;
pub(crate) mod openapi;
mod problem;
mod providers;
pub(crate) mod routes;
mod session;
mod state;
mod tail;
mod topics;

#[cfg(test)]
mod tests;

pub(crate) use adapters::hooks::Event as HookEvent;

pub use cookies::Cookies;
pub use loopback_console::LoopbackConsole;
pub use state::{HttpServer, Options};
