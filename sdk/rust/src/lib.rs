//! The Rust SDK: lets a cluster decide on actions exactly once, through any of its nodes.
//!
//! Every action gets a request id before it is sent, and keeps it through all retries at all nodes.
//! A retry therefore returns the recorded decision and never causes a second one (SPEC G2). The SDK
//! decides nothing itself, and never treats a failure as permission.
//!
//! ```no_run
//! # async fn example(actions: Vec<nethical_client::Action>) -> Result<(), Box<dyn std::error::Error>> {
//! use nethical_client::ruling::{Capabilities, ruling_for};
//! use nethical_client::{Client, Protocol};
//!
//! let client = Client::builder()
//!     .endpoints(["http://127.0.0.1:8101", "http://127.0.0.1:8102"])
//!     .protocol(Protocol::Http)
//!     .build()?;
//! for answer in client.decide(actions).await {
//!     // `Decision::allowed` alone is not enough: a decision can have obligations.
//!     let (ruling, why) = ruling_for(&answer, &Capabilities::default());
//!     println!("{} may run: {}. {why}", answer.request_id, ruling.allows());
//! }
//! # Ok(()) }
//! ```

pub mod action;
mod client;
pub mod error;
pub mod http;
pub mod quic;
pub mod request;
pub mod retry;
pub mod ruling;
pub mod tls;

pub use client::{BuildError, Builder, Client, Protocol};
pub use error::ClientError;
pub use nethical_protocol::action::{Action, ActionKind, Cost};
pub use nethical_protocol::decision::{ActionOutcome, Decision, ItemAnswer, Settlement, Verdict};
pub use nethical_protocol::error::{Class, Code, Problem};
pub use nethical_protocol::ids::DecisionId;
