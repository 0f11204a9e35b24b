//! The Rust SDK for Nethical. It requests decisions from any node of a cluster, and ensures that
//! each action is decided exactly once.
//!
//! Every action is assigned a request id (an idempotency key) before it is sent, and keeps that id
//! across all retries and nodes. A retry therefore returns the recorded decision instead of causing
//! a second decision (guarantee G2 in ARCHITECTURE.md). The SDK makes no decisions of its own, and
//! it fails closed: an error never allows an action.
//!
//! ```no_run
//! # async fn example(actions: Vec<nethical_client::Action>) -> Result<(), Box<dyn std::error::Error>> {
//! use nethical_client::ruling::{Capabilities, ruling_for};
//! use nethical_client::{ActionOutcome, Client, Protocol};
//!
//! let client = Client::builder()
//!     .endpoints(["http://127.0.0.1:8101", "http://127.0.0.1:8102"])
//!     .protocol(Protocol::Http)
//!     .build()?;
//! for answer in client.decide(actions).await {
//!     // `Decision::allowed` alone is not enough: a decision can have obligations.
//!     let (ruling, why) = ruling_for(&answer, &Capabilities::default());
//!     println!("{} may run: {}. {why}", answer.request_id, ruling.allows());
//!     if let Ok(decision) = &answer.result
//!         && decision.reservation.is_some()
//!         && !ruling.allows()
//!     {
//!         // An unsettled reservation is charged when it expires.
//!         client.settle(decision.decision_id, ActionOutcome::Released).await?;
//!     }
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
mod task;
pub mod tls;

pub use client::{BuildError, Builder, Client, Protocol};
pub use error::ClientError;
pub use nethical_protocol::action::{Action, ActionKind, Cost};
pub use nethical_protocol::decision::usage::{ProviderUsage, UsageFormat, UsageReport};
pub use nethical_protocol::decision::{
    ActionOutcome, ApprovalState, Decision, ItemAnswer, Settlement, SettlementState, Verdict,
};
pub use nethical_protocol::error::{Class, Code, Problem};
pub use nethical_protocol::ids::DecisionId;
pub use task::Task;
